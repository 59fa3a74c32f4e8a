//! The sources `container`, `gpu` and `scrape`: the values that nodes read from their tasks.

use super::sample::{Sample, Track};
use super::series::{SERIES_MAX, TaskMetrics, TaskValues, is_built_in};
use super::source::{Source, Window};
use crate::analysis::promql::Expression;
use crate::id::TaskId;
use crate::spec::ContainerMetric;
use crate::time::ClusterTime;
use std::collections::BTreeMap;
use std::time::Duration;

/// The maximum number of tasks per revision whose values the leader remembers. More would not
/// change an average.
pub(crate) const TASKS_MAX: usize = 20;

/// The values of the tasks of both revisions over the last few minutes.
#[derive(Clone, Debug, Default)]
pub struct TaskWindow {
    tasks: BTreeMap<(Track, TaskId), TaskValues>,
}

impl TaskWindow {
    /// Adds what a node has read, at `now`. Values older than `retention` are dropped.
    pub fn add(
        &mut self,
        track: Track,
        reported: TaskMetrics,
        now: ClusterTime,
        retention: Duration,
    ) {
        let is_new = !self.tasks.contains_key(&(track, reported.task));
        if is_new {
            self.tasks.retain(|_, values| now.since(values.read_at) <= retention);
            if self.tasks.keys().filter(|(other, _)| *other == track).count() >= TASKS_MAX {
                return;
            }
        }

        let stored = self.tasks.entry((track, reported.task)).or_default();
        stored.read_at = now;
        stored.problems = reported.problems;
        for (series, value) in reported.values {
            if stored.series.len() < SERIES_MAX || stored.series.contains_key(&series) {
                stored.series.entry(series).or_default().push_back((now, value));
            }
        }

        stored.series.retain(|_, values| {
            // One older value stays, because a counter may have risen since then.
            while values.get(1).is_some_and(|(at, _)| now.since(*at) > retention) {
                values.pop_front();
            }
            values.back().is_some_and(|(at, _)| now.since(*at) <= retention)
        });
    }

    /// When a task was last read. `None` if nothing is known about it here.
    #[must_use]
    pub fn last_read(&self, track: Track, task: TaskId) -> Option<ClusterTime> {
        self.tasks.get(&(track, task)).map(|values| values.read_at)
    }

    /// Whether there are values of a task.
    #[must_use]
    pub fn has_values(&self, track: Track, task: TaskId) -> bool {
        self.tasks.get(&(track, task)).is_some_and(|values| !values.series.is_empty())
    }

    /// The number of series of all tasks.
    #[must_use]
    pub fn series(&self) -> usize {
        self.tasks.values().map(|values| values.series.len()).sum()
    }

    /// The tasks of a revision, with their values.
    pub fn tasks(&self, track: Track) -> impl Iterator<Item = &TaskValues> {
        self.tasks.iter().filter(move |((of, _), _)| *of == track).map(|(_, values)| values)
    }

    /// Why the tasks of a revision have no values for a query.
    #[must_use]
    pub fn missing(&self, query: &str, track: Track, window: Window) -> Sample {
        let reported = self.tasks(track).filter(|values| window.contains(values.read_at));
        let mut problems = reported.map(|values| values.problems.of(query));
        match problems.find(|problem| !problem.is_empty()) {
            Some(problem) => Sample::Error(problem.to_owned()),
            None => Sample::NoData("no task has reported it".to_owned()),
        }
    }

    /// Measures a query for the metrics that tasks serve.
    fn evaluate(&self, query: &str, track: Track, window: Window) -> Sample {
        let expression = match Expression::parse(query) {
            Ok(expression) => expression,
            Err(why) => return Sample::Error(why),
        };

        let tasks: Vec<_> = self.tasks(track).collect();
        let sample = expression.evaluate(&tasks, window);
        if let (Sample::NoData(_), Sample::Error(problem)) =
            (&sample, self.missing(query, track, window))
        {
            return Sample::Error(problem);
        }
        sample
    }
}

impl Source for TaskWindow {
    /// Measures an [`Expression`], or a built-in metric: the average of all tasks over the window,
    /// or the total increase for counters.
    fn measure(&self, query: &str, track: Track, window: Window) -> Sample {
        if !is_built_in(query) {
            return self.evaluate(query, track, window);
        }

        let is_counter = match query.parse::<ContainerMetric>() {
            Ok(ContainerMetric::Restarts | ContainerMetric::OomKills) => true,
            Ok(ContainerMetric::Cpu | ContainerMetric::Memory) | Err(_) => false,
        };
        if is_counter {
            let increases = self.tasks(track).filter_map(|task| task.increase(query, window));
            return match increases.reduce(|total, increase| total + increase) {
                Some(total) => Sample::of(total),
                None => self.missing(query, track, window),
            };
        }

        let mut averages = Vec::new();
        for (_, values) in self.tasks(track).flat_map(|task| task.named(query, window)) {
            if !values.is_empty() {
                let sum: f64 = values.iter().map(|(_, value)| value).sum();
                averages.push(sum / values.len() as f64);
            }
        }
        if averages.is_empty() {
            return self.missing(query, track, window);
        }
        Sample::of(averages.iter().sum::<f64>() / averages.len() as f64)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::analysis::checks::{Series, SourceProblems, Verdict, assess};
    use crate::spec::{Bound, Limits, Measuring, MetricLimits};

    const MINUTE: Duration = Duration::from_secs(60);

    fn at(seconds: u64) -> ClusterTime {
        ClusterTime::from_ms(seconds * 1_000)
    }

    /// Adds the values that a task has had at these seconds.
    fn add(window: &mut TaskWindow, track: Track, task: u64, name: &str, values: &[(u64, f64)]) {
        for (seconds, value) in values {
            let series = Series { name: name.to_owned(), ..Series::default() };
            let (values, problems) = (vec![(series, *value)], SourceProblems::default());
            let read = TaskMetrics { task: TaskId(task), values, problems };
            window.add(track, read, at(*seconds), MINUTE);
        }
    }

    #[test]
    fn counter_reports_its_increase_within_the_window() {
        let kills = |values: &[(u64, f64)]| {
            let mut window = TaskWindow::default();
            add(&mut window, Track::Canary, 1, "oom_kills", values);
            let until = at(values.last().unwrap().0);
            window.measure("oom_kills", Track::Canary, Window { until, length: MINUTE })
        };
        assert_eq!(kills(&[(10, 5.0), (20, 5.0)]), Sample::Value(0.0), "they happened before");
        assert_eq!(kills(&[(10, 5.0), (20, 7.0)]), Sample::Value(2.0));
        let between = [(10, 0.0), (55, 0.0), (65, 1.0), (75, 1.0), (120, 1.0)];
        assert_eq!(kills(&between), Sample::Value(1.0), "the last value before the window counts");
        assert_eq!(kills(&[(10, 3.0), (20, 1.0)]), Sample::Value(1.0), "the counter was reset");
    }

    #[test]
    fn a_metric_without_values_has_the_problem_of_its_own_source() {
        let queries = ["memory", "gpu_use", "sum(rate(tokens))"];
        for broken in queries {
            let why = |query: &str| if query == broken { "no answer" } else { "" };
            let [container, gpu, scrape] = queries.map(|query| why(query).to_owned());
            let problems = SourceProblems { container, gpu, scrape };
            let read = TaskMetrics { task: TaskId(1), values: Vec::new(), problems };
            let mut window = TaskWindow::default();
            window.add(Track::Canary, read, at(10), MINUTE);
            for query in queries {
                let last = Window { until: at(12), length: MINUTE };
                let sample = window.measure(query, Track::Canary, last);
                let expected = query == broken;
                let found = sample == Sample::Error("no answer".to_owned());
                assert_eq!(found, expected, "{query} without the source of {broken}: {sample:?}");
            }
        }
    }

    // req: C8, C12, C21
    #[test]
    fn cpu_and_memory_support_absolute_and_relative_thresholds() {
        let mut window = TaskWindow::default();
        for (name, stable, canary) in [("cpu", 0.5, 0.7), ("memory", 0.6, 0.66)] {
            for task in [1, 2] {
                add(&mut window, Track::Stable, task, name, &[(10, stable)]);
                add(&mut window, Track::Canary, task + 2, name, &[(10, canary)]);
            }
        }
        let verdict = |query: &str, bound: Bound, limit: &str| {
            let critical = Limits::from([(bound, limit.parse().unwrap())]);
            let limits = MetricLimits { critical, warning: Limits::new() };
            let sample =
                |track| window.measure(query, track, Window { until: at(12), length: MINUTE });
            let (canary, stable) = (sample(Track::Canary), sample(Track::Stable));
            assess(&limits, &Measuring::default(), &canary, Some(&stable)).verdict
        };
        assert_eq!(verdict("cpu", Bound::Max, "80%"), Verdict::Pass);
        assert_eq!(verdict("memory", Bound::Max, "65%"), Verdict::Fail);
        assert_eq!(verdict("cpu", Bound::RatioMax, "1.2"), Verdict::Fail);
        assert_eq!(verdict("memory", Bound::RatioMax, "1.2"), Verdict::Pass);
        assert_eq!(verdict("memory", Bound::DeltaMax, "5pp"), Verdict::Fail);
    }
}
