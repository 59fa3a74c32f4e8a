//! The traffic data from the node process, used by both the DNS server and the proxy.

use crate::routing::Routing;
use crate::settings;
use crate::threads::Threads;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::sync::watch;
use warren_core::id::{NodeId, TaskId};
use warren_core::spec::FieldError;
use warren_core::traffic::TrafficView;
use warren_core::traffic::route::Routes;
use warren_dns::{Readiness, TrafficLease, Views};
use warren_wire::convert::traffic;
use warren_wire::internal;

/// The newest traffic view, the readiness of the node's own tasks, and the leader's lease.
pub(crate) struct TrafficData {
    node: NodeId,
    routing: Arc<Routing>,
    views: watch::Sender<Arc<TrafficView>>,
    readiness: watch::Sender<Arc<BTreeMap<TaskId, bool>>>,
    lease: watch::Sender<Option<tokio::time::Instant>>,
    /// A partially received traffic view.
    incomplete: Option<TrafficView>,
    /// Whether the next view must be complete, because the node process has just connected.
    needs_full: bool,
}

impl TrafficData {
    /// Starts without data. Before the first lease, only stable versions get traffic.
    pub(crate) fn new(node: NodeId, routing: Arc<Routing>) -> Self {
        routing.set_valid_until(Some(Instant::now()));
        Self {
            node,
            routing,
            views: watch::Sender::default(),
            readiness: watch::Sender::default(),
            lease: watch::Sender::default(),
            incomplete: None,
            needs_full: true,
        }
    }

    /// Subscriptions to this data for the DNS server.
    pub(crate) fn for_dns(&self) -> (Views, Readiness, TrafficLease) {
        let lease = TrafficLease::Until(self.lease.subscribe());
        (self.views.subscribe(), self.readiness.subscribe(), lease)
    }

    /// Resets for a new node process. The previous one's data stays valid.
    pub(crate) fn reconnected(&mut self) {
        self.incomplete = None;
        self.needs_full = true;
    }

    /// Sets the node's ID, which changes when it joins a cluster.
    pub(crate) fn set_node(&mut self, node: NodeId) {
        if std::mem::replace(&mut self.node, node) != node {
            self.update_routes(&self.views.borrow());
        }
    }

    /// Adds a part of a traffic view. The view is used once it is complete.
    ///
    /// # Errors
    /// The part can't be decoded, or the result doesn't match the node process's digest.
    pub(crate) fn add_part(&mut self, part: &[u8]) -> Result<(), FieldError> {
        let mut update = traffic::decode(part)?;
        if std::mem::take(&mut self.needs_full) && !update.full {
            return Err(FieldError::new("traffic.full", "the first data must be complete"));
        }

        let current = || TrafficView::clone(&self.views.borrow());
        let mut view = self.incomplete.take().unwrap_or_else(current);
        let more = update.more;
        let digest = std::mem::take(&mut update.digest);
        traffic::merge_into(&mut view, update)?;
        if more {
            self.incomplete = Some(view);
            return Ok(());
        }

        // A node process of another version may have traffic fields that this one doesn't know, so
        // it omits the digest.
        if !digest.is_empty() && digest != view.digest() {
            return Err(FieldError::new("traffic.digest", "not that of the resulting data"));
        }

        // The threads get it first, so `track_applied` only waits for them after DNS has
        // acknowledged the view.
        self.update_routes(&view);
        self.views.send_replace(Arc::new(view));
        Ok(())
    }

    /// Sets which of the node's own tasks are not ready.
    pub(crate) fn set_readiness(&mut self, readiness: &internal::Readiness) {
        let unready = readiness.unready.iter().map(|task| (TaskId(*task), false));
        self.readiness.send_replace(Arc::new(unready.collect()));
        self.update_routes(&self.views.borrow());
    }

    /// Sets how long the traffic data is valid.
    ///
    /// # Errors
    /// The lease is too long.
    pub(crate) fn set_lease(&mut self, lease: internal::TrafficLease) -> Result<(), FieldError> {
        let monotonic = rustix::time::clock_gettime(rustix::time::ClockId::Monotonic);
        let monotonic = Duration::try_from(monotonic).unwrap_or_default();
        let now = Instant::now();
        let end = settings::lease_end(lease, monotonic, now)?;
        self.routing.set_valid_until(Some(end.unwrap_or(now)));
        self.lease.send_replace(end.map(tokio::time::Instant::from_std));
        Ok(())
    }

    fn update_routes(&self, view: &TrafficView) {
        let unready: BTreeSet<TaskId> = self.readiness.borrow().keys().copied().collect();
        let routes = |view: &TrafficView| Routes::new(view, self.node, &unready);
        self.routing.store(routes(view), routes(&view.cut_off()));
    }
}

/// Publishes each traffic view as soon as DNS and all threads use it.
pub(crate) async fn track_applied(
    mut views: Views,
    mut dns_acked: watch::Receiver<u64>,
    threads: Arc<Threads>,
    applied_view: watch::Sender<Arc<TrafficView>>,
) {
    while views.changed().await.is_ok() {
        let view = views.borrow_and_update().clone();
        if dns_acked.wait_for(|epoch| *epoch >= view.epoch).await.is_err() {
            return;
        }
        threads.sync().await;
        applied_view.send_replace(view);
    }
}
