//! Turns the exit of a background task into a node error.

use crate::error::{Error, Kind, Result};
use crate::lifecycle::background::{BackgroundTask, BackgroundTasks, Ended};
use crate::manager::{cluster_epoch, duplicate};

/// Runs `work`. If a background task fails in the meantime, returns that error instead.
pub(crate) async fn unless_failed<T>(
    tasks: &mut BackgroundTasks,
    work: impl Future<Output = Result<T>>,
) -> Result<T> {
    tokio::select! {
        biased;
        done = work => done,
        failed = tasks.failed() => Err(failure_of(failed, "")),
    }
}

/// The node's error after a background task exited, with `hint` unless there's a better one.
pub(crate) fn failure_of(failed: Ended, hint: &str) -> Error {
    let hint = match failed.kind {
        BackgroundTask::Duplicates => duplicate::HINT,
        BackgroundTask::Epoch => cluster_epoch::HINT,
        _ => hint,
    };
    Error::new(Kind::Failed, failed).hint(hint)
}
