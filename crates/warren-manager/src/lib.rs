//! The manager: receives reports from nodes, plans with core, and proposes changes to Raft. It
//! tells nodes which tasks to run and where traffic goes, and it serves the API.
//!
//! [`Manager::new`] takes a Raft handle and returns a [`Manager`], which you run, and a
//! [`ManagerHandle`], through which everything else uses it. While this node is the leader, its
//! loops run under [`leader`]. The *dispatcher* owns the agent sessions and what they reported. The
//! *reconciler* plans and proposes. The *outbox* calls webhooks, and the *rollout counter* counts
//! and logs rollout events. *Certificates* orders routes' certificates and distributes them to
//! entry points. *Volume sizes* polls nodes for their volumes' sizes. A follower runs none of these
//! loops.
//!
//! The [`SourcePoller`] runs beside them. On the leader, it polls Git branches and releases commits
//! through the API.
//!
//! # What manager must not know
//! Docker, DNS packets, files and the command line. It decides nothing that core can decide: core's
//! functions choose, and the loops here receive, propose and send.

pub mod access;
pub mod api;
mod blobs;
mod certificates;
mod dispatcher;
mod health;
mod internal;
pub mod leader;
mod managers;
pub mod metrics;
mod options;
mod relay;
mod secrets;
mod sources;
mod state_backup;
mod wall_clock;

pub use crate::dispatcher::metric_client::MetricClient;
pub use crate::dispatcher::watched::Watched;
pub use crate::internal::node_ca::{NodeCa, new_trust};
pub use crate::internal::raft_transport::{RaftService, RaftTransport};
pub use crate::internal::sessions::Sessions;
pub use crate::leader::freeze::{FreezeWindow, FreezeWindowError};
pub use crate::leader::term::Published;
pub use blobs::Blobs;
pub use certificates::KnownCertificates;
pub use health::Health;
pub use leader::{Manager, ManagerHandle};
pub use managers::{known_managers, raft_peers};
pub use options::Options;
pub use relay::{Input, NodeAccess, Relay, Replies};
pub use secrets::Secrets;
pub use sources::{ReleaseClient, SourceCommit, SourcePoller};

#[cfg(test)]
mod tests;
