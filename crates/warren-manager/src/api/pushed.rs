//! Calls that push, show, inspect and delete images.

use super::actor::principal;
use super::images::{config_summary, platforms};
use super::resolve::Lookup;
use super::write::{Author, Written};
use super::{Api, CALL_TIMEOUT, RESOLVE_CALL_TIMEOUT, RpcResult, scoped};
use crate::access::Principal;
use crate::blobs::missing;
use futures::{StreamExt as _, TryStreamExt as _, stream};
use std::sync::OnceLock;
use std::sync::atomic::{AtomicU32, Ordering};
use tonic::{Request, Streaming};
use v1::images_server::Images;
use warren_core::command::{Command, Rejection};
use warren_core::objects::image::{Blob, Digest, LAYERS_MAX, PUSHED, PushedImage};
use warren_core::spec::{AppName, Image, PinnedImage, Template};
use warren_core::time::WallTime;
use warren_core::units::counted;
use warren_wire::convert::text;
use warren_wire::pages::PageRequest;
use warren_wire::status::{ApiError, Code};
use warren_wire::v1;

impl Images for Api {
    async fn find_blobs(
        &self,
        request: Request<v1::FindBlobsRequest>,
    ) -> RpcResult<v1::FindBlobsResponse> {
        let caller = principal(&request);
        let work = Box::pin(async move {
            let digests = request.into_inner().digests;
            let mut missing = Vec::new();
            Rejection::limit("digests", digests.len(), LAYERS_MAX + 1)?;
            for digest in digests {
                let found = self.find_blob(&caller, &text("digests", &digest)?).await;
                if found.is_none() {
                    missing.push(digest);
                }
            }

            let platforms = platforms(&self.linearizable_read().await?.state).into_iter().collect();
            Ok(v1::FindBlobsResponse { missing, platforms })
        });
        self.call("FindBlobs", RESOLVE_CALL_TIMEOUT, work).await
    }

    async fn upload_blob(
        &self,
        request: Request<Streaming<v1::UploadBlobRequest>>,
    ) -> RpcResult<v1::UploadBlobResponse> {
        let caller = principal(&request);
        let work = Box::pin(async move {
            let mut parts = request.into_inner();
            let first = parts.message().await?.unwrap_or_default();
            let rest = parts.map_ok(|part| part.data).map_err(ApiError::from);
            let digest = text("digest", &first.digest)?;
            let content = stream::iter([Ok(first.data)]).chain(rest);

            let evicted = AtomicU32::new(0);
            let make_room = || self.make_room(&caller, &first.image, &evicted);
            let stored = self.manager.blobs.store(&digest, content, make_room).await;
            let evicted_images = evicted.load(Ordering::Relaxed);
            if let Err(mut error) = stored {
                if evicted_images > 0 {
                    let versions = counted(evicted_images, "old version");
                    error.message += &format!(", even after deleting {versions}");
                }
                return Err(error);
            }

            self.manager.blobs.record_upload(caller.actor().name, digest);
            Ok(v1::UploadBlobResponse { evicted_images })
        });
        self.call("UploadBlob", super::UPLOAD_TIMEOUT, work).await
    }

    async fn push_image(
        &self,
        request: Request<v1::PushImageRequest>,
    ) -> RpcResult<v1::PushImageResponse> {
        let copies = &OnceLock::new();
        let apply = |request: v1::PushImageRequest, author: Author| async move {
            let name = self.writable_name(&author.principal, &request.name).await?;
            let image = self.describe(name, &text("config", &request.config)?, &author).await?;

            let digests: Vec<_> = image.blobs().map(|blob| blob.digest.to_string()).collect();
            let managers = self.manager.blobs.replicate(&self.manager.raft, &digests).await?;
            copies.get_or_init(|| u32::try_from(managers).unwrap_or(u32::MAX));
            let written =
                self.commit_as(&author, Command::PushImage(Box::new(image.clone()))).await?;

            // Before the commit, another push may have deleted a layer of an old version. Clients
            // then resend it.
            if let Some(lost) = image.blobs().find(|blob| !self.manager.blobs.has(&blob.digest)) {
                return Err(missing(&lost.digest));
            }
            Ok(written)
        };

        let respond = |written: &Written| {
            let majority = u32::try_from(written.snapshot.raft.voters.len() / 2 + 1).unwrap_or(1);
            Ok(v1::PushImageResponse { managers: copies.get().copied().unwrap_or(majority) })
        };
        self.write("PushImage", RESOLVE_CALL_TIMEOUT, request, apply, respond).await
    }

    async fn list_images(
        &self,
        request: Request<v1::ListImagesRequest>,
    ) -> RpcResult<v1::ListImagesResponse> {
        self.read("ListImages", request, |snapshot, request| {
            let used = snapshot.state.used_images();
            let images = snapshot.state.images().map(|image| {
                let users = used.iter().filter(|(pinned, _)| *pinned == image.pinned());
                v1::PushedImage {
                    name: image.name.to_string(),
                    id: image.config.digest.to_string(),
                    platform: image.platform.clone(),
                    bytes: image.blobs().map(|blob| blob.bytes).sum(),
                    by: image.by.to_string(),
                    pushed_unix_ms: image.at.0,
                    services: users.map(|(_, service)| service.to_string()).collect(),
                    missing: !image.blobs().all(|blob| self.manager.blobs.has(&blob.digest)),
                }
            });

            let page = PageRequest::new(request.page_size, &request.page_token)?;
            let page = page.select(images, |image| image.name.clone(), |image| image);
            Ok(v1::ListImagesResponse { images: page.items, next_page_token: page.next_page_token })
        })
        .await
    }

    async fn delete_image(
        &self,
        request: Request<v1::DeleteImageRequest>,
    ) -> RpcResult<v1::DeleteImageResponse> {
        let apply = |request: v1::DeleteImageRequest, author: Author| async move {
            let name = self.writable_name(&author.principal, &request.name).await?;
            let by = author.by.clone();
            self.commit_as(&author, Command::RemoveImage { name, version: None, by }).await
        };
        let respond = |_: &Written| Ok(v1::DeleteImageResponse {});
        self.write("DeleteImage", CALL_TIMEOUT, request, apply, respond).await
    }

    async fn inspect_image(
        &self,
        request: Request<v1::InspectImageRequest>,
    ) -> RpcResult<v1::InspectImageResponse> {
        let scope = principal(&request).scope();
        let request = request.into_inner();
        let work = Box::pin(async move {
            let image: Image = text("image", &request.image)?;
            if let Some(scope) = &scope {
                scoped::check_image(scope, &image)?;
            }

            // Describe the image that the app's next release gets, which may not be what the tag
            // points to now.
            let state = self.linearizable_read().await?.state;
            let app = request.app.parse::<AppName>().ok();
            let running = app.and_then(|app| state.app_pin(&app, &image));
            let pull = request.pull.parse().unwrap_or_default();
            let lookup = if request.refresh { Lookup::Refresh } else { Lookup::Keep };
            let pinned = self.resolve_again("", &image, pull, running, lookup).await?;

            Ok(v1::InspectImageResponse {
                config: self.image_config(&request.app, &image, &pinned).await?,
            })
        });
        self.call("InspectImage", super::UPLOAD_TIMEOUT, work).await
    }
}

impl Api {
    /// The `Volumes` and the `Healthcheck` of an image, as a JSON object.
    pub(super) async fn image_config(
        &self,
        app: &str,
        image: &Image,
        pinned: &PinnedImage,
    ) -> Result<String, ApiError> {
        if !image.is_pushed() {
            return self.manager.relay().inspect_image(app, image, pinned).await;
        }
        let config = self.manager.blobs.read_json(&text("image", &pinned.0)?).await?;
        Ok(config_summary(&config))
    }

    /// Records the platforms of a template's image for the scheduler. Registries rate-limit
    /// requests, so this only asks if the nodes differ.
    pub(super) async fn record_platforms(&self, template: &Template) -> Result<(), ApiError> {
        let Some(pinned) = &template.pinned else { return Ok(()) };
        let state = self.state();
        if platforms(&state).len() < 2 || !state.platforms_of(template).is_empty() {
            return Ok(());
        }

        let relay = self.manager.relay();
        let Some(platforms) = Box::pin(relay.find_platforms(&template.image, pinned)).await else {
            tracing::warn!(image = %template.image, "cannot find out the platforms of an image");
            return Ok(());
        };
        self.commit(Command::RecordPlatforms { image: pinned.clone(), platforms }).await
    }

    /// Parses the name of a pushed image that the caller may change, and gives it its tag.
    async fn writable_name(&self, caller: &Principal, name: &str) -> Result<Image, ApiError> {
        let name: Image = text("name", name)?;
        if !name.is_pushed() || name.as_str().contains('@') {
            return Err(ApiError::field(
                "name",
                format!("write {PUSHED}NAME, with an optional tag"),
            ));
        }
        if let Some(scope) = caller.scope() {
            scoped::check_image(&scope, &name)?;
        }

        self.linearizable_read().await?;
        let (repository, tag) = name.repository_and_tag();
        // The next update of such a service would run the new image.
        for service in self.state().services() {
            let mut images = scoped::images_of(&service.spec.template);
            if images.any(|image| image.repository_and_tag().0 == repository) {
                self.may_change(caller, service)?;
            }
        }
        Ok(text("name", &format!("{repository}:{tag}"))?)
    }

    /// Frees some space for an upload of the image `name`, and counts the versions that this
    /// deletes in `evicted`. Returns `false` if there's nothing left to free.
    async fn make_room(&self, caller: &Principal, name: &str, evicted: &AtomicU32) -> bool {
        let state = self.state();
        if self.manager.blobs.delete_released(&state) {
            return true;
        }

        let Ok(name) = self.writable_name(caller, name).await else { return false };
        for image in state.evictable_images(&name) {
            if self.writable_name(caller, image.name.as_str()).await.is_err() {
                continue;
            }

            let name = image.name.clone();
            let version = Some(image.config.digest.clone());
            let by = caller.actor();
            if self.commit(Command::RemoveImage { name, version, by }).await.is_ok() {
                evicted.fetch_add(1, Ordering::Relaxed);
                return true;
            }
        }
        false
    }

    /// A blob that the caller may put in an image. A digest is no secret, so a scoped token only
    /// finds the blobs of its own images, and those that it has uploaded itself.
    async fn find_blob(&self, caller: &Principal, digest: &Digest) -> Option<Blob> {
        if let Some(scope) = caller.scope() {
            let state = self.state();
            let own_images = state.images().filter(|image| scope.has_image(&image.name));
            let is_own =
                own_images.flat_map(|image| image.blobs()).any(|blob| blob.digest == *digest);
            if !is_own && !self.manager.blobs.was_uploaded(caller.actor().name, digest) {
                return None;
            }
        }
        self.manager.blobs.find(digest).await
    }

    /// Reads an image's config, and checks that this manager has its layers and that a node can run
    /// it.
    async fn describe(
        &self,
        name: Image,
        id: &Digest,
        author: &Author,
    ) -> Result<PushedImage, ApiError> {
        let caller = &author.principal;
        let config = self.find_blob(caller, id).await.ok_or_else(|| missing(id))?;
        let json = self.manager.blobs.read_json(id).await?;

        let field = |key: &str| json[key].as_str().unwrap_or_default();
        let platform = format!("{:.32}/{:.32}", field("os"), field("architecture"));
        let node_platforms = platforms(&self.state());
        if !node_platforms.contains(&platform) {
            let message = format!("the image is for {platform:?}, which no Docker node runs");
            let suggestion = node_platforms.first().map_or("PLATFORM", String::as_str);
            return Err(ApiError::new(Code::FailedPrecondition, message)
                .hint(format!("build it with `docker build --platform {suggestion}`")));
        }

        let digests = json["rootfs"]["diff_ids"].as_array().map_or(&[][..], Vec::as_slice);
        Rejection::limit("layers", digests.len(), LAYERS_MAX)?;
        let mut layers = Vec::new();
        for digest in digests {
            let digest = text("config.rootfs.diff_ids", digest.as_str().unwrap_or_default())?;
            layers.push(self.find_blob(caller, &digest).await.ok_or_else(|| missing(&digest))?);
        }

        Ok(PushedImage { name, config, layers, platform, by: author.by.clone(), at: WallTime(0) })
    }
}
