//! Tests of which incarnation a manager accepts, and of when it stops itself.

use super::*;
use crate::options::TIMERS;
use proptest::prelude::*;

const ME: NodeId = NodeId(1);
const HOME: Option<&str> = Some("home");

fn sender(incarnation: u64, address: &str) -> Sender {
    Sender { node: 2, incarnation, address: address.to_owned() }
}

fn runs_twice(address: &str) -> StaleIncarnation {
    StaleIncarnation::RunsTwice { address: address.to_owned() }
}

#[test]
fn next_incarnation_is_accepted_only_after_the_active_one_goes_silent() {
    let (mut incarnations, now) = (Incarnations::new(&TIMERS), Instant::now());
    let (old, new) = (sender(10, "home"), sender(11, "home"));
    assert_eq!(incarnations.receiver(now, 2), 0, "nobody is known");
    assert_eq!(incarnations.accept(now, &old, HOME), Ok(()));
    assert_eq!(incarnations.receiver(now, 2), 10);
    let soon = now + TIMERS.election_min / 2;
    assert_eq!(incarnations.accept(soon, &new, HOME), Err(runs_twice("home")));
    let later = now + TIMERS.election_min;
    assert_eq!(
        incarnations.receiver(later, 2),
        0,
        "nobody has been heard for long: whoever is there may answer"
    );
    assert_eq!(
        incarnations.accept(later, &new, HOME),
        Ok(()),
        "a refused one does not keep the other"
    );
    assert_eq!(incarnations.accept(later, &old, HOME), Err(runs_twice("home")));
    assert_eq!(incarnations.receiver(later, 2), 11);
}

#[test]
fn incarnation_at_the_committed_address_beats_a_copy() {
    let (mut incarnations, now) = (Incarnations::new(&TIMERS), Instant::now());
    let (original, copy) = (sender(10, "home"), sender(11, "elsewhere"));
    assert_eq!(incarnations.accept(now, &copy, HOME), Ok(()), "it was heard first");
    assert_eq!(incarnations.accept(now, &original, HOME), Ok(()));
    assert_eq!(incarnations.accept(now, &copy, HOME), Err(runs_twice("home")));
    // A manager that has moved, and whose new address isn't committed yet.
    let other = Sender { node: 3, ..copy };
    assert_eq!(incarnations.accept(now, &other, HOME), Ok(()));
    assert_eq!(incarnations.accept(now, &other, None), Ok(()));
}

#[test]
fn only_the_incarnation_that_lost_entries_is_refused_permanently() {
    let (mut incarnations, now) = (Incarnations::new(&TIMERS), Instant::now());
    incarnations.accept(now, &sender(10, "home"), HOME).unwrap();
    incarnations.record_ack(2, 5, 70);
    incarnations.record_ack(2, 5, 60);
    assert_eq!(incarnations.acknowledged(2, 5), Some(70), "late news take nothing back");
    assert_eq!(incarnations.acknowledged(2, 6), None, "a new leader begins again");
    let later = now + TIMERS.election_min;
    incarnations.accept(later, &sender(11, "home"), HOME).unwrap();
    assert_eq!(incarnations.acknowledged(2, 5), Some(70), "of the manager, not of the process");
    incarnations.record_lost_entry(2, 70);
    assert_eq!(incarnations.receiver(later, 2), NOBODY);
    let much_later = later + TIMERS.election_max() * 100;
    let older = StaleIncarnation::LostEntries { acknowledged: 70 };
    assert_eq!(incarnations.accept(much_later, &sender(11, "home"), HOME), Err(older));
    assert_eq!(incarnations.accept(much_later, &sender(12, "home"), HOME), Ok(()));
    assert_eq!(incarnations.receiver(much_later, 2), 12);
    incarnations.retain(|node| node != 2);
    assert_eq!(incarnations.acknowledged(2, 5), None, "who comes back has an empty log");
}

#[test]
fn incarnation_stops_after_continuous_refusal() {
    let (mut incarnations, now) = (Incarnations::new(&TIMERS), Instant::now());
    let gap = TIMERS.election_max();
    let mut at = now;
    while at < now + CERTAIN_AFTER {
        assert_eq!(
            incarnations.record_refusal(at, ME, 2, &runs_twice("home")),
            None,
            "{:?}",
            at - now
        );
        assert_eq!(incarnations.record_refusal(at, ME, 2, &StaleIncarnation::WrongReceiver), None);
        at += gap;
    }
    let why = incarnations.record_refusal(at, ME, 2, &runs_twice("home")).unwrap();
    let address = "home".to_owned();
    assert_eq!(why, DuplicateNode::RunsTwice { node: ME, address, by: NodeId(2) });
    // A refusal from a manager that was suspended for a while starts a new series.
    let after_a_break = at + TIMERS.election_max() * 4;
    assert_eq!(incarnations.record_refusal(after_a_break, ME, 2, &runs_twice("home")), None);
    // Lost entries stay lost.
    let older =
        incarnations.record_refusal(at, ME, 3, &StaleIncarnation::LostEntries { acknowledged: 7 });
    let acknowledged = LogIndex(7);
    assert_eq!(older, Some(DuplicateNode::LostEntries { node: ME, acknowledged, by: NodeId(3) }));
}

proptest! {
    /// For any sequence of messages: while one incarnation is active, no other is accepted unless
    /// it's at the committed address.
    #[test]
    fn two_incarnations_are_never_both_accepted_within_the_lease(
        heard in prop::collection::vec((10_u64..14, 0_u64..900), 1..60),
    ) {
        let (mut incarnations, mut now) = (Incarnations::new(&TIMERS), Instant::now());
        let mut last: Option<(u64, Instant)> = None;
        for (start, pause_ms) in heard {
            now += Duration::from_millis(pause_ms);
            let listened = incarnations.accept(now, &sender(start, "home"), HOME).is_ok();
            let another = last.is_some_and(|(known, at)| {
                known != start && now - at < TIMERS.election_min
            });
            prop_assert_eq!(listened, !another);
            if listened {
                last = Some((start, now));
            }
        }
    }
}
