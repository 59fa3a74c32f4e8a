//! The node's own machine: container runtimes, the kernel's network and probes behind traits, and
//! GPUs.
//!
//! Every call is a single attempt with a timeout. It's safe to retry, and its error says whether a
//! retry may help. The caller decides when to retry.
//!
//! # What this crate must not know
//! The cluster, Raft, the wire protocol, and why a task runs. The caller says what to run, and this
//! crate reports what runs.

mod disk_usage;
pub mod files;
mod fingerprint;
pub mod gpu;
mod host_paths;
pub mod metrics;
pub mod network;
pub mod priority;
pub mod private;
pub mod probe;
mod probe_socket;
pub mod remove;
pub mod runtime;
pub mod scrape;
pub mod smoke;
