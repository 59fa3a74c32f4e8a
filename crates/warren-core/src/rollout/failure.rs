//! Decides when a rollout has failed.

use super::{Facts, Kind, Phase, PreStart, Rollout, Transition, Trigger, traffic_split};
use crate::objects::data_step::DataStep;
use crate::spec::{Analysis, FailureAction, Strategy};
use crate::time::ClusterTime;

/// A failure: its trigger and a readable reason.
pub(super) type RolloutFailure = (Trigger, String);

/// Slots that currently fail and are not yet counted.
pub(super) fn new_failures(rollout: &Rollout, facts: &Facts<'_>) -> Vec<Transition> {
    let new = facts.failing.iter().filter(|(slot, _)| !rollout.failed_slots.contains_key(slot));
    new.map(|(slot, why)| Transition::FailSlot { slot: *slot, why: why.clone() }).collect()
}

impl Facts<'_> {
    /// The trigger of a rollback because of the failing slots.
    pub(super) fn trigger_of_tasks(&self) -> Trigger {
        self.last_task_failure.unwrap_or(Trigger::HealthCheck)
    }
}

/// The first failure of the rollout, if there is one.
pub(super) fn detect(rollout: &Rollout, facts: &Facts<'_>) -> Option<RolloutFailure> {
    hook(rollout)
        .or_else(|| pre_start(facts))
        .or_else(|| old_pages(rollout, facts))
        .or_else(|| Some((facts.trigger_of_tasks(), slots(rollout, facts.replicas)?)))
        .or_else(|| analysis(rollout, facts))
        .or_else(|| outages(rollout))
        .or_else(|| progress(rollout, facts.frozen.is_some(), facts.now))
}

/// Whether the rollout has failed, regardless of its `failure_action`. The metrics analysis is not
/// considered.
pub(crate) fn has_failed(rollout: &Rollout, replicas: u32, frozen: bool, now: ClusterTime) -> bool {
    hook(rollout).is_some()
        || slots(rollout, replicas).is_some()
        || progress(rollout, frozen, now).is_some()
}

fn pre_start(facts: &Facts<'_>) -> Option<RolloutFailure> {
    let PreStart::Failed(why) = &facts.pre_start else { return None };
    Some((Trigger::PreStart, why.clone()))
}

/// A user's rollback to a version that no longer works.
fn old_pages(rollout: &Rollout, facts: &Facts<'_>) -> Option<RolloutFailure> {
    let why = facts.old_page_failure.clone()?;
    (rollout.kind == Kind::Rollback).then_some((Trigger::SmokeTest, why))
}

fn hook(rollout: &Rollout) -> Option<RolloutFailure> {
    let called = rollout.called.as_ref()?;
    let why = called.failed.as_ref()?;
    Some((Trigger::Hook, format!("a hook at {} failed: {why}", called.on)))
}

/// A dependency that keeps going down, unless a user has decided to go on.
fn outages(rollout: &Rollout) -> Option<RolloutFailure> {
    if !rollout.waits_for_judges() || rollout.is_overruled {
        return None;
    }
    Some((Trigger::HealthCheck, rollout.disturbance.as_ref()?.repeated_outages()?))
}

/// Why too many slots have failed, if they have.
fn slots(rollout: &Rollout, replicas: u32) -> Option<String> {
    let allowed = allowed(rollout, replicas) + u64::from(rollout.tolerated);
    let failed = rollout.failed_slots.len() as u64;
    let (slot, why) = rollout.failed_slots.iter().next_back()?;
    if failed <= allowed {
        return None;
    }

    let mut reason = format!("slot {slot} of {}: {why}", rollout.to);
    if failed > 1 {
        reason = format!("{failed} of {replicas} slots, as {reason}");
    }
    Some(reason)
}

/// How many slots may fail: a percentage of the tasks that this step needs, rounded down. A rolling
/// update does not continue before its first tasks work. So until then none may fail, or a bad
/// version would stay until the progress deadline. A first deployment and `recreate` start all
/// tasks at once, and fail soon enough.
fn allowed(rollout: &Rollout, replicas: u32) -> u64 {
    let in_batches = rollout.strategy == Strategy::Rolling && rollout.from.is_some();
    let tasks = if rollout.is_beside() {
        traffic_split::needed(rollout, replicas)
    } else if in_batches && rollout.phase == Phase::Updating && rollout.available == 0 {
        0
    } else {
        replicas
    };
    u64::from(tasks) * u64::from(rollout.settings.max_failure_percent) / 100
}

/// The analysis's finding against the new revision. It's ignored once the settings have let the
/// rollout continue in spite of one.
pub(super) fn analysis(rollout: &Rollout, facts: &Facts<'_>) -> Option<RolloutFailure> {
    if rollout.heeds_analysis() { facts.finding.clone() } else { None }
}

/// Records a new finding for a rollout whose settings let it continue anyway.
pub(super) fn new_suspicion(rollout: &Rollout, facts: &Facts<'_>) -> Option<Transition> {
    let continues = rollout.settings.analysis.mode != Analysis::On
        || rollout.settings.failure_action == FailureAction::Continue;
    if !continues || rollout.suspicion.is_some() {
        return None;
    }

    let (_, reason) = facts.finding.clone()?;
    Some(Transition::Suspect { reason })
}

fn progress(rollout: &Rollout, frozen: bool, now: ClusterTime) -> Option<RolloutFailure> {
    if now < deadline(rollout, frozen)? {
        return None;
    }

    let within = rollout.settings.progress_deadline.as_secs();
    let why = format!("no progress for {within}s while it was {}", rollout.phase);
    Some((Trigger::Deadline, why))
}

/// When the rollout exceeds its progress deadline. Time in a hold, in a pause or at a gate does not
/// count.
pub(super) fn deadline(rollout: &Rollout, frozen: bool) -> Option<ClusterTime> {
    let waits_for_tasks = match rollout.phase {
        Phase::Updating | Phase::Scaling | Phase::Promoting | Phase::Shifting => true,
        Phase::Holding | Phase::Monitoring => rollout.eligible_since.is_none(),
        Phase::Preparing => {
            let awaits_hooks =
                rollout.called.as_ref().is_some_and(|called| !called.pending.is_empty());
            rollout.approval_wanted().is_none()
                && !awaits_hooks
                && !frozen
                && !rollout.awaits_pre_start
                && !rollout.snapshots.values().any(DataStep::is_open)
        }
        Phase::Queued
        | Phase::Gating
        | Phase::Standby
        | Phase::Finalizing
        | Phase::Probation
        | Phase::RollingBack
        | Phase::RollbackStalled => false,
    };
    let counts =
        waits_for_tasks && rollout.pauses.is_empty() && rollout.missing_approval(0).is_none();

    // A disturbance that holds the rollout has a bound of its own.
    let mut start = rollout.progress_at;
    if let Some(disturbance) = &rollout.disturbance
        && rollout.waits_for_judges()
    {
        start = start.max(disturbance.until?);
    }
    counts.then(|| start.after(rollout.settings.progress_deadline))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::id::{RevisionNumber, Slot};
    use crate::objects::service::Actor;
    use crate::rollout::{Called, Pause, Paused};
    use crate::spec::{HookPoint, UpdateSettings};
    use crate::state::tests::Feed;
    use crate::units::Weight;
    use std::collections::BTreeSet;
    use std::time::Duration;

    /// A rolling update with the default settings, after this number of slots has failed.
    fn update(failed: u32) -> Rollout {
        let mut feed = Feed::cluster();
        let web = feed.create("web", 20);
        let rollout = feed.state.service(web).unwrap().rollout.clone().unwrap();
        Rollout {
            from: Some(RevisionNumber(1)),
            strategy: Strategy::Rolling,
            settings: UpdateSettings::default(),
            phase: Phase::Updating,
            available: 1,
            failed_slots: (1..=failed).map(|slot| (Slot(slot), "exit code 1".to_owned())).collect(),
            ..Rollout::clone(&rollout)
        }
    }

    // req: B46
    #[test]
    fn a_tenth_of_the_tasks_may_fail() {
        let fails = |rollout: &Rollout, replicas| slots(rollout, replicas).is_some();
        assert!(fails(&update(1), 9), "a tenth of nine is none");
        assert!(!fails(&update(2), 20) && fails(&update(3), 20));
        let first = Rollout { available: 0, ..update(1) };
        assert!(fails(&first, 20), "no task of this version has worked yet");
        let recreated = Rollout { strategy: Strategy::Recreate, ..first.clone() };
        let deployed = Rollout { from: None, ..first };
        assert!(!fails(&recreated, 20) && !fails(&deployed, 20), "all tasks start at once");
        let weight = Weight::from_per_mille(100).unwrap();
        let (strategy, phase) = (Strategy::Canary, Phase::Holding);
        let canary = Rollout { strategy, phase, weight, ..update(1) };
        assert!(fails(&canary, 90), "this step has nine tasks");
        assert!(!fails(&canary, 100));
    }

    #[test]
    fn only_the_settings_dismiss_a_finding() {
        let finding = Some((Trigger::ErrorRate, "it is worse".to_owned()));
        let facts = Facts { replicas: 20, finding, ..Facts::default() };
        let mut rollout = update(3);
        let (by, since, reason) = (Actor::warren(), rollout.since, String::new());
        rollout.pauses.insert(Pause::FailureAction, Paused { by, since, reason, waiver: None });
        assert_eq!(new_suspicion(&rollout, &facts), None);

        rollout.settings.failure_action = FailureAction::Continue;
        assert!(new_suspicion(&rollout, &facts).is_some());
    }

    /// The checks are the health of tasks, webhooks, errors, latency and progress.
    // req: C18
    #[test]
    fn a_rollout_fails_if_any_check_fails() {
        for failed in 0..32_u32 {
            let fails = |check: u32| failed & (1 << check) != 0;
            let mut rollout = update(if fails(0) { 3 } else { 0 });
            rollout.called = fails(1).then(|| Called {
                on: HookPoint::PerStep,
                pending: BTreeSet::new(),
                failed: Some("too few orders".to_owned()),
            });
            let worse = [(2, Trigger::ErrorRate), (3, Trigger::Latency)];
            let worse = worse.into_iter().find(|(check, _)| fails(*check));
            let late = if fails(4) { rollout.settings.progress_deadline } else { Duration::ZERO };
            let facts = Facts {
                now: rollout.progress_at.after(late),
                replicas: 20,
                finding: worse.map(|(_, trigger)| (trigger, "it is worse".to_owned())),
                ..Facts::default()
            };
            assert_eq!(detect(&rollout, &facts).is_some(), failed != 0, "{failed:b}");
        }
    }
}
