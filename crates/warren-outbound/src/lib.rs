//! Calls to servers outside the cluster: webhooks, mail and metric servers, ACME, registries and
//! Git hosts.
//!
//! Every call is one attempt with a timeout. It's safe to retry, and its error says whether a retry
//! may help. The caller decides when to try again.
//!
//! # What this crate must not know
//! Containers, Raft, and the wire protocol.

pub mod acme;
pub mod causes;
pub mod git;
pub mod hook;
pub mod https;
pub mod image_config;
pub mod metric_server;
pub mod metrics;
pub mod notify;
pub mod own_addresses;
mod registry;
pub mod signature;
