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
use std::sync::Arc;

/// Runs after the service's tasks were planned, so that those are counted against the nodes.
pub(super) fn plan(
    planner: &mut Planner<'_>,
    service: &Service,
    tasks: &[TaskView<'_>],
    report: &mut ServiceReport,
) {
    let (Some(limits), Some(has)) = (&service.spec.autoscale, service.spec.mode.replicas()) else {
        return;
    };
    let until = service.scaling.fixed_until;
    let mut wait = |why| {
        report.wait(Wait { slot: None, reason: WaitReason::Autoscale(why), since: None, until })
    };
    let advice = planner.observed.advice.get(&service.id);
    let change = match (until, advice) {
        _ if service.deleting || service.stopped => return,
        (Some(until), _) if until > planner.now => {
            planner.wake(until);
            return wait(format!("is off, because a user has fixed the count at {has}"));
        }
        (Some(_), _) => ScaleChange::Released,
        (None, None) => return,
        (None, Some(advice)) => {
            let is_valid = |it: &Decision| {
                let is_done =
                    it.to == has && service.scaling.ignores_memory_of == Some(service.current);
                !is_done
                    && it.from == has
                    && (limits.min..=limits.max).contains(&it.to)
                    && (it.to > has || service.active_rollout().is_none())
            };
            let Some(mut decision) = advice.decision.clone().filter(is_valid) else {
                if advice.is_at_max {
                    wait(format!("{}, and autoscale.max is {has}", advice.summary));
                    report.is_limited = true;
                } else if advice.is_blind {
                    wait(advice.summary.clone());
                }
                return;
            };
            if decision.to > has {
                let (room, explain) = room(planner, service, tasks, &decision);
                if room == 0 {
                    wait(format!(
                        "needs {} tasks ({}), has {has}: {explain}",
                        decision.to, decision.reason
                    ));
                    report.is_limited = true;
                    return;
                }
                decision.to = has + room;
            }
            ScaleChange::Decided(decision)
        }
    };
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
    let (wanted, mut nodes) = (empty + decision.to - decision.from, planner.nodes().clone());
    let (chosen, explain) = scheduler::place(&group, wanted, &mut nodes, &mut presence);
    (to_u32(chosen.len()).saturating_sub(empty), explain)
}
