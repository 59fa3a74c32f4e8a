//! Finds out about an image that has been resolved.

use super::{Relay, not_leading};
use crate::api::images::candidates;
use std::collections::BTreeSet;
use std::time::Duration;
use tokio::time::timeout;
use warren_core::id::NodeId;
use warren_core::spec::{Image, PinnedImage, PullPolicy};
use warren_wire::internal;
use warren_wire::internal::relay::Request;
use warren_wire::status::ApiError;

/// Timeout for a lookup that a deploy can do without.
const OPTIONAL_TIMEOUT: Duration = Duration::from_secs(10);
/// Limits on an image's platforms, which are stored. Docker's official images have about ten.
const PLATFORMS_MAX: usize = 32;
const PLATFORM_BYTES_MAX: usize = 32;

impl Relay {
    /// The platforms of an image, such as `linux/amd64`. `None` if no node can tell.
    pub(crate) async fn find_platforms(
        &self,
        image: &Image,
        pinned: &PinnedImage,
    ) -> Option<BTreeSet<String>> {
        for node in self.resolvers(image).ok()? {
            let ask = Request::FindPlatforms(self.inspect_request(node, image, pinned).ok()?);
            let Ok(mut found) = timeout(OPTIONAL_TIMEOUT, self.texts(node, ask)).await.ok()? else {
                continue;
            };

            found.retain(|name| name.starts_with("linux/") && name.len() <= PLATFORM_BYTES_MAX);
            if !found.is_empty() {
                return Some(found.into_iter().take(PLATFORMS_MAX).collect());
            }
        }
        None
    }

    /// The nodes to ask about an image, best first.
    pub(super) fn resolvers(&self, image: &Image) -> Result<Vec<NodeId>, ApiError> {
        let term = self.term.borrow();
        let observed = term.as_ref().ok_or_else(not_leading)?.observed.borrow();
        Ok(candidates(&self.raft.state().borrow(), &observed, image))
    }

    fn inspect_request(
        &self,
        node: NodeId,
        image: &Image,
        pinned: &PinnedImage,
    ) -> Result<internal::InspectImage, ApiError> {
        let image = Some(self.image_request(node, image, PullPolicy::Missing)?);
        Ok(internal::InspectImage { image, pinned: pinned.0.clone() })
    }
}
