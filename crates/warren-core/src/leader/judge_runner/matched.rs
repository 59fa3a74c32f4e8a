//! Counts the requests that match rules send to a new revision without a traffic weight.
//!
//! Anybody can send those, so they're kept from the judges, whose evidence could later roll the
//! revision back.

use super::endpoints::Report;
use super::error_series::{exceeds, tolerated_rate};
use crate::analysis::request_counts::Counts;
use crate::id::TaskId;
use crate::objects::baseline::ErrorCount;
use crate::rollout::{Figures, REQUESTS_MIN};

/// Adds the requests to the tasks that `is_new` selects.
pub(super) fn count(matched: &mut Figures, reports: &[Report], is_new: impl Fn(TaskId) -> bool) {
    let mut cell = Counts::default();
    for task in reports.iter().flat_map(|(_, report)| &report.tasks) {
        if is_new(task.task) {
            cell.merge(&task.counts);
        }
    }

    let cell = Figures::of(&cell);
    matched.requests += cell.requests;
    matched.errors += cell.errors;
    matched.rejected += cell.rejected;
}

/// Why the `matched` requests speak against the new revision, compared with those to the `stable`
/// one.
pub(super) fn objection(matched: &Figures, stable: &Counts) -> Option<String> {
    let Figures { requests, errors, rejected, .. } = *matched;

    let before = ErrorCount { requests: stable.total(), errors: stable.errors() };
    if exceeds(ErrorCount { requests, errors }, tolerated_rate(before)) {
        return Some(format!("{errors} of {requests} matching requests to the new version failed"));
    }

    let has_no_success = requests >= REQUESTS_MIN && errors + rejected == requests;
    (has_no_success && stable.successful() > 0)
        .then(|| format!("none of {requests} matching requests to the new version succeeded"))
}
