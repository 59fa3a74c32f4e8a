//! Why a run of a container ended, in words for its user.

use super::checks::Results;
use super::{Exit, Interruption};
use crate::spec::Template;

/// The exit code after SIGKILL: 128 + 9.
pub(super) const SIGKILL_CODE: i32 = 137;

/// Why a run of a container ended.
pub(super) struct Cause {
    pub(super) code: Option<i32>,
    pub(super) out_of_memory: bool,
    pub(super) kind: ExitKind,
    pub(super) message: String,
}

/// What an exit says about a task.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum ExitKind {
    /// It has done its work.
    Finished,
    /// It has crashed, was unhealthy, or was killed.
    Failed,
    /// Nothing, because its runtime or its machine has restarted.
    Interrupted,
}

impl Cause {
    /// `failed_check` describes the task's health check, if that has failed for good.
    pub(super) fn of(exit: &Exit, failed_check: Option<String>) -> Self {
        let Exit { code, out_of_memory, interruption, .. } = *exit;

        // This outranks a failed health check, because probes fail once the runtime has stopped the
        // container.
        if interruption == Some(Interruption::Restart) && !out_of_memory {
            let message = "interrupted by a restart of Docker or of the machine".to_owned();
            return Self { code, out_of_memory, kind: ExitKind::Interrupted, message };
        }

        // Any other signal is no excuse: a watchdog such as autoheal sends one in response to the
        // task's own fault.
        let was_signalled = interruption == Some(Interruption::Signal);
        let has_failed =
            failed_check.is_some() || out_of_memory || was_signalled || code != Some(0);
        let kind = if has_failed { ExitKind::Failed } else { ExitKind::Finished };

        let message = failed_check.unwrap_or_else(|| match code {
            _ if out_of_memory => "killed for using more memory than its limit".to_owned(),
            Some(0) if was_signalled => {
                "exit code 0, but only because Docker told it to stop".to_owned()
            }
            Some(code) => code_message(code),
            None => "exited with an unknown code".to_owned(),
        });
        Self { code, out_of_memory, kind, message }
    }
}

pub(super) fn removed_cause() -> Cause {
    Cause {
        code: None,
        out_of_memory: false,
        kind: ExitKind::Failed,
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
        // A probe can notice the death of a process before the runtime reports it. The kill is the
        // real cause.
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
