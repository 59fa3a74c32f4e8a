//! Plans a rollout that's on probation. Its tasks are planned as if there were no rollout.

use super::slots::to_u32;
use super::task_view::TaskView;
use super::transitions::propose;
use super::{Planner, baseline, data, disturbance};
use crate::objects::service::Service;
use crate::recheck::Recheck;
use crate::report::{ServiceReport, Wait, WaitReason};
use crate::rollout::probation::{self, ProbationFacts};
use crate::rollout::{Next, Rollout, Transition};
use crate::spec::Strategy;

/// How many crashes in a row show that the old revision has a problem of its own.
const OLD_CRASHES_MIN: u32 = 2;

pub(super) fn plan(
    planner: &mut Planner<'_>,
    service: &Service,
    tasks: &[TaskView<'_>],
    report: &mut ServiceReport,
) {
    let Some(rollout) = &service.rollout else { return };

    // Record changed mounts before handling any failure, because they rule out an automatic
    // rollback.
    let next = if data::sees_change(planner.state, service, rollout, tasks) {
        Next::one(Transition::MountsChanged)
    } else if let Some(transition) = disturbance::transition(planner, service, rollout) {
        Next::one(transition)
    } else {
        let facts = ProbationFacts {
            page_problem: recheck_pages(planner, service, rollout),
            now: planner.now,
            is_releasing: planner.state.is_releasing(service),
            timings: planner.state.timings(),
            standing: planner.observed.standings.get(&rollout.id),
        };
        probation::step(rollout, facts)
    };

    if let Some(at) = next.wake_at {
        planner.wake(at);
    }
    for wait in next.waits {
        let until = wait.until();
        report.wait(Wait {
            slot: None,
            reason: WaitReason::Rollout(wait),
            since: Some(rollout.since),
            until,
        });
    }
    propose(planner, service, rollout, next.transitions);
}

/// Rechecks the pages that count against this rollout, and returns the first problem.
fn recheck_pages(
    planner: &mut Planner<'_>,
    service: &Service,
    rollout: &Rollout,
) -> Option<String> {
    let mut problem = None;
    for front in planner.state.fronts_of(service) {
        let recheck = match baseline::recheck(planner, front, rollout.since) {
            Some(_) => Recheck::of(planner.view(), front),
            None => Recheck::Unknown,
        };
        problem = problem.or_else(|| recheck.problem(front));
    }
    problem
}

/// Whether the old revision keeps crashing, and the rollout doesn't know that yet.
pub(super) fn sees_old_crashes(rollout: &Rollout, tasks: &[TaskView<'_>]) -> bool {
    let mut old = tasks.iter().filter(|task| Some(task.revision) == rollout.from && task.is_live());
    let crashes = |task: &TaskView<'_>| {
        let Some(status) = task.status else { return false };
        let own_exits = status.exits.times().filter(|at| !rollout.excuses(*at));
        status.crashes.min(status.restarts).min(to_u32(own_exits.count())) >= OLD_CRASHES_MIN
    };
    !rollout.old_tasks_crash
        && !rollout.phase.is_back()
        && (rollout.has_probation() || rollout.strategy == Strategy::BlueGreen)
        && old.any(crashes)
}
