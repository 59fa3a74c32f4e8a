//! Bounds the staleness of a manager's state, for reads that don't go through the leader.
//!
//! As long as a quorum responds, the leader has every acknowledged change. With each message, it
//! tells its followers until when that was true, and its commit index. A follower that has applied
//! this entry has the same changes.
//!
//! A message may sit in a buffer while its receiver is suspended, so the leader sends timestamps
//! from its own clock and the follower converts them. The follower estimates the clock offset as
//! the smallest difference that it has seen, that of the fastest message. A new leader's first
//! messages may all have been delayed, so the follower doesn't trust them yet.

use serde::{Deserialize, Serialize};
use std::time::Duration;
use tokio::time::Instant;

/// The jitter within which message delays count as equal, in milliseconds. A busy machine causes a
/// few.
const JITTER_MS: i64 = 50;

/// How long the delay must be stable before a follower trusts it, in milliseconds. Delayed messages
/// arrive in a burst, whereas heartbeats come every 200 ms.
const SETTLED_MS: i64 = 100;

/// What a leader tells its followers about its state. Times are in milliseconds of the leader's
/// clock.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct FreshnessReport {
    /// Identifies the clock: the number of the leader's incarnation.
    clock: u64,
    /// When the message was sent.
    sent: i64,
    /// The leader has every change that was acknowledged before this moment.
    complete: Option<i64>,
}

/// What a follower knows about the clock of its leader.
#[derive(Clone, Copy, Debug)]
struct LeaderClock {
    id: u64,
    /// The offset of the local clock from it, estimated from the fastest message.
    offset: i64,
    /// Since when the delay has been stable.
    since: i64,
}

/// Once the log is applied up to `index`, the state is complete until `time`.
#[derive(Clone, Copy, Debug)]
struct Checkpoint {
    time: i64,
    index: u64,
}

/// Until when the local state has every acknowledged change. Times are in milliseconds since this
/// value was created.
#[derive(Debug)]
pub(crate) struct Freshness {
    clock: u64,
    zero: Instant,
    complete: Option<i64>,
    awaited: Option<Checkpoint>,
    leader: Option<LeaderClock>,
}

impl Freshness {
    /// The freshness of a manager that has just started. `clock` is the number of its incarnation.
    pub(crate) fn new(clock: u64, now: Instant) -> Self {
        Self { clock, zero: now, complete: None, awaited: None, leader: None }
    }

    /// Records that this manager leads, and that a quorum responded at `acked`. Everything from
    /// before its term is in the log up to `fence`. The log is applied up to `applied`.
    pub(crate) fn record_quorum_ack(&mut self, acked: Instant, fence: u64, applied: u64) {
        self.complete_until(self.millis(acked), fence, applied);
    }

    /// The message for a follower.
    pub(crate) fn report(&self, now: Instant) -> FreshnessReport {
        FreshnessReport { clock: self.clock, sent: self.millis(now), complete: self.complete }
    }

    /// Records what the leader sent. The log is committed up to `committed`, and applied here up to
    /// `applied`.
    pub(crate) fn record_report(
        &mut self,
        now: Instant,
        report: FreshnessReport,
        committed: u64,
        applied: u64,
    ) {
        let now = self.millis(now);
        let new = LeaderClock { id: report.clock, offset: now - report.sent, since: now };
        let clock = match self.leader.filter(|known| known.id == new.id) {
            // Otherwise this message was much faster, so the earlier ones were delayed.
            Some(known) if new.offset >= known.offset - JITTER_MS => {
                LeaderClock { offset: known.offset.min(new.offset), ..known }
            }
            Some(_) | None => new,
        };
        self.leader = Some(clock);

        if let Some(complete) = report.complete
            && now - clock.since >= SETTLED_MS
        {
            self.complete_until(complete + clock.offset, committed, applied);
        }
    }

    /// An upper bound on the age of the state after entry `applied`. Absent if this manager hasn't
    /// heard from a leader since it started.
    pub(crate) fn age(&mut self, now: Instant, applied: u64) -> Option<Duration> {
        self.settle(applied);
        let age = self.millis(now) - self.complete?;
        Some(Duration::from_millis(u64::try_from(age).unwrap_or(0)))
    }

    fn complete_until(&mut self, moment: i64, upto: u64, applied: u64) {
        self.settle(applied);
        if applied >= upto {
            self.complete = self.complete.max(Some(moment));
        } else {
            self.awaited.get_or_insert(Checkpoint { time: moment, index: upto });
        }
    }

    fn settle(&mut self, applied: u64) {
        if let Some(reached) = self.awaited.take_if(|checkpoint| checkpoint.index <= applied) {
            self.complete = self.complete.max(Some(reached.time));
        }
    }

    fn millis(&self, at: Instant) -> i64 {
        let since = at.saturating_duration_since(self.zero).as_millis();
        i64::try_from(since).unwrap_or(i64::MAX)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ms(count: u64) -> Duration {
        Duration::from_millis(count)
    }

    /// A leader that has just heard from a quorum. The follower started 500 ms later and has heard
    /// from it once.
    fn pair() -> (Freshness, Freshness, Instant) {
        let start = Instant::now();
        let (mut leader, mut follower) =
            (Freshness::new(1, start), Freshness::new(2, start + ms(500)));
        let (before, now) = (start + ms(800), start + ms(1_000));
        follower.record_report(before, leader.report(before), 5, 5);
        leader.record_quorum_ack(now, 5, 5);
        (leader, follower, now)
    }

    #[test]
    fn lagging_follower_is_stale_despite_heartbeats() {
        let (mut leader, mut follower, now) = pair();
        assert_eq!(follower.age(now, 5), None, "the leader knew nothing yet");
        follower.record_report(now, leader.report(now), 5, 5);
        assert_eq!(follower.age(now, 5), Some(ms(0)));
        // Entry 6 is committed but hasn't arrived yet. Later messages don't make the state any
        // fresher.
        for beat in 1..=9 {
            let at = now + ms(beat * 100);
            leader.record_quorum_ack(at, 5, 6);
            follower.record_report(at, leader.report(at), 6, 5);
        }
        assert_eq!(follower.age(now + ms(900), 5), Some(ms(900)));
        assert_eq!(follower.age(now + ms(900), 6), Some(ms(800)), "as of the first message of it");
    }

    #[test]
    fn message_delayed_by_follower_suspension_keeps_its_age() {
        let (leader, mut follower, now) = pair();
        follower.record_report(now + ms(2), leader.report(now), 5, 5);
        let old = leader.report(now + ms(100));
        let awake = now + ms(10_000);
        follower.record_report(awake, old, 5, 5);
        assert_eq!(follower.age(awake, 5), Some(ms(10_000)));
    }

    #[test]
    fn first_messages_from_a_new_leader_are_not_trusted() {
        let (_, mut follower, now) = pair();
        let (mut leader, awake) = (Freshness::new(3, now), now + ms(5_000));
        let mut send = |sent, arrives, follower: &mut Freshness| {
            leader.record_quorum_ack(sent, 5, 5);
            follower.record_report(arrives, leader.report(sent), 5, 5);
        };
        for sent in [100, 102, 700] {
            send(now + ms(sent), awake, &mut follower);
        }
        assert_eq!(follower.age(awake, 5), None);
        for later in [200, 400] {
            send(awake + ms(later), awake + ms(later), &mut follower);
        }
        assert_eq!(follower.age(awake + ms(400), 5), Some(ms(0)));
    }

    #[test]
    fn leader_without_quorum_is_not_fresh() {
        let (leader, mut follower, now) = pair();
        let at = now + ms(700);
        follower.record_report(now, leader.report(now), 5, 5);
        follower.record_report(at, leader.report(at), 5, 5);
        assert_eq!(follower.age(at, 5), Some(ms(700)), "the others may have another leader");
        let restarted = Freshness::new(3, at);
        follower.record_report(at, restarted.report(at), 5, 5);
        assert_eq!(follower.age(at, 5), Some(ms(700)), "a new leader knows nothing yet");
    }
}
