//! Answers DNS queries from a published view.
//!
//! The resolver is a hickory-server `RequestHandler`, and can answer every query. Warren's own
//! socket loops feed it, because they limit connections, queries in flight and response rates.
//!
//! Nearly every query asks for the address of a service. An optional fast path answers those in
//! place, in batches and without a lock, and property tests hold it equal to the resolver. For
//! both, [`warren_core::traffic::dns`] decides the answer.
//!
//! # What this crate must not know
//! Raft, sessions, containers, where views come from and who waits for an acknowledgement.

mod batch;
mod coalesce;
mod dispatch;
mod error;
mod fast;
mod forward;
mod last_answers;
mod limit;
pub mod metrics;
mod options;
mod publish;
mod published;
mod records;
mod reply;
mod resolver;
mod server;
mod shared;
mod sockets;
mod tcp;
mod udp;

pub use error::BindError;
pub use forward::addresses_of;
pub use options::{Options, upstreams_of};
pub use publish::{Readiness, TrafficLease, Views};
pub use server::Server;
pub use sockets::Sockets;
