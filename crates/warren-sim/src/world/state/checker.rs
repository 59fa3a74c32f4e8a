//! What the invariant checks remember between log entries, and what they return.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use warren_core::id::{RevisionNumber, RolloutId, ServiceId, Slot};
use warren_core::invariant::Violation;
use warren_core::report::ServiceReport;
use warren_core::rollout::Phase;
use warren_core::spec::{HookPoint, HookUrl};
use warren_core::time::ClusterTime;

/// The checks' state.
#[derive(Clone, Debug, Default)]
pub(crate) struct Checker {
    /// The eligible time of each rollout's hold, measured independently.
    pub(in crate::world) hold_timers: BTreeMap<RolloutId, HoldTimer>,
    /// The rollbacks whose failed revision must soon disappear from DNS answers.
    pub(in crate::world) rollback_deadlines: Vec<RollbackDeadline>,
    /// The calls to gate hooks that got a 2xx response.
    pub(in crate::world) allowed_calls: BTreeSet<AllowedCall>,
    /// What an operator knows about each service.
    pub(in crate::world) ledgers: BTreeMap<ServiceId, Ledger>,
    /// When the promises were last checked, in milliseconds.
    pub(in crate::world) promises_checked_at: u64,
    /// How long faults had delayed the leader by then.
    pub(in crate::world) delayed: Duration,
}

/// A hook's permission for a rollout to continue.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) struct AllowedCall {
    pub(in crate::world) rollout: RolloutId,
    pub(in crate::world) on: HookPoint,
    /// The step in which it was called, from 1.
    pub(in crate::world) step: u32,
    pub(in crate::world) url: HookUrl,
}

/// What an operator would have noted about a service. The promises are checked against this, so
/// that they don't rely on what Warren remembers.
#[derive(Clone, Debug, Default)]
pub(crate) struct Ledger {
    /// What `warren service ls` and `warren why` last said.
    pub(in crate::world) report: ServiceReport,
    /// The latest rollout.
    pub(in crate::world) rollout: ObservedRollout,
    /// The images that were rolled back, and that nobody has asked for since.
    pub(in crate::world) rolled_back: BTreeSet<String>,
    /// For how long each promise has been unmet without interruption.
    pub(in crate::world) unmet: BTreeMap<&'static str, Duration>,
    /// How long visitors have found no ready task in all. Absent until they have found one.
    pub(in crate::world) downtime: Option<Duration>,
}

/// What an operator has seen of one rollout.
#[derive(Clone, Debug, Default)]
pub(crate) struct ObservedRollout {
    pub(in crate::world) id: Option<RolloutId>,
    /// Whether the service had replicas when the rollout began, or when an undecided one before it
    /// did.
    pub(in crate::world) began_with_replicas: bool,
    /// Whether it's an update that has been neither accepted nor rolled back.
    pub(in crate::world) is_undecided: bool,
    /// Whether the new revision has had a traffic weight.
    pub(in crate::world) has_had_weight: bool,
    /// Whether a task of the new revision has been ready.
    pub(in crate::world) has_been_ready: bool,
    /// The slots that the new revision has taken over.
    pub(in crate::world) taken_slots: BTreeSet<Slot>,
    /// The sticky users whom a gradual rollback has moved to the old revision.
    pub(in crate::world) returned_users: BTreeSet<u8>,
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
