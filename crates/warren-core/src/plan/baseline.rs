//! Collects the baselines of services, and deletes them when they're no longer needed.

use super::Planner;
use super::smoke::BASELINE_TIMEOUT;
use super::store_restart::latest_restart;
use super::task_view::TaskView;
use crate::command::Command;
use crate::objects::baseline::BaselineChange;
use crate::objects::service::Service;
use crate::time::ClusterTime;

pub(super) fn plan(planner: &mut Planner<'_>, service: &Service, tasks: &[TaskView<'_>]) {
    let Some(baseline) = &service.baseline else { return };
    let state = planner.state;
    let has_rollout =
        || state.app_services(service).iter().any(|sibling| sibling.rollout.is_some());
    if !state.is_releasing(service) && !has_rollout() {
        // The pages are being watched after a restart, or in case the service doesn't reconnect to
        // its database.
        let services = state.app_services(service);
        if state.is_checking_pages(service) || latest_restart(planner, &services).is_some() {
            return;
        }

        if !state.last_release_of(service).is_some_and(|release| release.has_left_changes()) {
            propose(planner, service, BaselineChange::Remove);
        } else if baseline.recheck.is_some() {
            propose(planner, service, BaselineChange::Suspend);
        }
        return;
    }

    let serving = tasks.iter().filter(|task| task.is_serving());
    let mut reports = serving.filter_map(|task| task.status?.smoke.report.clone());
    if baseline.pages.is_none()
        && let Some(report) = reports.find(|report| report.asked_at == Some(baseline.since))
    {
        propose(planner, service, BaselineChange::Pages(report));
    }

    if baseline.requests.is_none()
        && let Some(requests) = planner.observed.past_requests.get(&(service.id, baseline.since))
    {
        propose(planner, service, BaselineChange::Requests(*requests));
    }
}

/// Until when nothing may change in the app of `service`, because a task is about to report its
/// pages.
pub(super) fn awaited_until(planner: &Planner<'_>, service: &Service) -> Option<ClusterTime> {
    let deadline = |sibling: &Service| {
        let baseline = sibling.baseline.as_ref().filter(|baseline| baseline.pages.is_none())?;
        let mut tasks = planner.tasks.get(&sibling.id)?.iter();
        let can_report =
            tasks.any(|task| task.is_serving() && Some(task.revision) == sibling.stable);
        (can_report && !sibling.baseline_pages().is_empty())
            .then(|| baseline.since.after(BASELINE_TIMEOUT))
    };
    let siblings = planner.state.app_services(service);
    siblings.into_iter().filter_map(deadline).max().filter(|until| *until > planner.now)
}

/// Starts a recheck, unless one has begun since `changed`. Returns when that one began.
pub(super) fn recheck(
    planner: &mut Planner<'_>,
    service: &Service,
    changed: ClusterTime,
) -> Option<ClusterTime> {
    let since = service.baseline.as_ref()?.recheck.filter(|since| *since >= changed);
    if since.is_none() {
        propose(planner, service, BaselineChange::Recheck);
    }
    since
}

fn propose(planner: &mut Planner<'_>, service: &Service, change: BaselineChange) {
    if let Some(baseline) = &service.baseline {
        let command =
            Command::ChangeBaseline { service: service.id, since: baseline.since, change };
        planner.plan.commands.push(command);
    }
}
