//! Answers the leader's questions about images.

use super::{Replies, send_texts, to_status};
use crate::blobs::{ImageBlobs, Managers, Purpose};
use crate::runtime::logged_in;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::timeout;
use tonic::Status;
use warren_core::spec::{Image, PinnedImage};
use warren_drivers::runtime::ContainerRuntime;
use warren_wire::internal;
use warren_wire::internal::relay_reply::Reply;

/// The timeout for resolving an image: a registry may be slow, but a caller is waiting.
const RESOLVE_TIMEOUT: Duration = Duration::from_secs(90);

pub(super) async fn resolve(
    request: internal::ResolveImage,
    runtime: &Arc<dyn ContainerRuntime>,
    replies: &Replies,
) -> Result<(), Status> {
    let runtime = logged_in(runtime, request.login).await.map_err(to_status)?;
    let pull = request.pull.parse().unwrap_or_default();
    let image = Image::parse(&request.image)
        .map_err(|error| Status::invalid_argument(error.to_string()))?;

    let pinned = timeout(RESOLVE_TIMEOUT, runtime.resolve(&image, pull)).await;
    let pinned = pinned.map_err(|_| {
        let why = format!("{image} was not resolved within {RESOLVE_TIMEOUT:?}");
        Status::deadline_exceeded(why)
    })?;
    replies.send(Reply::Pinned(pinned.map_err(to_status)?.0)).await
}

/// The leader limits the time: the pull ends when its caller is gone.
pub(super) async fn inspect(
    request: internal::InspectImage,
    runtime: &Arc<dyn ContainerRuntime>,
    managers: Managers,
    replies: &Replies,
) -> Result<(), Status> {
    let ImageLookup { runtime, image, pinned } = ImageLookup::new(request, runtime).await?;

    let progress = watch::Sender::default();
    if image.is_pushed() {
        // The leader can read a pushed image itself, so it only asks for one ahead of a move.
        let source = Arc::new(ImageBlobs { managers, purpose: Purpose::Move(pinned.clone()) });
        runtime.pull_from(source, &pinned, &image, &progress).await.map_err(to_status)?;
    } else {
        runtime.pull(&pinned, &image, &progress).await.map_err(to_status)?;
    }

    let config = runtime.image_config(&pinned, &image).await.map_err(to_status)?;
    replies.send(Reply::Text(config)).await
}

pub(super) async fn find_platforms(
    request: internal::InspectImage,
    runtime: &Arc<dyn ContainerRuntime>,
    replies: &Replies,
) -> Result<(), Status> {
    let ImageLookup { runtime, image, pinned } = ImageLookup::new(request, runtime).await?;
    send_texts(runtime.platforms(&pinned, &image).await.map_err(to_status)?, replies).await
}

pub(super) async fn find_rebuilt(
    request: internal::InspectImage,
    runtime: &Arc<dyn ContainerRuntime>,
    replies: &Replies,
) -> Result<(), Status> {
    let pull = request.image.as_ref().and_then(|image| image.pull.parse().ok()).unwrap_or_default();
    let ImageLookup { runtime, image, pinned } = ImageLookup::new(request, runtime).await?;

    match runtime.find_rebuilt(&image, &pinned, pull).await.map_err(to_status)? {
        Some(rebuilt) => replies.send(Reply::Pinned(rebuilt.0)).await,
        None => Ok(()),
    }
}

/// An image that the leader asks about, and a runtime that's logged in to its registry.
struct ImageLookup {
    runtime: Arc<dyn ContainerRuntime>,
    image: Image,
    pinned: PinnedImage,
}

impl ImageLookup {
    async fn new(
        request: internal::InspectImage,
        runtime: &Arc<dyn ContainerRuntime>,
    ) -> Result<Self, Status> {
        let internal::ResolveImage { image, login, .. } = request.image.unwrap_or_default();
        let invalid = || Status::invalid_argument("that's not an image");
        Ok(Self {
            runtime: logged_in(runtime, login).await.map_err(to_status)?,
            image: Image::parse(&image).map_err(|_| invalid())?,
            pinned: PinnedImage::parse(&request.pinned).ok_or_else(invalid)?,
        })
    }
}
