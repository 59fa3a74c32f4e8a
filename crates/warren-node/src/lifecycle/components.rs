//! A node's components. All are constructed first, and then started in order.

use crate::config::NodeConfig;
use crate::dashboard::Dashboard;
use crate::data_plane::DataPlane;
use crate::error::{Error, Kind, Result, failed};
use crate::facts::{facts, hello};
use crate::identity::certificates::{CertificateHolder, ManagerPort, Signer};
use crate::identity::known_managers::TrustedManagers;
use crate::identity::{Identity, Member};
use crate::lifecycle::background::{BackgroundTask, BackgroundTasks};
use crate::lifecycle::running::RunningNode;
use crate::manager::cluster;
use crate::manager::{ManagerPart, RunningRole};
use crate::network::encryption::NodeWireGuard;
use crate::network::probes::Prober;
use crate::network::subnet;
use crate::network::{self, ContainerNetwork};
use crate::runtime::NodeRuntime;
use crate::server;
use crate::status::conditions::Problems;
use crate::status::ready::Ready;
use crate::status::{http, metrics};
use crate::storage::data_dir::DataDir;
use crate::storage::disk;
use crate::storage::permissions;
use metrics_exporter_prometheus::PrometheusHandle;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use tokio::net::TcpListener;
use tokio::sync::watch;
use warren_agent::{Agent, History, Published, Recorder};
use warren_core::objects::node::{NodeFacts, Role};
use warren_core::paths::Paths;
use warren_drivers::network::{Backend, Owner};
use warren_wire::channel::Target;

/// The components that can be constructed without starting anything.
pub(crate) struct Components {
    identity: Arc<Identity>,
    runtime: NodeRuntime,
    recorder: PrometheusHandle,
    http: Option<TcpListener>,
    agent: Agent,
    published: Published,
    history: History,
    history_recorder: Recorder,
    address: IpAddr,
    data_plane: DataPlane,
    /// Absent on a node that is about to create its cluster.
    member: Option<Member>,
    /// Absent on a worker.
    manager: Option<ManagerPart>,
    /// The port on which a worker answers other nodes' liveness probes. `None` if it has no such
    /// port.
    liveness_port: Option<TcpListener>,
    /// The problems of this node.
    problems: watch::Sender<Problems>,
    /// The results of its network probes.
    paths: watch::Sender<Option<Paths>>,
    /// How traffic between the containers of different nodes is encrypted. Absent if it never is.
    wireguard: Option<NodeWireGuard>,
}

impl Components {
    /// Creates all parts. If the settings ask for it and it has not happened yet, the node joins
    /// its cluster.
    ///
    /// # Errors
    /// A part cannot be created. The error says what to do.
    pub(crate) async fn prepare(
        config: &NodeConfig,
        dir: &Arc<DataDir>,
        identity: &Arc<Identity>,
        recorder: &PrometheusHandle,
        shutdown: watch::Sender<warren_agent::Shutdown>,
    ) -> Result<Self> {
        let runtime = NodeRuntime::choose(config, dir, identity.member(dir)?.is_some()).await?;
        let http = config.http.map(http::bind).transpose()?;
        let Enrollment { member, listener, facts } =
            enroll(config, dir, identity, &runtime).await?;

        let is_manager = member.as_ref().is_none_or(|member| member.role == Role::Manager);

        let (problems, problems_rx) = watch::channel(Problems::new());
        let paths = watch::Sender::new(None);
        let (wireguard, encryption) =
            NodeWireGuard::begin(config, dir, member.as_ref(), &facts).await?;
        let options = warren_agent::Options {
            data_dir: dir.agent(),
            files: runtime.files(dir),
            key: identity.fingerprint().to_string(),
            dialer: identity.dialer(),
            managers: own_manager(config, member.as_ref()),
            facts: facts.clone(),
            encryption,
            manager: is_manager,
            subnet: runtime.subnet,
            labels: labels(config),
            ingress: config.ingress,
            resolver: runtime.has_containers(),
            mtu: mtu(config, &runtime, &facts).await,
            problems: problems_rx,
            paths: paths.subscribe(),
            shutdown,
        };
        let (agent, published) = Agent::new(options, runtime.opener()).map_err(failed)?;
        permissions::restrict(dir.path())?;

        let listen = dns_addresses(config, &runtime);
        let (history_recorder, history) = Recorder::new(&dir.agent());
        let (data_plane, counts) =
            DataPlane::prepare(config, dir, member.as_ref(), &listen, paths.subscribe(), &history)
                .await?;
        let agent = data_plane.connect(agent, counts);

        let (manager, liveness_port) = match listener {
            Some(listener) if is_manager => {
                let member = member.as_ref();
                let address = SocketAddr::new(facts.address, facts.port).to_string();
                let part = ManagerPart::prepare(config, dir, identity, member, listener, address);
                (Some(part.await?), None)
            }
            listener => (None, listener),
        };

        Ok(Self {
            identity: Arc::clone(identity),
            runtime,
            recorder: recorder.clone(),
            http,
            agent,
            published,
            history,
            history_recorder,
            address: facts.address,
            data_plane,
            member,
            manager,
            liveness_port,
            problems,
            paths,
            wireguard,
        })
    }

    /// Starts the components in dependency order. [`RunningNode::finish_startup`] waits for the
    /// rest.
    ///
    /// # Errors
    /// A part of the node failed, or the cluster could not be created.
    pub(crate) async fn start(
        mut self,
        config: &NodeConfig,
        dir: &Arc<DataDir>,
        tasks: &mut BackgroundTasks,
    ) -> Result<RunningNode> {
        self.serve_dashboard(config, tasks)?;
        let ready = self.readiness(config);
        let dns = self.data_plane.dns();
        let http = self.start_monitoring(config, dir, &ready, tasks)?;

        let is_open = self.liveness_port.is_some();
        if let Some(listener) = self.liveness_port {
            server::serve_liveness_probes(listener, self.identity.credentials(), tasks);
        }
        let role = match (self.manager, self.member) {
            (Some(manager), member) => {
                manager.start(config, dir, &self.identity, member, tasks).await?
            }
            (None, Some(member)) => {
                let managers = TrustedManagers {
                    identity: Arc::clone(&self.identity),
                    dir: Arc::clone(dir),
                    extra_addresses: config.join.iter().map(|join| join.manager.clone()).collect(),
                };
                follow_managers(managers, &self.published, tasks);
                RunningRole::worker(member)
            }
            (None, None) => return Err(Error::new(Kind::Failed, "a node is one of a cluster")),
        };

        let has_containers = self.runtime.has_containers();
        let owner = has_containers.then(|| role.member.owner());
        let network = owner.clone().map(|owner| (owner, config.network));
        run_data_plane(self.data_plane, &self.published, network, &self.problems, tasks);
        let agent = self.agent;
        tasks.spawn_simple(BackgroundTask::Agent, |stop| agent.run(stop));
        run_history(self.history_recorder, &self.published, tasks);

        let holder = CertificateHolder {
            identity: Arc::clone(&self.identity),
            dir: Arc::clone(dir),
            member: role.member.clone(),
        };
        run_certificate_renewal(&holder, &role, tasks);

        if let Some(owner) = owner {
            let network = ContainerNetwork {
                owner,
                backend: config.network,
                address: self.address,
                wireguard: self.wireguard,
            };
            run_network(network, &self.published, self.paths, &self.problems, tasks);
        }

        let port = ManagerPort { listen: config.listen, is_open, problems: self.problems };
        Ok(RunningNode {
            holder,
            port,
            role,
            ready,
            published: self.published,
            dns,
            http,
            has_containers,
            runtime: self.runtime.info.kind.to_string(),
        })
    }

    /// Starts the metrics, the disk check and the HTTP server. Returns that server's address,
    /// unless it's off.
    fn start_monitoring(
        &mut self,
        config: &NodeConfig,
        dir: &DataDir,
        ready: &Ready,
        tasks: &mut BackgroundTasks,
    ) -> Result<Option<SocketAddr>> {
        let page = metrics::Page {
            recorder: self.recorder.clone(),
            manager: self.manager.as_ref().map(ManagerPart::handle),
            data_plane: self.data_plane.metrics(),
            usage: self.published.usage.clone(),
            alias_prefix: config.metrics_alias_prefix.clone(),
        };
        let address = match self.http.take() {
            Some(listener) => Some(serve_http(listener, page, ready, tasks)?),
            None => None,
        };

        tasks.spawn_simple(BackgroundTask::Upkeep, |stop| {
            metrics::upkeep(self.recorder.clone(), stop)
        });

        let mut disks = vec![dir.path().to_owned()];
        disks.extend(self.runtime.info.data_root.clone());
        tasks.spawn_simple(BackgroundTask::Disk, |stop| {
            disk::watch(disks, self.problems.clone(), self.history.clone(), stop)
        });
        Ok(address)
    }

    fn readiness(&self, config: &NodeConfig) -> Ready {
        Ready::new(
            self.manager.as_ref().map(ManagerPart::handle),
            self.published.clone(),
            self.data_plane.acked(),
            self.problems.subscribe(),
            self.paths.subscribe(),
            config.ingress,
        )
    }

    /// Serves the dashboard, if the settings ask for it.
    fn serve_dashboard(&mut self, config: &NodeConfig, tasks: &mut BackgroundTasks) -> Result {
        if !config.dashboard {
            return Ok(());
        }

        let dashboard = Dashboard::open(&self.identity)?;
        self.data_plane.route_to_dashboard(dashboard.port());
        let traffic = self.published.traffic.clone();
        let problems = self.problems.clone();
        tasks
            .spawn_simple(BackgroundTask::Dashboard, |stop| dashboard.run(traffic, problems, stop));
        Ok(())
    }
}

/// The containers' MTU, if it differs from that of the runtime's own networks.
async fn mtu(config: &NodeConfig, runtime: &NodeRuntime, facts: &NodeFacts) -> Option<u16> {
    if !runtime.has_containers() {
        return None;
    }
    network::mtu(config.network, facts.address).await
}

/// The DNS server's initial addresses. Containers query their network's gateway, which is added
/// later.
fn dns_addresses(config: &NodeConfig, runtime: &NodeRuntime) -> Vec<SocketAddr> {
    let mut addresses = vec![config.dns];
    if let Some(subnet) = runtime.subnet {
        addresses.push(SocketAddr::from((subnet::first_host(subnet), subnet::DNS_PORT)));
    }
    addresses
}

fn follow_managers(managers: TrustedManagers, published: &Published, tasks: &mut BackgroundTasks) {
    let known = published.clone();
    tasks.spawn_simple(BackgroundTask::Managers, |stop| managers.follow(known, stop));
}

fn run_certificate_renewal(
    holder: &CertificateHolder,
    role: &RunningRole,
    tasks: &mut BackgroundTasks,
) {
    let signer = match &role.node_ca {
        Some(node_ca) => Signer::Itself(node_ca.clone()),
        None => Signer::Managers,
    };
    let holder = holder.clone();
    tasks.spawn_simple(BackgroundTask::Certificates, |stop| holder.run_renewal(signer, stop));
}

fn run_data_plane(
    data_plane: DataPlane,
    agent: &Published,
    network: Option<(Owner, Backend)>,
    problems: &watch::Sender<Problems>,
    tasks: &mut BackgroundTasks,
) {
    let agent = agent.clone();
    let problems = problems.clone();
    tasks.spawn_simple(BackgroundTask::DataPlane, |stop| {
        data_plane.run(agent, network, problems, stop)
    });
}

fn run_history(recorder: Recorder, agent: &Published, tasks: &mut BackgroundTasks) {
    tasks.spawn_simple(BackgroundTask::History, |stop| recorder.run(agent.clone(), stop));
}

fn run_network(
    network: ContainerNetwork,
    agent: &Published,
    paths: watch::Sender<Option<Paths>>,
    problems: &watch::Sender<Problems>,
    tasks: &mut BackgroundTasks,
) {
    let prober = Prober {
        owner: network.owner.clone(),
        backend: network.backend,
        agent: agent.clone(),
        paths,
        problems: problems.clone(),
    };
    tasks.spawn_simple(BackgroundTask::Probes, |stop| async move {
        stop.run_until_cancelled(Box::pin(prober.run())).await;
    });

    tasks.spawn_simple(BackgroundTask::Network, |stop| {
        network.run(agent.clone(), problems.clone(), stop)
    });
}

fn serve_http(
    listener: TcpListener,
    page: metrics::Page,
    ready: &Ready,
    tasks: &mut BackgroundTasks,
) -> Result<SocketAddr> {
    let address = listener.local_addr()?;
    let ready = ready.clone();
    tasks.spawn_simple(BackgroundTask::Http, |stop| http::run(listener, page, ready, stop));
    Ok(address)
}

/// The membership of a node in its cluster, with the port for other nodes.
struct Enrollment {
    /// Absent on a node that is about to create its cluster.
    member: Option<Member>,
    /// The port for other nodes, which every manager has.
    listener: Option<TcpListener>,
    facts: NodeFacts,
}

/// Finds the cluster of this node: its previous one, the one that it joins, or a new one that it is
/// about to create.
async fn enroll(
    config: &NodeConfig,
    dir: &DataDir,
    identity: &Identity,
    runtime: &NodeRuntime,
) -> Result<Enrollment> {
    let stored_member = identity.member(dir)?;
    let bind_result = server::bind(config.listen);
    let bound_address = bind_result.as_ref().ok().and_then(|listener| listener.local_addr().ok());
    let mut facts = facts(
        config,
        runtime,
        bound_address.map_or(0, |address| address.port()),
        stored_member.as_ref(),
    );

    let member = match (stored_member, &config.join) {
        (Some(member), Some(join)) => {
            crate::identity::join::confirm(join, identity, dir, &member).await?;
            identity.member(dir)?
        }
        (Some(member), None) => Some(member),
        (None, None) => {
            if !crate::has_cluster(dir.path()) {
                cluster::check_pool(config, runtime.has_containers()).await?;
            }
            None
        }
        (None, Some(join)) => {
            let hello = hello(config, runtime, &facts, identity.fingerprint().to_string());
            let has_pool = runtime.has_containers();
            crate::identity::join::check_not_self(&join.manager, bound_address)?;
            Some(crate::identity::join::join(join, hello, identity, dir, has_pool).await?)
        }
    };

    let role = member.as_ref().map_or(Role::Manager, |member| member.role);
    // A worker only uses its port for liveness probes, and can do without it.
    let listener = match (role, bind_result) {
        (Role::Manager, bind_result) => Some(bind_result?),
        (Role::Worker, Ok(listener)) => Some(listener),
        (Role::Worker, Err(why)) => {
            tracing::warn!(%why, "other nodes cannot check whether this one is alive");
            None
        }
    };
    if role == Role::Worker {
        // Port 0 says that it serves no other nodes. `probe_port` keeps the bound port.
        facts.port = 0;
        dir.delete_manager_state();
    } else if let Some(member) = &member {
        // Until its own state is current, a manager trusts the managers it last stored.
        identity.trust(dir, member.managers.clone())?;
    }
    Ok(Enrollment { member, listener, facts })
}

/// Where the agent looks for the leader first: the manager in its own process.
fn own_manager(config: &NodeConfig, member: Option<&Member>) -> Vec<Target> {
    match member {
        Some(Member { role: Role::Worker, .. }) => Vec::new(),
        Some(Member { role: Role::Manager, .. }) | None => vec![config.agent_target()],
    }
}

fn labels(config: &NodeConfig) -> std::collections::BTreeMap<String, String> {
    config.node_labels.iter().map(|(key, value)| (key.to_string(), value.clone())).collect()
}
