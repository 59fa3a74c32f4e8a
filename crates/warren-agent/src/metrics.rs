//! The metrics of this crate.

use warren_core::converge::{RuntimeStep, TaskStatus};
use warren_core::objects::task::TaskPhase;

warren_core::metrics! {
    /// Tasks assigned to this node, by state (running, ready).
    gauge warren_agent_tasks(state);
    /// Steps of tasks on this node, by step (fetch, create, start, stop, kill, remove) and result
    /// (ok, failed).
    counter warren_agent_steps_total(step, result);
    /// Seconds that the steps of tasks took, by step.
    histogram warren_agent_step_seconds(step);
    /// Tasks that the agent restarted on this node.
    counter warren_agent_restarts_total();
    /// How often a task became unhealthy.
    counter warren_agent_unhealthy_total();
    /// 1 while the agent has a session with the leader, otherwise 0.
    gauge warren_agent_session_connected();
    /// Attempts to open a session with the leader, by result (ok, failed).
    counter warren_agent_sessions_total(result);
    /// Tasks whose latest status the leader has not acknowledged.
    gauge warren_agent_status_queue();
    /// 1 while the container runtime responds, otherwise 0.
    gauge warren_agent_runtime_up();
    /// 1 while the agent keeps containers running until a manager confirms that they must stop,
    /// otherwise 0.
    gauge warren_agent_held();
    /// The epoch of the traffic view that the agent last gave to the node's DNS server.
    gauge warren_agent_traffic_epoch();
    /// Open requests for logs, commands and images on this node.
    gauge warren_agent_relays();
    /// The CPU that a running task of this node uses, in cores.
    gauge warren_task_cpu_cores(task, id);
    /// The memory that a running task of this node uses.
    gauge warren_task_memory_bytes(task, id);
    /// Damaged local caches that the agent moved aside and replaced.
    counter warren_agent_cache_rebuilds_total();
}

/// Sets the gauges of running tasks in the current recorder. A recorder never forgets a series, so
/// use a fresh one.
pub fn set_usage(samples: &crate::Samples) {
    for (id, crate::Sample { usage, name, .. }) in samples.iter() {
        if let Some(cpu) = usage.cpu {
            warren_task_cpu_cores(name.clone(), id.to_string()).set(cpu.cores());
        }
        if let Some(memory) = usage.memory {
            warren_task_memory_bytes(name.clone(), id.to_string()).set(memory.0 as f64);
        }
    }
}

pub(crate) fn step(step: &RuntimeStep, took: std::time::Duration, ok: bool) {
    let result = if ok { "ok" } else { "failed" };
    warren_agent_steps_total(step.name(), result).increment(1);
    warren_agent_step_seconds(step.name()).record(took);
}

pub(crate) fn tasks<'a>(statuses: impl Iterator<Item = &'a TaskStatus>) {
    let mut running = 0_u32;
    let mut ready = 0_u32;
    for status in statuses {
        running += u32::from(status.phase == TaskPhase::Running);
        ready += u32::from(status.ready);
    }
    warren_agent_tasks("running").set(running);
    warren_agent_tasks("ready").set(ready);
}

/// Counts a request as open until this value is dropped.
pub(crate) struct Relay;

impl Relay {
    pub(crate) fn new() -> Self {
        warren_agent_relays().increment(1.0);
        Self
    }
}

impl Drop for Relay {
    fn drop(&mut self) {
        warren_agent_relays().decrement(1.0);
    }
}
