//! Decides when a problem has lasted long enough for a notification, and when it has been gone long
//! enough for another.
//!
//! A problem that keeps returning has to stay away for longer each time, as in BGP's route flap
//! damping (RFC 2439). A new leader starts these timers again, which delays a message but can't
//! lose it: what was announced is replicated.

use crate::objects::notification::{NotificationChange, OpenProblems, Problem, Problems};
use crate::time::ClusterTime;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// How many times the usual delay a [`Urgency::Low`] problem must last.
const LOW_URGENCY_FACTOR: u32 = 4;
/// How many times the usual delay a problem must be gone before it first clears.
const CLEAR_FACTOR: u32 = 2;
/// Each relapse multiplies that time by this much.
const RELAPSE_FACTOR: u32 = 5;
/// The longest that a problem must be gone. One that stays away for this long after clearing starts
/// afresh.
const CLEAR_DELAY_MAX: Duration = Duration::from_secs(3_600);
/// The maximum number of problems per change, so that it fits in a log entry. The rest follow in
/// the next round.
const CHANGES_MAX: usize = 500;

/// How soon a problem is worth a message.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Urgency {
    /// After the usual delay.
    High,
    /// Only after a while, because it's normal for a short time: a silent node, or a service that's
    /// restarting.
    Low,
}

/// A problem that exists now.
#[derive(Clone, Debug)]
pub struct Present {
    /// Its description.
    pub problem: Problem,
    /// How soon it's worth a message.
    pub urgency: Urgency,
}

/// What the leader sees in one round.
#[derive(Clone, Debug, Default)]
pub struct Observation {
    /// The current problems, by key.
    pub present: BTreeMap<String, Present>,
    /// The keys of open problems that can't be checked now, such as the disk of a node that's down.
    pub unknown: BTreeSet<String>,
}

/// The history of problems during one term.
#[derive(Debug, Default)]
pub struct Damper {
    tracked: BTreeMap<String, History>,
    last_round: Option<ClusterTime>,
}

#[derive(Debug)]
struct History {
    last_seen: ClusterTime,
    /// How long it was present, without the gaps. It only counts until the problem is announced.
    present_for: Duration,
    /// The same, with times of low urgency counting less.
    weighted: Duration,
    /// How long it must be gone to clear. `None` until it's first announced.
    clear_delay: Option<Duration>,
    was_open: bool,
}

impl History {
    const fn new(now: ClusterTime) -> Self {
        Self {
            last_seen: now,
            present_for: Duration::ZERO,
            weighted: Duration::ZERO,
            clear_delay: None,
            was_open: false,
        }
    }
}

impl Damper {
    /// Adds a round, and returns what to announce. `open` has the problems that were announced, and
    /// `delay` is how long a problem must usually last. A change that isn't committed is returned
    /// again in the next round.
    pub fn round(
        &mut self,
        seen: &Observation,
        open: &OpenProblems,
        delay: Duration,
        now: ClusterTime,
    ) -> Vec<NotificationChange> {
        self.follow_announcements(open, delay, now);
        self.record(seen, delay, now);

        let mut changes = Vec::new();
        let raised = self.due_to_raise(seen, delay);
        if !raised.is_empty() {
            changes.push(NotificationChange::Raise(raised));
        }
        let cleared = self.due_to_clear(now);
        if !cleared.is_empty() {
            changes.push(NotificationChange::Clear(cleared));
        }
        changes
    }

    /// Catches up with the problems that were opened or cleared since the last round, also by an
    /// earlier leader.
    fn follow_announcements(&mut self, open: &OpenProblems, delay: Duration, now: ClusterTime) {
        for key in open.keys() {
            self.tracked.entry(key.clone()).or_insert_with(|| History::new(now));
        }

        for (key, history) in &mut self.tracked {
            let is_open = open.contains_key(key);
            if is_open && !history.was_open {
                history.clear_delay = Some(match history.clear_delay {
                    Some(last) => CLEAR_DELAY_MAX.min(last * RELAPSE_FACTOR),
                    None => delay * CLEAR_FACTOR,
                });
            }
            history.was_open = is_open;
        }
    }

    fn record(&mut self, seen: &Observation, delay: Duration, now: ClusterTime) {
        let last_round = self.last_round.replace(now).unwrap_or(now);
        // A leader that has stalled saw nothing in the meantime.
        let elapsed = now.since(last_round).min(delay / 2);

        for (key, Present { urgency, .. }) in &seen.present {
            let history = self.tracked.entry(key.clone()).or_insert_with(|| History::new(now));
            history.last_seen = now;
            history.present_for += elapsed;
            history.weighted += match urgency {
                Urgency::High => elapsed,
                Urgency::Low => elapsed / LOW_URGENCY_FACTOR,
            };
        }

        self.tracked.retain(|key, history| {
            if seen.unknown.contains(key) {
                history.last_seen = now;
            }

            // Short gaps don't reset the count, because a crash loop looks healthy between its
            // crashes.
            let gone_for = now.since(history.last_seen);
            if history.was_open || gone_for >= delay * CLEAR_FACTOR {
                history.present_for = Duration::ZERO;
                history.weighted = Duration::ZERO;
            }

            let remembered_for = match history.clear_delay {
                Some(clear_delay) => clear_delay + CLEAR_DELAY_MAX,
                None => delay * CLEAR_FACTOR,
            };
            history.was_open || gone_for < remembered_for
        });
    }

    /// Once one problem is due, those that are halfway there join its message. So the services that
    /// a dead node takes with it don't get messages of their own, and those that have simply moved
    /// aren't mentioned.
    fn due_to_raise(&self, seen: &Observation, delay: Duration) -> Problems {
        let mut is_due = false;
        let mut problems = Problems::new();
        for (key, Present { problem, .. }) in &seen.present {
            let history = &self.tracked[key];
            is_due |= history.weighted >= delay;
            if history.present_for >= delay / 2 && problems.len() < CHANGES_MAX {
                problems.insert(key.clone(), problem.clone());
            }
        }
        if is_due { problems } else { Problems::new() }
    }

    /// Problems clear together in the same way.
    fn due_to_clear(&self, now: ClusterTime) -> Vec<String> {
        let mut is_due = false;
        let mut keys = Vec::new();
        for (key, history) in self.tracked.iter().filter(|(_, history)| history.was_open) {
            let clear_delay = history.clear_delay.unwrap_or_default();
            let gone_for = now.since(history.last_seen);
            is_due |= gone_for >= clear_delay;
            if gone_for >= clear_delay / 2 && keys.len() < CHANGES_MAX {
                keys.push(key.clone());
            }
        }
        if is_due { keys } else { Vec::new() }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    const DELAY: Duration = Duration::from_secs(30);

    /// A leader with one round per second, and the messages that it has sent.
    #[derive(Default)]
    struct Leader {
        damper: Damper,
        open: OpenProblems,
        second: u64,
        unknown: BTreeSet<String>,
        sent: Vec<String>,
    }

    impl Leader {
        /// Names that end in `?` have low urgency.
        fn sees(&mut self, seconds: u64, names: &[&str]) {
            let mut seen = Observation { unknown: self.unknown.clone(), ..Observation::default() };
            for name in names {
                let urgency = if name.ends_with('?') { Urgency::Low } else { Urgency::High };
                let key = name.trim_end_matches('?');
                let problem = Problem::new(key, "", String::new());
                seen.present.insert(key.to_owned(), Present { problem, urgency });
            }

            for _ in 0..seconds {
                self.second += 1;
                let now = ClusterTime::from_ms(self.second * 1_000);
                for change in self.damper.round(&seen, &self.open, DELAY, now) {
                    self.commit(change);
                }
            }
        }

        fn commit(&mut self, change: NotificationChange) {
            if let NotificationChange::Raise(problems) = change {
                self.sent.push(problems.keys().map(|key| format!("+{key}")).collect());
                self.open.extend(problems);
            } else if let NotificationChange::Clear(keys) = change {
                self.sent.push(keys.iter().map(|key| format!("-{key}")).collect());
                self.open =
                    self.open.clone().into_iter().filter(|(key, _)| !keys.contains(key)).collect();
            }
        }
    }

    #[test]
    fn dead_node_is_one_message_and_its_return_another() {
        // The node is suspect for 6s with standard timings, and for 27s with relaxed ones.
        for suspect_for in [6, 27] {
            let mut leader = Leader::default();
            leader.sees(suspect_for, &["m2?"]);
            leader.sees(5, &["m2", "db", "moves", "short?"]);
            leader.sees(600, &["m2", "db", "short?"]);
            leader.sees(20, &["db"]);
            leader.sees(600, &[]);
            assert_eq!(leader.sent, ["+db+m2+short", "-db-m2-short"]);
        }
    }

    #[test]
    fn restarts_are_not_announced_but_crash_loops_are() {
        let mut leader = Leader::default();
        for _ in 0..10 {
            leader.sees(20, &["web"]);
            leader.sees(70, &[]);
        }
        leader.sees(100, &["db?"]);
        leader.sees(70, &[]);
        assert_eq!(leader.sent, [""; 0]);

        for _ in 0..50 {
            leader.sees(10, &["web"]);
            leader.sees(20, &[]);
        }
        assert_eq!(leader.sent, ["+web"]);
    }

    #[test]
    fn problem_that_cannot_be_checked_stays_open() {
        let mut leader = Leader::default();
        leader.sees(60, &["disk"]);
        leader.unknown.insert("disk".to_owned());
        leader.sees(600, &[]);
        assert_eq!(leader.sent, ["+disk"]);
    }

    #[test]
    fn new_leader_continues_where_the_old_one_stopped() {
        let mut leader = Leader::default();
        leader.sees(60, &["web"]);
        leader.damper = Damper::default();
        // Nodes haven't reported to it yet.
        leader.sees(15, &[]);
        leader.sees(600, &["web"]);
        assert_eq!(leader.sent, ["+web"]);

        leader.damper = Damper::default();
        leader.sees(61, &[]);
        assert_eq!(leader.sent, ["+web", "-web"]);
    }

    proptest! {
        #[test]
        fn flapping_for_hours_sends_few_messages_and_the_last_is_true(
            periods in prop::collection::vec((1..200_u64, 1..1_400_u64), 1..20),
        ) {
            let mut leader = Leader::default();
            for (down, up) in periods {
                leader.sees(down, &["web"]);
                if down > 31 {
                    prop_assert!(leader.open.contains_key("web"));
                }
                leader.sees(up, &[]);
            }

            leader.sees(3_601, &[]);
            prop_assert!(leader.open.is_empty());
            prop_assert!(leader.sent.len() <= 12, "{:?}", leader.sent);
        }
    }
}
