//! Measures the metrics of all rollouts. It lives in the leader's memory, and keeps the values of the last few minutes.
//! The results are part of the state.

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
use std::sync::Arc;
use std::time::Duration;
use strum::IntoEnumIterator as _;

/// The retry intervals for a failing source: at first, and once the metric counts as errored. Each measurement is a log
/// entry, and a source can be broken for hours.
const RETRY: (Duration, Duration) = (Duration::from_secs(10), Duration::from_secs(60));
/// Nodes read each task every 10 s, but a compromised one could flood the leader. Reports that follow the previous one
/// sooner than this are dropped.
const APART_MIN: Duration = Duration::from_secs(2);
/// The maximum number of series across all rollouts. Each takes about 500 bytes of the leader's memory, and a thousand
/// rollouts with five metrics have a tenth as many.
const SERIES_ALL_MAX: usize = 500_000;

/// What sources have reported about each rollout.
#[derive(Clone, Debug, Default)]
pub(crate) struct Measurer {
    memories: BTreeMap<RolloutId, Memory>,
    /// The series of all tasks, as of the last measurement.
    series: usize,
}

#[derive(Clone, Debug, Default)]
struct Memory {
    requests: RequestWindow,
    tasks: TaskWindow,
    /// How often tasks were restarted in place. Nodes report that with the status of each task, so it needs no query.
    restarts: TaskWindow,
    /// When the restarts were last added.
    restarts_at: ClusterTime,
    /// Each server's responses, keyed by the text of its source.
    responses: BTreeMap<String, MetricResponses>,
}

impl Measurer {
    /// Adds what a proxy has counted since its last report.
    pub(crate) fn count(
        &mut self,
        view: LeaderView<'_>,
        service: &Service,
        counts: &ServiceCounts,
    ) {
        let Some(live) = service.measured() else { return };
        let longest = longest(live, |source| *source == MetricSource::Proxy);
        if longest.is_zero() {
            return;
        }
        let memory = self.memories.entry(live.id).or_default();
        for counted in &counts.tasks {
            if let Some(track) = track_of(view.state, live, counted.task) {
                memory.requests.add(track, &counted.counts, view.now, longest);
            }
        }
    }

    /// Adds what a node has read from one of its tasks. A task that is not ready does not count: applications often use
    /// far more resources while they start.
    pub(crate) fn read(&mut self, view: LeaderView<'_>, service: &Service, mut read: TaskMetrics) {
        let LeaderView { state, observed, now } = view;
        let Some(live) = service.measured().filter(|_| observed.is_ready(read.task)) else {
            return;
        };
        let Some(track) = track_of(state, live, read.task) else { return };
        let memory = self.memories.entry(live.id).or_default();
        let last = memory.tasks.last_read(track, read.task);
        if last.is_some_and(|last| now.since(last) < APART_MIN) {
            return;
        }
        if self.series >= SERIES_ALL_MAX && !memory.tasks.has_values(track, read.task) {
            read.values.clear();
            let why = "the tasks of all rollouts together have too many series".to_owned();
            let (container, gpu, scrape) = (why.clone(), why.clone(), why);
            read.problems = SourceProblems { container, gpu, scrape };
        }
        memory.tasks.add(track, read, now, longest(live, |source| !source.is_server()));
    }

    /// Adds a server's response. It's ignored if the rollout or its traffic split has changed since the query, because
    /// it would mix data from before and after the change.
    pub(crate) fn record(&mut self, view: LeaderView<'_>, question: &MetricQuery, sample: Sample) {
        let Some(service) = view.state.service_named(&question.service) else { return };
        let open = self.open_questions(view, service);
        if open.iter().any(|(_, open)| open == question) {
            let memory = self.memories.entry(question.rollout).or_default();
            let responses = memory.responses.entry(question.source.to_string()).or_default();
            responses.add(question, sample, view.now);
        }
    }

    /// The server queries that are due now. Those that have waited longest come first, so that servers that hang can't
    /// starve other metrics.
    pub(crate) fn questions(&self, view: LeaderView<'_>) -> Vec<MetricQuery> {
        let services = view.state.services();
        let mut open: Vec<_> =
            services.flat_map(|service| self.open_questions(view, service)).collect();
        open.sort_by_key(|(last, _)| *last);
        open.into_iter().map(|(_, question)| question).collect()
    }

    /// The same for one service. Each query comes with the time when its metric was last measured.
    fn open_questions(
        &self,
        view: LeaderView<'_>,
        service: &Service,
    ) -> Vec<(Option<ClusterTime>, MetricQuery)> {
        let asks = |live: &&Arc<Rollout>| {
            let mut checks = live.settings.analysis.metrics.checks.iter();
            checks.any(|check| check.source.is_server())
        };
        let Some(live) = service.measured().filter(asks) else { return Vec::new() };
        let memory = self.memories.get(&live.id);
        let mut open = Vec::new();
        for due in due(view, service, live).into_iter().filter(Due::asks) {
            for (track, revision) in [(Track::Canary, Some(live.to)), (Track::Stable, live.from)] {
                let is_answered =
                    memory.is_some_and(|memory| due.is_answered(memory, track, view.now));
                let Some(revision) = revision.filter(|_| !is_answered) else { continue };
                let Rule { check, measuring, .. } = &due.rule;
                let question = MetricQuery {
                    rollout: live.id,
                    service: service.spec.name.clone(),
                    revision,
                    track,
                    weight: live.weight,
                    source: check.source.clone(),
                    query: check.query.clone(),
                    secret: check.secret.clone(),
                    window: measuring.window,
                };
                open.push((due.last, question));
            }
        }
        open
    }

    /// Measures all metrics that are due. Their results count when they are part of the state.
    pub(crate) fn measure(&mut self, view: LeaderView<'_>) -> OrdMap<RolloutId, Measurements> {
        let mut before = std::mem::take(&mut self.memories);
        let mut measured = OrdMap::new();
        for service in view.state.services() {
            let Some(live) = service.measured() else { continue };
            let mut memory = before.remove(&live.id).unwrap_or_default();
            memory.add_restarts(view, service, live);
            let found = memory.measure(view, service, live);
            if !found.is_empty() {
                measured.insert(live.id, Measurements { at: view.now, found });
            }
            self.memories.insert(live.id, memory);
        }
        self.series = self.memories.values().map(|memory| memory.tasks.series()).sum();
        measured
    }
}

impl Memory {
    fn add_restarts(&mut self, view: LeaderView<'_>, service: &Service, live: &Rollout) {
        let LeaderView { state, observed, now } = view;
        if now.since(self.restarts_at) < READ_EVERY {
            return;
        }
        self.restarts_at = now;
        if !live.rules().iter().any(|rule| counts_restarts(&rule.check)) {
            return;
        }
        let longest = longest(live, |source| *source == MetricSource::Container);
        let heard = state.tasks_of(service.id).filter(|task| observed.tasks.contains_key(&task.id));
        for task in heard {
            let Some(track) = track_of(state, live, task.id) else { continue };
            let name = ContainerMetric::Restarts.to_string();
            let restarts = observed.runs.get(&task.id).map_or(0, |run| run.restarts);
            let values = vec![(Series { name, ..Series::default() }, restarts.into())];
            let read = TaskMetrics { task: task.id, values, problems: SourceProblems::default() };
            self.restarts.add(track, read, now, longest);
        }
    }

    fn measure(
        &self,
        view: LeaderView<'_>,
        service: &Service,
        live: &Rollout,
    ) -> BTreeMap<u32, Measurement> {
        let due = due(view, service, live);
        let is_answered =
            |due: &Due| Track::iter().all(|track| due.is_answered(self, track, view.now));
        let is_ready = |due: &Due| !due.asks() || is_answered(due);
        let due: Vec<Due> = due.into_iter().filter(is_ready).collect();
        if due.is_empty() || !has_task(view, service, live, Track::Canary) {
            return BTreeMap::new();
        }
        let share = live.from.and_then(|from| service.split.weight_of(from));
        // While the stable revision has a nonzero traffic weight, a missing value does not count as a good one.
        let has_stable = || has_task(view, service, live, Track::Stable);
        let compares = share.map_or_else(has_stable, |share| share > Weight::ZERO);
        let measure = |due: Due| {
            let Rule { check, measuring, .. } = &due.rule;
            let window = Window { until: view.now, length: measuring.window };
            let sample = |track| self.source(check).measure(&check.query, track, window);
            let stable = compares.then(|| sample(Track::Stable));
            let canary = sample(Track::Canary);
            (due.position, assess(&check.limits, measuring, &canary, stable.as_ref()))
        };
        due.into_iter().map(measure).collect()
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
    fn asks(&self) -> bool {
        self.rule.check.source.is_server()
    }

    /// Whether the server has responded for a revision since the last measurement.
    fn is_answered(&self, memory: &Memory, track: Track, now: ClusterTime) -> bool {
        let MetricCheck { source, query, .. } = &self.rule.check;
        let window = Window { until: now, length: self.rule.measuring.window };
        memory.responses_of(source).is_new(query, track, window, self.last)
    }
}

/// The metrics that have to be measured now. Each window begins after the traffic split has changed, except those of
/// triggers. These watch the new revision as long as it gets requests, whatever its weight.
fn due(view: LeaderView<'_>, service: &Service, live: &Rollout) -> Vec<Due> {
    let LeaderView { observed, now, .. } = view;
    let attempt = live.attempt_at.max(observed.since);
    // A gradual rollback changes the split every minute.
    let split = if live.phase.is_back() { attempt } else { attempt.max(service.split.since) };
    let tallies = live.tallies();
    let due = live.rules().into_iter().zip(0_u32..).filter_map(|(rule, position)| {
        let tally = tallies.and_then(|tallies| tallies.metrics.get(position as usize));
        let last = tally.filter(|tally| tally.last.is_some());
        let wait = |tally: &Tally| {
            let interval = rule.measuring.interval;
            match (tally.blind_since, tally.is_errored()) {
                (None, _) => interval,
                (Some(_), false) => interval.min(RETRY.0),
                (Some(_), true) => interval.min(RETRY.1),
            }
        };
        let is_due = last.is_none_or(|tally| now.since(tally.at) >= wait(tally));
        let begun = if rule.trigger.is_some() { attempt } else { split };
        let has_window = now.since(begun) >= rule.measuring.window;
        let last = last.map(|tally| tally.at);
        let is_due = is_due && has_window && rule.is_measured(&service.spec);
        is_due.then_some(Due { position, rule, last })
    });
    due.collect()
}

/// The longest window of the rollout's metrics from some sources. Zero if there are none.
fn longest(live: &Rollout, is_meant: impl Fn(&MetricSource) -> bool) -> Duration {
    live.settings.analysis.metrics.longest_window(is_meant)
}

/// The revision that the values of a task are about. `None` if they do not count.
fn track_of(state: &State, live: &Rollout, task: TaskId) -> Option<Track> {
    let task = state.task(task)?;
    if task.revision == live.to {
        return Some(Track::Canary);
    }
    let is_fresh = task.created >= live.started;
    let counts = is_fresh || live.settings.analysis.metrics.baseline == Baseline::Stable;
    (counts && Some(task.revision) == live.from).then_some(Track::Stable)
}

/// Whether a revision has a task that is ready.
fn has_task(view: LeaderView<'_>, service: &Service, live: &Rollout, track: Track) -> bool {
    let mut tasks = view.state.tasks_of(service.id);
    tasks.any(|task| {
        let is_ready = task.serves() && view.observed.is_ready(task.id);
        is_ready && track_of(view.state, live, task.id) == Some(track)
    })
}

#[cfg(test)]
mod tests;
