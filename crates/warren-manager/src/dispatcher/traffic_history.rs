//! The traffic of services in the last half hour, for charts. It is in the leader's memory.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;
use warren_core::analysis::live_traffic::Rate;
use warren_core::analysis::request_counts::ServiceCounts;
use warren_core::id::RevisionNumber;
use warren_core::spec::ServiceName;
use warren_core::time::{ClusterTime, millis};
use warren_wire::v1::{TrafficSample, VersionTraffic};

/// The time between two samples. A chart of half an hour then has 180 points.
const SAMPLE_INTERVAL: Duration = Duration::from_secs(10);
/// How long samples are kept. Most rollouts take less.
const RETENTION: Duration = Duration::from_secs(30 * 60);
/// Maximum services with a history, about 5 MB in total.
const SERVICES_MAX: usize = 100;

/// The past traffic of all services whose requests nodes count.
#[derive(Debug, Default)]
pub(crate) struct TrafficHistory(BTreeMap<ServiceName, ServiceHistory>);

#[derive(Debug, Default)]
struct ServiceHistory {
    /// All reports since the last sample. Requests and errors are totals, and `in_flight` is in
    /// request-milliseconds.
    sums: BTreeMap<RevisionNumber, Rate>,
    /// When the last sample was taken.
    sampled: ClusterTime,
    /// When the next report is due. If nodes stop counting, the open sample ends there.
    due: ClusterTime,
    samples: VecDeque<(ClusterTime, Vec<VersionTraffic>)>,
}

impl TrafficHistory {
    /// Adds the counts from a node's proxy, unless too many other services have a history. Counts
    /// without tasks don't start one, because a node could make up services.
    pub(crate) fn add(&mut self, counts: &ServiceCounts, now: ClusterTime) {
        if !self.0.contains_key(&counts.service) {
            self.0.retain(|_, past| now.since(past.sampled) < RETENTION);
            if counts.tasks.is_empty() || self.0.len() >= SERVICES_MAX {
                return;
            }
        }

        let past = self.0.entry(counts.service.clone()).or_default();
        if now.since(past.sampled) >= SAMPLE_INTERVAL {
            past.sample(now);
        }
        past.due = now.after(counts.span);

        for task in &counts.tasks {
            let sum = past.sums.entry(task.revision).or_default();
            sum.requests += task.counts.total() as f64;
            sum.errors += task.counts.errors() as f64;
            sum.in_flight += u64::from(task.in_flight) * millis(counts.span.min(SAMPLE_INTERVAL));
            sum.latency.merge(&task.counts.latency);
        }
    }

    /// The samples of a service, oldest first.
    pub(crate) fn of(&self, service: &ServiceName, now: ClusterTime) -> Vec<TrafficSample> {
        let samples = self.0.get(service).into_iter().flat_map(|past| &past.samples);
        let recent = samples.filter(|(at, _)| now.since(*at) < RETENTION);
        let shown = recent.map(|(at, revisions)| TrafficSample {
            ago_ms: millis(now.since(*at)),
            versions: revisions.clone(),
        });
        shown.collect()
    }
}

impl ServiceHistory {
    fn sample(&mut self, now: ClusterTime) {
        let end = self.due.min(now);
        let span = end.since(std::mem::replace(&mut self.sampled, now));
        self.samples.retain(|(at, _)| now.since(*at) < RETENTION);
        let sums = std::mem::take(&mut self.sums);
        if span.is_zero() {
            return;
        }

        let revisions = sums.into_iter().map(|(revision, sum)| {
            let requests = sum.requests / span.as_secs_f64();
            let errors = sum.errors / span.as_secs_f64();
            let in_flight = sum.in_flight / millis(span);
            revision_traffic(revision, &Rate { requests, errors, in_flight, ..sum })
        });
        self.samples.push_back((end, revisions.collect()));
    }
}

/// One revision's traffic as a message, without its weight.
pub(crate) fn revision_traffic(revision: RevisionNumber, rate: &Rate) -> VersionTraffic {
    let quantile = |share| rate.latency.quantile(share).map(|time| time.as_secs_f64() * 1e3);
    VersionTraffic {
        version: revision.0,
        per_mille: None,
        requests_per_second: rate.requests,
        errors_per_second: rate.errors,
        error_share: rate.error_share(),
        p50_ms: quantile(0.5),
        p95_ms: quantile(0.95),
        p99_ms: quantile(0.99),
        in_flight: rate.in_flight,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use warren_core::analysis::request_counts::{Counts, RequestOutcome, TaskCounts};
    use warren_core::id::TaskId;

    /// A report of this many requests over two seconds.
    fn report(service: &str, requests: u64) -> ServiceCounts {
        let mut counts = Counts::default();
        counts.add(RequestOutcome::Ok, requests);
        let revision = RevisionNumber(1);
        let task = TaskCounts {
            task: TaskId(1),
            revision,
            in_flight: 0,
            counts,
            endpoints: Vec::new(),
            repeats: Counts::default(),
        };
        let service = ServiceName::parse(service).unwrap();
        let span = Duration::from_secs(2);
        ServiceCounts { service, split_epoch: 1, span, tasks: vec![task] }
    }

    fn at(seconds: u64) -> ClusterTime {
        ClusterTime::from_ms((100_000 + seconds) * 1_000)
    }

    #[test]
    fn there_is_a_sample_every_ten_seconds_for_half_an_hour() {
        let mut history = TrafficHistory::default();
        for second in (0..7_200).step_by(2) {
            history.add(&report("web", second), at(second));
        }
        let samples = history.of(&ServiceName::parse("web").unwrap(), at(7_200));
        assert_eq!(samples.len(), 179, "the last one is 10s old");
        let ago: Vec<u64> = samples.iter().map(|sample| sample.ago_ms / 1_000).collect();
        assert!(ago.windows(2).all(|pair| pair[0] == pair[1] + 10), "{ago:?}");
        let last = samples.last().unwrap();
        // Its five reports had 7,180 to 7,188 requests in 2s each.
        assert_eq!((last.ago_ms, last.versions[0].requests_per_second), (10_000, 3_592.0));
    }

    #[test]
    fn every_error_is_in_a_sample_whenever_it_happens() {
        for failing in (0..24).step_by(2) {
            let mut history = TrafficHistory::default();
            // Two nodes count for 24s, and again much later.
            for second in (0..24).step_by(2).chain([600]) {
                let mut counts = report("web", 10);
                history.add(&counts, at(second));
                counts.tasks[0]
                    .counts
                    .add(RequestOutcome::ServerError, u64::from(second == failing));
                history.add(&counts, at(second));
            }
            let samples = history.of(&ServiceName::parse("web").unwrap(), at(600));
            let ago: Vec<u64> = samples.iter().map(|sample| sample.ago_ms / 1_000).collect();
            assert_eq!(ago, [590, 580, 576]);
            let rates = || samples.iter().map(|sample| &sample.versions[0]);
            assert_eq!(rates().filter(|it| it.error_share > 0.0).count(), 1, "at {failing}s");
            assert!(rates().all(|it| (10.0..10.3).contains(&it.requests_per_second)));
        }
    }

    #[test]
    fn old_histories_make_room_for_new_ones() {
        let mut history = TrafficHistory::default();
        for number in 0..=SERVICES_MAX {
            history.add(&report(&format!("s{number}"), 1), at(0));
        }
        let last = ServiceName::parse(&format!("s{SERVICES_MAX}")).unwrap();
        assert!(history.0.len() == SERVICES_MAX && !history.0.contains_key(&last));
        history.add(&report(last.as_str(), 1), at(1_800));
        assert_eq!(history.0.into_keys().collect::<Vec<_>>(), [last]);
    }
}
