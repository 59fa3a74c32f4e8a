//! Which revisions have converted the mounts of each service.

use std::collections::BTreeMap;
use warren_core::assignment::Assignment;
use warren_core::command::Command;
use warren_core::id::{CopyId, RevisionNumber, ServiceId};
use warren_core::objects::app::AppChange;

/// What has happened to the mounts of each service.
#[derive(Clone, Debug, Default)]
pub(crate) struct Conversions {
    pub(in crate::world) writes: BTreeMap<ServiceId, u64>,
    /// The revision that converted them last.
    pub(in crate::world) format: BTreeMap<ServiceId, RevisionNumber>,
    /// What `format` was when each snapshot was taken.
    pub(in crate::world) saved: BTreeMap<CopyId, BTreeMap<ServiceId, RevisionNumber>>,
    /// Whether the last thing that a user asked for was a rollback without data.
    pub(in crate::world) is_allowed: bool,
}

impl Conversions {
    pub(crate) fn note(&mut self, command: &Command) {
        if let Command::RollbackService { .. }
        | Command::ChangeApp { change: AppChange::Rollback { with_data: false, .. }, .. } =
            command
        {
            self.is_allowed = true;
        } else if let Command::UpdateService { .. }
        | Command::ChangeApp {
            change: AppChange::Release { .. } | AppChange::Rollback { .. },
            ..
        } = command
        {
            self.is_allowed = false;
        }
    }

    /// Lets a container convert its mounts, if it does so at this `moment`.
    pub(crate) fn convert(&mut self, assignment: &Assignment, moment: &str) {
        if assignment.template.env.get("CONVERTS_AT").is_some_and(|when| when == moment) {
            *self.writes.entry(assignment.service).or_default() += 1;
            self.format.insert(assignment.service, assignment.revision);
        }
    }
}
