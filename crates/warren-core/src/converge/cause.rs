//! Why a run of a container ended, in words for its user.

use super::checks::Results;
use crate::spec::Template;

/// The exit code after SIGKILL: 128 + 9.
pub(super) const SIGKILL_CODE: i32 = 137;

/// Why a run of a container ended.
pub(super) struct Cause {
    pub(super) code: Option<i32>,
    pub(super) out_of_memory: bool,
    pub(super) failed: bool,
    pub(super) message: String,
}

pub(super) fn removed_cause() -> Cause {
    Cause {
        code: None,
        out_of_memory: false,
        failed: true,
        message: "its container was gone".to_owned(),
    }
}

/// Explains that a task was killed because it didn't stop in time.
pub(super) fn stop_timeout_message(template: &Template) -> String {
    let stop = &template.stop;
    let signal =
        stop.signal.map_or_else(|| "its stop signal".to_owned(), |signal| signal.to_string());
    let init = if template.init { "" } else { ", or add --init if it ignores signals as PID 1" };
    format!(
        "killed: it did not stop within {:?} after {signal}; raise --stop-timeout, set the right \
         --stop-signal{init}",
        stop.timeout
    )
}

pub(super) fn code_message(code: i32) -> String {
    match code {
        129..=192 => format!("killed by signal {}", code - 128),
        126 => "exit code 126: the command cannot be run".to_owned(),
        127 => "exit code 127: the command was not found".to_owned(),
        _ => format!("exit code {code}"),
    }
}

/// Explains that a task was stopped because its health check failed with `detail`.
pub(super) fn unhealthy_message(detail: &str, checks: &Results, had_oom_kill: bool) -> String {
    if had_oom_kill {
        // A probe can notice the death of a process before the runtime reports it. The kill is the real cause.
        format!(
            "unhealthy after a process was killed for using more memory than its limit: {detail}"
        )
    } else if !checks.was_healthy() {
        format!(
            "unhealthy: {detail}; if it needs longer to start, raise --health-start-period or --healthy-deadline"
        )
    } else if detail.is_empty() {
        "unhealthy".to_owned()
    } else {
        format!("unhealthy: {detail}")
    }
}
