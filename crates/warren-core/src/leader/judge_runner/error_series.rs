//! Tells errors that last from a single outage, without a control group.

use crate::analysis::judge::{CELL, EVIDENCE_THRESHOLD};
use crate::analysis::request_counts::Counts;
use crate::objects::baseline::ErrorCount;
use crate::time::millis;
use std::collections::VecDeque;
use std::time::Duration;

/// How many cells are kept: five minutes.
const CELLS_MAX: usize = 150;
/// Fewer errors than this are never a finding.
const ERRORS_MIN: u64 = 3;
/// The pseudocounts of a beta prior for the earlier error rate. Without any history, a service may
/// have failed 1%.
const PRIOR_ERRORS: f64 = 0.25;
const PRIOR_REQUESTS: f64 = 25.0;
/// The bounds on how far the error rate may rise. Between them, it may double.
const RISE_MIN: f64 = 0.005;
const RISE_MAX: f64 = 0.15;

/// The requests in each of the latest cells, oldest first.
#[derive(Clone, Debug, Default)]
pub(super) struct ErrorSeries(VecDeque<ErrorCount>);

impl ErrorSeries {
    pub(super) fn push(&mut self, cell: &Counts) {
        self.push_count(ErrorCount { requests: cell.total(), errors: cell.errors() });
    }

    pub(super) fn push_count(&mut self, cell: ErrorCount) {
        if self.0.len() == CELLS_MAX {
            self.0.pop_front();
        }
        self.0.push_back(cell);
    }

    pub(super) fn total(&self) -> ErrorCount {
        sum(self.0.iter())
    }

    /// The requests of the last `span`.
    pub(super) fn recent(&self, span: Duration) -> ErrorCount {
        sum(self.0.iter().rev().take(cells_in(span)))
    }

    /// The requests outside the worst period of length `outage`.
    pub(super) fn excluding_worst(&self, outage: Duration) -> ErrorCount {
        let periods =
            (0..self.0.len()).map(|start| sum(self.0.range(start..).take(cells_in(outage))));
        let worst = periods.max_by_key(|period| period.errors).unwrap_or_default();
        let total = self.total();
        ErrorCount {
            requests: total.requests - worst.requests,
            errors: total.errors - worst.errors,
        }
    }
}

/// The highest error rate that's still normal for a service with these requests `before`.
pub(super) fn tolerated_rate(before: ErrorCount) -> f64 {
    let estimate =
        (before.errors as f64 + PRIOR_ERRORS) / (before.requests as f64 + PRIOR_REQUESTS);

    // The prior would understate a high rate in a short history. But one error proves no rate at
    // all: it may be the only request of a noisy client that counts.
    let repeated = ErrorCount { errors: before.errors.saturating_sub(1), ..before };
    let rate = estimate.max(repeated.rate());
    rate + rate.clamp(RISE_MIN, RISE_MAX)
}

/// Whether chance can't explain so many errors at this `rate`, by the likelihood ratio of a Poisson
/// count.
pub(super) fn exceeds(count: ErrorCount, rate: f64) -> bool {
    let seen = count.errors as f64;
    let expected = rate * count.requests as f64;
    count.errors >= ERRORS_MIN
        && seen > expected
        && seen * (seen / expected).ln() - (seen - expected) >= EVIDENCE_THRESHOLD.ln()
}

fn cells_in(span: Duration) -> usize {
    usize::try_from(millis(span).div_ceil(millis(CELL))).unwrap_or(CELLS_MAX)
}

fn sum<'c>(cells: impl Iterator<Item = &'c ErrorCount>) -> ErrorCount {
    let mut sum = ErrorCount::default();
    for cell in cells {
        sum += *cell;
    }
    sum
}

#[cfg(test)]
mod tests {
    use super::*;

    const THIRD_FAILS: ErrorCount = ErrorCount { requests: 60, errors: 20 };

    #[test]
    fn one_earlier_error_excuses_nothing() {
        for requests in 1..100 {
            let tolerated = tolerated_rate(ErrorCount { requests, errors: 1 });
            assert!(exceeds(THIRD_FAILS, tolerated), "after {requests} requests");
        }
    }

    #[test]
    fn unchanged_rate_is_tolerated() {
        for errors in 2..100 {
            let tolerated = tolerated_rate(ErrorCount { requests: 3 * errors, errors });
            assert!(!exceeds(THIRD_FAILS, tolerated), "after {errors} errors");
        }
    }
}
