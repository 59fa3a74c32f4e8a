//! The contract tests that every metric source passes.

use super::requests::RequestWindow;
use super::responses::{MetricQuery, MetricResponses};
use super::series::{Series, SourceProblems, TaskMetrics};
use super::tasks::TaskWindow;
use super::{Sample, Source, Track, Window};
use crate::analysis::request_counts::{Counts, RequestOutcome};
use crate::id::{RevisionNumber, RolloutId, TaskId};
use crate::spec::{MetricSource, ServiceName};
use crate::time::ClusterTime;
use crate::units::Weight;
use std::time::Duration;

const MINUTE: Duration = Duration::from_secs(60);

/// A source, and a way to feed it a value.
trait Stage: Source + Default {
    /// Queries that find the reported values. Each uses a different source, or is read in a
    /// different way.
    const QUERIES: &'static [&'static str];

    /// Reports that every request failed, or the value 1 for `query`.
    fn report(&mut self, query: &str, track: Track, at: ClusterTime);
}

impl Stage for RequestWindow {
    const QUERIES: &'static [&'static str] = &["error_rate", "latency_p95", "request_rate"];

    fn report(&mut self, _: &str, track: Track, at: ClusterTime) {
        let mut counts = Counts::default();
        counts.add(RequestOutcome::ServerError, 100);
        self.add(track, &counts, at, MINUTE);
    }
}

impl Stage for TaskWindow {
    const QUERIES: &'static [&'static str] = &["memory", "restarts", "gpu_use", "queue_depth"];

    fn report(&mut self, query: &str, track: Track, at: ClusterTime) {
        let series = Series { name: query.to_owned(), ..Series::default() };
        let (task, problems) = (TaskId(track as u64), SourceProblems::default());
        let read = TaskMetrics { task, values: vec![(series, 1.0)], problems };
        self.add(track, read, at, MINUTE);
    }
}

impl Stage for MetricResponses {
    const QUERIES: &'static [&'static str] = &["up"];

    fn report(&mut self, query: &str, track: Track, at: ClusterTime) {
        let question = MetricQuery {
            rollout: RolloutId(1),
            service: ServiceName::parse("web").unwrap(),
            revision: RevisionNumber(1),
            track,
            weight: Weight::ZERO,
            source: MetricSource::Prometheus(None),
            query: query.to_owned(),
            secret: None,
            window: MINUTE,
        };
        self.add(&question, Sample::of(1.0), at);
    }
}

fn check_contract<S: Stage>() {
    for query in S::QUERIES {
        measures::<S>(query);
    }
}

fn measures<S: Stage>(query: &str) {
    let at = |seconds: u64| ClusterTime::from_ms(seconds * 1_000);
    let is_value = |source: &S, track, seconds| {
        let window = Window { until: at(seconds), length: MINUTE };
        match source.measure(query, track, window) {
            Sample::Value(_)
            | Sample::Share { .. }
            | Sample::Latency { .. }
            | Sample::Quantile { .. } => true,
            Sample::NoData(why) => {
                assert!(!why.is_empty(), "{query}: it does not say why");
                false
            }
            Sample::Error(why) => panic!("{query}: {why}"),
        }
    };
    let mut source = S::default();
    assert!(!is_value(&source, Track::Canary, 100), "{query}: nothing was reported");
    source.report(query, Track::Stable, at(100));
    assert!(!is_value(&source, Track::Canary, 100), "{query}: this belongs to the other revision");
    source.report(query, Track::Canary, at(101));
    assert!(is_value(&source, Track::Canary, 102) && is_value(&source, Track::Stable, 102));
    assert!(!is_value(&source, Track::Canary, 300), "{query}: the value is too old");
}

#[test]
fn every_source_passes_the_contract() {
    check_contract::<RequestWindow>();
    check_contract::<TaskWindow>();
    check_contract::<MetricResponses>();
}
