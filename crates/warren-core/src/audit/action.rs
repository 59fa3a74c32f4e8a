//! What the audit log records about a command.

use crate::objects::service::Actor;

/// An action, as the audit log shows it.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct AuditAction {
    /// Who requested it.
    pub by: Actor,
    /// The action, as in `service update`.
    pub action: String,
    /// The name of the target.
    pub target: String,
    /// Details. They never contain values that may be secret, such as environment variables and files.
    pub detail: String,
}
