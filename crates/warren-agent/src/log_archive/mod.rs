//! Keeps the output of tasks after their containers are gone, and the first failure of each crash
//! loop.
//!
//! Lines are copied from the runtime just before a container is removed, so a running task costs
//! nothing. Each service has a directory that's named by its ID, because its name may later belong
//! to somebody else's service.

mod read;
mod retention;
mod segment;

pub(crate) use read::{Reader, Window};
pub(crate) use segment::{Reason, Segment};

use futures::StreamExt as _;
use retention::Limits;
use segment::Name;
use std::collections::BTreeMap;
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, SystemTime};
use std::{fs, io};
use tokio::task::spawn_blocking;
use tokio::time::{sleep, timeout};
use warren_core::converge::{ContainerState, Exit};
use warren_core::id::{RevisionNumber, ServiceId};
use warren_drivers::private;
use warren_drivers::runtime::{
    Container, ContainerRuntime, Interruption, Labels, LogLine, LogOptions, unix_nanos,
};

/// How many of a container's last lines are archived. Docker replays that many in a second or two.
const LINES_MAX: u32 = 100_000;
/// How many lines before a first failure are kept, which is enough for a long stack trace and what
/// led to it.
const FAILURE_LINES: u32 = 500;
/// The size at which a segment is closed. Space is reclaimed in steps of this size.
const SEGMENT_BYTES: usize = 512 * 1024;
/// How long a container's removal or restart waits for each of the two attempts to copy its lines.
const SAVE_TIMEOUT: Duration = Duration::from_secs(10);
/// A crash belongs to a new loop if its version has had none on this node for this long.
const LOOP_GAP: Duration = Duration::from_secs(3_600);
/// How often old segments are looked for, besides after each save.
const EXPIRY_INTERVAL: Duration = Duration::from_secs(3_600);

/// A node's archive. Clones share it.
#[derive(Clone, Debug)]
pub(crate) struct LogArchive {
    directory: PathBuf,
    /// When each version last crashed, in nanoseconds since 1970. After a restart of the agent, the
    /// next crash counts as a first failure again, which only takes some space.
    last_crashes: Arc<Mutex<BTreeMap<(ServiceId, RevisionNumber), u64>>>,
}

impl LogArchive {
    /// The archive of the agent with this data directory.
    pub(crate) fn new(data_dir: &Path) -> Self {
        Self { directory: data_dir.join("logs"), last_crashes: Arc::default() }
    }

    /// Archives what's worth keeping of a container that's about to be removed. A failure is only
    /// logged.
    pub(crate) async fn before_removal(
        &self,
        runtime: &dyn ContainerRuntime,
        container: &Container,
    ) {
        if container.state == ContainerState::Created {
            return;
        }
        self.before_restart(runtime, container).await;
        self.save(runtime, container, Reason::Removed).await;
    }

    /// Archives a container's last lines if it has just had the first crash of a loop. Later runs
    /// add to its log until those lines are rotated away, and their errors are often only
    /// consequences.
    pub(crate) async fn before_restart(
        &self,
        runtime: &dyn ContainerRuntime,
        container: &Container,
    ) {
        if let ContainerState::Exited(exit) = container.state
            && self.record_exit(&container.labels, exit)
        {
            self.save(runtime, container, Reason::FirstFailure).await;
        }
    }

    /// Returns whether the exit begins a crash loop.
    fn record_exit(&self, labels: &Labels, exit: Exit) -> bool {
        // A signal counts, because that's how a task ends that fails its health check.
        let is_interrupted = exit.interruption == Some(Interruption::Restart);
        let is_crash = exit.out_of_memory || (!is_interrupted && exit.code != Some(0));
        if !is_crash {
            return false;
        }

        let is_recent = |at: u64| Duration::from_nanos(exit.at.saturating_sub(at)) < LOOP_GAP;
        let mut last_crashes = self.last_crashes.lock().unwrap_or_else(PoisonError::into_inner);
        last_crashes.retain(|_, at| is_recent(*at));

        let version = (labels.service_id, labels.version);
        let previous = last_crashes.get(&version).copied();
        // Containers are removed in any order, long after their exits.
        last_crashes.insert(version, previous.unwrap_or_default().max(exit.at));
        previous.is_none()
    }

    async fn save(&self, runtime: &dyn ContainerRuntime, container: &Container, reason: Reason) {
        let mut tail = match reason {
            Reason::Removed => LINES_MAX,
            Reason::FirstFailure => FAILURE_LINES,
        };
        let mut since = None;

        let mut saved =
            timeout(SAVE_TIMEOUT, self.copy(runtime, container, reason, tail, &mut since)).await;
        if saved.is_err() {
            // The last lines matter most, so skip ahead to them.
            tracing::warn!(task = %container.labels.task, "archiving a log is slow, leaving a gap");
            tail = FAILURE_LINES;
            saved = timeout(SAVE_TIMEOUT, self.copy(runtime, container, reason, tail, &mut since))
                .await;
        }

        if let Err(error) = saved.unwrap_or_else(|elapsed| Err(elapsed.into())) {
            tracing::warn!(task = %container.labels.task, %error, "cannot archive a task's log");
        }
        self.prune().await;
    }

    /// Copies those of the last `tail` lines that are from `since` on, and advances that with each
    /// full segment.
    async fn copy(
        &self,
        runtime: &dyn ContainerRuntime,
        container: &Container,
        reason: Reason,
        tail: u32,
        since: &mut Option<SystemTime>,
    ) -> io::Result<()> {
        let options = LogOptions { follow: false, tail: Some(tail), since: *since };
        let mut lines = runtime.logs(&container.id, options).await.map_err(io::Error::other)?;

        let labels = &container.labels;
        let mut draft = Draft::new(labels, reason);
        let mut segments = 0;
        // A log that's cut off by a crash of the machine ends in an error. The lines before it are
        // still wanted.
        while let Some(Ok(line)) = lines.next().await {
            draft.push(&line);
            if draft.content.len() < SEGMENT_BYTES {
                continue;
            }

            let full = std::mem::replace(&mut draft, Draft::new(labels, reason));
            self.write(labels.service_id, full).await?;
            *since = Some(line.at + Duration::from_nanos(1));
            segments += 1;
            // With `logging.options`, one log can be larger than the whole archive.
            if segments % 16 == 0 {
                self.prune().await;
            }
        }
        self.write(labels.service_id, draft).await
    }

    async fn write(&self, service: ServiceId, draft: Draft) -> io::Result<()> {
        if draft.content.is_empty() {
            return Ok(());
        }

        let directory = self.directory.join(service.to_string());
        let write = move || {
            fs::DirBuilder::new().recursive(true).mode(private::OWN).create(&directory)?;
            // Logs aren't worth an fsync, and readers cope with a truncated file.
            fs::write(directory.join(draft.name.render()), draft.content)
        };
        spawn_blocking(write).await?
    }

    /// The segments of a service.
    pub(crate) async fn segments(&self, service: ServiceId) -> Vec<Segment> {
        let directory = self.directory.join(service.to_string());
        spawn_blocking(move || segment::list(&directory)).await.unwrap_or_default()
    }

    /// Deletes segments as they expire, until it's dropped.
    pub(crate) async fn expire(self) {
        loop {
            self.prune().await;
            sleep(EXPIRY_INTERVAL).await;
        }
    }

    /// Deletes what's beyond the limits. Whatever can't be deleted is tried again next time.
    async fn prune(&self) {
        let root = self.directory.clone();
        let prune = move || {
            let entries = fs::read_dir(root).into_iter().flatten().flatten();
            let directories: Vec<_> = entries.map(|entry| entry.path()).collect();
            let services = directories.iter().map(|directory| segment::list(directory)).collect();

            for path in retention::surplus(services, Limits::DEFAULT, SystemTime::now()) {
                let _ = fs::remove_file(&path);
                // This only succeeds once the service's directory is empty.
                let _ = path.parent().map(fs::remove_dir);
            }
        };
        let _ = spawn_blocking(prune).await;
    }
}

/// A segment that isn't written yet.
struct Draft {
    name: Name,
    content: Vec<u8>,
}

impl Draft {
    fn new(labels: &Labels, reason: Reason) -> Self {
        let &Labels { task, slot, version: revision, .. } = labels;
        let name = Name { task, slot, revision, first: u64::MAX, last: 0, lines: 0, reason };
        Self { name, content: Vec::new() }
    }

    fn push(&mut self, line: &LogLine) {
        let at = unix_nanos(line.at);
        self.name.first = self.name.first.min(at);
        self.name.last = self.name.last.max(at);
        self.name.lines += 1;
        segment::encode(line, &mut self.content);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;
    use warren_core::id::{NodeId, Slot, TaskId};
    use warren_drivers::runtime::OutputStream;

    const SERVICE: ServiceId = ServiceId(1);

    fn labels(task: u64) -> Labels {
        Labels {
            cluster: String::new(),
            epoch: 1,
            service: "web".parse().unwrap(),
            service_id: SERVICE,
            task: TaskId(task),
            slot: Slot(1),
            node: NodeId(1),
            version: RevisionNumber(1),
        }
    }

    async fn store(archive: &LogArchive, task: u64, reason: Reason, times: &[u64]) {
        let mut draft = Draft::new(&labels(task), reason);
        for at in times {
            let bytes = format!("line {at}").into();
            let at = SystemTime::UNIX_EPOCH + Duration::from_nanos(*at);
            draft.push(&LogLine { at, stream: OutputStream::Stdout, bytes });
        }
        archive.write(SERVICE, draft).await.unwrap();
    }

    async fn read(archive: &LogArchive, window: &Window) -> Vec<u64> {
        let mut reader = Reader::new(archive.segments(SERVICE).await, window);
        let mut times = Vec::new();
        while let Some((_, record)) = reader.next().await.unwrap() {
            assert_eq!(record.text, format!("line {}", record.at).into_bytes());
            times.push(record.at);
        }
        times
    }

    #[tokio::test]
    async fn first_failure_is_only_read_where_the_log_lacks_it() {
        let directory = tempfile::tempdir().unwrap();
        let archive = LogArchive::new(directory.path());
        store(&archive, 1, Reason::FirstFailure, &[2, 3, 4]).await;

        let container_has =
            |first| Window { until: [(TaskId(1), first)].into(), ..Window::default() };
        assert_eq!(read(&archive, &container_has(1)).await, [0; 0]);
        assert_eq!(read(&archive, &container_has(9)).await, [2, 3, 4]);

        store(&archive, 1, Reason::Removed, &[4, 5]).await;
        assert_eq!(read(&archive, &Window::default()).await, [2, 3, 4, 5]);
    }

    #[test]
    fn loop_has_one_first_failure_and_a_reboot_is_none() {
        let archive = LogArchive::new(Path::new("unused"));
        let exit = |minute: u64, has_rebooted: bool| {
            let interruption = has_rebooted.then_some(Interruption::Restart);
            let at = minute * 60_000_000_000;
            let exit = Exit { at, code: Some(1), out_of_memory: false, interruption };
            archive.record_exit(&labels(minute), exit)
        };
        assert!(!exit(0, true));
        assert!(exit(1, false));
        assert!((2..200).all(|minute| !exit(minute, false)));
        assert!(!exit(5, false), "an old container is removed late");
        assert!(exit(300, false));
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(64))]
        #[test]
        fn lines_come_back_merged_by_time(
            tasks in prop::collection::vec(prop::collection::btree_set(0..200_u64, 0..30), 1..5),
            per_segment in 1..10_usize,
            since in 0..200_u64,
            tail in prop::option::of(0..30_u32),
        ) {
            let directory = tempfile::tempdir().unwrap();
            let archive = LogArchive::new(directory.path());
            let runtime = tokio::runtime::Builder::new_current_thread().build().unwrap();

            let mut expected: Vec<u64> = Vec::new();
            for (task, times) in (1..).zip(tasks) {
                let times: Vec<_> = times.into_iter().collect();
                for part in times.chunks(per_segment) {
                    runtime.block_on(store(&archive, task, Reason::Removed, part));
                }
                let last = times.iter().rev().take(tail.map_or(usize::MAX, |tail| tail as usize));
                expected.extend(last.filter(|at| **at >= since));
            }
            expected.sort_unstable();

            let window = Window { since, tail, ..Window::default() };
            prop_assert_eq!(runtime.block_on(read(&archive, &window)), expected);
        }
    }
}
