//! What the threads report to the rest of the data plane.

use hyper::StatusCode;
use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::net::IpAddr;
use std::time::{Duration, Instant};
use warren_core::analysis::request_counts::{Counts, Histogram, RequestOutcome};
use warren_core::id::{RevisionNumber, TaskId};
use warren_core::spec::ServiceName;

/// Usage per route, keyed by service and by hostname and path.
pub(crate) type RouteUsage = BTreeMap<(ServiceName, String), Usage>;

/// The requests and connections that Warren has refused without trying a task, by service and
/// reason.
pub(crate) type Refusals = BTreeMap<(ServiceName, &'static str), u64>;

/// The threads' cumulative counters and in-flight totals.
#[derive(Default)]
pub(crate) struct Report {
    /// The tasks that got requests. One that has left the traffic data disappears a minute after
    /// its drain.
    pub(crate) services: BTreeMap<ServiceName, BTreeMap<TaskId, TaskReport>>,
    /// The number of open client connections.
    pub(crate) connections: u64,
    /// Requests mirrored to new revisions, by service.
    pub(crate) mirrored: BTreeMap<ServiceName, Mirrored>,
    /// The routes that got requests.
    pub(crate) routes: RouteUsage,
    /// Requests refused without trying a task.
    pub(crate) refused: Refusals,
    /// The number of connections shed to make room for others.
    pub(crate) shed: u64,
    /// The last connection that was shed.
    pub(crate) last_shed: Option<Overload>,
}

/// When the proxy shed a connection, and which client it belonged to. A later one is greater.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) struct Overload {
    pub(crate) at: Instant,
    pub(crate) client: IpAddr,
}

/// Every request outcome, as the `outcome` label in the metrics and as reported to the leader.
/// Successful HTTP responses are labeled with their status class, except for 304.
pub(crate) const OUTCOMES: [(&str, RequestOutcome); 11] = [
    ("ok", RequestOutcome::Connected),
    ("1xx", RequestOutcome::Ok),
    ("2xx", RequestOutcome::Ok),
    ("304", RequestOutcome::Ok),
    ("4xx", RequestOutcome::ClientError),
    ("5xx", RequestOutcome::ServerError),
    ("connect", RequestOutcome::Connect),
    ("timeout", RequestOutcome::Timeout),
    ("reset", RequestOutcome::Reset),
    ("canceled", RequestOutcome::Canceled),
    ("3xx", RequestOutcome::Redirect),
];

/// A request's index in [`OUTCOMES`]. `status` is its HTTP response status, if it got one.
pub(super) fn outcome_index(outcome: RequestOutcome, status: Option<StatusCode>) -> usize {
    match outcome {
        RequestOutcome::Ok => {
            let class = status.map_or(0, |status| usize::from(status.as_u16() / 100));
            // 1xx to 3xx are at the index of their class. Any other success counts as 2xx.
            if (1..=3).contains(&class) { class } else { 2 }
        }
        RequestOutcome::Connected => 0,
        RequestOutcome::ClientError => 4,
        RequestOutcome::ServerError => 5,
        RequestOutcome::Connect => 6,
        RequestOutcome::Timeout => 7,
        RequestOutcome::Reset => 8,
        RequestOutcome::Canceled => 9,
        RequestOutcome::Redirect => 10,
    }
}

/// Request statistics for a task or a route. A connection without HTTP counts once, as `ok`.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub(crate) struct Usage {
    /// The count of each outcome, in the order of [`OUTCOMES`].
    pub(crate) outcomes: [u64; OUTCOMES.len()],
    /// Time from the end of the request to the first byte of the response.
    pub(crate) latency: Durations,
    /// Time to the end of the response.
    pub(crate) durations: Durations,
    /// The sum of `durations`.
    pub(crate) time: Duration,
    /// Bytes received from clients, including by in-flight requests. For HTTP, only bodies count.
    pub(crate) received: u64,
    /// Bytes sent to clients, counted the same way.
    pub(crate) sent: u64,
    /// The open requests, streams and connections.
    pub(crate) in_flight: u32,
    /// Requests that have waited far too long for a response; see [`Counts::hanging`].
    pub(crate) hanging: i64,
}

impl Usage {
    /// Adds all counts of `other`.
    pub(crate) fn add(&mut self, other: &Self) {
        for (known, more) in self.outcomes.iter_mut().zip(other.outcomes) {
            *known += more;
        }
        self.latency.merge(&other.latency);
        self.durations.merge(&other.durations);
        self.time += other.time;
        self.received += other.received;
        self.sent += other.sent;
        self.in_flight += other.in_flight;
        self.hanging += other.hanging;
    }

    /// The delta since `before`. `in_flight` is a gauge, so it's kept as is.
    pub(crate) fn since(&self, before: &Self) -> Self {
        let mut new = self.clone();
        for (count, known) in new.outcomes.iter_mut().zip(before.outcomes) {
            *count = count.saturating_sub(known);
        }
        new.latency.subtract(&before.latency);
        new.durations.subtract(&before.durations);
        new.time = new.time.saturating_sub(before.time);
        new.received = new.received.saturating_sub(before.received);
        new.sent = new.sent.saturating_sub(before.sent);
        new.hanging -= before.hanging;
        new
    }

    /// Converts to the form that is reported to the leader.
    pub(crate) fn counts(&self) -> Counts {
        let mut counts = Counts::default();
        for ((_, outcome), count) in OUTCOMES.into_iter().zip(self.outcomes) {
            counts.add(outcome, count);
        }
        self.latency.add_to(&mut counts.latency);
        counts.hanging = self.hanging;
        counts
    }
}

/// Bucket counts like those of a [`Histogram`], but 64 bits wide so that they last for the life of
/// the process. Trailing empty buckets may be omitted.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub(crate) struct Durations(Vec<u64>);

impl Durations {
    /// Adds `count` durations to a bucket.
    pub(crate) fn add(&mut self, bucket: usize, count: u64) {
        if self.0.len() <= bucket {
            self.0.resize(bucket + 1, 0);
        }
        self.0[bucket] += count;
    }

    /// The count in each bucket, in order.
    pub(crate) fn buckets(&self) -> impl Iterator<Item = u64> {
        self.0.iter().copied()
    }

    /// Adds these durations to a histogram.
    pub(super) fn add_to(&self, histogram: &mut Histogram) {
        for (bucket, count) in self.buckets().enumerate() {
            histogram.add(bucket, u32::try_from(count).unwrap_or(u32::MAX));
        }
    }

    fn merge(&mut self, other: &Self) {
        self.0.resize(self.0.len().max(other.0.len()), 0);
        for (count, more) in self.0.iter_mut().zip(&other.0) {
            *count += more;
        }
    }

    fn subtract(&mut self, other: &Self) {
        for (count, known) in self.0.iter_mut().zip(&other.0) {
            *count = count.saturating_sub(*known);
        }
    }
}

/// Outcome counts for one service's mirrored requests.
#[derive(Clone, Copy, Default)]
pub(crate) struct Mirrored {
    /// The whole response arrived.
    pub(crate) completed: u64,
    /// The request failed or timed out.
    pub(crate) failed: u64,
    /// The request wasn't sent, because too many were in flight.
    pub(crate) dropped: u64,
}

/// One task's request statistics.
pub(crate) struct TaskReport {
    /// Its revision.
    pub(crate) revision: RevisionNumber,
    /// All attempts.
    pub(crate) usage: Usage,
    /// Whether a thread has ejected it.
    pub(crate) is_ejected: bool,
}

impl Report {
    /// Merges in another thread's report.
    pub(super) fn add(&mut self, other: Self) {
        self.connections += other.connections;
        self.shed += other.shed;
        self.last_shed = self.last_shed.max(other.last_shed);

        for (service, addend) in other.mirrored {
            let total = self.mirrored.entry(service).or_default();
            total.completed += addend.completed;
            total.failed += addend.failed;
            total.dropped += addend.dropped;
        }

        for (route, addend) in other.routes {
            self.routes.entry(route).or_default().add(&addend);
        }
        for (refusal, count) in other.refused {
            *self.refused.entry(refusal).or_default() += count;
        }

        for (service, tasks) in other.services {
            let total = self.services.entry(service).or_default();
            for (task, report) in tasks {
                match total.entry(task) {
                    Entry::Vacant(entry) => {
                        entry.insert(report);
                    }
                    Entry::Occupied(mut entry) => {
                        entry.get_mut().usage.add(&report.usage);
                        entry.get_mut().is_ejected |= report.is_ejected;
                    }
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;
    use warren_core::analysis::request_counts::BUCKETS;

    #[test]
    fn last_overload_of_any_thread_is_reported() {
        let earlier = Overload { at: Instant::now(), client: [192, 0, 2, 9].into() };
        let later =
            Overload { at: earlier.at + Duration::from_secs(1), client: [192, 0, 2, 1].into() };

        for threads in [[earlier, later], [later, earlier]] {
            let mut total = Report::default();
            for overload in threads {
                total.add(Report { last_shed: Some(overload), ..Report::default() });
            }
            assert_eq!(total.last_shed, Some(later));
        }
    }

    #[test]
    fn outcome_index_maps_to_the_status_class_and_outcome() {
        for (outcome, status, label) in [
            (RequestOutcome::Connected, None, "ok"),
            (RequestOutcome::Ok, Some(101), "1xx"),
            (RequestOutcome::Ok, Some(204), "2xx"),
            (RequestOutcome::Ok, Some(304), "304"),
            (RequestOutcome::Redirect, Some(302), "3xx"),
            (RequestOutcome::Ok, Some(999), "2xx"),
            (RequestOutcome::ClientError, Some(404), "4xx"),
            (RequestOutcome::ServerError, Some(503), "5xx"),
            (RequestOutcome::ServerError, Some(200), "5xx"),
            (RequestOutcome::Connect, None, "connect"),
            (RequestOutcome::Timeout, None, "timeout"),
            (RequestOutcome::Reset, Some(200), "reset"),
            (RequestOutcome::Canceled, None, "canceled"),
        ] {
            let status = status.map(|status| StatusCode::from_u16(status).unwrap());
            assert_eq!(OUTCOMES[outcome_index(outcome, status)], (label, outcome));
        }
    }

    fn usage() -> impl Strategy<Value = Usage> {
        let outcomes = prop::array::uniform11(0..1_000_u64);
        let buckets = || prop::collection::vec((0..BUCKETS, 1..1_000_u64), 0..5);
        let rest = (any::<u32>(), any::<u32>(), 0..10_u32, -5..5_i64);
        (outcomes, buckets(), buckets(), rest).prop_map(|(outcomes, fast, slow, rest)| {
            let (bytes, millis, in_flight, hanging) = rest;
            let mut usage = Usage { outcomes, in_flight, hanging, ..Usage::default() };
            fast.into_iter().for_each(|(bucket, count)| usage.latency.add(bucket, count));
            slow.into_iter().for_each(|(bucket, count)| usage.durations.add(bucket, count));
            (usage.received, usage.sent) = (bytes.into(), u64::from(bytes) * 2);
            usage.time = Duration::from_millis(millis.into());
            usage
        })
    }

    proptest! {
        #[test]
        fn the_leader_gets_each_request_once(first in usage(), second in usage()) {
            let mut both = first.clone();
            both.add(&second);
            let (new, mut sum) = (both.since(&first), first.counts());
            sum.merge(&new.counts());
            prop_assert_eq!(&sum, &both.counts());
            prop_assert_eq!(sum.total() + both.outcomes[9], both.outcomes.iter().sum::<u64>());
            prop_assert_eq!((new.sent, new.time), (second.sent, second.time));
            prop_assert_eq!(both.since(&both).counts(), Counts::default());
        }
    }
}
