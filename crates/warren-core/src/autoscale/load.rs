//! Measures the load of one service. Each target gives a *need*: the total usage, divided by the target for one task.

use crate::analysis::checks::{Sample, Source as _, TaskMetrics, TaskWindow, Track, Window};
use crate::analysis::judge::CELL;
use crate::analysis::request_counts::{RequestOutcome, ServiceCounts};
use crate::id::{NodeId, RevisionNumber, TaskId};
use crate::leader_view::LeaderView;
use crate::objects::node::Node;
use crate::objects::service::Service;
use crate::spec::{Autoscale, ContainerMetric, READ_EVERY, ScaleMetric};
use crate::time::ClusterTime;
use crate::traffic::has_weight;
use std::collections::BTreeMap;
use std::time::Duration;
use strum::IntoEnumIterator as _;

/// The age at which a report no longer counts.
pub(super) const STALE: Duration = Duration::from_secs(30);
/// The fraction of its CPU limit at which a task is throttled, so that its usage hides the real demand.
const SATURATED: f64 = 0.95;

/// The load of a service at one moment. Needs are in tasks, and come with their figures in words.
#[derive(Clone, Debug, Default)]
pub(super) struct Load {
    /// The highest need among the targets that are reported every two seconds.
    pub(super) instant: (f64, String),
    /// The same for those that are already averages over ten seconds.
    pub(super) averaged: (f64, String),
    /// The mean memory usage as a fraction of the limit, and the number of tasks that get traffic.
    pub(super) memory: Option<(f64, f64)>,
    /// What is unknown, if anything. The real need may then be higher.
    pub(super) missing: Option<String>,
}

impl Load {
    pub(super) fn need(&self) -> f64 {
        self.instant.0.max(self.averaged.0)
    }

    pub(super) fn reason(&self) -> String {
        let memory = self.memory.map(|(used, _)| format!("memory {:.0}%", used * 100.0));
        let parts = [Some(&self.instant.1), Some(&self.averaged.1), memory.as_ref()];
        let parts = parts.into_iter().flatten().filter(|part| !part.is_empty());
        parts.cloned().collect::<Vec<_>>().join(", ")
    }
}

fn raise(highest: &mut (f64, String), need: f64, reason: String) {
    if need >= highest.0 {
        *highest = (need, reason);
    }
}

/// The latest reports about one service.
#[derive(Clone, Debug, Default)]
pub(super) struct Meter {
    tasks: BTreeMap<TaskId, Reading>,
    proxies: BTreeMap<NodeId, Flow>,
    scraped: TaskWindow,
    pub(super) response: Option<(ClusterTime, Sample)>,
}

/// What a task used in the ten seconds before `at`. CPU and memory are fractions of what the target refers to.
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
    /// Requests per second that arrived. Finished requests would stop rising just when the service is overloaded.
    arrivals: f64,
    open: f64,
}

/// The ready tasks that share one traffic weight, each with how long it has been ready.
type Group = Vec<(ClusterTime, Option<Reading>)>;

impl Meter {
    pub(super) fn count(&mut self, node: NodeId, counts: &ServiceCounts, now: ClusterTime) {
        let (mut finished, mut open) = (0.0, 0.0);
        for task in &counts.tasks {
            finished +=
                RequestOutcome::iter().map(|outcome| task.counts.of(outcome) as f64).sum::<f64>();
            open += f64::from(task.in_flight);
        }
        let (flow, span) = (self.proxies.entry(node).or_default(), counts.span.max(CELL / 2));
        // The report about a large service comes in several messages.
        if now.since(flow.at) > CELL / 20 {
            *flow = Flow { at: now, arrivals: -flow.open / span.as_secs_f64(), open: 0.0 };
        }
        flow.arrivals += (finished + open) / span.as_secs_f64();
        flow.open += open;
    }

    pub(super) fn read(&mut self, view: LeaderView<'_>, service: &Service, read: &TaskMetrics) {
        let Some(task) = view.state.task(read.task).filter(|task| !task.slot.is_run()) else {
            return;
        };
        let is_flood = |at| view.now.since(at) < CELL;
        if service.spec.autoscale.as_ref().is_some_and(|targets| targets.metric.is_some())
            && !self.scraped.last_read(Track::Stable, task.id).is_some_and(is_flood)
        {
            self.scraped.add(Track::Stable, read.clone(), view.now, STALE);
        }
        let value = |metric: ContainerMetric| {
            let (_, value) = read.values.iter().find(|(it, _)| it.name == metric.to_string())?;
            Some(*value).filter(|value| value.is_finite() && *value >= 0.0)
        };
        let reading = || {
            let resources = service.revisions.get(&task.revision)?.template.resources;
            // Without a limit, a node reports the fraction of all its cores.
            let cores = f64::from(view.state.node(task.node)?.facts.cpu.0);
            let reserved = resources.cpu_reserved();
            let scale =
                if resources.cpus.is_some() { 1.0 } else { cores / f64::from(reserved.0.max(1)) };
            let cpu = value(ContainerMetric::Cpu)? * scale;
            Some(Reading { at: view.now, cpu, memory: value(ContainerMetric::Memory)? })
        };
        self.tasks.extend(reading().map(|reading| (task.id, reading)));
    }

    /// The current load. `silent` is a node whose proxy doesn't report.
    pub(super) fn load(
        &mut self,
        view: LeaderView<'_>,
        service: &Service,
        targets: &Autoscale,
        silent: Option<&Node>,
    ) -> Load {
        let (now, mut load) = (view.now, Load::default());
        self.tasks.retain(|_, reading| now.since(reading.at) <= STALE);
        // A proxy leaves out the services that have had no requests.
        self.proxies.retain(|_, flow| now.since(flow.at) < CELL * 5 / 2);
        let arrivals = self.proxies.values().map(|flow| flow.arrivals.max(0.0)).sum::<f64>().abs();
        let open = self.proxies.values().map(|flow| flow.open).sum::<f64>().abs();
        for (target, total, unit) in [
            (targets.requests, arrivals, "requests/s"),
            (targets.concurrency, open, "open requests"),
        ] {
            let Some(target) = target else { continue };
            raise(&mut load.instant, total / target.value(), format!("{total:.0} {unit}"));
            load.missing =
                silent.map(|node| format!("{} doesn't report its requests", node.facts.hostname));
        }
        let groups = self.groups(view, service);
        if targets.cpu.is_some() || targets.memory.is_some() {
            add_usage(&mut load, view, service, targets, &groups);
        }
        if let Some(metric) = &targets.metric {
            match self.metric(metric, now) {
                Ok(value) => {
                    raise(
                        &mut load.averaged,
                        value / metric.per_task.value(),
                        format!("metric {value:.1}"),
                    );
                }
                Err(why) => load.missing = Some(format!("autoscale.metric: {why}")),
            }
        }
        if groups.is_empty() {
            load.missing = Some("no task is ready".to_owned());
        }
        load
    }

    fn metric(&self, metric: &ScaleMetric, now: ClusterTime) -> Result<f64, String> {
        let window = Window { until: now, length: STALE };
        let sample = match metric.source.is_server() {
            true => self.response.clone().filter(|(at, _)| window.contains(*at)).map(|(_, it)| it),
            false => Some(self.scraped.measure(&metric.query, Track::Stable, window)),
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

    /// The tasks that get traffic: by revision during a traffic split, and otherwise as one group.
    fn groups(
        &self,
        view: LeaderView<'_>,
        service: &Service,
    ) -> BTreeMap<Option<RevisionNumber>, Group> {
        let (weights, mut groups) = (&service.split.weights, BTreeMap::<_, Group>::new());
        let tasks = view.state.tasks_of(service.id);
        for task in tasks.filter(|task| task.serves() && has_weight(weights, task.revision)) {
            let Some(since) = view.observed.ready_since(task.id) else { continue };
            let key = (!weights.is_empty()).then_some(task.revision);
            groups.entry(key).or_default().push((since, self.tasks.get(&task.id).copied()));
        }
        groups
    }
}

/// Adds CPU and memory. Young tasks are left out unless there are no others, because a JIT compiler or a cold cache
/// would look like load.
fn add_usage(
    load: &mut Load,
    view: LeaderView<'_>,
    service: &Service,
    targets: &Autoscale,
    groups: &BTreeMap<Option<RevisionNumber>, Group>,
) {
    let (now, warm_up) = (view.now, view.state.timings().autoscale);
    let (mut total, mut warm_total, mut warm_weight, mut heaviest) = (0.0, 0.0, 0.0, (0.0, 0.0));
    for (revision, tasks) in groups {
        let readings =
            |age| tasks.iter().filter(move |it| now.since(it.0) >= age).filter_map(|it| it.1);
        let is_warm = readings(warm_up).next().is_some();
        let readings: Vec<_> = readings(if is_warm { warm_up } else { Duration::ZERO }).collect();
        let is_unheard =
            |(since, reading): &(_, Option<_>)| reading.is_none() && now.since(*since) > STALE;
        if readings.is_empty() || tasks.iter().any(is_unheard) {
            load.missing = Some("not every task's usage is known".to_owned());
        }
        if readings.is_empty() {
            continue;
        }
        let mean = |of: &dyn Fn(&Reading) -> f64| {
            readings.iter().map(of).sum::<f64>() / readings.len() as f64
        };
        let (cpu, age) = (mean(&|it| it.cpu), mean(&|it| now.since(it.at).as_secs_f64()));
        // The readings must be multiplied by the tasks that shared the load back then, or every step would overshoot.
        let part = |since| {
            ((now.since(since).as_secs_f64() - age) / READ_EVERY.as_secs_f64()).clamp(0.0, 1.0)
        };
        let count: f64 = tasks.iter().map(|(since, _)| part(*since)).sum();
        let is_throttled = cpu >= SATURATED && service.spec.template.resources.cpus.is_some();
        let ratio = targets.cpu.map_or(0.0, |target| cpu * 100.0 / f64::from(target));
        let need = count * if is_throttled { ratio.max(2.0) } else { ratio };
        let weight = revision.and_then(|it| service.split.weight_of(it));
        let weight = weight.map_or(1.0, |weight| f64::from(weight.per_mille()) / 1000.0);
        total += need;
        if is_warm {
            (warm_total, warm_weight) = (warm_total + need, warm_weight + weight);
        }
        if weight > heaviest.0 {
            heaviest = (weight, cpu);
            load.memory = targets.memory.map(|_| (mean(&|it| it.memory), tasks.len() as f64));
        }
    }
    // While a new revision warms up, the old one shows what all of the traffic costs.
    let need = if warm_weight > 0.0 { total.min(warm_total / warm_weight) } else { total };
    if targets.cpu.is_some() && heaviest.0 > 0.0 {
        raise(&mut load.averaged, need, format!("CPU {:.0}%", heaviest.1 * 100.0));
    }
}
