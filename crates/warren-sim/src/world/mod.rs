//! The part of a simulated cluster that is the same for any number of managers: the clock, the
//! committed state, and the nodes with their containers and DNS servers. Its checks see every
//! committed entry from the point of view of the leader that wrote it.
//!
//! `state` defines the data. Each of the other modules adds the methods of one subject to
//! [`World`].

mod check;
mod container;
mod data;
mod lifecycle;
mod metrics;
mod requests;
mod resolver;
mod smoke;
pub(crate) mod state;
mod volume;
mod worker;

pub(crate) use metrics::let_tasks_report;
pub(crate) use state::{Answers, Page, PersistentClient, TermStart, World};
