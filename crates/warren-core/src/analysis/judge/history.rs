//! The request history before a rollout. Each node's proxy keeps half an hour of it, and the leader
//! merges the histories of all proxies when a rollout starts.

use super::metric::{Metric, Requests, Sides, TaskRequests, WAYS};
use super::past::{CELL_SECONDS, HISTORY_CELLS, Latencies};
use crate::analysis::request_counts::{Counts, Histogram};
use crate::id::TaskId;
use std::collections::{BTreeSet, VecDeque};

/// The maximum number of tasks that a history lists per cell. That is enough to show what is
/// normal, even in a service with a thousand tasks, and their history fits into one message.
pub const HISTORY_TASKS: usize = 20;

/// The requests to one task in one cell: how many there were and how many of them failed, then how
/// many got a response, and how many of those were slow at each quantile, once for a stable task
/// and once for a new one.
pub type TaskNumbers = [u32; 3 + 2 * WAYS];

/// The requests to a service in the last half hour.
#[derive(Clone, PartialEq, Debug, Default)]
pub struct History {
    cells: VecDeque<HistoryCell>,
    latencies: Latencies,
}

/// The requests to a service in one [`CELL`](super::CELL).
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct HistoryCell {
    /// All requests, also those to tasks that are not listed.
    pub requests: u32,
    /// The first tasks that got some, at most [`HISTORY_TASKS`].
    pub tasks: Vec<(TaskId, TaskNumbers)>,
}

impl History {
    /// Adds the next cell. The oldest one is forgotten after half an hour.
    pub fn push(&mut self, cell: HistoryCell) {
        if self.cells.len() == HISTORY_CELLS {
            self.cells.pop_front();
        }
        self.cells.push_back(cell);
    }

    /// The cells, oldest first.
    pub fn cells(&self) -> impl DoubleEndedIterator<Item = &HistoryCell> {
        self.cells.iter()
    }

    /// The latency histogram of the stable version's responses, with exponential decay.
    #[must_use]
    pub fn latencies(&self) -> &[f64] {
        &self.latencies.0
    }

    /// Adds responses of the stable version to the latency histogram. No count may be negative,
    /// infinite or NaN.
    pub fn add_latencies(&mut self, counts: &[f64]) {
        self.latencies.merge(counts);
    }

    /// The average number of requests per second. 0 if nothing is remembered.
    #[must_use]
    pub fn per_second(&self) -> f64 {
        let requests: u64 = self.cells.iter().map(|cell| u64::from(cell.requests)).sum();
        let seconds = self.cells.len().max(1) as u64 * CELL_SECONDS;
        requests as f64 / seconds as f64
    }

    /// Adds another proxy's history of `tasks`. The last cells of both are from the same time.
    pub(crate) fn merge(&mut self, other: &Self, tasks: &BTreeSet<TaskId>) {
        self.add_latencies(other.latencies());

        while self.cells.len() < other.cells.len() {
            self.cells.push_front(HistoryCell::default());
        }
        for (cell, other_cell) in self.cells.iter_mut().rev().zip(other.cells.iter().rev()) {
            cell.merge(other_cell, tasks);
        }
    }

    /// The requests to each task, as a judge reads them.
    pub(super) fn read(&self, metric: Metric) -> Vec<TaskRequests> {
        let cells = self.cells.iter().map(|cell| {
            let tasks = cell.tasks.iter();
            tasks.map(|(task, numbers)| (*task, unpack(metric, numbers))).collect()
        });
        cells.collect()
    }
}

impl HistoryCell {
    /// Adds another proxy's requests from the same time. Only `tasks` are listed individually.
    fn merge(&mut self, other: &Self, tasks: &BTreeSet<TaskId>) {
        self.requests = self.requests.saturating_add(other.requests);

        for (task, numbers) in other.tasks.iter().filter(|(task, _)| tasks.contains(task)) {
            let Some((_, sums)) = self.tasks.iter_mut().find(|(listed, _)| listed == task) else {
                self.tasks.push((*task, *numbers));
                continue;
            };
            for (sum, number) in sums.iter_mut().zip(numbers) {
                *sum = sum.saturating_add(*number);
            }
        }
    }
}

/// Records the history of a service in the proxy of a node.
#[derive(Clone, Debug, Default)]
pub struct Recorder {
    history: History,
    /// The open cell, and the latencies of the stable version in it.
    cell: HistoryCell,
    responses: Histogram,
}

impl Recorder {
    /// Adds the requests that a task got in the open cell. Add the tasks in ascending order, so
    /// that all proxies list the same ones.
    pub fn add(&mut self, task: TaskId, counts: &Counts, is_stable: bool) {
        let all = u32::try_from(counts.total()).unwrap_or(u32::MAX);
        self.cell.requests = self.cell.requests.saturating_add(all);
        if is_stable {
            self.responses.merge(&counts.latency);
        }
        if self.cell.tasks.len() < HISTORY_TASKS {
            self.cell.tasks.push((task, pack(counts, &self.history.latencies.slow())));
        }
    }

    /// Ends the open cell. Call this every [`CELL`](super::CELL), also without requests.
    pub fn end_cell(&mut self) {
        self.history.latencies.add(&std::mem::take(&mut self.responses));
        let mut cell = std::mem::take(&mut self.cell);
        cell.tasks.shrink_to_fit();
        self.history.push(cell);
    }

    /// The cells that have ended.
    #[must_use]
    pub fn history(&self) -> &History {
        &self.history
    }

    /// How many tasks all cells list together. Each one takes 48 bytes in each cell. 0 if there
    /// were no requests in the last half hour.
    #[must_use]
    pub fn size(&self) -> usize {
        self.history.cells.iter().map(|cell| cell.tasks.len()).sum()
    }
}

/// Reduces the counts of a task to what a history stores.
fn pack(counts: &Counts, slow: &[usize; WAYS]) -> TaskNumbers {
    let errors = Metric::Errors.read(counts, slow).stable;
    let Sides { new, stable } = Metric::Latency.read(counts, slow);
    let all = [errors.all, errors.bad[0], stable.all].into_iter().chain(stable.bad).chain(new.bad);

    let mut numbers = TaskNumbers::default();
    for (number, value) in numbers.iter_mut().zip(all) {
        *number = u32::try_from(value).unwrap_or(u32::MAX);
    }
    numbers
}

/// Reads one metric from the result of [`pack`].
fn unpack(metric: Metric, numbers: &TaskNumbers) -> Sides {
    let [all, failed, responses, slow @ ..] = numbers.map(u64::from);
    match metric {
        Metric::Errors => {
            let requests = Requests { all, bad: [failed, 0, 0] };
            Sides { new: requests, stable: requests }
        }
        // Proxies don't record these, so their history begins with the rollout.
        Metric::Unsuccessful => Sides::default(),
        // Nor these, but a stall is far above the 99th percentile, so there were few. See
        // `past::limit`.
        Metric::Stalls => {
            let requests = Requests { all: responses, bad: [0; WAYS] };
            Sides { new: requests, stable: requests }
        }
        Metric::Latency => {
            let requests = |first: usize| Requests {
                all: responses,
                bad: std::array::from_fn(|way| slow[first + way]),
            };
            Sides { new: requests(WAYS), stable: requests(0) }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::analysis::request_counts::RequestOutcome;
    use std::time::Duration;

    /// Counts for `requests` requests, of which one failed and the slowest took `slowest_ms`.
    fn counts(requests: u64, slowest_ms: u64) -> Counts {
        let mut counts = Counts::default();
        counts.add(RequestOutcome::Ok, requests - 1);
        counts.record(RequestOutcome::ServerError);
        (1..requests).for_each(|_| counts.latency.record(Duration::from_millis(10)));
        counts.latency.record(Duration::from_millis(slowest_ms));
        counts
    }

    fn record(cells: usize, tasks: impl Iterator<Item = u64> + Clone) -> Recorder {
        let (mut recorder, counts) = (Recorder::default(), counts(200, 500));
        for _ in 0..cells {
            tasks.clone().for_each(|task| recorder.add(TaskId(task), &counts, true));
            recorder.end_cell();
        }
        recorder
    }

    #[test]
    fn a_history_has_what_a_judge_would_have_read() {
        let recorder = record(2, 1..2);
        for metric in [Metric::Errors, Metric::Latency] {
            let cells = recorder.history().read(metric);
            let read = metric.read(&counts(200, 500), &recorder.history.latencies.slow());
            assert_eq!(cells[1][&TaskId(1)], read, "{metric}");
            let bad = if metric == Metric::Errors { [1, 0, 0] } else { [1, 1, 1] };
            assert_eq!(read.new.bad, bad, "{metric}");
        }
        assert!((recorder.history().per_second() - 100.0).abs() < 1e-9);
    }

    #[test]
    fn a_history_has_half_an_hour_of_a_few_tasks() {
        let recorder = record(HISTORY_CELLS + 5, 1..30);
        assert_eq!(recorder.size(), HISTORY_CELLS * HISTORY_TASKS);
        let cell = recorder.history().cells().next().unwrap();
        assert_eq!(cell.requests, 29 * 200);
        assert!(cell.tasks.iter().map(|(task, _)| task.0).eq(1..=20));
    }

    #[test]
    fn proxy_histories_merge_aligned_at_the_newest_cell() {
        let mut sum = History::default();
        let tasks = [TaskId(1), TaskId(2)].into();
        for (cells, task) in [(2, 1), (3, 1), (1, 2), (1, 3)] {
            sum.merge(record(cells, task..task + 1).history(), &tasks);
        }
        let cells: Vec<Vec<(u64, u32)>> = sum
            .cells()
            .map(|cell| cell.tasks.iter().map(|(task, numbers)| (task.0, numbers[0])).collect())
            .collect();
        assert_eq!(cells, [vec![(1, 200)], vec![(1, 400)], vec![(1, 400), (2, 200)]]);
    }
}
