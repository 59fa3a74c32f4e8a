//! The manager-only part of a node: the replicated state, the leader's loops, and the port for
//! other machines.

pub(crate) mod cluster;
pub(crate) mod cluster_epoch;
pub(crate) mod duplicate;

use crate::config::{NodeConfig, StoreChoice};
use crate::data_plane::upstreams;
use crate::error::{Error, Result, failed};
use crate::identity::certificates::CertificateHolder;
use crate::identity::known_managers;
use crate::identity::{Identity, Member};
use crate::lifecycle::background::{BackgroundTask, BackgroundTasks};
use crate::lifecycle::dedicated_threads::DedicatedThreads;
use crate::lifecycle::task_failure::unless_failed;
use crate::storage::data_dir::DataDir;
use crate::{AGENT_SOCKET, API_SOCKET, server};
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use tokio::net::{TcpListener, UnixListener};
use tokio::sync::{mpsc, watch};
use tokio_stream::wrappers::{ReceiverStream, UnixListenerStream};
use tokio_util::sync::CancellationToken;
use tonic::service::Routes;
use warren_manager::access::{AuthLayer, Forward};
use warren_manager::api::{Api, Info, router, server};
use warren_manager::{Blobs, Manager, ManagerHandle, NodeCa, RaftService, RaftTransport, Sessions};
use warren_outbound::acme::{Acme, AcmeOptions, Lookup};
use warren_outbound::hook::HttpHooks;
use warren_outbound::metric_server::HttpMetricServers;
use warren_raft::{Proposer, Raft, SNAPSHOTS, StoreKind, TIMERS, Timers, TransferError};
use warren_wire::backup::IMAGES_DIRECTORY;
use warren_wire::channel;
use warren_wire::pki::IsNode;

/// The capacity of the queue between the TLS handshake and the server, which drains it immediately.
const ACCEPT_QUEUE_MAX: usize = 64;

/// A manager that is created but not started.
pub(crate) struct ManagerPart {
    threads: DedicatedThreads,
    raft: Raft,
    proposer: Proposer,
    manager: Manager,
    handle: ManagerHandle,
    sessions: UnixListener,
    listener: TcpListener,
    address: String,
    epoch: watch::Receiver<u32>,
}

/// The running parts of a node that depend on its role.
pub(crate) struct RunningRole {
    pub(crate) member: Member,
    /// The address for other machines. Empty for a worker.
    pub(crate) address: String,
    /// Signs certificates. Absent on a worker.
    pub(crate) node_ca: Option<NodeCa>,
    local: Option<LocalApi>,
    raft: Option<Raft>,
}

/// A manager's API for this machine, before its socket is opened.
struct LocalApi {
    server: ManagerServer,
    /// The DNS addresses that the API reports.
    dns_addresses: watch::Sender<Vec<String>>,
}

impl ManagerPart {
    /// Opens the state of this manager, which others reach at `address` through `listener`.
    /// `member` is what the node knows about its cluster. It is absent if the node creates one.
    ///
    /// # Errors
    /// The state cannot be opened. The error says what to do.
    pub(crate) async fn prepare(
        config: &NodeConfig,
        dir: &DataDir,
        identity: &Identity,
        member: Option<&Member>,
        listener: TcpListener,
        address: String,
    ) -> Result<Self> {
        let sessions = listen_unix(dir, AGENT_SOCKET).await?;
        let transport = RaftTransport::new(identity.dialer());
        let epoch = transport.left_behind();

        // Use the cluster's election timeout. If the managers' differed, a leader's lease could
        // outlast its followers' promise not to vote.
        let election_min = member.map_or(config.timings.election, |member| member.election);
        let options = warren_raft::Options {
            data_dir: config.data_dir.clone(),
            store: match config.store {
                StoreChoice::Redb => StoreKind::Redb,
                StoreChoice::Sled => StoreKind::Sled,
            },
            node: member.map_or(cluster::FIRST_NODE, |member| member.node),
            had_log: member.is_some_and(|member| member.had_log),
            address: address.clone(),
            timers: Timers { election_min, ..TIMERS },
            snapshots: SNAPSHOTS,
            transport: Arc::clone(&transport) as Arc<dyn warren_raft::Transport>,
        };
        let threads = DedicatedThreads::for_raft()?;
        let (raft, proposer) = threads.run(warren_raft::start(options)).await.map_err(failed)?;

        let options = warren_manager::Options::DEFAULT;
        let hooks = Arc::new(HttpHooks::new(config.hook_targets.clone()));
        let metric_servers = Arc::new(HttpMetricServers::new(
            config.hook_targets.clone(),
            config.prometheus.clone(),
        ));
        let blobs = Blobs::new(
            config.data_dir.join(IMAGES_DIRECTORY),
            config.image_space,
            identity.dialer(),
        );
        let (manager, handle) = Manager::new(options, raft.clone(), hooks, metric_servers, blobs);
        let manager =
            manager.with_freeze_windows(config.freeze_windows.clone()).with_acme(acme(config)?);
        Ok(Self { threads, raft, proposer, manager, handle, sessions, listener, address, epoch })
    }

    /// A handle to inspect the manager.
    pub(crate) fn handle(&self) -> ManagerHandle {
        self.handle.clone()
    }

    /// Starts Raft and the leader's loops. `member` is what the node knows about its cluster;
    /// without it, the node creates one.
    ///
    /// # Errors
    /// A part of the node failed, or the cluster could not be created.
    pub(crate) async fn start(
        self,
        config: &NodeConfig,
        dir: &Arc<DataDir>,
        identity: &Arc<Identity>,
        member: Option<Member>,
        tasks: &mut BackgroundTasks,
    ) -> Result<RunningRole> {
        let Self { threads, raft, proposer, manager, handle, sessions, listener, address, epoch } =
            self;

        // Store `had_log` before other managers can rely on what this manager acknowledges.
        let member = member.map(|member| Member { had_log: true, ..member });
        identity.change_member(dir, |member| member.had_log = true)?;

        tasks.spawn(
            BackgroundTask::Raft,
            |stop| async move { threads.run(proposer.run(stop)).await },
        );
        tasks.spawn_simple(BackgroundTask::LeaderTransfer, |stop| {
            transfer_leadership(raft.clone(), stop)
        });
        tasks.spawn(BackgroundTask::Epoch, |stop| {
            cluster_epoch::watch(raft.clone(), Arc::clone(dir), epoch, stop)
        });
        tasks.spawn(BackgroundTask::Duplicates, |stop| {
            duplicate::watch(raft.clone(), Arc::clone(dir), stop)
        });

        let (dns, dns_rx) = watch::channel(Vec::new());
        let manager_server = ManagerServer::new(&handle, identity, dns_rx, config, tasks)?;
        let (member, node_ca) = match member {
            Some(member) => (member, cluster::node_ca(&raft, config, identity, dir)?),
            None => {
                let creation = cluster::create(&raft, config, &address, identity, dir);
                unless_failed(tasks, creation).await?
            }
        };
        // Other managers send the log to a manager that has just joined. So the port must be open
        // before the node waits for the log.
        manager_server.open_port(listener, node_ca.clone(), identity, tasks)?;

        let holder = CertificateHolder {
            identity: Arc::clone(identity),
            dir: Arc::clone(dir),
            member: member.clone(),
        };
        tasks.spawn_simple(BackgroundTask::Managers, |stop| {
            known_managers::follow_state(raft.clone(), node_ca.clone(), holder, stop)
        });

        node_ca.unlock(&handle, identity.key());
        let leader_threads = DedicatedThreads::for_leader()?;
        tasks.spawn_simple(BackgroundTask::Manager, |stop| async move {
            leader_threads.run(manager.run(stop)).await;
        });

        let sessions = UnixListenerStream::new(sessions);
        let service = Sessions::server(handle.clone());
        tasks.spawn(BackgroundTask::Sessions, |stop| {
            let server = server().add_service(service);
            server.serve_with_incoming_shutdown(sessions, stop.cancelled_owned())
        });

        Ok(RunningRole {
            member,
            address,
            node_ca: Some(node_ca),
            local: Some(LocalApi { server: manager_server, dns_addresses: dns }),
            raft: Some(raft),
        })
    }
}

/// The client of the ACME server that issues certificates for routes.
fn acme(config: &NodeConfig) -> Result<Acme> {
    let read = |path: &PathBuf| {
        std::fs::read(path)
            .map_err(|error| Error::usage(format!("acme_ca: {}: {error}", path.display())))
    };
    let upstreams: Arc<[SocketAddr]> = upstreams(&config.dns_upstreams).into();
    let lookup: Lookup = Arc::new(move |host: String| {
        let upstreams = Arc::clone(&upstreams);
        Box::pin(async move { warren_dns::addresses_of(&upstreams, &host).await })
    });
    Ok(Acme::new(AcmeOptions {
        directory: config.acme_directory.clone(),
        email: config.acme_email.clone(),
        authorities: config.acme_ca.as_ref().map(read).transpose()?,
        lookup,
    }))
}

/// The gRPC services of a manager. Its port serves all of them, and the socket of this machine only
/// the API.
pub(crate) struct ManagerServer {
    handle: ManagerHandle,
    routes: Routes,
    auth: AuthLayer,
    end_streams: CancellationToken,
}

impl ManagerServer {
    fn new(
        handle: &ManagerHandle,
        identity: &Identity,
        dns_addresses: watch::Receiver<Vec<String>>,
        config: &NodeConfig,
        tasks: &mut BackgroundTasks,
    ) -> Result<Self> {
        let end_streams = CancellationToken::new();
        let info = Info { version: env!("CARGO_PKG_VERSION").into(), dns_addresses };
        let open_paths = config.open_paths.clone();
        let api = Api::new(handle.clone(), info, open_paths, end_streams.clone());
        let served = router(&api).map_err(failed)?;

        tasks.spawn_simple(BackgroundTask::ApiHealth, |stop| served.health.run(stop));
        tasks.spawn_simple(BackgroundTask::Problems, |stop| api.clone().announce_problems(stop));
        let poller = handle.source_poller();
        tasks.spawn_simple(BackgroundTask::Sources, |stop| poller.run(api, stop));

        let forward = Forward::new(identity.dialer());
        let auth = AuthLayer::new(handle.raft().clone(), forward, config.calls_per_second);
        Ok(Self { handle: handle.clone(), routes: served.routes, auth, end_streams })
    }

    /// Serves other machines at the port.
    fn open_port(
        &self,
        listener: TcpListener,
        node_ca: NodeCa,
        identity: &Identity,
        tasks: &mut BackgroundTasks,
    ) -> Result {
        let (accepted, incoming) = mpsc::channel(ACCEPT_QUEUE_MAX);
        let credentials = identity.credentials();
        let raft = self.handle.raft().clone();
        let dialer = identity.dialer();
        // Also accept the managers that the dialer knows, because a manager that has just joined
        // has no state yet.
        let is_node: IsNode = Arc::new(move |key| {
            raft.state().borrow().node_with_key(&key.to_string()).is_some() || dialer.knows(key)
        });

        let threads = Arc::new(DedicatedThreads::for_port()?);
        // Connections die with the threads that accepted them, so keep the threads until the server
        // has stopped.
        let threads_guard = Arc::clone(&threads);
        tasks.spawn(BackgroundTask::Port, |stop| async move {
            threads.run(server::accept(listener, credentials, Some(is_node), accepted, stop)).await
        });

        let routes = self
            .routes
            .clone()
            .add_service(Sessions::server(self.handle.clone()))
            .add_service(RaftService::server(self.handle.raft().clone()))
            .add_service(node_ca.into_server());
        let auth = self.auth.clone();
        let end_streams = self.end_streams.clone();
        tasks.spawn(BackgroundTask::Remote, |stop| async move {
            let mut server = server().layer(auth);
            let incoming = ReceiverStream::new(incoming);
            let stopped = stopped(stop, end_streams);
            let serving = server.add_routes(routes).serve_with_incoming_shutdown(incoming, stopped);
            let result = serving.await;
            drop(threads_guard);
            result
        });
        Ok(())
    }

    /// Serves the command line of this machine at the socket.
    async fn open_socket(self, dir: &DataDir, tasks: &mut BackgroundTasks) -> Result {
        let listener = listen_unix(dir, API_SOCKET).await?;
        let Self { routes, auth, end_streams, .. } = self;
        tasks.spawn(BackgroundTask::Api, |stop| async move {
            let mut server = server().layer(auth);
            let incoming = UnixListenerStream::new(listener);
            let stopped = stopped(stop, end_streams);
            server.add_routes(routes).serve_with_incoming_shutdown(incoming, stopped).await
        });
        Ok(())
    }
}

/// Transfers leadership when this manager shuts down. Meanwhile, callers are redirected to the next
/// leader. If no manager takes over, Raft tries again when it stops.
async fn transfer_leadership(raft: Raft, stop: CancellationToken) {
    stop.cancelled().await;
    match raft.transfer_leader().await {
        Ok(_) | Err(TransferError::NotLeader | TransferError::Alone) => {}
        Err(error @ TransferError::NotTaken { .. }) => {
            tracing::warn!(%error, "cannot transfer the leadership");
        }
    }
}

/// Waits until the server must stop, and then ends the streams that it would wait for.
async fn stopped(stop: CancellationToken, end_streams: CancellationToken) {
    stop.cancelled().await;
    end_streams.cancel();
}

impl RunningRole {
    /// Creates the value for a worker, which has none of the manager's parts.
    pub(crate) fn worker(member: Member) -> Self {
        Self { member, address: String::new(), node_ca: None, local: None, raft: None }
    }

    /// Waits until a manager has the log of its cluster. The agent must already be running, since
    /// the leader sends the log to the address that the agent reports.
    ///
    /// # Errors
    /// The log was closed.
    pub(crate) async fn wait_for_log(&self, config: &NodeConfig) -> Result {
        match &self.raft {
            Some(raft) => cluster::resume(raft, config).await,
            None => Ok(()),
        }
    }

    /// Serves the command line of this machine if this node is a manager, and tells it the
    /// addresses of the DNS server.
    ///
    /// # Errors
    /// The socket cannot be created.
    pub(crate) async fn serve(
        self,
        dir: &DataDir,
        dns: &[SocketAddr],
        tasks: &mut BackgroundTasks,
    ) -> Result {
        let Some(local) = self.local else { return Ok(()) };
        local.dns_addresses.send_replace(dns.iter().map(ToString::to_string).collect());
        local.server.open_socket(dir, tasks).await
    }
}

async fn listen_unix(dir: &DataDir, name: &str) -> Result<UnixListener> {
    channel::listen_unix(&dir.path().join(name)).await.map_err(failed)
}
