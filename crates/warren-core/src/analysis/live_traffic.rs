//! The live traffic of one service, aggregated from what the proxies of all nodes report every few
//! seconds.

use crate::analysis::request_counts::{Histogram, ServiceCounts};
use crate::id::{NodeId, RevisionNumber};
use crate::time::ClusterTime;
use std::collections::BTreeMap;
use std::time::Duration;

/// The window over which latencies are collected. A 99th percentile needs more requests than a
/// service may get between two reports.
const LATENCY_SPAN: Duration = Duration::from_secs(10);

/// What the proxies last reported about one service.
#[derive(Clone, Debug, Default)]
pub struct LiveTraffic {
    nodes: BTreeMap<NodeId, NodeTraffic>,
    /// The latencies of the current span, and those of the one before.
    latencies: [BTreeMap<RevisionNumber, Histogram>; 2],
    /// When the current span began.
    since: ClusterTime,
    /// The requests per second that each node forwarded in the preceding half hour.
    past: BTreeMap<NodeId, f64>,
}

/// The last report of a node.
#[derive(Clone, Debug)]
struct NodeTraffic {
    at: ClusterTime,
    span: Duration,
    revisions: BTreeMap<RevisionNumber, Sums>,
}

#[derive(Clone, Copy, Debug, Default)]
struct Sums {
    requests: u64,
    errors: u64,
    in_flight: u64,
}

/// The traffic of a service, as all nodes see it together.
#[derive(Clone, PartialEq, Debug, Default)]
pub struct Rates {
    /// The number of nodes that have forwarded requests.
    pub nodes: usize,
    /// The traffic of each revision that got some.
    pub revisions: BTreeMap<RevisionNumber, Rate>,
}

/// The traffic of one revision.
#[derive(Clone, PartialEq, Debug, Default)]
pub struct Rate {
    /// Requests per second, without those that the client canceled.
    pub requests: f64,
    /// Requests per second that failed because of the task.
    pub errors: f64,
    /// The number of requests in flight.
    pub in_flight: u64,
    /// The time to first byte over the last 10 to 20 seconds.
    pub latency: Histogram,
}

impl Rate {
    /// The error rate: the fraction of requests that failed because of the task, from 0 to 1.
    #[must_use]
    pub fn error_share(&self) -> f64 {
        if self.requests > 0.0 { self.errors / self.requests } else { 0.0 }
    }
}

impl LiveTraffic {
    /// Adds a report of `node` that arrived at `now`. A report with many tasks comes in several
    /// parts, right after each other.
    pub fn add(&mut self, node: NodeId, counts: &ServiceCounts, now: ClusterTime) {
        self.begin_span(now);

        // A report that follows the last one this closely is another part of it.
        let previous = self.nodes.remove(&node);
        let previous = previous.filter(|previous| now.since(previous.at) < counts.span / 2);
        let mut revisions = previous.map(|previous| previous.revisions).unwrap_or_default();

        for task in &counts.tasks {
            let sums = revisions.entry(task.revision).or_default();
            sums.requests += task.counts.total();
            sums.errors += task.counts.errors();
            sums.in_flight += u64::from(task.in_flight);
            self.latencies[0].entry(task.revision).or_default().merge(&task.counts.latency);
        }
        self.nodes.insert(node, NodeTraffic { at: now, span: counts.span, revisions });
    }

    /// Adds how many requests per second a node forwarded in the last half hour.
    pub fn remember(&mut self, node: NodeId, per_second: f64) {
        self.past.insert(node, per_second);
    }

    /// The number of nodes that have reported how many requests they forwarded in the last half
    /// hour, and the sum of these requests per second.
    #[must_use]
    pub fn past(&self) -> (usize, f64) {
        (self.past.len(), self.past.values().sum())
    }

    fn begin_span(&mut self, now: ClusterTime) {
        let age = now.since(self.since);
        if age >= LATENCY_SPAN {
            let last = std::mem::take(&mut self.latencies[0]);
            self.latencies[1] = if age < LATENCY_SPAN * 2 { last } else { BTreeMap::new() };
            self.since = now;
        }
    }

    /// The traffic at `now`. A node's report counts until the next one is overdue.
    #[must_use]
    pub fn rates(&self, now: ClusterTime) -> Rates {
        let is_current = |node: &&NodeTraffic| now.since(node.at) < node.span * 3 / 2;
        let mut rates = Rates::default();
        for node in self.nodes.values().filter(is_current) {
            rates.nodes += 1;
            for (revision, sums) in &node.revisions {
                let rate = rates.revisions.entry(*revision).or_default();
                rate.requests += sums.requests as f64 / node.span.as_secs_f64();
                rate.errors += sums.errors as f64 / node.span.as_secs_f64();
                rate.in_flight += sums.in_flight;
            }
        }

        for (revision, rate) in &mut rates.revisions {
            for histogram in self.latencies.iter().filter_map(|span| span.get(revision)) {
                rate.latency.merge(histogram);
            }
        }
        rates
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::analysis::request_counts::{Counts, RequestOutcome, TaskCounts};
    use crate::id::TaskId;
    use crate::spec::ServiceName;

    const OLD: RevisionNumber = RevisionNumber(1);
    const NEW: RevisionNumber = RevisionNumber(2);

    /// A two-second report with each revision's number of requests and errors. All requests take
    /// `ms`.
    fn report(ms: u64, revisions: &[(RevisionNumber, u64, u64)]) -> ServiceCounts {
        let tasks = revisions.iter().map(|(revision, requests, errors)| {
            let mut counts = Counts::default();
            counts.add(RequestOutcome::Ok, requests - errors);
            counts.add(RequestOutcome::ServerError, *errors);
            counts.add(RequestOutcome::Canceled, 100);
            (0..*requests).for_each(|_| counts.latency.record(Duration::from_millis(ms)));
            TaskCounts {
                task: TaskId(1),
                revision: *revision,
                in_flight: 3,
                counts,
                endpoints: Vec::new(),
                repeats: Counts::default(),
            }
        });
        let service = ServiceName::parse("web").unwrap();
        let span = Duration::from_secs(2);
        ServiceCounts { service, split_epoch: 1, span, tasks: tasks.collect() }
    }

    fn at(ms: u64) -> ClusterTime {
        ClusterTime::from_ms(100_000 + ms)
    }

    #[test]
    fn the_reports_of_all_nodes_add_up_by_revision() {
        let mut live = LiveTraffic::default();
        live.add(NodeId(1), &report(10, &[(OLD, 180, 0), (NEW, 20, 10)]), at(0));
        live.add(NodeId(2), &report(10, &[(OLD, 20, 0)]), at(900));
        let rates = live.rates(at(1_000));
        assert_eq!(rates.nodes, 2);
        let (old, new) = (&rates.revisions[&OLD], &rates.revisions[&NEW]);
        let all = |rate: &Rate| (rate.requests, rate.errors, rate.error_share(), rate.in_flight);
        assert_eq!(all(old), (100.0, 0.0, 0.0, 6));
        assert_eq!(all(new), (10.0, 5.0, 0.5, 3));
        assert_eq!(old.latency.total(), 200);
    }

    #[test]
    fn a_report_counts_until_the_next_one_and_its_parts_count_together() {
        let mut live = LiveTraffic::default();
        let requests = |live: &LiveTraffic, ms| {
            live.rates(at(ms)).revisions.get(&OLD).map(|rate| rate.requests.to_string())
        };
        let some = |requests: &str| Some(requests.to_owned());
        live.add(NodeId(1), &report(10, &[(OLD, 100, 0)]), at(0));
        live.add(NodeId(1), &report(10, &[(OLD, 100, 0)]), at(5));
        assert_eq!(requests(&live, 1_000), some("100"));
        live.add(NodeId(1), &report(10, &[(OLD, 20, 0)]), at(2_010));
        assert_eq!(requests(&live, 2_010), some("10"));
        assert_eq!(requests(&live, 4_100), some("10"), "the next one is a little late");
        assert_eq!(requests(&live, 5_100), None);
    }

    #[test]
    fn latencies_are_forgotten_after_two_spans() {
        let mut live = LiveTraffic::default();
        let slowest = |live: &LiveTraffic, ms| {
            let rates = live.rates(at(ms));
            rates.revisions[&OLD].latency.quantile(1.0).unwrap().as_millis()
        };
        live.add(NodeId(1), &report(1_000, &[(OLD, 1, 0)]), at(0));
        for ms in (2_000..=18_000).step_by(2_000) {
            live.add(NodeId(1), &report(10, &[(OLD, 1, 0)]), at(ms));
            assert!(slowest(&live, ms) >= 1_000, "{ms}");
        }
        live.add(NodeId(1), &report(10, &[(OLD, 1, 0)]), at(20_000));
        assert!(slowest(&live, 20_000) < 12);
        live.add(NodeId(1), &report(5, &[(OLD, 1, 0)]), at(60_000));
        assert!(slowest(&live, 60_000) < 6, "what is older than the pause does not count");
    }
}
