//! State shared by all sockets.

use crate::forward::Forwarder;
use crate::last_answers::LastAnswers;
use crate::options::Options;
use crate::published::Published;
use arc_swap::{ArcSwap, ArcSwapOption};
use std::collections::BTreeMap;
use std::hash::{BuildHasher as _, RandomState};
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use tokio::sync::Semaphore;
use tokio::time::Instant;
use warren_core::id::TaskId;
use warren_core::time::millis;
use warren_core::traffic::TrafficView;

/// Maximum concurrent resolver queries across all sockets. Each takes a few tens of microseconds
/// unless it waits for an upstream. Beyond this, it's better to let clients retry.
const IN_FLIGHT_MAX: usize = 256;

/// State shared by all sockets.
pub(crate) struct Shared {
    pub(crate) options: Options,
    pub(crate) published: ArcSwap<Published>,
    pub(crate) forwarder: ArcSwapOption<Forwarder>,
    /// Clients whose queries are never forwarded.
    pub(crate) no_forward_clients: ArcSwap<Vec<std::net::IpAddr>>,
    /// One permit for each query that the resolver is working on.
    pub(crate) in_flight: Arc<Semaphore>,
    /// The seed with which the resolver chooses the endpoints of its next answer.
    pub(crate) next_draw: AtomicU64,
    pub(crate) last_answers: LastAnswers,
    /// When the published view expires, in milliseconds since `started`.
    valid_until_ms: AtomicU64,
    started: std::time::Instant,
}

impl Shared {
    pub(crate) fn new(
        options: Options,
        view: &TrafficView,
        readiness: &BTreeMap<TaskId, bool>,
    ) -> Self {
        Self {
            options,
            published: ArcSwap::from_pointee(Published::new(view, readiness, None)),
            forwarder: ArcSwapOption::empty(),
            no_forward_clients: ArcSwap::default(),
            next_draw: AtomicU64::new(RandomState::new().hash_one(0)),
            in_flight: Arc::new(Semaphore::new(IN_FLIGHT_MAX)),
            last_answers: LastAnswers::default(),
            valid_until_ms: AtomicU64::new(u64::MAX),
            started: Instant::now().into_std(),
        }
    }

    /// Sets when the published view expires; `None` means never.
    pub(crate) fn set_valid_until(&self, expiry: Option<Instant>) {
        let expiry = expiry.map(|at| millis(at.into_std().saturating_duration_since(self.started)));
        self.valid_until_ms.store(expiry.unwrap_or(u64::MAX), Ordering::Release);
    }

    /// Whether the published view is valid at `now`. A process that was suspended finds queued
    /// queries before it notices that its lease has expired.
    pub(crate) fn is_valid(&self, now: std::time::Instant) -> bool {
        millis(now.saturating_duration_since(self.started))
            < self.valid_until_ms.load(Ordering::Acquire)
    }

    /// Forwards to all upstreams except this server's own addresses, which would create a
    /// forwarding loop.
    pub(crate) fn forward_except_to(&self, ours: &[SocketAddr]) {
        let (others, selves): (Vec<_>, Vec<_>) =
            self.options.upstreams.iter().partition(|upstream| !loops_back(**upstream, ours));
        if !selves.is_empty() {
            tracing::warn!(upstreams = ?selves, "ignoring upstreams that are this server itself");
        }
        self.forwarder.store(Forwarder::new(&others).map(Arc::new));
    }
}

/// Whether a query to `upstream` would loop back to this server.
fn loops_back(upstream: SocketAddr, ours: &[SocketAddr]) -> bool {
    ours.iter().any(|address| {
        let everywhere = address.ip().is_unspecified() && upstream.ip().is_loopback();
        address.port() == upstream.port() && (address.ip() == upstream.ip() || everywhere)
    })
}
