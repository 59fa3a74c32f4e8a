//! Answers the leader's requests about bind-mounted paths.

use super::{Replies, to_status};
use std::os::unix::fs::MetadataExt as _;
use tonic::Status;
use warren_core::objects::directory::{PathRequest, Room};
use warren_core::units::Bytes;
use warren_drivers::runtime::ContainerRuntime;
use warren_wire::convert::volume::{parse_about_paths, render_about_paths as render};
use warren_wire::internal::relay_reply::Reply;

pub(super) async fn run(
    request: &[u8],
    runtime: &dyn ContainerRuntime,
    replies: &Replies,
) -> Result<(), Status> {
    let request =
        parse_about_paths(request).map_err(|error| Status::invalid_argument(error.to_string()))?;

    let reply = match request {
        PathRequest::Inspect(path) => {
            render(&runtime.inspect_path(&path).await.map_err(to_status)?)
        }
        PathRequest::Resolve(paths) => {
            render(&runtime.resolve_paths(&paths).await.map_err(to_status)?)
        }
        PathRequest::FindRoom(path) => render(&find_room(runtime, path.as_deref()).await?),
        PathRequest::Check(exchange) => {
            render(&runtime.check_exchange(&exchange).await.map_err(to_status)?)
        }
        PathRequest::Exchange(order) => render(&runtime.exchange(&order).await.map_err(to_status)?),
    };
    replies.send(Reply::AboutPaths(reply)).await
}

/// The space on this machine for the data at `path`, or else for a new Docker volume.
///
/// # Errors
/// The path may not be used, or its disk can't be read.
pub async fn find_room(runtime: &dyn ContainerRuntime, path: Option<&str>) -> Result<Room, Status> {
    let directory = runtime.locate_disk(path).await.map_err(to_status)?;
    let measure = move || {
        let bytes = Bytes(warren_copier::room(&directory)?);
        Ok::<_, warren_copier::Error>(Room { device: directory.metadata()?.dev(), bytes })
    };

    let room = tokio::task::spawn_blocking(measure)
        .await
        .map_err(|error| Status::aborted(error.to_string()))?;
    room.map_err(|error| Status::aborted(error.to_string()))
}
