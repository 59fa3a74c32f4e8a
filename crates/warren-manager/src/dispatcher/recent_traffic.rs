//! The requests of the last minute, by service and by the node whose tasks served them. It's in the
//! leader's memory.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;
use warren_core::State;
use warren_core::analysis::request_counts::{Counts, ServiceCounts};
use warren_core::id::{NodeId, ServiceId};
use warren_core::time::ClusterTime;
use warren_wire::v1;

/// The sliding window, and the buckets that it moves by.
const WINDOW: Duration = Duration::from_secs(60);
const BUCKET: Duration = Duration::from_secs(10);

/// The windows of the services and nodes that had requests.
#[derive(Debug, Default)]
pub(crate) struct RecentTraffic {
    pub(crate) services: Windows<ServiceId>,
    pub(crate) nodes: Windows<NodeId>,
}

/// For each key, its buckets with the time at which they begin, oldest first.
#[derive(Debug)]
pub(crate) struct Windows<K>(BTreeMap<K, VecDeque<(ClusterTime, Counts)>>);

impl<K> Default for Windows<K> {
    fn default() -> Self {
        Self(BTreeMap::new())
    }
}

impl RecentTraffic {
    /// Adds a proxy's report. Unknown tasks are ignored.
    pub(crate) fn add(&mut self, state: &State, report: &ServiceCounts, now: ClusterTime) {
        for counted in &report.tasks {
            let Some(task) = state.task(counted.task) else { continue };
            self.services.add(task.service, &counted.counts, now);
            self.nodes.add(task.node, &counted.counts, now);
        }
    }
}

impl<K: Ord> Windows<K> {
    fn add(&mut self, key: K, counts: &Counts, now: ClusterTime) {
        let is_recent = |(began, _): &(ClusterTime, Counts)| now.since(*began) < WINDOW;
        if !self.0.contains_key(&key) {
            self.0.retain(|_, buckets| buckets.back().is_some_and(is_recent));
        }
        let buckets = self.0.entry(key).or_default();
        buckets.retain(is_recent);
        match buckets.back_mut().filter(|(began, _)| now.since(*began) < BUCKET) {
            Some((_, sum)) => sum.merge(counts),
            None => buckets.push_back((now, counts.clone())),
        }
    }

    /// The averages over the window, or since its first request. `None` if no request was counted
    /// in it.
    pub(crate) fn get(&self, key: &K, now: ClusterTime) -> Option<v1::Traffic> {
        let buckets = self.0.get(key)?.iter().filter(|(began, _)| now.since(*began) < WINDOW);
        let seconds = now.since(buckets.clone().next()?.0).max(BUCKET).as_secs_f64();
        let mut sum = Counts::default();
        for (_, counts) in buckets {
            sum.merge(counts);
        }

        (sum.total() > 0).then(|| v1::Traffic {
            requests_per_second: sum.total() as f64 / seconds,
            errors_per_second: sum.errors() as f64 / seconds,
            p95_ms: sum.latency.quantile(0.95).map(|time| time.as_secs_f64() * 1e3),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use warren_core::analysis::request_counts::RequestOutcome;

    fn at(seconds: u64) -> ClusterTime {
        ClusterTime::from_ms((100_000 + seconds) * 1_000)
    }

    #[test]
    fn rates_cover_the_last_minute_and_then_become_unknown() {
        let mut counts = Counts::default();
        counts.add(RequestOutcome::Ok, 18);
        counts.add(RequestOutcome::ServerError, 2);
        let mut windows = Windows::default();
        for second in (0..300).step_by(2) {
            windows.add("web", &counts, at(second));
        }
        let traffic = windows.get(&"web", at(300)).unwrap();
        assert_eq!((traffic.requests_per_second, traffic.errors_per_second), (10.0, 1.0));
        assert_eq!(windows.get(&"web", at(360)), None);
        windows.add("api", &counts, at(360));
        assert_eq!(windows.0.into_keys().collect::<Vec<_>>(), ["api"]);
    }
}
