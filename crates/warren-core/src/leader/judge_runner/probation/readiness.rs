//! Notices that a revision on probation keeps running, but has no ready task. It then gets no
//! requests and doesn't crash, so the other judges see nothing.

use crate::leader_view::LeaderView;
use crate::objects::service::Service;
use crate::rollout::{Phase, Rollout, Standing, Trigger};
use crate::time::ClusterTime;
use crate::units::span;

/// Judges the time without a ready task. Time before `counts_from` has another cause.
pub(super) fn judge(
    view: LeaderView<'_>,
    service: &Service,
    rollout: &Rollout,
    counts_from: ClusterTime,
) -> Standing {
    // During a standby, the old revision stands in, and the rollout keeps the deadline itself.
    if rollout.phase != Phase::Probation {
        return Standing::Good;
    }

    let mut down_since = counts_from;
    let mut detail = None;
    for task in view.state.tasks_of(service.id).filter(|task| task.is_routable()) {
        let Some(report) = view.observed.tasks.get(&task.id) else { return Standing::Good };
        let Some(since) = report.unready_since else { return Standing::Good };
        down_since = down_since.max(since);
        detail = Some(&report.detail);
    }

    let down_for = view.now.since(down_since);
    let Some(detail) = detail else { return Standing::Good };
    if down_for < view.state.timings().recovery() {
        return Standing::Good;
    }

    let deadline = rollout.settings.healthy_deadline;
    let old_worked = rollout.from.is_some_and(|from| service.has_report(from, rollout.id));
    if old_worked && down_for >= deadline {
        let why = format!("none of its tasks has been ready for {}: {detail}", span(deadline));
        return Standing::Failed(Trigger::HealthCheck, why);
    }
    Standing::Doubtful(format!("none of its tasks is ready: {detail}"))
}
