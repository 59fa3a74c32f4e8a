//! Collects the smoke test's reports during a rollout.

use super::task_view::TaskView;
use crate::id::RevisionNumber;
use crate::objects::service::Service;
use crate::rollout::{Rollout, Transition};
use crate::smoke::Verdict;
use crate::time::ClusterTime;
use std::sync::Arc;
use std::time::Duration;

/// How long a rollout waits for an old task's report: a little longer than a node waits for a page.
/// After that, the baseline is what the old revision did when it was rolled out.
pub(super) const BASELINE_TIMEOUT: Duration = Duration::from_secs(20);

/// Stores the first report about each of the two revisions, so that it survives the leader and the
/// task.
pub(super) fn new_report(
    service: &Service,
    rollout: &Rollout,
    tasks: &[TaskView<'_>],
) -> Option<Transition> {
    let is_missing = |revision: &RevisionNumber| !service.has_report(*revision, rollout.id);
    for revision in rollout.from.into_iter().chain([rollout.to]).filter(is_missing) {
        let mut passed = tasks.iter().filter(|task| task.revision == revision && has_passed(task));
        if let Some(report) = passed.find_map(|task| task.status?.smoke.report_for(rollout.id)) {
            return Some(Transition::SmokeTested { revision, report: Arc::clone(report) });
        }
    }
    None
}

/// Until when the rollout leaves all tasks alone, because an old one is about to report. The time
/// may be past.
pub(super) fn baseline_deadline(service: &Service, tasks: &[TaskView<'_>]) -> Option<ClusterTime> {
    let rollout = service.lacks_baseline()?;
    let can_report =
        tasks.iter().any(|task| Some(task.revision) == rollout.from && has_passed(task));
    can_report.then(|| rollout.since.after(BASELINE_TIMEOUT))
}

fn has_passed(task: &TaskView<'_>) -> bool {
    task.is_serving() && task.status.is_some_and(|status| status.smoke.verdict == Verdict::Passed)
}
