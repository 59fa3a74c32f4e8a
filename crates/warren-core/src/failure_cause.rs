//! Why a task has failed, for the clients that branch on it.

use crate::objects::task::{Task, TaskPhase};
use crate::observed::TaskObserved;
use crate::rollout::Trigger;

/// Why a task hasn't started or has exited. `None` if neither is the case.
pub(crate) fn of_task(task: &Task, status: Option<&TaskObserved>) -> Option<Trigger> {
    let phase = status.map_or(task.phase, |status| status.phase.max(task.phase));
    let has_exited = phase == TaskPhase::Failed || status.is_some_and(|status| status.restarts > 0);
    let is_out_of_memory = task.end.as_ref().is_some_and(|end| end.out_of_memory)
        || status.is_some_and(|status| status.oom_kills > 0);

    if is_out_of_memory {
        Some(Trigger::OutOfMemory)
    } else if status.is_some_and(|status| status.was_unhealthy) {
        Some(Trigger::HealthCheck)
    } else if has_exited {
        Some(Trigger::Crashed)
    } else if phase < TaskPhase::Running || phase == TaskPhase::Rejected {
        Some(Trigger::StartFailed)
    } else {
        None
    }
}
