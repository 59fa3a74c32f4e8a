//! Decides the next step of a rollout: its transitions, the tasks that it needs, and what it waits
//! for.

use super::analysis::await_old_requests;
use super::gate::{self, Passage};
use super::{
    Back, Facts, Kind, Mounts, Next, Objection, Pause, Phase, PreStart, Rollout, RolloutWait,
    TaskGoal, Transition, Trigger, blue_green, canary, ceiling, excuse, failure, metrics, rollback,
    rolling, stand_in, traffic_split,
};
use crate::id::RevisionNumber;
use crate::objects::data_step::DataProgress;
use crate::spec::{FailureAction, Step, Strategy, UpdateSettings};
use crate::units::Weight;

/// The steps of a rollout with these settings, with ramps expanded. Rolling and recreate have none.
/// If requests are analysed, a rolling update gets some for that.
#[must_use]
pub fn steps_of(settings: &UpdateSettings) -> Vec<Step> {
    match settings.strategy {
        Strategy::Rolling | Strategy::Recreate => Vec::new(),
        Strategy::Canary => canary::steps(settings),
        Strategy::BlueGreen => blue_green::steps(settings),
    }
}

/// Returns the tasks that a rollout needs now.
pub(crate) fn task_goal(rollout: &Rollout, facts: &Facts<'_>) -> TaskGoal {
    match rollout.phase {
        Phase::Queued | Phase::Preparing => match rollout.from {
            // Tasks that still have a traffic weight stay until they lose it.
            Some(from) if !is_stable_alone(facts) => {
                TaskGoal::Beside { from, to: rollout.to, count: None }
            }
            Some(from) => TaskGoal::Settle { from, to: rollout.to },
            None => TaskGoal::Nothing,
        },
        Phase::Updating if facts.baseline_until.is_some() => TaskGoal::Nothing,
        Phase::Updating if facts.pending_image.is_some() => match rollout.from {
            Some(from) => TaskGoal::Settle { from, to: rollout.to },
            None => TaskGoal::Nothing,
        },
        Phase::RollingBack | Phase::RollbackStalled => rollback::task_goal(rollout, facts),
        Phase::Updating
        | Phase::Scaling
        | Phase::Promoting
        | Phase::Shifting
        | Phase::Holding
        | Phase::Gating
        | Phase::Monitoring
        | Phase::Standby
        | Phase::Finalizing
        | Phase::Probation => {
            if rollout.is_beside() {
                return traffic_split::task_goal(rollout, facts);
            }
            if let Some(goal) = paused_goal(rollout, facts) {
                return goal;
            }
            match rollout.strategy {
                Strategy::Recreate => TaskGoal::Recreate { revision: rollout.to },
                Strategy::Rolling | Strategy::Canary | Strategy::BlueGreen => {
                    let fast = rollout.kind == Kind::Rollback;
                    TaskGoal::Only { revision: rollout.to, fast }
                }
            }
        }
    }
}

/// The tasks of an update that's paused halfway through its replacements. Without a traffic split,
/// each new task takes a share of the visitors, so a lost old task or an added replica must not be
/// filled with the new revision.
fn paused_goal(rollout: &Rollout, facts: &Facts<'_>) -> Option<TaskGoal> {
    let from = rollout.from.filter(|from| *from != rollout.to)?;
    let is_paused = rollout.kind == Kind::Update
        && rollout.phase == Phase::Updating
        && (!rollout.pauses.is_empty() || rollout.missing_approval(0).is_some());

    // A new image that has neither passed nor failed may be migrating, or have been interrupted
    // while it was.
    let is_unsettled = rollout.has_placed_task
        && rollout.smoke_summary.is_none()
        && rollout.failed_slots.is_empty();
    let protects_data = rollout.data.mounts == Mounts::Changed
        || facts.migration.is_some()
        || (rollout.data.is_elsewhere && is_unsettled);
    if !is_paused || protects_data {
        return None;
    }

    if rollout.strategy == Strategy::Recreate {
        // The two never run together, so all slots belong to the new revision from its first task
        // on.
        return (!rollout.has_placed_task).then_some(TaskGoal::Recreate { revision: from });
    }
    Some(TaskGoal::Paused { from, to: rollout.to })
}

/// The next transitions of a rollout, or what it waits for.
pub(crate) fn step(rollout: &Rollout, facts: &Facts<'_>) -> Next {
    if rollout.phase.is_back() {
        return rollback::step(rollout, facts);
    }

    if let Some(transition) = await_replicas(rollout, facts) {
        return Next::one(transition);
    }

    // Failures come first, so that even a paused rollout notices them.
    let mut wake_at = None;
    let mut ignored_failure = None;
    if rollout.phase.is_accepted() {
        if let Some(transition) = stand_in::revoke(rollout, facts) {
            return Next::one(transition);
        }
        let deadline = stand_in::deadline(rollout).filter(|deadline| *deadline > facts.now);
        wake_at = deadline.or(facts.unready_until);
    } else if rollout.phase != Phase::Queued {
        let slot_failures = failure::new_failures(rollout, facts);
        if !slot_failures.is_empty() {
            return Next { transitions: slot_failures, ..Next::default() };
        }

        let failure = failure::detect(rollout, facts);
        if let Some(transition) = await_migration(rollout, facts, failure.as_ref()) {
            return Next::one(transition);
        }
        if let Some(transition) =
            failure.as_ref().and_then(|failure| respond(rollout, facts, failure))
        {
            return Next::one(transition);
        }
        if let Some(transition) = failure::new_suspicion(rollout, facts)
            .or_else(|| follow_analysis(rollout, facts))
            .or_else(|| excuse::pause_at_bound(rollout, facts.now))
        {
            return Next::one(transition);
        }

        ignored_failure = failure.as_ref().and_then(|failure| continues(rollout, failure));
        let deadline = failure::deadline(rollout, facts.frozen.is_some());
        wake_at = [deadline, facts.unready_until].into_iter().flatten().min();
    }

    let next = if let Some(next) = ceiling::retreat(rollout, facts) {
        next
    } else if let Some(next) = stand_in::step(rollout, facts) {
        next
    } else if rollout.pauses.is_empty() {
        forward(rollout, facts)
    } else {
        wait_for_resume(rollout)
    };

    let next = next.waking(wake_at);
    if next.transitions.is_empty()
        && let Some(wait) = ignored_failure
    {
        return next.wait(wait);
    }
    next
}

/// Pauses an update while its service is scaled to 0, because every step would pass without a
/// single task. An update that began that way goes through: it only prepares the service for later.
fn await_replicas(rollout: &Rollout, facts: &Facts<'_>) -> Option<Transition> {
    let pause = Pause::NoReplicas;
    if rollout.pauses.contains_key(&pause) {
        let reason = "the service has replicas again".to_owned();
        return (facts.replicas > 0).then_some(Transition::Unpause { pause, reason });
    }

    (facts.replicas == 0 && rollout.needs_replicas())
        .then(|| Transition::Pause { pause, reason: String::new() })
}

/// Pauses at a deadline that would otherwise interrupt a migration, and continues after it.
fn await_migration(
    rollout: &Rollout,
    facts: &Facts<'_>,
    found: Option<&failure::RolloutFailure>,
) -> Option<Transition> {
    let is_paused = rollout.pauses.contains_key(&Pause::Migration);
    let Some(migration) = &facts.migration else {
        let reason = "its task is no longer starting".to_owned();
        return is_paused.then_some(Transition::Unpause { pause: Pause::Migration, reason });
    };

    let is_late = migration.is_overdue || matches!(found, Some((Trigger::Deadline, _)));
    (is_late && !is_paused)
        .then(|| Transition::Pause { pause: Pause::Migration, reason: migration.detail.clone() })
}

/// What to report if a failed rollout continues because of its `failure_action`. Only a user can
/// end it.
fn continues(rollout: &Rollout, (trigger, why): &failure::RolloutFailure) -> Option<RolloutWait> {
    let continues =
        rollout.settings.failure_action == FailureAction::Continue && *trigger != Trigger::Hook;
    (continues && rollout.from.is_some()).then(|| RolloutWait::Failed { why: why.clone() })
}

/// The response to a failure, according to `failure_action`.
fn respond(
    rollout: &Rollout,
    facts: &Facts<'_>,
    found: &failure::RolloutFailure,
) -> Option<Transition> {
    let is_finding = facts.finding.as_ref() == Some(found);
    let (trigger, reason) = found.clone();
    let halt = |pause| {
        let waiver = if is_finding { facts.waiver.clone() } else { None };
        Some(Transition::Halt { pause, trigger: Some(trigger), reason: reason.clone(), waiver })
    };

    match rollout.settings.failure_action {
        _ if rollout.is_paused_by_failure() => None,
        // A hook's refusal closes a gate, and continuing after failures doesn't open that.
        FailureAction::Continue if trigger == Trigger::Hook => halt(Pause::FailureAction),
        FailureAction::Continue => None,
        // One replica may have failed because another holds the migration's lock.
        _ if facts.migration.is_some() => None,
        _ if rollout.data.forbids_rollback() => halt(Pause::ChangedData),
        FailureAction::Rollback if rollout.has_broken_old_version() && facts.to.ready > 0 => {
            halt(Pause::OldVersionFails)
        }
        // A version that somebody has rolled back only returns when somebody asks for it.
        FailureAction::Rollback if rollback_has_taken_over(rollout, facts) => {
            halt(Pause::FailureAction)
        }
        FailureAction::Rollback => {
            let is_gradual = is_finding && facts.is_gradual && rollout.is_beside();
            let back = if is_gradual { Back::Gradual } else { Back::Immediate };
            Some(Transition::Abort { trigger, reason, back })
        }
        FailureAction::Pause => halt(Pause::FailureAction),
    }
}

/// Pauses for what selected users see, and ends a pause once the metrics that caused it have
/// recovered.
fn follow_analysis(rollout: &Rollout, facts: &Facts<'_>) -> Option<Transition> {
    let pause = Pause::SelectedUsers;
    if let Some(Objection { reason, waiver }) = facts.objection.clone()
        && rollout.heeds_analysis()
        && rollout.settings.failure_action != FailureAction::Continue
        && !rollout.pauses.contains_key(&pause)
    {
        return Some(Transition::Halt { pause, trigger: None, reason, waiver: Some(waiver) });
    }
    metrics::recovery(rollout, &facts.metrics, facts.now)
}

/// Whether this is a rollback that has begun to take the place of the version that it leaves. Until
/// then, giving it up brings nothing back, and if its tasks can't even start, that's the only way
/// to serve at all.
fn rollback_has_taken_over(rollout: &Rollout, facts: &Facts<'_>) -> bool {
    if rollout.kind != Kind::Rollback {
        return false;
    }
    if rollout.is_beside() {
        return facts.share == Some(Weight::FULL);
    }

    let has_served = rollout.phase > Phase::Updating || rollout.available > 0 || facts.to.ready > 0;
    has_served && facts.from.wanted < facts.replicas
}

/// A paused rollout stays as it is. The pause has stopped its hold's clock.
fn wait_for_resume(rollout: &Rollout) -> Next {
    let mut next = Next::default();
    for (pause, paused) in &rollout.pauses {
        next = next.wait(RolloutWait::Paused {
            pause: *pause,
            by: paused.by.clone(),
            reason: paused.reason.clone(),
            is_refusal: *pause == Pause::FailureAction && rollout.failure == Some(Trigger::Hook),
        });
    }
    next
}

fn forward(rollout: &Rollout, facts: &Facts<'_>) -> Next {
    // The superseded rollout loses its traffic weight before this one calls hooks or waits for
    // approvals.
    if rollout.phase <= Phase::Preparing
        && let Some(from) = rollout.from
        && !is_stable_alone(facts)
    {
        return to_stable(rollout, facts, from);
    }

    // An approval of the start that `retry` has added holds the rollout where it is.
    if rollout.phase > Phase::Preparing
        && rollout.is_undecided()
        && let Some(wait) = gate::approval(rollout, 0)
    {
        return Next::default().wait(wait);
    }

    // Wait for the baseline before `pre_start` steps run, because their migrations may break the
    // old revision.
    if let (Some(revision), Some(until)) = (rollout.from, facts.baseline_until) {
        return Next::default().wait(RolloutWait::Baseline { revision, until });
    }

    if let Some(detail) = facts.pending_image.clone() {
        return Next::default().wait(RolloutWait::Image { revision: rollout.to, detail });
    }

    match (rollout.phase, gate::frozen(facts)) {
        (Phase::Queued, Some(wait)) => Next::default().wait(wait),
        (Phase::Queued, None) => Next::one(Transition::Enter(Phase::Preparing)),
        (Phase::Preparing, Some(_)) => Next::one(Transition::Enter(Phase::Queued)),
        (Phase::Preparing, None) => prepare(rollout, facts),
        (Phase::Finalizing, _) => finalize(rollout, facts),
        // Probation needs none of these facts, so `probation::step` plans it.
        (Phase::Probation, _) => Next::default(),
        (
            Phase::Updating
            | Phase::Scaling
            | Phase::Promoting
            | Phase::Shifting
            | Phase::Holding
            | Phase::Gating
            | Phase::Monitoring
            | Phase::Standby
            | Phase::RollingBack
            | Phase::RollbackStalled,
            _,
        ) => {
            if rollout.is_beside() {
                traffic_split::step(rollout, facts)
            } else {
                rolling::step(rollout, facts)
            }
        }
    }
}

/// Waits for approvals, hooks, snapshots and `pre_start` steps. If an earlier rollout left traffic
/// or tasks on other revisions, they then return to the stable revision.
fn prepare(rollout: &Rollout, facts: &Facts<'_>) -> Next {
    match gate::pass(rollout, facts, 0) {
        Passage::Open => {}
        Passage::Wait(wait) => return Next::default().wait(wait),
        Passage::Act(to) => return Next::one(to),
    }

    if let Some((volume, step)) = rollout.snapshots.iter().find(|(_, step)| step.is_open()) {
        if step.progress == DataProgress::Pending && !facts.are_volumes_busy {
            return Next::one(Transition::TakeSnapshots);
        }
        return Next::default().wait(RolloutWait::Snapshot { volume: volume.clone() });
    }

    match facts.pre_start {
        PreStart::Done => {}
        PreStart::Due(step) => return Next::one(Transition::PreStart(step)),
        PreStart::Running(run) => return Next::default().wait(RolloutWait::PreStart { run }),
        // No `failure_action` starts tasks without their migration.
        PreStart::Failed(_) => return Next::default(),
    }

    if let Some(wait) = await_old_requests(rollout, facts) {
        return Next::default().wait(wait);
    }

    let uses_split = rollout.is_beside() || facts.share.is_some();
    let from = match rollout.from {
        Some(from) if uses_split => from,
        Some(_) | None => return Next::one(Transition::Enter(Phase::Updating)),
    };
    if facts.share.is_none() || !is_stable_alone(facts) {
        return to_stable(rollout, facts, from);
    }

    let left = facts.others.wanted;
    if left > 0 {
        return Next::default().wait(RolloutWait::Leftovers { left });
    }
    if rollout.is_beside() {
        Next::one(Transition::Step(0))
    } else {
        Next::one(Transition::Unsplit { next: Phase::Updating })
    }
}

/// Whether the stable revision has all traffic.
fn is_stable_alone(facts: &Facts<'_>) -> bool {
    facts.share.is_none_or(|share| share == Weight::ZERO) && !facts.others_have_traffic
}

/// Sends all traffic to the stable revision, as soon as its tasks can carry it.
fn to_stable(rollout: &Rollout, facts: &Facts<'_>, from: RevisionNumber) -> Next {
    if rollback::stable_carries_all(rollout, facts) {
        return Next::one(Transition::Shift { weight: Weight::ZERO, next: rollout.phase });
    }
    Next::default().wait(RolloutWait::StableTasks {
        revision: from,
        have: facts.from.ready,
        need: facts.replicas,
    })
}

/// The new revision is stable, and the remaining tasks of other revisions stop.
fn finalize(rollout: &Rollout, facts: &Facts<'_>) -> Next {
    if let Some(until) = traffic_split::kept_until(rollout, facts) {
        let revision = rollout.from.unwrap_or(rollout.to);
        return Next::default().wait(RolloutWait::Kept { revision, until });
    }
    match facts.from.live + facts.others.live {
        0 if rollout.has_probation() => Next::one(Transition::Unsplit { next: Phase::Probation }),
        0 => Next::one(Transition::Finish),
        left => Next::default().wait(RolloutWait::Leaving { left }),
    }
}
