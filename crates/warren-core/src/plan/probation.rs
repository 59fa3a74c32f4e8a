//! Plans a rollout that's on probation. Its tasks are planned as if there were no rollout.

use super::task_view::TaskView;
use super::{Planner, baseline, data};
use crate::command::Command;
use crate::objects::service::Service;
use crate::recheck::Recheck;
use crate::report::{ServiceReport, Wait, WaitReason};
use crate::rollout::probation::{self, ProbationFacts};
use crate::rollout::{Next, Rollout, Transition};

/// How many crashes in a row show that the old revision has a problem of its own.
const OLD_CRASHES_MIN: u32 = 2;

pub(super) fn plan(
    planner: &mut Planner<'_>,
    service: &Service,
    tasks: &[TaskView<'_>],
    report: &mut ServiceReport,
) {
    let Some(live) = &service.rollout else { return };

    // This decides whether a failure may roll back, so it comes first.
    let next = if data::sees_change(planner.state, service, live, tasks) {
        Next::one(Transition::MountsChanged)
    } else {
        let facts = ProbationFacts {
            page_problem: recheck_pages(planner, service, live),
            now: planner.now,
            is_releasing: planner.state.is_releasing(service),
            timings: planner.state.timings(),
            standing: planner.observed.standings.get(&live.id),
        };
        probation::step(live, facts)
    };

    if let Some(at) = next.wake_at {
        planner.wake(at);
    }
    for wait in next.waits {
        let until = wait.until();
        report.wait(Wait {
            slot: None,
            reason: WaitReason::Rollout(wait),
            since: Some(live.since),
            until,
        });
    }
    for (seq, to) in (live.seq..).zip(next.transitions) {
        planner.plan.commands.push(Command::MoveRollout {
            service: service.id,
            rollout: live.id,
            seq,
            to,
        });
    }
}

/// Rechecks the pages that count against this rollout, and returns the first problem.
fn recheck_pages(planner: &mut Planner<'_>, service: &Service, live: &Rollout) -> Option<String> {
    let mut problem = None;
    for front in planner.state.fronts_of(service) {
        let recheck = match baseline::recheck(planner, front, live.since) {
            Some(_) => Recheck::of(planner.view(), front),
            None => Recheck::Unknown,
        };
        problem = problem.or_else(|| recheck.problem(front));
    }
    problem
}

/// Whether the old revision keeps crashing, and the rollout doesn't know that yet.
pub(super) fn sees_old_crashes(live: &Rollout, tasks: &[TaskView<'_>]) -> bool {
    let mut old = tasks.iter().filter(|task| Some(task.revision) == live.from && task.is_live());
    let crashes = |task: &TaskView<'_>| {
        task.heard.is_some_and(|heard| heard.crashes.min(heard.restarts) >= OLD_CRASHES_MIN)
    };
    !live.old_tasks_crash && !live.phase.is_back() && live.has_probation() && old.any(crashes)
}
