//! Request outcomes and latencies of a service. Every node's proxy counts in this form, and the
//! counts can be merged.

mod endpoint;
mod repeats;

pub use endpoint::{ENDPOINTS_MAX, HttpEndpoint};
pub use repeats::{Relapse, RepeatFilter, Request};

use crate::id::{RevisionNumber, TaskId};
use crate::spec::ServiceName;
use std::time::Duration;
use strum::IntoEnumIterator as _;
use strum::{Display, EnumCount, EnumIter};

/// The outcome of a request, or of one attempt.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
#[derive(Display, EnumCount, EnumIter)]
#[strum(serialize_all = "snake_case")]
pub enum RequestOutcome {
    /// HTTP 1xx, 2xx or 304, or a successful gRPC call.
    Ok,
    /// HTTP 4xx, 501 or 505, or a gRPC status that blames the client.
    ClientError,
    /// Any other HTTP 5xx, or gRPC status 1, 2, 4, 13, 14 or 15.
    ServerError,
    /// The task refused the connection, or did not accept it in time.
    Connect,
    /// The task did not respond in time, or the client gave up after an unusually long wait.
    Timeout,
    /// The task closed the connection before the response was complete.
    Reset,
    /// The client hung up. This says nothing about the task.
    Canceled,
    /// HTTP 3xx, except 304.
    Redirect,
    /// A TCP connection or UDP flow that reached a task, in a protocol that Warren doesn't read.
    Connected,
}

impl RequestOutcome {
    /// Whether the task is to blame.
    #[must_use]
    pub const fn is_error(self) -> bool {
        match self {
            Self::ServerError | Self::Connect | Self::Timeout | Self::Reset => true,
            Self::Ok | Self::Connected | Self::Redirect | Self::ClientError | Self::Canceled => {
                false
            }
        }
    }
}

/// A request that waits this long has stalled, unless the service's requests are usually slow. A
/// cold JVM takes a second or two for its first ones.
pub const STALL: Duration = Duration::from_secs(3);
/// A wait counts as unusually long at this multiple of the stable version's 99th percentile. With
/// less, a brief slowdown of all tasks would count.
pub const STALL_FACTOR: u32 = 4;

/// The number of buckets per doubling of the duration. One bucket is 9% wide.
const BUCKETS_PER_DOUBLING: usize = 8;
/// The number of buckets: from a microsecond to more than an hour.
pub const BUCKETS: usize = 256;

/// A log-scale histogram of durations. All proxies use the same buckets, so their histograms can be
/// merged.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Histogram {
    /// The buckets that aren't empty, in ascending order. The leader holds a histogram for each
    /// task and endpoint in every report, and most have only a few requests.
    filled: Vec<(u8, u32)>,
}

impl Histogram {
    /// The bucket of a duration. Bucket `i` contains durations of 2^((i-1)/8) to 2^(i/8)
    /// microseconds.
    #[must_use]
    pub fn bucket(duration: Duration) -> usize {
        let micros = u64::try_from(duration.as_micros()).unwrap_or(u64::MAX).max(1);
        let doublings = micros.ilog2();
        // Where the duration is between two powers of two, from 0 to 1.
        let rest = micros as f64 / (1_u64 << doublings) as f64;
        let within = STEPS.iter().filter(|step| rest > **step).count();
        (doublings as usize * BUCKETS_PER_DOUBLING + within).min(BUCKETS - 1)
    }

    /// The upper bound of a bucket.
    #[must_use]
    pub fn upper_end(bucket: usize) -> Duration {
        let bucket = bucket.min(BUCKETS - 1);
        let start = 1_u64 << (bucket / BUCKETS_PER_DOUBLING);
        Duration::from_secs_f64(STEPS[bucket % BUCKETS_PER_DOUBLING] * start as f64 / 1e6)
    }

    /// Adds a duration.
    pub fn record(&mut self, duration: Duration) {
        self.add(Self::bucket(duration), 1);
    }

    /// Adds `count` durations to a bucket. Counts saturate.
    pub fn add(&mut self, bucket: usize, count: u32) {
        let bucket = u8::try_from(bucket).unwrap_or(u8::MAX);
        match self.filled.binary_search_by_key(&bucket, |(bucket, _)| *bucket) {
            Ok(at) => self.filled[at].1 = self.filled[at].1.saturating_add(count),
            Err(at) if count > 0 => self.filled.insert(at, (bucket, count)),
            Err(_) => {}
        }
    }

    /// Adds all counts of `other`.
    pub fn merge(&mut self, other: &Self) {
        for (bucket, count) in other.filled() {
            self.add(bucket, count);
        }
    }

    /// The buckets that are not empty, with their counts.
    pub fn filled(&self) -> impl Iterator<Item = (usize, u32)> {
        self.filled.iter().map(|(bucket, count)| (usize::from(*bucket), *count))
    }

    /// The number of recorded durations.
    #[must_use]
    pub fn total(&self) -> u64 {
        self.filled().map(|(_, count)| u64::from(count)).sum()
    }

    /// The quantile `share`, from 0 to 1, as the upper bound of its bucket. `None` if the histogram
    /// is empty.
    #[must_use]
    pub fn quantile(&self, share: f64) -> Option<Duration> {
        let rank = (self.total() as f64 * share).ceil().max(1.0);
        let mut cumulative = 0_u64;
        for (bucket, count) in self.filled() {
            cumulative += u64::from(count);
            if cumulative as f64 >= rank {
                return Some(Self::upper_end(bucket));
            }
        }
        None
    }
}

/// 2^(i/8) for i from 0 to 7.
const STEPS: [f64; BUCKETS_PER_DOUBLING] = [
    1.0,
    1.090_507_732_665_257_7,
    1.189_207_115_002_721,
    1.296_839_554_651_009_6,
    std::f64::consts::SQRT_2,
    1.542_210_825_407_940_7,
    1.681_792_830_507_429,
    1.834_008_086_409_342_4,
];

/// The requests of one service that the proxy of a node has forwarded since its last report.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ServiceCounts {
    /// The service.
    pub service: ServiceName,
    /// The epoch of the traffic split that the proxy uses.
    pub split_epoch: u64,
    /// The time that the counts cover.
    pub span: Duration,
    /// The tasks that got requests, or have some in flight.
    pub tasks: Vec<TaskCounts>,
}

/// The requests that one task got from one proxy.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct TaskCounts {
    /// The task.
    pub task: TaskId,
    /// Its revision.
    pub revision: RevisionNumber,
    /// The number of requests still awaiting a response at the time of the report.
    pub in_flight: u32,
    /// The outcomes of the others.
    pub counts: Counts,
    /// Those of `counts` that went to the service's busiest HTTP endpoints. Outside of rollouts,
    /// only errors, and 400s and 404s for pages that have worked before.
    pub endpoints: Vec<EndpointCounts>,
    /// Those of `counts` that the [`RepeatFilter`] keeps from the judges. They belong to none of
    /// `endpoints`.
    pub repeats: Counts,
}

/// The requests that one task got for one endpoint.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct EndpointCounts {
    /// The endpoint.
    pub endpoint: HttpEndpoint,
    /// Their outcomes.
    pub counts: Counts,
    /// The latest HTTP status of 300 or above, or 0.
    pub status: u16,
    /// Those that got a 500 for a page that has worked before.
    pub relapse: Option<Relapse>,
}

/// Request outcomes and latencies.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Counts {
    outcomes: [u64; RequestOutcome::COUNT],
    /// The time to the first byte of the response. Connections have none.
    pub latency: Histogram,
    /// The requests that have been waiting far too long for a response and aren't in `latency` yet.
    /// In a cell's counts this is a delta, so it can be negative: a late response was already
    /// counted as slow.
    pub hanging: i64,
}

impl Counts {
    /// Counts an attempt that ended.
    pub fn record(&mut self, outcome: RequestOutcome) {
        self.add(outcome, 1);
    }

    /// Adds `count` attempts.
    pub fn add(&mut self, outcome: RequestOutcome, count: u64) {
        let known = &mut self.outcomes[outcome as usize];
        *known = known.saturating_add(count);
    }

    /// The number of attempts with this outcome.
    #[must_use]
    pub const fn of(&self, outcome: RequestOutcome) -> u64 {
        self.outcomes[outcome as usize]
    }

    /// All attempts, excluding those that the client canceled.
    #[must_use]
    pub fn total(&self) -> u64 {
        let counted = RequestOutcome::iter().filter(|outcome| *outcome != RequestOutcome::Canceled);
        counted.map(|outcome| self.of(outcome)).sum()
    }

    /// The attempts that failed because of the task.
    #[must_use]
    pub fn errors(&self) -> u64 {
        let failed = RequestOutcome::iter().filter(|outcome| outcome.is_error());
        failed.map(|outcome| self.of(outcome)).sum()
    }

    /// The attempts that didn't get what they asked for: errors, 4xx and redirects.
    #[must_use]
    pub fn unsuccessful(&self) -> u64 {
        self.total() - self.successful()
    }

    /// The attempts that got what they asked for, as far as Warren can tell.
    pub(crate) const fn successful(&self) -> u64 {
        self.of(RequestOutcome::Ok) + self.of(RequestOutcome::Connected)
    }

    /// Whether most of the attempts that reached a task were connections, whose requests Warren
    /// can't see.
    #[must_use]
    pub fn are_connections(&self) -> bool {
        2 * self.of(RequestOutcome::Connected) > self.total() - self.of(RequestOutcome::Connect)
    }

    /// Adds all counts of `other`.
    pub fn merge(&mut self, other: &Self) {
        for outcome in RequestOutcome::iter() {
            self.add(outcome, other.of(outcome));
        }
        self.latency.merge(&other.latency);
        self.hanging = self.hanging.saturating_add(other.hanging);
    }

    /// Counts the redirects as successful responses.
    pub(crate) fn accept_redirects(&mut self) {
        let redirects = std::mem::take(&mut self.outcomes[RequestOutcome::Redirect as usize]);
        self.add(RequestOutcome::Ok, redirects);
    }

    /// Removes `part` of the requests. No count falls below zero.
    pub fn subtract(&mut self, part: &Self) {
        for (count, less) in self.outcomes.iter_mut().zip(part.outcomes) {
            *count = count.saturating_sub(less);
        }
        self.latency.filled.retain_mut(|(bucket, count)| {
            let less = part.latency.filled.iter().find(|(other, _)| other == bucket);
            *count = count.saturating_sub(less.map_or(0, |(_, less)| *less));
            *count > 0
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_duration_is_within_its_bucket() {
        for micros in (1..5_000).chain([1_000_000, 59_999_999, 3_600_000_000]) {
            let duration = Duration::from_micros(micros);
            let bucket = Histogram::bucket(duration);
            let (least, most) = (bucket.checked_sub(1), Histogram::upper_end(bucket));
            let least = least.map(Histogram::upper_end).unwrap_or_default();
            // Bucket bounds are rounded to nanoseconds.
            let rounding = Duration::from_nanos(1);
            let is_within = least < duration + rounding && duration <= most + rounding;
            assert!(is_within, "{micros} µs are not in {bucket}");
        }
    }

    #[test]
    fn quantiles_are_exact_to_a_bucket() {
        let mut histogram = Histogram::default();
        assert_eq!(histogram.quantile(0.5), None);
        (1..=1000).for_each(|ms| histogram.record(Duration::from_millis(ms)));
        for (share, ms) in [(0.5, 500.0), (0.95, 950.0), (0.99, 990.0)] {
            let found = histogram.quantile(share).unwrap().as_secs_f64() * 1e3;
            assert!(found >= ms && found <= ms * 1.0906, "{share}: {found}");
        }
        let mut twice = histogram.clone();
        twice.merge(&histogram);
        assert_eq!(twice.total(), 2000);
        assert_eq!(twice.quantile(0.95), histogram.quantile(0.95));
    }

    #[test]
    fn canceled_request_counts_as_neither_request_nor_error() {
        let mut counts = Counts::default();
        RequestOutcome::iter().for_each(|outcome| counts.record(outcome));
        assert_eq!((counts.total(), counts.errors()), (8, 4));
    }
}
