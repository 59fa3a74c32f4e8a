//! The metrics that nodes scrape from their tasks. A worker may be compromised and a task can
//! expose anything, so everything is bounded.

use super::{at_most, each, sanitize, text};
use crate::internal;
use prost::Message as _;
use std::collections::BTreeMap;
use warren_core::analysis::checks::{
    SERIES_MAX, Scrape, Series, SourceProblems, TaskMetrics, TaskQuery,
};
use warren_core::id::TaskId;
use warren_core::spec::FieldError;

/// The maximum number of services whose tasks are scraped at the same time, as many as may have a
/// rollout that is analysed.
pub const QUERIES_MAX: usize = 1_000;
/// The maximum length of a series or label name. Real applications' names are about 50 bytes.
const NAME_BYTES_MAX: usize = 200;
/// The maximum length of a label's value. Paths and names of models are shorter.
const VALUE_BYTES_MAX: usize = 500;
/// The maximum number of labels of one series.
const LABELS_MAX: usize = 30;
/// The maximum length of a problem's text, as for other texts from a node.
const PROBLEM_BYTES_MAX: usize = 512;
/// The size budget for one task's series in its message: 1.3 KB for each of 200 series, or about 20
/// usual labels. A message from a node has at most 1 MiB, and the leader keeps all labels in its
/// memory.
const SERIES_BYTES_MAX: usize = 256 * 1024;

/// Converts a node's scrape configuration to its message.
#[must_use]
pub fn render_query(query: &TaskQuery) -> internal::TaskQuery {
    internal::TaskQuery {
        service: query.service.to_string(),
        container: query.container,
        gpu: query.gpu,
        scrapes: render_scrapes(&query.scrapes),
    }
}

/// Converts scrape targets to their messages.
#[must_use]
pub fn render_scrapes(scrapes: &[Scrape]) -> Vec<internal::Scrape> {
    let scrapes = scrapes.iter().map(|scrape| internal::Scrape {
        target: scrape.target.to_string(),
        names: scrape.names.iter().cloned().collect(),
    });
    scrapes.collect()
}

/// Parses a node's scrape configuration.
///
/// # Errors
/// The first invalid field.
pub fn parse_query(query: &internal::TaskQuery) -> Result<TaskQuery, FieldError> {
    Ok(TaskQuery {
        service: text("service", &query.service)?,
        container: query.container,
        gpu: query.gpu,
        scrapes: parse_scrapes(&query.scrapes)?,
    })
}

/// Parses scrape targets.
///
/// # Errors
/// The first invalid field.
pub fn parse_scrapes(scrapes: &[internal::Scrape]) -> Result<Vec<Scrape>, FieldError> {
    each("scrapes", scrapes, |scrape| {
        let target = text("target", &scrape.target)?;
        Ok(Scrape { target, names: scrape.names.iter().cloned().collect() })
    })
}

/// Converts the metrics of a task to their message. A metric is left out if there is no room for
/// all its series, or if the leader would refuse one of them, because a sum of the others would be
/// wrong. The problem then names the metric.
#[must_use]
pub fn render(metrics: &TaskMetrics) -> internal::TaskMetrics {
    let mut by_name: BTreeMap<&str, internal::TaskMetrics> = BTreeMap::new();
    for (series, value) in &metrics.values {
        let name = series.name.clone();
        let labels = series.labels.clone();
        let message = internal::MetricSeries { name, labels, value: *value };
        by_name.entry(&series.name).or_default().series.push(message);
    }

    // Smallest first, so that a metric with many series doesn't crowd out those with a few.
    let mut smallest_first: Vec<_> = by_name.into_iter().collect();
    smallest_first.sort_by_cached_key(|(_, metric)| metric.encoded_len());

    let SourceProblems { container, gpu, scrape } = &metrics.problems;
    let mut problem = sanitize(scrape, PROBLEM_BYTES_MAX);
    let mut kept_series = Vec::new();
    let mut bytes_left = SERIES_BYTES_MAX;
    for (name, metric) in smallest_first {
        let bytes = metric.encoded_len();
        let is_valid =
            metric.series.iter().all(|series| check(&series.name, &series.labels).is_ok());
        let fits = bytes <= bytes_left && kept_series.len() + metric.series.len() <= SERIES_MAX;
        if is_valid && fits {
            bytes_left -= bytes;
            kept_series.extend(metric.series);
        } else if problem.is_empty() {
            problem = sanitize(&too_large(name), PROBLEM_BYTES_MAX);
        }
    }

    internal::TaskMetrics {
        task: metrics.task.0,
        series: kept_series,
        problem,
        container_problem: sanitize(container, PROBLEM_BYTES_MAX),
        gpu_problem: sanitize(gpu, PROBLEM_BYTES_MAX),
    }
}

fn too_large(name: &str) -> String {
    format!(
        "{name} has too many series or too long labels, so it is not measured: let the program report fewer series, for \
         example sums, or shorter labels"
    )
}

/// Parses and checks the metrics of a task.
///
/// # Errors
/// The first field that breaks a rule.
pub fn parse(message: internal::TaskMetrics) -> Result<TaskMetrics, FieldError> {
    at_most("series", message.series.len(), "series of one task", SERIES_MAX)?;
    let values = each("series", message.series, |series| {
        check(&series.name, &series.labels)?;
        Ok((Series { name: series.name, labels: series.labels }, series.value))
    });
    let problems = SourceProblems {
        container: sanitize(&message.container_problem, PROBLEM_BYTES_MAX),
        gpu: sanitize(&message.gpu_problem, PROBLEM_BYTES_MAX),
        scrape: sanitize(&message.problem, PROBLEM_BYTES_MAX),
    };
    Ok(TaskMetrics { task: TaskId(message.task), values: values?, problems })
}

fn check(name: &str, labels: &BTreeMap<String, String>) -> Result<(), FieldError> {
    let is_long = |(name, value): (&String, &String)| {
        name.len() > NAME_BYTES_MAX || value.len() > VALUE_BYTES_MAX
    };
    if name.len() > NAME_BYTES_MAX {
        return Err(FieldError::new("name", "is too long"));
    }
    if labels.len() > LABELS_MAX || labels.iter().any(is_long) {
        return Err(FieldError::new("labels", "are too many or too long"));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::channel::AGENT_BYTES_MAX;
    use proptest::prelude::*;

    fn metrics(count: usize, label: &str, value: f64) -> TaskMetrics {
        let series = |i: usize| Series {
            name: format!("jobs_{i}"),
            labels: [("queue".to_owned(), label.to_owned())].into(),
        };
        let values = (0..count).map(|i| (series(i), value)).collect();
        TaskMetrics { task: TaskId(7), values, problems: SourceProblems::default() }
    }

    #[test]
    fn metrics_round_trip_unless_oversized() {
        let [container, gpu, scrape] = ["no runtime", "no driver", "no page"].map(str::to_owned);
        let problems = SourceProblems { container, gpu, scrape };
        let told = TaskMetrics { problems, ..metrics(3, "mail", f64::INFINITY) };
        assert_eq!(parse(render(&told)), Ok(told));
        let long = metrics(1, &"x".repeat(VALUE_BYTES_MAX + 1), 1.0);
        let left = parse(render(&long)).unwrap();
        assert_eq!(left.values, [], "a node leaves it out");
        assert!(left.problems.scrape.starts_with("jobs_0 has too many series or too long labels"));
        let many = render(&metrics(SERIES_MAX + 1, "mail", 1.0));
        assert_eq!(many.series.len(), SERIES_MAX);
        let series = vec![many.series[0].clone(); SERIES_MAX + 1];
        let refused = parse(internal::TaskMetrics { series, ..many.clone() }).unwrap_err();
        assert_eq!(refused.field, "series");
        let name = "x".repeat(NAME_BYTES_MAX + 1);
        let series = vec![internal::MetricSeries { name, ..Default::default() }];
        let refused = parse(internal::TaskMetrics { series, ..many }).unwrap_err();
        assert_eq!(refused.field, "series[0].name");
    }

    /// This many series of a metric, each with this many labels, whose names and values have this
    /// length.
    fn wide(name: &str, (series, labels, bytes): (usize, usize, usize)) -> Vec<(Series, f64)> {
        let label = |i: usize| (format!("l{i:0bytes$}"), "x".repeat(bytes));
        let series = (0..series).map(|i| {
            let mut labels: BTreeMap<_, _> = (0..labels).map(label).collect();
            labels.insert("series".to_owned(), i.to_string());
            (Series { name: name.to_owned(), labels }, 1.0)
        });
        series.collect()
    }

    #[test]
    fn oversized_metric_is_dropped_entirely() {
        let mut values = wide("a_bucket", (150, 29, 150));
        values.extend(wide("jobs", (50, 2, 20)));
        let read = TaskMetrics { task: TaskId(1), values, problems: SourceProblems::default() };
        let sent = render(&read);
        assert!(sent.encoded_len() < AGENT_BYTES_MAX, "{}", sent.encoded_len());
        assert_eq!(sent.series.len(), 50, "the other metric has room");
        assert!(sent.series.iter().all(|series| series.name == "jobs"));
        assert!(sent.problem.starts_with("a_bucket has too many series"), "{}", sent.problem);
        assert!(sent.problem.contains("report fewer series"), "{}", sent.problem);
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(64))]

        #[test]
        fn any_scrape_result_fits_a_message_the_leader_accepts(
            sizes in prop::collection::vec((1..=200_usize, 0..=30_usize, 1..=210_usize), 1..4),
            problem in 0..10_000_usize,
        ) {
            let metrics = sizes.iter().zip(["a", "b", "c"]);
            let values = metrics.flat_map(|(size, name)| wide(name, *size)).collect();
            let [container, gpu, scrape] = [(); 3].map(|()| "é".repeat(problem));
            let problems = SourceProblems { container, gpu, scrape };
            let read = TaskMetrics { task: TaskId(u64::MAX), values, problems };
            let sent = render(&read);
            prop_assert!(sent.encoded_len() < AGENT_BYTES_MAX / 2);
            prop_assert!(parse(sent).is_ok());
        }
    }

    #[test]
    fn scrape_configuration_round_trips() {
        let scrape = Scrape {
            target: "9100/metrics".parse().unwrap(),
            names: ["jobs_total".to_owned()].into(),
        };
        let service = "web".parse().unwrap();
        let query = TaskQuery { service, container: true, gpu: false, scrapes: vec![scrape] };
        assert_eq!(parse_query(&render_query(&query)), Ok(query));
    }
}
