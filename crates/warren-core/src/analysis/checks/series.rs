//! The time series that nodes read from one task.

use super::source::Window;
use crate::id::TaskId;
use crate::spec::{ContainerMetric, GpuMetric};
use crate::time::ClusterTime;
use std::collections::{BTreeMap, VecDeque};
use strum::VariantNames as _;

/// The maximum number of series per task. A histogram has a dozen, and a query reads a few of them.
pub const SERIES_MAX: usize = 200;

/// Whether Warren itself measures a metric of this name. Tasks cannot report it.
pub(crate) fn is_built_in(name: &str) -> bool {
    ContainerMetric::VARIANTS.contains(&name) || GpuMetric::VARIANTS.contains(&name)
}

/// How much a counter increased from one value to the next. A lower value means a counter reset,
/// because its process restarted.
pub(crate) fn increase(before: f64, now: f64) -> f64 {
    if now < before { now } else { now - before }
}

/// One value that a task reports under a name and labels, as in Prometheus.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug, Default)]
pub struct Series {
    /// The name.
    pub name: String,
    /// The labels.
    pub labels: BTreeMap<String, String>,
}

/// The values that a node has read from one of its tasks.
#[derive(Clone, PartialEq, Debug)]
pub struct TaskMetrics {
    /// The task.
    pub task: TaskId,
    /// The values, at most [`SERIES_MAX`]. Some can be NaN or infinite.
    pub values: Vec<(Series, f64)>,
    /// Why some values are missing.
    pub problems: SourceProblems,
}

/// Why values of a task are missing, with one message for each source. A message is empty if
/// nothing is missing.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct SourceProblems {
    /// The problem of `container`.
    pub container: String,
    /// The problem of `gpu`.
    pub gpu: String,
    /// The problem of `scrape`.
    pub scrape: String,
}

impl SourceProblems {
    /// The problem of the source that measures `query`.
    pub(super) fn of(&self, query: &str) -> &str {
        if ContainerMetric::VARIANTS.contains(&query) {
            &self.container
        } else if GpuMetric::VARIANTS.contains(&query) {
            &self.gpu
        } else {
            &self.scrape
        }
    }
}

/// The values of one task, oldest first.
#[derive(Clone, Debug, Default)]
pub struct TaskValues {
    pub(super) series: BTreeMap<Series, VecDeque<(ClusterTime, f64)>>,
    /// When the node last read the task.
    pub(super) read_at: ClusterTime,
    /// Why values were missing then.
    pub(super) problems: SourceProblems,
}

impl TaskValues {
    /// The series with this name, and their values in the window.
    pub fn named<'a>(
        &'a self,
        name: &'a str,
        window: Window,
    ) -> impl Iterator<Item = (&'a Series, Vec<(ClusterTime, f64)>)> {
        let series = self.series.iter().filter(move |(series, _)| series.name == name);
        series.map(move |(series, values)| {
            let values = values.iter().copied().filter(|(at, _)| window.contains(*at));
            (series, values.collect::<Vec<_>>())
        })
    }

    /// How much the counters with this name have risen in the window. `None` if they have no value
    /// there.
    pub(super) fn increase(&self, name: &str, window: Window) -> Option<f64> {
        let series = self.series.iter().filter(|(series, _)| series.name == name);
        let increases = series.filter_map(|(_, values)| {
            let (newest, _) = values.back()?;
            if !window.contains(*newest) {
                return None;
            }
            let pairs = values.iter().zip(values.iter().skip(1));
            let pairs = pairs.filter(|(_, (at, _))| window.contains(*at));
            Some(pairs.map(|((_, before), (_, now))| increase(*before, *now)).sum::<f64>())
        });
        increases.reduce(|all, increase| all + increase)
    }
}
