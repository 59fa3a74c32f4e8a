//! Rollback: traffic returns first, then tasks are replaced. No pause, freeze or gate stops a
//! rollback, and it cannot be reversed.

use super::limits::RECOVERY;
use super::rolling::missing_allowed;
use super::{
    Back, Facts, Kind, Mounts, Next, Phase, Responses, Rollout, RolloutWait, TaskGoal, Transition,
    failure,
};
use crate::spec::Strategy;
use crate::time::ClusterTime;
use crate::units::Weight;
use std::time::Duration;

/// The traffic weight that a gradual rollback moves at a time, in thousandths (C28).
const CUT: u16 = 200;
/// The time between two cuts of a gradual rollback.
const CUT_EVERY: Duration = Duration::from_secs(60);

pub(super) fn task_goal(rollout: &Rollout, facts: &Facts<'_>) -> TaskGoal {
    let Some(from) = rollout.from else {
        return TaskGoal::Only { revision: rollout.to, fast: true };
    };

    // Revisions of an earlier rollout keep their traffic weight until the stable revision is back
    // at its full size.
    if facts.others_have_traffic {
        return TaskGoal::Beside { from, to: rollout.to, count: None };
    }
    let has_traffic = facts.share.is_some_and(|share| share > Weight::ZERO);
    if rollout.is_beside() && (has_traffic || keeps_failed_tasks(rollout, facts)) {
        return TaskGoal::Beside { from, to: rollout.to, count: None };
    }

    match rollout.strategy {
        Strategy::Recreate => TaskGoal::Recreate { revision: from },
        Strategy::Rolling | Strategy::Canary | Strategy::BlueGreen => {
            TaskGoal::Only { revision: from, fast: true }
        }
    }
}

fn keeps_failed_tasks(rollout: &Rollout, facts: &Facts<'_>) -> bool {
    kept_until(rollout, facts).is_some_and(|until| until > facts.now)
}

/// Until when the tasks of the failed revision are kept for inspection.
fn kept_until(rollout: &Rollout, facts: &Facts<'_>) -> Option<ClusterTime> {
    // A rolling update only has a traffic split for its trial. If that never began, the next deploy
    // needn't wait.
    if rollout.strategy == Strategy::Rolling && !rollout.has_shifted() {
        return None;
    }

    let aborted = rollout.abort.as_ref().map_or(rollout.since, |abort| abort.at);
    let from = facts.settled_at.max(aborted);
    facts.share.is_some().then(|| from.after(rollout.settings.scale_down_delay))
}

pub(super) fn step(rollout: &Rollout, facts: &Facts<'_>) -> Next {
    if rollout.data.mounts == Mounts::Changed {
        return stall_for_data(rollout);
    }
    if let Some(why) = &facts.old_page_failure
        && rollout.kind == Kind::Update
    {
        return stall_for_old_pages(rollout, why);
    }
    if let Some(next) = stalled(rollout, facts) {
        return next;
    }

    if let Some(next) = judge_gradual(rollout, facts) {
        return next;
    }

    if facts.others_have_traffic {
        return retire_others(rollout, facts);
    }

    let next =
        if rollout.is_beside() { traffic_split(rollout, facts) } else { replace(rollout, facts) };
    let stall_at = (rollout.phase == Phase::RollingBack).then(|| stall_at(rollout, facts));
    next.waking(stall_at)
}

/// Hastens a gradual rollback if the new revision gets worse, and holds it while only the old one
/// fails.
fn judge_gradual(rollout: &Rollout, facts: &Facts<'_>) -> Option<Next> {
    let new_serves = facts.share > Some(Weight::ZERO) && facts.to.ready > 0;
    if rollout.is_gradual_rollback() {
        if !facts.is_gradual
            && let Some((_, reason)) = failure::analysis(rollout, facts)
        {
            return Some(Next::one(Transition::Hasten { reason }));
        }
        if new_serves && facts.responses.new == Responses::Failing {
            let reason = format!("{} is failing most of its requests", rollout.to);
            return Some(Next::one(Transition::Hasten { reason }));
        }
    }

    let can_hold = rollout.is_gradual_rollback() && new_serves;
    if !rollout.abort.as_ref()?.is_suspended {
        let must_hold = can_hold && facts.responses.old == Responses::Failing;
        return must_hold.then(|| Next::one(Transition::SuspendRollback));
    }

    // It takes evidence to end the hold, which a new leader doesn't have at first.
    if !can_hold || facts.responses.old == Responses::Working {
        return Some(Next::one(Transition::ResumeRollback));
    }
    Some(Next::default().wait(RolloutWait::Stalled { why: rollout.suspension_reason() }))
}

impl Rollout {
    /// Explains the hold of a gradual rollback, and the ways out.
    pub(crate) fn suspension_reason(&self) -> String {
        let old = self.from.unwrap_or(self.to);
        format!(
            "{old} is failing most of its requests, so the rollback moves no more traffic to it until it recovers. \
             Release a fix, or finish the rollback anyway with `warren service rollback --now`"
        )
    }
}

/// The new image has changed the mounts, perhaps only as it stopped. Waits for their restore, or
/// else stalls.
fn stall_for_data(rollout: &Rollout) -> Next {
    if rollout.data.can_undo() {
        return Next::default().wait(RolloutWait::Restoring);
    }

    if rollout.phase == Phase::RollingBack {
        return Next::one(Transition::Enter(Phase::RollbackStalled));
    }

    if rollout.data.restore_failures > 0 {
        let why = "its data couldn't be restored: `warren events` says why. Restore the latest snapshot with `warren \
                   volume restore`, and only then run `warren service rollback`";
        return Next::default().wait(RolloutWait::Stalled { why: why.to_owned() });
    }

    let why = format!(
        "{} may have changed its data as it stopped, so Warren didn't start the old image on it. Deploy a fix or, if \
         the old image can use the data, run `warren service rollback --accept older-image`",
        rollout.to
    );
    Next::default().wait(RolloutWait::Stalled { why })
}

/// The old revision's tasks fail their pages, so the new one's stay. The rollback continues if they
/// recover.
fn stall_for_old_pages(rollout: &Rollout, why: &str) -> Next {
    if rollout.phase == Phase::RollingBack {
        return Next::one(Transition::Enter(Phase::RollbackStalled));
    }
    Next::default().wait(RolloutWait::Stalled { why: why.to_owned() })
}

/// When the rollback counts as stalled, because it takes longer than a task may take to become
/// ready.
fn stall_at(rollout: &Rollout, facts: &Facts<'_>) -> ClusterTime {
    // Nothing is starting that would be worth the wait, and an update, which may be the fix, queues
    // until the stall.
    if facts.from.sick >= facts.replicas.max(1) {
        return rollout.since.after(RECOVERY);
    }

    let settings = &rollout.settings;
    let timeout = settings.healthy_deadline + settings.scale_down_delay + settings.drain;
    let deadline = rollout.progress_at.after(timeout);
    facts.old_port_deadline.map_or(deadline, |of_port| of_port.min(deadline))
}

fn stalled(rollout: &Rollout, facts: &Facts<'_>) -> Option<Next> {
    let late = rollout.phase == Phase::RollingBack && stall_at(rollout, facts) <= facts.now;
    late.then(|| Next::one(Transition::Enter(Phase::RollbackStalled)))
}

fn traffic_split(rollout: &Rollout, facts: &Facts<'_>) -> Next {
    let share = facts.share.unwrap_or(Weight::ZERO);
    if share > Weight::ZERO {
        return cut(rollout, facts, share);
    }

    if facts.share.is_some() && !facts.is_settled() {
        let wait = RolloutWait::Acks { nodes: facts.unacked.clone(), until: facts.settled_at };
        return Next::default().wait(wait);
    }
    if let Some(until) = kept_until(rollout, facts).filter(|until| *until > facts.now)
        && facts.to.live + facts.others.live > 0
    {
        return Next::default().wait(RolloutWait::Kept { revision: rollout.to, until });
    }
    replace(rollout, facts)
}

/// Moves the traffic of revisions from an earlier rollout to the stable revision, as soon as its
/// tasks can carry it.
fn retire_others(rollout: &Rollout, facts: &Facts<'_>) -> Next {
    if stable_carries_all(rollout, facts) {
        return Next::one(Transition::Shift { weight: Weight::ZERO, next: rollout.phase });
    }
    waits_for_stable(rollout, facts)
}

/// Whether the ready tasks of the stable revision can carry all traffic, or no other revision has a
/// ready task.
pub(super) fn stable_carries_all(rollout: &Rollout, facts: &Facts<'_>) -> bool {
    let missing = missing_allowed(rollout, facts.replicas).max(1);
    let need = facts.replicas.saturating_sub(missing).max(1);
    facts.from.ready >= need || (facts.to.ready == 0 && facts.others.ready == 0)
}

/// Moves traffic from the failed revision to the stable one.
fn cut(rollout: &Rollout, facts: &Facts<'_>, share: Weight) -> Next {
    let share_min = facts.weight_min();

    // A rollback only stays gradual while the failed revision has enough ready tasks for its
    // weight.
    let back = rollout.abort.as_ref().map(|abort| abort.back).unwrap_or_default();
    let has_capacity = facts.to.ready >= share.ceil_of(facts.replicas).max(1);
    let new_share = match back {
        Back::Gradual if has_capacity => {
            let due = facts.split_since.after(CUT_EVERY);
            if !is_first_cut(rollout, facts, share) && due > facts.now {
                return Next::default().wait(RolloutWait::NextCut { until: due });
            }
            let step = Weight::from_per_mille(CUT).unwrap_or_default();
            share.minus(step).max(share_min)
        }
        Back::Gradual | Back::Immediate => share_min,
    };

    if new_share < share {
        return Next::one(Transition::Shift { weight: new_share, next: rollout.phase });
    }
    waits_for_stable(rollout, facts)
}

/// Whether the traffic split is still the one from before the abort.
fn is_first_cut(rollout: &Rollout, facts: &Facts<'_>, share: Weight) -> bool {
    let aborted = rollout.abort.as_ref().map_or(rollout.since, |abort| abort.at);
    // If the split changed at the same moment as the abort, an unchanged weight means that the
    // split came first.
    facts.split_since < aborted || (facts.split_since == aborted && share == rollout.weight)
}

fn waits_for_stable(rollout: &Rollout, facts: &Facts<'_>) -> Next {
    let revision = rollout.from.unwrap_or(rollout.to);
    let wait = RolloutWait::StableTasks { revision, have: facts.from.ready, need: facts.replicas };
    if rollout.phase == Phase::RollbackStalled {
        let why =
            format!("{wait}, and the rollback has taken too long. Fix the cause, or release a fix");
        return Next::default().wait(RolloutWait::Stalled { why });
    }
    Next::default().wait(wait)
}

/// Waits until the stable revision fills every slot and all other tasks have exited. While it
/// serves, its sick tasks are the service's problem rather than the rollback's.
fn replace(rollout: &Rollout, facts: &Facts<'_>) -> Next {
    let serves_alone = facts.from.ready > 0 && facts.to.wanted + facts.others.wanted == 0;
    let excused = if serves_alone { facts.from.sick } else { 0 };
    if facts.from.done + excused < facts.replicas {
        if facts.from.available > rollout.available && rollout.phase == Phase::RollingBack {
            return Next::one(Transition::Available(facts.from.available));
        }
        return waits_for_stable(rollout, facts).waking(facts.from.next);
    }
    match facts.to.live + facts.others.live {
        0 => Next::one(Transition::Finish),
        left => Next::default().wait(RolloutWait::Leaving { left }),
    }
}
