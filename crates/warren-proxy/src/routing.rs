//! The routes of published ports, which all threads share.

use arc_swap::ArcSwap;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Instant;
use tokio::sync::watch;
use warren_core::spec::ServiceName;
use warren_core::time::millis;
use warren_core::traffic::route::Routes;

/// The latest routes, and the expiry of the leader's lease.
pub(crate) struct Routing {
    tables: ArcSwap<Tables>,
    /// Incremented whenever the routes change. Comparing it is cheaper than loading them.
    version: AtomicU64,
    changes: watch::Sender<u64>,
    /// When the leader's lease expires, in milliseconds since `started`.
    valid_until: AtomicU64,
    started: Instant,
}

/// The routing tables for use with and without a valid lease from the leader.
#[derive(Clone, Default)]
pub(crate) struct Tables {
    /// While the lease is valid.
    pub(crate) normal: Arc<Routes>,
    /// After it expires, when only stable versions get traffic.
    pub(crate) cut_off: Arc<Routes>,
    /// When this process first heard of the hold of each service that has one.
    pub(crate) held_since: Arc<BTreeMap<ServiceName, Instant>>,
}

impl Default for Routing {
    /// Creates empty routes that never expire.
    fn default() -> Self {
        Self {
            tables: ArcSwap::from_pointee(Tables::default()),
            version: AtomicU64::new(0),
            changes: watch::Sender::new(0),
            valid_until: AtomicU64::new(u64::MAX),
            started: Instant::now(),
        }
    }
}

impl Routing {
    /// Replaces both routing tables.
    pub(crate) fn store(&self, normal: Routes, cut_off: Routes) {
        let known = Arc::clone(&self.tables.load().held_since);
        let mut held_since = BTreeMap::new();
        for service in normal.held() {
            let since = known.get(service).copied().unwrap_or_else(Instant::now);
            held_since.insert(service.clone(), since);
        }

        let tables = Tables {
            normal: Arc::new(normal),
            cut_off: Arc::new(cut_off),
            held_since: Arc::new(held_since),
        };
        self.tables.store(Arc::new(tables));
        let version = self.version.fetch_add(1, Ordering::Release) + 1;
        self.changes.send_replace(version);
    }

    /// Sets when the leader's lease expires; `None` means never.
    pub(crate) fn set_valid_until(&self, at: Option<Instant>) {
        let at = at.map(|at| millis(at.saturating_duration_since(self.started)));
        self.valid_until.store(at.unwrap_or(u64::MAX), Ordering::Release);
    }

    /// Subscribes to route changes, for requests that are waiting for a ready task.
    pub(crate) fn changes(&self) -> watch::Receiver<u64> {
        self.changes.subscribe()
    }

    /// Whether the leader's lease is valid. Every request checks this, because no event signals
    /// expiry.
    pub(crate) fn is_valid(&self, now: Instant) -> bool {
        millis(now.saturating_duration_since(self.started))
            < self.valid_until.load(Ordering::Acquire)
    }

    /// A counter that increments whenever the routes change.
    pub(crate) fn version(&self) -> u64 {
        self.version.load(Ordering::Acquire)
    }

    /// Since when a service has been held, if it is.
    pub(crate) fn held_since(&self, service: &ServiceName) -> Option<Instant> {
        self.tables.load().held_since.get(service).copied()
    }

    /// The latest routing tables.
    pub(crate) fn tables(&self) -> Tables {
        Tables::clone(&self.tables.load())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::time::Duration;

    #[test]
    fn routes_are_valid_until_the_lease_expires() {
        let (routing, now) = (Routing::default(), Instant::now());
        assert!(routing.is_valid(now));
        routing.set_valid_until(Some(now));
        assert!(!routing.is_valid(now));
        let later = now + Duration::from_secs(3);
        routing.set_valid_until(Some(later));
        assert!(routing.is_valid(now) && !routing.is_valid(later));
        routing.set_valid_until(None);
        assert!(routing.is_valid(later));
    }
}
