//! Fetches the images of tasks' successors. These aren't jobs of the tasks, which must still be
//! restarted meanwhile.

use crate::image_fetch::{ImageFetch, progress_text};
use crate::runtime::{failure, with_timeout};
use crate::task_files::TaskFiles;
use crate::task_runner::Progress;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{mpsc, watch};
use tokio::task::{AbortHandle, JoinSet};
use tokio::time::sleep;
use warren_core::converge::FailureKind;
use warren_core::id::TaskId;
use warren_core::prefetch::{NextImage, Prefetch, PrefetchOutcome, WhichImage};
use warren_core::spec::PULL_TIMEOUT;
use warren_drivers::runtime::{ContainerRuntime, PullProgress};

/// Maximum number of concurrent fetches. The others begin as these end.
const CONCURRENT_MAX: usize = 4;
/// The pause after a failure that may pass. The rollout's progress deadline bounds the retries.
const RETRY_PAUSE: Duration = Duration::from_secs(5);

/// The fetches in progress.
#[derive(Default)]
pub(super) struct Prefetcher {
    fetches: JoinSet<()>,
    running: BTreeMap<TaskId, RunningFetch>,
}

struct RunningFetch {
    next: NextImage,
    handle: AbortHandle,
}

impl Drop for RunningFetch {
    fn drop(&mut self) {
        self.handle.abort();
    }
}

/// What a fetch works with.
#[derive(Clone)]
pub(super) struct Tools {
    pub(super) runtime: Arc<dyn ContainerRuntime>,
    pub(super) task_files: TaskFiles,
    pub(super) progress: mpsc::Sender<Progress>,
}

impl Prefetcher {
    /// Keeps a fetch in progress for each of `wanted`, and cancels all others.
    pub(super) fn set_wanted(&mut self, wanted: BTreeMap<TaskId, NextImage>, tools: &Tools) {
        self.running.retain(|task, fetch| wanted.get(task) == Some(&fetch.next));
        while self.fetches.try_join_next().is_some() {}

        for (task, next) in wanted {
            if self.running.len() < CONCURRENT_MAX && !self.running.contains_key(&task) {
                let handle = self.fetches.spawn(fetch(task, next.clone(), tools.clone()));
                self.running.insert(task, RunningFetch { next, handle });
            }
        }
    }
}

/// Tries until it has the image or knows that it can't get it, and reports each step.
async fn fetch(task: TaskId, next: NextImage, tools: Tools) {
    let report = async |outcome, detail| {
        let prefetch = Prefetch { asked_at: next.asked_at, outcome, detail };
        // This only fails while the agent is stopping.
        let _ = tools.progress.send(Progress::Prefetch(task, prefetch)).await;
    };
    let image_fetch = ImageFetch {
        task,
        which: WhichImage::Next,
        image: &next.image,
        pinned: next.pinned.as_ref(),
        pull: next.pull,
        runtime: &tools.runtime,
        task_files: &tools.task_files,
    };

    loop {
        let (progress, mut updates) = watch::channel(PullProgress::default());
        let report_progress = async {
            while updates.changed().await.is_ok() {
                let text = progress_text(*updates.borrow_and_update());
                report(PrefetchOutcome::Pending, text).await;
            }
            std::future::pending().await
        };
        let result = tokio::select! {
            result = with_timeout("fetching the image", PULL_TIMEOUT, image_fetch.run(&progress)) => result,
            never = report_progress => never,
        };

        let Err(error) = result else {
            return report(PrefetchOutcome::Fetched, String::new()).await;
        };
        let failure = failure(&error);
        if matches!(failure.kind, FailureKind::Fatal | FailureKind::LoginRejected) {
            return report(PrefetchOutcome::Failed, failure.message).await;
        }
        report(PrefetchOutcome::Pending, failure.message).await;
        sleep(RETRY_PAUSE).await;
    }
}
