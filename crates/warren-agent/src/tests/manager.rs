//! A scripted manager, which serves the real gRPC service on a Unix socket.

use super::within;
use futures::future::ready;
use futures::stream::{self, BoxStream, StreamExt};
use std::collections::BTreeMap;
use std::convert::Infallible;
use std::path::Path;
use std::sync::{Arc, Mutex};
use tokio::sync::{mpsc, oneshot};
use tokio::task::JoinSet;
use tokio_stream::wrappers::{ReceiverStream, UnixListenerStream};
use tonic::transport::Server;
use tonic::{Request, Response, Status, Streaming};
use warren_core::assignment::{Assignment, Assignments, digest};
use warren_core::id::TaskId;
use warren_core::traffic::TrafficView;
use warren_wire::channel::listen_unix;
use warren_wire::convert::{assignment, traffic};
use warren_wire::internal;
use warren_wire::internal::agent_message::Message as FromAgent;
use warren_wire::internal::manager_message::Message as ToAgent;
use warren_wire::internal::relay::Request as Ask;
use warren_wire::internal::relay_reply::Reply;
use warren_wire::internal::sessions_server::{Sessions, SessionsServer};
use warren_wire::internal::{AgentMessage, ManagerMessage};
use warren_wire::v1;

/// A listening manager. Dropping it also ends its sessions.
pub(crate) struct Manager {
    _server: JoinSet<()>,
    sessions: mpsc::Receiver<Raw>,
    responses: mpsc::Receiver<Answer>,
    inputs: Inputs,
    asked: u8,
}

/// A command's input.
pub(crate) type Input = BoxStream<'static, Result<v1::ExecRequest, Status>>;

/// Command input that no agent has fetched yet, by request ID.
type Inputs = Arc<Mutex<BTreeMap<Vec<u8>, Input>>>;

/// The stream on which an agent replies to a request. Dropping it simulates a caller that
/// disconnects.
pub(crate) struct Answer {
    replies: Streaming<internal::RelayReply>,
    _ends: oneshot::Sender<Infallible>,
}

struct Raw {
    from: Streaming<AgentMessage>,
    to: mpsc::Sender<Result<ManagerMessage, Status>>,
}

struct Service {
    sessions: mpsc::Sender<Raw>,
    responses: mpsc::Sender<Answer>,
    inputs: Inputs,
}

impl Sessions for Service {
    type AttachStream = ReceiverStream<Result<ManagerMessage, Status>>;
    type ReplyToRelayStream = BoxStream<'static, Result<internal::RelayEnd, Status>>;
    type FetchInputStream = Input;
    type FetchBlobStream = stream::Empty<Result<internal::FetchBlobResponse, Status>>;

    async fn attach(
        &self,
        request: Request<Streaming<AgentMessage>>,
    ) -> Result<Response<Self::AttachStream>, Status> {
        let (to, queue) = mpsc::channel(64);
        let raw = Raw { from: request.into_inner(), to };
        self.sessions.send(raw).await.map_err(|_| Status::unavailable("the test is over"))?;
        Ok(Response::new(ReceiverStream::new(queue)))
    }

    async fn fetch_blob(
        &self,
        _: Request<internal::FetchBlobRequest>,
    ) -> Result<Response<Self::FetchBlobStream>, Status> {
        Err(Status::not_found("nothing was pushed"))
    }

    async fn sync_blobs(
        &self,
        _: Request<internal::SyncBlobsRequest>,
    ) -> Result<Response<internal::SyncBlobsResponse>, Status> {
        Err(Status::permission_denied("only managers may"))
    }

    async fn fetch_registry_login(
        &self,
        _: Request<internal::FetchRegistryLoginRequest>,
    ) -> Result<Response<internal::FetchRegistryLoginResponse>, Status> {
        Ok(Response::new(internal::FetchRegistryLoginResponse { login: None }))
    }

    /// Serves every config except `missing`, with content that identifies the request.
    async fn fetch_file(
        &self,
        request: Request<internal::FetchFileRequest>,
    ) -> Result<Response<internal::FetchFileResponse>, Status> {
        let internal::FetchFileRequest { task_id, name, version, .. } = request.into_inner();
        if name == "missing" {
            return Err(Status::permission_denied("nobody has it"));
        }
        let content = format!("{task_id} {name} {version}").into_bytes();
        Ok(Response::new(internal::FetchFileResponse { content }))
    }

    async fn reply_to_relay(
        &self,
        request: Request<Streaming<internal::RelayReply>>,
    ) -> Result<Response<Self::ReplyToRelayStream>, Status> {
        let (ends, ended) = oneshot::channel();
        let response = Answer { replies: request.into_inner(), _ends: ends };
        self.responses.send(response).await.map_err(|_| Status::not_found("the test is over"))?;
        Ok(Response::new(stream::once(ended).filter_map(|_| ready(None)).boxed()))
    }

    async fn fetch_input(
        &self,
        request: Request<internal::FetchInputRequest>,
    ) -> Result<Response<Self::FetchInputStream>, Status> {
        let input = self.inputs.lock().unwrap().remove(&request.into_inner().id);
        input.map(Response::new).ok_or_else(|| Status::not_found("there is no input"))
    }

    async fn report_traffic_change(
        &self,
        _: Request<internal::ReportTrafficChangeRequest>,
    ) -> Result<Response<internal::ReportTrafficChangeResponse>, Status> {
        Err(Status::unimplemented("an agent does not call this"))
    }
}

/// One agent's session, with everything received on it so far.
pub(crate) struct Session {
    raw: Raw,
    pub(crate) hello: internal::Hello,
    pub(crate) statuses: BTreeMap<String, internal::TaskStatus>,
    /// Every phase reported for each task, in order.
    pub(crate) phases: BTreeMap<String, Vec<String>>,
    pub(crate) applied: Option<internal::Assigned>,
    pub(crate) beat: Option<internal::Heartbeat>,
    pub(crate) traffic: Option<u64>,
    /// The drained tasks, as they were reported.
    pub(crate) drained: Vec<u64>,
    pub(crate) counts: Vec<internal::RequestCounts>,
    pub(crate) metrics: Vec<internal::TaskMetrics>,
    /// The digest of the certificates in use.
    pub(crate) certificates: Vec<u8>,
    pub(crate) acks: bool,
}

impl Manager {
    pub(crate) async fn listen(socket: &Path) -> Self {
        let listener = listen_unix(socket).await.unwrap();
        let (sessions, sessions_out) = mpsc::channel(4);
        let (responses, answers_out) = mpsc::channel(4);
        let inputs = Inputs::default();
        let service = Service { sessions, responses, inputs: Arc::clone(&inputs) };
        let mut server = JoinSet::new();
        let router = Server::builder().add_service(SessionsServer::new(service));
        server.spawn(async move {
            router.serve_with_incoming(UnixListenerStream::new(listener)).await.unwrap();
        });
        Self { _server: server, sessions: sessions_out, responses: answers_out, inputs, asked: 0 }
    }

    /// The next session, up to the agent's Hello.
    pub(crate) async fn accept(&mut self) -> Session {
        within("an agent dials", async {
            let mut raw = self.sessions.recv().await.unwrap();
            let first = raw.from.message().await.unwrap().unwrap().message;
            let Some(FromAgent::Hello(hello)) = first else { panic!("{first:?} is no hello") };
            Session {
                raw,
                hello,
                statuses: BTreeMap::new(),
                phases: BTreeMap::new(),
                applied: None,
                beat: None,
                traffic: None,
                drained: Vec::new(),
                counts: Vec::new(),
                metrics: Vec::new(),
                certificates: Vec::new(),
                acks: true,
            }
        })
        .await
    }

    /// The next session, welcomed to cluster 7 as n1.
    pub(crate) async fn welcome(&mut self) -> Session {
        let session = self.accept().await;
        session.send(ToAgent::Welcome(welcome(1))).await;
        session
    }

    /// Relays a request to the agent of `session`, and waits for its reply stream.
    pub(crate) async fn ask(&mut self, session: &mut Session, request: Ask) -> Answer {
        self.ask_with(session, request, stream::pending().boxed()).await
    }

    /// Like [`Self::ask`], with input for a command.
    pub(crate) async fn ask_with(
        &mut self,
        session: &mut Session,
        request: Ask,
        input: Input,
    ) -> Answer {
        self.asked += 1;
        let id = vec![self.asked];
        self.inputs.lock().unwrap().insert(id.clone(), input);
        session
            .send(ToAgent::Relay(internal::Relay { id: id.clone(), request: Some(request) }))
            .await;
        let response = session.during("the agent answers", self.responses.recv()).await;
        let mut response = response.unwrap();
        assert_eq!(session.during("it says what", response.next()).await, Some(Reply::Id(id)));
        response
    }
}

impl Answer {
    /// The next reply. `None` if the agent ended the stream.
    pub(crate) async fn next(&mut self) -> Option<Reply> {
        self.replies.message().await.unwrap().map(|message| message.reply.unwrap())
    }

    /// All replies, up to and including the last.
    pub(crate) async fn all(&mut self) -> Vec<Reply> {
        let mut all = Vec::new();
        while !matches!(all.last(), Some(Reply::Error(_) | Reply::End(_))) {
            all.push(self.next().await.expect("an answer has an end"));
        }
        all
    }
}

/// An empty view as a full update, or as a delta that claims to produce it.
pub(crate) fn told(epoch: u64, full: bool) -> ToAgent {
    let view = TrafficView { epoch, zone: "warren".to_owned(), ..TrafficView::default() };
    let message = internal::Traffic { full, ..traffic::full(&view, view.digest()) };
    ToAgent::Traffic(traffic::encode(message).remove(0))
}

pub(crate) fn welcome(epoch: u32) -> internal::Welcome {
    internal::Welcome {
        node_id: "n1".to_owned(),
        cluster_id: 7,
        epoch,
        term: 1,
        lease_ms: 3_000,
        subnet: "10.210.0.0/24".to_owned(),
        zone: "warren".to_owned(),
        protocol: 1,
        role: "worker".to_owned(),
    }
}

impl Session {
    pub(crate) async fn send(&self, message: ToAgent) {
        let message = ManagerMessage { message: Some(message) };
        self.raw.to.send(Ok(message)).await.unwrap();
    }

    pub(crate) async fn snapshot(
        &self,
        revision: u64,
        tasks: &[Assignment],
        allowance: Option<u32>,
    ) {
        let all = tasks.iter().map(|task| (task.task, task.clone())).collect();
        self.send(ToAgent::AssignmentSnapshot(internal::AssignmentSnapshot {
            revision,
            tasks: tasks.iter().map(assignment::render).collect(),
            digest: digest(&all).to_vec(),
            stop_allowance: allowance,
        }))
        .await;
    }

    /// Sends the delta from `old` at `revision` to `new` at the next revision.
    pub(crate) async fn change(&self, revision: u64, old: &[Assignment], new: &[Assignment]) {
        let all = |tasks: &[Assignment]| -> Assignments {
            tasks.iter().map(|task| (task.task, task.clone())).collect()
        };
        let (old, new) = (all(old), all(new));
        let set = new.values().filter(|task| old.get(&task.task) != Some(task));
        let gone: Vec<&TaskId> = old.keys().filter(|task| !new.contains_key(task)).collect();
        self.send(ToAgent::AssignmentDelta(internal::AssignmentDelta {
            applies_to: revision,
            results_in: revision + 1,
            set: set.map(assignment::render).collect(),
            remove: gone.iter().map(ToString::to_string).collect(),
            digest: digest(&new).to_vec(),
        }))
        .await;
    }

    /// Receives and acknowledges messages until `condition` holds.
    pub(crate) async fn until(&mut self, what: &str, condition: impl Fn(&Self) -> bool) {
        within(what, async {
            while !condition(self) {
                let message = self.raw.from.message().await.unwrap().expect("the session lasts");
                self.receive(message.message.unwrap()).await;
            }
        })
        .await;
    }

    /// Receives and acknowledges messages until `work` is done.
    pub(crate) async fn during<T>(&mut self, what: &str, work: impl Future<Output = T>) -> T {
        within(what, async {
            tokio::pin!(work);
            loop {
                tokio::select! {
                    done = &mut work => return done,
                    message = self.raw.from.message() => {
                        let message = message.unwrap().expect("the session lasts");
                        self.receive(message.message.unwrap()).await;
                    }
                }
            }
        })
        .await
    }

    pub(crate) async fn until_status(
        &mut self,
        task: u64,
        what: &str,
        condition: impl Fn(&internal::TaskStatus) -> bool,
    ) -> internal::TaskStatus {
        let id = format!("t{task}");
        self.until(what, |session| session.statuses.get(&id).is_some_and(&condition)).await;
        self.statuses[&id].clone()
    }

    pub(crate) async fn until_ready(&mut self, task: u64) {
        self.until_status(task, "a task is ready", |status| status.ready).await;
    }

    /// Assigns `count` tasks as revision 1, and waits until all are ready.
    pub(crate) async fn ready_tasks(&mut self, count: u64) -> Vec<Assignment> {
        let tasks: Vec<_> = (1..=count).map(|id| super::task(id, 5)).collect();
        self.snapshot(1, &tasks, None).await;
        for id in 1..=count {
            self.until_ready(id).await;
        }
        tasks
    }

    async fn receive(&mut self, message: FromAgent) {
        match message {
            FromAgent::Hello(_) => panic!("a second hello"),
            FromAgent::Applied(applied) => self.applied = Some(applied),
            FromAgent::Status(status) => {
                for task in status.tasks {
                    let phases = self.phases.entry(task.task_id.clone()).or_default();
                    if phases.last() != Some(&task.phase) {
                        phases.push(task.phase.clone());
                    }
                    self.statuses.insert(task.task_id.clone(), task);
                }
                if self.acks {
                    self.send(ToAgent::StatusAck(internal::StatusAck { seq: status.seq })).await;
                }
            }
            FromAgent::Heartbeat(beat) => {
                self.beat = Some(beat);
                let ack =
                    internal::HeartbeatAck { lease_ms: 3_000, ..internal::HeartbeatAck::default() };
                self.send(ToAgent::HeartbeatAck(ack)).await;
            }
            FromAgent::Probed(_) => {}
            FromAgent::TrafficApplied(applied) => {
                self.traffic = Some(applied.epoch);
                self.drained.extend(applied.drained_steps);
            }
            FromAgent::RequestCounts(counts) => self.counts.push(counts),
            FromAgent::TaskMetrics(metrics) => self.metrics.push(metrics),
            FromAgent::CertificatesApplied(applied) => self.certificates = applied.digest,
        }
    }
}
