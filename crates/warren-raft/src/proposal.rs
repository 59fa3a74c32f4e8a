//! Proposals: commands that wait to be written to the log, each with a caller that waits for the
//! response.

use crate::error::ProposeError;
use crate::types::CommandResults;
use std::collections::VecDeque;
use tokio::sync::{OwnedSemaphorePermit, oneshot};
use warren_core::command::Command;

/// The maximum number of commands in one entry. A follower applies an entry in one go, and 1,000
/// commands take a few milliseconds.
pub(crate) const BATCH_COMMANDS_MAX: usize = 1_000;

/// The maximum total size of the commands in one entry. An entry travels to followers in one
/// message, which gRPC limits to 4 MiB.
pub(crate) const BATCH_BYTES_MAX: usize = 1 << 20;

/// The maximum total size of queued commands: a few seconds of writes on a slow disk. Further
/// callers must retry.
pub(crate) const QUEUE_BYTES_MAX: usize = 16 << 20;

/// The maximum number of queued proposals, each of which has a caller waiting for its response.
pub(crate) const QUEUE_PROPOSALS_MAX: usize = 4_096;

/// The commands of one caller, which waits for the response.
pub(crate) struct Proposal {
    pub(crate) commands: Vec<Command>,
    pub(crate) bytes: usize,
    pub(crate) reply: oneshot::Sender<Result<CommandResults, ProposeError>>,
    /// Its space in the queue, reserved until it gets its response.
    pub(crate) _space: OwnedSemaphorePermit,
}

/// Takes the proposals for the next entry. It drops those whose callers are no longer waiting.
pub(crate) fn take_batch(waiting: &mut VecDeque<Proposal>) -> Vec<Proposal> {
    let mut bytes = 0;
    let mut commands = 0;
    let mut batch: Vec<Proposal> = Vec::new();
    while let Some(proposal) = waiting.pop_front() {
        if proposal.reply.is_closed() {
            continue;
        }
        bytes += proposal.bytes;
        commands += proposal.commands.len();
        if !batch.is_empty() && (bytes > BATCH_BYTES_MAX || commands > BATCH_COMMANDS_MAX) {
            waiting.push_front(proposal);
            break;
        }
        batch.push(proposal);
    }
    batch
}

/// Fails all callers with the same error.
pub(crate) fn fail_all(proposals: Vec<Proposal>, error: &ProposeError) {
    for proposal in proposals {
        send_reply(proposal.reply, Err(error.clone()));
    }
}

/// Sends a caller its response.
pub(crate) fn send_reply(
    reply: oneshot::Sender<Result<CommandResults, ProposeError>>,
    response: Result<CommandResults, ProposeError>,
) {
    if reply.send(response).is_err() {
        tracing::debug!("a caller did not wait for its response");
    }
}
