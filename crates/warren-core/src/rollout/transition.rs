//! The changes that a plan may propose for a rollout. Each is one log entry, and is refused if the
//! rollout's `seq` has changed.

use super::{Back, DisturbanceCause, Evidence, OldPages, Pause, Phase, Trigger, Waiver};
use crate::analysis::checks::Measurements;
use crate::id::{RevisionNumber, Slot};
use crate::smoke::Report;
use crate::spec::HookPoint;
use crate::units::Weight;
use serde::{Deserialize, Serialize};
use std::sync::Arc;

/// One change of a rollout.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub enum Transition {
    /// Enter another phase of the same step.
    Enter(Phase),
    /// Go to the step with this index.
    Step(u32),
    /// Go to the traffic weight that a user has promoted it to, which may lie between two steps.
    Leap(Weight),
    /// Change the traffic split and enter `next`. The new revision gets `weight`, the old one the
    /// rest.
    Shift {
        /// The new revision's traffic weight.
        weight: Weight,
        /// The phase that follows.
        next: Phase,
    },
    /// Return to an earlier step and its traffic weight, because the declared position is lower.
    Retreat {
        /// The index of the step.
        step: u32,
        /// The new revision's traffic weight.
        weight: Weight,
    },
    /// Remove the traffic split and enter `next` in the last step. Every ready task then has an
    /// equal share.
    Unsplit {
        /// The phase that follows.
        next: Phase,
    },
    /// Send all traffic to the old revision, because the new one has no ready task. The phase
    /// stays.
    StandIn,
    /// Give the new revision its traffic back.
    EndStandIn,
    /// Start or stop the hold's clock.
    Clock {
        /// Whether the clock runs from now on.
        running: bool,
    },
    /// Record a new highest number of available tasks of the new revision in this step.
    Available(u32),
    /// Record that a slot of the new revision failed.
    FailSlot {
        /// The slot.
        slot: Slot,
        /// The reason.
        why: String,
    },
    /// Pause until a user resumes the rollout.
    Pause {
        /// The kind of pause.
        pause: Pause,
        /// The reason, as text.
        reason: String,
    },
    /// Pause because the new revision has failed, or hasn't passed a check.
    Halt {
        /// The kind of pause.
        pause: Pause,
        /// The kind of failure. Absent if it's only a doubt.
        trigger: Option<Trigger>,
        /// The reason, as text.
        reason: String,
        /// What resuming would waive.
        waiver: Option<Waiver>,
    },
    /// End a pause whose cause is gone.
    Unpause {
        /// The kind of pause.
        pause: Pause,
        /// The reason, as text.
        reason: String,
    },
    /// Record that the new image has changed its mounts.
    MountsChanged,
    /// Start the snapshots of the app's volumes, while the old revision serves.
    TakeSnapshots,
    /// Start the snapshot between the old task and the new one.
    SaveMounts,
    /// Start to restore that snapshot.
    RestoreMounts,
    /// Give up on restoring it.
    ForgoUndo,
    /// Create the run of the `pre_start` step with this index.
    PreStart(u32),
    /// Call the hooks of a gate.
    CallHooks(HookPoint),
    /// Make the new revision the stable one.
    Accept,
    /// Take the acceptance back, because the new revision has failed its probation, or beside the
    /// old one on standby.
    Revoke {
        /// The kind of failure.
        trigger: Trigger,
        /// The reason, as text.
        reason: String,
    },
    /// End a probation with an alert, because something is still wrong that a rollback may not
    /// cure.
    FinishInDoubt {
        /// What's wrong.
        why: String,
    },
    /// Record that the tasks of the old revision crash too.
    OldTasksCrash,
    /// Record that the pages of the old revision have begun to fail, or work again.
    OldPages(OldPages),
    /// Record the cause of a disturbance.
    Disturb(DisturbanceCause),
    /// Record that no cause of a disturbance remains, so that the app's time to recover begins.
    Recover,
    /// Start a rollback.
    Abort {
        /// What triggered the rollback.
        trigger: Trigger,
        /// The reason, as text.
        reason: String,
        /// How traffic returns to the old revision.
        back: Back,
    },
    /// End the rollout. Only one of the two revisions still has tasks.
    Finish,
    /// End a rollback as a failure, because its app still doesn't work.
    FinishDown {
        /// What's wrong.
        why: String,
    },
    /// Record a finding against the new revision, and continue.
    Suspect {
        /// The reason, as text.
        reason: String,
    },
    /// Store the evidence from the requests to the new revision so far.
    Learn(Box<Evidence>),
    /// Store what the smoke test has seen of a task.
    SmokeTested {
        /// The task's revision: the old or the new one.
        revision: RevisionNumber,
        /// What its node reported.
        report: Arc<Report>,
    },
    /// Store new measurements of metrics.
    Measure(Box<Measurements>),
    /// Stop a gradual rollback where it is, and raise an alert, because the old revision fails its
    /// requests.
    SuspendRollback,
    /// End that hold.
    ResumeRollback,
    /// Return the rest of the traffic at once in a gradual rollback.
    Hasten {
        /// The reason, as text.
        reason: String,
    },
}

impl Transition {
    /// Whether the rollout starts its tasks with this, or continues after a gate. A freeze forbids
    /// both.
    pub(crate) const fn passes_gate(&self) -> bool {
        matches!(
            self,
            Self::Step(_)
                | Self::Leap(_)
                | Self::PreStart(_)
                | Self::Accept
                | Self::Enter(Phase::Updating)
                | Self::Unsplit { next: Phase::Updating }
        )
    }
}
