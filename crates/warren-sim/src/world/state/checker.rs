//! What the invariant checks remember between log entries, and what they return.

use std::collections::BTreeMap;
use std::time::Duration;
use warren_core::id::{RevisionNumber, RolloutId, ServiceId};
use warren_core::invariant::Violation;
use warren_core::rollout::Phase;
use warren_core::time::ClusterTime;

/// The checks' state.
#[derive(Clone, Debug, Default)]
pub(crate) struct Checker {
    /// The eligible time of each rollout's hold, measured independently.
    pub(in crate::world) hold_timers: BTreeMap<RolloutId, HoldTimer>,
    /// The rollbacks whose failed revision must soon disappear from DNS answers.
    pub(in crate::world) rollback_deadlines: Vec<RollbackDeadline>,
}

/// The eligible time of a hold, measured independently.
#[derive(Clone, Copy, Debug)]
pub(crate) struct HoldTimer {
    pub(in crate::world) phase: Phase,
    pub(in crate::world) step: u32,
    pub(in crate::world) since: ClusterTime,
    pub(in crate::world) counted: Duration,
}

/// An immediate rollback.
#[derive(Clone, Copy, Debug)]
pub(crate) struct RollbackDeadline {
    pub(in crate::world) service: ServiceId,
    pub(in crate::world) from: RevisionNumber,
    pub(in crate::world) to: RevisionNumber,
    /// The time from which no DNS server may return `to`.
    pub(in crate::world) due: u64,
}

pub(crate) type Checked = Result<(), Violation>;

pub(crate) fn ensure(holds: bool, what: &'static str, about: impl FnOnce() -> String) -> Checked {
    if holds { Ok(()) } else { Err(Violation { what, about: about() }) }
}
