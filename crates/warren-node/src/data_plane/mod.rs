//! The node's side of its data plane: the unprivileged process that answers DNS queries and
//! forwards requests to tasks.
//!
//! The node process opens the sockets and passes them on, along with the traffic view, the
//! readiness of its own tasks and the leader's lease. It gets back the acknowledgements for the
//! leader. The data plane keeps running if this process exits, and the next one adopts it. The
//! messages are in `proto/warren/internal/v1/data_plane.proto`.

mod addresses;
mod connection;
mod dashboard_routes;
mod firewalled;
mod forwarder;
mod instances;
mod lifecycle;
mod local_view;
mod process;
mod sockets;
mod traffic_changes;
mod updates;
mod wanted;

pub use process::stop_data_plane;
pub(crate) use sockets::CONTAINER_PORT;
pub use traffic_changes::set_traffic;

use crate::config::{LogFormat, NodeConfig, Upstreams};
use crate::error::Result;
use crate::identity::Member;
use crate::manager::cluster::FIRST_NODE;
use crate::server::files_max;
use crate::status::conditions::Problems;
use crate::storage::data_dir::DataDir;
use connection::{MetricsReport, Reports};
use forwarder::Forwarder;
use instances::{Instances, KernelAck};
use ipnet::Ipv4Net;
use lifecycle::Lifecycle;
use process::Running;
use sockets::{SocketSettings, Sockets};
use std::collections::BTreeMap;
use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::net::SocketAddr;
use std::num::NonZeroUsize;
use std::os::fd::OwnedFd;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{mpsc, watch};
use tokio::task::JoinSet;
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;
use traffic_changes::TrafficChanges;
use updates::Updates;
use warren_agent::{Acked, Agent, History, Published};
use warren_core::id::NodeId;
use warren_core::paths::Paths;
use warren_drivers::network::{Backend, Owner};
use warren_proxy::control::SocketName;
use warren_wire::convert::request_counts::SERVICES_MAX;
use warren_wire::internal;

/// Maximum DNS worker threads. Four can answer more queries than a machine's services send.
const WORKERS_MAX: usize = 4;

/// The response rate limit per foreign network, per second: far more than a caching resolver needs,
/// and far less than a flood.
const FOREIGN_ANSWERS_PER_SECOND: u32 = 500;

/// The capacity of the queue of request counts for the agent. The data plane sends one per service
/// every two seconds.
const COUNTS_QUEUED: usize = SERVICES_MAX;

/// Timeout for the data plane's metrics. If it expires, the page has only those of the node
/// process.
const METRICS_TIMEOUT: Duration = Duration::from_secs(2);

/// Open sockets by their names.
type OpenSockets = BTreeMap<SocketName, Arc<OwnedFd>>;

/// The data plane of this node, before it is connected with the agent.
pub(crate) struct DataPlane {
    data_dir: PathBuf,
    settings: internal::DataPlaneSettings,
    /// The data planes that an earlier node process has started.
    running: Vec<Running>,
    sockets: Sockets,
    traffic_changes: TrafficChanges,
    /// The certificates for routes that a running data plane has. The node continues with them
    /// until the leader sends others.
    certificates: internal::Certificates,
    reports: Reports,
    /// A counter of metrics requests.
    metrics_requests: watch::Sender<u64>,
    /// The port of the dashboard at 127.0.0.1, if this node serves one.
    dashboard: Option<u16>,
    /// The results of the node's network probes.
    paths: watch::Receiver<Option<Paths>>,
}

impl DataPlane {
    /// Finds the data plane that is already running, and opens the missing ones of the `dns`
    /// addresses. `member` is absent on a node that is about to create its cluster. The receiver
    /// gets the requests that the leader counts.
    ///
    /// # Errors
    /// An address cannot be opened.
    pub(crate) async fn prepare(
        config: &NodeConfig,
        dir: &Arc<DataDir>,
        member: Option<&Member>,
        dns: &[SocketAddr],
        paths: watch::Receiver<Option<Paths>>,
        history: &History,
    ) -> Result<(Self, mpsc::Receiver<internal::RequestCounts>)> {
        let socket_settings = SocketSettings {
            node: member.map_or(FIRST_NODE, |member| member.node),
            publish_addresses: config.publish_addresses.iter().copied().collect(),
            ingress: config.ingress,
            pool: pool(config, member),
            workers: workers(),
            sockets_max: sockets_max(files_max()),
        };
        let settings = settings(config, &socket_settings)?;

        let (running, handover) = process::find(&config.data_dir).await;
        let sockets = Sockets::new(socket_settings, handover.sockets, dns)?;

        let (counts, counts_rx) = mpsc::channel(COUNTS_QUEUED);
        let metrics_requests = watch::channel(0).0;
        let reports = Reports {
            instances: watch::channel(Instances::default()).0,
            acked: watch::channel(Acked::default()).0,
            counts,
            history: history.clone(),
            metrics_requests: metrics_requests.subscribe(),
            metrics: watch::Sender::default(),
            problems: watch::Sender::default(),
        };

        let certificates = if config.ingress { handover.certificates } else { None };
        let data_plane = Self {
            data_dir: config.data_dir.clone(),
            settings,
            running,
            sockets,
            traffic_changes: TrafficChanges::open(dir)?,
            certificates: certificates.unwrap_or_default(),
            reports,
            metrics_requests,
            dashboard: None,
            paths,
        };
        Ok((data_plane, counts_rx))
    }

    /// Connects the agent with the data plane. `counts` are the requests that the leader counts.
    pub(crate) fn connect(
        &self,
        agent: Agent,
        counts: mpsc::Receiver<internal::RequestCounts>,
    ) -> Agent {
        let agent = agent.acknowledged_by(self.acked()).with_counts(counts);
        agent
            .with_certificates(self.certificates.clone())
            .with_history(self.reports.history.clone())
    }

    /// Points the dashboard service's routes at this port on 127.0.0.1.
    pub(crate) fn route_to_dashboard(&mut self, port: u16) {
        self.dashboard = Some(port);
    }

    /// The DNS addresses, without the gateway of the tasks' network.
    pub(crate) fn dns(&self) -> Vec<SocketAddr> {
        self.sockets.dns().to_vec()
    }

    /// What the data plane has acknowledged, for the leader.
    pub(crate) fn acked(&self) -> watch::Receiver<Acked> {
        self.reports.acked.subscribe()
    }

    /// The metrics of the data plane.
    pub(crate) fn metrics(&self) -> Metrics {
        let requests = self.metrics_requests.clone();
        Metrics { requests, responses: self.reports.metrics.subscribe() }
    }

    /// Keeps the data plane running and up to date until `shutdown`, after which it carries on by
    /// itself. If the tasks are containers, `network` owns their network, whose gateway also gets
    /// DNS and the kernel's virtual addresses.
    pub(crate) async fn run(
        self,
        agent: Published,
        network: Option<(Owner, Backend)>,
        problems: watch::Sender<Problems>,
        shutdown: CancellationToken,
    ) {
        let (local_view_tx, local_view_rx) = watch::channel(Arc::default());
        let open_sockets = self.sockets.subscribe();
        let entry_addresses = self.sockets.subscribe_to_addresses();
        let updates = Updates {
            readiness: agent.readiness.clone(),
            own_dns: agent.own_dns.clone(),
            lease: agent.traffic_lease.clone(),
            counted_services: agent.count_requests.clone(),
            metrics_requests: self.metrics_requests.subscribe(),
            certificates: agent.certificates.clone(),
            traffic: local_view_rx.clone(),
            sockets: open_sockets.clone(),
        };

        let Self { data_dir, settings, running, sockets, traffic_changes, reports, .. } = self;
        let own = NodeId(settings.node_id);
        let splits = traffic_changes.splits();

        let mut loops = JoinSet::new();
        let has_containers = network.is_some();
        let (forwards, forwards_rx) = watch::channel(has_containers);
        if let Some((owner, backend)) = network {
            reports.update(|instances| instances.set_kernel(Some(KernelAck::default())));
            let forwarder = Forwarder {
                owner,
                backend,
                agent: agent.clone(),
                traffic: local_view_rx,
                sockets: open_sockets.clone(),
                adopted_epoch: running
                    .iter()
                    .map(|instance| instance.epoch)
                    .max()
                    .unwrap_or_default(),
                reports: reports.clone(),
                forwards,
                problems: problems.clone(),
            };
            loops.spawn(forwarder.run());
        }

        loops.spawn(reports.clone().forward_problems(problems.clone()));
        let leader_view = agent.traffic.clone();
        loops.spawn(firewalled::follow(
            own,
            leader_view.clone(),
            entry_addresses,
            problems.clone(),
        ));

        let inputs = local_view::Inputs {
            traffic: leader_view,
            splits,
            sockets: open_sockets,
            forwards: forwards_rx,
            paths: self.paths,
        };
        loops.spawn(local_view::follow(own, inputs, self.dashboard, local_view_tx));

        loops.spawn(traffic_changes.run(agent.clone(), shutdown.clone()));
        // Open sockets in a separate task, because finding out who holds a port is slow on a large
        // machine.
        loops.spawn(sockets.follow(agent, has_containers, problems.clone()));

        let lifecycle = Lifecycle { data_dir, settings, updates, reports };
        tokio::select! {
            () = shutdown.cancelled() => {}
            () = lifecycle.run(running, problems) => {}
            // Before the shutdown, this only happens if one of them panics.
            _ = loops.join_next() => {}
        }
    }
}

/// Asks the data plane for its metrics.
#[derive(Clone)]
pub(crate) struct Metrics {
    /// The number of requests.
    requests: watch::Sender<u64>,
    responses: watch::Receiver<MetricsReport>,
}

impl Metrics {
    /// The current metrics in the Prometheus text format. Empty if the data plane doesn't respond
    /// in time.
    pub(crate) async fn text(&self) -> String {
        let mut number = 0;
        self.requests.send_modify(|count| {
            *count += 1;
            number = *count;
        });

        let mut responses = self.responses.clone();
        let response = responses.wait_for(|report| report.requests >= number);
        let response = timeout(METRICS_TIMEOUT, response).await.ok().and_then(Result::ok);
        response.map(|response| response.text.clone()).unwrap_or_default()
    }
}

/// What the data plane has to know before it can serve.
fn settings(config: &NodeConfig, sockets: &SocketSettings) -> Result<internal::DataPlaneSettings> {
    let dns = internal::DnsSettings {
        upstreams: upstreams(&config.dns_upstreams).iter().map(ToString::to_string).collect(),
        workers: u32::try_from(sockets.workers.get()).unwrap_or(u32::MAX),
        local_networks: vec![sockets.pool.to_string()],
        foreign_answers_per_second: FOREIGN_ANSWERS_PER_SECOND,
        fast_path: config.dns_fast_path,
    };
    let mut settings = internal::DataPlaneSettings {
        node_id: sockets.node.0,
        program: String::new(),
        log_filter: config.log.clone(),
        log_json: config.log_format == LogFormat::Json,
        log_colors: config.log_colors,
        dns: Some(dns),
    };

    // A data plane's settings are immutable, so changing them requires a new one. So does dropping
    // an entry point's certificates.
    let mut hasher = DefaultHasher::new();
    (format!("{settings:?}"), config.ingress).hash(&mut hasher);
    settings.program = format!("{}:{:016x}", process::program()?, hasher.finish());
    Ok(settings)
}

/// The containers' address pool. Containers may resolve names outside the zone, but other machines
/// may not. Only the node that creates the cluster chooses the pool, so the setting has no effect
/// on any other.
fn pool(config: &NodeConfig, member: Option<&Member>) -> Ipv4Net {
    member.map_or(config.pool, |member| member.pool)
}

/// Maximum data plane sockets, given a file descriptor limit of `files`. Connections may use half
/// of it, and the process holds a second copy of each socket while it connects to a data plane.
fn sockets_max(files: u64) -> usize {
    usize::try_from(files / 4).unwrap_or(usize::MAX)
}

fn workers() -> NonZeroUsize {
    let cores = std::thread::available_parallelism().map_or(1, NonZeroUsize::get);
    NonZeroUsize::new(cores.min(WORKERS_MAX)).unwrap_or(NonZeroUsize::MIN)
}

/// The DNS servers for names outside the zone.
pub(crate) fn upstreams(wanted: &Upstreams) -> Vec<SocketAddr> {
    match wanted {
        Upstreams::These(these) => these.clone(),
        Upstreams::Host => match std::fs::read_to_string("/etc/resolv.conf") {
            Ok(text) => warren_dns::upstreams_of(&text),
            Err(error) => {
                tracing::warn!(%error, "cannot read resolv.conf, refusing names outside the zone");
                Vec::new()
            }
        },
    }
}

#[cfg(test)]
mod tests;
