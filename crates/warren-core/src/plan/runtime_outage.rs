//! Gives up on a node whose container runtime stays down.
//!
//! Its containers may well be running, so they're moved as in a rebalance, and keep their traffic
//! until then. But the node can't confirm that they've stopped, so in the end they count as lost.
//! The tasks of a machine that's shutting down are moved in the same way.

use super::Planner;
use super::slots::to_u32;
use super::start::group;
use super::task_view::TaskView;
use crate::command::Command;
use crate::evacuation;
use crate::id::NodeId;
use crate::leader_view::LeaderView;
use crate::objects::service::{Actor, Service};
use crate::objects::task::{Desired, Task};
use crate::scheduler::{self, Presence};
use crate::spec::Mode;
use crate::time::ClusterTime;
use std::time::Duration;

/// Longer than Docker takes to restart or upgrade.
const RUNTIME_TIMEOUT: Duration = Duration::from_secs(60);

/// When the leader stops waiting for a node's runtime. `None` while that works.
pub(super) fn given_up_at(view: LeaderView<'_>, node: NodeId) -> Option<ClusterTime> {
    let status = view.observed.nodes.get(&node).filter(|status| status.runtime_down)?;
    Some(status.runtime_since.after(RUNTIME_TIMEOUT))
}

/// Moves the tasks of a service without a rollout off such nodes, and off those that are shutting
/// down, as far as they fit elsewhere.
pub(super) fn move_tasks(planner: &mut Planner<'_>, service: &Service, tasks: &[TaskView<'_>]) {
    let view = planner.view();
    let stranded: Vec<_> =
        tasks.iter().filter(|task| must_move(view, service, task)).map(|task| task.id).collect();
    if stranded.is_empty() {
        return;
    }
    let Some(revision) = service.revisions.get(&service.current) else { return };

    let group = group(view.state, service, revision);
    let node = |id| view.state.node(id).map(AsRef::as_ref);
    let mut presence = Presence::of(&group, tasks.iter().map(|seen| seen.task), node);
    let (targets, _) =
        scheduler::place(&group, to_u32(stranded.len()), planner.nodes(), &mut presence);

    if !targets.is_empty() {
        planner.plan.commands.push(Command::MoveTasks {
            service: service.id,
            expect: service.generation,
            moves: stranded.into_iter().zip(targets).collect(),
            by: Actor::warren(),
        });
    }
}

fn must_move(view: LeaderView<'_>, service: &Service, task: &Task) -> bool {
    task.is_wanted()
        && !service.moves.contains_key(&task.slot)
        && (is_stranded(view, service, task)
            || evacuation::must_leave(view.observed, service, task))
}

/// Whether a task is replaced because its runtime stays down. One with data stays with it.
fn is_stranded(view: LeaderView<'_>, service: &Service, task: &Task) -> bool {
    let spec = &service.spec;
    is_given_up(view, task.node)
        && may_replace_unseen(service)
        && spec.mode != Mode::Global
        && !spec.is_one_off()
        && !spec.template.writes_data()
        && spec.template.volumes(task.slot).next().is_none()
}

/// Marks the tasks as lost that such nodes have been told to stop, so that drains, updates and
/// deletions go on.
pub(super) fn lose_stopping(view: LeaderView<'_>) -> Vec<Command> {
    let is_lost = |task: &Task| {
        task.is_live()
            && matches!(task.desired, Desired::Stop { .. })
            && view.state.service(task.service).is_some_and(|service| may_replace_unseen(service))
    };

    let mut commands = Vec::new();
    for node in view.state.nodes().filter(|node| node.up && is_given_up(view, node.id)) {
        let tasks: Vec<_> =
            view.state.tasks_on(node.id).filter(|task| is_lost(task)).map(|task| task.id).collect();
        if !tasks.is_empty() {
            commands.push(Command::LoseTasks { node: node.id, runtime_down: true, tasks });
        }
    }
    commands
}

fn is_given_up(view: LeaderView<'_>, node: NodeId) -> bool {
    given_up_at(view, node).is_some_and(|at| at <= view.now)
}

/// Whether it's safe to replace a task that may still be running. `stop-after` promises that it
/// isn't. And the agent makes a successor wait for the last writer of a volume, but not for that of
/// a bind mount.
fn may_replace_unseen(service: &Service) -> bool {
    let template = &service.spec.template;
    service.spec.restart.on_disconnect.stop_after().is_none()
        && (!template.writes_data() || template.exclusive_volume(1).is_some())
}
