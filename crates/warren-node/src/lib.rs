//! A node of the cluster: the process that `warren up` runs.
//!
//! [`run`] reads and checks everything first, then starts the parts of the node one after the other, and runs them
//! until the node must stop. The other functions read and change the data directory of a node that may not be running.
//!
//! | module | purpose |
//! |---|---|
//! | `start`, `components`, `running` | the node's lifecycle: construction, startup, readiness and shutdown |
//! | `background` | all long-running tasks of the process, in the order in which they stop |
//! | `data_dir`, `identity`, `permissions` | the files of a node |
//! | `join`, `cluster`, `recovery` | how a node gets its cluster |
//! | `managers`, `certificates` | whom the node trusts, and its own certificate |
//! | `manager`, `server` | what only managers run, and the port for other machines |
//! | `data_plane` | the process that answers DNS queries and forwards published ports |
//! | `network`, `encryption`, `subnet` | the network of the tasks |
//! | `ready`, `conditions`, `metrics`, `http` | what operators see |
//! | `dashboard` | the dashboard for a team |
//! | `cluster_epoch`, `duplicate` | fence a manager that the cluster has left behind, or a duplicate of one |
//!
//! # What node must not know
//! The command line, its flags and terminals. It decides nothing about the cluster: it puts the other crates together.

pub mod config;
mod dashboard;
mod data_plane;
pub mod doctor;
pub mod error;
mod facts;
mod identity;
mod lifecycle;
mod listen;
mod logging;
mod manager;
mod network;
mod priority;
mod runtime;
mod server;
mod status;
mod storage;

pub use crate::lifecycle::start::run;
pub use crate::storage::data_dir::{RunInfo, assigned_tasks, down_problem, running_process};
pub use crate::storage::recovery::{
    Restore, Restored, Survivor, check_empty, has_cluster, inspect_manager, restore,
};
pub use data_plane::{end_data_plane, set_traffic};
pub use identity::{Member, NodeFiles, managers_of};
pub use logging::start as start_logging;
pub use network::clear_network;
pub use priority::raise_priority;
pub use runtime::tasks_dir;

/// The socket in the data directory for the command line.
pub const API_SOCKET: &str = "warren.sock";

/// The socket in the data directory to which the agent of a manager connects.
pub const AGENT_SOCKET: &str = "agent.sock";

/// The socket in the data directory through which root overrides this node's traffic while no leader is reachable.
pub(crate) const ROOT_SOCKET: &str = "root.sock";

/// The hidden subcommand that supervises one task.
pub const SUPERVISE: &str = "__supervise";

/// The hidden subcommand that calls [`warren_proxy::run`].
pub const DATA_PLANE: &str = "__data-plane";
