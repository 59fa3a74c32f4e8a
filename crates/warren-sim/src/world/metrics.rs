//! The metrics of simulated tasks. In a model, tasks report all metrics themselves, including those
//! that real ones serve under other names, and those that a server knows.

use super::World;
use std::collections::BTreeMap;
use warren_core::analysis::checks::{Rule, Series, SourceProblems, TaskMetrics, rules};
use warren_core::command::Command;
use warren_core::id::NodeId;
use warren_core::rollout::Rollout;
use warren_core::spec::{Bound, MetricCheck, MetricName, MetricSource, ScrapeTarget, StepAnalysis};

/// Replaces the sources of the metrics in a command by those that a model has.
pub(crate) fn let_tasks_report(command: &mut Command) {
    if let Command::Accepting { command, .. } = command {
        return let_tasks_report(command);
    }

    let checks = if let Command::CreateService { spec, .. } | Command::UpdateService { spec, .. } =
        command
    {
        &mut spec.update.analysis.metrics.checks
    } else if let Command::ChangeAnalysisTemplate { template: Some(template), .. } = command {
        &mut template.checks
    } else {
        return;
    };

    for check in checks {
        if matches!(check.source, MetricSource::Scrape(_)) || check.source.is_server() {
            check.source = MetricSource::Scrape(ScrapeTarget::default());
            check.query = check.name.to_string();
        }
    }
}

impl World {
    /// What nodes read from their tasks for the rollouts that measure them.
    pub(crate) fn read_metrics(&self) -> Vec<(NodeId, TaskMetrics)> {
        let mut readings = Vec::new();
        for service in self.state.services() {
            let Some(rollout) = service.measured_rollout() else { continue };
            let metrics = reported_metrics(rollout);

            let containers = self.containers.iter();
            let ready_containers = containers
                .filter(|(_, container)| container.ready && container.listed.service == service.id);
            for (task, container) in ready_containers {
                let mut values: BTreeMap<Series, f64> = BTreeMap::new();
                for metric in &metrics {
                    let fault = self.metrics.get(&(container.listed.revision, metric.name.clone()));
                    let value = match fault.copied() {
                        None => metric.healthy_value,
                        Some(Some(amount)) => amount.value(),
                        // The fault is that tasks don't report it.
                        Some(None) => continue,
                    };
                    values.insert(metric.series.clone(), value);
                }

                let values = values.into_iter().collect();
                let problems = SourceProblems::default();
                readings.push((container.node, TaskMetrics { task: *task, values, problems }));
            }
        }
        readings
    }
}

/// A metric that tasks report.
struct ReportedMetric {
    name: MetricName,
    series: Series,
    healthy_value: f64,
}

fn reported_metrics(rollout: &Rollout) -> Vec<ReportedMetric> {
    let mut metrics = Vec::new();
    for Rule { check, .. } in rollout.rules() {
        let Some(name) = series_of(&check) else { continue };
        let series = Series { name, ..Series::default() };
        let healthy_value = healthy_value(rollout, &check.name);
        metrics.push(ReportedMetric { name: check.name, series, healthy_value });
    }
    metrics
}

/// The name of the series for a metric. `None` if proxies measure it.
fn series_of(check: &MetricCheck) -> Option<String> {
    match check.source {
        MetricSource::Proxy => None,
        MetricSource::Container | MetricSource::Gpu => Some(check.query.clone()),
        MetricSource::Scrape(_) | MetricSource::Prometheus(_) | MetricSource::Webhook(_) => {
            Some(check.name.to_string())
        }
    }
}

/// A value that passes its thresholds in every step of a rollout. New versions are healthy unless a
/// fault says otherwise.
fn healthy_value(rollout: &Rollout, name: &MetricName) -> f64 {
    let metrics = &rollout.settings.analysis.metrics;
    let steps = rollout.steps.iter().map(|step| &step.analyze).chain([&StepAnalysis::Off]);
    let rules = steps.flat_map(|analyze| rules(metrics, analyze));

    // The tightest thresholds of all steps.
    let mut lower: Option<f64> = None;
    let mut upper: Option<f64> = None;
    for rule in rules.filter(|rule| rule.check.name == *name) {
        let limits = &rule.check.limits;
        for (bound, limit) in limits.critical.iter().chain(&limits.warning) {
            let limit = limit.value();
            match bound {
                Bound::Max => upper = Some(upper.map_or(limit, |upper| upper.min(limit))),
                Bound::Min => lower = Some(lower.map_or(limit, |lower| lower.max(limit))),
                // Both revisions have the same value.
                Bound::RatioMax | Bound::RatioMin | Bound::DeltaMax | Bound::DeltaMin => {}
            }
        }
    }

    match (lower, upper) {
        (Some(lower), Some(upper)) => f64::midpoint(lower, upper),
        (Some(lower), None) => f64::midpoint(lower, lower.max(1.0)),
        (None, Some(upper)) => upper - upper.abs() / 2.0,
        (None, None) => 1.0,
    }
}
