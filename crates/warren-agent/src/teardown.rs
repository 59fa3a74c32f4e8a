//! Removes the tasks of a node whose agent has exited.

use crate::cache::Cache;
use crate::log_archive::LogArchive;
use futures::StreamExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use tokio::task::spawn_blocking;
use tokio::time::{Instant, timeout, timeout_at};
use warren_core::assignment::Assignments;
use warren_core::spec::Stop;
use warren_drivers::files::FileStore;
use warren_drivers::private;
use warren_drivers::runtime::{Container, ContainerRuntime, ContainerState, RuntimeError};

/// Maximum number of tasks stopped concurrently.
const STOPS_MAX: usize = 32;
/// How much of the deadline is reserved for killing and removing tasks that don't stop on their
/// own.
const REMOVAL_RESERVE: Duration = Duration::from_secs(5);
/// The time for archiving logs. It has its own, because one stubborn task can use up the deadline.
const ARCHIVE_TIMEOUT: Duration = Duration::from_secs(5);
/// The minimum time for killing and removing containers, however short the deadline is.
const REMOVE_TIMEOUT_MIN: Duration = Duration::from_secs(10);

/// Removes all of a node's tasks. Its agent must have exited, and another one would adopt them.
/// `data_dir` and `files` are those of its [`Options`](crate::Options).
///
/// Each task is stopped with its own signal and timeout, and any still running near `deadline` are
/// killed. This then removes all containers, their files, their network and their image pins, and
/// with `remove_images` also the images that Warren pulled. Volumes and logs are kept. Returns the
/// number of containers.
///
/// # Errors
/// The runtime isn't responding, or a container couldn't be removed. Other containers may already
/// be gone.
pub async fn remove_tasks(
    runtime: &dyn ContainerRuntime,
    data_dir: &Path,
    files: PathBuf,
    deadline: Duration,
    remove_images: bool,
) -> Result<usize, RuntimeError> {
    let until = Instant::now() + deadline;
    // If the cache is corrupt, tasks stop with the default signal and timeout.
    let mut cache = Cache::open(data_dir).await;
    let cached = Arc::clone(&cache.stored);
    let containers = runtime.list().await?;

    let stop_deadline = until.checked_sub(REMOVAL_RESERVE).unwrap_or(until);
    let stops = containers.iter().map(|container| stop(runtime, container, &cached.assignments));
    let stopped = futures::stream::iter(stops).buffer_unordered(STOPS_MAX).collect::<Vec<()>>();
    if timeout_at(stop_deadline, stopped).await.is_err() {
        tracing::warn!("killing tasks that did not stop in time");
    }

    let archive = LogArchive::new(data_dir);
    let services = containers.iter().filter(|container| !container.labels.slot.is_run());
    let saves =
        futures::stream::iter(services.map(|container| archive.before_removal(runtime, container)));
    if timeout(ARCHIVE_TIMEOUT, saves.buffer_unordered(STOPS_MAX).collect::<Vec<()>>())
        .await
        .is_err()
    {
        tracing::warn!("cannot archive the logs of all tasks in time");
    }

    let removals = containers.iter().map(|container| runtime.remove(&container.id));
    let removed = futures::stream::iter(removals).buffer_unordered(STOPS_MAX);
    let remove_deadline = until.max(Instant::now() + REMOVE_TIMEOUT_MIN);
    let results = timeout_at(remove_deadline, removed.collect::<Vec<_>>()).await;
    let timed_out = |_| RuntimeError::Timeout {
        what: "removing containers".to_owned(),
        after: deadline.max(REMOVE_TIMEOUT_MIN),
    };
    for result in results.map_err(timed_out)? {
        result?;
    }
    cache.forget_removed().await;

    let store = FileStore::new(files, private::OWN);
    if let Ok(Err(error)) = spawn_blocking(move || store.close()).await {
        tracing::warn!(%error, "cannot delete files of tasks");
    }

    runtime.remove_networks().await?;
    if remove_images {
        runtime.cleanup(&[]).await?;
    } else {
        runtime.unpin().await?;
    }
    Ok(containers.len())
}

async fn stop(runtime: &dyn ContainerRuntime, container: &Container, assignments: &Assignments) {
    if !matches!(container.state, ContainerState::Running(_)) {
        return;
    }
    let assigned = assignments.get(&container.labels.task);
    let Stop { signal, timeout: limit } =
        assigned.map_or_else(Stop::default, |assignment| assignment.template.stop.clone());
    if let Err(error) = runtime.stop(&container.id, signal, limit).await {
        tracing::warn!(task = %container.labels.task, %error, "killing a task that did not stop");
    }
}
