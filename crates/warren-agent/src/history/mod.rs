//! Records this node's part of the history: its requests, what its tasks and the machine use, and
//! crashes (ADR-060).
//!
//! One [`Recorder`] owns the file. The rest of the node reaches it through a [`History`], which
//! never waits for it, so neither a slow disk nor a damaged file affects anything but the history.

mod buffer;
mod store;

pub(crate) use store::{Cursor, Page, Selection};

use crate::load::LoadMeter;
use crate::published::{Published, publish};
use buffer::{Batch, Buffer, TaskFaults};
use std::collections::BTreeMap;
use std::path::Path;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, SystemTime, UNIX_EPOCH};
use store::{Durability, Store, StoreError};
use tokio::sync::{mpsc, oneshot, watch};
use tokio::task::spawn_blocking;
use tokio::time::{Instant, MissedTickBehavior, interval};
use tokio_util::sync::CancellationToken;
use tonic::Status;
use warren_core::assignment::Assignments;
use warren_core::converge::TaskStatus;
use warren_core::history::{Faults, Period};
use warren_core::id::TaskId;
use warren_core::time::{WallTime, millis};
use warren_wire::convert::history::REPORTED_MAX;
use warren_wire::internal;
use warren_wire::request::Message as _;

/// How often usage is sampled. Tasks are measured half as often, so no measurement is missed.
const SAMPLE_INTERVAL: Duration = Duration::from_secs(5);
/// The capacity of the queue of the proxy's reports: half a minute's worth, in case the disk
/// stalls.
const REPORTS_QUEUED: usize = 16;
/// The maximum size of one, and its number of services. The data plane handles untrusted input.
const REPORT_BYTES_MAX: usize = 4 << 20;
const REPORT_SERVICES_MAX: usize = 10_000;
/// How old the usage may be that a reader gets. Without a limit, each poll of a follower would
/// cause a write.
const STALENESS_MAX: Duration = Duration::from_secs(10);
/// The capacity of the queue of reads. Further readers wait, and the relay limits their number.
const READS_QUEUED: usize = 16;

/// A read from the store, which sends its result to whoever asked.
type Read = Box<dyn FnOnce(&mut Store) + Send>;

/// A handle to the [`Recorder`]. The default one has none: it records nothing, and its reads fail.
#[derive(Clone)]
pub struct History {
    reports: mpsc::Sender<internal::ProxyActivity>,
    reads: mpsc::Sender<Read>,
    faults: watch::Sender<BTreeMap<TaskId, TaskFaults>>,
    disk: watch::Sender<Option<u32>>,
}

impl Default for History {
    fn default() -> Self {
        Self {
            reports: mpsc::channel(1).0,
            reads: mpsc::channel(1).0,
            faults: watch::Sender::default(),
            disk: watch::Sender::default(),
        }
    }
}

impl History {
    /// Records a report of the proxy. It's dropped if the recorder is behind.
    pub fn record_activity(&self, report: internal::ProxyActivity) {
        let logged: usize = report.services.values().map(|service| service.logged.len()).sum();
        let has_few_entries =
            logged <= REPORTED_MAX && report.services.len() <= REPORT_SERVICES_MAX;
        if has_few_entries && report.encoded_len() <= REPORT_BYTES_MAX {
            let _ = self.reports.try_send(report);
        }
    }

    /// Records how full the machine's fullest disk is, in thousandths. `None` if that's unknown.
    pub fn record_disk(&self, per_mille: Option<u32>) {
        self.disk.send_replace(per_mille);
    }

    /// Records the crashes and OOM kills that the statuses have gained since the last call.
    pub(crate) fn record_statuses(
        &self,
        assignments: &Assignments,
        statuses: &BTreeMap<TaskId, TaskStatus>,
    ) {
        let mut tasks = BTreeMap::new();
        for (id, status) in statuses {
            if let Some(assignment) = assignments.get(id) {
                let faults = Faults { crashes: status.crashes, oom_kills: status.oom_kills };
                tasks.insert(*id, TaskFaults { service: assignment.name.clone(), faults });
            }
        }
        publish(&self.faults, tasks);
    }

    /// The steps of `period` since this node first ran, each with a cell for every subject.
    pub(crate) async fn usage(
        &self,
        period: Period,
        subjects: Vec<String>,
    ) -> Result<Vec<internal::UsageStep>, Status> {
        self.read(move |store| store.usage(period, &subjects, wall_now())).await
    }

    /// The next page of logged requests.
    pub(crate) async fn requests(
        &self,
        selection: Selection,
        cursor: Cursor,
    ) -> Result<Page, Status> {
        self.read(move |store| store.requests(&selection, cursor)).await
    }

    async fn read<T: Send + 'static>(
        &self,
        read: impl FnOnce(&mut Store) -> Result<T, StoreError> + Send + 'static,
    ) -> Result<T, Status> {
        let stopped = || Status::unavailable("the node isn't recording its history");
        let (sender, result) = oneshot::channel();
        let job = move |store: &mut Store| {
            if !sender.is_closed() {
                let _ = sender.send(read(store));
            }
        };

        self.reads.send(Box::new(job)).await.map_err(|_| stopped())?;
        let result = result.await.map_err(|_| stopped())?;
        result.map_err(|error| Status::unavailable(format!("cannot read its history: {error}")))
    }
}

/// The loop that records the history.
pub struct Recorder {
    /// Only one blocking call at a time has it. The lock merely lets it move there and back.
    store: Arc<Mutex<Store>>,
    buffer: Buffer,
    load: LoadMeter,
    written_at: Instant,
    /// Whether the last write has failed. Only the next minute tries again, because a failure
    /// closes the file.
    is_failing: bool,
    reports: mpsc::Receiver<internal::ProxyActivity>,
    reads: mpsc::Receiver<Read>,
    faults: watch::Receiver<BTreeMap<TaskId, TaskFaults>>,
    disk: watch::Receiver<Option<u32>>,
}

impl Recorder {
    /// Prepares a recorder for the agent with this data directory. It opens its file when it first
    /// needs to.
    #[must_use]
    pub fn new(data_dir: &Path) -> (Self, History) {
        let (report_sender, reports) = mpsc::channel(REPORTS_QUEUED);
        let (read_sender, reads) = mpsc::channel(READS_QUEUED);
        let history = History { reports: report_sender, reads: read_sender, ..History::default() };

        let recorder = Self {
            store: Arc::new(Mutex::new(Store::new(data_dir.join("history.redb"), wall_now()))),
            buffer: Buffer::new(wall_now()),
            load: LoadMeter::default(),
            written_at: Instant::now(),
            is_failing: false,
            reports,
            reads,
            faults: history.faults.subscribe(),
            disk: history.disk.subscribe(),
        };
        (recorder, history)
    }

    /// Records until `shutdown`. A crash loses up to a minute of usage, and a few seconds of
    /// failures.
    pub async fn run(mut self, agent: Published, shutdown: CancellationToken) {
        let view = || Arc::clone(&agent.traffic.borrow());
        let mut ticks = interval(SAMPLE_INTERVAL);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);

        loop {
            tokio::select! {
                () = shutdown.cancelled() => break,
                _ = ticks.tick() => {
                    self.turn_minute().await;
                    self.sample(&agent);
                    self.sync_trouble().await;
                }
                Some(report) = self.reports.recv() => {
                    self.turn_minute().await;
                    self.buffer.add_activity(&view(), &report, wall_now());
                }
                Ok(()) = self.faults.changed() => {
                    self.turn_minute().await;
                    let tasks = self.faults.borrow_and_update().clone();
                    self.buffer.add_faults(&view(), tasks, wall_now());
                }
                Some(read) = self.reads.recv() => {
                    self.write_for_reader().await;
                    self.with_store(read).await;
                }
            }
        }

        let batch = self.buffer.rotate(wall_now());
        self.write(batch, Durability::Immediate).await;
    }

    fn sample(&mut self, agent: &Published) {
        let view = Arc::clone(&agent.traffic.borrow());
        let tasks =
            agent.runtime_problem.borrow().is_empty().then(|| Arc::clone(&agent.usage.borrow()));
        self.buffer.add_sample(&view, self.load.read(), *self.disk.borrow(), tasks.as_ref());
    }

    /// Writes the buffered minute if it's over.
    async fn turn_minute(&mut self) {
        let now = wall_now();
        if !self.buffer.is_of_minute(now) {
            let batch = self.buffer.rotate(now);
            self.write(batch, Durability::Immediate).await;
        }
    }

    /// Failures often come just before a server dies, so they don't wait for the end of the minute.
    async fn sync_trouble(&mut self) {
        if self.buffer.take_trouble() && !self.is_failing {
            let batch = self.buffer.take();
            self.write(batch, Durability::Immediate).await;
        }
    }

    /// Readers only see the store, so this adds the current minute so far, without an fsync.
    async fn write_for_reader(&mut self) {
        let has_news = self.buffer.has_requests() || self.written_at.elapsed() >= STALENESS_MAX;
        if has_news && !self.is_failing {
            let batch = self.buffer.take();
            self.write(batch, Durability::None).await;
        }
    }

    /// If this fails, the history has a gap.
    async fn write(&mut self, batch: Batch, durability: Durability) {
        let result = self.with_store(move |store| store.write(&batch, durability)).await;
        if let Some(Err(error)) = &result
            && !self.is_failing
        {
            tracing::warn!(%error, "cannot write the history");
        }
        self.is_failing = !matches!(result, Some(Ok(())));
        self.written_at = Instant::now();
    }

    /// The store catches redb's panics, so this only returns `None` while the runtime shuts down.
    async fn with_store<T: Send + 'static>(
        &self,
        work: impl FnOnce(&mut Store) -> T + Send + 'static,
    ) -> Option<T> {
        let store = Arc::clone(&self.store);
        let work = move || work(&mut store.lock().unwrap_or_else(PoisonError::into_inner));
        spawn_blocking(work).await.ok()
    }
}

fn wall_now() -> WallTime {
    WallTime(millis(SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default()))
}
