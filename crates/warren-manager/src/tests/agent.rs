//! A fake agent without containers. It speaks the real session protocol, and reports whatever the
//! test tells it to.

use super::site::Site;
use super::{POLL_INTERVAL, soon};
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep, sleep_until};
use tokio_stream::wrappers::ReceiverStream;
use tonic::transport::Channel;
use tonic::{Status, Streaming};
use warren_core::assignment::{self, Assignments, Want};
use warren_core::converge::TaskStatus;
use warren_core::id::TaskId;
use warren_core::objects::node::NodeFacts;
use warren_core::objects::task::{TaskEnd, TaskPhase};
use warren_core::spec::HostName;
use warren_core::traffic::TrafficView;
use warren_wire::channel::{STREAM_WINDOW_BYTES, Target, endpoint};
use warren_wire::convert;
use warren_wire::internal;
use warren_wire::internal::agent_message::Message as FromAgent;
use warren_wire::internal::manager_message::Message as ToAgent;
use warren_wire::internal::sessions_client::SessionsClient;
use warren_wire::internal::{AgentMessage, ManagerMessage};

const BEAT: Duration = Duration::from_millis(200);

/// The agent state that outlives a session.
pub(super) struct Agent {
    pub(super) hello: internal::Hello,
    pub(super) assignments: Assignments,
    pub(super) revision: u64,
    pub(super) statuses: BTreeMap<TaskId, TaskStatus>,
    pub(super) view: TrafficView,
    pub(super) seq: u64,
    pub(super) acked: u64,
    /// The HTTP/2 window of its stream, if that isn't the usual one.
    pub(super) window_bytes: Option<u32>,
    /// The messages received, by kind.
    pub(super) snapshots: Vec<internal::AssignmentSnapshot>,
    pub(super) deltas: usize,
    /// The indirect probes it was asked to make.
    pub(super) probes: Vec<internal::Probe>,
    /// The result it reports for them.
    pub(super) reaches: bool,
    /// The services whose requests it must count.
    pub(super) counted: Vec<String>,
    /// The services whose task metrics it must read.
    pub(super) measured: Vec<String>,
    /// The requests that were relayed to it.
    pub(super) relayed: Vec<internal::Relay>,
    /// What it has to serve as an entry point.
    pub(super) certificates: internal::Certificates,
    /// Whether it starts and stops tasks immediately as assigned. Otherwise the test reports their
    /// status.
    pub(super) obeys: bool,
}

/// An agent with a session.
pub(super) struct Attached {
    pub(super) agent: Agent,
    pub(super) welcome: internal::Welcome,
    pub(super) outbound: mpsc::Sender<AgentMessage>,
    /// A client for calls outside the session.
    pub(super) leader: SessionsClient<Channel>,
    inbound: Streaming<ManagerMessage>,
    next_beat: Instant,
}

/// The response that opens a session.
type Answer = Result<tonic::Response<Streaming<ManagerMessage>>, Status>;

impl Agent {
    pub(super) fn new(name: &str) -> Self {
        let facts = NodeFacts::example(HostName::parse(name).unwrap());
        let hello = internal::Hello {
            key: format!("key-{name}"),
            boot: 1,
            protocol_min: 1,
            protocol_max: 1,
            ..convert::node::hello(&facts)
        };
        Self {
            hello,
            assignments: Assignments::new(),
            revision: 0,
            statuses: BTreeMap::new(),
            view: TrafficView::default(),
            seq: 0,
            acked: 0,
            window_bytes: None,
            snapshots: Vec::new(),
            deltas: 0,
            probes: Vec::new(),
            reaches: false,
            counted: Vec::new(),
            measured: Vec::new(),
            relayed: Vec::new(),
            certificates: internal::Certificates::default(),
            obeys: true,
        }
    }

    /// Starts a session and reports every task's status, as it would to any new leader.
    pub(super) async fn attach(self, site: &Site) -> Attached {
        let mut attached = self.attach_silently(site).await.unwrap();
        let all = attached.agent.statuses.keys().copied().collect();
        attached.send_status(all).await;
        attached
    }

    /// Starts a session without sending a status.
    pub(super) async fn attach_silently(mut self, site: &Site) -> Result<Attached, Status> {
        self.hello.revision = self.revision;
        self.hello.digest = assignment::digest(&self.assignments).to_vec();
        let begun = Instant::now();
        let (outbound, leader, attached) = loop {
            let (outbound, leader, attached) = self.hello(site).await;
            // Retry like the real agent: the leader takes a moment to notice that the last session
            // ended.
            let early = attached.as_ref().is_err_and(|refusal| {
                refusal.message().contains("already has a session")
                    && begun.elapsed() < super::DEADLINE
            });
            if !early {
                break (outbound, leader, attached);
            }
            sleep(POLL_INTERVAL).await;
        };
        let mut inbound = attached?.into_inner();
        let first = soon("a welcome", inbound.message()).await?;
        let Some(ToAgent::Welcome(welcome)) = first.and_then(|first| first.message) else {
            panic!("the first message is not a welcome");
        };
        let next_beat = Instant::now();
        Ok(Attached { agent: self, welcome, outbound, leader, inbound, next_beat })
    }

    /// Sends `Hello` and returns the response.
    async fn hello(
        &self,
        site: &Site,
    ) -> (mpsc::Sender<AgentMessage>, SessionsClient<Channel>, Answer) {
        let target = Target::Unix(site.socket().to_owned());
        let window = self.window_bytes.unwrap_or(STREAM_WINDOW_BYTES);
        let endpoint = endpoint(&target).unwrap().initial_stream_window_size(window);
        let channel = endpoint.connect().await.unwrap();
        let (outbound, queue) = mpsc::channel(64);
        let hello = FromAgent::Hello(self.hello.clone());
        outbound.send(AgentMessage { message: Some(hello) }).await.unwrap();
        let mut client = SessionsClient::new(channel);
        let attached = client.attach(ReceiverStream::new(queue));
        let attached = soon("an answer to hello", attached).await;
        (outbound, client, attached)
    }

    fn take(&mut self, message: ToAgent) -> Vec<TaskId> {
        match message {
            ToAgent::Welcome(_) => panic!("a second welcome"),
            ToAgent::AssignmentSnapshot(snapshot) => {
                self.assignments = convert::assignment::parse_all(snapshot.tasks.clone()).unwrap();
                self.revision = snapshot.revision;
                let digest = assignment::digest(&self.assignments);
                assert_eq!(snapshot.digest, digest, "its own digest");
                self.snapshots.push(snapshot);
                self.obey()
            }
            ToAgent::AssignmentDelta(delta) => {
                assert_eq!(delta.applies_to, self.revision, "a chain without gaps");
                assert!(delta.results_in > self.revision, "revisions grow");
                for task in delta.remove {
                    self.assignments.remove(&task.parse().unwrap());
                }
                self.assignments.extend(convert::assignment::parse_all(delta.set).unwrap());
                self.revision = delta.results_in;
                assert_eq!(delta.digest, assignment::digest(&self.assignments), "its own digest");
                self.deltas += 1;
                self.obey()
            }
            ToAgent::Traffic(traffic) => {
                let traffic = convert::traffic::decode(&traffic).unwrap();
                convert::traffic::merge_into(&mut self.view, traffic).unwrap();
                Vec::new()
            }
            ToAgent::StatusAck(ack) => {
                self.acked = self.acked.max(ack.seq);
                Vec::new()
            }
            ToAgent::Managers(_) => Vec::new(),
            ToAgent::Probe(probe) => {
                self.probes.push(probe);
                Vec::new()
            }
            ToAgent::CountRequests(asked) => {
                self.counted = asked.services.into_keys().collect();
                Vec::new()
            }
            ToAgent::Certificates(certificates) => {
                self.certificates = certificates;
                Vec::new()
            }
            ToAgent::Relay(relay) => {
                self.relayed.push(relay);
                Vec::new()
            }
            ToAgent::MeasureTasks(asked) => {
                self.measured = asked.queries.into_iter().map(|query| query.service).collect();
                Vec::new()
            }
            ToAgent::HeartbeatAck(_) => Vec::new(),
        }
    }

    /// Starts and stops tasks as assigned. Returns those whose status changed.
    fn obey(&mut self) -> Vec<TaskId> {
        self.statuses.retain(|task, _| self.assignments.contains_key(task));
        if !self.obeys {
            return Vec::new();
        }
        let mut news = Vec::new();
        for (task, assignment) in &self.assignments {
            let status = match assignment.want {
                Want::Run => status(TaskPhase::Running, true),
                Want::Stop => status(TaskPhase::Stopped, false),
                Want::Keep => continue,
            };
            if self.statuses.get(task) != Some(&status) {
                self.statuses.insert(*task, status);
                news.push(*task);
            }
        }
        news
    }
}

pub(crate) fn status(phase: TaskPhase, ready: bool) -> TaskStatus {
    TaskStatus {
        phase,
        ready,
        healthy: None,
        restarts: 0,
        waiting: false,
        unseen: false,
        detail: String::new(),
        end: phase.is_final().then(TaskEnd::default),
        ..TaskStatus::default()
    }
}

impl Attached {
    /// Handles messages and sends heartbeats until `wanted` holds.
    pub(super) async fn until(&mut self, what: &str, wanted: impl Fn(&Agent) -> bool) {
        soon(what, async {
            while !wanted(&self.agent) {
                if let Err(ended) = self.step().await {
                    panic!("the session ended ({ended}) before: {what}");
                }
            }
        })
        .await;
    }

    /// Handles messages until the node has tasks, and has heard that their revision is accepted.
    pub(super) async fn until_accepted(&mut self) {
        self.until("the smoke tests are over", |agent| {
            !agent.assignments.is_empty()
                && agent.assignments.values().all(|task| task.smoke.trial.is_none())
        })
        .await;
    }

    /// Keeps the session running until `work` completes.
    pub(super) async fn during<T>(&mut self, what: &str, work: impl Future<Output = T>) -> T {
        soon(what, async {
            tokio::pin!(work);
            loop {
                tokio::select! {
                    done = &mut work => return done,
                    step = self.step() => {
                        if let Err(ended) = step {
                            panic!("the session ended ({ended}) before: {what}");
                        }
                    }
                }
            }
        })
        .await
    }

    /// Handles the next message or sends a heartbeat. The error says why the session ended.
    pub(super) async fn step(&mut self) -> Result<(), String> {
        tokio::select! {
            message = self.inbound.message() => {
                let message = message.map_err(|status| status.to_string())?;
                let message = message.ok_or("end of stream")?.message.unwrap();
                self.take(message).await;
            }
            () = sleep_until(self.next_beat) => self.beat().await,
        }
        Ok(())
    }

    /// The next message, unprocessed.
    pub(super) async fn message(&mut self) -> Option<ToAgent> {
        let message = soon("a message", self.inbound.message()).await;
        message.ok().flatten().and_then(|message| message.message)
    }

    async fn take(&mut self, message: ToAgent) {
        let changed =
            matches!(message, ToAgent::AssignmentSnapshot(_) | ToAgent::AssignmentDelta(_));
        let traffic = matches!(message, ToAgent::Traffic(_));
        if let ToAgent::Certificates(internal::Certificates { digest, .. }) = &message {
            let applied = internal::CertificatesApplied { digest: digest.clone() };
            self.send(FromAgent::CertificatesApplied(applied)).await;
        }
        if let ToAgent::Probe(internal::Probe { node_id, asked_ms, .. }) = &message {
            let (node_id, reached) = (node_id.clone(), self.agent.reaches);
            let asked_ms = *asked_ms;
            self.send(FromAgent::Probed(internal::Probed { node_id, asked_ms, reached })).await;
        }
        let news = self.agent.take(message);
        if changed {
            let digest = assignment::digest(&self.agent.assignments).to_vec();
            let revision = self.agent.revision;
            let applied = internal::Assigned { revision, digest, ..Default::default() };
            self.send(FromAgent::Applied(applied)).await;
        }
        if traffic {
            let epoch = self.agent.view.epoch;
            let applied = internal::TrafficApplied { epoch, ..internal::TrafficApplied::default() };
            self.send(FromAgent::TrafficApplied(applied)).await;
        }
        if !news.is_empty() {
            self.send_status(news).await;
        }
    }

    pub(super) async fn beat(&mut self) {
        self.next_beat = Instant::now() + BEAT;
        let beat = internal::Heartbeat {
            digest: assignment::digest(&self.agent.assignments).to_vec(),
            revision: self.agent.revision,
            traffic_epoch: self.agent.view.epoch,
            ..Default::default()
        };
        self.send(FromAgent::Heartbeat(beat)).await;
    }

    /// Reports a task's status.
    pub(super) async fn say(&mut self, task: TaskId, status: TaskStatus) {
        self.agent.statuses.insert(task, status);
        self.send_status(vec![task]).await;
    }

    /// Reports these tasks' statuses in one new message.
    pub(super) async fn send_status(&mut self, tasks: Vec<TaskId>) {
        self.agent.seq += 1;
        let seq = self.agent.seq;
        self.send_status_as(seq, tasks).await;
    }

    pub(super) async fn send_status_as(&mut self, seq: u64, tasks: Vec<TaskId>) {
        let render = |task: TaskId| convert::task::render(task, &self.agent.statuses[&task]);
        let tasks = tasks.into_iter().map(render).collect();
        self.send(FromAgent::Status(internal::Status { seq, tasks })).await;
    }

    pub(super) async fn send(&self, message: FromAgent) {
        // The session may be gone; the test will notice on the receiving side.
        let sent = self.outbound.send(AgentMessage { message: Some(message) });
        drop(soon("room for a message", sent).await);
    }

    /// Drops the session.
    pub(super) fn cut(self) -> Agent {
        self.agent
    }
}
