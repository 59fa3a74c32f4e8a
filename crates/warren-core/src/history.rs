//! The week of history that each node records, and how the leader adds it up (ADR-060).
//!
//! It's a round-robin database, as in RRDtool: each [`Period`] has a fixed number of steps, and
//! every measurement goes into the current step of all three. None of it is in the replicated
//! state.

use crate::analysis::request_counts::Histogram;
use crate::spec::{AppName, ServiceName};
use crate::time::{WallTime, millis};
use crate::units::{Bytes, MilliCpu};
use std::collections::BTreeMap;
use std::time::Duration;

/// The subject under which a node records its whole machine.
pub const MACHINE: &str = "";

/// The subject under which nodes record a service. It includes the app, because the name may later
/// belong to a service of another app, whose token mustn't see this one's past.
#[must_use]
pub fn subject(app: Option<&AppName>, service: &ServiceName) -> String {
    format!("{}/{service}", app.map_or("", AppName::as_str))
}

/// How far a history goes back.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Period {
    /// An hour, by the minute.
    Hour,
    /// A day, in steps of ten minutes.
    Day,
    /// Seven days, by the hour.
    Week,
}

impl Period {
    /// All of them.
    pub const ALL: [Self; 3] = [Self::Hour, Self::Day, Self::Week];

    /// Its length.
    #[must_use]
    pub const fn span(self) -> Duration {
        match self {
            Self::Hour => Duration::from_hours(1),
            Self::Day => Duration::from_hours(24),
            Self::Week => Duration::from_hours(7 * 24),
        }
    }

    /// The length of its steps. They start at multiples of that since the Unix epoch, so all nodes
    /// have the same ones.
    #[must_use]
    pub const fn step(self) -> Duration {
        match self {
            Self::Hour => Duration::from_mins(1),
            Self::Day => Duration::from_mins(10),
            Self::Week => Duration::from_hours(1),
        }
    }

    /// The start of the step that contains `time`.
    #[must_use]
    pub fn step_at(self, time: WallTime) -> WallTime {
        WallTime(time.0 - time.0 % millis(self.step()))
    }

    /// The start of its oldest step, if it ends `now`.
    #[must_use]
    pub fn first_step(self, now: WallTime) -> WallTime {
        self.step_at(WallTime(now.0.saturating_sub(millis(self.span()))))
    }

    /// The starts of all its steps, oldest first. The last one contains `now`.
    pub fn steps(self, now: WallTime) -> impl Iterator<Item = WallTime> {
        let next = move |start: &WallTime| Some(start.after(self.step()));
        let all = std::iter::successors(Some(self.first_step(now)), next);
        all.take_while(move |start| *start <= now)
    }
}

/// What one node has recorded about one subject in one step. Sums saturate, because a node can
/// claim anything.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Cell {
    /// How much of the step the node's proxy has reported on.
    pub counted: Duration,
    /// The requests that the proxy has forwarded or refused. A retry counts again.
    pub requests: u64,
    /// Those that failed.
    pub errors: u64,
    /// Their time to first byte.
    pub latency: Histogram,
    /// How often the node has sampled usage. For a service, only the samples count in which tasks
    /// could be measured.
    pub samples: u32,
    /// The sum of the CPU samples, in millicores. Absent if none was known.
    pub cpu_sum: Option<u64>,
    /// The highest memory sample. A mean would hide the peak before an OOM kill.
    pub memory_peak: Option<Bytes>,
    /// How full the machine's fullest disk was at most, in thousandths.
    pub disk_peak: Option<u32>,
    /// The tasks' crashes and OOM kills.
    pub faults: Faults,
    /// When the first of those happened.
    pub first_fault: Option<WallTime>,
    /// When Warren last started on the machine.
    pub started: Option<WallTime>,
}

/// How often tasks have died.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Faults {
    /// Abnormal exits, whatever their cause.
    pub crashes: u32,
    /// Processes that were OOM-killed. A task may survive that.
    pub oom_kills: u32,
}

impl Faults {
    /// Adds the counts of `other`.
    pub const fn add(&mut self, other: Self) {
        self.crashes = self.crashes.saturating_add(other.crashes);
        self.oom_kills = self.oom_kills.saturating_add(other.oom_kills);
    }

    /// What has happened since the counts were `before`.
    #[must_use]
    pub const fn since(self, before: Self) -> Self {
        Self {
            crashes: self.crashes.saturating_sub(before.crashes),
            oom_kills: self.oom_kills.saturating_sub(before.oom_kills),
        }
    }
}

impl Cell {
    /// Whether the node has measured both requests and usage in the step.
    #[must_use]
    pub const fn is_complete(&self) -> bool {
        self.samples > 0 && !self.counted.is_zero()
    }

    /// Adds what the same node has recorded later in the step.
    pub fn merge(&mut self, later: &Self) {
        self.counted = self.counted.saturating_add(later.counted);
        self.requests = self.requests.saturating_add(later.requests);
        self.errors = self.errors.saturating_add(later.errors);
        self.latency.merge(&later.latency);

        self.samples = self.samples.saturating_add(later.samples);
        self.cpu_sum = sum_known(self.cpu_sum, later.cpu_sum);
        self.memory_peak = self.memory_peak.max(later.memory_peak);
        self.disk_peak = self.disk_peak.max(later.disk_peak);

        self.faults.add(later.faults);
        self.first_fault = self.first_fault.or(later.first_fault);
        self.started = later.started.or(self.started);
    }
}

/// One node's cells of one subject, by the start of their step. It has one for each step since it
/// first ran, even if the subject had nothing there. That of a step in which it wasn't recording is
/// empty.
pub type Cells = BTreeMap<WallTime, Cell>;

/// One step of a subject, across all nodes. What's absent is unknown.
#[derive(Clone, PartialEq, Debug, Default)]
pub struct Point {
    /// The start of the step.
    pub start: WallTime,
    /// The request rate.
    pub requests_per_second: Option<f64>,
    /// The share of the requests that failed, from 0 to 1.
    pub error_share: Option<f64>,
    /// The 95th percentile of their time to first byte.
    pub p95: Option<Duration>,
    /// The longest one. Only that shows a single request that hung.
    pub slowest: Option<Duration>,
    /// The mean CPU use.
    pub cpu: Option<MilliCpu>,
    /// The sum of each node's peak memory use.
    pub memory: Option<Bytes>,
    /// See [`Cell::disk_peak`].
    pub disk_per_mille: Option<u32>,
    /// Whether a node's part is missing, so that the sums may be too low.
    pub is_partial: bool,
}

/// Adds up the cells of `nodes` for each step of the period. `None` stands for a node that hasn't
/// responded.
#[must_use]
pub fn combine(period: Period, now: WallTime, nodes: &[Option<Cells>]) -> Vec<Point> {
    let has_all_nodes = nodes.iter().all(Option::is_some);

    let mut points = Vec::new();
    for start in period.steps(now) {
        let cells = || nodes.iter().flatten().filter_map(|cells| cells.get(&start));
        let mut point = add_up(start, cells());
        point.is_partial = !has_all_nodes || !cells().all(Cell::is_complete);

        // A node that's missing may have had all the requests.
        if point.is_partial && point.error_share.is_none() {
            point.requests_per_second = None;
        }
        points.push(point);
    }
    points
}

fn add_up<'c>(start: WallTime, cells: impl Iterator<Item = &'c Cell>) -> Point {
    let mut total = Cell::default();
    let mut rate = None;
    let mut cpu = None;
    let mut memory = None;
    for cell in cells {
        total.merge(cell);

        // Nodes may have recorded different parts of the step, so add their means.
        if !cell.counted.is_zero() {
            *rate.get_or_insert(0.0) += cell.requests as f64 / cell.counted.as_secs_f64();
        }
        cpu = sum_known(cpu, cell.cpu_sum.and_then(|sum| sum.checked_div(cell.samples.into())));
        memory = sum_known(memory, cell.memory_peak.map(|peak| peak.0));
    }

    let errors = total.errors.min(total.requests);
    Point {
        start,
        requests_per_second: rate,
        error_share: (total.requests > 0).then(|| errors as f64 / total.requests as f64),
        p95: total.latency.quantile(0.95),
        slowest: total.latency.quantile(1.0),
        cpu: cpu.map(|milli| MilliCpu(u32::try_from(milli).unwrap_or(u32::MAX))),
        memory: memory.map(Bytes),
        disk_per_mille: total.disk_peak,
        is_partial: false,
    }
}

/// The sum of those that are known.
fn sum_known(one: Option<u64>, other: Option<u64>) -> Option<u64> {
    one.into_iter().chain(other).reduce(u64::saturating_add)
}

/// The faults of consecutive steps, such as those of a crash loop.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Streak {
    /// When the first one happened.
    pub from: WallTime,
    /// The start of the last step that had one.
    pub last_step: WallTime,
    /// Their numbers.
    pub faults: Faults,
}

/// The faults on all `nodes`, oldest first.
#[must_use]
pub fn streaks(period: Period, nodes: &[Option<Cells>]) -> Vec<Streak> {
    let mut single_steps = Vec::new();
    for (&start, cell) in nodes.iter().flatten().flatten() {
        if let Some(at) = cell.first_fault {
            let from = at.clamp(start, start.after(period.step()));
            single_steps.push(Streak { from, last_step: start, faults: cell.faults });
        }
    }
    single_steps.sort_by_key(|streak| (streak.last_step, streak.from));

    let mut streaks: Vec<Streak> = Vec::new();
    for next in single_steps {
        match streaks.last_mut() {
            Some(open) if next.last_step <= open.last_step.after(period.step()) => {
                open.last_step = next.last_step;
                open.faults.add(next.faults);
            }
            Some(_) | None => streaks.push(next),
        }
    }
    streaks
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    const NOW: WallTime = minute(100_000);

    const fn minute(number: u64) -> WallTime {
        WallTime(number * 60_000)
    }

    fn with_requests(requests: u64) -> Cell {
        Cell { counted: Duration::from_mins(1), samples: 1, requests, ..Cell::default() }
    }

    /// The rates of the four minutes before the current one.
    fn rates(nodes: &[Option<Cells>]) -> Vec<Option<f64>> {
        let points = combine(Period::Hour, NOW, nodes);
        points[56..60].iter().map(|point| point.requests_per_second).collect()
    }

    /// A node's last minutes. It wasn't recording in those without a number.
    fn node(requests: &[Option<u64>]) -> Cells {
        let minutes = (0..100_000).rev().map(minute);
        minutes
            .zip(requests.iter().rev().map(|count| count.map(with_requests).unwrap_or_default()))
            .collect()
    }

    #[test]
    fn missing_data_is_a_gap_and_only_a_complete_step_can_be_zero() {
        let quiet = node(&[Some(0); 4]);
        let busy = node(&[Some(60), None, Some(0), Some(120)]);
        let both = [Some(quiet.clone()), Some(busy.clone())];
        assert_eq!(rates(&both), [Some(1.0), None, Some(0.0), Some(2.0)]);
        assert_eq!(rates(&[Some(busy), None]), [Some(1.0), None, None, Some(2.0)]);

        let returned = node(&[None, None, None, Some(0)]);
        assert_eq!(rates(&[Some(quiet.clone()), Some(returned)]), [None, None, None, Some(0.0)]);
        let newcomer = node(&[Some(0), Some(0)]);
        assert_eq!(rates(&[Some(quiet), Some(newcomer)]), [Some(0.0); 4]);

        let nothing = combine(Period::Week, NOW, &[Some(Cells::new())]);
        assert_eq!(nothing.len(), 169);
        assert!(
            nothing.iter().all(|point| *point == Point { start: point.start, ..Point::default() })
        );
    }

    #[test]
    fn nodes_add_their_mean_cpu_and_their_peak_memory() {
        let sample = |cpu, memory| Cell {
            samples: 1,
            cpu_sum: Some(cpu),
            memory_peak: Some(Bytes(memory)),
            ..Cell::default()
        };
        let mut first = sample(100, 900);
        first.merge(&sample(300, 10));

        let nodes = [first, sample(50, 100)].map(|cell| Some(Cells::from([(NOW, cell)])));
        let point = combine(Period::Hour, NOW, &nodes).pop().unwrap();
        assert_eq!((point.cpu, point.memory), (Some(MilliCpu(250)), Some(Bytes(1_000))));
    }

    #[test]
    fn crash_loop_is_one_streak_even_if_it_changes_nodes() {
        let crashes = |minutes: &[u64]| {
            let faults = Faults { crashes: 2, oom_kills: 1 };
            let cell = |at| Cell { faults, first_fault: Some(minute(at)), ..Cell::default() };
            Some(minutes.iter().map(|at| (minute(*at), cell(*at))).collect())
        };
        let found = streaks(Period::Hour, &[crashes(&[1, 3, 9]), crashes(&[2, 3])]);
        let counts: Vec<_> =
            found.iter().map(|streak| (streak.from, streak.faults.crashes)).collect();
        assert_eq!(counts, [(minute(1), 8), (minute(9), 2)]);
    }

    proptest! {
        #[test]
        fn no_claim_of_a_node_overflows(numbers in any::<[u64; 3]>(), small in any::<u32>()) {
            let cell = Cell {
                counted: Duration::from_millis(numbers[0]),
                requests: numbers[1],
                errors: numbers[2],
                samples: small,
                cpu_sum: Some(numbers[0]),
                memory_peak: Some(Bytes(numbers[1])),
                faults: Faults { crashes: small, oom_kills: small },
                first_fault: Some(WallTime(numbers[2])),
                ..Cell::default()
            };
            let nodes = vec![Some(Cells::from([(NOW, cell)])); 3];
            let point = combine(Period::Hour, NOW, &nodes).pop().unwrap();
            prop_assert!(point.error_share.is_none_or(|share| share <= 1.0));
            prop_assert_eq!(streaks(Period::Hour, &nodes).len(), 1);
        }
    }
}
