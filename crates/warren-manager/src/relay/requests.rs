//! Tracks and limits the open requests to nodes.

use super::Input;
use crate::metrics;
use futures::stream::{self, BoxStream, StreamExt};
use std::collections::BTreeMap;
use std::convert::Infallible;
use std::future::ready;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use tokio::sync::oneshot;
use tonic::{Code, Status, Streaming};
use warren_core::id::NodeId;
use warren_wire::internal;
use warren_wire::pki::random;
use warren_wire::status::ApiError;

/// Maximum open log requests per caller across all nodes, enough to follow a service on that many
/// nodes.
const LOGS_OF_CALLER_MAX: usize = 512;
/// Maximum open log requests per caller on one node: a quarter of the node's capacity.
const LOGS_OF_CALLER_ON_NODE_MAX: usize = 32;

/// The kind of a request. Each has its own limit, so that none can starve the others.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum RequestKind {
    Lookup,
    Logs,
    Exec,
    Copy,
}

impl RequestKind {
    const fn label(self) -> &'static str {
        match self {
            Self::Lookup => "lookup",
            Self::Logs => "logs",
            Self::Exec => "exec",
            Self::Copy => "copy",
        }
    }

    /// What error messages call such requests.
    const fn noun(self) -> &'static str {
        match self {
            Self::Lookup => "lookups of images",
            Self::Logs => "requests for logs",
            Self::Exec => "commands in tasks",
            Self::Copy => "copies of volumes",
        }
    }

    /// The maximum open on this manager.
    const fn limit(self) -> usize {
        match self {
            Self::Lookup | Self::Exec | Self::Copy => 512,
            Self::Logs => 2_048,
        }
    }
}

/// The random id of a request.
type Id = [u8; 16];

/// The open requests of this manager. Clones share them.
#[derive(Clone, Default)]
pub(crate) struct Requests(Arc<Mutex<BTreeMap<Id, Waiting>>>);

/// A request whose caller waits.
struct Waiting {
    node: NodeId,
    kind: RequestKind,
    /// The caller, for log requests. Empty for other kinds, which the auth middleware limits.
    by: String,
    /// Taken when the node opens its response stream.
    response: Option<oneshot::Sender<ResponseStream>>,
    /// Taken when the node fetches it.
    input: Option<Input>,
}

/// A node's response stream. Dropping this ends the stream.
pub(super) struct ResponseStream {
    pub(super) replies: Streaming<internal::RelayReply>,
    _ends: oneshot::Sender<Infallible>,
}

/// An open request. Dropping it closes the request.
pub(super) struct OpenRequest {
    pub(super) id: Id,
    requests: Requests,
}

impl Requests {
    /// Registers a request. The returned receiver gets the node's response stream.
    ///
    /// # Errors
    /// Too many requests are open.
    pub(super) fn open(
        &self,
        node: NodeId,
        kind: RequestKind,
        by: &str,
        input: Option<Input>,
    ) -> Result<(OpenRequest, oneshot::Receiver<ResponseStream>), ApiError> {
        let id: Id = random().map_err(|error| ApiError::new(Code::Internal, error.to_string()))?;
        let mut all = self.all();
        check_room(&all, node, kind, by)?;

        let (response, receiver) = oneshot::channel();
        let by = by.to_owned();
        all.insert(id, Waiting { node, kind, by, response: Some(response), input });
        metrics::warren_relays().set(all.len() as f64);
        metrics::warren_relays_total(kind.label()).increment(1);
        Ok((OpenRequest { id, requests: self.clone() }, receiver))
    }

    /// Hands a node's response stream to the waiting caller. The returned stream carries no
    /// messages, and ends when the caller is done.
    ///
    /// # Errors
    /// No caller is waiting for this response.
    pub(crate) fn respond(
        &self,
        id: &[u8],
        replies: Streaming<internal::RelayReply>,
    ) -> Result<BoxStream<'static, Result<internal::RelayEnd, Status>>, Status> {
        let caller = self.all().get_mut(id).and_then(|waiting| waiting.response.take());
        let (ends, ended) = oneshot::channel();
        let response = ResponseStream { replies, _ends: ends };
        if caller.is_none_or(|caller| caller.send(response).is_err()) {
            return Err(Status::not_found("nobody waits for this response"));
        }
        Ok(stream::once(ended).filter_map(|_| ready(None)).boxed())
    }

    /// The input of a command, for the node that runs it.
    ///
    /// # Errors
    /// No caller is waiting for this command, or its input was already fetched.
    pub(crate) fn input(&self, id: &[u8]) -> Result<Input, Status> {
        let input = self.all().get_mut(id).and_then(|waiting| waiting.input.take());
        input.ok_or_else(|| Status::not_found("there is no input for this request"))
    }

    fn all(&self) -> MutexGuard<'_, BTreeMap<Id, Waiting>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

fn check_room(
    all: &BTreeMap<Id, Waiting>,
    node: NodeId,
    kind: RequestKind,
    by: &str,
) -> Result<(), ApiError> {
    let refuse = |why| Err(ApiError::new(Code::ResourceExhausted, why));
    let of_kind = || all.values().filter(|waiting| waiting.kind == kind);
    let what = kind.noun();
    let limit = kind.limit();
    if of_kind().count() >= limit {
        return refuse(format!(
            "{limit} {what} are open on this manager, which is the limit: end some, or try again later"
        ));
    }

    if kind != RequestKind::Logs {
        return Ok(());
    }
    let of_caller = || of_kind().filter(|waiting| waiting.by == by);
    let on_node = of_caller().filter(|waiting| waiting.node == node).count();
    for (count, limit, place) in [
        (on_node, LOGS_OF_CALLER_ON_NODE_MAX, node.to_string()),
        (of_caller().count(), LOGS_OF_CALLER_MAX, "all nodes".to_owned()),
    ] {
        if count >= limit {
            return refuse(format!(
                "{by} has {limit} requests for logs open on {place}, the limit for one caller: end some"
            ));
        }
    }
    Ok(())
}

impl Drop for OpenRequest {
    fn drop(&mut self) {
        let mut all = self.requests.all();
        all.remove(&self.id);
        metrics::warren_relays().set(all.len() as f64);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn log_request_limits_leave_room_for_other_callers_and_kinds() {
        let (requests, mut kept) = (Requests::default(), Vec::new());
        let mut open = |node, kind, by: &str| {
            requests.open(NodeId(node), kind, by, None).map(|opened| kept.push(opened))
        };
        for _ in 0..LOGS_OF_CALLER_ON_NODE_MAX {
            open(1, RequestKind::Logs, "eve").unwrap();
        }
        let refused = open(1, RequestKind::Logs, "eve").unwrap_err().to_string();
        assert!(refused.contains("eve has 32 requests for logs open on n1"), "{refused}");
        open(1, RequestKind::Logs, "ann").unwrap();
        let more =
            (0..).take_while(|node| open(2 + node / 10, RequestKind::Logs, "eve").is_ok()).count();
        assert_eq!(more, LOGS_OF_CALLER_MAX - LOGS_OF_CALLER_ON_NODE_MAX);
        let limit = RequestKind::Lookup.limit();
        assert_eq!((0..).take_while(|_| open(1, RequestKind::Lookup, "").is_ok()).count(), limit);
        open(1, RequestKind::Exec, "").unwrap();
        drop(kept);
        assert!(requests.all().is_empty(), "nothing is left of those that are closed");
    }
}
