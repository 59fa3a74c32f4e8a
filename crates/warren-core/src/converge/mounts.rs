//! Decides when a node scans the mounts of a new image, and what the scans say: whether its data
//! has changed, whether it's still at work, and whether anyone but the node has talked to it.

use crate::time::Tick;
use crate::units::MilliCpu;
use std::sync::Arc;
use std::time::Duration;

/// The pause between scans while the task runs.
const SCAN_EVERY: Duration = Duration::from_secs(3);
/// A task is at work while it uses more than one part in this many of a core, or of its limit if
/// that's lower. Serving the smoke test takes less.
const BUSY_CPU_DIVISOR: u32 = 5;

/// The state of all files in a task's writable mounts. It's only comparable within one process.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Fingerprint {
    /// A hash of the path, size, owner and modification time of each file and directory, in
    /// ascending order.
    pub entries: Arc<[u64]>,
    /// A hash of all entries but log files, to which a broken app writes for as long as it gets
    /// requests.
    pub without_logs: u64,
    /// Whether a file looks like a part of a database or its journal.
    pub has_database: bool,
}

/// What a node sees of a task at one moment.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Scan {
    /// Its files. Absent if the scan failed or reached its limits.
    pub files: Option<Fingerprint>,
    /// The CPU time of its current run. Absent if that's unknown.
    pub cpu: Option<Duration>,
    /// How much CPU it may use. Absent if it has no limit.
    pub cpu_limit: Option<MilliCpu>,
    /// Whether it has certainly had no connection so far, apart from DNS and the node's own probes.
    pub is_isolated: bool,
}

/// Whether a task may be converting its mounts.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(super) struct MountActivity {
    /// Whether they've changed, or it's impossible to tell.
    pub(super) has_changed: bool,
    /// For how long it has neither written nor computed. Absent if that's unknown.
    pub(super) idle_for: Option<Duration>,
}

/// What a node knows about the mounts of one task.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(super) struct MountWatch {
    /// From just before the first start.
    before: Option<Fingerprint>,
    latest: Option<Sample>,
    /// When a scan last found the task at work.
    active_at: Tick,
    pre_traffic: PreTrafficScan,
    has_changed: bool,
    /// Whether a scan has failed. Nothing can be learned from further ones.
    is_blind: bool,
    /// Whether it has had a connection, or it's impossible to tell.
    is_exposed: bool,
    /// Whether the task may have run since the last scan began.
    is_stale: bool,
    /// Whether the container had exited when the latest scan was planned.
    has_exited: bool,
    next_scan: Tick,
}

/// What's needed of a scan to compare the next one with it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
struct Sample {
    at: Tick,
    without_logs: u64,
    cpu: Option<Duration>,
}

/// The scan between a task's start and its first traffic. It separates what the image did from what
/// visitors do.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
enum PreTrafficScan {
    #[default]
    NotDue,
    Due,
    Scanning,
    Done,
}

impl MountWatch {
    /// Whether the mounts have changed, or it's impossible to tell.
    pub(super) const fn has_changed(&self) -> bool {
        self.has_changed
    }

    /// Whether the old image is known to be able to use the mounts. That includes a task that never
    /// started.
    pub(super) const fn is_unchanged(&self) -> bool {
        !self.has_changed && !self.is_stale
    }

    /// Whether the task has had a connection with anyone but its node, or it's impossible to tell.
    pub(super) const fn is_exposed(&self) -> bool {
        self.is_exposed
    }

    /// Whether it's known not to have had one until its exit.
    pub(super) const fn was_isolated(&self) -> bool {
        !self.is_exposed && !self.is_stale
    }

    pub(super) fn activity(&self) -> MountActivity {
        let measured = self.latest.filter(|sample| sample.cpu.is_some());
        let idle_for = measured.map(|sample| sample.at.since(self.active_at));
        MountActivity { has_changed: self.has_changed, idle_for }
    }

    /// When the mounts of a running task are scanned next.
    pub(super) fn wake_at(&self, now: Tick) -> Option<Tick> {
        (self.next_scan > now && !self.is_blind).then_some(self.next_scan)
    }

    /// Records that the container is about to start.
    pub(super) const fn start(&mut self) {
        self.is_stale = true;
    }

    /// Whether a task that's otherwise ready may get traffic. The first call asks for the scan that
    /// has to come before.
    pub(super) fn request_traffic(&mut self, now: Tick) -> bool {
        if self.has_changed || self.before.is_none() {
            return true;
        }
        if self.pre_traffic == PreTrafficScan::NotDue {
            self.pre_traffic = PreTrafficScan::Due;
            self.next_scan = now.after(Duration::from_millis(1));
        }
        self.pre_traffic == PreTrafficScan::Done
    }

    /// Returns whether a container that has been started needs a scan now, and expects its result
    /// if so.
    pub(super) fn plan_scan(&mut self, has_exited: bool, now: Tick) -> bool {
        // An agent that has restarted has nothing to compare with.
        if self.before.is_none() {
            self.has_changed = true;
            self.is_exposed = true;
        }
        self.has_exited = has_exited;

        if self.pre_traffic == PreTrafficScan::Due && !has_exited && !self.is_blind {
            self.pre_traffic = PreTrafficScan::Scanning;
            return true;
        }
        let is_due = if has_exited { self.is_stale } else { self.next_scan <= now };
        is_due && !self.is_blind
    }

    /// Records that the runtime has refused to start the container, so that nothing ran.
    pub(super) const fn never_started(&mut self) {
        self.is_stale = false;
    }

    pub(super) const fn record_exposure(&mut self) {
        self.is_exposed = true;
    }

    /// Records the result of a scan.
    pub(super) fn record(&mut self, scan: Scan, now: Tick) {
        if std::mem::take(&mut self.has_exited) {
            self.is_stale = false;
        }
        self.next_scan = now.after(SCAN_EVERY);

        let Some(files) = scan.files else {
            *self = Self { has_changed: true, is_blind: true, is_exposed: true, ..Self::default() };
            return;
        };

        self.is_exposed |= !scan.is_isolated;

        let sample = Sample { at: now, without_logs: files.without_logs, cpu: scan.cpu };
        if self.latest.is_none_or(|last| sample.shows_work_since(last, scan.cpu_limit)) {
            self.active_at = now;
        }
        self.latest = Some(sample);

        let before = self.before.get_or_insert_with(|| files.clone());
        let may_have_visitors = self.pre_traffic == PreTrafficScan::Done && self.is_exposed;
        let has_only_uploads = may_have_visitors && files.only_adds_to(before);
        self.has_changed |= files.entries != before.entries && !has_only_uploads;
        if self.pre_traffic == PreTrafficScan::Scanning {
            self.pre_traffic = PreTrafficScan::Done;
        }
    }
}

impl Sample {
    fn shows_work_since(&self, earlier: Self, cpu_limit: Option<MilliCpu>) -> bool {
        let millicores = cpu_limit.map_or(1_000, |limit| limit.0.min(1_000));
        let available = self.at.since(earlier.at) * millicores / 1_000;

        let cpu = self.cpu.unwrap_or_default().saturating_sub(earlier.cpu.unwrap_or_default());
        self.without_logs != earlier.without_logs || cpu > available / BUSY_CPU_DIVISOR
    }
}

impl Fingerprint {
    /// Whether every earlier file is as it was. Beside a database, even a new file can be a
    /// conversion, as SQLite's `-wal` is.
    fn only_adds_to(&self, earlier: &Self) -> bool {
        !self.has_database
            && earlier.entries.iter().all(|entry| self.entries.binary_search(entry).is_ok())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn scan(entries: &[u64]) -> Scan {
        let without_logs = entries.iter().sum();
        let files = Fingerprint { entries: entries.into(), without_logs, has_database: false };
        Scan { files: Some(files), cpu: Some(Duration::ZERO), cpu_limit: None, is_isolated: true }
    }

    /// Whether the mounts count as changed after these scans: the first before any traffic, and the
    /// second after some.
    fn has_changed(at_opening: Scan, later: Scan) -> bool {
        let mut watch = MountWatch::default();
        watch.record(scan(&[1, 2]), Tick::from_ms(0));
        watch.start();

        let now = Tick::from_ms(100);
        assert!(!watch.request_traffic(now) && watch.plan_scan(false, now));
        watch.record(at_opening, now);
        assert!(watch.request_traffic(now));

        watch.record(later, Tick::from_ms(200));
        watch.has_changed()
    }

    #[test]
    fn added_files_are_only_harmless_if_visitors_may_have_added_them() {
        let visited = |entries| Scan { is_isolated: false, ..scan(entries) };
        assert!(!has_changed(scan(&[1, 2]), visited(&[1, 2, 3])));
        assert!(has_changed(scan(&[1, 2]), scan(&[1, 2, 3])));
        assert!(has_changed(scan(&[1, 2, 3]), visited(&[1, 2, 3])));
        assert!(has_changed(scan(&[1, 2]), visited(&[1, 3, 4])));

        let mut with_journal = visited(&[1, 2, 3]);
        with_journal.files.as_mut().unwrap().has_database = true;
        assert!(has_changed(scan(&[1, 2]), with_journal));
    }

    #[test]
    fn throttled_task_is_at_work_with_little_cpu() {
        for (cpu_limit, idle_secs) in [(None, 3), (Some(MilliCpu(150)), 0)] {
            let mut watch = MountWatch::default();
            watch.record(scan(&[1]), Tick::from_ms(0));

            let cpu = Some(Duration::from_millis(450));
            watch.record(Scan { cpu, cpu_limit, ..scan(&[1]) }, Tick::from_ms(3_000));
            assert_eq!(watch.activity().idle_for, Some(Duration::from_secs(idle_secs)));
        }
    }

    #[test]
    fn writing_and_computing_both_count_as_work() {
        let mut watch = MountWatch::default();
        let mut idle_after = |seconds: u64, entries: &[u64], cpu_ms: u64| {
            let cpu = Some(Duration::from_millis(cpu_ms));
            watch.record(Scan { cpu, ..scan(entries) }, Tick::from_ms(seconds * 1000));
            watch.activity().idle_for.unwrap().as_secs()
        };

        assert_eq!(idle_after(0, &[1], 0), 0);
        assert_eq!(idle_after(3, &[1], 100), 3);
        assert_eq!(idle_after(6, &[2], 100), 0);
        assert_eq!(idle_after(9, &[2], 2000), 0);
        assert_eq!(idle_after(12, &[2], 2000), 3);
    }
}
