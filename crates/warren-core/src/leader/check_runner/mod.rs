//! Measures the metrics of all rollouts. It lives in the leader's memory, and keeps the values of
//! the last few minutes. The results are part of the state.

use crate::analysis::checks::{
    Measurement, Measurements, MetricQuery, MetricResponses, RequestWindow, Rule, Sample, Series,
    Source, SourceProblems, Tally, TaskMetrics, TaskWindow, Track, Window, assess,
};
use crate::analysis::request_counts::ServiceCounts;
use crate::id::{RolloutId, TaskId};
use crate::leader_view::LeaderView;
use crate::objects::service::Service;
use crate::rollout::Rollout;
use crate::spec::READ_EVERY;
use crate::spec::{Baseline, ContainerMetric, MetricCheck, MetricSource};
use crate::state::State;
use crate::time::ClusterTime;
use crate::units::Weight;
use imbl::OrdMap;
use std::collections::BTreeMap;
use std::time::Duration;
use strum::IntoEnumIterator as _;

/// The retry intervals for a failing source: at first, and once the metric counts as errored. Each
/// measurement is a log entry, and a source can be broken for hours.
const RETRY_INTERVAL: Duration = Duration::from_secs(10);
const RETRY_INTERVAL_ERRORED: Duration = Duration::from_secs(60);
/// Nodes read each task every 10 s, but a compromised one could flood the leader. Reports that
/// follow the previous one sooner than this are dropped.
const READ_INTERVAL_MIN: Duration = Duration::from_secs(2);
/// The maximum number of series across all rollouts. Each takes about 500 bytes of the leader's
/// memory, and a thousand rollouts with five metrics have a tenth as many.
const SERIES_ALL_MAX: usize = 500_000;

/// What sources have reported about each rollout.
#[derive(Clone, Debug, Default)]
pub(crate) struct Measurer {
    samples: BTreeMap<RolloutId, Samples>,
    /// The series of all tasks, as of the last measurement.
    series: usize,
}

#[derive(Clone, Debug, Default)]
struct Samples {
    requests: RequestWindow,
    tasks: TaskWindow,
    /// How often tasks were restarted in place. Nodes report that with the status of each task, so
    /// it needs no query.
    restarts: TaskWindow,
    /// When the restarts were last added.
    restarts_at: ClusterTime,
    /// Each server's responses, keyed by the text of its source.
    responses: BTreeMap<String, MetricResponses>,
}

/// A query to a metrics server that has no response yet.
struct OpenQuery {
    query: MetricQuery,
    /// When its metric was last measured.
    last_measured: Option<ClusterTime>,
}

impl Measurer {
    /// Adds what a proxy has counted since its last report.
    pub(crate) fn add_requests(
        &mut self,
        view: LeaderView<'_>,
        service: &Service,
        counts: &ServiceCounts,
    ) {
        let Some(rollout) = service.measured_rollout() else { return };
        let longest = longest(rollout, |source| *source == MetricSource::Proxy);
        if longest.is_zero() {
            return;
        }

        let samples = self.samples.entry(rollout.id).or_default();
        for counted in &counts.tasks {
            if let Some(track) = track_of(view.state, rollout, counted.task) {
                samples.requests.add(track, &counted.counts, view.now, longest);
            }
        }
    }

    /// Adds what a node has read from one of its tasks. A task that is not ready does not count:
    /// applications often use far more resources while they start.
    pub(crate) fn add_task_metrics(
        &mut self,
        view: LeaderView<'_>,
        service: &Service,
        mut metrics: TaskMetrics,
    ) {
        let LeaderView { state, observed, now } = view;
        if !observed.is_ready(metrics.task) {
            return;
        }
        let Some(rollout) = service.measured_rollout() else { return };
        let Some(track) = track_of(state, rollout, metrics.task) else { return };

        let samples = self.samples.entry(rollout.id).or_default();
        let last_read = samples.tasks.last_read(track, metrics.task);
        if last_read.is_some_and(|last_read| now.since(last_read) < READ_INTERVAL_MIN) {
            return;
        }

        if self.series >= SERIES_ALL_MAX && !samples.tasks.has_values(track, metrics.task) {
            metrics.values.clear();
            let why = "the tasks of all rollouts together have too many series".to_owned();
            metrics.problems =
                SourceProblems { container: why.clone(), gpu: why.clone(), scrape: why };
        }
        samples.tasks.add(track, metrics, now, longest(rollout, |source| !source.is_server()));
    }

    /// Adds a server's response. It's ignored if the rollout or its traffic split has changed since
    /// the query, because it would mix data from before and after the change.
    pub(crate) fn add_response(
        &mut self,
        view: LeaderView<'_>,
        query: &MetricQuery,
        sample: Sample,
    ) {
        let Some(service) = view.state.service_named(&query.service) else { return };
        let open = self.open_queries(view, service);
        if open.iter().any(|open| open.query == *query) {
            let samples = self.samples.entry(query.rollout).or_default();
            let responses = samples.responses.entry(query.source.to_string()).or_default();
            responses.add(query, sample, view.now);
        }
    }

    /// The server queries that are due now. Those that have waited longest come first, so that
    /// servers that hang can't starve other metrics.
    pub(crate) fn queries(&self, view: LeaderView<'_>) -> Vec<MetricQuery> {
        let services = view.state.services();
        let mut open: Vec<_> =
            services.flat_map(|service| self.open_queries(view, service)).collect();
        open.sort_by_key(|open| open.last_measured);
        open.into_iter().map(|open| open.query).collect()
    }

    /// The queries of one service that are due and have no response yet.
    fn open_queries(&self, view: LeaderView<'_>, service: &Service) -> Vec<OpenQuery> {
        let Some(rollout) = service.measured_rollout() else { return Vec::new() };
        let checks = &rollout.settings.analysis.metrics.checks;
        if !checks.iter().any(|check| check.source.is_server()) {
            return Vec::new();
        }

        let samples = self.samples.get(&rollout.id);
        let mut queries = Vec::new();
        for due in due(view, service, rollout).into_iter().filter(Due::needs_query) {
            for (track, revision) in
                [(Track::Canary, Some(rollout.to)), (Track::Stable, rollout.from)]
            {
                let Some(revision) = revision else { continue };
                if samples.is_some_and(|samples| due.has_response(samples, track, view.now)) {
                    continue;
                }

                let Rule { check, measuring, .. } = &due.rule;
                let query = MetricQuery {
                    rollout: rollout.id,
                    service: service.spec.name.clone(),
                    revision,
                    track,
                    weight: rollout.weight,
                    source: check.source.clone(),
                    query: check.query.clone(),
                    secret: check.secret.clone(),
                    window: measuring.window,
                };
                queries.push(OpenQuery { query, last_measured: due.last });
            }
        }
        queries
    }

    /// Measures all metrics that are due. Their results count when they are part of the state.
    pub(crate) fn measure(&mut self, view: LeaderView<'_>) -> OrdMap<RolloutId, Measurements> {
        let mut before = std::mem::take(&mut self.samples);
        let mut measured = OrdMap::new();
        for service in view.state.services() {
            let Some(rollout) = service.measured_rollout() else { continue };
            let mut samples = before.remove(&rollout.id).unwrap_or_default();
            samples.add_restarts(view, service, rollout);
            let found = samples.measure(view, service, rollout);
            if !found.is_empty() {
                measured.insert(rollout.id, Measurements { at: view.now, found });
            }
            self.samples.insert(rollout.id, samples);
        }
        self.series = self.samples.values().map(|samples| samples.tasks.series()).sum();
        measured
    }
}

impl Samples {
    fn add_restarts(&mut self, view: LeaderView<'_>, service: &Service, rollout: &Rollout) {
        let LeaderView { state, observed, now } = view;
        if now.since(self.restarts_at) < READ_EVERY {
            return;
        }
        self.restarts_at = now;
        if !rollout.rules().iter().any(|rule| counts_restarts(&rule.check)) {
            return;
        }

        let longest = longest(rollout, |source| *source == MetricSource::Container);
        let heard = state.tasks_of(service.id).filter(|task| observed.tasks.contains_key(&task.id));
        for task in heard {
            let Some(track) = track_of(state, rollout, task.id) else { continue };
            let name = ContainerMetric::Restarts.to_string();
            let restarts = observed.tasks.get(&task.id).map_or(0, |heard| heard.exits.total());
            let values = vec![(Series { name, ..Series::default() }, restarts.into())];
            let read = TaskMetrics { task: task.id, values, problems: SourceProblems::default() };
            self.restarts.add(track, read, now, longest);
        }
    }

    fn measure(
        &self,
        view: LeaderView<'_>,
        service: &Service,
        rollout: &Rollout,
    ) -> BTreeMap<u32, Measurement> {
        // A metric from a server has to wait for the responses about both revisions.
        let mut due_rules = due(view, service, rollout);
        due_rules.retain(|due| {
            !due.needs_query() || Track::iter().all(|track| due.has_response(self, track, view.now))
        });
        if due_rules.is_empty() || !has_task(view, service, rollout, Track::Canary) {
            return BTreeMap::new();
        }

        // While the stable revision has a nonzero traffic weight, a missing value does not count as
        // a good one.
        let has_control = match rollout.from.and_then(|from| service.split.weight_of(from)) {
            Some(weight) => weight > Weight::ZERO,
            None => has_task(view, service, rollout, Track::Stable),
        };

        let mut measurements = BTreeMap::new();
        for due in due_rules {
            let Rule { check, measuring, .. } = &due.rule;
            let window = Window { until: view.now, length: measuring.window };
            let sample = |track| self.source(check).measure(&check.query, track, window);
            let stable = has_control.then(|| sample(Track::Stable));
            let canary = sample(Track::Canary);
            let measurement = assess(&check.limits, measuring, &canary, stable.as_ref());
            measurements.insert(due.position, measurement);
        }
        measurements
    }

    fn source(&self, check: &MetricCheck) -> &dyn Source {
        match &check.source {
            MetricSource::Proxy => &self.requests,
            MetricSource::Container if counts_restarts(check) => &self.restarts,
            MetricSource::Container | MetricSource::Gpu | MetricSource::Scrape(_) => &self.tasks,
            MetricSource::Prometheus(_) | MetricSource::Webhook(_) => {
                self.responses_of(&check.source)
            }
        }
    }

    fn responses_of(&self, server: &MetricSource) -> &MetricResponses {
        static NONE: MetricResponses = MetricResponses::new();
        self.responses.get(&server.to_string()).unwrap_or(&NONE)
    }
}

fn counts_restarts(check: &MetricCheck) -> bool {
    check.source == MetricSource::Container && check.query.parse() == Ok(ContainerMetric::Restarts)
}

/// A metric that has to be measured now.
struct Due {
    /// Its position in the rules.
    position: u32,
    rule: Rule,
    /// When it was last measured.
    last: Option<ClusterTime>,
}

impl Due {
    /// Whether the leader queries a server for it.
    fn needs_query(&self) -> bool {
        self.rule.check.source.is_server()
    }

    /// Whether the server has responded for a revision since the last measurement.
    fn has_response(&self, samples: &Samples, track: Track, now: ClusterTime) -> bool {
        let MetricCheck { source, query, .. } = &self.rule.check;
        let window = Window { until: now, length: self.rule.measuring.window };
        samples.responses_of(source).is_new(query, track, window, self.last)
    }
}

/// The metrics that have to be measured now. Each window begins after the traffic split has
/// changed, except those of triggers. These watch the new revision as long as it gets requests,
/// whatever its weight.
fn due(view: LeaderView<'_>, service: &Service, rollout: &Rollout) -> Vec<Due> {
    let LeaderView { observed, now, .. } = view;
    let mut attempt = rollout.attempt_at.max(observed.since);
    // No window may include a fault of the infrastructure. A rollback doesn't record when that has
    // ended.
    if rollout.infrastructure_disturbance().is_some() && !rollout.phase.is_back() {
        attempt = attempt.max(rollout.undisturbed_since(now));
    }

    // A gradual rollback changes the split every minute.
    let split = if rollout.phase.is_back() { attempt } else { attempt.max(service.split.since) };
    let tallies = rollout.tallies();

    let mut due = Vec::new();
    for (rule, position) in rollout.rules().into_iter().zip(0_u32..) {
        let tally = tallies.and_then(|tallies| tallies.metrics.get(position as usize));
        let last = tally.filter(|tally| tally.last.is_some());
        let is_due = last.is_none_or(|tally| now.since(tally.at) >= interval(&rule, tally));

        let begun = if rule.trigger.is_some() { attempt } else { split };
        let has_window = now.since(begun) >= rule.measuring.window;
        if is_due && has_window && rule.is_measured(&service.spec) {
            due.push(Due { position, rule, last: last.map(|tally| tally.at) });
        }
    }
    due
}

/// The time between two measurements of a metric. A failing source is retried sooner.
fn interval(rule: &Rule, tally: &Tally) -> Duration {
    let interval = rule.measuring.interval;
    match (tally.blind_since, tally.is_errored()) {
        (None, _) => interval,
        (Some(_), false) => interval.min(RETRY_INTERVAL),
        (Some(_), true) => interval.min(RETRY_INTERVAL_ERRORED),
    }
}

/// The longest window of the rollout's metrics from some sources. Zero if there are none.
fn longest(rollout: &Rollout, includes: impl Fn(&MetricSource) -> bool) -> Duration {
    rollout.settings.analysis.metrics.longest_window(includes)
}

/// The revision that the values of a task are about. `None` if they do not count.
fn track_of(state: &State, rollout: &Rollout, task: TaskId) -> Option<Track> {
    let task = state.task(task)?;
    if task.revision == rollout.to {
        return Some(Track::Canary);
    }
    let is_fresh = task.created >= rollout.started;
    let counts = is_fresh || rollout.settings.analysis.metrics.baseline == Baseline::Stable;
    (counts && Some(task.revision) == rollout.from).then_some(Track::Stable)
}

/// Whether a revision has a task that is ready.
fn has_task(view: LeaderView<'_>, service: &Service, rollout: &Rollout, track: Track) -> bool {
    let mut tasks = view.state.tasks_of(service.id);
    tasks.any(|task| {
        let is_ready = task.is_routable() && view.observed.is_ready(task.id);
        is_ready && track_of(view.state, rollout, task.id) == Some(track)
    })
}

#[cfg(test)]
mod tests;
