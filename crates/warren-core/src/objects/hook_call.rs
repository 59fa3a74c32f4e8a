//! The outbox: webhook calls that the leader still has to make. They are part of the replicated
//! state, so a new leader makes the calls that the old one did not. Each call is made at least
//! once.

use crate::id::{HookCallId, RevisionNumber, RolloutId, ServiceId};
use crate::rollout::{Phase, RolloutEvent, TimelineEntry};
use crate::spec::{Hook, Image, PinnedImage, ServiceName, Strategy};
use crate::units::Weight;
use serde::{Deserialize, Serialize};

/// The maximum number of waiting calls. Beyond it, the oldest notifications are dropped. So a
/// receiver that was down for this many changes still gets the newest ones.
pub const NOTICES_MAX: usize = 1_000;

/// One webhook call, with all data that it contains.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct HookCall {
    /// The ID of the call, which the receiver can use to deduplicate deliveries.
    pub id: HookCallId,
    /// The URL and the settings of the hook.
    pub hook: Hook,
    /// The service of the rollout.
    pub service: ServiceId,
    /// The service's name.
    pub name: ServiceName,
    /// The rollout.
    pub rollout: RolloutId,
    /// The attempt of the rollout.
    pub attempt: u32,
    /// The strategy of the rollout.
    pub strategy: Strategy,
    /// The phase of the rollout.
    pub phase: Phase,
    /// The step of the rollout, from 1. 0 if it has none.
    pub step: u32,
    /// The new revision's traffic weight.
    pub weight: Weight,
    /// The previous revision. Absent for a first deployment.
    pub from: Option<RevisionNumber>,
    /// The new revision.
    pub to: RevisionNumber,
    /// The new revision's image.
    pub image: Image,
    /// The image that the name referred to when it was pinned.
    pub pinned: Option<PinnedImage>,
    /// What happened.
    pub moment: TimelineEntry,
}

impl RolloutEvent {
    /// The event in one word, for scripts that parse events. If the rollout entered a phase or
    /// ended, this is the name of the phase or the outcome.
    #[must_use]
    pub fn code(&self) -> String {
        let word = match self {
            Self::Entered { phase, .. } => return phase.to_string(),
            Self::Ended { outcome, .. } => return outcome.to_string(),
            Self::Started => "started",
            Self::Waived { .. } => "waived",
            Self::Unqueued { .. } => "unqueued",
            Self::Shifted { .. } => "shifted",
            Self::StoodIn => "stood-in",
            Self::Disturbed { .. } => "disturbed",
            Self::SlotFailed { .. } => "slot-failed",
            Self::Paused { .. } => "paused",
            Self::Resumed { .. } => "resumed",
            Self::Promoted { .. } => "promoted",
            Self::Approved { .. } => "approved",
            Self::HooksCalled { .. } => "hooks-called",
            Self::HookFailed { .. } => "hook-failed",
            Self::Accepted => "accepted",
            Self::Aborted { .. } => "aborted",
            Self::SettingsKept { .. } => "settings-kept",
            Self::Retried { .. } => "retried",
            Self::Analysed { .. } => "analysed",
            Self::Alerted { .. } => "problem",
        };
        word.to_owned()
    }
}
