//! The configuration of a node. The command line reads it from flags, the environment and files.

use crate::AGENT_SOCKET;
use ipnet::Ipv4Net;
use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::PathBuf;
use std::time::Duration;
use warren_core::host_access::OpenPath;
use warren_core::spec::{HookUrl, HostName, LabelKey};
use warren_core::timings::Timings;
use warren_drivers::network::Backend;
use warren_manager::FreezeWindow;
use warren_outbound::hook::Targets;
use warren_wire::channel::Target;
use warren_wire::pki::JoinToken;

/// The file in the data directory with the settings for the next start.
pub const SAVED: &str = "settings.toml";

/// The default address pool of a new cluster.
pub const DEFAULT_POOL: Ipv4Net = Ipv4Net::new_assert(Ipv4Addr::new(10, 210, 0, 0), 16);

/// The runtime for tasks.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum RuntimeChoice {
    /// Docker if it's available, otherwise processes.
    Auto,
    /// Docker.
    Docker,
    /// Processes.
    Process,
}

/// The storage engine for the cluster's state.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum StoreChoice {
    /// redb
    Redb,
    /// sled
    Sled,
}

/// The format of log messages.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum LogFormat {
    /// Human-readable.
    Text,
    /// Machine-readable.
    Json,
}

/// The DNS servers for names outside the zone.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Upstreams {
    /// This machine's resolvers.
    Host,
    /// These servers. If the list is empty, Warren refuses queries for other names.
    These(Vec<SocketAddr>),
}

/// The cluster that a new node joins.
#[derive(Clone, Debug)]
pub struct Join {
    /// The address of one of its managers.
    pub manager: String,
    /// The join token. A node that has already joined doesn't need one to look for its managers at
    /// that address.
    pub token: Option<JoinToken>,
}

/// The configuration of a node. `docs/reference/config.md` explains each setting.
#[derive(Clone, Debug)]
pub struct NodeConfig {
    /// The directory for everything that the node stores.
    pub data_dir: PathBuf,
    /// The runtime for tasks.
    pub runtime: RuntimeChoice,
    /// Docker's socket.
    pub docker_socket: PathBuf,
    /// The address for metrics and health. Absent if they are off.
    pub http: Option<SocketAddr>,
    /// A second prefix for the rollout metrics. Empty if there is none.
    pub metrics_alias_prefix: String,
    /// The address of the DNS server for this machine.
    pub dns: SocketAddr,
    /// The DNS servers for names outside the zone.
    pub dns_upstreams: Upstreams,
    /// Whether common DNS queries bypass the resolver.
    pub dns_fast_path: bool,
    /// The addresses to bind published ports on. Empty means all of the machine's addresses.
    pub publish_addresses: Vec<IpAddr>,
    /// Whether the node is an entry point: it serves the published ports and the routes of
    /// services.
    pub ingress: bool,
    /// Whether the node serves the dashboard at the HTTPS routes of the service `warren-dashboard`.
    pub dashboard: bool,
    /// The storage engine for the cluster's state.
    pub store: StoreChoice,
    /// The DNS zone of a new cluster.
    pub zone: String,
    /// The address pool of a new cluster.
    pub pool: Ipv4Net,
    /// The timings of a new cluster.
    pub timings: Timings,
    /// The loopback subnet for tasks that run as processes. If absent, the node picks one at its
    /// first start.
    pub process_subnet: Option<Ipv4Net>,
    /// How containers reach those of other nodes.
    pub network: Backend,
    /// The UDP port for WireGuard.
    pub wireguard_port: u16,
    /// The directory with the sockets of userspace WireGuard implementations.
    pub wireguard_sockets: PathBuf,
    /// The address for other machines.
    pub listen: SocketAddr,
    /// Maximum API calls per second per caller, or 0 for no limit.
    pub calls_per_second: u32,
    /// The disk space that pushed images may take on a manager.
    pub image_space: warren_core::units::Bytes,
    /// The host directories that any service may mount.
    pub open_paths: Vec<OpenPath>,
    /// The networks that hooks may be sent to.
    pub hook_targets: Targets,
    /// The Prometheus server for metrics that name none.
    pub prometheus: Option<HookUrl>,
    /// The lifetime of the certificates that this manager signs.
    pub certificate_life: Duration,
    /// The directory URL of the ACME server that this manager orders certificates from.
    pub acme_directory: String,
    /// The contact email address for the ACME account.
    pub acme_email: Option<String>,
    /// The CA bundle for verifying the ACME server. Defaults to the system's trust store.
    pub acme_ca: Option<PathBuf>,
    /// The address at which other nodes reach this machine. Defaults to its outbound source
    /// address.
    pub advertise: Option<IpAddr>,
    /// The cluster to join. If absent, the node continues with its cluster, or creates one.
    pub join: Option<Join>,
    /// The node's name. Defaults to the machine's hostname.
    pub hostname: Option<HostName>,
    /// The labels that the node gives itself.
    pub node_labels: BTreeMap<LabelKey, String>,
    /// The filter for log messages.
    pub log: String,
    /// The format of log messages.
    pub log_format: LogFormat,
    /// Whether text in the log may have colors.
    pub log_colors: bool,
    /// The calendar times at which this manager holds rollouts.
    pub freeze_windows: Vec<FreezeWindow>,
    /// How long the node may take to stop.
    pub stop_timeout: Duration,
    /// The content of [`SAVED`] for the next start.
    pub saved: String,
}

impl NodeConfig {
    /// The socket to which the agent of a manager connects.
    pub(crate) fn agent_target(&self) -> Target {
        Target::Unix(self.data_dir.join(AGENT_SOCKET))
    }
}

#[cfg(test)]
impl NodeConfig {
    /// A baseline configuration for tests.
    pub(crate) fn example() -> Self {
        let local = |port| SocketAddr::from((Ipv4Addr::LOCALHOST, port));
        Self {
            data_dir: "/var/lib/warren".into(),
            runtime: RuntimeChoice::Auto,
            docker_socket: "/var/run/docker.sock".into(),
            http: None,
            metrics_alias_prefix: String::new(),
            dns: local(7453),
            dns_upstreams: Upstreams::Host,
            dns_fast_path: true,
            publish_addresses: Vec::new(),
            ingress: true,
            dashboard: false,
            store: StoreChoice::Redb,
            zone: "warren".to_owned(),
            pool: DEFAULT_POOL,
            timings: Timings::STANDARD,
            process_subnet: None,
            network: Backend::Auto,
            wireguard_port: 7403,
            wireguard_sockets: "/var/run/wireguard".into(),
            listen: (Ipv4Addr::UNSPECIFIED, 7400).into(),
            calls_per_second: 0,
            image_space: warren_core::units::Bytes::from_mib(1024),
            open_paths: Vec::new(),
            hook_targets: Targets::default(),
            prometheus: None,
            certificate_life: Duration::from_secs(3_600),
            acme_directory: "https://acme.example/directory".to_owned(),
            acme_email: None,
            acme_ca: None,
            advertise: None,
            join: None,
            hostname: None,
            node_labels: BTreeMap::new(),
            log: "info".to_owned(),
            log_format: LogFormat::Text,
            log_colors: false,
            freeze_windows: Vec::new(),
            stop_timeout: Duration::from_secs(20),
            saved: String::new(),
        }
    }
}
