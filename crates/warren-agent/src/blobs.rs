//! Fetches the blobs of a pushed image from any manager that has them.

use crate::Options;
use futures::{StreamExt as _, TryStreamExt as _, stream};
use std::time::Duration;
use tokio::time::timeout;
use warren_core::id::TaskId;
use warren_core::prefetch::WhichImage;
use warren_core::spec::PinnedImage;
use warren_drivers::runtime::{BlobSource, BlobStream};
use warren_wire::channel::{Dialer, Target};
use warren_wire::internal::FetchBlobRequest;
use warren_wire::internal::sessions_client::SessionsClient;

/// How long a manager may take to start a blob. It checks the whole file before it serves it for
/// the first time.
const OPEN_TIMEOUT: Duration = Duration::from_secs(240);

/// The managers. Each blob gets a connection of its own, so that it can't delay the session's
/// heartbeats.
#[derive(Clone, Debug)]
pub(crate) struct Managers {
    pub(crate) dialer: Dialer,
    /// The ones to try first.
    pub(crate) preferred: Vec<Target>,
}

impl Managers {
    pub(crate) fn new(options: &Options) -> Self {
        Self { dialer: options.dialer.clone(), preferred: options.managers.clone() }
    }
}

/// The blobs of one image.
pub(crate) struct ImageBlobs {
    pub(crate) managers: Managers,
    pub(crate) purpose: Purpose,
}

/// What the node needs an image for. The managers check that it's true.
pub(crate) enum Purpose {
    /// One of its tasks, or the successor of that task.
    Task(TaskId, WhichImage),
    /// The tasks that will follow a volume which is moving here.
    Move(PinnedImage),
}

impl BlobSource for ImageBlobs {
    fn open(&self, digest: &str) -> BlobStream {
        let Managers { dialer, preferred } = self.managers.clone();
        let mut request = FetchBlobRequest { digest: digest.to_owned(), ..Default::default() };
        match &self.purpose {
            Purpose::Task(task, which) => {
                request.task_id = task.to_string();
                request.is_next = *which == WhichImage::Next;
            }
            Purpose::Move(image) => request.moving_image.clone_from(&image.0),
        }

        let opened = async move {
            let mut last_error = "no manager is known".to_owned();
            let known = dialer.managers().into_iter().map(Target::Tcp);
            for target in preferred.into_iter().chain(known) {
                let Ok(channel) = dialer.connect(&target).await else { continue };
                let mut manager = SessionsClient::new(channel);
                match timeout(OPEN_TIMEOUT, manager.fetch_blob(request.clone())).await {
                    Ok(Ok(parts)) => {
                        let parts = parts.into_inner().map_ok(|part| part.data);
                        return Ok(parts.map_err(|status| status.message().to_owned()));
                    }
                    Ok(Err(status)) => status.message().clone_into(&mut last_error),
                    Err(_) => last_error = format!("{target} didn't respond"),
                }
            }
            Err(last_error)
        };
        stream::once(opened).try_flatten().boxed()
    }
}
