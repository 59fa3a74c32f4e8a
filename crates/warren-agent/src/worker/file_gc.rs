//! Removes the files of finished tasks.

use super::{Work, Worker};
use std::collections::{BTreeMap, BTreeSet};
use warren_core::assignment::Assignments;
use warren_core::converge::TaskStatus;
use warren_core::id::TaskId;

/// What the agent knows about the files of tasks.
#[derive(Default)]
pub(super) struct Files {
    /// The tasks whose files were kept in the last sweep. `None` before the first.
    kept: Option<BTreeSet<TaskId>>,
    /// Whether files are being removed now.
    sweeping: bool,
}

impl Worker {
    /// Removes the files of all finished tasks. A task that is about to restart keeps its files.
    pub(super) fn sweep_files(
        &mut self,
        statuses: &BTreeMap<TaskId, TaskStatus>,
        assignments: &Assignments,
    ) {
        let Some(listing) = &self.listing else { return };
        let alive = statuses.iter().filter(|(_, status)| !status.phase.is_final());
        let mut keep: BTreeSet<TaskId> = alive.map(|(task, _)| *task).collect();
        keep.extend(listing.running.keys().chain(self.busy.keys()));

        if self.files.sweeping || self.files.kept.as_ref() == Some(&keep) {
            return;
        }
        self.files.kept = Some(keep.clone());
        self.files.sweeping = true;

        let store = self.task_files.store();
        let started = self.task_files.started.clone();
        let oldest_run = assignments
            .values()
            .find(|assignment| assignment.run.is_some())
            .map(|assignment| assignment.task);
        let sweep = move || -> std::io::Result<bool> {
            let again = store.sweep(&keep)?;
            if let Some(oldest) = oldest_run {
                started.forget_before(oldest)?;
            }
            Ok(again)
        };
        self.work.spawn(async move {
            let swept = tokio::task::spawn_blocking(sweep).await;
            Work::Swept(swept.unwrap_or_else(|error| Err(std::io::Error::other(error))))
        });
    }

    pub(super) fn swept(&mut self, swept: std::io::Result<bool>) {
        self.files.sweeping = false;
        match swept {
            Ok(again) => {
                if again {
                    self.files.kept = None;
                }
            }
            // The next task that starts or exits triggers another attempt.
            Err(error) => tracing::warn!(%error, "cannot delete files of ended tasks"),
        }
    }
}
