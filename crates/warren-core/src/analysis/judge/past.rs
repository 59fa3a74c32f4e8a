//! The requests to the stable version in the last half hour.

use super::metric::{Metric, QUANTILES, Requests, Sides, TaskRequests, WAYS};
use super::vote::{Vote, vote_against_past};
use crate::analysis::request_counts::{BUCKETS, Histogram};
use serde::{Deserialize, Serialize};
use std::collections::VecDeque;
use std::ops::Range;

/// The length of a cell in seconds. Proxies count in cells, and blocks consist of them.
pub(super) const CELL_SECONDS: u64 = 2;
/// The number of cells that are remembered: 30 minutes.
pub(super) const HISTORY_CELLS: usize = 900;
/// The decay factor per cell for latency counts: 0.5^(2/300), a half-life of 300s.
const LATENCY_DECAY: f64 = 0.995_389_679_103_229_1;
/// The minimum window over which a rate of bad requests is measured, in cells: 10s.
const WINDOW_CELLS: usize = 5;
/// The minimum number of requests in such a window.
const WINDOW_REQUESTS: u64 = 20;
/// The same for errors, if the past has that many. In smaller windows, chance alone turns 0.1% into
/// more than 1%.
const ERROR_WINDOW_REQUESTS: u64 = 1_000;

/// The stable version's latency histogram, with exponential decay.
#[derive(Clone, PartialEq, Debug)]
pub(super) struct Latencies(pub(super) Vec<f64>);

impl Default for Latencies {
    fn default() -> Self {
        Self(vec![0.0; BUCKETS])
    }
}

impl Latencies {
    /// Adds the latencies of one cell.
    pub(super) fn add(&mut self, cell: &Histogram) {
        for count in &mut self.0 {
            *count *= LATENCY_DECAY;
        }
        for (bucket, count) in cell.filled() {
            self.0[bucket] += f64::from(count);
        }
    }

    /// Adds those that another proxy has counted, or that were counted before.
    pub(super) fn merge(&mut self, other: &[f64]) {
        for (count, more) in self.0.iter_mut().zip(other) {
            *count += more;
        }
    }

    /// The bucket of each quantile. Without any requests, nothing is slow.
    pub(super) fn slow(&self) -> [usize; WAYS] {
        let total: f64 = self.0.iter().sum();
        QUANTILES.map(|quantile| {
            let mut cumulative = 0.0_f64;
            for (bucket, count) in self.0.iter().enumerate() {
                cumulative += count;
                if cumulative > 0.0 && cumulative >= quantile * total {
                    return bucket;
                }
            }
            BUCKETS - 1
        })
    }
}

/// The requests of the last half hour.
#[derive(Clone, PartialEq, Debug, Default)]
pub(super) struct Past {
    latencies: Latencies,
    /// The requests in each cell, oldest first.
    cells: VecDeque<Sides>,
    /// How many of the first cells are from before the rollout. They do not have the requests to
    /// all tasks.
    cells_before_rollout: usize,
}

impl Past {
    /// Adds the requests of one cell, and the latencies of the stable version.
    pub(super) fn add(&mut self, cell: Sides, latencies: &Histogram) {
        self.latencies.add(latencies);
        if self.cells.len() == HISTORY_CELLS {
            self.cells.pop_front();
            self.cells_before_rollout = self.cells_before_rollout.saturating_sub(1);
        }
        self.cells.push_back(cell);
    }

    /// Adds the requests to stable tasks in the cells before all others, oldest first, and the
    /// latencies until then.
    pub(super) fn remember(&mut self, cells: &[TaskRequests], latencies: &[f64]) {
        self.latencies.merge(latencies);

        let room = HISTORY_CELLS.saturating_sub(self.cells.len());
        for tasks in cells.iter().rev().take(room) {
            let mut cell = Sides::default();
            for task in tasks.values() {
                cell.stable.add(&task.stable);
            }
            self.cells.push_front(cell);
            self.cells_before_rollout += 1;
        }
    }

    /// The bucket of each quantile of the stable version's latency.
    pub(super) fn slow(&self) -> [usize; WAYS] {
        self.latencies.slow()
    }

    /// The number of requests to both versions during the rollout, and the seconds in which they
    /// came.
    pub(super) fn volume(&self) -> (u64, u64) {
        let cells = self.cells.iter().skip(self.cells_before_rollout);
        let seconds = cells.len() as u64 * CELL_SECONDS;
        let requests = cells.map(|cell| cell.new.all.saturating_add(cell.stable.all));
        (requests.fold(0, u64::saturating_add), seconds)
    }

    /// The baseline to compare with after the last stable task has left traffic. `None` if too
    /// little is known.
    pub(super) fn baseline(&self, metric: Metric) -> Option<HistoricalBaseline> {
        let cells: Vec<Requests> = self.cells.iter().map(|cell| cell.stable).collect();
        let mut total = Requests::default();
        for cell in &cells {
            total.add(cell);
        }

        // A sliding window over the history finds the stable version's worst stretch.
        let window_requests = match metric {
            Metric::Errors => total.all.clamp(WINDOW_REQUESTS, ERROR_WINDOW_REQUESTS),
            Metric::Stalls | Metric::Latency | Metric::Unsuccessful => WINDOW_REQUESTS,
        };
        let windows = (0..cells.len()).map_while(|start| window(&cells[start..], window_requests));
        let windows: Vec<Requests> = windows.collect();
        if windows.is_empty() {
            return None;
        }

        let limits = std::array::from_fn(|way| {
            let worst = windows.iter().map(|window| window.share(way)).fold(0.0, f64::max);
            limit(metric, way, worst, total.share(way), total.all)
        });
        Some(HistoricalBaseline { seconds: 0, limits, slow: self.slow() })
    }
}

/// The first 10s of `cells`, or the time until there were `size` requests. `None` if the cells end
/// before.
fn window(cells: &[Requests], size: u64) -> Option<Requests> {
    let mut sum = Requests::default();
    for (index, cell) in cells.iter().enumerate() {
        sum.add(cell);
        if index + 1 >= WINDOW_CELLS && sum.all >= size {
            return Some(sum);
        }
    }
    None
}

/// The highest rate of bad requests that the history explains. `worst` is the rate in the stable
/// version's worst window, and `requests` its total number of requests.
pub(super) fn limit(metric: Metric, way: usize, worst: f64, average: f64, requests: u64) -> f64 {
    match metric {
        Metric::Errors | Metric::Stalls => {
            // A short history says little about rare errors. Up to 1% of requests may always have
            // stalled.
            let floor = if metric == Metric::Stalls { 0.015 } else { 0.005 };
            let least = (10.0 / requests as f64).clamp(floor, 0.05);
            // Nor does it pin down a high rate, so allow four standard errors.
            let least = least.max(average + 4.0 * (average / requests as f64).sqrt());
            // After an incident in the last half hour, the judge must still detect a bad version.
            worst.max(least).min(0.2_f64.max(2.0 * average))
        }
        // At most half of the requests are above the median, and so on. The thresholds for the
        // other quantiles allow for chance.
        Metric::Latency => worst.max([0.5, 0.1, 0.02][way]).min(0.98),
        Metric::Unsuccessful => (worst + metric.tolerance().delta).min(1.0),
    }
}

/// The historical baseline that the judge compares with after the last stable task has left
/// traffic.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct HistoricalBaseline {
    /// How long there has been no stable task.
    pub(super) seconds: u64,
    /// The highest rate of bad requests that the history explains, for each way.
    pub(super) limits: [f64; WAYS],
    /// The stable version's latency threshold for each quantile, as the last bucket that isn't
    /// slow.
    pub(super) slow: [usize; WAYS],
}

impl HistoricalBaseline {
    /// The votes of a block with these requests to the new version. There are none outside the
    /// [`comparison_period`].
    pub(super) fn votes(&self, metric: Metric, new: &Requests, excused: f64) -> Vec<Vec<Vote>> {
        if !comparison_period(metric).contains(&self.seconds) {
            return Vec::new();
        }
        let vote = |way| vote_against_past(new, way, self.limits[way] + excused);
        vec![(0..metric.ways()).map(vote).collect()]
    }
}

/// The seconds after the last stable task has left traffic in which the history is a fair
/// comparison. Errors count for as long as the rollout is monitored, even though an unrelated
/// outage gets likelier. Before second 30, a cold start looks like a slow version.
const fn comparison_period(metric: Metric) -> Range<u64> {
    match metric {
        Metric::Errors | Metric::Stalls => 0..u64::MAX,
        Metric::Latency => 30..u64::MAX,
        // Any client can cause 404s, so keep the time in which a scanner gets blamed on the version
        // short.
        Metric::Unsuccessful => 0..60,
    }
}
