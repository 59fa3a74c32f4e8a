//! The record of which runs this node has started.
//!
//! A run's container normally proves that. But somebody may prune it while the agent is down,
//! before the leader has heard how it ended, and a migration must not run again because of that. So
//! each run gets an empty file, which is on disk before its container starts.

use std::io;
use std::path::PathBuf;
use warren_core::converge::{Failure, FailureKind};
use warren_core::id::TaskId;
use warren_drivers::private;

/// The directory with a file for each run's task.
#[derive(Clone, Debug)]
pub(crate) struct Started(pub(crate) PathBuf);

impl Started {
    /// Fails if the task was recorded before.
    pub(crate) async fn check(&self, task: TaskId) -> Result<(), Failure> {
        let exists = tokio::fs::try_exists(self.0.join(task.to_string())).await;
        if !exists.map_err(|error| failure(&error))? {
            return Ok(());
        }
        let message = "its container is gone, and a run is never started twice".to_owned();
        Err(Failure { kind: FailureKind::StartedBefore, message })
    }

    /// Durably records that the task is about to start.
    pub(crate) async fn record(&self, task: TaskId) -> Result<(), Failure> {
        let directory = self.0.clone();
        let write = tokio::task::spawn_blocking(move || {
            private::directory(&directory, private::OWN)?;
            private::replace(&directory.join(task.to_string()), &[], 0o600)
        });
        write
            .await
            .unwrap_or_else(|error| Err(io::Error::other(error)))
            .map_err(|error| failure(&error))
    }

    /// Forgets the tasks before `oldest`, the oldest run that is still assigned. It blocks.
    pub(crate) fn forget_before(&self, oldest: TaskId) -> io::Result<()> {
        let Ok(entries) = std::fs::read_dir(&self.0) else { return Ok(()) };
        for entry in entries.flatten() {
            let task = entry.file_name().to_str().and_then(|name| name.parse::<TaskId>().ok());
            if task.is_some_and(|task| task < oldest) {
                std::fs::remove_file(entry.path())?;
            }
        }
        Ok(())
    }
}

fn failure(error: &io::Error) -> Failure {
    Failure {
        kind: FailureKind::Transient,
        message: format!("can't record the start of a run: {error}"),
    }
}
