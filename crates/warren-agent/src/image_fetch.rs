//! Pulls the image of a task, or of its successor.

use crate::blobs::{ImageBlobs, Purpose};
use crate::runtime::logged_in;
use crate::task_files::TaskFiles;
use std::sync::Arc;
use tokio::sync::watch;
use warren_core::id::TaskId;
use warren_core::prefetch::WhichImage;
use warren_core::spec::{Image, PinnedImage, PullPolicy};
use warren_drivers::runtime::{ContainerRuntime, PullProgress, RuntimeError};

/// One image to fetch.
pub(crate) struct ImageFetch<'a> {
    /// The task on whose behalf the managers hand out logins and blobs.
    pub(crate) task: TaskId,
    pub(crate) which: WhichImage,
    pub(crate) image: &'a Image,
    pub(crate) pinned: Option<&'a PinnedImage>,
    pub(crate) pull: PullPolicy,
    pub(crate) runtime: &'a Arc<dyn ContainerRuntime>,
    pub(crate) task_files: &'a TaskFiles,
}

impl ImageFetch<'_> {
    /// Pulls the image and protects it from removal.
    pub(crate) async fn run(
        &self,
        progress: &watch::Sender<PullProgress>,
    ) -> Result<PinnedImage, RuntimeError> {
        let login = self.task_files.login(self.task, self.which).await;
        let runtime = logged_in(self.runtime, login.clone().unwrap_or_default()).await?;
        match (self.pull(&*runtime, progress).await, login) {
            // The registry may only be refusing because the login is missing.
            (Err(RuntimeError::Refused { .. } | RuntimeError::LoginRejected { .. }), Err(why)) => {
                Err(RuntimeError::Unavailable { runtime: "the registry login".to_owned(), why })
            }
            (pulled, _) => pulled,
        }
    }

    async fn pull(
        &self,
        runtime: &dyn ContainerRuntime,
        progress: &watch::Sender<PullProgress>,
    ) -> Result<PinnedImage, RuntimeError> {
        let pinned = match self.pinned {
            Some(pinned) => pinned.clone(),
            None => runtime.resolve(self.image, self.pull).await?,
        };

        if self.image.is_pushed() {
            let managers = self.task_files.managers.clone();
            let purpose = Purpose::Task(self.task, self.which);
            let source = Arc::new(ImageBlobs { managers, purpose });
            runtime.pull_from(source, &pinned, self.image, progress).await?;
        } else if self.pull != PullPolicy::Never {
            runtime.pull(&pinned, self.image, progress).await?;
        }

        self.runtime.pin(&pinned, self.image).await?;
        Ok(pinned)
    }
}

/// There's no percentage, because the engine only reports a layer's size once it has begun to
/// download it.
pub(crate) fn progress_text(progress: PullProgress) -> String {
    let PullProgress { layers_done, layers, bytes_done, .. } = progress;
    format!("pulling, {layers_done} of {layers} layers, {} MiB so far", bytes_done >> 20)
}
