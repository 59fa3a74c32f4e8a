//! Answers DNS queries from a published view.
//!
//! Nearly every query asks for an address in the zone and takes the fast path: a dedicated thread reads queries in
//! batches, answers them in place without a lock, and sends the answers in batches. Everything else (other types, other
//! names, TCP, unusual packets) takes the slow path through hickory, which has a limit on concurrent queries. On both
//! paths, [`warren_core::traffic::dns`] decides the answer.
//!
//! # What this crate must not know
//! Raft, sessions, containers, where views come from and who waits for an acknowledgement.

mod batch;
mod error;
mod fast;
mod forward;
mod last_answers;
mod limit;
pub mod metrics;
mod options;
mod publish;
mod published;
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
