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
        let unfinished_tasks = statuses.iter().filter(|(_, status)| !status.phase.is_final());
        let mut keep: BTreeSet<TaskId> = unfinished_tasks.map(|(task, _)| *task).collect();
        keep.extend(listing.running.keys().chain(self.busy.keys()));

        if self.files.sweeping || self.files.kept.as_ref() == Some(&keep) {
            return;
        }
        self.files.kept = Some(keep.clone());
        self.files.sweeping = true;

        let store = self.task_files.store();
        let started_runs = self.task_files.started.clone();
        // Assignments are ordered by task ID, so the first run is the oldest.
        let oldest_run = assignments
            .values()
            .find(|assignment| assignment.run.is_some())
            .map(|assignment| assignment.task);
        let sweep = move || -> std::io::Result<bool> {
            let needs_another_sweep = store.sweep(&keep)?;
            if let Some(oldest) = oldest_run {
                started_runs.forget_before(oldest)?;
            }
            Ok(needs_another_sweep)
        };
        self.work.spawn(async move {
            let result = tokio::task::spawn_blocking(sweep).await;
            Work::Swept(result.unwrap_or_else(|error| Err(std::io::Error::other(error))))
        });
    }

    pub(super) fn handle_sweep_result(&mut self, result: std::io::Result<bool>) {
        self.files.sweeping = false;
        match result {
            Ok(needs_another_sweep) => {
                if needs_another_sweep {
                    self.files.kept = None;
                }
            }
            // The next task that starts or exits triggers another attempt.
            Err(error) => tracing::warn!(%error, "cannot delete files of ended tasks"),
        }
    }
}
