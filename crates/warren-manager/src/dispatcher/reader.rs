//! Reads and validates one agent's messages and passes them to the dispatcher, rate-limited to what
//! an agent could need. The reader is a separate task, so a node that floods its session only
//! delays itself.

use super::SessionEvent;
use crate::access::token_bucket::TokenBucket;
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep};
use tonic::{Code, Status, Streaming};
use warren_core::id::NodeId;
use warren_wire::convert::agent_report::{AgentReport, parse};
use warren_wire::internal::AgentMessage;

/// The burst of task statuses allowed per node. A node sends one per task when it connects, and
/// this covers several times that.
const STATUSES_AT_ONCE: u32 = 10_000;
/// The sustained rate, enough for every task on a large node to change several times a second.
const STATUSES_PER_SECOND: u32 = 5_000;

/// Why a session was closed.
#[derive(Clone, Copy)]
pub(crate) enum Closed {
    /// The agent or the connection to it is gone.
    Gone,
    /// A newer session of the same node replaced it.
    Replaced,
    /// The agent does not read its messages.
    Slow,
    /// The agent violated the protocol.
    Protocol,
    /// The node was removed from the cluster.
    Removed,
}

impl Closed {
    pub(super) fn label(self) -> &'static str {
        match self {
            Self::Gone => "gone",
            Self::Replaced => "replaced",
            Self::Slow => "slow",
            Self::Protocol => "protocol",
            Self::Removed => "removed",
        }
    }
}

/// Reads until the stream ends or a message is invalid.
pub(super) async fn read(
    mut inbound: Streaming<AgentMessage>,
    node: NodeId,
    session: u64,
    dispatcher: mpsc::Sender<SessionEvent>,
) {
    let mut bucket = TokenBucket::new(STATUSES_PER_SECOND, STATUSES_AT_ONCE);
    let (closed, why) = loop {
        let report = match inbound.message().await {
            // A message from a newer agent that this manager doesn't recognize.
            Ok(Some(AgentMessage { message: None })) => None,
            Ok(Some(AgentMessage { message: Some(message) })) => match parse(message) {
                Ok(report) => Some(Box::new(report)),
                Err(error) => break (Closed::Protocol, error.to_string()),
            },
            Ok(None) => break (Closed::Gone, "the agent ended it".to_owned()),
            Err(status) => break ended(&status),
        };

        let cost = report.as_deref().map_or(1, AgentReport::cost);
        while let Err(wait) = bucket.take(cost, Instant::now()) {
            sleep(wait).await;
        }

        let Some(report) = report else { continue };
        if dispatcher.send(SessionEvent::Message { node, session, report }).await.is_err() {
            return;
        }
    };

    if dispatcher.send(SessionEvent::Gone { node, session, closed, why }).await.is_err() {
        tracing::debug!(%node, session, "a session ended with the dispatcher");
    }
}

fn ended(status: &Status) -> (Closed, String) {
    match status.code() {
        Code::Cancelled => (Closed::Gone, "it was cut".to_owned()),
        // The message is too large.
        Code::OutOfRange => (Closed::Protocol, status.message().to_owned()),
        _ => (Closed::Gone, status.message().to_owned()),
    }
}
