//! The open requests to nodes, and how many there may be.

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
use warren_wire::pki::random;
use warren_wire::status::ApiError;
use warren_wire::v1;

/// The most log requests that one caller may have open on all nodes. This is enough to follow a service on as many
/// nodes.
const LOGS_OF_CALLER_MAX: usize = 512;
/// The most log requests that one caller may have open on one node: a quarter of what the node answers.
const LOGS_OF_CALLER_ON_NODE_MAX: usize = 32;

/// The kind of a request. Each has a limit of its own, so that none keeps the others out.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum RequestKind {
    Lookup,
    Logs,
    Exec,
}

impl RequestKind {
    /// The name in metrics, the name for people, and the most requests that may be open on this manager.
    const fn limit(self) -> (&'static str, &'static str, usize) {
        match self {
            Self::Lookup => ("lookup", "lookups of images", 512),
            Self::Logs => ("logs", "requests for logs", 2_048),
            Self::Exec => ("exec", "commands in tasks", 512),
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
    /// The caller who reads logs. Empty for the other kinds, which the access check limits.
    by: String,
    /// Gone once the node has begun its answer.
    answer: Option<oneshot::Sender<Answer>>,
    /// Gone once the node has fetched it.
    input: Option<Input>,
}

/// The stream in which a node answers. Dropping it ends the stream.
pub(super) struct Answer {
    pub(super) replies: Streaming<v1::RelayReply>,
    _ends: oneshot::Sender<Infallible>,
}

/// An open request. Dropping it closes the request.
pub(super) struct OpenRequest {
    pub(super) id: Id,
    requests: Requests,
}

impl Requests {
    /// Registers a request. The returned receiver gets the node's answer.
    ///
    /// # Errors
    /// Too many requests are open.
    pub(super) fn open(
        &self,
        node: NodeId,
        kind: RequestKind,
        by: &str,
        input: Option<Input>,
    ) -> Result<(OpenRequest, oneshot::Receiver<Answer>), ApiError> {
        let id: Id = random().map_err(|error| ApiError::new(Code::Internal, error.to_string()))?;
        let mut all = self.all();
        check_room(&all, node, kind, by)?;
        let (answer, answered) = oneshot::channel();
        let by = by.to_owned();
        all.insert(id, Waiting { node, kind, by, answer: Some(answer), input });
        metrics::warren_relays().set(all.len() as f64);
        metrics::warren_relays_total(kind.limit().0).increment(1);
        Ok((OpenRequest { id, requests: self.clone() }, answered))
    }

    /// Passes the answer of a node to the caller. The returned stream has no messages. It ends when the caller waits
    /// for no more.
    ///
    /// # Errors
    /// Nobody waits for this answer.
    pub(crate) fn answer(
        &self,
        id: &[u8],
        replies: Streaming<v1::RelayReply>,
    ) -> Result<BoxStream<'static, Result<v1::RelayEnd, Status>>, Status> {
        let caller = self.all().get_mut(id).and_then(|waiting| waiting.answer.take());
        let (ends, ended) = oneshot::channel();
        let answer = Answer { replies, _ends: ends };
        if caller.is_none_or(|caller| caller.send(answer).is_err()) {
            return Err(Status::not_found("nobody waits for this answer"));
        }
        Ok(stream::once(ended).filter_map(|_| ready(None)).boxed())
    }

    /// The input of a command, for the node that runs it.
    ///
    /// # Errors
    /// Nobody waits for this command, or its input was fetched before.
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
    let same = || all.values().filter(|waiting| waiting.kind == kind);
    let (_, what, most) = kind.limit();
    if same().count() >= most {
        return refuse(format!(
            "{most} {what} are open on this manager, which is the limit: end some, or try again later"
        ));
    }
    if kind != RequestKind::Logs {
        return Ok(());
    }
    let theirs = || same().filter(|waiting| waiting.by == by);
    let here = theirs().filter(|waiting| waiting.node == node).count();
    for (count, most, place) in [
        (here, LOGS_OF_CALLER_ON_NODE_MAX, node.to_string()),
        (theirs().count(), LOGS_OF_CALLER_MAX, "all nodes".to_owned()),
    ] {
        if count >= most {
            return refuse(format!(
                "{by} has {most} requests for logs open on {place}, the limit for one caller: end some"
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
    fn whoever_follows_many_logs_leaves_room_for_others_and_for_other_kinds() {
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
        let most = RequestKind::Lookup.limit().2;
        assert_eq!((0..).take_while(|_| open(1, RequestKind::Lookup, "").is_ok()).count(), most);
        open(1, RequestKind::Exec, "").unwrap();
        drop(kept);
        assert!(requests.all().is_empty(), "nothing is left of those that are closed");
    }
}
