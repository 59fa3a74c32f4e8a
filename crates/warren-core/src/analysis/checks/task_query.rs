//! The metrics that nodes must collect from their tasks.

use super::rule::Rule;
use super::series::{TaskMetrics, is_built_in};
use crate::analysis::promql::Expression;
use crate::spec::{MetricCheck, MetricSource, ScrapeTarget, ServiceName, ServiceSpec};
use std::collections::{BTreeMap, BTreeSet};

/// The values that nodes read from the tasks of one service.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct TaskQuery {
    /// The service.
    pub service: ServiceName,
    /// Whether the runtime is asked for the use of CPU and memory.
    pub container: bool,
    /// Whether the use of GPUs is measured.
    pub gpu: bool,
    /// The endpoints to scrape.
    pub scrapes: Vec<Scrape>,
}

/// A metrics endpoint of the tasks, and the series that are needed from it.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Scrape {
    /// The endpoint.
    pub target: ScrapeTarget,
    /// The names of the series. Some may not exist, because this is simply every identifier in the
    /// queries.
    pub names: BTreeSet<String>,
}

impl TaskQuery {
    /// What `rules` need from the tasks of a service. `None` if they need nothing.
    #[must_use]
    pub fn of(service: &ServiceSpec, rules: &[Rule]) -> Option<Self> {
        let rules = rules.iter().filter(|rule| rule.is_measured(service));
        let scales_on_usage = false;
        Self::of_checks(service, rules.map(|rule| &rule.check), scales_on_usage)
    }

    /// Like [`Self::of`], plus what the service's autoscaler needs.
    #[must_use]
    pub fn with_autoscaling(service: &ServiceSpec, rules: &[Rule]) -> Option<Self> {
        let targets = service.autoscale.as_ref();
        let scales_on_usage =
            targets.is_some_and(|targets| targets.cpu.is_some() || targets.memory.is_some());
        let scale_check = service.scale_check();
        let rules = rules.iter().filter(|rule| rule.is_measured(service));
        Self::of_checks(service, rules.map(|rule| &rule.check).chain(&scale_check), scales_on_usage)
    }

    fn of_checks<'c>(
        service: &ServiceSpec,
        checks: impl Iterator<Item = &'c MetricCheck>,
        scales_on_usage: bool,
    ) -> Option<Self> {
        let mut container = scales_on_usage;
        let mut gpu = false;
        let mut scrapes: BTreeMap<String, Scrape> = BTreeMap::new();
        for check in checks {
            match &check.source {
                MetricSource::Container => container = true,
                MetricSource::Gpu => gpu = true,
                MetricSource::Scrape(target) => {
                    let target = service.scrape_target(target);
                    let new = || Scrape { target: target.clone(), names: BTreeSet::new() };
                    let scrape = scrapes.entry(target.to_string()).or_insert_with(new);
                    scrape.names.extend(identifiers(&check.query));
                }
                MetricSource::Proxy | MetricSource::Prometheus(_) | MetricSource::Webhook(_) => {}
            }
        }

        let scrapes: Vec<Scrape> = scrapes.into_values().collect();
        let needs_any = container || gpu || !scrapes.is_empty();
        needs_any.then(|| Self { service: service.name.clone(), container, gpu, scrapes })
    }
}

/// Catches misspelt metric names by checking that a task serves all those that `rules` read there.
///
/// # Errors
/// The first metric that it does not serve, or why the node could not read it.
pub fn check_names(rules: &[Rule], reported: &TaskMetrics) -> Result<(), String> {
    let is_served = |name: &str| reported.values.iter().any(|(series, _)| series.name == name);
    for Rule { check, .. } in rules {
        let MetricSource::Scrape(target) = &check.source else { continue };
        let expression = Expression::parse(&check.query)?;
        if let Some(missing) = expression.names().into_iter().find(|name| !is_served(name)) {
            if !reported.problems.scrape.is_empty() {
                return Err(reported.problems.scrape.clone());
            }
            return Err(format!(
                "{}: the tasks have no metric {missing} at {target}. Check the name. If it appears later, let the \
                 program report 0 from its start",
                check.name
            ));
        }
    }
    Ok(())
}

/// The identifiers in a query that could be metric names. This runs far more often than a
/// measurement, so the query is not parsed.
fn identifiers(query: &str) -> impl Iterator<Item = String> {
    let is_part = |c: char| c.is_ascii_alphanumeric() || c == '_' || c == ':';
    let identifiers = query.split(move |c: char| !is_part(c));
    let identifiers = identifiers.filter(|word| word.starts_with(|c: char| !c.is_ascii_digit()));
    identifiers.filter(|word| !is_built_in(word)).map(str::to_owned)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::analysis::checks::{Series, SourceProblems, rules};
    use crate::id::TaskId;
    use crate::spec::{MetricName, MetricSettings, StepAnalysis};

    #[test]
    fn the_names_of_metrics_are_among_the_words_of_a_query() {
        let query = "histogram_quantile(0.95, rate(ttft_seconds_bucket{model=\"a\", kind=\"memory\"})) / up";
        let found: BTreeSet<_> = identifiers(query).collect();
        assert!(
            ["ttft_seconds_bucket", "up"].iter().all(|name| found.contains(*name)),
            "{found:?}"
        );
        assert!(!found.contains("95") && !found.contains(""));
        assert!(!found.contains("memory"), "a task must not replace what Warren measures");
    }

    #[test]
    fn a_misspelt_metric_is_found_in_one_reading() {
        let rules = |query: &str| {
            let name = MetricName::parse("finished").unwrap();
            let source = MetricSource::Scrape(ScrapeTarget::default());
            let checks = vec![MetricCheck::new(name, source, query.to_owned())];
            rules(&MetricSettings { checks, ..MetricSettings::default() }, &StepAnalysis::On)
        };
        let series = Series { name: "jobs_total".to_owned(), ..Series::default() };
        let values = vec![(series, f64::NAN)];
        let read = TaskMetrics { task: TaskId(1), values, problems: SourceProblems::default() };
        assert_eq!(check_names(&rules("sum(rate(jobs_total))"), &read), Ok(()));
        let refused = check_names(&rules("sum(rate(jobs_totl))"), &read).unwrap_err();
        assert!(
            refused.starts_with("finished: the tasks have no metric jobs_totl at "),
            "{refused}"
        );
        let scrape = "no answer".to_owned();
        let problems = SourceProblems { scrape, ..SourceProblems::default() };
        let read = TaskMetrics { problems, ..read };
        assert_eq!(check_names(&rules("jobs_totl"), &read), Err("no answer".to_owned()));
        assert_eq!(check_names(&rules("jobs_total"), &read), Ok(()), "another metric is missing");
    }
}
