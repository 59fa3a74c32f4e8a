//! Finds out about an image that has been resolved.

use super::{Relay, connection_lost, not_leading};
use crate::api::images::{
    candidates, config_summary, nodes_that_ran, nodes_to_update, nodes_with_image, platforms,
};
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::timeout;
use warren_core::id::NodeId;
use warren_core::objects::registry::full_name;
use warren_core::spec::{Image, PinnedImage, PullPolicy};
use warren_outbound::image_config::{self, RemoteImage};
use warren_wire::internal;
use warren_wire::internal::relay::Request;
use warren_wire::status::ApiError;

/// Timeout for a lookup that a deploy can do without.
const OPTIONAL_TIMEOUT: Duration = Duration::from_secs(10);
/// Limits on an image's platforms, which are stored. Docker's official images have about ten.
const PLATFORMS_MAX: usize = 32;
const PLATFORM_BYTES_MAX: usize = 32;

impl Relay {
    /// The `Volumes` and `Healthcheck` of an image that `app` is about to use, as a JSON object.
    ///
    /// An engine has to pull an image to tell. That's welcome on a node that will run it, and a
    /// last resort elsewhere.
    pub(crate) async fn inspect_image(
        &self,
        app: &str,
        image: &Image,
        pinned: &PinnedImage,
    ) -> Result<String, ApiError> {
        let state = Arc::clone(&self.raft.state().borrow());

        let mut preferred_nodes = nodes_with_image(&state, pinned);
        // A job or a stopped app serves nothing, but deploying it again shouldn't need the registry
        // either.
        if preferred_nodes.is_empty() {
            preferred_nodes = nodes_that_ran(&state, pinned);
        }
        if preferred_nodes.is_empty() && pinned.is_in_registry() {
            preferred_nodes = nodes_to_update(&state, app, image);
        }
        if let Some(node) = preferred_nodes.first()
            && let Ok(config) = self.pull_config(*node, image, pinned).await
        {
            return Ok(config);
        }

        // Ask the registry to avoid a pull, unless there is only one node, which has to pull the
        // image anyway.
        if state.nodes().count() > 1
            && let Some(remote) = self.query_registry(image, pinned).await
        {
            return Ok(config_summary(&remote.config));
        }

        let mut last_error =
            ApiError::unavailable("no node is up, active and connected: look at `warren node ls`");
        for node in self.resolvers(image)? {
            match self.pull_config(node, image, pinned).await {
                Ok(config) => return Ok(config),
                Err(error) => last_error = error,
            }
        }
        Err(last_error)
    }

    /// The platforms of an image, such as `linux/amd64`. `None` if neither its registry nor a node
    /// can tell.
    pub(crate) async fn find_platforms(
        &self,
        image: &Image,
        pinned: &PinnedImage,
    ) -> Option<BTreeSet<String>> {
        let mut found = match self.query_registry(image, pinned).await {
            Some(remote) => remote.platforms,
            None => timeout(OPTIONAL_TIMEOUT, self.query_engines(image, pinned)).await.ok()??,
        };

        found.retain(|name| name.starts_with("linux/") && name.len() <= PLATFORM_BYTES_MAX);
        if found.is_empty() {
            return None;
        }
        Some(found.into_iter().take(PLATFORMS_MAX).collect())
    }

    /// Pulls an image to a node that's about to get tasks with it, and therefore gets its login
    /// too.
    pub(crate) async fn pull_ahead(
        &self,
        node: NodeId,
        image: &Image,
        pinned: &PinnedImage,
    ) -> Result<(), ApiError> {
        let state = Arc::clone(&self.raft.state().borrow());
        let login =
            state.login_for(image).map(|login| self.secrets.credentials(login)).transpose()?;

        let mut request = self.inspect_request(node, image, pinned)?;
        request.image.get_or_insert_default().login = login;
        self.texts(node, Request::InspectImage(request)).await?;
        Ok(())
    }

    /// The nodes to ask about an image, best first.
    pub(super) fn resolvers(&self, image: &Image) -> Result<Vec<NodeId>, ApiError> {
        let term = self.term.borrow();
        let observed = term.as_ref().ok_or_else(not_leading)?.observed.borrow();
        Ok(candidates(&self.raft.state().borrow(), &observed, image))
    }

    async fn pull_config(
        &self,
        node: NodeId,
        image: &Image,
        pinned: &PinnedImage,
    ) -> Result<String, ApiError> {
        let request = Request::InspectImage(self.inspect_request(node, image, pinned)?);
        self.texts(node, request).await?.pop().ok_or_else(|| connection_lost(node))
    }

    async fn query_registry(&self, image: &Image, pinned: &PinnedImage) -> Option<RemoteImage> {
        let (_, digest) = pinned.0.split_once('@')?;
        let state = Arc::clone(&self.raft.state().borrow());
        let login = state.login_for(image).and_then(|login| self.secrets.credentials(login).ok());
        let login = login.as_ref().map(|login| (login.username.as_str(), login.password.as_str()));

        let name = full_name(image);
        let platforms = platforms(&state);
        let read = Box::pin(image_config::read(&name, digest, &platforms, login));
        timeout(OPTIONAL_TIMEOUT, read).await.ok()?
    }

    /// An image's platforms according to the first engine that knows them.
    async fn query_engines(&self, image: &Image, pinned: &PinnedImage) -> Option<Vec<String>> {
        for node in self.resolvers(image).ok()? {
            let request = Request::FindPlatforms(self.inspect_request(node, image, pinned).ok()?);
            if let Ok(platforms) = self.texts(node, request).await
                && !platforms.is_empty()
            {
                return Some(platforms);
            }
        }
        None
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
