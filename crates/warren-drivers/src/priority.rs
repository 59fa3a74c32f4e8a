//! Gives the node and its data plane priority over tasks, for the CPU and when memory runs out.
//!
//! A starved node misses heartbeats and probes, and the cluster then adds to the load by replacing
//! healthy tasks.
//!
//! A nice value only ranks the threads of one scheduling group. The groups themselves are ranked by
//! `CPUWeight` in the systemd unit or, outside of any CPU cgroup, by the nice value of each
//! session's autogroup (see sched(7)).

use rustix::process::{Pid, getpid, getpriority_process, setpriority_process};
use std::io;

/// About nine times the CPU share of a task. Tasks still make progress while the proxy is flooded.
const NODE_NICE: i32 = -10;
/// Not -1000, which would exempt even a node that leaks all memory.
const NODE_OOM_SCORE_ADJ: i32 = -900;
/// How much higher a task's `oom_score_adj` is than the node's at least, in thousandths of the
/// machine's memory.
const OOM_MARGIN: i32 = 500;
const OOM_SCORE_ADJ: &str = "/proc/self/oom_score_adj";

/// Raises the CPU priority of this thread, and so of the threads and processes that it starts from
/// now on. A nice value that the operator has set stays.
///
/// # Errors
/// The process lacks `CAP_SYS_NICE`.
pub fn raise_cpu_priority() -> io::Result<()> {
    if getpriority_process(None)? == 0 {
        setpriority_process(None, NODE_NICE)?;
    }
    extend_to_session(getpid());
    Ok(())
}

/// Gives this thread's CPU priority to the session that `leader` has started. Does nothing if it's
/// in another process's session, such as a shell's.
pub fn extend_to_session(leader: Pid) {
    if is_session_leader(leader)
        && let Ok(nice) = getpriority_process(None)
    {
        // A kernel without autogroups has no such file, and needs none.
        let _ =
            std::fs::write(format!("/proc/{}/autogroup", leader.as_raw_pid()), nice.to_string());
    }
}

fn is_session_leader(process: Pid) -> bool {
    // The session ID is 0 if the leader is outside of this PID namespace, or if init never started
    // a session. The `getsid` of rustix assumes that it's positive.
    let process = nix::unistd::Pid::from_raw(process.as_raw_pid());
    nix::unistd::getsid(Some(process)) == Ok(process)
}

/// Makes the OOM killer pick this process and its future children last. A value that the operator
/// has set stays.
///
/// # Errors
/// The process lacks `CAP_SYS_RESOURCE`, as in most containers. Tasks then get a higher score
/// instead.
pub fn avoid_oom_killer() -> io::Result<()> {
    if own_oom_score_adj() == 0 {
        std::fs::write(OOM_SCORE_ADJ, NODE_OOM_SCORE_ADJ.to_string())?;
    }
    Ok(())
}

/// The `oom_score_adj` of this node's tasks. It's 0, as for any other process, if the node could
/// lower its own.
pub(crate) fn task_oom_score_adj() -> i32 {
    (own_oom_score_adj() + OOM_MARGIN).clamp(0, 1000)
}

/// Gives up the priority that this process has inherited from the node. Call it before starting any
/// threads.
pub(crate) fn lower_to_task() -> io::Result<()> {
    if getpriority_process(None)? < 0 {
        setpriority_process(None, 0)?;
    }

    // While a process isn't dumpable, only root may write its files in /proc.
    let was_dumpable = nix::sys::prctl::get_dumpable()?;
    nix::sys::prctl::set_dumpable(true)?;
    let written = std::fs::write(OOM_SCORE_ADJ, task_oom_score_adj().to_string());
    nix::sys::prctl::set_dumpable(was_dumpable)?;
    written
}

fn own_oom_score_adj() -> i32 {
    let text = std::fs::read_to_string(OOM_SCORE_ADJ).unwrap_or_default();
    text.trim().parse().unwrap_or(0)
}
