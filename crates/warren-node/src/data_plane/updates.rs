//! The updates pending for a data plane. Those that affect traffic immediately are sent first.

use super::OpenSockets;
use super::instances::Instances;
use super::process::Running;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::os::fd::OwnedFd;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::Instant;
use warren_core::id::TaskId;
use warren_core::spec::ServiceName;
use warren_core::traffic::TrafficView;
use warren_proxy::control::{SOCKETS_MAX, SocketName};
use warren_wire::convert::traffic;
use warren_wire::internal;
use warren_wire::internal::to_data_plane::Message;

/// A message, and the sockets that come with it.
type Outgoing = (Message, Vec<Arc<OwnedFd>>);

/// The sources of updates for data planes. Each value replaces the last one.
#[derive(Clone)]
pub(super) struct Updates {
    /// Whether each task of this node is ready.
    pub(super) readiness: watch::Receiver<Arc<BTreeMap<TaskId, bool>>>,
    /// The tasks that have DNS servers of their own. They're sent along with the readiness.
    pub(super) own_dns: watch::Receiver<Vec<std::net::Ipv4Addr>>,
    /// Until when the traffic view is valid without news from the leader.
    pub(super) lease: watch::Receiver<Option<Instant>>,
    /// The services whose requests the leader wants counted.
    pub(super) counted_services: watch::Receiver<BTreeMap<ServiceName, u64>>,
    /// Changes whenever the metrics are requested.
    pub(super) metrics_requests: watch::Receiver<u64>,
    /// The certificates and ACME challenges of routes.
    pub(super) certificates: watch::Receiver<Arc<internal::Certificates>>,
    pub(super) traffic: watch::Receiver<Arc<TrafficView>>,
    pub(super) sockets: watch::Receiver<Arc<OpenSockets>>,
}

/// The updates that one data plane hasn't received yet.
pub(super) struct PendingUpdates {
    number: u32,
    updates: Updates,
    /// The data plane's traffic epoch when the connection started.
    initial_epoch: u64,
    /// Whether the data plane can compute the digest of a view. Another version may not know all of
    /// its fields.
    checks_digests: bool,
    /// The view that the data plane has, once it has received `parts`. Absent before the first one.
    view: Option<Arc<TrafficView>>,
    parts: VecDeque<Vec<u8>>,
    /// The sockets that this process has, and the names of those that the data plane has.
    open: Arc<OpenSockets>,
    has: BTreeSet<SocketName>,
    is_retiring: bool,
}

/// The value of a channel, if it has not been read yet.
fn unread<T: Clone>(channel: &mut watch::Receiver<T>) -> Option<T> {
    let value = channel.borrow_and_update();
    value.has_changed().then(|| T::clone(&value))
}

impl PendingUpdates {
    /// The state for a new connection, on which nothing has been sent yet.
    pub(super) fn new(number: u32, mut updates: Updates, running: &Running) -> Self {
        updates.readiness.mark_changed();
        updates.lease.mark_changed();
        updates.counted_services.mark_changed();
        updates.certificates.mark_changed();
        updates.traffic.mark_changed();
        Self {
            number,
            updates,
            initial_epoch: running.epoch,
            checks_digests: running.is_same_version,
            view: None,
            parts: VecDeque::new(),
            open: Arc::default(),
            has: running.sockets.clone(),
            is_retiring: running.is_retiring,
        }
    }

    /// The next message, if there is one. `instances` are all data planes.
    pub(super) fn next(&mut self, instances: &Instances) -> Option<Outgoing> {
        self.open = Arc::clone(&self.updates.sockets.borrow_and_update());
        let message = self
            .urgent(instances)
            .or_else(|| self.certificates())
            .or_else(|| self.traffic())
            .or_else(|| self.retire(instances));
        match message {
            Some(message) => Some((message, Vec::new())),
            None if instances.serves(self.number) && !self.is_retiring => self.sockets(),
            None => None,
        }
    }

    fn urgent(&mut self, instances: &Instances) -> Option<Message> {
        if let Some(readiness) = unread(&mut self.updates.readiness) {
            let unready = readiness.iter().filter(|(_, is_ready)| !**is_ready);
            let unready = unready.map(|(task, _)| task.0).collect();
            let own_dns = self.updates.own_dns.borrow_and_update();
            let own_dns = own_dns.iter().map(|address| address.to_bits()).collect();
            return Some(Message::Readiness(internal::Readiness { unready, own_dns }));
        }

        // No lease means that this process has just started, and the data plane's last one is still
        // valid.
        if let Some(until) = unread(&mut self.updates.lease).flatten() {
            return Some(Message::Lease(internal::TrafficLease { until_ns: monotonic(until) }));
        }

        if let Some(services) = unread(&mut self.updates.counted_services) {
            let services =
                services.iter().map(|(name, number)| (name.to_string(), *number)).collect();
            return Some(Message::CountRequests(internal::CountRequests { services }));
        }

        let wants_metrics = unread(&mut self.updates.metrics_requests).is_some();
        let should_respond = wants_metrics && instances.is_newest(self.number);
        should_respond.then_some(Message::Metrics(internal::MetricsRequest {}))
    }

    /// The certificates, if there are any. They come before the sockets that need them.
    fn certificates(&mut self) -> Option<Message> {
        let certificates = unread(&mut self.updates.certificates)?;
        let is_known = !certificates.digest.is_empty();
        is_known.then(|| Message::Certificates(internal::Certificates::clone(&certificates)))
    }

    /// The next chunk of the traffic view. A new view waits until the previous one has been sent in
    /// full.
    fn traffic(&mut self) -> Option<Message> {
        // A node that has just started may know an older view than its data plane, or none, which
        // has epoch 0.
        let epoch_min = self.initial_epoch.max(1);
        if self.parts.is_empty()
            && let Some(view) =
                unread(&mut self.updates.traffic).filter(|view| view.epoch >= epoch_min)
        {
            let digest = view.digest();
            let mut message = match &self.view {
                Some(known) => traffic::changes(known, &view, digest),
                None => Some(traffic::full(&view, digest)),
            };
            if !self.checks_digests
                && let Some(message) = &mut message
            {
                message.digest.clear();
            }

            self.parts = message.into_iter().flat_map(traffic::encode).collect();
            self.view = Some(view);
        }
        self.parts.pop_front().map(Message::Traffic)
    }

    /// Tells the data plane to retire, once, when a newer one has replaced it.
    fn retire(&mut self, instances: &Instances) -> Option<Message> {
        if !instances.is_replaced(self.number) || self.is_retiring {
            return None;
        }
        self.is_retiring = true;
        Some(Message::Retire(internal::Retire {}))
    }

    /// The sockets that the data plane lacks, and the names of those that it must close.
    fn sockets(&mut self) -> Option<Outgoing> {
        let missing = self.open.iter().filter(|(name, _)| !self.has.contains(*name));
        // The sockets of DNS addresses come first, so none of them is left for another message.
        let (names, sockets): (Vec<SocketName>, Vec<_>) =
            missing.take(SOCKETS_MAX).map(|(name, socket)| (*name, Arc::clone(socket))).unzip();
        let is_closed = |name: &&SocketName| !self.open.contains_key(*name);
        let closed: Vec<SocketName> = self.has.iter().filter(is_closed).copied().collect();
        if names.is_empty() && closed.is_empty() {
            return None;
        }

        self.has.retain(|name| self.open.contains_key(name));
        self.has.extend(&names);
        let change = internal::SocketChange {
            add: names.iter().map(SocketName::render).collect(),
            close: closed.iter().map(SocketName::render).collect(),
        };
        Some((Message::Sockets(change), sockets))
    }

    /// Waits until there may be a next message. Changed values still count as unread.
    pub(super) async fn changed(&mut self) {
        let Updates {
            readiness,
            own_dns,
            lease,
            counted_services,
            metrics_requests,
            certificates,
            traffic,
            sockets,
        } = &mut self.updates;
        tokio::select! {
            Ok(()) = readiness.changed() => readiness.mark_changed(),
            Ok(()) = own_dns.changed() => readiness.mark_changed(),
            Ok(()) = lease.changed() => lease.mark_changed(),
            Ok(()) = counted_services.changed() => counted_services.mark_changed(),
            Ok(()) = metrics_requests.changed() => metrics_requests.mark_changed(),
            Ok(()) = certificates.changed() => certificates.mark_changed(),
            Ok(()) = traffic.changed() => traffic.mark_changed(),
            Ok(()) = sockets.changed() => sockets.mark_changed(),
            // The node is stopping.
            else => std::future::pending().await,
        }
    }
}

/// A time as the nanoseconds of `CLOCK_MONOTONIC`, which all processes share.
fn monotonic(at: Instant) -> u64 {
    let clock = rustix::time::clock_gettime(rustix::time::ClockId::Monotonic);
    let now = Duration::try_from(clock).unwrap_or_default();
    let at = now + at.saturating_duration_since(Instant::now());
    u64::try_from(at.as_nanos()).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::net::TcpListener;
    use std::os::unix::net::UnixStream;
    use warren_core::id::{NodeId, RevisionNumber};
    use warren_core::spec::Protocol;
    use warren_core::traffic::{Endpoint, ServiceTraffic};
    use warren_proxy::control::Channel;

    /// The sending ends of [`Updates`].
    #[derive(Default)]
    struct Senders {
        readiness: watch::Sender<Arc<BTreeMap<TaskId, bool>>>,
        lease: watch::Sender<Option<Instant>>,
        counted_services: watch::Sender<BTreeMap<ServiceName, u64>>,
        metrics_requests: watch::Sender<u64>,
        certificates: watch::Sender<Arc<internal::Certificates>>,
        traffic: watch::Sender<Arc<TrafficView>>,
        sockets: watch::Sender<Arc<OpenSockets>>,
    }

    impl Senders {
        /// The updates for a new data plane in `instances` that uses `epoch`.
        fn pending(&self, instances: &mut Instances, epoch: u64) -> PendingUpdates {
            let updates = Updates {
                readiness: self.readiness.subscribe(),
                own_dns: watch::channel(Vec::new()).1,
                lease: self.lease.subscribe(),
                counted_services: self.counted_services.subscribe(),
                metrics_requests: self.metrics_requests.subscribe(),
                certificates: self.certificates.subscribe(),
                traffic: self.traffic.subscribe(),
                sockets: self.sockets.subscribe(),
            };
            let running = Running {
                path: "1".into(),
                channel: Channel::from_fd(UnixStream::pair().unwrap().0.into()).unwrap(),
                program: String::new(),
                is_same_version: true,
                epoch,
                is_retiring: false,
                sockets: BTreeSet::new(),
            };
            PendingUpdates::new(instances.add(epoch, false), updates, &running)
        }

        /// Publishes a view of this epoch with one service that has so many tasks.
        fn publish(&self, epoch: u64, tasks: u64) {
            let endpoint = |id| Endpoint {
                task: TaskId(id),
                revision: RevisionNumber(1),
                node: NodeId(1),
                address: [127, 64, 0, 5].into(),
                ready: true,
            };
            let endpoints = (1..=tasks).map(endpoint).collect();
            let web = Arc::new(ServiceTraffic { endpoints, ..ServiceTraffic::default() });
            let services = [(ServiceName::parse("web").unwrap(), web)].into();
            let view = TrafficView { epoch, services, ..TrafficView::default() };
            self.traffic.send_replace(Arc::new(view));
        }
    }

    /// The names of all pending messages.
    fn rest(pending: &mut PendingUpdates, instances: &Instances) -> Vec<&'static str> {
        let name = |message| match message {
            Message::Readiness(_) => "readiness",
            Message::Lease(_) => "lease",
            Message::CountRequests(_) => "counted",
            Message::Metrics(_) => "metrics",
            Message::Certificates(_) => "certificates",
            Message::Traffic(_) => "traffic",
            Message::Sockets(_) => "sockets",
            Message::Retire(_) => "retire",
            Message::Settings(_) | Message::Exit(_) => "something else",
        };
        std::iter::from_fn(|| pending.next(instances)).map(|(message, _)| name(message)).collect()
    }

    #[tokio::test]
    async fn each_change_produces_a_message() {
        let (senders, mut instances) = (Senders::default(), Instances::default());
        senders.publish(3, 1);
        let mut pending = senders.pending(&mut instances, 0);
        rest(&mut pending, &instances);
        senders.publish(4, 2);
        pending.changed().await;
        assert_eq!(rest(&mut pending, &instances), ["traffic"]);
        senders.readiness.send_replace(Arc::new([(TaskId(1), false)].into()));
        pending.changed().await;
        assert_eq!(rest(&mut pending, &instances), ["readiness"]);
    }

    #[tokio::test]
    async fn readiness_overtakes_a_long_traffic_view() {
        let (senders, mut instances) = (Senders::default(), Instances::default());
        senders.publish(3, 10_000);
        let mut pending = senders.pending(&mut instances, 0);
        assert!(matches!(pending.next(&instances), Some((Message::Readiness(_), _))));
        assert!(matches!(pending.next(&instances), Some((Message::CountRequests(_), _))));
        assert!(matches!(pending.next(&instances), Some((Message::Traffic(_), _))));
        senders.readiness.send_replace(Arc::new([(TaskId(1), false), (TaskId(2), true)].into()));
        senders.lease.send_replace(Some(Instant::now()));
        senders.publish(4, 10_001);
        let next = pending.next(&instances).map(|(message, _)| message);
        assert_eq!(
            next,
            Some(Message::Readiness(internal::Readiness { unready: vec![1], own_dns: vec![] }))
        );
        assert_eq!(rest(&mut pending, &instances), ["lease", "traffic", "traffic", "traffic"]);
    }

    #[tokio::test]
    async fn a_data_plane_gets_sockets_once_it_can_serve_and_none_after_it_is_replaced() {
        let (senders, mut instances) = (Senders::default(), Instances::default());
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let name = SocketName::published(listener.local_addr().unwrap(), Protocol::Tcp);
        senders.sockets.send_replace(Arc::new([(name, Arc::new(listener.into()))].into()));
        let mut old = senders.pending(&mut instances, 0);
        assert_eq!(rest(&mut old, &instances), ["readiness", "counted"], "there is no view yet");
        senders.publish(3, 1);
        assert_eq!(rest(&mut old, &instances), ["traffic"]);
        instances.report(old.number, 3, BTreeSet::new());
        let (message, sockets) = old.next(&instances).unwrap();
        let change = internal::SocketChange { add: vec![name.render()], close: Vec::new() };
        assert_eq!((message, sockets.len()), (Message::Sockets(change), 1));

        let certificates = internal::Certificates { digest: vec![1], ..Default::default() };
        senders.certificates.send_replace(Arc::new(certificates));
        let mut new = senders.pending(&mut instances, 3);
        senders.metrics_requests.send_replace(1);
        assert_eq!(rest(&mut old, &instances), ["certificates", "retire"]);
        let all = ["readiness", "counted", "metrics", "certificates", "traffic", "sockets"];
        assert_eq!(rest(&mut new, &instances), all);
        senders.sockets.send_replace(Arc::default());
        assert_eq!(rest(&mut old, &instances), [""; 0]);
        let closed = new.next(&instances).map(|(message, _)| message);
        let change = internal::SocketChange { add: Vec::new(), close: vec![name.render()] };
        assert_eq!(closed, Some(Message::Sockets(change)));
    }

    #[tokio::test]
    async fn a_data_plane_of_another_version_gets_no_digest() {
        let (senders, mut instances) = (Senders::default(), Instances::default());
        senders.publish(3, 1);
        for is_same_version in [true, false] {
            let mut pending = senders.pending(&mut instances, 0);
            pending.checks_digests = is_same_version;
            let mut messages = std::iter::from_fn(|| pending.next(&instances));
            let traffic = messages.find_map(|(message, _)| match message {
                Message::Traffic(part) => Some(traffic::decode(&part).unwrap()),
                _ => None,
            });
            assert_eq!(traffic.unwrap().digest.is_empty(), !is_same_version);
        }
    }

    #[tokio::test]
    async fn restarted_node_never_sends_an_older_view() {
        let (senders, mut instances) = (Senders::default(), Instances::default());
        let mut pending = senders.pending(&mut instances, 7);
        senders.publish(6, 1);
        assert_eq!(rest(&mut pending, &instances), ["readiness", "counted"]);
        senders.publish(8, 2);
        assert_eq!(rest(&mut pending, &instances), ["traffic"]);
    }
}
