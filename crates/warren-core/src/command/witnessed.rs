//! The actions that are audited although they change nothing.

use serde::{Deserialize, Serialize};

/// An action that leaves no other trace in the state.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Witnessed {
    /// Somebody ran a command inside a task.
    Exec,
    /// Somebody made a backup of the whole state.
    Backup,
    /// Root changed the traffic of a service on one node while no leader was reachable.
    TrafficSet,
    /// Somebody caused a secret to be sent to a metrics server.
    SecretUse,
}

impl Witnessed {
    /// The name of the action in the audit log.
    #[must_use]
    pub const fn action_name(self) -> &'static str {
        match self {
            Self::Exec => "service exec",
            Self::Backup => "cluster backup",
            Self::TrafficSet => "traffic set",
            Self::SecretUse => "secret use",
        }
    }
}
