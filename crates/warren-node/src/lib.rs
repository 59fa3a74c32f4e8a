//! A node of the cluster: the process that `warren up` runs.
//!
//! [`run`] reads and checks everything first, then starts the parts of the node one after the
//! other, and runs them until the node must stop. The other functions read and change the data
//! directory of a node that may not be running.
//!
//! | module | purpose |
//! |---|---|
//! | [`config`], [`error`] | a node's settings, and why it can't start or continue |
//! | `lifecycle` | startup, supervision of the background tasks, and shutdown |
//! | `storage` | the data directory: its files, permissions and free space, and disaster recovery |
//! | `identity` | the node's key and certificate, joining a cluster, and the managers that it trusts |
//! | `facts`, `runtime` | what the machine reports about itself, and the runtime of its tasks |
//! | `manager` | what only managers run, creating a cluster, and fencing a stale or duplicate manager |
//! | `listen`, `server` | opening ports, and the TLS port for other machines |
//! | `data_plane` | controls the process that answers DNS queries and forwards requests to tasks |
//! | `network` | the network of the tasks: routes, encryption and probes |
//! | `status` | readiness, conditions and metrics, and the HTTP server for them |
//! | `dashboard` | the shared dashboard |
//! | [`doctor`] | read-only checks of whether a machine can be a node |
//! | `logging`, `priority` | the process's log output and priority |
//!
//! # What node must not know
//! The command line, its flags and terminals. It decides nothing about the cluster: it puts the
//! other crates together.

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
pub use crate::storage::format::{check_format, has_cluster};
pub use crate::storage::recovery::{
    Restore, Restored, Survivor, check_empty, check_space, inspect_manager, restore,
};
pub use data_plane::{set_traffic, stop_data_plane};
pub use identity::{Member, NodeFiles, managers_of};
pub use logging::start as start_logging;
pub use network::clear_network;
pub use priority::raise_priority;
pub use runtime::tasks_dir;
pub use warren_wire::channel::API_SOCKET;

/// The socket in the data directory to which the agent of a manager connects.
pub const AGENT_SOCKET: &str = "agent.sock";

/// The socket in the data directory through which root overrides this node's traffic while no
/// leader is reachable.
pub(crate) const ROOT_SOCKET: &str = "root.sock";

/// The hidden subcommand that supervises one task.
pub const SUPERVISE: &str = "__supervise";

/// The hidden subcommand that calls [`warren_proxy::run`].
pub const DATA_PLANE: &str = "__data-plane";
