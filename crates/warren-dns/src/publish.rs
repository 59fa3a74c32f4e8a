//! Publishes the latest view to the sockets, which answer from it.

use crate::metrics;
use crate::published::Published;
use crate::shared::Shared;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, sleep_until};
use warren_core::id::TaskId;
use warren_core::traffic::TrafficView;

/// The newest traffic view.
pub type Views = watch::Receiver<Arc<TrafficView>>;
/// The readiness of this node's tasks, from its own agent. A task that becomes unready drops out of
/// answers immediately, before any manager knows, but a ready task only appears once the view
/// includes it.
pub type Readiness = watch::Receiver<Arc<BTreeMap<TaskId, bool>>>;

/// Poll interval while waiting for in-flight answers from the previous view. A batch takes less
/// than this unless the machine is busy.
const IN_FLIGHT_POLL_INTERVAL: Duration = Duration::from_millis(1);

/// Publishes every new view to the sockets.
pub(crate) struct Publisher {
    pub(crate) views: Views,
    pub(crate) readiness: Readiness,
    /// How long the leader's traffic decisions are valid.
    pub(crate) lease: TrafficLease,
    pub(crate) shared: Arc<Shared>,
    pub(crate) acked: watch::Sender<u64>,
}

/// How long the leader's traffic decisions are valid. Before the first lease and after the last one
/// expires, the server answers from the stable view that [`cut_off`](TrafficView::cut_off) returns.
#[derive(Clone, Debug)]
pub enum TrafficLease {
    /// Always valid, because nobody could revoke them.
    Always,
    /// Valid until this moment. `None` until the first lease arrives.
    Until(watch::Receiver<Option<Instant>>),
}

impl TrafficLease {
    /// When the lease expires; `None` means never.
    fn expiry(&mut self) -> Option<Instant> {
        match self {
            Self::Always => None,
            // Without a lease, the view may date from before a restart, so it counts as expired.
            Self::Until(until) => Some(until.borrow_and_update().unwrap_or_else(Instant::now)),
        }
    }

    async fn changed(&mut self) {
        if let Self::Until(until) = self
            && until.changed().await.is_ok()
        {
            return;
        }
        // The sender is gone, so the lease never changes again.
        std::future::pending().await
    }
}

impl Publisher {
    pub(crate) async fn run(mut self) {
        let mut expiry = self.lease.expiry();
        let mut is_cut_off = expiry.is_some_and(|at| at <= Instant::now());
        self.publish(is_cut_off, expiry).await;

        loop {
            // If a sender is gone, its last value stays valid.
            let expires_at = expiry.unwrap_or_else(Instant::now);
            let lease_changed = tokio::select! {
                Ok(()) = self.views.changed() => false,
                Ok(()) = self.readiness.changed() => false,
                () = self.lease.changed() => true,
                () = sleep_until(expires_at), if expiry.is_some() && !is_cut_off => {
                    tracing::warn!("no leader responds, answering with stable versions only");
                    false
                }
            };

            let was_cut_off = is_cut_off;
            expiry = self.lease.expiry();
            is_cut_off = expiry.is_some_and(|at| at <= Instant::now());

            // If only the lease's expiry has moved, the answers stay the same and needn't be
            // rebuilt.
            if lease_changed && is_cut_off == was_cut_off {
                self.shared.set_valid_until(if is_cut_off { None } else { expiry });
            } else {
                self.publish(is_cut_off, expiry).await;
            }
        }
    }

    async fn publish(&mut self, cut_off: bool, expiry: Option<Instant>) {
        let mut view = self.views.borrow_and_update().clone();
        if cut_off {
            view = Arc::new(view.cut_off());
        }
        let readiness = self.readiness.borrow_and_update().clone();

        let mut previous = self.shared.published.load_full();
        let next = Published::new(&view, &readiness, Some(&previous));
        self.shared.published.store(Arc::new(next));
        // The stable view is valid without a lease.
        self.shared.set_valid_until(if cut_off { None } else { expiry });

        // Wait for threads that still hold the old view: their answers may include a task that will
        // stop once this view is acknowledged.
        while Arc::get_mut(&mut previous).is_none() {
            sleep(IN_FLIGHT_POLL_INTERVAL).await;
        }
        self.acked.send_replace(view.epoch);
        metrics::record_view(view.epoch, view.services.len(), cut_off);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::options::Options;
    use std::net::Ipv4Addr;
    use std::num::NonZeroUsize;
    use tokio::task::JoinSet;
    use warren_core::id::{NodeId, RevisionNumber};
    use warren_core::spec::ServiceName;
    use warren_core::traffic::{Endpoint, ServiceTraffic, TTL};

    fn view(epoch: u64) -> Arc<TrafficView> {
        let endpoint = Endpoint {
            task: TaskId(1),
            revision: RevisionNumber(1),
            node: NodeId(1),
            address: Ipv4Addr::new(10, 210, 0, 1),
            ready: true,
        };
        let web =
            ServiceTraffic { endpoints: vec![endpoint], ttl: TTL, ..ServiceTraffic::default() };
        let services = [(ServiceName::parse("web").unwrap(), Arc::new(web))].into();
        let zone = "warren".to_owned();
        Arc::new(TrafficView { epoch, zone, services, ..TrafficView::default() })
    }

    /// The TTL in answers, which shows whether the publisher considers itself cut off.
    fn ttl(shared: &Shared) -> u64 {
        shared.published.load().index.pool(b"web", None).unwrap().1.as_secs()
    }

    #[tokio::test(start_paused = true)]
    async fn answers_fall_back_to_stable_until_the_lease_is_renewed() {
        let (views, views_out) = watch::channel(view(1));
        let (_readiness, readiness) = watch::channel(Arc::default());
        let (leases, leases_out) = watch::channel(None);
        let (acked, mut acks) = watch::channel(0);
        let options = Options {
            upstreams: Vec::new(),
            workers: NonZeroUsize::MIN,
            local: Vec::new(),
            foreign_answers_per_second: 0,
            fast_path: true,
        };
        let shared = Arc::new(Shared::new(options, &view(1), &BTreeMap::new()));
        let publisher = Publisher {
            views: views_out,
            readiness,
            lease: TrafficLease::Until(leases_out),
            shared: shared.clone(),
            acked,
        };
        let lease = Duration::from_secs(3);
        let mut loops = JoinSet::new();
        loops.spawn(publisher.run());
        // Before the first lease, the view may be left over from before a restart.
        acks.changed().await.unwrap();
        assert_eq!(ttl(&shared), 1);
        assert!(shared.is_valid(Instant::now().into_std()), "the stable view needs no lease");
        leases.send_replace(Some(Instant::now() + lease));
        acks.changed().await.unwrap();
        assert_eq!(ttl(&shared), 5);
        // Timely renewals change nothing and publish nothing.
        for _ in 0..5 {
            sleep(Duration::from_secs(2)).await;
            leases.send_replace(Some(Instant::now() + lease));
        }
        let last = Instant::now();
        tokio::task::yield_now().await;
        assert!(!acks.has_changed().unwrap());
        assert_eq!(ttl(&shared), 5);
        // A thread that runs before the publisher has noticed the expiry checks the clock itself.
        let at = |seconds: u64| (last + Duration::from_secs(seconds)).into_std();
        assert!(shared.is_valid(at(2)) && !shared.is_valid(at(3)));
        acks.changed().await.unwrap();
        assert_eq!((ttl(&shared), last.elapsed().as_secs()), (1, 3));
        assert!(shared.is_valid(at(3)));
        let answering = shared.published.load_full();
        views.send_replace(view(2));
        sleep(Duration::from_secs(1)).await;
        assert!(!acks.has_changed().unwrap(), "an answer from the old view is in flight");
        drop(answering);
        acks.changed().await.unwrap();
        assert_eq!((ttl(&shared), *acks.borrow()), (1, 2));
        leases.send_replace(Some(Instant::now() + lease));
        acks.changed().await.unwrap();
        assert_eq!(ttl(&shared), 5);
    }
}
