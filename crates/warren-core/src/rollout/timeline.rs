//! The timeline of a rollout, for users and for webhooks.

use super::{Back, DisturbanceCause, Outcome, Pause, Phase, Setting, Trigger, Waiver};
use crate::id::{RevisionNumber, RolloutId, Slot};
use crate::objects::service::Actor;
use crate::spec::{HookPoint, RoleName};
use crate::time::{ClusterTime, WallTime};
use crate::units::{Weight, counted};
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use std::fmt::{self, Write as _};

/// The number of events that a rollout keeps in its timeline. If there are more, the middle ones
/// are dropped.
pub const TIMELINE_KEPT: usize = 200;

/// One entry of the timeline.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct TimelineEntry {
    /// When it happened.
    pub at: ClusterTime,
    /// The same moment on the leader's wall clock.
    pub wall: WallTime,
    /// Who did it: a user, or a part of Warren.
    pub by: Actor,
    /// What happened.
    pub what: RolloutEvent,
}

/// An event of a rollout.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub enum RolloutEvent {
    /// The rollout started.
    Started,
    /// A user let the rollout pass a gate without meeting it.
    Waived {
        /// The gate.
        waiver: Waiver,
        /// Why it was closed.
        reason: String,
    },
    /// The update that was queued behind this rollout was dropped.
    Unqueued {
        /// The rollout that the update would have started.
        rollout: RolloutId,
        /// Who requested the update.
        of: Actor,
        /// Why the update was dropped.
        why: String,
    },
    /// The rollout entered a phase.
    Entered {
        /// The phase.
        phase: Phase,
        /// The step, from 1. It is 0 before the first step.
        step: u32,
    },
    /// The traffic split changed.
    Shifted {
        /// The new revision's traffic weight.
        weight: Weight,
        /// The traffic epoch of the new split.
        epoch: u64,
    },
    /// The old revision got all traffic, because the new one had no ready task.
    StoodIn,
    /// Something other than the new revision began to trouble the app.
    Disturbed {
        /// What that is.
        cause: DisturbanceCause,
    },
    /// A slot of the new revision failed.
    SlotFailed {
        /// The slot.
        slot: Slot,
        /// The reason.
        why: String,
    },
    /// The rollout was paused.
    Paused {
        /// The kind of pause.
        pause: Pause,
        /// The reason, as text.
        reason: String,
    },
    /// The rollout was resumed.
    Resumed {
        /// The user's reason, if any.
        reason: String,
    },
    /// A user promoted the rollout.
    Promoted {
        /// How far: to a weight, to the next step, or to the end.
        how: Promotion,
        /// The user's reason, if any.
        reason: String,
    },
    /// A user approved.
    Approved {
        /// The user's role.
        role: Option<RoleName>,
        /// The user's comment.
        comment: String,
    },
    /// The hooks of a gate were called.
    HooksCalled {
        /// The gate.
        on: HookPoint,
        /// The number of hooks.
        count: u32,
    },
    /// A hook of a gate failed.
    HookFailed {
        /// The gate.
        on: HookPoint,
        /// The reason.
        why: String,
    },
    /// The new revision is the stable one.
    Accepted,
    /// The rollout is being rolled back.
    Aborted {
        /// What triggered the rollback.
        trigger: Trigger,
        /// The reason, as text.
        reason: String,
        /// How traffic returns to the old revision.
        back: Back,
    },
    /// A rollback leaves these settings as the update has changed them.
    SettingsKept {
        /// The settings.
        settings: BTreeSet<Setting>,
    },
    /// Another attempt with the same revision started.
    Retried {
        /// The number of the attempt, from 1.
        attempt: u32,
        /// The user's reason, if any.
        reason: String,
    },
    /// The rollout ended.
    Ended {
        /// How the rollout ended.
        outcome: Outcome,
        /// The reason, if the rollout did not complete.
        reason: String,
    },
    /// The analysis of requests has a result that does not stop the rollout.
    Analysed {
        /// The result, as a sentence without a full stop.
        text: String,
    },
    /// The new revision went wrong soon after it was accepted.
    Alerted {
        /// What went wrong, and how to roll back.
        text: String,
    },
}

impl RolloutEvent {
    /// The event as text, for a rollout from one revision to another. It names the revisions,
    /// because the new one of a rollback is an old version.
    #[must_use]
    pub fn text(&self, from: Option<RevisionNumber>, to: RevisionNumber) -> String {
        let mut text = String::new();
        // Writing to a `String` can't fail.
        let _written = self.write(&mut text, from, to);
        text
    }

    fn write(
        &self,
        f: &mut String,
        from: Option<RevisionNumber>,
        to: RevisionNumber,
    ) -> fmt::Result {
        let suffix = |text: &str| if text.is_empty() { String::new() } else { format!(": {text}") };
        match self {
            Self::Started => f.write_str("started"),
            Self::Waived { waiver, reason } => write!(f, "waived {waiver}{}", suffix(reason)),
            Self::Unqueued { rollout, of, why } => {
                write!(f, "the queued update by {of} (rollout {rollout}) was dropped: {why}")
            }
            Self::Entered { phase, step: 0 } => write!(f, "{phase}"),
            Self::Entered { phase, step } => write!(f, "step {step}: {phase}"),
            Self::Shifted { weight: Weight::ZERO, .. } => {
                write!(f, "all traffic to {}", from.unwrap_or(to))
            }
            Self::Shifted { weight: Weight::FULL, .. } => write!(f, "all traffic to {to}"),
            Self::Shifted { weight, .. } => write!(f, "{weight} of the traffic to {to}"),
            Self::StoodIn => {
                write!(f, "{to} has no ready task, so {} serves in its place", from.unwrap_or(to))
            }
            Self::Disturbed { cause } => {
                write!(f, "{to} isn't judged until the app has recovered from {cause}")
            }
            Self::SlotFailed { slot, why } => write!(f, "slot {slot} failed: {why}"),
            Self::Paused { pause, reason } => {
                // The actor is not printed here, because every entry has it.
                f.write_str("paused")?;
                if *pause != Pause::User {
                    write!(f, " {pause}")?;
                }
                f.write_str(&suffix(reason))
            }
            Self::Resumed { reason } => write!(f, "resumed{}", suffix(reason)),
            Self::Promoted { how, reason } => write!(f, "promoted {how}{}", suffix(reason)),
            Self::Approved { role, comment } => {
                f.write_str("approved")?;
                if let Some(role) = role {
                    write!(f, " as {role}")?;
                }
                f.write_str(&suffix(comment))
            }
            Self::HooksCalled { on, count } => {
                write!(f, "{} called at {on}", counted(*count, "hook"))
            }
            Self::HookFailed { on, why } => write!(f, "a hook at {on} failed: {why}"),
            Self::Accepted => write!(f, "accepted: {to} is the stable version"),
            Self::Aborted { reason, back, .. } => write!(f, "rolls back {back}: {reason}"),
            Self::Retried { attempt, reason } => write!(f, "attempt {attempt}{}", suffix(reason)),
            Self::Ended { outcome, reason } => write!(f, "{outcome}{}", suffix(reason)),
            Self::SettingsKept { settings } => {
                let names: Vec<_> = settings.iter().map(ToString::to_string).collect();
                write!(f, "the rollback doesn't undo the changes to: {}", names.join(", "))
            }
            Self::Analysed { text } => f.write_str(text),
            Self::Alerted { text } => write!(f, "problem: {text}"),
        }
    }
}

/// How far a user promotes a rollout.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Promotion {
    /// Past the hold of this step.
    Next,
    /// To this traffic weight.
    To(Weight),
    /// To all traffic.
    Full,
}

impl fmt::Display for Promotion {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Next => f.write_str("to the next step"),
            Self::To(weight) => write!(f, "to {weight}"),
            Self::Full => f.write_str("to the end"),
        }
    }
}
