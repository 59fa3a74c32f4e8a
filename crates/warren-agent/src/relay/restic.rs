//! Runs restic for the leader.

use super::{Replies, to_status};
use std::path::{Path, PathBuf};
use std::time::Duration;
use tokio::sync::watch;
use tonic::Status;
use warren_core::objects::restic::ResticAction;
use warren_drivers::runtime::ContainerRuntime;
use warren_wire::convert::volume::{parse_restic_order, render_restic_report};
use warren_wire::internal::copy_reply::Reply;
use warren_wire::internal::{self, relay_reply};

/// How often progress is reported, and a download's disk is checked.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(1);

pub(super) async fn run(
    request: &internal::RunRestic,
    runtime: &dyn ContainerRuntime,
    replies: &Replies,
) -> Result<(), Status> {
    let order =
        parse_restic_order(request).map_err(|error| Status::invalid_argument(error.to_string()))?;

    let mut download_directory = None;
    if let ResticAction::Download { target, size, .. } = &order.action {
        let directory = runtime.locate_data(target).await.map_err(to_status)?;
        check_room(&directory, size.0).await?;
        download_directory = Some(directory);
    }

    let progress = watch::Sender::new(0);
    let monitoring = monitor(&progress, download_directory.as_deref(), replies);
    let report = tokio::select! {
        report = runtime.restic(&order, &progress) => report.map_err(to_status)?,
        Err(error) = monitoring => return Err(error),
    };

    // restic doesn't sync what it restores.
    if let Some(directory) = download_directory {
        blocking(move || warren_copier::sync(&directory)).await?;
    }
    send(replies, Reply::ResticReport(render_restic_report(&report))).await
}

/// Only returns if the leader is gone, or the disk is filling up.
async fn monitor(
    progress: &watch::Sender<u64>,
    download_directory: Option<&Path>,
    replies: &Replies,
) -> Result<(), Status> {
    let mut ticks = tokio::time::interval(PROGRESS_INTERVAL);
    loop {
        ticks.tick().await;
        let bytes = *progress.borrow();
        send(replies, Reply::ReadBytes(bytes)).await?;

        if let Some(directory) = download_directory {
            check_room(directory, 0).await?;
        }
    }
}

async fn check_room(directory: &Path, bytes: u64) -> Result<(), Status> {
    let directory = PathBuf::from(directory);
    blocking(move || warren_copier::check_room(&directory, bytes)).await
}

async fn blocking(
    work: impl FnOnce() -> Result<(), warren_copier::Error> + Send + 'static,
) -> Result<(), Status> {
    let result = tokio::task::spawn_blocking(work)
        .await
        .map_err(|error| Status::aborted(error.to_string()))?;
    result.map_err(|error| Status::aborted(error.to_string()))
}

async fn send(replies: &Replies, reply: Reply) -> Result<(), Status> {
    replies.send(relay_reply::Reply::Copy(internal::CopyReply { reply: Some(reply) })).await
}
