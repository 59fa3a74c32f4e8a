//! Tracks which managers are reachable, for operators and for safety checks. Only changes are
//! logged, not every failed request.

use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::time::Instant;
use warren_core::id::NodeId;

/// A change worth logging.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum ContactChange {
    /// The manager has not responded for a while.
    Lost,
    /// The manager is reachable again.
    Back,
}

/// How long a manager has been unreachable, and why.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Silence {
    /// The time since the first message that got no response.
    pub lasts: Duration,
    /// The last error.
    pub why: String,
}

/// An unreachable manager.
#[derive(Debug)]
struct Silent {
    since: Instant,
    why: String,
    /// Whether this was reported.
    reported: bool,
}

/// The managers that the leader can't reach or, without a leader, that this manager can't reach.
#[derive(Debug)]
pub(crate) struct Contacts {
    /// How long a manager may be silent before it counts as lost. A single message may fail.
    grace_period: Duration,
    silent: BTreeMap<NodeId, Silent>,
}

impl Contacts {
    pub(crate) fn new(grace_period: Duration) -> Self {
        Self { grace_period, silent: BTreeMap::new() }
    }

    /// Records whether `node` responded to a message from this manager, and returns what to log.
    /// `failed` is the error if it did not.
    pub(crate) fn record_attempt(
        &mut self,
        now: Instant,
        node: NodeId,
        failed: Option<String>,
    ) -> Option<ContactChange> {
        let Some(why) = failed else {
            let silent = self.silent.remove(&node)?;
            return silent.reported.then_some(ContactChange::Back);
        };

        let new = Silent { since: now, why: String::new(), reported: false };
        let silent = self.silent.entry(node).or_insert(new);
        silent.why = why;

        if silent.reported || now.saturating_duration_since(silent.since) < self.grace_period {
            return None;
        }
        silent.reported = true;
        Some(ContactChange::Lost)
    }

    /// Records which managers the leader reports as unreachable. `me` has just responded to it,
    /// which the leader may not know yet.
    pub(crate) fn record_leader_report(
        &mut self,
        now: Instant,
        me: NodeId,
        silent: BTreeMap<NodeId, Silence>,
    ) {
        let others = silent.into_iter().filter(|(node, _)| *node != me);
        let known = others.map(|(node, Silence { lasts, why })| {
            let since = now.checked_sub(lasts).unwrap_or(now);
            (node, Silent { since, why, reported: false })
        });
        self.silent = known.collect();
    }

    /// The managers that did not respond to the last message, even if it was sent a moment ago.
    pub(crate) fn silent(&self, now: Instant) -> BTreeMap<NodeId, Silence> {
        let known = self.silent.iter().map(|(node, silent)| {
            let lasts = now.saturating_duration_since(silent.since);
            (*node, Silence { lasts, why: silent.why.clone() })
        });
        known.collect()
    }

    /// Forgets managers that are no longer members.
    pub(crate) fn retain(&mut self, is_member: impl Fn(u64) -> bool) {
        self.silent.retain(|node, _| is_member(node.0));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unreachable_manager_is_logged_once_and_again_on_recovery() {
        let (mut contacts, start) = (Contacts::new(Duration::from_millis(600)), Instant::now());
        let (two, three) = (NodeId(2), NodeId(3));
        let at = |ms| start + Duration::from_millis(ms);
        let failed = || Some("no route".to_owned());
        assert_eq!(contacts.record_attempt(at(0), two, failed()), None, "one message may fail");
        assert!(contacts.silent(at(0)).contains_key(&two), "but its vote is not taken meanwhile");
        assert_eq!(contacts.record_attempt(at(100), two, None), None);
        let times = (200..10_000).step_by(200);
        let reported = times.filter_map(|ms| contacts.record_attempt(at(ms), two, failed()));
        assert_eq!(reported.collect::<Vec<_>>(), [ContactChange::Lost]);
        let known = Silence { lasts: Duration::from_millis(9_800), why: "no route".to_owned() };
        assert_eq!(contacts.silent(at(10_000)), BTreeMap::from([(two, known)]));
        assert_eq!(contacts.record_attempt(at(10_000), three, None), None);
        assert_eq!(contacts.record_attempt(at(10_000), two, None), Some(ContactChange::Back));
        assert_eq!(contacts.record_attempt(at(10_001), two, None), None);
        assert!(contacts.silent(at(10_001)).is_empty());
    }

    #[test]
    fn a_manager_that_hears_the_leader_does_not_count_itself_as_silent() {
        let (mut contacts, now) = (Contacts::new(Duration::from_millis(600)), Instant::now());
        let silence = Silence { lasts: Duration::from_secs(9), why: "no route".to_owned() };
        let silent = BTreeMap::from([2, 3].map(|id| (NodeId(id), silence.clone())));
        contacts.record_leader_report(now, NodeId(2), silent);
        // If it became the leader now, nothing else would correct it.
        assert_eq!(contacts.silent(now), BTreeMap::from([(NodeId(3), silence)]));
    }
}
