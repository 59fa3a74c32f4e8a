//! The status of tasks.

use super::{decode, encode, sanitize, text};
use crate::{internal, v1};
use warren_core::converge::TaskStatus;
use warren_core::id::TaskId;
use warren_core::objects::task::{END_MESSAGE_BYTES_MAX, TaskEnd, TaskPhase};
use warren_core::observed::Usage;
use warren_core::prefetch::Prefetch;
use warren_core::smoke::SmokeStatus;
use warren_core::spec::FieldError;
use warren_core::units::{Bytes, MilliCpu};

/// The maximum length of a task's detail text. The leader stores one for each task.
pub const DETAIL_BYTES_MAX: usize = 512;

/// Parses the status that a node reports for a task. Texts that are too long are truncated.
///
/// # Errors
/// The phase or health is unknown, or there is an end in a phase that is not final.
pub fn parse(status: internal::TaskStatus) -> Result<(TaskId, TaskStatus), FieldError> {
    let phase: TaskPhase = text("phase", &status.phase)?;
    let end = status.end.as_ref().map(parse_end);
    if end.is_some() && !phase.is_final() {
        return Err(FieldError::new("end", format!("a task that is {phase} has not ended")));
    }

    let task = text("task_id", &status.task_id)?;
    let smoke = status.smoke.map(|bytes| decode::<SmokeStatus>("smoke", &bytes)).transpose()?;
    let mut prefetch =
        status.prefetch.map(|bytes| decode::<Prefetch>("prefetch", &bytes)).transpose()?;
    if let Some(prefetch) = &mut prefetch {
        prefetch.detail = sanitize(&prefetch.detail, DETAIL_BYTES_MAX);
    }

    let status = TaskStatus {
        prefetch,
        phase,
        ready: status.ready,
        healthy: parse_health("health", &status.health)?,
        smoke: smoke.unwrap_or_default().bounded(),
        restarts: status.restarts,
        crashes: status.crashes,
        last_exit: sanitize(&status.last_exit, DETAIL_BYTES_MAX),
        interruptions: status.interruptions,
        waiting: status.waiting,
        unseen: status.unseen,
        is_suspect: status.is_suspect,
        oom_kills: status.oom_kills,
        was_unhealthy: status.was_unhealthy,
        is_exposed: status.is_exposed,
        has_changed_mounts: status.has_changed_mounts,
        detail: sanitize(&status.detail, DETAIL_BYTES_MAX),
        // A task in a final phase always gets an end, even if its node reported none.
        end: end.or_else(|| phase.is_final().then(TaskEnd::default)),
    };
    Ok((task, status))
}

fn parse_end(end: &internal::TaskEnd) -> TaskEnd {
    TaskEnd {
        code: end.code,
        out_of_memory: end.out_of_memory,
        timed_out: end.timed_out,
        login_rejected: end.login_rejected,
        was_isolated: end.was_isolated,
        mounts_unchanged: end.mounts_unchanged,
        missing_volume: end.missing_volume.parse().ok(),
        message: sanitize(&end.message, END_MESSAGE_BYTES_MAX),
    }
}

/// Converts the `status` of `task` to its message.
#[must_use]
pub fn render(task: TaskId, status: &TaskStatus) -> internal::TaskStatus {
    internal::TaskStatus {
        task_id: task.to_string(),
        phase: status.phase.to_string(),
        ready: status.ready,
        health: render_health(status.healthy).to_owned(),
        smoke: Some(encode(&status.smoke.bounded())),
        prefetch: status.prefetch.as_ref().map(|prefetch| {
            encode(&Prefetch { detail: sanitize(&prefetch.detail, DETAIL_BYTES_MAX), ..*prefetch })
        }),
        restarts: status.restarts,
        crashes: status.crashes,
        last_exit: sanitize(&status.last_exit, DETAIL_BYTES_MAX),
        interruptions: status.interruptions,
        waiting: status.waiting,
        unseen: status.unseen,
        is_suspect: status.is_suspect,
        oom_kills: status.oom_kills,
        was_unhealthy: status.was_unhealthy,
        is_exposed: status.is_exposed,
        has_changed_mounts: status.has_changed_mounts,
        detail: sanitize(&status.detail, DETAIL_BYTES_MAX),
        end: status.end.as_ref().map(render_end),
    }
}

fn render_end(end: &TaskEnd) -> internal::TaskEnd {
    internal::TaskEnd {
        code: end.code,
        out_of_memory: end.out_of_memory,
        timed_out: end.timed_out,
        login_rejected: end.login_rejected,
        was_isolated: end.was_isolated,
        mounts_unchanged: end.mounts_unchanged,
        missing_volume: end.missing_volume.as_ref().map(ToString::to_string).unwrap_or_default(),
        message: sanitize(&end.message, END_MESSAGE_BYTES_MAX),
    }
}

impl From<Usage> for v1::Usage {
    fn from(Usage { cpu, memory }: Usage) -> Self {
        Self { cpu_milli: cpu.map(|cpu| cpu.0), memory_bytes: memory.map(|memory| memory.0) }
    }
}

impl From<v1::Usage> for Usage {
    fn from(usage: v1::Usage) -> Self {
        Self { cpu: usage.cpu_milli.map(MilliCpu), memory: usage.memory_bytes.map(Bytes) }
    }
}

/// The name of a health check's result in an agent's report.
const fn render_health(healthy: Option<bool>) -> &'static str {
    match healthy {
        Some(true) => "healthy",
        Some(false) => "unhealthy",
        None => "",
    }
}

fn parse_health(field: &str, text: &str) -> Result<Option<bool>, FieldError> {
    match text {
        "healthy" => Ok(Some(true)),
        "unhealthy" => Ok(Some(false)),
        "" => Ok(None),
        other => Err(FieldError::new(field, format!("{other:?} is not valid"))),
    }
}
