//! Finds nodes for runs, and stops those that can't or shouldn't start.

use super::Planner;
use crate::command::Command;
use crate::id::{NodeId, Slot};
use crate::objects::run::{Cause, Run, RunChange};
use crate::objects::service::{Actor, Service};
use crate::objects::task::{StopReason, Task, TaskPhase};
use crate::objects::transfer::TransferKind;
use crate::report::{ServiceReport, Wait, WaitReason};
use crate::rollout::{PreStart, Rollout};
use crate::scheduler::{self, Group, ImageFit, Obstacle, Presence};
use crate::spec::{PULL_TIMEOUT, Placement, RUN_TIMEOUT};
use std::collections::BTreeSet;

/// Plans the runs of one service.
pub(super) fn plan<'a>(
    planner: &mut Planner<'a>,
    service: &'a Service,
    report: &mut ServiceReport,
) {
    for run in service.runs.live() {
        let reason = match run.task.and_then(|task| planner.state.task(task)) {
            Some(task) => watch(planner, service, run, task),
            None => place(planner, service, run),
        };
        if let Some(reason) = reason {
            let reason = WaitReason::Run { number: run.number, reason: Box::new(reason) };
            report.wait(Wait { slot: None, reason, since: Some(run.due), until: None });
        }
    }
}

/// Whether the run is no longer wanted. A migration that has begun is left to finish, even after
/// its rollout has ended.
fn is_obsolete(service: &Service, run: &Run) -> bool {
    let is_awaited = |id| {
        service.rollout.as_ref().is_some_and(|rollout| rollout.id == id && !rollout.phase.is_back())
    };
    service.deleting
        || (run.task.is_none() && run.cause.rollout().is_some_and(|id| !is_awaited(id)))
}

/// Plans a run that has no task yet, and returns what it waits for.
fn place<'a>(planner: &mut Planner<'a>, service: &'a Service, run: &Run) -> Option<WaitReason> {
    let number = run.number;
    let deadline = run.due.after(run.timeout().unwrap_or(RUN_TIMEOUT));

    let change = if is_obsolete(service, run) {
        RunChange::Stop { number, by: Actor::warren() }
    } else if run.due > planner.now {
        planner.wake(run.due);
        return Some(WaitReason::BackOff {
            failures: run.retry,
            last: format!("run {}", number - 1),
        });
    } else {
        match choose_node(planner, service, run)? {
            Ok(node) => RunChange::Place { number, node },
            // The copy of a large volume may take longer than a short job is allowed to.
            Err(reason @ WaitReason::Transfer { kind: TransferKind::Backup, .. }) => {
                return Some(reason);
            }
            Err(reason) if deadline <= planner.now => {
                RunChange::Expire { number, why: format!("it never started: {reason}") }
            }
            Err(reason) => {
                planner.wake(deadline);
                return Some(reason);
            }
        }
    };

    planner.plan.commands.push(Command::ChangeRuns { service: service.id, change });
    None
}

/// The node with the run's volumes, or else the best one. `None` if its revision is gone.
fn choose_node<'a>(
    planner: &mut Planner<'a>,
    service: &'a Service,
    run: &Run,
) -> Option<Result<NodeId, WaitReason>> {
    let state = planner.state;
    let revision = run.revision;
    let template = &run.template(&service.revisions.get(&revision)?.template);

    if let Some(reason) = super::transfers::awaited_data(state, service, revision, Slot::RUN) {
        return Some(Err(reason));
    }

    // A run works beside the service's tasks, so their limit per node doesn't apply.
    let constraints = service.spec.placement.constraints.clone();
    let placement = &Placement { constraints, ..Placement::default() };
    let image = ImageFit::of_service(state, service, template);
    let group =
        Group { service: service.id, revision, template, placement, image, near: BTreeSet::new() };

    let volumes = template.volumes(Slot::RUN).filter_map(|name| state.volume(&name));
    let volumes: Vec<_> = volumes.filter_map(|volume| Some((volume, volume.node?))).collect();
    let presence = &mut Presence::default();
    let Some(&(first, home)) = volumes.first() else {
        let (chosen, explain) = scheduler::place(&group, 1, planner.nodes(), presence);
        return Some(chosen.first().copied().ok_or(WaitReason::NoNode { missing: 1, explain }));
    };

    let hostname = state.host(home);
    let fits = match (volumes.iter().find(|(_, node)| *node != home), planner.node(home)) {
        (Some((away, _)), _) => Err(Obstacle::Volume(away.name.clone())),
        (None, None) => Err(Obstacle::Removed),
        (None, Some(node)) => scheduler::place_on(&group, node, planner.nodes(), presence),
    };
    let name = first.name.clone();
    Some(match fits {
        Ok(()) => Ok(home),
        Err(obstacle) => Err(WaitReason::Volume { name, node: hostname, obstacle }),
    })
}

/// Stops the task of a run if it shouldn't go on, and returns what the run waits for.
fn watch(
    planner: &mut Planner<'_>,
    service: &Service,
    run: &Run,
    task: &Task,
) -> Option<WaitReason> {
    let node = planner.node(task.node)?;
    let status = planner.observed.tasks.get(&task.id);
    let phase = status.map_or(task.phase, |status| status.phase.max(task.phase));

    // Stopping a run cancels its pull, so with only its own timeout, a short job with a large image
    // would never start.
    let start_timeout = run.timeout().unwrap_or(RUN_TIMEOUT).max(PULL_TIMEOUT);
    let deadline = task.created.after(start_timeout);
    // Enforce the deadline only for a task that's reported as still starting. Nodes time out
    // running tasks themselves, and a silent node may have started this one.
    let is_starting = phase < TaskPhase::Running && node.up && status.is_some();

    let stop = if is_obsolete(service, run) {
        Some(StopReason::Deleted)
    } else if node.is_overdue(planner.now) {
        Some(StopReason::Overdue)
    } else if is_starting && deadline <= planner.now {
        Some(StopReason::NotStarted)
    } else {
        None
    };
    if task.is_wanted()
        && let Some(reason) = stop
    {
        planner.plan.commands.push(Command::StopTasks { tasks: vec![task.id], reason });
    }

    let hostname = planner.state.host(task.node);
    if !node.up {
        return Some(WaitReason::RunLost { node: hostname });
    }
    if !is_starting {
        return None;
    }

    let detail = status.map(|status| status.detail.clone()).unwrap_or_default();
    planner.wake(deadline);
    Some(WaitReason::Starting { task: task.id, node: hostname, phase, detail })
}

/// The progress of a rollout's `pre_start` steps.
pub(super) fn pre_start(service: &Service, rollout: &Rollout) -> PreStart {
    if !rollout.awaits_pre_start {
        return PreStart::Done;
    }
    let Some((step, _)) = service.next_step(rollout.to) else { return PreStart::Done };

    // Two migrations must never run at once, even if one belongs to a rollout that was replaced.
    if let Some(run) = service.runs.live().find(|run| run.cause.rollout().is_some()) {
        return PreStart::Running(run.number);
    }

    let cause = Cause::PreStart { rollout: rollout.id, attempt: rollout.attempt, step };
    let tried = service.runs.kept.iter().find(|run| run.cause == cause);
    match tried.and_then(|run| Some((run.number, run.end.as_ref()?))) {
        Some((number, end)) => PreStart::Failed(format!(
            "pre_start step {} (run {number}) {}: {}",
            step + 1,
            end.outcome,
            end.message
        )),
        None => PreStart::Due(step),
    }
}
