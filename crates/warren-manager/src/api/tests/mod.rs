//! Tests of the API over a real Unix socket, with a single-node Raft and fake nodes.

mod analysis_templates;
mod dashboard;
mod events;
mod gates;
mod history;
mod pipelines;
mod reach;
mod requests;
mod rollouts;
mod routes;
mod server;
mod services;
mod volumes;
mod watches;

use super::{Api, Info, router, server};
use crate::leader::term::Published;
use crate::relay::{Input, NodeAccess, Replies, Requests};
use crate::{ManagerHandle, MetricClient, Secrets};
use async_trait::async_trait;
use futures::stream::{self, StreamExt};
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::sync::{mpsc, watch};
use tokio::task::JoinSet;
use tokio::time::timeout;
use tokio_stream::wrappers::{ReceiverStream, UnixListenerStream};
use tokio_util::sync::CancellationToken;
use tonic::transport::Channel;
use tonic::{Code, Status};
use warren_core::analysis::checks::{Scrape, Series, SourceProblems, TaskMetrics};
use warren_core::command::{Applied, Command, Guard, Placing};
use warren_core::id::{Generation, NodeId, RevisionNumber, ServiceId, Slot, TaskId};
use warren_core::lease::Suspect;
use warren_core::objects::task::TaskPhase;
use warren_core::objects::volume_copy::EngineVolume;
use warren_core::observed::Observed;
use warren_core::report::Report;
use warren_core::rollout::Transition;
use warren_core::spec::{Image, PinnedImage, PullPolicy, VolumeName};
use warren_core::time::ClusterTime;
use warren_core::timings::Timings;
use warren_outbound::metric_server::fake::FakeMetricServers;
use warren_raft::{
    Leadership, Options, Raft, SNAPSHOTS, SingleNodeTransport, StoreKind, TIMERS, Timers,
};
use warren_wire::channel::{Target, connect, listen_unix};
use warren_wire::internal;
use warren_wire::internal::relay_reply::Reply;
use warren_wire::status::ApiError;
use warren_wire::v1;

/// The deadline for anything in a test, generous enough for a busy machine.
const SOON: Duration = Duration::from_secs(60);

/// A manager's API, in a temporary directory.
struct Cluster {
    raft: Raft,
    api: Api,
    channel: Channel,
    nodes: Arc<FakeNodes>,
    metric_servers: FakeMetricServers,
    published: watch::Sender<Option<Arc<Published>>>,
    watched: crate::Watched,
    shutdown: CancellationToken,
    running: JoinSet<()>,
    target: Target,
    _dir: tempfile::TempDir,
}

fn raft_options(dir: &std::path::Path) -> Options {
    Options {
        data_dir: dir.to_owned(),
        store: StoreKind::Redb,
        node: NodeId(1),
        had_log: false,
        address: String::new(),
        timers: Timers { propose: SOON, ..TIMERS },
        snapshots: SNAPSHOTS,
        transport: Arc::new(SingleNodeTransport),
    }
}

impl Cluster {
    async fn start() -> Self {
        let dir = tempfile::tempdir().unwrap();
        let (raft, runner) = warren_raft::start(raft_options(dir.path())).await.unwrap();
        let (shutdown, mut running) = (CancellationToken::new(), JoinSet::new());
        let (stop, stop_raft) = (shutdown.clone(), shutdown.clone());
        running.spawn(async move { runner.run(stop_raft).await.unwrap() });
        raft.init_single("").await.unwrap();
        let mut leadership = raft.leadership();
        let leads = leadership.wait_for(|now| matches!(now, Leadership::Leader { .. }));
        timeout(SOON, leads).await.unwrap().unwrap();

        let (published, seen) = watch::channel(None);
        let watched = crate::Watched::default();
        let nodes = Arc::new(FakeNodes::default());
        let metric_servers = FakeMetricServers::default();
        let secrets = Secrets::default();
        let source_poller = crate::SourcePoller::new(raft.clone(), secrets.clone(), seen.clone());
        let manager = ManagerHandle {
            blobs: crate::blobs::tests::none(),
            raft: raft.clone(),
            term: watch::channel(None).1,
            published: seen,
            wedged: watch::channel(None).1,
            secrets,
            metric_client: MetricClient::new(Arc::new(metric_servers.clone()), Secrets::default()),
            requests: Requests::default(),
            source_poller,
            transfer_progress: crate::leader::transfers::Progress::default(),
            attached: crate::leader::jobs::Attached::default(),
            watched: watched.clone(),
            known_certificates: crate::KnownCertificates::default(),
        };
        let api = Api {
            manager,
            node_access: Arc::clone(&nodes) as Arc<dyn NodeAccess>,
            info: Info { version: "1.2.3".to_owned(), dns_addresses: watch::channel(Vec::new()).1 },
            open_paths: Arc::default(),
            shutdown: shutdown.clone(),
        };
        let served = router(&api).unwrap();
        running.spawn(served.health.run(shutdown.clone()));
        let path = dir.path().join("api.sock");
        let incoming = UnixListenerStream::new(listen_unix(&path).await.unwrap());
        let serving = server().add_routes(served.routes);
        let serving = serving.serve_with_incoming_shutdown(incoming, stop.cancelled_owned());
        running.spawn(async move { serving.await.unwrap() });
        let target = Target::Unix(path);
        let channel = connect(&target).await.unwrap();
        let cluster = Self {
            raft,
            api,
            channel,
            nodes,
            metric_servers,
            published,
            watched,
            shutdown,
            running,
            target,
            _dir: dir,
        };
        cluster.init().await;
        cluster
    }

    async fn init(&self) {
        let pool = "10.210.0.0/16".parse().unwrap();
        let id = warren_core::ClusterId(7);
        self.propose(Command::InitCluster {
            id,
            zone: "warren".to_owned(),
            pool,
            timings: Timings::STANDARD,
        })
        .await;
    }

    async fn propose(&self, command: Command) -> Applied {
        self.raft.propose(vec![command]).await.unwrap().remove(0).unwrap()
    }

    /// A node that is up.
    async fn node(&self, name: &str) -> NodeId {
        self.node_with(name, "played").await
    }

    async fn node_with(&self, name: &str, runtime: &str) -> NodeId {
        let hello = internal::Hello {
            key: name.to_owned(),
            hostname: name.to_owned(),
            address: "127.0.0.1".to_owned(),
            platform: "linux/amd64".to_owned(),
            cpu_milli: 4000,
            memory_bytes: 4 << 30,
            runtime: runtime.to_owned(),
            version: "1.2.3".to_owned(),
            feature_level: warren_core::feature_level::FeatureLevel::OURS.0,
            ..Default::default()
        };
        let command = warren_wire::convert::node::registration(hello).unwrap();
        match self.propose(command).await {
            Applied::Node { id } => id,
            other => panic!("{other:?}"),
        }
    }

    /// Creates a service without resolving its image.
    async fn service(&self, name: &str) -> v1::Service {
        let request = v1::CreateServiceRequest {
            spec: Some(spec(name, "web:v1")),
            skip_resolve: true,
            accept: Vec::new(),
        };
        self.services().create_service(request).await.unwrap().into_inner().service.unwrap()
    }

    /// Creates a running task of `service` in `slot` on `node`.
    async fn task(&self, service: &v1::Service, slot: u32, node: NodeId) -> TaskId {
        let placements =
            vec![Placing { slot: Slot(slot), revision: RevisionNumber(service.version), node }];
        let service: ServiceId = service.id.parse().unwrap();
        let expect = self.raft.state().borrow().service(service).unwrap().generation;
        let placed = self.propose(Command::PlaceTasks { service, expect, placements }).await;
        let Applied::Tasks(made) = placed else { panic!("{placed:?}") };
        let edge =
            warren_core::command::TaskEdge { task: made[0], phase: TaskPhase::Running, end: None };
        self.propose(Command::ReportTasks { node, edges: vec![edge] }).await;
        made[0]
    }

    /// Publishes `observed` to the API, as a reconciler round would.
    fn publish(&self, observed: Observed, report: Report) {
        self.publish_with(observed, report, Vec::new());
    }

    fn publish_with(&self, observed: Observed, report: Report, suspects: Vec<Suspect>) {
        let state = Arc::clone(&self.raft.state().borrow());
        let at = self.raft.now();
        self.published.send_replace(Some(Arc::new(Published {
            term: 1,
            state,
            observed,
            report,
            suspects,
            held: None,
            at,
        })));
    }

    fn services(&self) -> v1::services_client::ServicesClient<Channel> {
        v1::services_client::ServicesClient::new(self.channel.clone())
    }

    fn rollouts(&self) -> v1::rollouts_client::RolloutsClient<Channel> {
        v1::rollouts_client::RolloutsClient::new(self.channel.clone())
    }

    /// A client that connects over TCP, and so isn't a local user.
    async fn outside(&mut self) -> v1::rollouts_client::RolloutsClient<Channel> {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let served = router(&self.api).unwrap();
        let stopped = self.shutdown.clone().cancelled_owned();
        let incoming = tokio_stream::wrappers::TcpListenerStream::new(listener);
        let serving = server().add_routes(served.routes);
        let serving = serving.serve_with_incoming_shutdown(incoming, stopped);
        self.running.spawn(async move { serving.await.unwrap() });
        let target: Target = address.to_string().parse().unwrap();
        v1::rollouts_client::RolloutsClient::new(connect(&target).await.unwrap())
    }

    /// Advances the rollout of `service`, as the planner would.
    async fn moved(&self, service: &v1::Service, to: Transition) {
        let service: ServiceId = service.id.parse().unwrap();
        let state = Arc::clone(&self.raft.state().borrow());
        let live = state.service(service).unwrap().rollout.clone().unwrap();
        let rollout = live.id;
        let guard = Guard::new(live.seq, ClusterTime::START);
        self.propose(Command::MoveRollout { service, rollout, guard, to }).await;
    }

    /// Accepts and finishes the rollout of `service`.
    async fn accepted(&self, service: &v1::Service) {
        self.moved(service, Transition::Accept).await;
        self.moved(service, Transition::Finish).await;
    }

    fn tasks(&self) -> v1::tasks_client::TasksClient<Channel> {
        v1::tasks_client::TasksClient::new(self.channel.clone())
    }

    fn clusters(&self) -> v1::clusters_client::ClustersClient<Channel> {
        v1::clusters_client::ClustersClient::new(self.channel.clone())
    }

    fn nodes(&self) -> v1::nodes_client::NodesClient<Channel> {
        v1::nodes_client::NodesClient::new(self.channel.clone())
    }

    fn events(&self) -> v1::events_client::EventsClient<Channel> {
        v1::events_client::EventsClient::new(self.channel.clone())
    }

    async fn stop(mut self) {
        self.shutdown.cancel();
        while let Some(ended) = timeout(SOON, self.running.join_next()).await.unwrap() {
            ended.unwrap();
        }
    }
}

/// A minimal spec.
fn spec(name: &str, image: &str) -> v1::ServiceSpec {
    v1::ServiceSpec { name: name.to_owned(), image: image.to_owned(), ..Default::default() }
}

fn create(name: &str, image: &str) -> v1::CreateServiceRequest {
    v1::CreateServiceRequest {
        spec: Some(spec(name, image)),
        skip_resolve: false,
        accept: Vec::new(),
    }
}

fn refusal<T: std::fmt::Debug>(result: Result<T, Status>) -> ApiError {
    result.unwrap_err().into()
}

async fn next<T>(stream: &mut tonic::Streaming<T>) -> Option<Result<T, ApiError>> {
    let message = timeout(SOON, stream.message()).await.expect("timed out waiting for a message");
    message.map_err(ApiError::from).transpose()
}

/// Fake nodes, scripted by the test.
#[derive(Default)]
struct FakeNodes {
    /// Images that nodes know, with what they are pinned to.
    images: Mutex<BTreeMap<String, String>>,
    /// Images that nodes were asked about.
    asked: Mutex<Vec<String>>,
    /// Volumes that nodes have deleted.
    volumes: Mutex<Vec<(NodeId, VolumeName)>>,
    /// What every task serves as metrics.
    metrics: Mutex<BTreeMap<String, f64>>,
    /// The sender for each node's open log request.
    logs: Mutex<BTreeMap<NodeId, mpsc::Sender<Result<Reply, ApiError>>>>,
}

impl FakeNodes {
    fn has(&self, image: &str, pinned: &str) {
        self.images.lock().unwrap().insert(image.to_owned(), pinned.to_owned());
    }

    /// Waits for a log reader, then writes a line to it.
    async fn log(&self, node: NodeId, task: TaskId, at_unix_ns: u64, line: &str) {
        let (task_id, line) = (task.to_string(), line.into());
        let line = v1::LogsResponse { task_id, at_unix_ns, line, ..Default::default() };
        let asked = async {
            while !self.logs.lock().unwrap().contains_key(&node) {
                tokio::task::yield_now().await;
            }
        };
        timeout(SOON, asked).await.expect("nobody reads the log");
        self.logs.lock().unwrap()[&node].try_send(Ok(Reply::Log(line))).unwrap();
    }

    fn end_logs(&self) {
        self.logs.lock().unwrap().clear();
    }
}

#[async_trait]
impl NodeAccess for FakeNodes {
    async fn resolve(&self, image: &Image, _: PullPolicy) -> Result<PinnedImage, ApiError> {
        self.asked.lock().unwrap().push(image.to_string());
        let known = self.images.lock().unwrap().get(image.as_str()).cloned();
        let missing = || ApiError::new(Code::NotFound, format!("no such image: {image}"));
        known.map(PinnedImage).ok_or_else(missing)
    }

    async fn find_rebuilt(
        &self,
        _: &Image,
        _: &PinnedImage,
        _: PullPolicy,
    ) -> Result<Option<PinnedImage>, ApiError> {
        Ok(None)
    }

    async fn remove_volume(&self, node: NodeId, name: &EngineVolume) -> Result<(), ApiError> {
        self.volumes.lock().unwrap().push((node, name.volume.clone()));
        Ok(())
    }

    async fn read_metrics(
        &self,
        _: NodeId,
        task: TaskId,
        _: &[Scrape],
    ) -> Result<TaskMetrics, ApiError> {
        let served = self.metrics.lock().unwrap().clone();
        let series = |(name, value): (String, f64)| (Series { name, ..Series::default() }, value);
        let values: Vec<_> = served.into_iter().map(series).collect();
        let problem = if values.is_empty() { "the task serves no metrics" } else { "" };
        let problems = SourceProblems { scrape: problem.to_owned(), ..SourceProblems::default() };
        Ok(TaskMetrics { task, values, problems })
    }

    async fn logs(
        &self,
        node: NodeId,
        ask: internal::RelayLogs,
        _: &str,
    ) -> Result<Replies, ApiError> {
        if !ask.follow && node == NodeId(2) {
            return Err(ApiError::unavailable("n2 is not connected"));
        }
        let (sender, responses) = mpsc::channel(16);
        self.logs.lock().unwrap().insert(node, sender);
        if ask.follow {
            self.logs.lock().unwrap()[&node]
                .try_send(Ok(Reply::Live(internal::RelayLive {})))
                .unwrap();
        }
        Ok(ReceiverStream::new(responses).boxed())
    }

    async fn exec(
        &self,
        _: NodeId,
        start: v1::ExecStart,
        input: Input,
    ) -> Result<Replies, ApiError> {
        use v1::exec_request::Message as In;
        use v1::exec_response::Message as Out;
        let reply = |out| Ok(Reply::Exec(v1::ExecResponse { message: Some(out) }));
        let greeting = reply(Out::Stdout(start.task_id.into_bytes()));
        let echo = stream::unfold(Some(input), move |input| async move {
            let mut input = input?;
            Some(match input.next().await?.unwrap().message {
                Some(In::Stdin(piece)) => (reply(Out::Stdout(piece)), Some(input)),
                _ => (reply(Out::ExitCode(3)), None),
            })
        });
        Ok(stream::iter([greeting]).chain(echo).boxed())
    }
}

fn generation(service: &v1::Service) -> Generation {
    Generation(service.generation)
}
