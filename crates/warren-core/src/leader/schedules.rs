//! Decides which scheduled runs are due.

use crate::command::Command;
use crate::objects::run::RunChange;
use crate::objects::service::Service;
use crate::state::State;
use crate::time::{WallTime, millis};

/// Missed times are counted up to this number, which bounds the work after a clock has jumped by
/// years.
const MISSED_MAX: usize = 10_000;

/// The commands for all jobs that have a scheduled time between their last one and `now`, the
/// leader's wall clock.
#[must_use]
pub fn due(state: &State, now: WallTime) -> Vec<Command> {
    let commands = state.services().filter_map(|service| {
        Some(Command::ChangeRuns { service: service.id, change: due_of(service, now)? })
    });
    commands.collect()
}

/// Whether a job has a scheduled time up to `now` that the leader has yet to start.
pub(crate) fn is_due(service: &Service, now: WallTime) -> bool {
    matches!(due_of(service, now), Some(RunChange::Due { starts: true, .. }))
}

fn due_of(service: &Service, now: WallTime) -> Option<RunChange> {
    let schedule = service.spec.job.schedule.as_ref()?;
    let after = service.runs.scheduled;
    let is_off = service.deleting || service.stopped || service.runs.paused_by.is_some();
    if is_off {
        return None;
    }
    if after.is_far_ahead_of(now) {
        return Some(RunChange::Rewind);
    }

    // Times are whole minutes.
    if now.0 / 60_000 <= after.0 / 60_000 {
        return None;
    }

    let calendar = schedule.calendar().ok()?;
    let passed = |since| calendar.after(since).take_while(|at| *at <= now);
    let first = passed(after).next()?;

    // Only the latest time runs, and only within `catch_up`. All others count as missed.
    let catch_up_from = WallTime(now.0.saturating_sub(millis(schedule.catch_up)));
    let recent = passed(after.max(catch_up_from)).last();
    let missed = passed(after).take(MISSED_MAX).filter(|at| Some(*at) != recent).count();
    let missed = u32::try_from(missed).ok().filter(|count| *count > 0).map(|count| (first, count));
    Some(RunChange::Due { after, missed, latest: recent.unwrap_or(now), starts: recent.is_some() })
}

/// The next times at which a job will run, if it has a schedule that isn't paused.
#[must_use]
pub fn upcoming(service: &Service, now: WallTime, count: usize) -> Vec<WallTime> {
    if service.stopped || service.runs.paused_by.is_some() {
        return Vec::new();
    }

    let schedule = service.spec.job.schedule.as_ref();
    let Some(calendar) = schedule.and_then(|schedule| schedule.calendar().ok()) else {
        return Vec::new();
    };
    calendar.after(service.runs.scheduled.max(now)).take(count).collect()
}
