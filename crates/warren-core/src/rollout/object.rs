//! The replicated record of a rollout.

use super::{
    Back, DataRisk, Disturbance, Evidence, Kind, OldPages, Outcome, Pause, Phase, RolloutEvent,
    Setting, TIMELINE_KEPT, TimelineEntry, Trigger, Waiver,
};
use crate::analysis::checks::Tallies;
use crate::id::{HookCallId, RevisionNumber, RolloutId, Slot};
use crate::objects::actor::Actor;
use crate::objects::data_step::DataStep;
use crate::spec::{
    Analysis, ApprovalRule, FailureAction, HookPoint, Image, PinnedImage, RoleName, Step, Strategy,
    UpdateSettings, VolumeName,
};
use crate::time::{ClusterTime, WallTime};
use crate::units::Weight;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// The number of ended rollouts that a service keeps.
pub const ROLLOUTS_KEPT: usize = 20;
/// The maximum length of a reason or comment that a user may give.
pub const REASON_BYTES_MAX: usize = 1024;

/// The number of hook responses that a rollout keeps. A gate has few hooks, and each attempt calls
/// them again.
pub const HOOK_RESPONSES_KEPT: usize = 16;

/// A pause of a rollout.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Paused {
    /// Who paused the rollout.
    pub by: Actor,
    /// When the pause started.
    pub since: ClusterTime,
    /// The reason, as text.
    pub reason: String,
    /// What resuming would waive, if a check has paused it.
    pub waiver: Option<Waiver>,
}

/// A decision to roll back.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Abort {
    /// What triggered the rollback.
    pub trigger: Trigger,
    /// The reason, as text.
    pub reason: String,
    /// How traffic returns to the old revision.
    pub back: Back,
    /// Whether a gradual rollback has stopped, because the old revision fails its requests.
    pub is_suspended: bool,
    /// Who decided it.
    pub by: Actor,
    /// When it was decided.
    pub at: ClusterTime,
}

/// One user's approval of one step.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Approval {
    /// Who approved.
    pub by: Actor,
    /// The role in which the user approved. Absent if the rule names no roles.
    pub role: Option<RoleName>,
    /// The user's comment.
    pub comment: String,
    /// The approved step. 0 is the start of the rollout.
    pub step: u32,
    /// When they approved.
    pub at: ClusterTime,
    /// The same moment on the leader's wall clock, for display.
    pub wall: WallTime,
}

impl Approval {
    /// Whether it counts for a step with this rule, which `retry` may have tightened since.
    pub(crate) fn counts_for(&self, step: u32, rule: &ApprovalRule) -> bool {
        let has_role = self.role.as_ref().is_some_and(|role| rule.roles.contains(role));
        self.step == step && (rule.roles.is_empty() || has_role)
    }
}

/// The hooks that were called at a gate.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Called {
    /// The gate.
    pub on: HookPoint,
    /// The calls that are awaiting a response.
    pub pending: BTreeSet<HookCallId>,
    /// The reason of the first failure.
    pub failed: Option<String>,
}

/// What a user asked the rollout to skip.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub enum Skip {
    /// Nothing: every step takes its full time.
    #[default]
    None,
    /// The hold and the analysis of this step.
    Step,
    /// The hold and the analysis of all steps below this traffic weight.
    To(Weight),
    /// The hold and the analysis of all remaining steps.
    Full,
}

/// What the tasks of a revision run. The history needs it after the revision is deleted.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ResolvedImage {
    /// The image.
    pub image: Image,
    /// The exact image that the name referred to, if it was resolved.
    pub pinned: Option<PinnedImage>,
}

/// The revision of a superseded rollout. It keeps serving for as long as the stable one can't
/// replace it.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Predecessor {
    /// The revision.
    pub revision: RevisionNumber,
    /// The part of the stable revision's traffic that it keeps. That's zero, unless its rollback
    /// was being held because the stable revision fails its requests.
    pub share: Weight,
}

/// The change of a service from one revision to another.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Rollout {
    /// The ID of the rollout.
    pub id: RolloutId,
    /// Why the rollout exists.
    pub kind: Kind,
    /// The number of the attempt, from 1. Each `retry` increases it.
    pub attempt: u32,
    /// When this attempt started.
    pub attempt_at: ClusterTime,
    /// The stable revision at the start of the rollout. Absent in a first deployment.
    pub from: Option<RevisionNumber>,
    /// The new revision.
    pub to: RevisionNumber,
    /// The revision of an earlier, unfinished rollout that still had traffic when this one began.
    pub predecessor: Option<Predecessor>,
    /// The update settings at the start of the rollout.
    pub settings: UpdateSettings,
    /// The settings that its update has changed along with the template.
    pub changed_settings: BTreeSet<Setting>,
    /// The strategy of the rollout. It is `settings.strategy`, except for a rollback without steps.
    pub strategy: Strategy,
    /// The steps of the rollout, with ramps expanded. Empty for recreate. A rolling update has
    /// steps only if requests are analysed: one new task gets a small weight and then an equal one,
    /// and in the last step, all tasks are replaced. In a service with one task, the new one gets
    /// all requests in the last step, beside the old one.
    pub steps: Vec<Step>,
    /// The current phase, or the last phase of an ended rollout.
    pub phase: Phase,
    /// When the rollout entered this phase.
    pub since: ClusterTime,
    /// The current step, as an index into `steps`.
    pub step: u32,
    /// The new revision's traffic weight in this step.
    pub weight: Weight,
    /// The highest weight that it has left for a lower declared position, or zero.
    pub retreated_from: Weight,
    /// Since when the old revision has had the new one's traffic, because that had no ready task.
    pub stand_in_since: Option<ClusterTime>,
    /// Changes with each transition and each action of a user, so that a stale plan is refused. See
    /// [`Guard`](crate::command::Guard).
    pub seq: u64,
    /// The hold time accumulated so far, in milliseconds, excluding the period since
    /// `eligible_since`.
    pub eligible_ms: u64,
    /// When the hold's clock last started. Absent while it's stopped.
    pub eligible_since: Option<ClusterTime>,
    /// The highest number of available tasks of the new revision in this step.
    pub available: u32,
    /// When the rollout last made progress. The progress deadline and the probation count from
    /// here.
    pub progress_at: ClusterTime,
    /// The pauses that stop the rollout.
    pub pauses: BTreeMap<Pause, Paused>,
    /// The slots of the new revision that failed in this attempt, each with its first failure.
    pub failed_slots: BTreeMap<Slot, String>,
    /// The number of failed slots that a user accepted by resuming the rollout.
    pub tolerated: u32,
    /// Whether `pre_start` steps have yet to succeed. They have timeouts of their own, so there's
    /// no progress deadline.
    pub awaits_pre_start: bool,
    /// Whether the new revision has to run before it's accepted, even if it has yet to get a task.
    /// Only an update of a service without replicas may not need to.
    pub must_run: bool,
    /// Whether it has placed a task of the new revision, even if that's gone.
    pub has_placed_task: bool,
    /// When it took the last serving task out of traffic, to make way for a new one.
    pub stopped_at: Option<ClusterTime>,
    /// The data that its new image may convert.
    pub data: DataRisk,
    /// The volumes of its app that it saves first. A release does that for its own rollouts.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub snapshots: BTreeMap<VolumeName, DataStep>,
    /// The approvals so far.
    pub approvals: Vec<Approval>,
    /// The hooks of the current gate.
    pub called: Option<Called>,
    /// The responses of hooks that refused, oldest first. Only users who may deploy can read them,
    /// because internal services may reveal too much.
    pub hook_responses: Vec<String>,
    /// What a user asked the rollout to skip.
    pub skip: Skip,
    /// Why it has failed, if it's paused for that or has ended without a rollback.
    pub failure: Option<Trigger>,
    /// Whether a user has resumed it after its tasks or its probation failed, which overrules the
    /// smoke test.
    pub is_overruled: bool,
    /// Whether the old revision kept crashing, so that crashes in probation are no reason to return
    /// to it.
    pub old_tasks_crash: bool,
    /// How the pages of the older revision did when Warren last saw it run.
    pub old_pages: OldPages,
    /// The latest trouble in this attempt that wasn't the new revision's fault.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub disturbance: Option<Disturbance>,
    /// What the smoke test saw of the first new task that passed, in words.
    pub smoke_summary: Option<String>,
    /// The evidence from the requests to the new revision so far. Absent before it gets some, and
    /// if requests are not analysed.
    pub evidence: Option<Evidence>,
    /// The finding against the new revision, if the settings let this attempt continue in spite of
    /// it.
    pub suspicion: Option<String>,
    /// The measurements of its metrics. They may be from an earlier step, so read them with
    /// [`Self::tallies`].
    pub tallies: Option<Tallies>,
    /// When the new revision became the stable one.
    pub accepted: Option<ClusterTime>,
    /// When an acceptance was last taken back.
    pub revoked: Option<ClusterTime>,
    /// How its probation has ended, if that was neither by passing nor by failing.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub probation_end: Option<super::ProbationStatus>,
    /// Why it needs a person: its probation has gone wrong, or its gradual rollback has stalled.
    pub alert: Option<String>,
    /// The gates that users have waived. `retry` keeps only the freezes.
    pub waivers: Vec<Waiver>,
    /// Why the rollout is rolled back, if it is.
    pub abort: Option<Abort>,
    /// The image of the tasks of `from`.
    pub from_image: Option<ResolvedImage>,
    /// The image of the tasks of `to`.
    pub to_image: Option<ResolvedImage>,
    /// Who started the rollout.
    pub by: Actor,
    /// The reason that they gave.
    pub cause: String,
    /// When the rollout started.
    pub started: ClusterTime,
    /// The same moment on the leader's wall clock, for display.
    pub started_wall: WallTime,
    /// The end of the rollout. Absent while it is in progress.
    pub end: Option<End>,
    /// The events of the rollout, oldest first, at most [`TIMELINE_KEPT`].
    pub timeline: Vec<TimelineEntry>,
}

/// The end of a rollout.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct End {
    /// How the rollout ended.
    pub outcome: Outcome,
    /// The reason, if the rollout did not complete, or did so without passing its probation.
    pub reason: String,
    /// When the rollout ended.
    pub at: ClusterTime,
    /// The same moment on the leader's wall clock, for display.
    pub wall: WallTime,
}

impl Rollout {
    /// Whether the new revision has ever had a traffic weight above zero.
    #[must_use]
    pub fn has_shifted(&self) -> bool {
        let mut events = self.timeline.iter().map(|entry| &entry.what);
        events.any(
            |what| matches!(what, RolloutEvent::Shifted { weight, .. } if *weight > Weight::ZERO),
        )
    }

    /// Whether it may never end by itself. An update then replaces it, whatever `on_update` says:
    /// it may be the fix.
    pub(crate) fn is_stuck(&self) -> bool {
        self.phase == Phase::RollbackStalled || self.has_no_way_back()
    }

    /// Whether it has failed, and is paused because the old revision may not work on the data any
    /// more.
    fn has_no_way_back(&self) -> bool {
        self.pauses.contains_key(&Pause::ChangedData)
            || self.pauses.contains_key(&Pause::OldVersionFails)
    }

    /// Whether a new update replaces it at once, because it won't end until somebody changes the
    /// service. An update that was queued before the service was scaled to 0 keeps waiting: it
    /// asked to run after this rollout's verdict.
    pub(crate) fn yields_to_updates(&self) -> bool {
        self.is_stuck() || self.pauses.contains_key(&Pause::NoReplicas)
    }

    /// Whether its new revision has been neither accepted nor given up.
    pub(crate) fn is_undecided(&self) -> bool {
        !self.phase.is_accepted() && !self.phase.is_back()
    }

    /// Whether it's an update that can't reach a verdict unless its tasks run.
    pub(crate) fn needs_replicas(&self) -> bool {
        self.kind == Kind::Update && self.is_undecided() && (self.must_run || self.has_placed_task)
    }

    /// Whether it has failed, and waits for a user instead of rolling back.
    #[must_use]
    pub fn is_paused_by_failure(&self) -> bool {
        self.pauses.contains_key(&Pause::FailureAction) || self.has_no_way_back()
    }

    /// Whether it would be rolling back, if that couldn't harm data.
    #[must_use]
    pub fn is_held_for_data(&self) -> bool {
        let is_paused = self.has_no_way_back() || self.pauses.contains_key(&Pause::Migration);
        let is_stalled = self.phase.is_back() && self.data.forbids_rollback();
        self.end.is_none() && (is_paused || is_stalled)
    }

    /// The revision that an update leaves, or that a rollback returns to. `None` if there's only
    /// one.
    pub(crate) fn older(&self) -> Option<RevisionNumber> {
        let from = self.from.filter(|from| *from != self.to)?;
        Some(if self.kind == Kind::Rollback { self.to } else { from })
    }

    /// Whether returning to the old revision of an update would leave visitors with a version that
    /// fails.
    pub(crate) fn has_broken_old_version(&self) -> bool {
        self.kind == Kind::Update && self.old_pages == OldPages::Failing
    }

    /// Whether new tasks have to pass the smoke test.
    pub(crate) fn heeds_smoke_test(&self) -> bool {
        self.kind != Kind::Rollback
            && self.settings.analysis.mode == Analysis::On
            && self.settings.failure_action != FailureAction::Continue
            && !self.is_overruled
    }

    /// The measurements of its metrics in the current step.
    #[must_use]
    pub fn tallies(&self) -> Option<&Tallies> {
        self.tallies.as_ref().filter(|tallies| tallies.step == (self.attempt, self.step))
    }

    /// Adds an entry to the timeline. A full timeline loses an entry from its middle.
    pub(crate) fn note(&mut self, moment: TimelineEntry) {
        if self.timeline.len() == TIMELINE_KEPT {
            self.timeline.remove(TIMELINE_KEPT / 2);
        }
        self.timeline.push(moment);
    }

    /// The current step. Absent for a strategy without steps.
    #[must_use]
    pub fn current_step(&self) -> Option<&Step> {
        self.steps.get(self.step as usize)
    }

    /// The current step as users count it: from 1, and 0 outside of the steps.
    #[must_use]
    pub fn step_number(&self) -> u32 {
        let is_in_step = !self.steps.is_empty()
            && self.phase > Phase::Preparing
            && self.phase != Phase::Probation;
        if is_in_step { self.step + 1 } else { 0 }
    }

    /// Whether this is the last step, or the rollout has no steps.
    #[must_use]
    pub fn is_last_step(&self) -> bool {
        self.step as usize + 1 >= self.steps.len()
    }

    /// Whether both revisions run side by side and split the traffic.
    #[must_use]
    pub fn is_beside(&self) -> bool {
        let has_shares = match self.strategy {
            Strategy::Canary | Strategy::BlueGreen => true,
            Strategy::Rolling => !self.is_last_step() || self.weight == Weight::FULL,
            Strategy::Recreate => false,
        };
        has_shares && self.from.is_some()
    }

    /// The traffic split in which the new revision has `weight`, and the old one the rest.
    pub(crate) fn split_at(&self, weight: Weight) -> Vec<(RevisionNumber, Weight)> {
        let Some(from) = self.from.filter(|from| *from != self.to) else {
            return vec![(self.to, Weight::FULL)];
        };

        let mut weights = vec![(from, weight.rest()), (self.to, weight)];
        if weight < Weight::FULL
            && let Some(predecessor) = self.weighted_predecessor()
        {
            let per_mille = predecessor.share.ceil_of(weight.rest().per_mille().into());
            let kept =
                u16::try_from(per_mille).ok().and_then(Weight::from_per_mille).unwrap_or_default();
            weights[0].1 = weight.rest().minus(kept);
            weights.push((predecessor.revision, kept));
        }
        weights
    }

    /// The predecessor, while it keeps a share of the traffic.
    pub(crate) fn weighted_predecessor(&self) -> Option<Predecessor> {
        self.predecessor
            .filter(|predecessor| predecessor.share > Weight::ZERO && !self.phase.is_back())
    }

    /// Ends the first step of a rolling update, if it has one. From now on, every task gets an
    /// equal share.
    pub(crate) fn end_trial(&mut self) {
        self.step = u32::try_from(self.steps.len().saturating_sub(1)).unwrap_or(u32::MAX);
        self.weight = Weight::ZERO;
        if self.skip == Skip::Step {
            self.skip = Skip::None;
        }
    }

    /// Whether tasks are returning to an earlier revision: this rollout is being reversed, or is
    /// itself a rollback.
    #[must_use]
    pub fn is_rollback(&self) -> bool {
        self.phase.is_back() || self.kind == Kind::Rollback
    }

    /// Whether it's being rolled back by one cut after the other.
    pub(crate) fn is_gradual_rollback(&self) -> bool {
        self.abort.as_ref().is_some_and(|abort| abort.back == Back::Gradual)
    }

    /// How long a task must have been ready before it counts. In a rollback this is zero, because
    /// the old revision has already proved itself.
    #[must_use]
    pub fn min_ready(&self) -> Duration {
        if self.is_rollback() { Duration::ZERO } else { self.settings.min_ready }
    }

    /// The hold time accumulated by `now`, in milliseconds.
    #[must_use]
    pub fn eligible_at(&self, now: ClusterTime) -> u64 {
        let running =
            self.eligible_since.map_or(0, |since| now.as_ms().saturating_sub(since.as_ms()));
        self.eligible_ms + running
    }

    /// How the rollout ends when nothing is left to do, and why. `None` before it is rolled back or
    /// accepted.
    #[must_use]
    pub fn outcome(&self) -> Option<(Outcome, String)> {
        match &self.abort {
            Some(abort) => Some((Outcome::RolledBack, abort.reason.clone())),
            None => self.phase.is_accepted().then(|| (Outcome::Completed, String::new())),
        }
    }

    /// The progress from 0 to 100. With steps it is the new revision's traffic weight, otherwise
    /// the percentage of its tasks that are available.
    #[must_use]
    pub fn progress(&self, replicas: u32) -> u32 {
        let share = |part: u32| (part * 100).checked_div(replicas.max(1)).unwrap_or(100).min(100);
        match (&self.end, self.phase) {
            (Some(end), _) if end.outcome == Outcome::Completed => 100,
            (Some(_), _) => 0,
            (None, Phase::Standby | Phase::Finalizing | Phase::Probation) => 100,
            (None, _) if self.is_beside() => u32::from(self.weight.per_mille()) / 10,
            (None, _) => share(self.available),
        }
    }
}
