//! Restricts changes to the dashboard's service.
//!
//! Users enter their access tokens at its routes. Without this rule, anyone allowed to deploy could
//! point those routes at their own code and harvest tokens. The state separately rejects other
//! services' routes on the same hostnames.

use crate::access::{Permission, Principal};
use warren_core::State;
use warren_core::command::Command;
use warren_core::spec::ServiceName;
use warren_wire::status::{ApiError, Code};

/// Refuses a command that changes the service of the dashboard if the caller does not have the
/// permission `admin`.
pub(super) fn check(
    principal: &Principal,
    state: &State,
    command: &Command,
) -> Result<(), ApiError> {
    match changed_service(state, command.inner()) {
        Some(name) if name.is_dashboard() => refuse(principal, "changing it"),
        Some(_) | None => Ok(()),
    }
}

/// Refuses `what`, as in `changing it`, unless the caller has the permission `admin`.
pub(super) fn refuse(principal: &Principal, what: &str) -> Result<(), ApiError> {
    if principal.may(Permission::Admin) {
        return Ok(());
    }
    let message = format!(
        "people type their access tokens at the routes of service {}, so {what} needs the \
         permission `admin`",
        ServiceName::dashboard()
    );
    Err(ApiError::new(Code::PermissionDenied, message).hint("ask an administrator"))
}

/// The service that `command` creates, changes or deletes. `None` for commands that only
/// administrators can send, and for those that do not change a service.
fn changed_service<'a>(state: &'a State, command: &'a Command) -> Option<&'a ServiceName> {
    let id = match command {
        Command::CreateService { spec, .. } => return Some(&spec.name),
        Command::UpdateService { service, .. }
        | Command::ScaleService { service, .. }
        | Command::Autoscale { service, .. }
        | Command::RestartService { service, .. }
        | Command::DeleteService { service, .. }
        | Command::ChangeRuns { service, .. }
        | Command::SteerRollout { service, .. }
        | Command::RollbackService { service, .. } => *service,
        _ => return None,
    };
    state.service(id).map(|service| &service.spec.name)
}
