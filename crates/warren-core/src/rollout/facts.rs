//! The input of a rollout's decisions: task counts per revision, acknowledgements of DNS servers,
//! and freezes.

use super::{Kind, MetricFacts, Migration, Objection, Pending, Rollout, Standing, Trigger, Waiver};
use crate::id::Slot;
use crate::objects::service::Freeze;
use crate::spec::Advance;
use crate::time::ClusterTime;
use crate::units::Weight;

/// Task counts of one revision of a service, or of all other revisions together.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct RevisionTasks {
    /// Tasks that have not exited.
    pub live: u32,
    /// Tasks that have not exited and should keep running.
    pub wanted: u32,
    /// Tasks that get traffic if their revision has a nonzero weight.
    pub ready: u32,
    /// Tasks that have been ready for `min_ready`.
    pub available: u32,
    /// Wanted slots with an available task, or with a task that exited and must not be restarted.
    pub done: u32,
    /// Wanted slots that have no ready task, and aren't just waiting for one to start. Waiting for
    /// them may take forever.
    pub sick: u32,
    /// When the next task will have been ready for `min_ready`, or will count as sick.
    pub next: Option<ClusterTime>,
}

/// The progress of the new revision's `pre_start` steps.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub enum PreStart {
    /// None is left.
    #[default]
    Done,
    /// The step with this index is next.
    Due(u32),
    /// The run with this number is in progress. It may belong to an earlier rollout.
    Running(u32),
    /// A step didn't succeed, for this reason.
    Failed(String),
}

/// How a revision responds to its latest requests.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum Responses {
    /// There were too few requests to tell, or the result is mixed.
    #[default]
    Unknown,
    /// Enough of them succeed.
    Working,
    /// Most of them fail.
    Failing,
}

/// How both revisions respond during a gradual rollback.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct RollbackResponses {
    /// The revision that the traffic returns to.
    pub old: Responses,
    /// The revision that's being rolled back.
    pub new: Responses,
}

/// Everything that decides the next step of a rollout, besides the rollout itself.
#[derive(Clone, Debug, Default)]
pub struct Facts<'a> {
    /// The current cluster time.
    pub now: ClusterTime,
    /// The wanted number of tasks.
    pub replicas: u32,
    /// The revision that the rollout started from.
    pub from: RevisionTasks,
    /// The new revision.
    pub to: RevisionTasks,
    /// All other revisions, left over from superseded rollouts.
    pub others: RevisionTasks,
    /// The new revision's current traffic weight. Absent if there is no traffic split.
    pub share: Option<Weight>,
    /// Whether a revision other than `from` and `to` has a nonzero traffic weight.
    pub others_have_traffic: bool,
    /// When the traffic split last changed.
    pub split_since: ClusterTime,
    /// When every DNS server uses the split, because it acknowledged the split or was cut off for
    /// the traffic lease.
    pub settled_at: ClusterTime,
    /// The names of the nodes whose DNS servers have not acknowledged the split. Empty once it has
    /// settled.
    pub unacked: Vec<String>,
    /// Whether a transfer is using the volumes of the service's app, so that its snapshots have to
    /// wait.
    pub are_volumes_busy: bool,
    /// The progress of the `pre_start` steps.
    pub pre_start: PreStart,
    /// Until when to wait for the smoke test of an old task. Absent if that isn't needed, or no
    /// longer.
    pub baseline_until: Option<ClusterTime>,
    /// The progress of a node that's still fetching the new image, if the old tasks have to wait
    /// for one.
    pub pending_image: Option<String>,
    /// Why the older revision can't take over from the newer one, which serves: all its tasks keep
    /// failing their pages.
    pub old_page_failure: Option<String>,
    /// When the old revision has had long enough to open its web port, if that's what all of its
    /// tasks lack.
    pub old_port_deadline: Option<ClusterTime>,
    /// The declared position.
    pub advance: Advance,
    /// The freeze that holds this rollout, if there is one that hasn't been waived.
    pub frozen: Option<&'a Freeze>,
    /// Whether the requests to the new revision are analysed.
    pub is_analysed: bool,
    /// The finding against the new revision, if any. Also absent without requests.
    pub finding: Option<(Trigger, String)>,
    /// What a user would waive by resuming in spite of that finding.
    pub waiver: Option<Waiver>,
    /// What speaks against the new revision in the requests of selected users.
    pub objection: Option<Objection>,
    /// How the new revision is doing since its acceptance, while the old one is on standby.
    pub standing: Option<&'a Standing>,
    /// How both revisions respond during a gradual rollback.
    pub responses: RollbackResponses,
    /// The amount of evidence from these requests so far.
    pub evidence: f64,
    /// Why it's too early to accept the new revision.
    pub pending: Option<Pending>,
    /// Whether the user has set how long the new revision is monitored.
    pub has_own_monitor: bool,
    /// The metrics that users have set thresholds for.
    pub metrics: MetricFacts,
    /// Whether the traffic may return gradually if this finding rolls back.
    pub is_gradual: bool,
    /// Whether there are too few requests for a rolling update to wait for. It never shortens a
    /// time that a user has set.
    pub is_quiet: bool,
    /// Slots of the new revision that currently fail, each with the reason.
    pub failing: Vec<(Slot, String)>,
    /// Why the last of those has failed.
    pub last_task_failure: Option<Trigger>,
    /// Whether a new task has exited so recently that a disturbance may yet explain it.
    pub has_unexplained_exit: bool,
    /// The new task that must not be interrupted, if any.
    pub migration: Option<Migration>,
    /// When the next task of the new revision exceeds its deadline to become ready.
    pub unready_until: Option<ClusterTime>,
}

impl Facts<'_> {
    /// How many tasks of its new revision a rollout does without: one that's sick, if it's a
    /// rollback and others serve.
    pub(super) fn tolerated_sick_tasks(&self, rollout: &Rollout) -> u32 {
        u32::from(rollout.kind == Kind::Rollback && self.to.sick > 0 && self.to.ready > 0)
    }

    /// The weight that the new revision has to keep on any way back. The old one gets what its
    /// ready tasks can carry, plus one task's share, so that one sick task never holds up the
    /// return.
    pub(super) fn weight_min(&self) -> Weight {
        let stable_capacity = match self.from.ready {
            // A service without tasks cannot lose traffic.
            _ if self.replicas == 0 => Weight::FULL,
            0 => Weight::ZERO,
            _ if self.to.ready == 0 => Weight::FULL,
            ready => Weight::carried_by(ready + 1, self.replicas),
        };
        stable_capacity.rest()
    }

    /// Whether every DNS server uses the current split.
    #[must_use]
    pub fn is_settled(&self) -> bool {
        self.settled_at <= self.now
    }
}
