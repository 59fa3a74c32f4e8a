//! The services whose live traffic is being watched. The leader asks all nodes to count requests
//! for these services.

use crate::dispatcher::recent_traffic::RecentTraffic;
use crate::dispatcher::traffic_history::TrafficHistory;
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::timeout;
use warren_core::analysis::live_traffic::{LiveTraffic, Rates};
use warren_core::analysis::request_counts::ServiceCounts;
use warren_core::id::NodeId;
use warren_core::spec::ServiceName;
use warren_core::time::ClusterTime;
use warren_wire::status::{ApiError, Code};
use warren_wire::v1::TrafficSample;

/// Maximum services watched at once, more than a team looks at. Each costs memory per node.
pub(crate) const WATCHED_MAX: usize = 100;
/// Timeout for nodes to send their request history, which they do immediately.
const PAST_TIMEOUT: Duration = Duration::from_secs(1);

/// The watched services, and what the nodes report about them. Clones share it.
#[derive(Clone, Debug, Default)]
pub struct Watched {
    services: watch::Sender<Services>,
    history: Arc<Mutex<TrafficHistory>>,
    recent: Arc<Mutex<RecentTraffic>>,
}

/// The watched services, by name.
pub(crate) type Services = BTreeMap<ServiceName, WatchedService>;

#[derive(Debug, Default)]
pub(crate) struct WatchedService {
    watchers: usize,
    traffic: LiveTraffic,
}

/// A handle on a watched service. Once it's dropped, nodes no longer need to count on its behalf.
pub(crate) struct Watcher {
    watched: Watched,
    service: ServiceName,
}

impl Watched {
    /// Watches a service.
    ///
    /// # Errors
    /// Too many services are watched.
    pub(crate) fn watch(&self, service: &ServiceName) -> Result<Watcher, ApiError> {
        let mut has_room = true;
        self.services.send_if_modified(|services| {
            has_room = services.len() < WATCHED_MAX || services.contains_key(service);
            if !has_room {
                return false;
            }
            let known = services.entry(service.clone()).or_default();
            known.watchers += 1;
            known.watchers == 1
        });
        if !has_room {
            let why = format!("{WATCHED_MAX} services are already being watched: try again later");
            return Err(ApiError::new(Code::ResourceExhausted, why));
        }
        Ok(Watcher { watched: self.clone(), service: service.clone() })
    }

    /// Wakes up when the names of the watched services have changed.
    pub(crate) fn subscribe(&self) -> watch::Receiver<Services> {
        self.services.subscribe()
    }

    /// The names of the watched services.
    pub(crate) fn names(&self) -> Vec<String> {
        self.services.borrow().keys().map(ToString::to_string).collect()
    }

    /// Adds what the proxy of `node` has counted. If nobody watches the service, only its history
    /// grows.
    pub(crate) fn add(&self, node: NodeId, counts: &ServiceCounts, now: ClusterTime) {
        self.history.lock().unwrap_or_else(PoisonError::into_inner).add(counts, now);
        self.services.send_if_modified(|services| {
            if let Some(known) = services.get_mut(&counts.service) {
                known.traffic.add(node, counts, now);
            }
            false
        });
    }

    /// The last minute's traffic of all services and nodes.
    pub(crate) fn recent(&self) -> MutexGuard<'_, RecentTraffic> {
        self.recent.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The traffic of a service in the last half hour, oldest first.
    pub(crate) fn history(&self, service: &ServiceName, now: ClusterTime) -> Vec<TrafficSample> {
        self.history.lock().unwrap_or_else(PoisonError::into_inner).of(service, now)
    }

    /// Adds how many requests per second `node` forwarded in the last half hour. Nothing happens if
    /// nobody watches the service.
    pub(crate) fn remember(&self, node: NodeId, service: &ServiceName, per_second: f64) {
        self.services.send_if_modified(|services| {
            let Some(known) = services.get_mut(service) else { return false };
            known.traffic.remember(node, per_second);
            true
        });
    }
}

impl Watcher {
    /// The service's requests per second over the last half hour, once `nodes` nodes have reported
    /// theirs. After a second it settles for fewer. `None` if none reports, for example because
    /// they're already counting for a rollout.
    pub(crate) async fn past(&self, nodes: usize) -> Option<f64> {
        let mut services = self.watched.subscribe();
        let all = services.wait_for(|services| past(services, &self.service).0 >= nodes);
        if timeout(PAST_TIMEOUT, all).await.is_err() {
            tracing::debug!(service = %self.service, "some nodes do not say what they remember");
        }
        let (reporting_nodes, per_second) = past(&self.watched.services.borrow(), &self.service);
        (reporting_nodes > 0).then_some(per_second)
    }

    /// The live traffic of the service.
    pub(crate) fn rates(&self, now: ClusterTime) -> Rates {
        let services = self.watched.services.borrow();
        services.get(&self.service).map(|known| known.traffic.rates(now)).unwrap_or_default()
    }
}

impl Drop for Watcher {
    fn drop(&mut self) {
        self.watched.services.send_if_modified(|services| {
            let Some(known) = services.get_mut(&self.service) else { return false };
            known.watchers -= 1;
            let is_last = known.watchers == 0;
            if is_last {
                services.remove(&self.service);
            }
            is_last
        });
    }
}

fn past(services: &Services, service: &ServiceName) -> (usize, f64) {
    services.get(service).map(|known| known.traffic.past()).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_service_is_watched_until_the_last_watcher_has_left() {
        let watched = Watched::default();
        let mut names = watched.subscribe();
        let mut news = || {
            let news = names.has_changed().unwrap();
            names.mark_unchanged();
            news
        };
        let web = ServiceName::parse("web").unwrap();
        let first = watched.watch(&web).unwrap();
        assert!(news());
        let second = watched.watch(&web).unwrap();
        drop(first);
        assert!(!news());
        assert_eq!(watched.names(), ["web"]);
        drop(second);
        assert!(news());
        assert_eq!(watched.names(), [""; 0]);
    }

    #[tokio::test(start_paused = true)]
    async fn history_is_ready_when_all_nodes_report_or_after_a_timeout() {
        let watched = Watched::default();
        let web = ServiceName::parse("web").unwrap();
        let watcher = watched.watch(&web).unwrap();
        assert_eq!(watcher.past(2).await, None);
        watched.remember(NodeId(1), &web, 1.5);
        watched.remember(NodeId(1), &web, 1.5);
        assert_eq!(watcher.past(2).await, Some(1.5), "the other one is late");
        let begun = tokio::time::Instant::now();
        watched.remember(NodeId(2), &web, 0.5);
        assert_eq!((watcher.past(2).await, begun.elapsed()), (Some(2.0), Duration::ZERO));
    }

    #[test]
    fn the_number_of_watched_services_is_limited() {
        let watched = Watched::default();
        let name = |number| ServiceName::parse(&format!("s{number}")).unwrap();
        let all: Vec<_> = (0..WATCHED_MAX).map(|n| watched.watch(&name(n)).unwrap()).collect();
        assert!(watched.watch(&name(WATCHED_MAX)).is_err());
        assert!(watched.watch(&name(0)).is_ok(), "one more watcher costs little");
        drop(all);
        assert!(watched.watch(&name(WATCHED_MAX)).is_ok());
    }
}
