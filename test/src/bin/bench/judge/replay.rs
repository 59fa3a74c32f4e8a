//! Replays the requests of simulated rollouts through the judge, as the leader does.
//! `test/suites/judge/traffic.py` describes their format.

use std::collections::BTreeMap;
use std::ops::Range;

use anyhow::Context as _;
use warren_core::analysis::judge::{CELL, Judge, JudgedTask, Metric, Recorder, Traffic};
use warren_core::analysis::request_counts::{Counts, RequestOutcome, ServiceCounts, TaskCounts};
use warren_core::id::{NodeId, RevisionNumber, TaskId};
use warren_core::spec::ServiceName;
use warren_core::units::Weight;

/// The number of stable tasks. Each runs on a node of its own. The new tasks run on the first of
/// these nodes.
pub(super) const STABLE: usize = 10;
/// The cells between the start of the rollout and the first request to a new task. By default, it
/// has to be ready for 10 s. They look like the last ones before the rollout.
const START: usize = 5;
/// The judge's number of the simulation's first bucket. The simulation's buckets start from 4 ms,
/// and the judge's from 4.096 ms. So all latencies are 2 % higher than in the design.
const FIRST_BUCKET: usize = 97;

/// A service with a new version, and one proxy that sends requests to it.
pub(super) struct Service {
    metric: Metric,
    new_share: Weight,
    /// The new tasks have the lowest numbers.
    new_tasks: usize,
    tasks: BTreeMap<TaskId, JudgedTask>,
    /// The numbers of a task that count bad requests.
    bad: Range<usize>,
    /// What the proxy reports after a cell. Each cell overwrites it, because there are millions.
    reports: [(NodeId, ServiceCounts); 1],
}

/// How many numbers there are for the requests to one task in one cell.
pub(super) const fn width(metric: Metric) -> usize {
    match metric {
        Metric::Errors | Metric::Stalls | Metric::Unsuccessful => 2,
        Metric::Latency => 60,
    }
}

impl Service {
    /// A service whose new tasks get this traffic weight, in percent.
    pub(super) fn new(
        metric: Metric,
        new_tasks: usize,
        share: u16,
        bad: Range<usize>,
    ) -> anyhow::Result<Self> {
        let place = |task: usize| {
            let is_new = task < new_tasks;
            let node = if is_new { task } else { task - new_tasks };
            (TaskId(task as u64), JudgedTask { node: NodeId(node as u64), is_new })
        };
        let tasks: BTreeMap<TaskId, JudgedTask> = (0..new_tasks + STABLE).map(place).collect();
        let counted = tasks.keys().map(|task| TaskCounts {
            task: *task,
            revision: RevisionNumber(1),
            in_flight: 0,
            endpoints: Vec::new(),
            repeats: Counts::default(),
            counts: Counts::default(),
        });
        let (service, counted) = (ServiceName::parse("web")?, counted.collect());
        let report = ServiceCounts { service, split_epoch: 1, span: CELL, tasks: counted };
        Ok(Self {
            metric,
            new_share: Weight::from_per_mille(share * 10).context("a share above 100 %")?,
            new_tasks,
            tasks,
            bad,
            reports: [(NodeId(0), report)],
        })
    }

    /// Judges a rollout. `before` has the requests before it, in at least [`START`] cells. Returns
    /// the number of cells from the first request to a new task until the rollback, or `None` if
    /// there is none.
    pub(super) fn judge(&mut self, before: &[u16], requests: &[u16]) -> Option<usize> {
        let (metric, new_tasks, reports) = (self.metric, self.new_tasks, &mut self.reports);
        let before = before.chunks_exact(STABLE * width(metric));
        let mut recorder = Recorder::default();
        for cell in before.clone() {
            let counted = &mut reports[0].1.tasks[new_tasks..];
            read(metric, cell, counted);
            counted.iter().for_each(|one| recorder.add(one.task, &one.counts, true));
            recorder.end_cell();
        }

        let mut stable = self.tasks.clone();
        stable.retain(|_, place| !place.is_new);
        let (new_share, tasks) = (self.new_share, &self.tasks);
        let both = Traffic { epoch: 2, new_share, tasks, is_trial: false };
        let alone = Traffic { epoch: 1, new_share: Weight::ZERO, tasks: &stable, is_trial: false };
        let mut judge = Judge::new(metric, None, &alone);
        judge.load_history(recorder.history());
        let start = before.len().saturating_sub(START);
        for (left, cell) in (0..START).rev().zip(before.skip(start)) {
            read(metric, cell, &mut reports[0].1.tasks[new_tasks..]);
            // The new tasks get requests from the end of the last cell on.
            judge.add(if left == 0 { &both } else { &alone }, reports.as_slice());
        }

        let mut cells = requests.chunks_exact(tasks.len() * width(metric));
        let last = cells.position(|cell| {
            read(metric, cell, &mut reports[0].1.tasks);
            judge.add(&both, reports.as_slice()).is_some()
        });
        last.map(|last| last + 1)
    }

    /// The bad requests to new tasks in the first cells.
    pub(super) fn bad(&self, requests: &[u16], cells: usize) -> u64 {
        let width = width(self.metric);
        let cells = requests.chunks_exact(self.tasks.len() * width).take(cells);
        let new = cells.flat_map(|cell| cell.chunks_exact(width).take(self.new_tasks));
        new.flat_map(|numbers| &numbers[self.bad.clone()]).copied().map(u64::from).sum()
    }
}

/// Reads the requests to some tasks in one cell.
fn read(metric: Metric, cell: &[u16], tasks: &mut [TaskCounts]) {
    for (task, numbers) in tasks.iter_mut().zip(cell.chunks_exact(width(metric))) {
        task.counts = Counts::default();
        match metric {
            Metric::Errors | Metric::Stalls | Metric::Unsuccessful => {
                let [failed, all] = [numbers[0], numbers[1]].map(u64::from);
                task.counts.add(RequestOutcome::ServerError, failed);
                task.counts.add(RequestOutcome::Ok, all - failed);
            }
            Metric::Latency => {
                for (bucket, count) in (FIRST_BUCKET..).zip(numbers) {
                    task.counts.latency.add(bucket, u32::from(*count));
                }
            }
        }
    }
}
