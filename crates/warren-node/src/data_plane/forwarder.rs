//! Keeps the kernel's rules for virtual addresses in step with the traffic view (ADR-027). It runs
//! on nodes whose tasks are containers.

use super::OpenSockets;
use super::connection::Reports;
use super::instances::KernelAck;
use super::sockets::is_local_address;
use crate::status::conditions::{self, Problems};
use ipnet::Ipv4Net;
use socket2::SockRef;
use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::{Instant, sleep_until};
use warren_agent::{Membership, Published};
use warren_core::id::{NodeId, TaskId};
use warren_core::node_problem::{NodeProblem, NodeProblemKind};
use warren_core::objects::node::VIRTUAL_POOL;
use warren_core::spec::Protocol;
use warren_core::traffic::{
    Endpoint, Isolation, PublishedTraffic, ServiceTraffic, TRAFFIC_LEASE, TrafficView, forwarded,
};
use warren_drivers::network::kernel::nat::{
    Hold, Nat, ProxiedPort, VirtualService, VirtualServices,
};
use warren_drivers::network::kernel::{SourceFilter, conntrack};
use warren_drivers::network::{Backend, NetworkError, Owner};
use warren_proxy::control::SocketName;

/// How often the node checks that nobody has flushed its rules.
const VERIFY_INTERVAL: Duration = Duration::from_secs(10);

/// How often it checks whether the connections to a task that has left are closed.
const FLOW_CHECK_INTERVAL: Duration = Duration::from_millis(500);

/// The first wait after a failure. It doubles each time.
const INITIAL_BACKOFF: Duration = Duration::from_millis(50);

/// After this many failures in a row, which take about 3s, short names fall back to task addresses.
/// A few are normal at startup, until the route to the virtual addresses exists.
const FAILURES_MAX: u32 = 7;

/// How much longer than its drain time a task's connections are watched. The leader has stopped it
/// by then.
const WATCH_MARGIN: Duration = Duration::from_secs(60);

/// How long the connections to the last task of a held service delay its stop. That's enough for a
/// short request, and a pooled connection would never close.
const HELD_DRAIN: Duration = Duration::from_secs(1);

/// The inputs and outputs of the loop.
pub(super) struct Forwarder {
    pub(super) owner: Owner,
    pub(super) backend: Backend,
    pub(super) agent: Published,
    /// The traffic view, adapted to this node.
    pub(super) traffic: watch::Receiver<Arc<TrafficView>>,
    pub(super) sockets: watch::Receiver<Arc<OpenSockets>>,
    /// The epoch of the data plane that an earlier node process left running, or 0. The kernel's
    /// rules are that new.
    pub(super) adopted_epoch: u64,
    pub(super) reports: Reports,
    /// Whether the kernel forwards virtual addresses.
    pub(super) forwards: watch::Sender<bool>,
    pub(super) problems: watch::Sender<Problems>,
}

/// What the loop knows about the kernel's rules and flows.
struct KernelState {
    nat: Nat,
    filter: SourceFilter,
    /// The view that the rules were last written from.
    view: Arc<TrafficView>,
    /// Tasks that have left the view but may have open connections.
    leaving: BTreeMap<TaskId, LeavingTask>,
    /// Whether conntrack may still pin UDP flows to tasks that shouldn't get them.
    has_stale_flows: bool,
    /// Why the rules don't see packets between this node's containers, if networks need that.
    isolation_problem: Option<NodeProblem>,
}

struct LeavingTask {
    address: Ipv4Addr,
    /// When to stop watching its connections.
    until: Instant,
}

impl Forwarder {
    /// Runs forever.
    pub(super) async fn run(mut self) {
        let Some(me) = self.wait_for_startup().await else { return std::future::pending().await };
        let mut kernel = KernelState {
            nat: Nat::new(&self.owner, me.node),
            filter: SourceFilter::new(&self.owner, me.node),
            view: Arc::default(),
            leaving: BTreeMap::new(),
            has_stale_flows: true,
            isolation_problem: None,
        };

        // The previous node process had a lease, so don't reset a split while this one fetches its
        // first.
        let grace = if self.adopted_epoch > 0 { TRAFFIC_LEASE } else { Duration::ZERO };
        let grace_end = Instant::now() + grace;

        let mut verify_at = Instant::now() + VERIFY_INTERVAL;
        let mut failures = 0;
        let mut reported = Problems::new();
        loop {
            if Instant::now() >= verify_at {
                kernel.nat.verify().await;
                kernel.filter.verify().await;
                verify_at = Instant::now() + VERIFY_INTERVAL;
            }

            let has_lease = self.lease_end(grace_end) > Instant::now();
            let write_result = self.write_rules(&me, has_lease, &mut kernel).await;
            failures = if write_result.is_ok() { 0 } else { failures + 1 };
            if failures == FAILURES_MAX && self.agent.scoped.borrow().is_empty() {
                // Remove the stale rules, which would send clients to tasks that are gone, unless
                // scoped tasks need them for isolation. Ignore a failure, since the write's error
                // is reported below.
                let _ = kernel.nat.remove().await;
            }

            let mut wake_at = verify_at;
            if (1..FAILURES_MAX).contains(&failures) {
                // Retry with exponential backoff before reporting anything.
                wake_at = Instant::now() + INITIAL_BACKOFF * (1 << (failures - 1));
            } else {
                // Checking flows is slow on a busy machine, so acknowledge the epoch first, and let
                // a change cancel it.
                self.acknowledge(write_result.is_ok(), &kernel);
                let flow_check = tokio::select! {
                    biased;
                    flow_check = kernel.check_flows() => flow_check,
                    () = self.wait_for_change(wake_at, has_lease, grace_end) => continue,
                };
                // Acknowledge again, because the check may have found that leaving tasks have
                // drained.
                self.acknowledge(write_result.is_ok(), &kernel);

                let mut current_problems = Problems::new();
                current_problems.extend(problem(write_result, flow_check));
                current_problems.extend(kernel.isolation_problem.clone());
                for problem in conditions::report(&self.problems, &mut reported, current_problems) {
                    tracing::warn!(problem, "virtual addresses have a problem");
                }
            }

            if !kernel.leaving.is_empty() {
                wake_at = wake_at.min(Instant::now() + FLOW_CHECK_INTERVAL);
            }
            self.wait_for_change(wake_at, has_lease, grace_end).await;
        }
    }

    /// Waits until the node knows its subnet and a view that's no older than the rules in the
    /// kernel.
    async fn wait_for_startup(&mut self) -> Option<Membership> {
        let epoch_min = self.adopted_epoch.max(1);
        self.traffic.wait_for(|view| view.epoch >= epoch_min).await.ok()?;
        self.agent.membership.wait_for(Option::is_some).await.ok()?.clone()
    }

    fn lease_end(&mut self, grace_end: Instant) -> Instant {
        self.agent.traffic_lease.borrow_and_update().unwrap_or(grace_end)
    }

    /// Waits for `wake_at` or for a change that may affect the rules. The mere renewal of a lease
    /// doesn't.
    async fn wait_for_change(&mut self, wake_at: Instant, has_lease: bool, grace_end: Instant) {
        loop {
            let lease_end = self.lease_end(grace_end);
            if has_lease != (lease_end > Instant::now()) {
                return;
            }
            tokio::select! {
                () = sleep_until(wake_at) => return,
                Ok(()) = self.traffic.changed() => return,
                Ok(()) = self.sockets.changed() => return,
                Ok(()) = self.agent.scoped.changed() => return,
                Ok(()) = self.agent.readiness.changed() => return,
                Ok(()) = self.agent.traffic_lease.changed() => {}
                () = sleep_until(lease_end), if has_lease => {}
            }
        }
    }

    /// Writes the rules. Without a current lease, only stable revisions get connections, as in DNS
    /// and the proxy.
    async fn write_rules(
        &mut self,
        me: &Membership,
        has_lease: bool,
        kernel: &mut KernelState,
    ) -> Result<(), String> {
        let view = Arc::clone(&self.traffic.borrow_and_update());
        let readiness = Arc::clone(&self.agent.readiness.borrow_and_update());
        let open_sockets = Arc::clone(&self.sockets.borrow_and_update());

        self.filter_sources(me, &view, &mut kernel.filter)
            .await
            .map_err(|error| error.to_string())?;
        if !is_local_address(VIRTUAL_POOL.network().into()) {
            // Write no NAT rules: another network has these addresses, and containers may need to
            // reach it.
            return Err(format!("this machine has no local route to {VIRTUAL_POOL}"));
        }

        let services = if has_lease {
            services(&view, &readiness, &open_sockets)
        } else {
            services(&view.cut_off(), &readiness, &open_sockets)
        };

        let isolation = Isolation::new(&view, me.subnet, &self.agent.scoped.borrow_and_update());
        let has_members = !isolation.networks.is_empty() || !isolation.internal.is_empty();
        let filtered = if has_members { Nat::filter_bridges().await } else { Ok(()) };
        kernel.isolation_problem = filtered.err().map(|why| {
            let text = format!("tasks of apps can't start here: {why}");
            NodeProblem::new(NodeProblemKind::NoIsolation, text)
        });
        kernel.nat.isolate(isolation);

        kernel.has_stale_flows |= kernel.nat.written().is_none_or(|old| loses_task(old, &services));
        let written = kernel.nat.write((me.subnet, me.gateway()), services).await;
        written.map_err(|error| error.to_string())?;
        kernel.note_leaving(view);

        if let Err(error) = Nat::allow_hairpin(me.gateway()).await {
            tracing::warn!(%error, "tasks may not reach themselves through a virtual address");
        }
        Ok(())
    }

    async fn filter_sources(
        &self,
        me: &Membership,
        view: &TrafficView,
        filter: &mut SourceFilter,
    ) -> Result<(), NetworkError> {
        let peers = peer_addresses(view, me.node);
        let sources = if self.backend == Backend::None {
            // The operator routes the pool.
            Ipv4Net::default()
        } else if peers.is_empty() {
            // A single node has no route that keeps replies to a forged address of the pool from
            // reaching the link.
            me.subnet
        } else {
            self.owner.pool.trunc()
        };
        filter.write(me.subnet, sources, &peers).await
    }

    /// Tells the rest of the node what the kernel does now.
    fn acknowledge(&self, forwards: bool, kernel: &KernelState) {
        self.forwards.send_if_modified(|known| std::mem::replace(known, forwards) != forwards);
        let busy = kernel.leaving.keys().copied().collect();
        let epoch = kernel.view.epoch;
        let isolates = kernel.isolation_problem.is_none();
        let ack = forwards.then_some(KernelAck { epoch, busy, isolates });
        self.reports.update(|instances| instances.set_kernel(ack));
    }
}

/// The other machines that run containers.
fn peer_addresses(view: &TrafficView, own: NodeId) -> BTreeSet<Ipv4Addr> {
    let mut addresses = BTreeSet::new();
    for host in view.hosts.values().filter(|host| host.node != own && host.subnet.is_some()) {
        if let IpAddr::V4(address) = host.address {
            addresses.insert(address);
        }
    }
    addresses
}

fn problem(written: Result<(), String>, checked: Result<(), NetworkError>) -> Option<NodeProblem> {
    let text = match (written, checked) {
        (Err(why), _) => format!(
            "the virtual addresses of services don't work here, so short names resolve to tasks, and tasks don't \
             see their clients' addresses: {why}"
        ),
        (_, Err(why)) => format!(
            "the virtual addresses of services may keep sending UDP to tasks that have stopped: {why}"
        ),
        (Ok(()), Ok(())) => return None,
    };
    Some(NodeProblem::new(NodeProblemKind::VirtualAddresses, text))
}

impl KernelState {
    /// Starts watching the tasks that `view` no longer lists.
    fn note_leaving(&mut self, view: Arc<TrafficView>) {
        let before = std::mem::replace(&mut self.view, view);
        let now = Instant::now();
        for (name, old) in &before.services {
            let service = self.view.services.get(name);
            let is_held = service.is_some_and(|service| service.is_held);
            let until = now + if is_held { HELD_DRAIN } else { old.drain + WATCH_MARGIN };

            let new = service.map_or(&[][..], |new| &new.endpoints);
            for endpoint in &old.endpoints {
                // A view keeps its endpoints sorted by task.
                if new.binary_search_by_key(&endpoint.task, |current| current.task).is_err() {
                    self.leaving
                        .insert(endpoint.task, LeavingTask { address: endpoint.address, until });
                }
            }
        }

        self.leaving.retain(|_, task| task.until > now);
    }

    /// Moves UDP flows off tasks that no longer get traffic, and forgets leaving tasks without an
    /// open connection. Safe to cancel.
    async fn check_flows(&mut self) -> Result<(), NetworkError> {
        if !self.has_stale_flows && self.leaving.is_empty() {
            return Ok(());
        }

        let flows = conntrack::flows(!self.has_stale_flows).await?;
        let (udp, tcp): (Vec<_>, Vec<_>) = flows.into_iter().partition(|flow| flow.is_udp);
        let connected: BTreeSet<_> = tcp.iter().map(|flow| flow.target).collect();
        self.leaving.retain(|_, task| connected.contains(&task.address));

        for flow in udp {
            let service = self.nat.written().and_then(|services| services.get(&flow.service));
            let tasks = service.map_or(&[][..], |service| &service.tasks);
            if self.has_stale_flows && tasks.iter().all(|task| task.address != flow.target) {
                flow.delete().await?;
            }
        }
        self.has_stale_flows = false;
        Ok(())
    }
}

/// Whether a flow that was forwarded by the `old` rules may now go to the wrong place.
fn loses_task(old: &VirtualServices, new: &VirtualServices) -> bool {
    old.iter().any(|(address, old)| {
        let new = new.get(address).map_or(&[][..], |new| &new.tasks);
        let is_kept = |address| new.iter().any(|task| task.address == address);
        old.tasks != new
            && (old.tasks.is_empty() || !old.tasks.iter().all(|task| is_kept(task.address)))
    })
}

/// The rules for `view`. `readiness` is what this node knows about its own tasks.
fn services(
    view: &TrafficView,
    readiness: &BTreeMap<TaskId, bool>,
    open: &OpenSockets,
) -> VirtualServices {
    let reachable = view.hosts.values().filter(|host| host.subnet.is_some());
    let reachable: BTreeSet<NodeId> = reachable.map(|host| host.node).collect();
    let is_ready =
        |endpoint: &Endpoint| endpoint.ready && readiness.get(&endpoint.task) != Some(&false);

    let services = view.services.values().filter_map(|service| {
        let address = service.virtual_address?;
        let endpoints =
            service.endpoints.iter().filter(|endpoint| reachable.contains(&endpoint.node));
        let tasks = forwarded(service, &endpoints.collect::<Vec<_>>(), is_ready);
        let hold = service.is_held.then(|| Hold {
            exempt: view.exempt_from_hold(service),
            proxied: proxied(service, open, PublishedTraffic::is_held_by_proxy),
        });
        let proxied = proxied(service, open, |port| port.app.has_requests());
        Some((address, VirtualService { proxied, tasks, hold }))
    });
    services.collect()
}

/// The selected ports that the proxy has a socket for. The kernel forwards any that it couldn't
/// open.
fn proxied(
    service: &ServiceTraffic,
    open: &OpenSockets,
    is_selected: fn(&PublishedTraffic) -> bool,
) -> Vec<ProxiedPort> {
    let ports = service.published.iter().filter_map(|published| {
        let address = published.virtual_address()?;
        let port = published.port.port;
        let socket = open.get(&SocketName::published((address, port).into(), Protocol::Tcp))?;
        let proxy_port = SockRef::from(socket).local_addr().ok()?.as_socket()?.port();
        is_selected(published).then_some(ProxiedPort { port, proxy_port })
    });
    ports.collect()
}
