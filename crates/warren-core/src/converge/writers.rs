//! Keeps a task from starting while one that the cluster has stopped or given up can still write to
//! its volume.
//!
//! The planner only knows the tasks in its state. A node that was considered lost may still run
//! others, even of a service that has since been deleted. So this goes by the volume, whichever
//! service or epoch a container is from.

use super::Inputs;
use crate::assignment::{Assignment, Want};
use crate::id::TaskId;
use crate::spec::VolumeName;

/// A task on its way out that writes to a volume of `assignment`, or is about to.
pub(super) fn find_earlier(inputs: Inputs<'_>, assignment: &Assignment) -> Option<TaskId> {
    let volumes: Vec<_> = assignment.template.writable_volumes(assignment.slot).collect();
    if volumes.is_empty() {
        return None;
    }

    for container in inputs.containers {
        let is_wanted = inputs
            .assignments
            .get(&container.task)
            .is_some_and(|assigned| assigned.want == Want::Run && container.is_of(assigned));
        let shares_volume = container.writable_volumes.iter().any(|name| volumes.contains(name));
        if container.is_running() && !is_wanted && shares_volume {
            return Some(container.task);
        }
    }

    inputs.busy.iter().copied().find(|task| may_start_writing(inputs, *task, &volumes))
}

/// Whether the job of a busy task could start an unwanted container on one of `volumes`. It may
/// have been cancelled too late.
fn may_start_writing(inputs: Inputs<'_>, task: TaskId, volumes: &[VolumeName]) -> bool {
    if let Some(assigned) = inputs.assignments.get(&task) {
        let mut its_volumes = assigned.template.writable_volumes(assigned.slot);
        return assigned.want != Want::Run && its_volumes.any(|name| volumes.contains(&name));
    }

    match inputs.containers.iter().find(|container| container.task == task) {
        Some(container) => container.writable_volumes.iter().any(|name| volumes.contains(name)),
        // Nothing says what the job is creating. It has been cancelled, so this doesn't last.
        None => true,
    }
}
