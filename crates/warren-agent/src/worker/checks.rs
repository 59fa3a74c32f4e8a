//! The probes and smoke tests of running tasks.

use super::smoke;
use crate::prober::ProbeTarget;
use warren_core::assignment::Assignment;
use warren_core::converge::{Check, TaskState};
use warren_core::id::TaskId;
use warren_drivers::runtime::{Container, ContainerState};

pub(super) fn checks(
    assignment: &Assignment,
    container: &Container,
    state: &TaskState,
) -> Vec<((TaskId, Check), ProbeTarget)> {
    // The result for an unknown run would be lost.
    let run = match container.state {
        ContainerState::Running(run) if state.run() == Some(run) => run,
        ContainerState::Running(_) | ContainerState::Created | ContainerState::Exited(_) => {
            return Vec::new();
        }
    };

    let target = |(kind, check)| {
        let target = ProbeTarget {
            check,
            run,
            address: assignment.address,
            container: container.id.clone(),
        };
        ((assignment.task, kind), target)
    };
    state.checks(assignment).into_iter().map(target).collect()
}

pub(super) fn smoke_target(
    assignment: &Assignment,
    container: &Container,
    state: &TaskState,
) -> Option<smoke::Target> {
    let needs_smoke_test = state.needs_smoke_test(assignment);
    if !needs_smoke_test && !state.needs_port_check(assignment) {
        return None;
    }

    let port_check = smoke::Target {
        service: assignment.service,
        run: state.run()?,
        container: container.id.clone(),
        address: assignment.address,
        rollout: None,
        asked_at: None,
        repeats: false,
        pages: Vec::new(),
        explored_ports: Vec::new(),
        is_port_check: true,
    };
    if !needs_smoke_test {
        return Some(port_check);
    }

    Some(smoke::Target {
        rollout: assignment.smoke.rollout,
        asked_at: assignment.smoke.asked_at,
        repeats: assignment.smoke.repeats,
        pages: assignment.smoke.pages.clone(),
        explored_ports: assignment.smoke.explored_ports.clone(),
        is_port_check: false,
        ..port_check
    })
}
