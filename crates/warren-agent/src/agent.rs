//! The agent's event loop. It waits for an event, decides without blocking, and hands slow work to
//! child tasks.

use crate::blobs::Managers;
use crate::cache::Cache;
use crate::connection::{Connection, ConnectionEvent};
use crate::history::History;
use crate::log_archive::LogArchive;
use crate::prober::{PROBE_RESULTS_QUEUED, ProbeResult};
use crate::published::{Acked, Published, Publisher};
use crate::runtime::OpenRuntime;
use crate::scope_gate::ScopeGate;
use crate::session::LeaderSession;
use crate::task_files::TaskFiles;
use crate::task_runner::Progress;
use crate::worker::{Work, Worker};
use crate::{Options, StartError, metrics, usage};
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{mpsc, watch};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep_until, timeout};
use tokio_util::sync::CancellationToken;
use tonic::transport::Channel;
use warren_core::node_problem::NodeProblem;
use warren_core::time::Tick;
use warren_drivers::files::FileStore;
use warren_wire::internal;
use warren_wire::pki::random;

/// Queue capacity for messages from the leader. Handling one takes microseconds, so there are never
/// more than a few.
const MESSAGES_QUEUED: usize = 64;
/// Queue capacity for task runners' progress reports: two per step of each running one.
pub(crate) const PROGRESS_QUEUED: usize = 128;
/// The timeout for the final cache write at shutdown.
const LAST_WRITE_TIMEOUT: Duration = Duration::from_secs(5);

/// Runs one node's tasks.
pub struct Agent {
    pub(crate) options: Options,
    boot: u64,
    pub(crate) open: OpenRuntime,
    acked: Option<watch::Receiver<Acked>>,
    counts: Option<mpsc::Receiver<internal::RequestCounts>>,
    history: History,
    pub(crate) publish: Publisher,
}

/// Everything that the agent reacts to.
enum AgentEvent {
    ProblemsChanged,
    Shutdown,
    Connection(ConnectionEvent),
    Progress(Progress),
    ProbeResult(ProbeResult),
    Work(Work),
    Acked,
    Counts(internal::RequestCounts),
    /// A deadline has passed.
    Time,
}

impl Agent {
    /// Prepares an agent, which does nothing before [`run`](Self::run). `open` opens the container
    /// runtime.
    ///
    /// # Errors
    /// The data directory cannot be used.
    pub fn new(options: Options, open: OpenRuntime) -> Result<(Self, Published), StartError> {
        let failed = |source| StartError::DataDir { path: options.data_dir.clone(), source };
        let boot = random().map(u64::from_le_bytes);
        let boot = boot.map_err(|error| failed(std::io::Error::other(error)))?;
        std::fs::create_dir_all(&options.data_dir).map_err(failed)?;

        let publish = Publisher::default();
        let published = publish.subscribe();
        let history = History::default();
        Ok((Self { options, boot, open, acked: None, counts: None, history, publish }, published))
    }

    /// Acknowledges a traffic epoch only once `acked` says that the node's DNS server and proxy use
    /// it. Without this, the agent acknowledges an epoch as soon as it has published it.
    #[must_use]
    pub fn acknowledged_by(mut self, acked: watch::Receiver<Acked>) -> Self {
        self.acked = Some(acked);
        self
    }

    /// Forwards the proxy's request counts for [`Published::count_requests`] to the leader. Without
    /// a session, they're dropped.
    #[must_use]
    pub fn with_counts(mut self, counts: mpsc::Receiver<internal::RequestCounts>) -> Self {
        self.counts = Some(counts);
        self
    }

    /// Records the crashes of tasks in `history`, and lets the leader read it.
    #[must_use]
    pub fn with_history(mut self, history: History) -> Self {
        self.history = history;
        self
    }

    /// Starts with the certificates that a previous agent published, until the leader sends new
    /// ones.
    #[must_use]
    pub fn with_certificates(self, certificates: internal::Certificates) -> Self {
        self.publish.certificates.send_replace(Arc::new(certificates));
        self
    }

    /// Runs tasks until `shutdown`. The tasks keep running, and the next agent adopts them.
    pub async fn run(self, shutdown: CancellationToken) {
        let cache = Cache::open(&self.options.data_dir).await;
        let cached = Arc::clone(&cache.stored);
        let stop = CancellationToken::new();
        let mut children = JoinSet::new();
        let (to_cache, cache_updates) = watch::channel(Arc::clone(&cached));
        children.spawn(cache.run(cache_updates, stop.clone()));

        let (usage_subjects, usage_subjects_rx) = watch::channel(None);
        let meter = usage::measure(usage_subjects_rx, self.publish.usage.clone());
        let until_stop = stop.clone().run_until_cancelled_owned(meter);
        children.spawn(async { until_stop.await.unwrap_or_default() });

        let expiry = LogArchive::new(&self.options.data_dir).expire();
        let until_stop = stop.clone().run_until_cancelled_owned(expiry);
        children.spawn(async { until_stop.await.unwrap_or_default() });

        let (connection_events, connection) = mpsc::channel(MESSAGES_QUEUED);
        let link = self.publish.leader.clone();
        let leader_channel = link.subscribe();
        let gate =
            ScopeGate { traffic: self.publish.traffic.subscribe(), acked: self.acked.clone() };
        let session = LeaderSession::new(
            self.options,
            self.boot,
            &cached,
            self.publish,
            to_cache,
            leader_channel.clone(),
            self.history,
        );

        let hello = session.hello();
        let managers = session.options().managers.clone();
        let dialer = session.options().dialer.clone();
        let encryption = session.options().encryption.clone();
        let task_files = TaskFiles { gate, ..task_files(session.options(), leader_channel) };
        let leader_connection =
            Connection { hello, encryption, managers, dialer, events: connection_events, link };
        children.spawn(leader_connection.run(stop.clone()));

        let (progress_sender, progress) = mpsc::channel(PROGRESS_QUEUED);
        let (probe_sender, probe_results) = mpsc::channel(PROBE_RESULTS_QUEUED);
        let worker = Worker::new(self.open, &cached, task_files, progress_sender, probe_sender);
        let inbox = Inbox {
            shutdown,
            connection,
            progress,
            probe_results,
            problems: session.options().problems.clone(),
            acked: self.acked,
            counts: self.counts,
        };

        // The event loop's own child tasks are aborted when it returns.
        let event_loop = EventLoop {
            started_at: Instant::now(),
            last_turn: Tick::default(),
            session,
            worker,
            inbox,
            usage_subjects,
        };
        event_loop.run().await;

        stop.cancel();
        let join_children = async { while children.join_next().await.is_some() {} };
        if timeout(LAST_WRITE_TIMEOUT, join_children).await.is_err() {
            tracing::warn!("writing the local cache timed out");
        }
    }
}

/// Creates the store for task files. Tasks that run as processes open them by path, so they must be
/// able to traverse the directory.
pub(crate) fn task_files(options: &Options, link: watch::Receiver<Option<Channel>>) -> TaskFiles {
    let containers = options.resolver;
    let mode = if containers { 0o700 } else { 0o711 };
    let store = Arc::new(FileStore::new(options.files.clone(), mode));
    TaskFiles {
        store,
        link,
        containers,
        managers: Managers::new(options),
        gate: ScopeGate { traffic: watch::channel(Arc::default()).1, acked: None },
        started: crate::started::Started(options.data_dir.join("runs")),
        logs: LogArchive::new(&options.data_dir),
    }
}

/// The event sources.
struct Inbox {
    shutdown: CancellationToken,
    connection: mpsc::Receiver<ConnectionEvent>,
    progress: mpsc::Receiver<Progress>,
    probe_results: mpsc::Receiver<ProbeResult>,
    problems: watch::Receiver<BTreeSet<NodeProblem>>,
    acked: Option<watch::Receiver<Acked>>,
    counts: Option<mpsc::Receiver<internal::RequestCounts>>,
}

/// The event loop and its state: the session with the leader, and the worker that runs tasks.
struct EventLoop {
    started_at: Instant,
    /// When [`turn`](Self::turn) last ran.
    last_turn: Tick,
    session: LeaderSession,
    worker: Worker,
    inbox: Inbox,
    /// The containers whose usage is measured.
    usage_subjects: watch::Sender<Option<usage::Subjects>>,
}

impl EventLoop {
    async fn run(mut self) {
        self.turn();
        loop {
            let event = self.next().await;
            if matches!(event, AgentEvent::Shutdown) {
                return;
            }
            self.handle(event);
            self.turn();
        }
    }

    fn now(&self) -> Tick {
        Tick::from_ms(0).after(self.started_at.elapsed())
    }

    /// Waits for the next event. Cancel safe.
    async fn next(&mut self) -> AgentEvent {
        let deadlines = [self.session.wake_at(), self.worker.wake_at(self.session.desired())];
        let wake_at = deadlines.into_iter().flatten().min();
        debug_assert!(
            wake_at.is_none_or(|at| at > self.last_turn),
            "a turn must finish or postpone everything that was due, or the loop would spin"
        );

        let started_at = self.started_at;
        let timer = async {
            match wake_at {
                Some(at) => sleep_until(started_at + Duration::from_millis(at.as_ms())).await,
                None => std::future::pending().await,
            }
        };

        let outbound = self.session.outbound();
        let inbox = &mut self.inbox;
        tokio::select! {
            biased;
            () = inbox.shutdown.cancelled() => AgentEvent::Shutdown,
            Some(event) = inbox.probe_results.recv() => AgentEvent::ProbeResult(event),
            Some(progress) = inbox.progress.recv() => AgentEvent::Progress(progress),
            work = self.worker.next() => AgentEvent::Work(work),
            Some(event) = inbox.connection.recv() => AgentEvent::Connection(event),
            Ok(()) = inbox.problems.changed() => AgentEvent::ProblemsChanged,
            () = changed(&mut inbox.acked) => AgentEvent::Acked,
            counts = next_counts(&mut inbox.counts, outbound) => AgentEvent::Counts(counts),
            () = timer => AgentEvent::Time,
        }
    }

    fn handle(&mut self, event: AgentEvent) {
        let now = self.now();
        match event {
            // The next turn picks up the acknowledgment.
            AgentEvent::Shutdown | AgentEvent::Time | AgentEvent::Acked => {}
            AgentEvent::Connection(event) => self.session.handle(event, &mut self.worker, now),
            AgentEvent::Progress(progress) => self.worker.handle_progress(progress),
            AgentEvent::ProbeResult(result) => self.worker.handle_probe_result(result),
            AgentEvent::Work(work) => self.worker.handle_work(work, now),
            AgentEvent::ProblemsChanged => self.session.report_problems(now),
            AgentEvent::Counts(counts) => self.session.send_counts(counts),
        }
    }

    /// Reconciles the node with everything that is known now. It may be called at any time.
    fn turn(&mut self) {
        let now = self.now();
        self.last_turn = now;

        // A data plane that outlived the previous agent may already use a view that this one has
        // only just received.
        let acked = match &self.inbox.acked {
            Some(acked) => acked.borrow().clone(),
            None => Acked { epoch: u64::MAX, ..Acked::default() },
        };
        self.session.handle_data_plane_ack(acked, now);

        let state = self.worker.turn(self.session.desired(), now);
        self.session.publish_worker_state(state, &self.worker, now);
        self.session.measure_tasks(&self.worker);

        let containers = Arc::clone(self.worker.containers());
        let runtime = self.worker.runtime().cloned();
        self.usage_subjects
            .send_replace(runtime.map(|runtime| usage::Subjects { runtime, containers }));
        metrics::warren_agent_session_connected().set(f64::from(self.session.is_connected()));
    }
}

/// Waits for room in the queue to the leader and then for request counts, since reports for a
/// thousand services may arrive at once. Without a sender, it waits forever.
async fn next_counts(
    counts: &mut Option<mpsc::Receiver<internal::RequestCounts>>,
    outbound: Option<mpsc::Sender<internal::AgentMessage>>,
) -> internal::RequestCounts {
    if let Some(outbound) = outbound {
        // If the session has ended, the counts are dropped.
        drop(outbound.reserve().await);
    }
    if let Some(receiver) = counts
        && let Some(counts) = receiver.recv().await
    {
        return counts;
    }
    std::future::pending().await
}

/// Waits for a change. Without a sender, it waits forever.
async fn changed(acked: &mut Option<watch::Receiver<Acked>>) {
    if let Some(receiver) = acked
        && receiver.changed().await.is_ok()
    {
        return;
    }
    std::future::pending().await
}
