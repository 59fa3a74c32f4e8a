//! One simulated node. It speaks the agent's side of the session protocol over a real connection,
//! but its tasks only pretend to run.
//!
//! The agent keeps its assignments and checks their digest. It responds to every change, sends
//! heartbeats, and resends its tasks' statuses until the leader acknowledges them. It has no
//! runtime, probes or DNS server, and only reads the epoch from the traffic data. If the leader
//! asks for requests or metrics, it reports the same ones every time.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;
use warren_wire::internal;

use anyhow::{Context as _, bail, ensure};
use prost::bytes::Bytes;
use tokio::sync::{mpsc, watch};
use tokio::time::{Instant, sleep, sleep_until, timeout};
use tokio_stream::wrappers::ReceiverStream;
use tonic::client::Grpc;
use tonic::codegen::http::uri::PathAndQuery;
use tonic::{Code, Request, Status, Streaming};
use tonic_prost::ProstCodec;
use warren_core::analysis::judge::CELL;
use warren_core::assignment::{Assignments, Want, digest};
use warren_core::id::TaskId;
use warren_core::spec::READ_EVERY;
use warren_wire::channel::{Dialer, SESSION_BYTES_MAX, Target, connect_by_ca};
use warren_wire::convert;
use warren_wire::internal::AgentMessage;
use warren_wire::internal::agent_message::Message as Say;
use warren_wire::internal::membership_client::MembershipClient;
use warren_wire::pki::{Credentials, NodeKey, random};
use warren_wire::status::LEADER;

use super::fleet::{LABEL, Shared};

/// The real agent's intervals for batching statuses, resending unacknowledged ones, and
/// reconnecting to a manager.
const COALESCE: Duration = Duration::from_millis(200);
const RESEND: Duration = Duration::from_secs(60);
const RETRY: (Duration, Duration) = (Duration::from_millis(100), Duration::from_secs(5));
/// The real agent's limits: the timeout for the response to Hello, and the session length after
/// which it reconnects quickly.
const WELCOME_TIME_MAX: Duration = Duration::from_secs(20);
const SETTLED: Duration = Duration::from_secs(10);
/// The timeout of a join. It allows for thousands of joins at the same time.
const JOIN_TIME_MAX: Duration = Duration::from_secs(20);
/// The capacity of the outbound message queue.
const OUTBOUND: usize = 64;
/// What each task uses, and the length of its queue.
const SERIES: [(&str, f64); 4] =
    [("cpu", 0.5), ("memory", 0.5), ("oom_kills", 0.0), ("queue_depth", 1.0)];
/// The maximum number of statuses in one message, as in the real agent.
const STATUSES_AT_ONCE: usize = 1_000;

/// A message from a manager. The traffic data stays encoded.
#[derive(Clone, PartialEq, prost::Message)]
struct Heard {
    #[prost(oneof = "What", tags = "1, 2, 3, 4, 5, 6, 10, 12")]
    what: Option<What>,
}

#[derive(Clone, PartialEq, prost::Oneof)]
enum What {
    #[prost(message, tag = "1")]
    Welcome(internal::Welcome),
    #[prost(message, tag = "2")]
    Snapshot(internal::AssignmentSnapshot),
    #[prost(message, tag = "3")]
    Delta(internal::AssignmentDelta),
    #[prost(bytes = "bytes", tag = "4")]
    Traffic(Bytes),
    #[prost(message, tag = "5")]
    StatusAck(internal::StatusAck),
    #[prost(message, tag = "6")]
    HeartbeatAck(internal::HeartbeatAck),
    #[prost(message, tag = "10")]
    CountRequests(internal::CountRequests),
    #[prost(message, tag = "12")]
    MeasureTasks(internal::MeasureTasks),
}

/// The fields of a `Traffic` message that the simulated agent reads. It skips the rest.
#[derive(Clone, PartialEq, prost::Message)]
struct TrafficHead {
    #[prost(uint64, tag = "1")]
    epoch: u64,
    #[prost(bool, tag = "8")]
    more: bool,
    #[prost(bytes = "bytes", tag = "9")]
    digest: Bytes,
}

/// A simulated agent. See the module's documentation.
pub(super) struct Agent {
    shared: Arc<Shared>,
    dialer: Dialer,
    hello: internal::Hello,
    /// Keeps the certificate in the dialer alive.
    _credentials: watch::Sender<Option<Credentials>>,
    held: Assignments,
    /// How many of its assignments are included in the shared counts.
    assigned: usize,
    revision: u64,
    digest: [u8; 32],
    /// Tasks whose status was not yet sent to the leader in this session.
    untold: BTreeSet<TaskId>,
    /// The sequence numbers of unacknowledged status messages, with their tasks.
    told: Vec<(u64, Vec<TaskId>)>,
    /// Tasks that the leader has acknowledged as running in this session.
    acknowledged: BTreeSet<TaskId>,
    /// When the agent resends unacknowledged statuses.
    again_at: Option<Instant>,
    seq: u64,
    /// Whether a leader has accepted this session.
    open: bool,
    traffic_epoch: u64,
    /// The services whose requests the leader wants reported.
    counted: Vec<String>,
    /// The services whose tasks it wants scraped.
    measured: BTreeSet<String>,
}

impl Agent {
    /// Joins the cluster as node `number`. Each attempt uses another manager.
    pub(super) async fn join(
        shared: Arc<Shared>,
        number: usize,
        attempt: usize,
        key: &NodeKey,
    ) -> anyhow::Result<Self> {
        let mut hello = internal::Hello {
            key: key.fingerprint().to_string(),
            boot: u64::from_le_bytes(random()?),
            protocol_min: 1,
            protocol_max: 1,
            hostname: format!("sim-{number}"),
            address: "127.0.0.1".to_owned(),
            platform: "linux/amd64".to_owned(),
            cpu_milli: 64_000,
            memory_bytes: 256 << 30,
            runtime: "docker simulated".to_owned(),
            version: env!("CARGO_PKG_VERSION").to_owned(),
            feature_level: warren_core::feature_level::FeatureLevel::OURS.0,
            labels: [(LABEL.0.to_owned(), LABEL.1.to_owned())].into(),
            ..internal::Hello::default()
        };
        let request = internal::JoinRequest {
            secret: shared.secret.clone(),
            certificate_request: key.request()?,
            hello: Some(hello.clone()),
        };
        let address = &shared.managers[(number + attempt) % shared.managers.len()];
        let joined = timeout(JOIN_TIME_MAX, async {
            let channel = connect_by_ca(address, &shared.authority).await?;
            anyhow::Ok(MembershipClient::new(channel).join(request).await?.into_inner())
        });
        let joined = joined.await.context("the join timed out")??;
        hello.cluster_id = joined.cluster_id;
        hello.epoch = joined.epoch;
        let shown = key.credentials(shared.authority.clone(), joined.certificate);
        let (credentials, receiver) = watch::channel(Some(shown));
        let managers = watch::channel(convert::managers::parse(&joined.managers)?).1;
        Ok(Self {
            dialer: Dialer::new(receiver, managers),
            shared,
            hello,
            _credentials: credentials,
            held: Assignments::new(),
            assigned: 0,
            revision: 0,
            digest: digest(&Assignments::new()),
            untold: BTreeSet::new(),
            told: Vec::new(),
            acknowledged: BTreeSet::new(),
            again_at: None,
            seq: 0,
            open: false,
            traffic_epoch: 0,
            counted: Vec::new(),
            measured: BTreeSet::new(),
        })
    }

    /// Keeps a session open, and finds the leader as the real agent does.
    pub(super) async fn run(mut self) {
        let (mut wait, mut turn, mut leader) = (RETRY.0, 0_usize, None::<String>);
        loop {
            let began = Instant::now();
            let target = leader.take().unwrap_or_else(|| {
                turn += 1;
                self.shared.managers[turn % self.shared.managers.len()].clone()
            });
            let ended = self.session(&target).await;
            self.left();
            if let Err(error) = ended {
                leader = leader_named(&error);
                self.shared.trouble(&error);
            }
            wait = if began.elapsed() >= SETTLED { RETRY.0 } else { (wait * 2).min(RETRY.1) };
            let draw = random::<1>().map_or(128, |[byte]| u32::from(byte));
            sleep(wait / 2 + wait / 2 * draw / 255).await;
        }
    }

    async fn session(&mut self, target: &str) -> anyhow::Result<()> {
        let (say, mut inbound, mut lease) = self.attach(target).await?;
        let now = Instant::now();
        self.untold = self.held.keys().copied().collect();
        let (mut beat_at, mut tell_at) = (now + lease / 3, Some(now + COALESCE));
        let (mut count_at, mut read_at) = (now + CELL, now + READ_EVERY);
        loop {
            let tell = tell_at.unwrap_or_else(|| Instant::now() + lease);
            let heard = tokio::select! {
                heard = timeout(lease, inbound.message()) => heard.context("silence")??,
                () = sleep_until(beat_at) => {
                    beat_at = Instant::now() + lease / 3;
                    say.send(message(self.beat())).await?;
                    continue;
                }
                () = sleep_until(count_at), if !self.counted.is_empty() => {
                    count_at = Instant::now() + CELL;
                    for counts in self.shared.requests_to(&self.counted) {
                        say.send(message(Say::RequestCounts(counts))).await?;
                    }
                    continue;
                }
                () = sleep_until(read_at), if !self.measured.is_empty() => {
                    read_at = Instant::now() + READ_EVERY;
                    for metrics in self.metrics() {
                        say.send(message(Say::TaskMetrics(metrics))).await?;
                    }
                    continue;
                }
                () = sleep_until(tell), if tell_at.is_some() => {
                    tell_at = None;
                    for status in self.statuses() {
                        say.send(message(Say::Status(status))).await?;
                    }
                    continue;
                }
            };
            let what = heard.context("the manager ended the session")?.what;
            if let Some(What::HeartbeatAck(ack)) = &what {
                lease = Duration::from_millis(ack.lease_ms.max(100));
            }
            if let Some(response) = self.hear(what)? {
                say.send(message(response)).await?;
            }
            let soon = (!self.untold.is_empty()).then(|| Instant::now() + COALESCE);
            tell_at = [tell_at, soon, self.again_at].into_iter().flatten().min();
        }
    }

    async fn attach(
        &mut self,
        target: &str,
    ) -> anyhow::Result<(mpsc::Sender<AgentMessage>, Streaming<Heard>, Duration)> {
        let channel = self.dialer.connect(&Target::Tcp(target.to_owned())).await?;
        let mut grpc = Grpc::new(channel)
            .max_decoding_message_size(SESSION_BYTES_MAX)
            .max_encoding_message_size(SESSION_BYTES_MAX);
        let (say, queue) = mpsc::channel(OUTBOUND);
        (self.hello.revision, self.hello.digest) = (self.revision, self.digest.to_vec());
        say.send(message(Say::Hello(self.hello.clone()))).await?;
        let attached = timeout(WELCOME_TIME_MAX, async {
            grpc.ready().await?;
            let path = PathAndQuery::from_static("/warren.internal.v1.Sessions/Attach");
            let codec = ProstCodec::<AgentMessage, Heard>::default();
            let request = Request::new(ReceiverStream::new(queue));
            let mut inbound = grpc.streaming(request, path, codec).await?.into_inner();
            let Some(Heard { what: Some(What::Welcome(welcome)) }) = inbound.message().await?
            else {
                bail!("no welcome");
            };
            Ok((inbound, welcome))
        });
        let (inbound, welcome) = attached.await.context("no welcome in time")??;
        self.open = true;
        self.shared.counts.sessions.fetch_add(1, Ordering::Relaxed);
        self.hello.epoch = welcome.epoch;
        Ok((say, inbound, Duration::from_millis(welcome.lease_ms.max(100))))
    }

    /// Resets everything that the leader acknowledged, after a session ended or could not be
    /// opened.
    fn left(&mut self) {
        let counts = &self.shared.counts;
        counts.acknowledged.fetch_sub(self.acknowledged.len(), Ordering::Relaxed);
        if std::mem::take(&mut self.open) {
            counts.sessions.fetch_sub(1, Ordering::Relaxed);
        }
        self.acknowledged.clear();
        self.told.clear();
        self.again_at = None;
        self.counted.clear();
        self.measured.clear();
    }

    fn hear(&mut self, what: Option<What>) -> anyhow::Result<Option<Say>> {
        Ok(match what {
            None | Some(What::HeartbeatAck(_)) => None,
            Some(What::Welcome(_)) => bail!("a second welcome"),
            Some(What::Snapshot(snapshot)) => {
                let assignments = convert::assignment::parse_all(snapshot.tasks)?;
                Some(self.take(assignments, snapshot.revision, &snapshot.digest)?)
            }
            Some(What::Delta(change)) => {
                let (from, held) = (change.applies_to, self.revision);
                ensure!(from == held, "a change of {from} came, {held} is held");
                let mut next = std::mem::take(&mut self.held);
                for task in change.remove {
                    next.remove(&task.parse()?);
                }
                for task in change.set {
                    let task = convert::assignment::parse(task)?;
                    next.insert(task.task, task);
                }
                Some(self.take(next, change.results_in, &change.digest)?)
            }
            Some(What::Traffic(bytes)) => {
                self.shared.counts.traffic_bytes.fetch_add(bytes.len(), Ordering::Relaxed);
                let TrafficHead { epoch, more, digest } = prost::Message::decode(bytes)?;
                if !more {
                    self.traffic_epoch = epoch;
                    // The agent does not compute this digest, because it does not keep the traffic
                    // data.
                    self.hello.traffic_digest = digest.to_vec();
                }
                let applied =
                    internal::TrafficApplied { epoch, ..internal::TrafficApplied::default() };
                (!more).then_some(Say::TrafficApplied(applied))
            }
            Some(What::StatusAck(ack)) => {
                self.settle(ack.seq);
                None
            }
            Some(What::CountRequests(wanted)) => {
                self.counted = wanted.services.into_keys().collect();
                None
            }
            Some(What::MeasureTasks(wanted)) => {
                self.measured = wanted.queries.into_iter().map(|query| query.service).collect();
                None
            }
        })
    }

    /// Accepts assignments like the real agent: only if their digest is the one that the leader
    /// sent.
    fn take(&mut self, next: Assignments, revision: u64, wanted: &[u8]) -> anyhow::Result<Say> {
        let digest = digest(&next);
        ensure!(digest == wanted, "the digest of revision {revision} does not match");
        let counts = &self.shared.counts;
        let gone: Vec<TaskId> =
            self.acknowledged.iter().filter(|task| !next.contains_key(task)).copied().collect();
        for task in &gone {
            self.acknowledged.remove(task);
        }
        counts.acknowledged.fetch_sub(gone.len(), Ordering::Relaxed);
        counts.assigned.fetch_add(next.len(), Ordering::Relaxed);
        counts.assigned.fetch_sub(self.assigned, Ordering::Relaxed);
        self.assigned = next.len();
        let on_its_way: BTreeSet<TaskId> =
            self.told.iter().flat_map(|(_, tasks)| tasks).copied().collect();
        let is_news =
            |task: &TaskId| !self.acknowledged.contains(task) && !on_its_way.contains(task);
        self.untold = next.keys().copied().filter(is_news).collect();
        (self.held, self.revision, self.digest) = (next, revision, digest);
        Ok(Say::Applied(internal::Assigned {
            revision,
            digest: digest.to_vec(),
            ..internal::Assigned::default()
        }))
    }

    /// Marks the statuses up to `seq` as acknowledged.
    fn settle(&mut self, seq: u64) {
        let mut news = 0;
        for (_, tasks) in self.told.extract_if(.., |(sent, _)| *sent <= seq) {
            let held = tasks.into_iter().filter(|task| self.held.contains_key(task));
            news += held.filter(|task| self.acknowledged.insert(*task)).count();
        }
        self.shared.counts.acknowledged.fetch_add(news, Ordering::Relaxed);
        if self.told.is_empty() {
            self.again_at = None;
        }
    }

    /// Collects the statuses that were not sent yet, or not acknowledged in time.
    fn statuses(&mut self) -> Vec<internal::Status> {
        if self.again_at.is_some_and(|at| at <= Instant::now()) {
            self.untold.extend(self.told.drain(..).flat_map(|(_, tasks)| tasks));
            self.again_at = None;
        }
        let untold: Vec<TaskId> = std::mem::take(&mut self.untold).into_iter().collect();
        let mut messages = Vec::new();
        for part in untold.chunks(STATUSES_AT_ONCE) {
            let tasks = part.iter().filter_map(|task| Some((task, self.held.get(task)?.want)));
            let tasks = tasks.map(|(task, want)| status(*task, want)).collect();
            self.seq += 1;
            messages.push(internal::Status { seq: self.seq, tasks });
            self.told.push((self.seq, part.to_vec()));
            self.again_at.get_or_insert_with(|| Instant::now() + RESEND);
        }
        messages
    }

    /// The metrics of the tasks that the leader wants scraped.
    fn metrics(&self) -> Vec<internal::TaskMetrics> {
        let series = |(name, value): &(&str, f64)| {
            let (name, value) = ((*name).to_owned(), *value);
            internal::MetricSeries { name, value, ..internal::MetricSeries::default() }
        };
        let running = self.held.iter().filter(|(_, task)| task.want == Want::Run);
        let wanted = running.filter(|(_, task)| self.measured.contains(task.name.as_str()));
        let metrics = wanted.map(|(task, _)| internal::TaskMetrics {
            task: task.0,
            series: SERIES.iter().map(series).collect(),
            ..internal::TaskMetrics::default()
        });
        metrics.collect()
    }

    fn beat(&self) -> Say {
        Say::Heartbeat(internal::Heartbeat {
            digest: self.digest.to_vec(),
            revision: self.revision,
            traffic_epoch: self.traffic_epoch,
            usage: Some(warren_wire::v1::Usage {
                cpu_milli: Some(100),
                memory_bytes: Some(1 << 30),
            }),
            ..internal::Heartbeat::default()
        })
    }
}

/// A task's status. It's running and ready as soon as the leader wants it to run, and exits as soon
/// as the leader doesn't.
fn status(task: TaskId, want: Want) -> internal::TaskStatus {
    let runs = want == Want::Run;
    internal::TaskStatus {
        task_id: task.to_string(),
        phase: if runs { "running" } else { "stopped" }.to_owned(),
        ready: runs,
        health: if runs { "healthy" } else { "" }.to_owned(),
        end: (!runs).then(internal::TaskEnd::default),
        ..internal::TaskStatus::default()
    }
}

fn message(say: Say) -> AgentMessage {
    AgentMessage { message: Some(say) }
}

fn leader_named(error: &anyhow::Error) -> Option<String> {
    let status = error.downcast_ref::<Status>()?;
    let named = status.metadata().get(LEADER)?.to_str().ok()?;
    (status.code() == Code::FailedPrecondition).then(|| named.to_owned())
}
