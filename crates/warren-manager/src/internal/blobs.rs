//! Decides which blobs a node gets: a manager all, and a worker those of its live tasks.

use crate::access::Principal;
use crate::secrets::node_of;
use serde_json::{Value, json};
use std::io::Read as _;
use warren_core::State;
use warren_core::id::NodeId;
use warren_core::objects::image::{Blob, Digest, PushedImage};
use warren_core::prefetch::WhichImage;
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

    let node = node_of(state, principal, own);
    let task = text("task_id", &request.task_id)?;
    let denied =
        || ApiError::new(Code::PermissionDenied, "no live task of this node has that blob");
    let task = state.task(task).filter(|task| Some(task.node) == node && task.is_live());
    let which = WhichImage::from_is_next(request.is_next);
    let template = task.and_then(|task| state.template_to_fetch(task, which));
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
    use warren_core::command::{Command, Entry, Placing};
    use warren_core::id::{Generation, RevisionNumber, Slot};
    use warren_core::objects::service::Actor;
    use warren_core::spec::ServiceSpec;
    use warren_core::time::WallTime;
    use warren_wire::pki::Fingerprint;

    #[test]
    fn worker_only_gets_the_blobs_of_its_own_tasks() {
        let keys = [Fingerprint([1; 32]), Fingerprint([2; 32])];
        let mut state =
            cluster_of([hello("w1", keys[0].to_string()), hello("w2", keys[1].to_string())]);
        let node = state.nodes().next().unwrap().id;
        let mut apply = |command| {
            let (index, at) = (state.applied(), state.time());
            state.apply(Entry { index, at, wall: WallTime(0), command }).unwrap()
        };
        let blob = |byte| Blob { digest: Digest::of([byte; 32]), bytes: 1 };
        for (name, byte) in [("warren.internal/web", 1), ("warren.internal/other", 3)] {
            let (name, by, at) = (name.parse().unwrap(), Actor::warren(), WallTime(0));
            let (config, layers) = (blob(byte), vec![blob(byte + 1)]);
            apply(Command::PushImage(Box::new(PushedImage {
                name,
                config,
                layers,
                platform: String::new(),
                by,
                at,
            })));
        }
        let spec = Box::new(ServiceSpec::new(
            "web".parse().unwrap(),
            "warren.internal/web".parse().unwrap(),
        ));
        let (service, _) =
            apply(Command::CreateService { spec, by: Actor::warren() }).service().unwrap();
        let placements = vec![Placing { slot: Slot(1), revision: RevisionNumber(1), node }];
        apply(Command::PlaceTasks { service, expect: Generation(1), placements });
        let task_id = state.tasks().next().unwrap().id.to_string();
        let gets = |key, byte| {
            let worker = Principal::Node { node: String::new(), manager: false, key };
            let request = FetchBlobRequest {
                is_next: false,
                task_id: task_id.clone(),
                digest: blob(byte).digest.to_string(),
            };
            permitted(&state, Some(&worker), NodeId(99), &request).is_ok()
        };
        assert_eq!([gets(keys[0], 2), gets(keys[0], 4), gets(keys[1], 2)], [true, false, false]);
    }
}
