//! Follows sources: polls their Git branches, and turns new commits into releases.
//!
//! The [`SourcePoller`] never writes to the log itself. It submits each commit through a
//! [`ReleaseClient`] as the principal `source:NAME`, so a commit is validated and authorized like
//! any other release. The API implements that trait, and this module doesn't import the API.

mod client;
mod poller;
mod polls;
mod render;

pub use client::{ReleaseClient, SourceCommit};
pub use poller::SourcePoller;
pub(crate) use poller::{POLL_TIMEOUT, failed_precondition, held_message};
