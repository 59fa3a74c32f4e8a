//! Measures the load of one service. Each target gives a *need*: the total usage, divided by the
//! target for one task.

use crate::analysis::checks::{Sample, Source as _, TaskMetrics, TaskWindow, Track, Window};
use crate::analysis::judge::CELL;
use crate::analysis::request_counts::{RequestOutcome, ServiceCounts};
use crate::id::{NodeId, RevisionNumber, TaskId};
use crate::leader_view::LeaderView;
use crate::objects::node::Node;
use crate::objects::service::Service;
use crate::objects::task::Task;
use crate::spec::{Autoscale, ContainerMetric, READ_EVERY, ScaleMetric};
use crate::time::ClusterTime;
use crate::traffic::has_weight;
use std::collections::BTreeMap;
use std::time::Duration;
use strum::IntoEnumIterator as _;

/// The age at which a report no longer counts.
pub(super) const STALE: Duration = Duration::from_secs(30);
/// The fraction of its CPU limit at which a task is throttled, so that its usage hides the real
/// demand.
const SATURATED: f64 = 0.95;

/// The load of a service at one moment.
#[derive(Clone, Debug, Default)]
pub(super) struct Load {
    /// The highest need among the targets that are reported every two seconds.
    pub(super) instant: Need,
    /// The same for those that are already averages over ten seconds.
    pub(super) averaged: Need,
    /// Absent without a memory target, or without readings.
    pub(super) memory: Option<MemoryUsage>,
    /// What is unknown, if anything. The real need may then be higher.
    pub(super) missing: Option<String>,
}

impl Load {
    pub(super) fn need(&self) -> f64 {
        self.instant.tasks.max(self.averaged.tasks)
    }

    pub(super) fn reason(&self) -> String {
        let mut parts = vec![self.instant.reason.clone(), self.averaged.reason.clone()];
        parts.retain(|part| !part.is_empty());
        if let Some(memory) = self.memory {
            parts.push(format!("memory {:.0}%", memory.used * 100.0));
        }
        parts.join(", ")
    }
}

/// How many tasks it takes to meet a target.
#[derive(Clone, Debug, Default)]
pub(super) struct Need {
    pub(super) tasks: f64,
    /// The measurement behind it, as in `CPU 85%`. Empty if there is none.
    reason: String,
}

impl Need {
    fn raise_to(&mut self, tasks: f64, reason: String) {
        if tasks >= self.tasks {
            *self = Self { tasks, reason };
        }
    }
}

/// The memory usage of the tasks that get traffic.
#[derive(Clone, Copy, Debug)]
pub(super) struct MemoryUsage {
    /// Their mean usage, as a fraction of the limit.
    pub(super) used: f64,
    pub(super) ready_tasks: f64,
}

/// The latest reports about one service.
#[derive(Clone, Debug, Default)]
pub(super) struct Meter {
    tasks: BTreeMap<TaskId, Reading>,
    proxies: BTreeMap<NodeId, Flow>,
    scraped: TaskWindow,
    pub(super) response: Option<MetricResponse>,
}

/// The latest response of the server that `autoscale.metric` names.
#[derive(Clone, Debug)]
pub(super) struct MetricResponse {
    pub(super) at: ClusterTime,
    pub(super) sample: Sample,
}

/// What a task used in the ten seconds before `at`. CPU and memory are fractions of what the target
/// refers to.
#[derive(Clone, Copy, Debug)]
struct Reading {
    at: ClusterTime,
    cpu: f64,
    memory: f64,
}

/// What one proxy has last reported.
#[derive(Clone, Copy, Debug, Default)]
struct Flow {
    at: ClusterTime,
    /// Requests per second that arrived. Finished requests would stop rising just when the service
    /// is overloaded.
    arrivals: f64,
    open: f64,
}

/// A task that gets traffic.
struct ReadyTask {
    since: ClusterTime,
    reading: Option<Reading>,
}

/// The tasks that get traffic: by revision during a traffic split, and otherwise as one group.
type Groups = BTreeMap<Option<RevisionNumber>, Vec<ReadyTask>>;

impl Meter {
    pub(super) fn add_requests(&mut self, node: NodeId, counts: &ServiceCounts, now: ClusterTime) {
        let mut finished = 0.0;
        let mut open = 0.0;
        for task in &counts.tasks {
            finished +=
                RequestOutcome::iter().map(|outcome| task.counts.of(outcome) as f64).sum::<f64>();
            open += f64::from(task.in_flight);
        }

        let flow = self.proxies.entry(node).or_default();
        let seconds = counts.span.max(CELL / 2).as_secs_f64();

        // The report about a large service comes in several messages.
        let is_new_report = now.since(flow.at) > CELL / 20;
        if is_new_report {
            // Requests that were open at the last report have already counted as arrivals.
            *flow = Flow { at: now, arrivals: -flow.open / seconds, open: 0.0 };
        }
        flow.arrivals += (finished + open) / seconds;
        flow.open += open;
    }

    pub(super) fn add_task_metrics(
        &mut self,
        view: LeaderView<'_>,
        service: &Service,
        metrics: &TaskMetrics,
    ) {
        let Some(task) = view.state.task(metrics.task).filter(|task| !task.slot.is_run()) else {
            return;
        };

        let has_custom_metric =
            service.spec.autoscale.as_ref().is_some_and(|targets| targets.metric.is_some());
        let is_too_soon = |last_read| view.now.since(last_read) < CELL;
        if has_custom_metric
            && !self.scraped.last_read(Track::Stable, task.id).is_some_and(is_too_soon)
        {
            self.scraped.add(Track::Stable, metrics.clone(), view.now, STALE);
        }

        if let Some(reading) = Reading::of(view, service, task, metrics) {
            self.tasks.insert(task.id, reading);
        }
    }

    /// The current load. `silent` is a node whose proxy doesn't report.
    pub(super) fn load(
        &mut self,
        view: LeaderView<'_>,
        service: &Service,
        targets: &Autoscale,
        silent: Option<&Node>,
    ) -> Load {
        let now = view.now;
        self.tasks.retain(|_, reading| now.since(reading.at) <= STALE);
        // Expire a flow after two missed reports, because a proxy leaves out services that have had
        // no requests.
        self.proxies.retain(|_, flow| now.since(flow.at) < CELL * 5 / 2);

        let mut load = Load::default();
        self.measure_requests(&mut load, targets, silent);

        let groups = self.groups(view, service);
        if targets.cpu.is_some() || targets.memory.is_some() {
            measure_usage(&mut load, view, service, targets, &groups);
        }

        if let Some(metric) = &targets.metric {
            match self.metric(metric, now) {
                Ok(value) => {
                    let tasks = value / metric.per_task.value();
                    load.averaged.raise_to(tasks, format!("metric {value:.1}"));
                }
                Err(why) => load.missing = Some(format!("autoscale.metric: {why}")),
            }
        }

        if groups.is_empty() {
            load.missing = Some("no task is ready".to_owned());
        }
        load
    }

    /// Adds the request rate and the number of open requests to `load`.
    fn measure_requests(&self, load: &mut Load, targets: &Autoscale, silent: Option<&Node>) {
        // An empty sum is negative zero, which would print as `-0`.
        let arrivals = self.proxies.values().map(|flow| flow.arrivals.max(0.0)).sum::<f64>().abs();
        let open = self.proxies.values().map(|flow| flow.open).sum::<f64>().abs();

        for (target, total, unit) in [
            (targets.requests, arrivals, "requests/s"),
            (targets.concurrency, open, "open requests"),
        ] {
            let Some(target) = target else { continue };
            load.instant.raise_to(total / target.value(), format!("{total:.0} {unit}"));
            load.missing =
                silent.map(|node| format!("{} doesn't report its requests", node.facts.hostname));
        }
    }

    /// The value of a custom metric, or why it has none.
    fn metric(&self, metric: &ScaleMetric, now: ClusterTime) -> Result<f64, String> {
        let window = Window { until: now, length: STALE };
        let sample = if metric.source.is_server() {
            let fresh = self.response.as_ref().filter(|response| window.contains(response.at));
            fresh.map(|response| response.sample.clone())
        } else {
            Some(self.scraped.measure(&metric.query, Track::Stable, window))
        };

        match sample {
            Some(Sample::Value(value)) => Ok(value),
            Some(Sample::NoData(why) | Sample::Error(why)) => Err(why),
            Some(Sample::Share { .. } | Sample::Latency { .. } | Sample::Quantile { .. }) => {
                Err("a quantile doesn't fall in proportion to the number of tasks".to_owned())
            }
            None => Err("the server hasn't responded".to_owned()),
        }
    }

    fn groups(&self, view: LeaderView<'_>, service: &Service) -> Groups {
        let weights = &service.split.weights;
        let tasks = view.state.tasks_of(service.id);

        let mut groups = Groups::new();
        for task in tasks.filter(|task| task.is_routable() && has_weight(weights, task.revision)) {
            let Some(since) = view.observed.ready_since(task.id) else { continue };
            let key = (!weights.is_empty()).then_some(task.revision);
            let reading = self.tasks.get(&task.id).copied();
            groups.entry(key).or_default().push(ReadyTask { since, reading });
        }
        groups
    }
}

impl Reading {
    /// Extracts CPU and memory from a task's metrics. `None` if either is missing or invalid.
    fn of(
        view: LeaderView<'_>,
        service: &Service,
        task: &Task,
        metrics: &TaskMetrics,
    ) -> Option<Self> {
        let value = |metric: ContainerMetric| {
            let (_, value) =
                metrics.values.iter().find(|(series, _)| series.name == metric.to_string())?;
            (value.is_finite() && *value >= 0.0).then_some(*value)
        };

        // Without a limit, a node reports the fraction of all its cores.
        let resources = service.revisions.get(&task.revision)?.template.resources;
        let cores = f64::from(view.state.node(task.node)?.facts.cpu.0);
        let reserved = resources.cpu_reserved();
        let scale =
            if resources.cpus.is_some() { 1.0 } else { cores / f64::from(reserved.0.max(1)) };

        let cpu = value(ContainerMetric::Cpu)? * scale;
        let memory = value(ContainerMetric::Memory)?;
        Some(Self { at: view.now, cpu, memory })
    }
}

/// Adds CPU and memory to `load`.
fn measure_usage(
    load: &mut Load,
    view: LeaderView<'_>,
    service: &Service,
    targets: &Autoscale,
    groups: &Groups,
) {
    let now = view.now;
    let warm_up = view.state.timings().autoscale;
    let is_unreported = |task: &ReadyTask| task.reading.is_none() && now.since(task.since) > STALE;

    let mut total_need = 0.0;
    let mut warm_need = 0.0;
    let mut warm_weight = 0.0;
    let mut max_weight = 0.0;
    let mut shown_cpu = 0.0;
    for (revision, tasks) in groups {
        let usage = GroupUsage::of(tasks, now, warm_up);
        if usage.is_none() || tasks.iter().any(is_unreported) {
            load.missing = Some("not every task's usage is known".to_owned());
        }
        let Some(usage) = usage else { continue };

        let need = usage.cpu_need(service, targets);
        let weight = revision.and_then(|revision| service.split.weight_of(revision));
        let weight = weight.map_or(1.0, |weight| f64::from(weight.per_mille()) / 1000.0);
        total_need += need;
        if usage.is_warm {
            warm_need += need;
            warm_weight += weight;
        }

        // The group with the most traffic represents the service.
        if weight > max_weight {
            max_weight = weight;
            shown_cpu = usage.cpu;
            if targets.memory.is_some() {
                load.memory =
                    Some(MemoryUsage { used: usage.memory, ready_tasks: tasks.len() as f64 });
            }
        }
    }

    // Cap the need by what the warm tasks would use for all of the traffic, so that a warm-up
    // doesn't add tasks.
    let need =
        if warm_weight > 0.0 { f64::min(total_need, warm_need / warm_weight) } else { total_need };
    if targets.cpu.is_some() && max_weight > 0.0 {
        load.averaged.raise_to(need, format!("CPU {:.0}%", shown_cpu * 100.0));
    }
}

/// The mean usage of the tasks that share one traffic weight.
struct GroupUsage {
    cpu: f64,
    memory: f64,
    /// How many tasks shared the load while the readings were taken. One that joined midway counts
    /// in part.
    active_tasks: f64,
    /// Whether the readings are from tasks that have warmed up.
    is_warm: bool,
}

impl GroupUsage {
    /// `None` if no task has a reading.
    fn of(tasks: &[ReadyTask], now: ClusterTime, warm_up: Duration) -> Option<Self> {
        // Young tasks are left out unless there are no others, because a JIT compiler or a cold
        // cache would look like load.
        let warm = tasks.iter().filter(|task| now.since(task.since) >= warm_up);
        let mut readings: Vec<Reading> = warm.filter_map(|task| task.reading).collect();
        let is_warm = !readings.is_empty();
        if !is_warm {
            readings = tasks.iter().filter_map(|task| task.reading).collect();
        }
        if readings.is_empty() {
            return None;
        }

        // The readings must be multiplied by the tasks that shared the load back then, or every
        // step would overshoot.
        let age = mean(readings.iter().map(|reading| now.since(reading.at).as_secs_f64()));
        let overlap = |task: &ReadyTask| {
            let ready_for = now.since(task.since).as_secs_f64() - age;
            (ready_for / READ_EVERY.as_secs_f64()).clamp(0.0, 1.0)
        };

        Some(Self {
            cpu: mean(readings.iter().map(|reading| reading.cpu)),
            memory: mean(readings.iter().map(|reading| reading.memory)),
            active_tasks: tasks.iter().map(overlap).sum(),
            is_warm,
        })
    }

    /// How many tasks would bring the CPU usage to its target. Throttled tasks are at least
    /// doubled.
    fn cpu_need(&self, service: &Service, targets: &Autoscale) -> f64 {
        let is_throttled = self.cpu >= SATURATED && service.spec.template.resources.cpus.is_some();
        let ratio = targets.cpu.map_or(0.0, |target| self.cpu * 100.0 / f64::from(target));
        let factor = if is_throttled { ratio.max(2.0) } else { ratio };
        self.active_tasks * factor
    }
}

/// The arithmetic mean, or 0 without values.
pub(super) fn mean(values: impl Iterator<Item = f64>) -> f64 {
    let (sum, count) = values.fold((0.0, 0.0), |(sum, count), value| (sum + value, count + 1.0));
    sum / f64::max(count, 1.0)
}
