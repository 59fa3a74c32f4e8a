//! Cluster time, the only clock for decisions, and other kinds of time.

use serde::{Deserialize, Serialize};
use std::fmt;
use std::time::Duration;

/// A point in *cluster time*: the milliseconds during which the cluster had a leader, as recorded
/// in committed entries. It never decreases, stands still while there is no leader, and ignores
/// wall clocks.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Default, Serialize, Deserialize)]
pub struct ClusterTime(u64);

impl ClusterTime {
    /// The time when the cluster was created.
    pub const START: Self = Self(0);

    /// The point `ms` milliseconds after the cluster was created.
    #[must_use]
    pub const fn from_ms(ms: u64) -> Self {
        Self(ms)
    }

    /// Milliseconds since the cluster was created.
    #[must_use]
    pub const fn as_ms(self) -> u64 {
        self.0
    }

    /// Adds `span`, saturating at the maximum.
    #[must_use]
    pub fn after(self, span: Duration) -> Self {
        Self(self.0.saturating_add(millis(span)))
    }

    /// The time since `earlier`. Zero if `earlier` is later than this.
    #[must_use]
    pub const fn since(self, earlier: Self) -> Duration {
        Duration::from_millis(self.0.saturating_sub(earlier.0))
    }
}

impl fmt::Display for ClusterTime {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{:03}s", self.0 / 1000, self.0 % 1000)
    }
}

/// A point on the monotonic clock of one process, in milliseconds from an arbitrary start. Only
/// differences are meaningful.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default, Serialize, Deserialize)]
pub struct Tick(u64);

impl Tick {
    /// The tick `ms` milliseconds after the process's arbitrary start.
    #[must_use]
    pub const fn from_ms(ms: u64) -> Self {
        Self(ms)
    }

    /// Milliseconds since the arbitrary start.
    #[must_use]
    pub const fn as_ms(self) -> u64 {
        self.0
    }

    /// Adds `span` to this tick.
    #[must_use]
    pub fn after(self, span: Duration) -> Self {
        Self(self.0.saturating_add(millis(span)))
    }

    /// The time since `earlier`. Zero if `earlier` is later than this.
    #[must_use]
    pub const fn since(self, earlier: Self) -> Duration {
        Duration::from_millis(self.0.saturating_sub(earlier.0))
    }
}

/// Converts a duration to whole milliseconds, saturating at the maximum.
#[must_use]
pub fn millis(span: Duration) -> u64 {
    u64::try_from(span.as_millis()).unwrap_or(u64::MAX)
}

/// Milliseconds since the Unix epoch on the leader's wall clock. Only calendars, certificates and
/// copies of volumes depend on it.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default, Serialize, Deserialize)]
pub struct WallTime(pub u64);

impl WallTime {
    /// The time `span` later.
    #[must_use]
    pub fn after(self, span: Duration) -> Self {
        Self(self.0.saturating_add(millis(span)))
    }

    /// Whether it's over an hour later than `now`. If it's meant to be in the past, a clock has
    /// been wrong: managers differ by minutes at most.
    #[must_use]
    pub fn is_far_ahead_of(self, now: Self) -> bool {
        self > now.after(Duration::from_hours(1))
    }
}

impl fmt::Display for WallTime {
    /// RFC 3339 in UTC, in whole seconds.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let at = jiff::Timestamp::from_second((self.0 / 1000).cast_signed());
        write!(f, "{}", at.unwrap_or(jiff::Timestamp::MAX))
    }
}
