//! Decides which blobs a node gets: a manager all, and a worker those of its live tasks and of
//! the services that are moving to it.

use crate::access::Principal;
use crate::secrets::node_of;
use serde_json::{Value, json};
use std::borrow::Cow;
use std::io::Read as _;
use warren_core::State;
use warren_core::id::NodeId;
use warren_core::objects::image::{Blob, Digest, PushedImage};
use warren_core::objects::transfer::TransferKind;
use warren_core::prefetch::WhichImage;
use warren_core::spec::Template;
use warren_wire::convert::text;
use warren_wire::internal::FetchBlobRequest;
use warren_wire::status::{ApiError, Code};

/// What a node may have.
#[derive(Debug)]
pub(super) enum Permitted {
    /// This manifest, compressed with gzip.
    Manifest(Vec<u8>),
    Blob(Digest),
}

/// Checks a request. Without a `principal`, it comes from the agent of this manager, `own`.
pub(super) fn permitted(
    state: &State,
    principal: Option<&Principal>,
    own: NodeId,
    request: &FetchBlobRequest,
) -> Result<Permitted, ApiError> {
    let is_manager = matches!(principal, None | Some(Principal::Node { manager: true, .. }));
    if is_manager && !request.digest.is_empty() {
        return Ok(Permitted::Blob(text("digest", &request.digest)?));
    }

    let denied = || ApiError::new(Code::PermissionDenied, "no task of this node needs that blob");
    let node = node_of(state, principal, own).ok_or_else(denied)?;
    let template = if request.moving_image.is_empty() {
        let task = state.task(text("task_id", &request.task_id)?);
        let task = task.filter(|task| task.node == node && task.is_live());
        let which = WhichImage::from_is_next(request.is_next);
        task.and_then(|task| state.template_to_fetch(task, which))
    } else {
        template_moving_to(state, node, &request.moving_image).map(Cow::Owned)
    };
    let template = template.ok_or_else(denied)?;
    let image = state.image_of(&template).ok_or_else(|| {
        ApiError::new(Code::NotFound, format!("{} is missing: push it again", template.image))
    })?;

    if request.digest.is_empty() {
        let manifest = manifest(image).to_string();
        let mut gzip = Vec::new();
        let mut encoder =
            flate2::read::GzEncoder::new(manifest.as_bytes(), flate2::Compression::fast());
        encoder
            .read_to_end(&mut gzip)
            .map_err(|error| ApiError::new(Code::Internal, error.to_string()))?;
        return Ok(Permitted::Manifest(gzip));
    }

    let digest: Digest = text("digest", &request.digest)?;
    if !image.blobs().any(|blob| blob.digest == digest) {
        return Err(denied());
    }
    Ok(Permitted::Blob(digest))
}

/// The template of a service that has this pinned image, and is moving to `node` with a volume.
fn template_moving_to(state: &State, node: NodeId, image: &str) -> Option<Template> {
    for transfer in state.active_transfers() {
        if transfer.kind != TransferKind::Move || transfer.to != node {
            continue;
        }

        for service in state.services_needing_images(transfer) {
            let template = &service.spec.template;
            if template.pinned.as_ref().is_some_and(|pinned| pinned.0 == image) {
                return Some(template.clone());
            }
        }
    }
    None
}

/// An image manifest as in the OCI Image Format Specification, with uncompressed layers.
fn manifest(image: &PushedImage) -> Value {
    let descriptor = |kind: &str, blob: &Blob| {
        let media_type = format!("application/vnd.oci.image.{kind}");
        json!({ "mediaType": media_type, "digest": blob.digest.to_string(), "size": blob.bytes })
    };
    let layers: Vec<_> =
        image.layers.iter().map(|layer| descriptor("layer.v1.tar", layer)).collect();
    json!({
        "schemaVersion": 2,
        "mediaType": "application/vnd.oci.image.manifest.v1+json",
        "config": descriptor("config.v1+json", &image.config),
        "layers": layers,
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::{cluster_of, hello};
    use std::time::Duration;
    use warren_core::command::{Applied, Command, Entry, Placing};
    use warren_core::id::{Generation, RevisionNumber, Slot};
    use warren_core::objects::service::Actor;
    use warren_core::objects::transfer::{TransferChange, TransferRequest};
    use warren_core::objects::volume::VolumeChange;
    use warren_core::spec::{Mount, MountKind, PinnedImage, ServiceSpec, VolumeName};
    use warren_core::time::WallTime;
    use warren_wire::internal::Hello;
    use warren_wire::pki::Fingerprint;

    /// The blobs of the two images. The number of a config is one less than that of its layer.
    const WEB_LAYER: u8 = 2;
    const OTHER_LAYER: u8 = 4;

    /// The workers n1 and n2, and the pushed images `web` and `other`.
    struct Cluster {
        state: State,
    }

    impl Cluster {
        fn new() -> Self {
            let workers = [1, 2].map(|number| Hello {
                runtime: "docker".to_owned(),
                ..hello(&format!("w{number}"), Fingerprint([number; 32]).to_string())
            });
            let mut cluster = Self { state: cluster_of(workers) };

            for (name, layer) in [("web", WEB_LAYER), ("other", OTHER_LAYER)] {
                cluster.apply(Command::PushImage(Box::new(PushedImage {
                    name: format!("warren.internal/{name}").parse().unwrap(),
                    config: blob(layer - 1),
                    layers: vec![blob(layer)],
                    platform: String::new(),
                    by: Actor::warren(),
                    at: WallTime(0),
                })));
            }
            cluster
        }

        fn apply(&mut self, command: Command) -> Applied {
            let (index, at) = (self.state.applied(), self.state.time());
            self.state.apply(Entry { index, at, wall: WallTime(0), command }).unwrap()
        }

        /// Creates a service with the pushed image of the same name.
        fn create(&mut self, name: &str, layer: u8, mounts: Vec<Mount>) -> Applied {
            let image = format!("warren.internal/{name}").parse().unwrap();
            let mut spec = Box::new(ServiceSpec::new(name.parse().unwrap(), image));
            spec.template.pinned = Some(PinnedImage(pinned(layer)));
            spec.template.mounts = mounts;
            self.apply(Command::CreateService { spec, by: Actor::warren() })
        }

        fn gets(&self, worker: u8, layer: u8, purpose: &FetchBlobRequest) -> bool {
            let key = Fingerprint([worker; 32]);
            let worker = Principal::Node { node: String::new(), manager: false, key };
            let digest = blob(layer).digest.to_string();
            let request = FetchBlobRequest { digest, ..purpose.clone() };
            permitted(&self.state, Some(&worker), NodeId(99), &request).is_ok()
        }
    }

    fn blob(number: u8) -> Blob {
        Blob { digest: Digest::of([number; 32]), bytes: 1 }
    }

    /// The ID of the image with this layer.
    fn pinned(layer: u8) -> String {
        blob(layer - 1).digest.to_string()
    }

    #[test]
    fn worker_only_gets_the_blobs_of_its_own_tasks() {
        let mut cluster = Cluster::new();
        let (service, _) = cluster.create("web", WEB_LAYER, Vec::new()).service().unwrap();
        let placing = Placing { slot: Slot(1), revision: RevisionNumber(1), node: NodeId(1) };
        let placements = vec![placing];
        cluster.apply(Command::PlaceTasks { service, expect: Generation(1), placements });

        let task_id = cluster.state.tasks().next().unwrap().id.to_string();
        let for_task = FetchBlobRequest { task_id, ..Default::default() };
        assert!(cluster.gets(1, WEB_LAYER, &for_task));
        assert!(!cluster.gets(1, OTHER_LAYER, &for_task));
        assert!(!cluster.gets(2, WEB_LAYER, &for_task));
    }

    #[test]
    fn move_only_opens_the_images_of_its_services_to_its_target_while_it_lasts() {
        let mut cluster = Cluster::new();
        let volume: VolumeName = "data".parse().unwrap();
        let change = VolumeChange::Created(Some(NodeId(1)));
        cluster.apply(Command::ChangeVolume { name: volume.clone(), change, by: Actor::warren() });

        // The services come later, because their first rollout would prevent the move.
        let change = TransferChange::Start(TransferRequest::Move {
            volume: volume.clone(),
            to: NodeId(2),
            max_downtime: Duration::from_secs(60),
        });
        cluster.apply(Command::ChangeTransfer { change, by: Actor::warren() });
        let mount = Mount::new(MountKind::Volume(volume.clone()), "/data");
        cluster.create("web", WEB_LAYER, vec![mount]);
        cluster.create("other", OTHER_LAYER, Vec::new());

        let for_move =
            |layer| FetchBlobRequest { moving_image: pinned(layer), ..Default::default() };
        assert!(cluster.gets(2, WEB_LAYER, &for_move(WEB_LAYER)));
        assert!(!cluster.gets(1, WEB_LAYER, &for_move(WEB_LAYER)));
        assert!(!cluster.gets(2, OTHER_LAYER, &for_move(WEB_LAYER)));
        assert!(!cluster.gets(2, OTHER_LAYER, &for_move(OTHER_LAYER)));

        let change = TransferChange::Cancel(volume);
        cluster.apply(Command::ChangeTransfer { change, by: Actor::warren() });
        assert!(!cluster.gets(2, WEB_LAYER, &for_move(WEB_LAYER)));
    }
}
