//! A sequential test that compares the requests to a new version with concurrent requests to the
//! stable one.
//!
//! Time is cut into short blocks. In each block, every group of new tasks casts a vote: did it get
//! more of the bad requests than its share of all requests allows? Votes are e-values, and the
//! evidence built from their products is a test supermartingale. So the test is anytime-valid: if
//! the new version is within tolerance, the evidence reaches the threshold in at most 1% of
//! rollouts, however often it's checked. `docs/reference/statistics.md` has the formulas, the
//! assumptions and the measurements.
//!
//! | question | file |
//! |---|---|
//! | Which requests are bad? | `metric` |
//! | Which tasks are compared? | `groups` |
//! | What does a block say? | `vote` |
//! | How much evidence is there? | `evidence` |
//! | What does it mean? | `signs` |
//! | How long is a block? | `blocks` |
//! | What happened before the rollout? | `history` |
//! | What if no stable task is left? | `past` |
//!
//! A [`Judge`] lives in the leader's memory. A new leader continues from its [`Checkpoint`].

mod blocks;
mod evidence;
mod finding;
mod groups;
mod history;
mod metric;
mod past;
mod signs;
mod vote;

pub use finding::Finding;
pub use groups::JudgedTask;
pub use history::{HISTORY_TASKS, History, HistoryCell, Recorder, TaskNumbers};
pub(crate) use metric::QUANTILES;
pub use metric::{Metric, Requests, Sides, WAYS};
pub use signs::Signs;

use crate::analysis::request_counts::{Histogram, ServiceCounts, TaskCounts};
use crate::id::{NodeId, TaskId};
use crate::units::Weight;
use blocks::Ladder;
use evidence::Evidence;
use groups::Group;
use metric::TaskRequests;
use past::{CELL_SECONDS, HISTORY_CELLS, HistoricalBaseline, Past};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::time::Duration;
use vote::{Vote, votes, votes_excusing};

/// The interval over which proxies count requests before they report.
pub const CELL: Duration = Duration::from_secs(CELL_SECONDS);
/// How much history proxies keep.
pub const HISTORY_SPAN: Duration = Duration::from_secs(HISTORY_CELLS as u64 * CELL_SECONDS);
/// The evidence threshold for a rollback. By Ville's inequality, each metric reaches it for at most
/// 1 in 200 versions that are within its tolerance.
pub const EVIDENCE_THRESHOLD: f64 = 200.0;

/// The evidence that is also needed from nodes that run both versions, if there are any. Otherwise,
/// a bad node would look like a bad version.
const NEEDED_ON_SAME_NODE: f64 = 10.0;
/// The maximum number of blocks that [`blocks_to_detect`] counts: half an hour. No step should need
/// so many.
const BLOCKS_MAX: u32 = 1000;

/// The traffic of a service during a rollout.
#[derive(Clone, Copy, Debug)]
pub struct Traffic<'a> {
    /// The epoch of the traffic split.
    pub epoch: u64,
    /// The new version's traffic weight.
    pub new_share: Weight,
    /// The tasks of both versions that get requests. For latency, leave out new tasks that are
    /// still warming up.
    pub tasks: &'a BTreeMap<TaskId, JudgedTask>,
    /// Whether the new version only has a short trial. Its blocks are as short as possible,
    /// whatever the history says.
    pub is_trial: bool,
}

/// What a new leader needs to continue: a few hundred bytes. Store it every 10 s, and never because
/// the evidence has risen. That would be selection bias: it would keep the rises and lose the
/// falls, so good versions would be rolled back more often.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Checkpoint {
    evidence: Evidence,
    /// The evidence from nodes that run both versions.
    on_same_node: Evidence,
    /// The lowest amount of evidence so far, and the requests since then.
    lowest: f64,
    requests: Sides,
    /// Absent if there was too little history to choose a block length.
    ladder: Option<Ladder>,
    /// The epoch of the split, and how long it had lasted at the start of the open block.
    epoch: u64,
    epoch_seconds: u64,
    /// Absent while a stable task gets requests.
    past: Option<HistoricalBaseline>,
}

/// No number in it is ever NaN.
impl Eq for Checkpoint {}

impl Checkpoint {
    /// The amount of evidence against the new version.
    #[must_use]
    pub fn evidence(&self) -> f64 {
        self.evidence.amount()
    }

    /// An outlier: a stable task that had many more bad requests than the others before the
    /// rollout. It's reported, but stays in the comparison.
    #[must_use]
    pub fn outlier_task(&self) -> Option<TaskId> {
        self.ladder?.outlier
    }
}

/// Judges one metric of one rollout.
#[derive(Clone, PartialEq, Debug)]
pub struct Judge {
    metric: Metric,
    memory: Checkpoint,
    past: Past,
    block: Block,
    /// See [`Self::excuse`].
    excused: f64,
}

/// The open block. What it compares was decided before its first request.
#[derive(Clone, PartialEq, Debug)]
struct Block {
    seconds: u64,
    tasks: BTreeMap<TaskId, JudgedTask>,
    /// The stable version's latency threshold for each quantile, as the last bucket that isn't
    /// slow.
    slow: [usize; WAYS],
    /// The requests, by epoch of the split and by proxy.
    requests: BTreeMap<u64, BTreeMap<NodeId, TaskRequests>>,
    /// All requests together.
    total: Sides,
}

/// The number of blocks needed to detect that half of the requests to the new version fail, however
/// many there are. The new version has the traffic weight `share`, and is compared in `groups`
/// groups.
///
/// If it gets most of the requests, it would get most of the bad ones anyway. So each block says
/// little.
pub(crate) fn blocks_to_detect(share: Weight, groups: u32) -> u32 {
    let requests_at = |share: Weight| 1000 * u64::from(share.per_mille());
    let new = Requests { all: requests_at(share), bad: [requests_at(share) / 2, 0, 0] };
    let stable = Requests { all: requests_at(share.rest()), bad: [0; WAYS] };
    let block = vec![votes(Metric::Errors, &[Sides { new, stable }]); groups as usize];

    let mut evidence = Evidence::new(Metric::Errors.ways());
    for count in 1..BLOCKS_MAX {
        let amount = evidence.add(&block, CELL.as_secs_f64());
        if amount >= EVIDENCE_THRESHOLD {
            return count;
        }
    }
    BLOCKS_MAX
}

impl Judge {
    /// Starts to judge. `memory` is what an earlier leader has stored.
    ///
    /// Start again when the new version gets all requests at once, as in a blue-green rollout.
    pub fn new(metric: Metric, memory: Option<Checkpoint>, traffic: &Traffic<'_>) -> Self {
        let past = Past::default();
        let mut memory = memory.unwrap_or_else(|| Checkpoint {
            evidence: Evidence::new(metric.ways()),
            on_same_node: Evidence::new(metric.ways()),
            lowest: 1.0,
            requests: Sides::default(),
            ladder: None,
            epoch: traffic.epoch,
            epoch_seconds: 0,
            past: None,
        });
        let block = Block::open(metric, &mut memory, &past, traffic);
        Self { metric, memory, past, block, excused: 0.0 }
    }

    /// Learns from the requests to stable tasks before the rollout how long blocks should be, and
    /// what is normal. Call this once, before the new version gets requests.
    pub fn load_history(&mut self, history: &History) {
        let cells = history.read(self.metric);
        self.memory.ladder = blocks::ladder(self.metric, &cells);
        self.past.remember(&cells, history.latencies());
    }

    /// Raises the new version's tolerated rate of bad requests by `share`, from 0 to 1, for the
    /// following blocks.
    pub const fn excuse(&mut self, share: f64) {
        self.excused = share;
    }

    /// The bucket of each quantile of the stable version's latency.
    pub(crate) const fn slow(&self) -> [usize; WAYS] {
        self.block.slow
    }

    /// Discards the evidence so far, so that only later requests can lead to a finding. Blocks are
    /// as short as after a change of the split.
    pub fn restart(&mut self) {
        self.memory.evidence = Evidence::new(self.metric.ways());
        self.memory.on_same_node = Evidence::new(self.metric.ways());
        self.memory.lowest = 1.0;
        self.memory.requests = Sides::default();
        self.memory.epoch_seconds = 0;

        self.block.requests.clear();
        self.block.total = Sides::default();
    }

    /// What a new leader needs to continue.
    #[must_use]
    pub const fn memory(&self) -> &Checkpoint {
        &self.memory
    }

    /// Adds the reports that have arrived since the last call, in any order, with the nodes that
    /// sent them. Call this every [`CELL`], also without reports. If it returns a finding, roll
    /// back.
    pub fn add(
        &mut self,
        traffic: &Traffic<'_>,
        reports: &[(NodeId, ServiceCounts)],
    ) -> Option<Finding> {
        self.record(reports);
        self.block.seconds += CELL_SECONDS;

        // A change of the traffic split ends the block early.
        let is_same_split = traffic.epoch == self.memory.epoch;
        if is_same_split && self.block.seconds < self.block_length(traffic) {
            return None;
        }

        let finding = self.close_block();
        self.block = Block::open(self.metric, &mut self.memory, &self.past, traffic);
        finding
    }

    /// Counts the reports of one cell towards the open block and the history.
    fn record(&mut self, reports: &[(NodeId, ServiceCounts)]) {
        let mut total = Sides::default();
        let mut stable_latencies = Histogram::default();

        for (proxy, report) in reports {
            let proxies = self.block.requests.entry(report.split_epoch).or_default();
            let requests = proxies.entry(*proxy).or_default();
            for TaskCounts { task, counts, .. } in &report.tasks {
                let Some(judged) = self.block.tasks.get(task) else { continue };
                let sides = self.metric.read(counts, &self.block.slow);
                requests.entry(*task).or_default().add(&sides);
                if judged.is_new {
                    total.new.add(&sides.new);
                } else {
                    total.stable.add(&sides.stable);
                    stable_latencies.merge(&counts.latency);
                }
            }
        }

        self.block.total.add(&total);
        self.past.add(total, &stable_latencies);
    }

    /// The length of the open block in seconds.
    fn block_length(&self, traffic: &Traffic<'_>) -> u64 {
        if self.memory.past.is_some() {
            return blocks::SHORTEST;
        }

        let ladder = if traffic.is_trial { None } else { self.memory.ladder };
        let at_least = blocks::at_least(ladder, self.memory.epoch_seconds);

        // The new tasks' request rate is `requests / seconds` times their weight, which is in
        // thousandths.
        let new_tasks = self.block.tasks.values().filter(|judged| judged.is_new).count() as u64;
        let (requests, seconds) = self.past.volume();
        let requests = requests.saturating_mul(traffic.new_share.per_mille().into());
        blocks::length(at_least, new_tasks, requests, seconds * 1000)
    }

    /// Adds the votes of the open block to the evidence.
    fn close_block(&mut self) -> Option<Finding> {
        let Self { metric, memory, block, excused, .. } = self;
        let seconds = block.seconds as f64;
        memory.epoch_seconds += block.seconds;

        // Compare with the stable tasks, or with their history once none is left.
        let all_votes = if let Some(past) = &mut memory.past {
            let votes = past.votes(*metric, &block.total.new, *excused);
            past.seconds += block.seconds;
            votes
        } else {
            block.votes(*metric, &groups::everywhere(&block.tasks), *excused)
        };
        let evidence = memory.evidence.add(&all_votes, seconds);

        let same_node = groups::on_same_node(&block.tasks);
        let same_node_votes = block.votes(*metric, &same_node, *excused);
        let same_node_evidence = memory.on_same_node.add(&same_node_votes, seconds);

        // A finding only quotes the requests since the evidence began to rise.
        memory.requests.add(&block.total);
        if evidence <= memory.lowest {
            memory.lowest = evidence;
            memory.requests = Sides::default();
        }

        // Where both versions share a node, require evidence there too, or the node may be to
        // blame.
        let may_be_bad_node = !same_node.is_empty() && same_node_evidence < NEEDED_ON_SAME_NODE;
        if evidence >= EVIDENCE_THRESHOLD && !may_be_bad_node { Some(self.finding()) } else { None }
    }

    /// The numbers behind the evidence so far.
    fn finding(&self) -> Finding {
        let way = self.memory.evidence.strongest_way();
        Finding {
            metric: self.metric,
            requests: self.memory.requests,
            way,
            slow: self.block.slow,
            past_limit: self.memory.past.as_ref().map(|past| past.limits[way]),
        }
    }
}

impl Block {
    /// Opens a block, and notes in `memory` what has changed in the traffic.
    fn open(metric: Metric, memory: &mut Checkpoint, past: &Past, traffic: &Traffic<'_>) -> Self {
        if traffic.epoch != memory.epoch {
            memory.epoch = traffic.epoch;
            memory.epoch_seconds = 0;
            memory.evidence.split_changed();
            memory.on_same_node.split_changed();
        }

        // The baseline is fixed when the last stable task leaves traffic, and dropped if one
        // returns.
        let tasks = traffic.tasks.clone();
        let has_stable = tasks.values().any(|judged| !judged.is_new);
        if has_stable || tasks.is_empty() {
            memory.past = None;
        } else if memory.past.is_none() {
            memory.past = past.baseline(metric);
        }

        Self {
            seconds: 0,
            tasks,
            slow: match &memory.past {
                Some(baseline) => baseline.slow,
                None => past.slow(),
            },
            requests: BTreeMap::new(),
            total: Sides::default(),
        }
    }

    /// The votes of each group. Proxies learn of a new split at different times, so each split has
    /// its own votes.
    fn votes(&self, metric: Metric, groups: &[Group], excused: f64) -> Vec<Vec<Vote>> {
        let mut all = Vec::new();
        for proxies in self.requests.values() {
            for group in groups {
                all.push(votes_excusing(metric, &group.requests(proxies), excused));
            }
        }
        all
    }
}

#[cfg(test)]
mod tests;
