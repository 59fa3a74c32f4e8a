//! Decides which incarnation of each manager this manager talks to. An incarnation is one run of a
//! manager's process.
//!
//! If a data directory is copied and started a second time, one voter runs twice. It can vote for
//! two candidates in one term, and acknowledge entries that its copy does not have. Therefore each
//! incarnation picks a random number, which it includes in every request and response. A manager
//! accepts the incarnation of another manager that it last heard from, and refuses any other one
//! while that one is active. After a normal restart, the old process is silent, so the new one is
//! soon accepted. An incarnation that is refused for longer is a duplicate, and stops.
//!
//! A copy is also dangerous if the original process has exited, because it lacks what was
//! acknowledged after the copy was made. The leader remembers this for as long as it leads.
//!
//! This module only decides. [`crate::rpc`] exchanges the messages.

use crate::options::Timers;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::time::Instant;
use warren_core::id::{LogIndex, NodeId};

/// How long a manager must continuously refuse another incarnation before that one stops. Messages
/// from a process that has exited stop within milliseconds, or once a busy machine has drained its
/// receive buffers. This time is much longer than both.
const CERTAIN_AFTER: Duration = Duration::from_secs(5);

/// A number that no incarnation has. Every manager refuses a message addressed to it.
pub(crate) const NOBODY: u64 = u64::MAX;

/// The sender of a message.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Sender {
    pub(crate) node: u64,
    /// The number of its incarnation. It is never 0, which stands for any, and never [`NOBODY`].
    pub(crate) incarnation: u64,
    /// Its advertised address.
    pub(crate) address: String,
}

/// Why a manager refuses the messages of another one.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) enum StaleIncarnation {
    /// The message is addressed to another incarnation of the receiver.
    WrongReceiver,
    /// Another incarnation of the sender is active, and advertises `address`.
    RunsTwice { address: String },
    /// The sender's log ends before an entry that it has acknowledged.
    LostEntries { acknowledged: u64 },
}

/// Why this manager must stop.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum DuplicateNode {
    /// The same manager also runs somewhere else.
    #[error(
        "the data directory of manager {node} is in use twice: {by} also gets its messages from {address}, and accepts only those"
    )]
    RunsTwice {
        /// This manager.
        node: NodeId,
        /// The other process's advertised address.
        address: String,
        /// The manager that gets messages from both.
        by: NodeId,
    },
    /// The local log lacks entries that this manager had.
    #[error(
        "the log of manager {node} ends before entry {acknowledged}, which it has acknowledged to {by}: the data \
         directory is an old copy, or its disk has lost what was written"
    )]
    LostEntries {
        /// This manager.
        node: NodeId,
        /// The last entry that this manager is known to have had.
        acknowledged: LogIndex,
        /// The manager that reported this.
        by: NodeId,
    },
}

/// The incarnations of the other managers that this manager knows, and which managers refuse its
/// own.
#[derive(Debug)]
pub(crate) struct Incarnations {
    /// How long an incarnation counts as active after its last message.
    lease: Duration,
    /// The maximum gap between two refusals that count as continuous.
    refusal_gap_max: Duration,
    known: BTreeMap<u64, KnownPeer>,
    refused: BTreeMap<u64, Refused>,
}

/// Another manager.
#[derive(Debug)]
struct KnownPeer {
    sender: Sender,
    last_seen: Instant,
    acknowledged: Option<Acknowledgement>,
    lost: Option<LostEntries>,
}

/// The last entry that another manager acknowledged in a term that this manager leads.
#[derive(Clone, Copy, Debug)]
struct Acknowledgement {
    term: u64,
    entry: u64,
}

/// An incarnation whose log ends before an entry that its manager had acknowledged.
#[derive(Clone, Copy, Debug)]
struct LostEntries {
    incarnation: u64,
    acknowledged: u64,
}

/// Since when another manager refuses this incarnation, and when it last did.
#[derive(Clone, Copy, Debug)]
struct Refused {
    since: Instant,
    last: Instant,
}

impl Incarnations {
    pub(crate) fn new(timers: &Timers) -> Self {
        Self {
            lease: timers.election_min,
            // A manager that can't hear a leader sends a pre-vote request at least once per
            // `election_max`. The limit is three times that, since a response may be lost.
            refusal_gap_max: timers.election_max() * 3,
            known: BTreeMap::new(),
            refused: BTreeMap::new(),
        }
    }

    /// Records a message from `sender`. `member_address` is its address in the committed
    /// membership.
    ///
    /// # Errors
    /// The reason to refuse the message.
    pub(crate) fn accept(
        &mut self,
        now: Instant,
        sender: &Sender,
        member_address: Option<&str>,
    ) -> Result<(), StaleIncarnation> {
        let Some(peer) = self.known.get_mut(&sender.node) else {
            let peer = KnownPeer {
                sender: sender.clone(),
                last_seen: now,
                acknowledged: None,
                lost: None,
            };
            self.known.insert(peer.sender.node, peer);
            return Ok(());
        };

        if let Some(LostEntries { incarnation, acknowledged }) = peer.lost
            && incarnation == sender.incarnation
        {
            return Err(StaleIncarnation::LostEntries { acknowledged });
        }

        if peer.sender.incarnation != sender.incarnation {
            let is_active = now.saturating_duration_since(peer.last_seen) < self.lease;
            // The other managers use the committed address, so the incarnation there replaces a
            // copy at another address.
            let replaces_copy = member_address == Some(sender.address.as_str())
                && member_address != Some(peer.sender.address.as_str());
            if is_active && !replaces_copy {
                return Err(StaleIncarnation::RunsTwice { address: peer.sender.address.clone() });
            }
        }

        peer.sender.clone_from(sender);
        peer.last_seen = peer.last_seen.max(now);
        Ok(())
    }

    /// The incarnation of `node` that a message must name as its receiver. 0 stands for any.
    pub(crate) fn receiver(&self, now: Instant, node: u64) -> u64 {
        let Some(known) = self.known.get(&node) else { return 0 };
        let incarnation = known.sender.incarnation;
        if known.lost.is_some_and(|lost| lost.incarnation == incarnation) {
            NOBODY
        } else if now.saturating_duration_since(known.last_seen) < self.lease {
            incarnation
        } else {
            0
        }
    }

    /// The last entry that `node` has acknowledged to this manager, which leads in `term`.
    pub(crate) fn acknowledged(&self, node: u64, term: u64) -> Option<u64> {
        let ack = self.known.get(&node)?.acknowledged?;
        (ack.term == term).then_some(ack.entry)
    }

    /// Records that `node` has the log of this manager, which leads in `term`, up to `entry`.
    pub(crate) fn record_ack(&mut self, node: u64, term: u64, entry: u64) {
        let Some(known) = self.known.get_mut(&node) else { return };
        let entry = match known.acknowledged {
            Some(previous) if previous.term == term => previous.entry.max(entry),
            Some(_) | None => entry,
        };
        known.acknowledged = Some(Acknowledgement { term, entry });
    }

    /// Records that the active incarnation of `node` lacks `entry`, which `node` had acknowledged.
    pub(crate) fn record_lost_entry(&mut self, node: u64, entry: u64) {
        if let Some(known) = self.known.get_mut(&node) {
            known.lost =
                Some(LostEntries { incarnation: known.sender.incarnation, acknowledged: entry });
        }
    }

    /// Forgets managers that are no longer members. If one becomes a manager again, it starts with
    /// an empty log.
    pub(crate) fn retain(&mut self, is_member: impl Fn(u64) -> bool) {
        self.known.retain(|node, _| is_member(*node));
        self.refused.retain(|node, _| is_member(*node));
    }

    /// Records that the manager `by` refuses this incarnation of `me`. Returns why this manager
    /// must stop, once that is certain.
    pub(crate) fn record_refusal(
        &mut self,
        now: Instant,
        me: NodeId,
        by: u64,
        why: &StaleIncarnation,
    ) -> Option<DuplicateNode> {
        match why {
            StaleIncarnation::WrongReceiver => None,
            StaleIncarnation::LostEntries { acknowledged } => {
                let acknowledged = LogIndex(*acknowledged);
                Some(DuplicateNode::LostEntries { node: me, acknowledged, by: NodeId(by) })
            }
            StaleIncarnation::RunsTwice { address } => {
                let refused = self.refused.entry(by).or_insert(Refused { since: now, last: now });
                if now.saturating_duration_since(refused.last) > self.refusal_gap_max {
                    refused.since = now;
                }
                refused.last = now;

                if now.saturating_duration_since(refused.since) < CERTAIN_AFTER {
                    return None;
                }
                Some(DuplicateNode::RunsTwice {
                    node: me,
                    address: address.clone(),
                    by: NodeId(by),
                })
            }
        }
    }
}

#[cfg(test)]
mod tests;
