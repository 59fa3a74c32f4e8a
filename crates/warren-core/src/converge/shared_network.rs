//! Keeps a task with `network_mode: service:OWNER` in the network namespace of its owner (ADR-047).
//!
//! Docker gives a container a new namespace at each start, and leaves those that joined the old one
//! without a network. So the task gets a new container for each start of the owner.

use super::task_state::TaskState;
use super::{Container, ContainerKey, ContainerState};
use crate::assignment::{Assignment, Assignments};
use crate::id::TaskId;
use std::collections::BTreeMap;

/// What the owner's state means for a task.
pub(super) enum Action {
    /// It takes its usual steps.
    Proceed,
    /// It doesn't start yet.
    Wait,
    /// This container is in a dead namespace.
    Replace(ContainerKey),
}

/// The container whose network a task would join now.
#[derive(Clone, Copy)]
pub(super) struct Owner {
    /// In nanoseconds of the runtime's clock. This identifies its namespace.
    started_at: u64,
    /// Whether it passes its own checks. Its smoke test doesn't count, because that waits for the
    /// joining tasks' ports.
    is_healthy: bool,
}

/// The owner's oldest running container, which is also the one that the runtime picks.
pub(super) fn find_owner(
    assignment: &Assignment,
    all: &Assignments,
    containers: &[Container],
    task_states: &BTreeMap<TaskId, TaskState>,
) -> Option<Owner> {
    let name = assignment.template.container.network_owner()?;
    let owners = containers.iter().filter_map(|container| {
        let ContainerState::Running(started_at) = container.state else { return None };
        let task =
            all.get(&container.task).filter(|task| task.name == *name && task.run.is_none())?;
        let healthy = task_states
            .get(&task.task)
            .and_then(|task_state| task_state.healthy_run(&task.template));
        Some(Owner { started_at, is_healthy: healthy == Some(started_at) })
    });
    owners.min_by_key(|owner| owner.started_at)
}

/// Decides about a wanted task, and records which of the owner's containers it joins.
pub(super) fn follow_owner(
    assignment: &Assignment,
    container: Option<&Container>,
    owner: Option<Owner>,
    task_state: &mut TaskState,
) -> Action {
    let options = &assignment.template.container;
    let Some(owner_name) = options.network_owner() else { return Action::Proceed };

    let Some(container) = container else {
        let Some(owner) = owner.filter(|owner| owner.is_healthy || !options.wait_for_network)
        else {
            let state = if options.wait_for_network { "is healthy" } else { "runs" };
            task_state.note(format!(
                "waits until {owner_name}, whose network it uses, {state} on this node"
            ));
            return Action::Wait;
        };
        task_state.owner_start = Some(owner.started_at);
        return Action::Proceed;
    };

    // A restarted agent has lost `owner_start`. Assume that a container that started after the
    // owner has joined it.
    if let (Some(owner), ContainerState::Running(since)) = (owner, container.state)
        && since > owner.started_at
    {
        task_state.owner_start.get_or_insert(owner.started_at);
    }

    // Keep the container of a run even if it has lost its network, because it may only start once.
    let has_network = owner.is_some_and(|owner| task_state.owner_start == Some(owner.started_at));
    if has_network || assignment.run.is_some() {
        return Action::Proceed;
    }

    task_state.expect_removal();
    Action::Replace(container.key.clone())
}
