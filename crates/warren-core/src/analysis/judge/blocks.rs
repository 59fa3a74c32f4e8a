//! Chooses the block length. The judge assumes that an incident is over within about one block, so
//! services with long incidents need long blocks. Shorter blocks detect faults sooner.

use super::evidence::Evidence;
use super::metric::{Metric, Requests, Sides, TaskRequests};
use super::past::{CELL_SECONDS, HISTORY_CELLS};
use super::vote::votes;
use crate::id::TaskId;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

/// The shortest block in seconds.
pub(super) const SHORTEST: u64 = CELL_SECONDS;
/// The candidate lengths in seconds, tried in order before falling back to [`LONGEST`].
const LADDER: [u64; 4] = [SHORTEST, 4, 8, 16];
/// The length for services with long incidents.
const LONGEST: u64 = 32;
/// The length when there isn't enough history, and how long after a split change the shortest
/// blocks are used instead.
const WITHOUT_HISTORY: u64 = 8;
const SHORT_AFTER_CHANGE: u64 = 60;
/// The requests that each new task should get in a block.
const REQUESTS_PER_TASK: u64 = 2;
/// No block is longer than this, in seconds. Otherwise a service without requests would never
/// notice its new tasks.
const BLOCK_MAX: u64 = 600;
/// A stable task with this much evidence against it in the longest blocks is an outlier.
const OUTLIER_EVIDENCE: f64 = 10.0;

/// The length of blocks that suits the service.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Ladder {
    /// The shortest length at which no stable task would have raised a false alarm.
    pub(super) seconds: u64,
    /// An outlier: a stable task that would have raised an alarm at any length.
    pub(super) outlier: Option<TaskId>,
}

/// The shortest suitable length of a block. The split changed `since_change` seconds ago.
pub(super) fn at_least(ladder: Option<Ladder>, since_change: u64) -> u64 {
    match ladder {
        Some(ladder) => ladder.seconds,
        None if since_change < SHORT_AFTER_CHANGE => SHORTEST,
        None => WITHOUT_HISTORY,
    }
}

/// The length of a block in seconds, in which each of `tasks` can expect enough requests. All of
/// them together get `requests` in `seconds`.
pub(super) fn length(at_least: u64, tasks: u64, requests: u64, seconds: u64) -> u64 {
    let wanted = (REQUESTS_PER_TASK * tasks).saturating_mul(seconds);
    wanted.div_ceil(requests.max(1)).min(BLOCK_MAX).max(at_least)
}

/// Backtests each length on the history before the rollout, like an A/A test. `history` has the
/// requests to the stable tasks in each cell. `None` if it is too short, or if there is only one
/// task.
pub(super) fn ladder(metric: Metric, history: &[TaskRequests]) -> Option<Ladder> {
    let tasks: BTreeSet<TaskId> = history.iter().flat_map(BTreeMap::keys).copied().collect();
    if history.len() < HISTORY_CELLS || tasks.len() < 2 {
        return None;
    }

    // Even the longest blocks don't excuse an outlier, so it has no say in the choice of a length.
    let outlier = peak_evidence(metric, history, &tasks, LONGEST)
        .into_iter()
        .filter(|(_, evidence)| *evidence >= OUTLIER_EVIDENCE)
        .max_by(|(_, a), (_, b)| a.total_cmp(b))
        .map(|(task, _)| task);

    // Latency is tested at three quantiles, so it's more likely to look bad by chance. Give it a
    // stricter backtest.
    let threshold = match metric {
        Metric::Errors | Metric::Stalls | Metric::Unsuccessful => 10.0,
        Metric::Latency => 5.0,
    };
    let has_no_false_alarm = |seconds: &u64| {
        let peaks = peak_evidence(metric, history, &tasks, *seconds);
        peaks.into_iter().all(|(task, evidence)| Some(task) == outlier || evidence < threshold)
    };
    let seconds = LADDER.into_iter().find(has_no_false_alarm).unwrap_or(LONGEST);
    Some(Ladder { seconds, outlier })
}

/// The peak evidence against each task, treating it as the canary and the others as stable.
pub(super) fn peak_evidence(
    metric: Metric,
    history: &[TaskRequests],
    tasks: &BTreeSet<TaskId>,
    min_seconds: u64,
) -> BTreeMap<TaskId, f64> {
    let total_requests = history.iter().map(|cell| sum(cell).all).fold(0, u64::saturating_add);
    let total_seconds = history.len() as u64 * CELL_SECONDS;
    let block_seconds = length(min_seconds, tasks.len() as u64, total_requests, total_seconds);
    let cells_per_block =
        usize::try_from(block_seconds.div_ceil(CELL_SECONDS)).unwrap_or(usize::MAX);

    let mut evidence_by_task: BTreeMap<TaskId, Evidence> =
        tasks.iter().map(|task| (*task, Evidence::new(metric.ways()))).collect();
    let mut peaks: BTreeMap<TaskId, f64> = BTreeMap::new();
    for cells in history.chunks(cells_per_block) {
        let mut block = TaskRequests::new();
        for (task, requests) in cells.iter().flatten() {
            block.entry(*task).or_default().add(requests);
        }
        let all_requests = sum(&block);
        let seconds = (cells.len() as u64 * CELL_SECONDS) as f64;

        for (task, evidence) in &mut evidence_by_task {
            let task_requests = block.get(task).copied().unwrap_or_default();
            let sides = Sides {
                new: task_requests.new,
                stable: all_requests.without(&task_requests.stable),
            };
            let amount = evidence.add(&[votes(metric, &[sides])], seconds);
            let peak = peaks.entry(*task).or_default();
            *peak = peak.max(amount);
        }
    }
    peaks
}

/// The requests to all tasks, read as stable ones.
fn sum(tasks: &TaskRequests) -> Requests {
    let mut sum = Requests::default();
    for task in tasks.values() {
        sum.add(&task.stable);
    }
    sum
}
