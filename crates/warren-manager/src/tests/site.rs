//! A test manager with its Raft and server, in a temporary directory.

use super::agent::{Agent, Attached};
use super::{DEADLINE, soon};
use crate::api::server;
use crate::{FreezeWindow, Manager, ManagerHandle, Options, Published, Sessions};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use tempfile::TempDir;
use tokio::net::UnixListener;
use tokio::task::JoinSet;
use tokio_stream::wrappers::UnixListenerStream;
use tokio_util::sync::CancellationToken;
use warren_core::command::{Applied, Command, Rejection};
use warren_core::id::{NodeId, ServiceId};
use warren_core::objects::service::Actor;
use warren_core::spec::{Image, Mode, ServiceName, ServiceSpec, UpdateSettings};
use warren_core::timings::Timings;
use warren_core::{ClusterId, State};
use warren_outbound::acme::Acme;
use warren_outbound::hook::{Hooks, HttpHooks};
use warren_outbound::metric_server::fake::FakeMetricServers;
use warren_raft::{Leadership, Raft, SNAPSHOTS, SingleNodeTransport, StoreKind, TIMERS, Timers};

/// Short enough for tests, long enough for a busy machine.
pub(super) const OPTIONS: Options = Options {
    slow: Duration::from_secs(2),
    warm_up: Duration::from_secs(20),
    hook_back_off: &[Duration::from_millis(10), Duration::from_millis(20)],
};

/// The directory that outlives the manager's process.
pub(super) struct Home {
    dir: TempDir,
    /// Where the managers that start here store their log.
    pub(super) store: StoreKind,
    /// The timings of the cluster that they create.
    pub(super) timings: Timings,
    /// Their freeze windows.
    pub(super) windows: Vec<FreezeWindow>,
    /// Their ACME client.
    pub(super) acme: Option<Acme>,
    /// Their metrics servers.
    pub(super) metric_servers: FakeMetricServers,
    /// How long the leader's loops take to start. With a delay, `start` doesn't wait for them.
    pub(super) takeover_delay: Option<Duration>,
}

/// A running manager.
pub(super) struct Site {
    pub(super) raft: Raft,
    pub(super) handle: ManagerHandle,
    socket: PathBuf,
    manager_stop: CancellationToken,
    stop: CancellationToken,
    tasks: JoinSet<()>,
}

/// Starts a manager in a fresh directory, with one attached node of this name.
pub(super) async fn with_node(name: &str) -> (Home, Site, Attached) {
    let home = Home::new();
    let site = home.start(OPTIONS).await;
    let node = Agent::new(name).attach(&site).await;
    (home, site, node)
}

impl Home {
    pub(super) fn new() -> Self {
        let dir = tempfile::tempdir().unwrap();
        let metric_servers = FakeMetricServers::default();
        let timings = Timings {
            leases: Timings::SHORT.leases,
            probation: Timings::SHORT.probation,
            ..Timings::STANDARD
        };
        Self {
            dir,
            timings,
            store: StoreKind::Redb,
            windows: Vec::new(),
            acme: None,
            metric_servers,
            takeover_delay: None,
        }
    }

    pub(super) fn path(&self) -> &Path {
        self.dir.path()
    }

    /// Starts a manager here, with a cluster if there is none yet.
    pub(super) async fn start(&self, options: Options) -> Site {
        let site = self.start_bare(options).await;
        if site.state().cluster().is_none() {
            let pool = "10.210.0.0/16".parse().unwrap();
            let init = Command::InitCluster {
                id: ClusterId(7),
                zone: "warren".to_owned(),
                pool,
                timings: self.timings,
            };
            site.apply(init).await.unwrap();
        }
        site
    }

    /// Starts a manager here and waits for it to lead, without initializing a cluster.
    pub(super) async fn start_bare(&self, options: Options) -> Site {
        let raft_options = warren_raft::Options {
            data_dir: self.path().to_owned(),
            store: self.store.clone(),
            node: NodeId(1),
            had_log: false,
            address: String::new(),
            timers: Timers { propose: DEADLINE, ..TIMERS },
            snapshots: SNAPSHOTS,
            transport: Arc::new(SingleNodeTransport),
        };
        let (raft, runner) = warren_raft::start(raft_options).await.unwrap();
        let servers = Arc::new(self.metric_servers.clone());
        let (manager, handle) =
            Manager::new(options, raft.clone(), hooks(), servers, crate::blobs::tests::none());
        let mut manager = manager.with_freeze_windows(self.windows.clone());
        if let Some(acme) = &self.acme {
            manager = manager.with_acme(acme.clone());
        }
        let (manager_stop, stop) = (CancellationToken::new(), CancellationToken::new());
        let mut tasks = JoinSet::new();
        let runner_stop = stop.clone();
        tasks.spawn(async move { runner.run(runner_stop).await.unwrap() });
        let takeover_delay = self.takeover_delay;
        let loops = manager.run(manager_stop.clone());
        tasks.spawn(async move {
            if let Some(delay) = takeover_delay {
                tokio::time::sleep(delay).await;
            }
            loops.await;
        });
        if !raft.is_initialised().await.unwrap() {
            raft.init_single("").await.unwrap();
        }
        let socket = self.path().join(format!("s{}", rand_suffix()));
        let listener = UnixListener::bind(&socket).unwrap();
        let server = server().add_service(Sessions::server(handle.clone()));
        let server_stop = stop.clone();
        tasks.spawn(async move {
            let incoming = UnixListenerStream::new(listener);
            tokio::select! {
                () = server_stop.cancelled() => {}
                served = server.serve_with_incoming(incoming) => served.unwrap(),
            }
        });
        let site = Site { raft, handle, socket, manager_stop, stop, tasks };
        if self.takeover_delay.is_none() {
            site.leads().await;
        } else {
            let mut leadership = site.raft.leadership();
            let is_elected = |now: &Leadership| matches!(now, Leadership::Leader { .. });
            soon("the manager is elected", leadership.wait_for(is_elected)).await.unwrap();
        }
        site
    }
}

/// The production webhook client, without HTTPS.
pub(super) fn hooks() -> Arc<dyn Hooks> {
    Arc::new(HttpHooks::trusting(Vec::new(), "127.0.0.1".parse().unwrap()))
}

fn rand_suffix() -> u128 {
    std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH).unwrap().as_nanos()
}

impl Site {
    pub(super) fn socket(&self) -> &Path {
        &self.socket
    }

    pub(super) fn state(&self) -> Arc<State> {
        Arc::clone(&self.raft.state().borrow())
    }

    async fn leads(&self) {
        let mut published = self.handle.published.clone();
        soon("the manager leads", published.wait_for(Option::is_some)).await.unwrap();
    }

    /// Stops Raft and the server under the manager.
    pub(super) fn stop_raft(&self) {
        self.stop.cancel();
    }

    /// Shuts down gracefully, as the process would.
    pub(super) async fn stop(mut self) {
        self.manager_stop.cancel();
        let mut leadership = self.handle.published.clone();
        soon("the loops end", leadership.wait_for(Option::is_none)).await.unwrap();
        self.stop.cancel();
        soon("everything ends", async { while self.tasks.join_next().await.is_some() {} }).await;
    }

    pub(super) async fn apply(&self, command: Command) -> Result<Applied, Rejection> {
        self.raft.propose(vec![command]).await.unwrap().remove(0)
    }

    pub(super) async fn create(&self, name: &str, replicas: u32) -> ServiceId {
        let spec = Box::new(service(name, replicas));
        match self.apply(Command::CreateService { spec, by: Actor::named("test".to_owned()) }).await
        {
            Ok(Applied::Service { id, .. }) => id,
            other => panic!("{other:?}"),
        }
    }

    /// Updates a service to another image, applying `change` to its update settings.
    pub(super) async fn update(
        &self,
        service: ServiceId,
        image: &str,
        change: impl FnOnce(&mut UpdateSettings),
    ) {
        let found = self.state().service(service).cloned().unwrap();
        let mut spec = Box::new(found.spec.clone());
        spec.template.image = Image::parse(image).unwrap();
        change(&mut spec.update);
        let (expect, by) = (found.generation, Actor::named("test".to_owned()));
        let cause = String::new();
        let update = Command::UpdateService { service, expect, spec, by, cause };
        self.apply(update).await.unwrap();
    }

    /// Waits until the state satisfies `wanted`.
    pub(super) async fn until(&self, what: &str, wanted: impl Fn(&State) -> bool) -> Arc<State> {
        let mut states = self.raft.state();
        let found = tokio::time::timeout(DEADLINE, states.wait_for(|state| wanted(state))).await;
        match found {
            Ok(state) => Arc::clone(&state.unwrap()),
            Err(_) => panic!("timed out: {what}; tasks: {:#?}", tasks(&self.state())),
        }
    }

    /// Waits until the leader's published snapshot satisfies `wanted`.
    pub(super) async fn published(
        &self,
        what: &str,
        wanted: impl Fn(&Published) -> bool,
    ) -> Arc<Published> {
        let mut published = self.handle.published.clone();
        let found = published.wait_for(|now| now.as_ref().is_some_and(|now| wanted(now)));
        let found = soon(what, found).await.unwrap();
        Arc::clone(found.as_ref().unwrap())
    }

    pub(super) fn leads_now(&self) -> bool {
        matches!(*self.raft.leadership().borrow(), Leadership::Leader { .. })
    }
}

fn tasks(state: &State) -> Vec<String> {
    state.tasks().map(|task| format!("{} {} {:?}", task.id, task.phase, task.desired)).collect()
}

/// A service whose tasks count as soon as they are ready.
pub(super) fn service(name: &str, replicas: u32) -> ServiceSpec {
    let update =
        UpdateSettings { min_ready: Duration::from_millis(50), ..UpdateSettings::default() };
    let (name, image) = (ServiceName::parse(name).unwrap(), Image::parse("web:v1").unwrap());
    ServiceSpec { mode: Mode::Replicated { replicas }, update, ..ServiceSpec::new(name, image) }
}
