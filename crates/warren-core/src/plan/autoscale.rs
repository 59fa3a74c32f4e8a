//! Proposes the autoscaler's decisions, as far as the nodes have room.

use super::Planner;
use super::slots::{count, to_u32};
use super::start::group;
use super::task_view::TaskView;
use crate::command::Command;
use crate::objects::scaling::{Decision, ScaleChange};
use crate::objects::service::Service;
use crate::report::{ServiceReport, Wait, WaitReason};
use crate::scheduler::{self, Explain, Presence};
use crate::spec::Autoscale;
use std::sync::Arc;

/// Runs after the service's tasks were planned, so that those are counted against the nodes.
pub(super) fn plan(
    planner: &mut Planner<'_>,
    service: &Service,
    tasks: &[TaskView<'_>],
    report: &mut ServiceReport,
) {
    let Some(limits) = &service.spec.autoscale else { return };
    let Some(replicas) = service.spec.mode.replicas() else { return };
    if service.deleting || service.stopped {
        return;
    }

    let until = service.scaling.fixed_until;
    let mut wait = |why| {
        report.wait(Wait { slot: None, reason: WaitReason::Autoscale(why), since: None, until })
    };

    if let Some(until) = until {
        if until > planner.now {
            planner.wake(until);
            wait(format!("is off, because a user has fixed the count at {replicas}"));
        } else {
            propose(planner, service, ScaleChange::Released);
        }
        return;
    }

    let Some(advice) = planner.observed.advice.get(&service.id) else { return };
    let is_valid = |decision: &Decision| still_applies(decision, service, limits, replicas);
    let Some(mut decision) = advice.decision.clone().filter(is_valid) else {
        if advice.is_at_max {
            wait(format!("{}, and autoscale.max is {replicas}", advice.summary));
            report.is_limited = true;
        } else if advice.is_blind {
            wait(advice.summary.clone());
        }
        return;
    };

    if decision.to > replicas {
        let (room, explain) = room(planner, service, tasks, &decision);
        if room == 0 {
            let Decision { to, reason, .. } = &decision;
            wait(format!("needs {to} tasks ({reason}), has {replicas}: {explain}"));
            report.is_limited = true;
            return;
        }
        decision.to = replicas + room;
    }
    propose(planner, service, ScaleChange::Decided(decision));
}

/// Whether a decision fits the service as it is now. The advice is only refreshed periodically.
fn still_applies(
    decision: &Decision,
    service: &Service,
    limits: &Autoscale,
    replicas: u32,
) -> bool {
    // A decision to ignore memory may keep the count, so `from` doesn't show that it was applied.
    let is_applied =
        decision.to == replicas && service.scaling.ignores_memory_of == Some(service.current);

    !is_applied
        && decision.from == replicas
        && (limits.min..=limits.max).contains(&decision.to)
        && (decision.to > replicas || service.active_rollout().is_none())
}

fn propose(planner: &mut Planner<'_>, service: &Service, change: ScaleChange) {
    planner.plan.commands.push(Command::Autoscale { service: service.id, change });
}

/// How many of the additional tasks would find a node, and why the others wouldn't.
fn room(
    planner: &mut Planner<'_>,
    service: &Service,
    tasks: &[TaskView<'_>],
    decision: &Decision,
) -> (u32, Explain) {
    let revision = service.revisions.get(&service.revision_for_runs());
    let Some(revision) = revision else { return (0, Explain::default()) };
    let state = planner.state;
    let group = group(state, service, revision);
    let node = |id| state.node(id).map(Arc::as_ref);
    let mut presence = Presence::of(&group, tasks.iter().map(|seen| seen.task), node);

    // Slots that have no task yet come first.
    let empty = decision.from.saturating_sub(count(tasks, |task| task.is_wanted()));
    let wanted = empty + decision.to - decision.from;
    let mut nodes = planner.nodes().clone();
    let (chosen, explain) = scheduler::place(&group, wanted, &mut nodes, &mut presence);
    (to_u32(chosen.len()).saturating_sub(empty), explain)
}
