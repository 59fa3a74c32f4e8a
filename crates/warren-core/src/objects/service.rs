//! Services and their revisions.

pub use crate::objects::actor::Actor;

use crate::analysis::checks::TaskQuery;
use crate::hazard::Consent;
use crate::id::{Generation, NodeId, RevisionNumber, RolloutId, ServiceId, Slot, TaskId};
use crate::objects::baseline::Baseline;
use crate::objects::policy::Verified;
use crate::objects::run::{Run, RunOutcome, Runs};
use crate::objects::scaling::Scaling;
use crate::objects::task::Task;
use crate::rollout::{End, Kind, Phase, ResolvedImage, Rollout};
use crate::smoke::Report;
use crate::spec::{
    Analysis, AppName, Autoscale, Image, Mode, OnUpdate, Placement, RunSpec, ServiceSpec, Template,
};
use crate::time::{ClusterTime, WallTime};
use crate::units::Weight;
use serde::{Deserialize, Serialize};
use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};
use std::net::Ipv4Addr;
use std::sync::Arc;
use std::time::Duration;

/// One immutable version of a service.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Revision {
    /// Its number within the service.
    pub number: RevisionNumber,
    /// What its tasks run.
    pub template: Template,
    /// Where its tasks run. An update only sets this for its new revision, so a rollback restores
    /// it. A change without a rollout applies to all revisions.
    #[serde(default, skip_serializing_if = "Placement::is_unrestricted")]
    pub placement: Placement,
    /// When it was created.
    pub created: ClusterTime,
    /// The same time on the leader's wall clock, for display.
    pub created_wall: WallTime,
    /// Who created it.
    pub by: Actor,
    /// The reason, in the user's words. Empty if there is none.
    pub cause: String,
    /// When it was last accepted as stable. Absent if it never was.
    pub last_good: Option<ClusterTime>,
    /// How many of its `pre_start` steps have succeeded. They never run again.
    pub steps_done: u32,
    /// What the image policy found when the revision was rolled out.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub verified: Option<Arc<Verified>>,
    /// What the smoke test last saw of one of its tasks: when it was rolled out, or when a
    /// successor was.
    pub smoke: Option<Arc<Report>>,
    /// The published ports that it didn't listen on when it was rolled out. Its successor needn't
    /// either.
    pub unused_ports: BTreeSet<u16>,
    /// How long its first task ran before it passed the smoke test. Zero until then.
    pub start_time: Duration,
}

/// The traffic split: each revision's traffic weight.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Split {
    /// The traffic epoch of the last change.
    pub epoch: u64,
    /// The time of the last change.
    pub since: ClusterTime,
    /// Weights that add up to 1000. Empty if every ready task has an equal share.
    pub weights: Vec<(RevisionNumber, Weight)>,
}

impl Split {
    /// The weight of one revision. `None` if there's no split, so that all tasks have an equal
    /// share.
    #[must_use]
    pub fn weight_of(&self, revision: RevisionNumber) -> Option<Weight> {
        let found = self.weights.iter().find(|(number, _)| *number == revision);
        let share = found.map_or(Weight::ZERO, |(_, weight)| *weight);
        (!self.weights.is_empty()).then_some(share)
    }
}

/// A freeze: rollouts neither start nor advance. It never stops a rollback.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Freeze {
    /// Who froze them.
    pub by: Actor,
    /// The reason.
    pub reason: String,
    /// Since when.
    pub since: ClusterTime,
    /// The same time on the leader's wall clock, for display.
    pub wall: WallTime,
}

/// An update that waits for the current rollout to end.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct QueuedUpdate {
    /// The ID that its rollout will have.
    pub id: RolloutId,
    /// The new spec.
    pub spec: ServiceSpec,
    /// The service's spec when the update was written. Settings that the update did not change get
    /// their newest value when it starts.
    pub base: Box<ServiceSpec>,
    /// Who wrote it.
    pub by: Actor,
    /// The reason, in their words.
    pub cause: String,
    /// The hazards that its author has accepted. They're checked again when it starts.
    #[serde(default, skip_serializing_if = "Consent::is_empty")]
    pub consent: Consent,
    /// Since when it has been queued.
    pub since: ClusterTime,
}

/// A queued update that has ended without a rollout. Whoever waits for its ID learns the outcome
/// from this.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct UnstartedUpdate {
    /// The ID that its rollout would have had.
    pub id: RolloutId,
    /// Who wrote it.
    pub by: Actor,
    /// Its image.
    pub image: Image,
    /// How it has ended. It has only completed if the service already had its template as the
    /// stable revision.
    pub end: End,
}

/// The consecutive failures of one slot.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct SlotFailures {
    /// The number of consecutive task failures.
    pub count: u32,
    /// The time of the last failure.
    pub last: ClusterTime,
}

/// An operator's request to move a task to another node.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct TaskMove {
    /// The task to replace.
    pub task: TaskId,
    /// The node for its replacement.
    pub to: NodeId,
}

/// A service: what a user wants to run, and its current state.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Service {
    /// Its ID.
    pub id: ServiceId,
    /// The app whose release created it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub app: Option<AppName>,
    /// The spec as last written. Its template is that of `current`.
    pub spec: ServiceSpec,
    /// Counts the changes.
    pub generation: Generation,
    /// Who made the last change.
    pub changed_by: Actor,
    /// The kept revisions: the last [`REVISIONS_KEPT`], and older ones that tasks still run.
    pub revisions: BTreeMap<RevisionNumber, Arc<Revision>>,
    /// The revision that tasks should run.
    pub current: RevisionNumber,
    /// The last accepted revision. Absent until one has been accepted.
    pub stable: Option<RevisionNumber>,
    /// The accepted revisions, for rollbacks. The last one is the stable one. A rollback removes
    /// the revisions that it skips.
    pub accepted: Vec<RevisionNumber>,
    /// The current rollout.
    pub rollout: Option<Arc<Rollout>>,
    /// Ended rollouts, oldest first, at most [`ROLLOUTS_KEPT`](crate::rollout::ROLLOUTS_KEPT).
    pub past: Vec<Arc<Rollout>>,
    /// How it did before the change that's being judged, of itself or of another service of its
    /// app.
    pub baseline: Option<Baseline>,
    /// The queued update.
    pub queued: Option<Box<QueuedUpdate>>,
    /// The queued updates that never started, oldest first, at most
    /// [`ROLLOUTS_KEPT`](crate::rollout::ROLLOUTS_KEPT).
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub unstarted: Vec<UnstartedUpdate>,
    /// The freeze of this service's rollouts, if any.
    pub frozen: Option<Freeze>,
    /// Counts its restarts, and its starts after `app stop`. Tasks of an earlier round are
    /// replaced.
    pub round: u32,
    /// When it last lost a task with its node, or had its data restored.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub reset_at: Option<ClusterTime>,
    /// When a user has restarted, restored or moved it. Absent once its app's pages have been seen
    /// to work again.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub unchecked_since: Option<ClusterTime>,
    /// Whether `warren app stop` has stopped it. It then has no tasks, whatever its spec says.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub stopped: bool,
    /// Whether it is being deleted.
    pub deleting: bool,
    /// The slots whose tasks fail, by revision.
    pub failures: BTreeMap<(RevisionNumber, Slot), SlotFailures>,
    /// The traffic split.
    pub split: Split,
    /// The slots whose task should move to another node. A new rollout clears them.
    pub moves: BTreeMap<Slot, TaskMove>,
    /// Its virtual address, unless it has always had `address: tasks`.
    pub virtual_address: Option<Ipv4Addr>,
    /// A stable revision, and the number of replicas it had before an update changed that. A
    /// rollback restores it.
    pub last_replicas: Option<(RevisionNumber, u32)>,
    /// What its autoscaler must remember.
    pub scaling: Scaling,
    /// Its runs.
    #[serde(default, skip_serializing_if = "Runs::is_unused")]
    pub runs: Runs,
    /// When it was created.
    pub created: ClusterTime,
    /// The same time on the leader's wall clock, for display.
    pub created_wall: WallTime,
    /// When it was last changed.
    pub changed: ClusterTime,
}

/// The number of revisions kept for history and rollbacks.
pub const REVISIONS_KEPT: usize = 10;

impl Service {
    /// The revision of jobs and commands. It's the stable one, so that a paused rollout never stops
    /// a nightly backup. Only the new image may touch mounts that it has changed, though.
    #[must_use]
    pub fn revision_for_runs(&self) -> RevisionNumber {
        match &self.rollout {
            Some(rollout) if self.has_changed_mounts() => rollout.to,
            Some(_) | None => self.stable.unwrap_or(self.current),
        }
    }

    /// The last run of its job that has succeeded or failed, if that still says something about the
    /// job.
    #[must_use]
    pub fn last_result(&self) -> Option<&Run> {
        self.runs.kept.iter().map(AsRef::as_ref).rfind(|run: &&Run| {
            let says_nothing =
                matches!(run.outcome(), None | Some(RunOutcome::Skipped | RunOutcome::Stopped));
            run.cause.is_job() && self.is_relevant(run) && !says_nothing
        })
    }

    /// The run with which its job has failed since its last success, if that still says something
    /// about the job.
    #[must_use]
    pub fn failing_run(&self) -> Option<&Run> {
        self.runs.failing().map(AsRef::as_ref).filter(|run| self.is_relevant(run))
    }

    /// Without a schedule, nothing would ever clear the failure of a version that's gone, such as
    /// the migration of a release that was rolled back.
    fn is_relevant(&self, run: &Run) -> bool {
        run.revision == self.current || self.spec.job.schedule.is_some()
    }

    /// Whether one of its kept revisions has this template.
    #[must_use]
    pub fn has_kept(&self, template: &Template) -> bool {
        self.revisions.values().any(|revision| revision.template == *template)
    }

    /// Whether a kept revision has ever been accepted, even if it was rolled back by hand since.
    #[must_use]
    pub fn has_accepted(&self, revision: RevisionNumber) -> bool {
        self.revisions.get(&revision).is_some_and(|kept| kept.last_good.is_some())
    }

    /// Whether its current revision is the stable one, and no old task is about to stop.
    #[must_use]
    pub fn is_settled(&self) -> bool {
        let is_over = self.active_rollout().is_none_or(|rollout| rollout.phase == Phase::Standby);
        self.stable == Some(self.current) && is_over && !self.deleting
    }

    /// Why an update to `spec` would be refused or queued now, instead of taking effect.
    #[must_use]
    pub fn refuses_update(&self, spec: &ServiceSpec) -> Option<&'static str> {
        if self.deleting {
            return Some("the previous service of this name is being deleted");
        }

        let rollout = self.rollout.as_ref()?;
        let may_replace = spec.update.on_update == OnUpdate::Replace || rollout.phase.is_accepted();
        let is_blocking =
            rollout.phase.is_back() || (!may_replace && spec.template != self.spec.template);
        (is_blocking && !rollout.yields_to_updates()).then_some("its previous rollout hasn't ended")
    }

    /// The first `pre_start` step of a revision that hasn't succeeded, with its index.
    #[must_use]
    pub fn next_step(&self, revision: RevisionNumber) -> Option<(u32, &RunSpec)> {
        let Revision { template, steps_done, .. } = &**self.revisions.get(&revision)?;
        Some((*steps_done, template.pre_start.get(*steps_done as usize)?))
    }

    /// Whether it's a new service that must start no task, because a hook or a `pre_start` step has
    /// stopped its first rollout.
    pub(crate) fn is_held_back(&self) -> bool {
        let ended_at_start = self
            .latest_rollout()
            .is_some_and(|rollout| rollout.end.is_some() && rollout.phase <= Phase::Preparing);
        self.stable.is_none() && (ended_at_start || self.next_step(self.current).is_some())
    }

    /// What one of its tasks runs. Absent if its revision is no longer kept.
    #[must_use]
    pub fn template_of(&self, task: &Task) -> Option<Cow<'_, Template>> {
        let base = &self.revisions.get(&task.revision)?.template;
        Some(match self.runs.of_task(task.id) {
            Some(run) => Cow::Owned(run.template(base)),
            None => Cow::Borrowed(base),
        })
    }

    /// The node to which the task in a slot should move. `None` if it stays.
    #[must_use]
    pub fn moving(&self, slot: Slot, task: TaskId) -> Option<NodeId> {
        self.moves.get(&slot).filter(|moving| moving.task == task).map(|moving| moving.to)
    }

    /// Whether an update to `revision`, or to a new one, has to be tried even if the service has no
    /// replicas: because it was rolled back before, or builds on a revision that's still being
    /// tried.
    pub(crate) fn is_in_doubt(&self, revision: Option<RevisionNumber>) -> bool {
        let mut rollouts = self.rollout.iter().chain(&self.past);
        let was_rolled_back =
            rollouts.any(|rollout| Some(rollout.to) == revision && rollout.abort.is_some());
        was_rolled_back || self.rollout.as_ref().is_some_and(|rollout| rollout.needs_replicas())
    }

    /// The number of replicas that the service gets back, because the update that lowered it was
    /// rolled back.
    pub(crate) fn replicas_to_restore(&self) -> Option<u32> {
        if self.stable == Some(self.current) { self.replicas_before_update() } else { None }
    }

    /// The number of replicas that the current revision had before an update lowered it, if its
    /// rollback restores that.
    pub(crate) fn replicas_before_update(&self) -> Option<u32> {
        let Mode::Replicated { replicas } = self.spec.mode else { return None };
        let (revision, last) = self.last_replicas?;
        let was_lowered = revision == self.current && last > replicas;
        (was_lowered && self.spec.autoscale.is_none()).then_some(last)
    }

    /// Adapts a new spec to the service: with `autoscale`, it keeps the current number of tasks.
    /// Lists that were only reordered keep their order, so that tidying a file doesn't restart a
    /// database.
    pub fn adapt(&self, spec: &mut ServiceSpec) {
        spec.keep_replicas(self.spec.mode.replicas(), self.scaling.fixed_until.is_some());

        let current = &self.spec;
        keep_order(&mut spec.publish, &current.publish);
        keep_order(&mut spec.template.ports, &current.template.ports);
        keep_order(&mut spec.template.mounts, &current.template.mounts);
        keep_order(&mut spec.template.files, &current.template.files);

        let options = &mut spec.template.container;
        keep_order(&mut options.cap_add, &current.template.container.cap_add);
        keep_order(&mut options.cap_drop, &current.template.container.cap_drop);
        keep_order(&mut options.devices, &current.template.container.devices);
    }

    /// What the tasks of `revision` run. Absent if the revision is no longer kept.
    pub(crate) fn image_of(&self, revision: RevisionNumber) -> Option<ResolvedImage> {
        Some(ResolvedImage::of(&self.revisions.get(&revision)?.template))
    }

    /// The current rollout, while the requests to its new revision are analysed.
    #[must_use]
    pub fn analysed_rollout(&self) -> Option<&Arc<Rollout>> {
        let rollout = self.rollout.as_ref()?;
        if !self.spec.is_proxied() {
            return None;
        }

        let phase = rollout.phase;
        let is_in_progress = phase > Phase::Queued && !phase.is_accepted() && !phase.is_back();
        let is_judged =
            rollout.kind != Kind::Deploy && rollout.settings.analysis.mode != Analysis::Off;
        (is_in_progress && is_judged).then_some(rollout)
    }

    /// The current rollout, while it rolls back gradually and the requests to both revisions are
    /// watched.
    pub(crate) fn judged_rollback(&self) -> Option<&Arc<Rollout>> {
        self.rollout.as_ref().filter(|rollout| {
            rollout.is_gradual_rollback()
                && rollout.settings.analysis.mode == Analysis::On
                && self.spec.is_proxied()
        })
    }

    /// Whether the smoke test's report about `revision` was stored during `rollout`.
    pub(crate) fn has_report(&self, revision: RevisionNumber, rollout: RolloutId) -> bool {
        let report = self.revisions.get(&revision).and_then(|revision| revision.smoke.as_ref());
        report.is_some_and(|report| report.rollout == Some(rollout))
    }

    /// The current rollout, while its smoke test needs to know how the old revision responds.
    pub(crate) fn lacks_baseline(&self) -> Option<&Arc<Rollout>> {
        let rollout = self.rollout.as_ref()?;
        let is_early =
            matches!(rollout.phase, Phase::Preparing | Phase::Updating) && rollout.step == 0;
        (is_early && rollout.kind != Kind::Rollback && !self.has_report(rollout.from?, rollout.id))
            .then_some(rollout)
    }

    /// The current rollout, while it controls the tasks. One on probation only watches them, and
    /// holds nothing up.
    #[must_use]
    pub fn active_rollout(&self) -> Option<&Arc<Rollout>> {
        self.rollout.as_ref().filter(|rollout| rollout.phase != Phase::Probation)
    }

    /// The current rollout, from the acceptance of its revision to the end of its probation.
    #[must_use]
    pub fn on_probation(&self) -> Option<&Arc<Rollout>> {
        self.rollout
            .as_ref()
            .filter(|rollout| rollout.phase.is_accepted() && rollout.has_probation())
    }

    /// The current rollout during a blue-green standby, unless a user has told Warren not to judge
    /// it.
    pub(crate) fn judged_standby(&self) -> Option<&Arc<Rollout>> {
        self.rollout
            .as_ref()
            .filter(|rollout| rollout.phase == Phase::Standby && rollout.is_revocable())
    }

    /// The current rollout, while the judges of the probation watch it: in a probation, and during
    /// a standby.
    pub(crate) fn judged_after_acceptance(&self) -> Option<&Arc<Rollout>> {
        self.on_probation().or_else(|| self.judged_standby())
    }

    /// The current rollout, or else the last one.
    #[must_use]
    pub fn latest_rollout(&self) -> Option<&Arc<Rollout>> {
        self.rollout.as_ref().or_else(|| self.past.last())
    }

    /// The current or past rollout with this ID, if it's still kept.
    #[must_use]
    pub fn rollout_with_id(&self, id: RolloutId) -> Option<&Arc<Rollout>> {
        self.rollout.iter().chain(&self.past).find(|rollout| rollout.id == id)
    }

    /// The queued update with this ID, if it has ended without a rollout.
    #[must_use]
    pub fn unstarted_update(&self, id: RolloutId) -> Option<&UnstartedUpdate> {
        self.unstarted.iter().find(|update| update.id == id)
    }

    /// The current rollout, while Warren measures the metrics of its new revision. They also count
    /// during a gradual rollback, which may have to become an immediate one.
    #[must_use]
    pub fn measured_rollout(&self) -> Option<&Arc<Rollout>> {
        let rollout = self.rollout.as_ref().filter(|rollout| rollout.from.is_some())?;
        let phase = rollout.phase;
        let analysis = &rollout.settings.analysis;

        let is_in_progress = phase > Phase::Preparing && !phase.is_accepted();
        let runs_new_revision =
            is_in_progress && (!phase.is_back() || rollout.is_gradual_rollback());
        let is_enabled = analysis.mode != Analysis::Off && !analysis.metrics.is_empty();
        (runs_new_revision && is_enabled).then_some(rollout)
    }

    /// What nodes have to read from the tasks of the service, for its rollout and for autoscaling.
    #[must_use]
    pub fn task_query(&self) -> Option<TaskQuery> {
        let rules = self.measured_rollout().map(|rollout| rollout.rules()).unwrap_or_default();
        TaskQuery::with_autoscaling(&self.spec, &rules)
    }

    /// Whether the leader needs to know the outcomes of the service's requests.
    #[must_use]
    pub fn needs_counts(&self) -> bool {
        let scales = self.spec.autoscale.as_ref().is_some_and(Autoscale::needs_counts);
        let is_compared = self.measured_rollout().is_some() || self.baseline.is_some();
        let is_judged = self.analysed_rollout().is_some() || self.judged_rollback().is_some();
        scales || is_judged || (self.spec.is_proxied() && is_compared)
    }
}

fn keep_order<T: Clone + PartialEq>(new: &mut [T], old: &[T]) {
    let has_all = |list: &[T], items: &[T]| items.iter().all(|item| list.contains(item));
    if new.len() == old.len() && has_all(new, old) && has_all(old, new) {
        new.clone_from_slice(old);
    }
}
