//! The agent runs the tasks that are assigned to its node.
//!
//! [`Agent`] keeps a session with the leader. It receives assignments and the traffic view, lets
//! [`warren_core::converge`] decide what to start and stop, and reports the statuses of tasks.
//! Without a manager it continues from its local cache: containers keep running and restart, and
//! DNS answers stay the same.
//!
//! # What the agent must not know
//! Raft, the public API, the tasks of other nodes, DNS queries, and Docker.

mod agent;
mod assignments;
mod blobs;
mod cache;
mod connection;
mod heartbeat;
mod history;
mod image_fetch;
mod image_gc;
mod indirect_probe;
mod load;
mod log_archive;
pub mod metrics;
mod pauses;
mod prober;
mod published;
mod relay;
mod runtime;
mod scope_gate;
mod session;
mod stall;
mod started;
mod status_reporter;
mod task_files;
mod task_meter;
mod task_runner;
mod teardown;
mod traffic_lease;
mod usage;
mod worker;

pub use agent::Agent;
pub use cache::{Membership, assigned_tasks};
pub use history::{History, Recorder};
pub use published::{Acked, Published};
pub use relay::find_room;
pub use runtime::OpenRuntime;
pub use teardown::remove_tasks;
pub use usage::{Sample, Samples};

use ipnet::Ipv4Net;
use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use tokio::sync::watch;
use warren_core::node_problem::NodeProblem;
use warren_core::objects::node::{Encryption, NodeFacts};
use warren_core::paths::Paths;
use warren_wire::channel::{Dialer, Target};

/// An agent's settings, which are read once before it starts.
#[derive(Clone, Debug)]
pub struct Options {
    /// The directory for its cache, created if it doesn't exist. Only one process may use it.
    pub data_dir: PathBuf,
    /// The directory for tasks' secrets and configs. Tasks that run as processes must be able to
    /// traverse it.
    pub files: PathBuf,
    /// The fingerprint of the node's key, by which managers recognise the machine.
    pub key: String,
    /// Opens connections to managers.
    pub dialer: Dialer,
    /// The managers to try first, such as the one in the same process. The managers that `dialer`
    /// knows follow.
    pub managers: Vec<Target>,
    /// The machine's facts. Their `encryption` isn't used, because it can change while the agent
    /// runs.
    pub facts: NodeFacts,
    /// The encryption that the node supports, instead of the value in `facts`. A change starts a
    /// new session.
    pub encryption: watch::Receiver<Encryption>,
    /// Whether this node is also a manager.
    pub manager: bool,
    /// The subnet for the addresses of tasks. If absent, the cluster chooses one.
    pub subnet: Option<Ipv4Net>,
    /// The labels that the node gives itself.
    pub labels: BTreeMap<String, String>,
    /// Whether the node is an entry point, which needs the certificates of routes.
    pub ingress: bool,
    /// Whether containers use the DNS server at the node's address in their network, with the
    /// cluster's zone as search domain.
    pub resolver: bool,
    /// The MTU of the containers' network. If absent, the runtime chooses it.
    pub mtu: Option<u16>,
    /// Node problems that don't prevent it from running tasks. Every heartbeat reports them.
    pub problems: watch::Receiver<BTreeSet<NodeProblem>>,
    /// The results of the node's network probes, once there are any.
    pub paths: watch::Receiver<Option<Paths>>,
    /// How far the machine is with shutting down. The node begins that, and the agent reports the
    /// leader's response.
    pub shutdown: watch::Sender<Shutdown>,
}

/// How far a machine is with shutting down.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum Shutdown {
    /// It isn't.
    #[default]
    None,
    /// Its stateless tasks are moving to other nodes.
    Evacuating,
    /// No more of them are going to.
    Evacuated,
}

/// Why an agent cannot start.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    /// The data directory cannot be used.
    #[error("cannot use {}: make it writable for this user, or choose another directory", path.display())]
    DataDir {
        /// The file or directory.
        path: PathBuf,
        /// The OS error.
        source: std::io::Error,
    },
}

#[cfg(test)]
mod tests;
