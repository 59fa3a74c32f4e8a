//! Requests about the bind-mounted paths of a node.

use super::{RESPONSE_TIMEOUT, Relay, connection_lost};
use serde::de::DeserializeOwned;
use std::collections::{BTreeMap, BTreeSet};
use warren_core::id::NodeId;
use warren_core::objects::directory::{
    Exchange, ExchangeOrder, Exchanged, PathFacts, PathRequest, Room,
};
use warren_core::spec::normalize_path;
use warren_wire::convert::volume::{parse_about_paths, render_about_paths, sanitize_exchanged};
use warren_wire::internal::relay::Request;
use warren_wire::internal::relay_reply::Reply;
use warren_wire::status::ApiError;

/// Linux's limit for the bytes in a path.
const PATH_MAX: usize = 4096;

impl Relay {
    pub(crate) async fn inspect_path(
        &self,
        node: NodeId,
        path: &str,
    ) -> Result<PathFacts, ApiError> {
        self.ask_about_paths(node, &PathRequest::Inspect(path.to_owned())).await
    }

    /// Maps each of `paths` to its canonical path.
    pub(crate) async fn resolve_paths(
        &self,
        node: NodeId,
        paths: BTreeSet<String>,
    ) -> Result<BTreeMap<String, String>, ApiError> {
        let mut resolved: BTreeMap<String, String> =
            self.ask_about_paths(node, &PathRequest::Resolve(paths)).await?;

        // These end up in the log, and in the orders of other nodes, where `..` would be a path
        // traversal.
        resolved.retain(|_, target| target.len() <= PATH_MAX && *target == normalize_path(target));
        Ok(resolved)
    }

    /// The space for the data at `path`, or else for a new Docker volume.
    pub(crate) async fn find_room(
        &self,
        node: NodeId,
        path: Option<String>,
    ) -> Result<Room, ApiError> {
        self.ask_about_paths(node, &PathRequest::FindRoom(path)).await
    }

    /// Fails if the node would refuse an exchange, whatever its tasks do.
    pub(crate) async fn check_exchange(
        &self,
        node: NodeId,
        exchange: Exchange,
    ) -> Result<(), ApiError> {
        self.ask_about_paths(node, &PathRequest::Check(exchange)).await
    }

    /// After an error, the order may be half done.
    pub(crate) async fn exchange(
        &self,
        node: NodeId,
        order: ExchangeOrder,
    ) -> Result<Exchanged, ApiError> {
        let item_count = order.items.len();
        let exchanged = self.ask_about_paths(node, &PathRequest::Exchange(order)).await?;
        Ok(sanitize_exchanged(exchanged, item_count))
    }

    async fn ask_about_paths<T: DeserializeOwned>(
        &self,
        node: NodeId,
        request: &PathRequest,
    ) -> Result<T, ApiError> {
        let request = Request::AboutPaths(render_about_paths(request));
        match self.first_reply(node, request, RESPONSE_TIMEOUT).await? {
            Some(Reply::AboutPaths(reply)) => {
                parse_about_paths(&reply).map_err(|_| connection_lost(node))
            }
            Some(_) | None => Err(connection_lost(node)),
        }
    }
}
