//! The data plane of a node: an unprivileged process that answers DNS queries, and forwards
//! published ports and routes.
//!
//! The node process opens the sockets and passes them over a Unix socket, with the traffic data and
//! the settings. Both keep a copy of every socket. So the data plane keeps running while the node
//! process is down, and the node process can replace it without closing a port.
//!
//! | module | purpose |
//! |---|---|
//! | `process` | drops privileges and starts the data plane |
//! | `serve` | the event loop that follows the node process |
//! | [`control`], `connection` | the messages between the two processes, with sockets |
//! | `settings`, `traffic_data`, `sockets` | what the node process sends |
//! | `threads` | forwards requests, connections and packets to tasks |
//! | `routing`, `certificates` | the routes and certificates that the threads share |
//! | `reports`, `counts`, `history`, `drained` | what the data plane reports to the node process |
//! | [`metrics`] | renders the counters as Prometheus metrics |
//!
//! # What this crate must not know
//! Raft, sessions with managers, containers, files. All untrusted network input is parsed here and
//! nowhere else.

mod activity;
mod certificates;
mod connection;
pub mod control;
mod counts;
mod drained;
mod error;
mod history;
pub mod logging;
pub mod metrics;
mod passwords;
mod problems;
mod process;
mod reports;
mod routing;
mod serve;
mod settings;
mod sockets;
mod threads;
mod traffic_data;

pub use error::StartError;
pub use problems::PROBLEMS_MAX;
pub use process::{Account, run};
