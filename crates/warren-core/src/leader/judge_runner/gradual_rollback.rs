//! Watches both versions during a gradual rollback, which leaves visitors on each of them for
//! minutes.
//!
//! The verdict on the new version is already in, so this doesn't compare the two. It only notices
//! that one has stopped working, which takes few requests and holds for sticky users too.

use super::endpoints::Report;
use crate::id::RevisionNumber;
use crate::objects::baseline::ErrorCount;
use crate::rollout::{Responses, RollbackResponses, Rollout};
use std::collections::VecDeque;

/// How many of a version's latest requests are looked at, unless one cell has more.
const WINDOW_REQUESTS: u64 = 20;
/// Fewer errors than this say nothing.
const ERRORS_MIN: u64 = 8;
/// The percentage of errors from which the new version is failing. Hastening its rollback does
/// little harm.
const NEW_ERROR_THRESHOLD_PERCENT: u64 = 50;
/// The same for the old version. It's high, so that one bad task of two or three doesn't hold up
/// the way back.
const OLD_ERROR_THRESHOLD_PERCENT: u64 = 85;
/// By how many percentage points a version has to be below that to count as working, so that it
/// doesn't flap.
const HYSTERESIS_PERCENT: u64 = 25;

/// The latest requests to the two versions.
#[derive(Clone, Debug, Default)]
pub(super) struct GradualRollback {
    old: SlidingWindow,
    new: SlidingWindow,
}

/// The latest cells with requests to one version, oldest first.
#[derive(Clone, Debug, Default)]
struct SlidingWindow(VecDeque<ErrorCount>);

impl GradualRollback {
    /// Adds what proxies have reported in a cell.
    pub(super) fn end_cell(&mut self, rollout: &Rollout, reports: &[Report]) -> RollbackResponses {
        if let Some(from) = rollout.from {
            self.old.add(from, reports);
        }
        self.new.add(rollout.to, reports);
        RollbackResponses {
            old: self.old.responses(OLD_ERROR_THRESHOLD_PERCENT),
            new: self.new.responses(NEW_ERROR_THRESHOLD_PERCENT),
        }
    }
}

impl SlidingWindow {
    fn add(&mut self, revision: RevisionNumber, reports: &[Report]) {
        let mut cell = ErrorCount::default();
        let tasks = reports.iter().flat_map(|(_, report)| &report.tasks);
        for task in tasks.filter(|task| task.revision == revision) {
            cell += ErrorCount { requests: task.counts.total(), errors: task.counts.errors() };
        }
        if cell.requests > 0 {
            self.0.push_back(cell);
        }

        while self.0.iter().skip(1).map(|cell| cell.requests).sum::<u64>() >= WINDOW_REQUESTS {
            self.0.pop_front();
        }
    }

    fn responses(&self, fails_at: u64) -> Responses {
        let requests: u64 = self.0.iter().map(|cell| cell.requests).sum();
        let errors: u64 = self.0.iter().map(|cell| cell.errors).sum();

        if errors >= ERRORS_MIN && 100 * errors >= fails_at * requests {
            Responses::Failing
        } else if requests >= WINDOW_REQUESTS
            && 100 * errors <= (fails_at - HYSTERESIS_PERCENT) * requests
        {
            Responses::Working
        } else {
            Responses::Unknown
        }
    }
}
