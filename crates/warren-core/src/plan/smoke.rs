//! Collects the smoke test's reports during a rollout.

use super::task_view::TaskView;
use crate::id::RevisionNumber;
use crate::objects::service::Service;
use crate::rollout::{Rollout, Transition};
use crate::smoke::Verdict;
use crate::time::ClusterTime;
use std::sync::Arc;
use std::time::Duration;

/// How long a rollout waits for an old task's report: a little longer than a node waits for a page. After that, the
/// baseline is what the old revision did when it was rolled out.
pub(super) const BASELINE_TIMEOUT: Duration = Duration::from_secs(20);

/// Stores the first report about each of the two revisions, so that it survives the leader and the task.
pub(super) fn new_report(
    service: &Service,
    live: &Rollout,
    tasks: &[TaskView<'_>],
) -> Option<Transition> {
    let is_missing = |revision: &RevisionNumber| !service.has_report(*revision, live.id);
    for revision in live.from.into_iter().chain([live.to]).filter(is_missing) {
        let mut passed = tasks.iter().filter(|task| task.revision == revision && has_passed(task));
        if let Some(report) = passed.find_map(|task| task.heard?.smoke.report_for(live.id)) {
            return Some(Transition::SmokeTested { revision, report: Arc::clone(report) });
        }
    }
    None
}

/// Until when the rollout leaves all tasks alone, because an old one is about to report. The time may be past.
pub(super) fn baseline_deadline(service: &Service, tasks: &[TaskView<'_>]) -> Option<ClusterTime> {
    let live = service.lacks_baseline()?;
    let can_report = tasks.iter().any(|task| Some(task.revision) == live.from && has_passed(task));
    can_report.then(|| live.since.after(BASELINE_TIMEOUT))
}

fn has_passed(task: &TaskView<'_>) -> bool {
    task.is_serving() && task.heard.is_some_and(|heard| heard.smoke.verdict == Verdict::Passed)
}
