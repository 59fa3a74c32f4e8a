//! Rolling updates: how many replacements may start now, and how many old tasks may stop. Each
//! round computes both from the current counts, so a crash, a change of scale or a new leader does
//! no harm.

use super::gate::{accept, hold, through_gate};
use super::{Facts, Next, Phase, ReplacementLimits, Rollout, RolloutWait, Transition};
use crate::spec::{Order, Quantity};
use crate::units::counted;
use std::time::Duration;

/// Task counts of a service during a replacement.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(crate) struct ReplacementCounts {
    /// The wanted number of tasks.
    pub(crate) replicas: u32,
    /// Tasks that count towards the surge. Those that have left traffic only count above
    /// [`leaving_max`], and not at all in a rollback. If the old task has to stop first, all of
    /// them count.
    pub(crate) live: u32,
    /// Wanted tasks that are ready.
    pub(crate) ready: u32,
    /// Slots whose new task has not been ready for `min_ready`, and slots that wait for a task.
    pub(crate) in_flight: u32,
    /// Slots with an old task and no new one.
    pub(crate) old: u32,
}

/// How many tasks may still run after they have left traffic, without delaying the next starts: a
/// quarter of the service, and at least two.
pub(crate) fn leaving_max(replicas: u32) -> u32 {
    Quantity::Percent(25).ceil_of(replicas).max(2)
}

/// How many replacements may start now while their old tasks still run.
pub(crate) fn starts(limits: &ReplacementLimits, counts: &ReplacementCounts) -> u32 {
    match limits.order {
        Order::StopFirst => 0,
        Order::StartFirst => {
            let room = (counts.replicas.saturating_add(limits.surge)).saturating_sub(counts.live);
            counts.old.min(room).min(limits.parallelism.saturating_sub(counts.in_flight))
        }
    }
}

/// How many ready old tasks may stop now, before their replacements start.
pub(crate) fn stops(limits: &ReplacementLimits, counts: &ReplacementCounts) -> u32 {
    match limits.order {
        Order::StartFirst => 0,
        Order::StopFirst => {
            let needed = counts.replicas.saturating_sub(limits.unavailable);
            let spare = counts.ready.saturating_sub(needed);
            counts.old.min(spare).min(limits.parallelism.saturating_sub(counts.in_flight))
        }
    }
}

/// How many tasks may be missing during a rollout.
pub(super) fn missing_allowed(rollout: &Rollout, replicas: u32) -> u32 {
    rollout.settings.max_unavailable.floor_of(replicas)
}

/// The next step of a rollout without a traffic split: rolling, recreate, and the first deployment
/// of a service.
pub(super) fn step(rollout: &Rollout, facts: &Facts<'_>) -> Next {
    match rollout.phase {
        Phase::Updating => update(rollout, facts),
        Phase::Monitoring => {
            let monitor = rollout.settings.monitor.unwrap_or_default();
            let length = if facts.is_quiet { Duration::ZERO } else { monitor };
            match hold(rollout, facts, length, obstacle(rollout, facts)) {
                Ok(()) => through_gate(rollout, facts, accept(rollout, facts)),
                Err(next) => next.waking(facts.to.next),
            }
        }
        Phase::Gating => match obstacle(rollout, facts) {
            // Tasks that have done their work and exited are as good as ready ones.
            Some(why) if facts.to.done < facts.replicas => {
                Next::default().wait(RolloutWait::Stopped { why })
            }
            Some(_) | None => through_gate(rollout, facts, accept(rollout, facts)),
        },
        Phase::Queued
        | Phase::Preparing
        | Phase::Scaling
        | Phase::Promoting
        | Phase::Shifting
        | Phase::Holding
        | Phase::Standby
        | Phase::Finalizing
        | Phase::Probation
        | Phase::RollingBack
        | Phase::RollbackStalled => Next::default(),
    }
}

fn update(rollout: &Rollout, facts: &Facts<'_>) -> Next {
    let old = facts.from.wanted + facts.others.wanted;
    if facts.to.done + facts.tolerated_sick_tasks(rollout) < facts.replicas || old > 0 {
        if facts.to.available > rollout.available {
            return Next::one(Transition::Available(facts.to.available));
        }
        let wait = RolloutWait::NewTasks {
            revision: rollout.to,
            have: facts.to.done,
            need: facts.replicas,
        };
        return Next::default().wait(wait).waking(facts.to.next);
    }

    if rollout.settings.monitor.is_some_and(|span| !span.is_zero()) {
        return Next::one(Transition::Enter(Phase::Monitoring));
    }
    through_gate(rollout, facts, accept(rollout, facts))
}

fn obstacle(rollout: &Rollout, facts: &Facts<'_>) -> Option<String> {
    // Even if every task may be unavailable, time without any says nothing about the new revision.
    let need = facts.replicas.saturating_sub(missing_allowed(rollout, facts.replicas));
    let need = need.saturating_sub(facts.tolerated_sick_tasks(rollout)).max(facts.replicas.min(1));
    let ready = facts.to.ready;
    (ready < need).then(|| format!("{ready} of {} of {} ready", counted(need, "task"), rollout.to))
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn limits(order: Order, surge: u32, unavailable: u32, parallelism: u32) -> ReplacementLimits {
        ReplacementLimits { parallelism, surge, unavailable, order }
    }

    proptest! {
        #[test]
        fn surge_and_unavailable_are_never_exceeded(
            replicas in 0u32..50, live in 0u32..100, ready in 0u32..60, in_flight in 0u32..10,
            old in 0u32..50, surge in 0u32..5, unavailable in 0u32..5, parallelism in 1u32..10,
        ) {
            let counts = ReplacementCounts { replicas, live, ready, in_flight, old };
            let started = starts(&limits(Order::StartFirst, surge, unavailable, parallelism), &counts);
            prop_assert!(started == 0 || live + started <= replicas + surge);
            prop_assert!(started == 0 || in_flight + started <= parallelism);
            let stopped = stops(&limits(Order::StopFirst, surge, unavailable, parallelism), &counts);
            prop_assert!(stopped == 0 || ready - stopped >= replicas.saturating_sub(unavailable));
            prop_assert!(started.max(stopped) <= old);
        }
    }
}
