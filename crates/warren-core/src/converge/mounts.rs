//! Decides when a node scans the mounts of a new image, and whether they have changed.

use crate::time::Tick;
use std::time::Duration;

/// The pause between scans while the task runs. They stop at the first change, or at the end of its probation.
const SCAN_EVERY: Duration = Duration::from_secs(3);

/// A hash of the names, sizes, owners and modification times of all files in a task's writable mounts. It's only
/// comparable within one process.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Fingerprint(pub u64);

/// What a node knows about the mounts of one task.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(super) struct MountWatch {
    /// From just before the first start.
    before: Option<Fingerprint>,
    has_changed: bool,
    /// Whether the task may have run since the last scan began.
    is_stale: bool,
    /// Whether the container had exited when the latest scan was planned.
    has_exited: bool,
    next_scan: Tick,
}

impl MountWatch {
    /// Whether the mounts have changed, or it's impossible to tell.
    pub(super) const fn has_changed(&self) -> bool {
        self.has_changed
    }

    /// Whether the mounts are known to be as they were. That includes a task that never started.
    pub(super) const fn is_unchanged(&self) -> bool {
        !self.has_changed && !self.is_stale
    }

    /// When the mounts of a running task are scanned next.
    pub(super) fn wake_at(&self, now: Tick) -> Option<Tick> {
        (self.next_scan > now && !self.has_changed).then_some(self.next_scan)
    }

    /// Records that the container is about to start.
    pub(super) const fn start(&mut self) {
        self.is_stale = true;
    }

    /// Whether a container that has been started needs a scan now.
    pub(super) fn needs_scan(&mut self, has_exited: bool, now: Tick) -> bool {
        // An agent that has restarted has nothing to compare with.
        self.has_changed |= self.before.is_none();
        self.has_exited = has_exited;

        let is_due = if has_exited { self.is_stale } else { self.next_scan <= now };
        is_due && !self.has_changed
    }

    /// Records that the runtime has refused to start the container, so that nothing ran.
    pub(super) const fn never_started(&mut self) {
        self.is_stale = false;
    }

    /// Records the result of a scan, which is absent if it failed or reached its limits.
    pub(super) fn record(&mut self, found: Option<Fingerprint>, now: Tick) {
        self.before = self.before.or(found);
        self.has_changed |= found.is_none() || found != self.before;
        if std::mem::take(&mut self.has_exited) {
            self.is_stale = false;
        }
        self.next_scan = now.after(SCAN_EVERY);
    }
}
