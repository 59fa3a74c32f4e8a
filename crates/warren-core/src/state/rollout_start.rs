//! What a rollout looks like when it starts.

use super::{Now, State};
use crate::id::{RevisionNumber, RolloutId, ServiceId};
use crate::objects::service::{Actor, Service};
use crate::objects::task::TaskPhase;
use crate::rollout::{DataRisk, Kind, OldPages, Phase, Rollout, Skip, monitor_period};
use crate::spec::{
    Analysis, Hook, HookPoint, RestartCondition, ServiceSpec, Strategy, UpdateSettings,
};
use crate::timings::Timings;
use crate::units::Weight;
use std::collections::{BTreeMap, BTreeSet};

/// A rollout to start.
pub(super) struct Begin {
    /// Its ID, if it already has one.
    pub(super) reserved: Option<RolloutId>,
    pub(super) kind: Kind,
    pub(super) to: RevisionNumber,
    pub(super) settings: UpdateSettings,
    pub(super) by: Actor,
    pub(super) cause: String,
}

/// The record of a rollout that has done nothing yet.
pub(super) fn new_rollout(id: RolloutId, service: &Service, begin: Begin, now: Now) -> Rollout {
    Rollout {
        id,
        kind: begin.kind,
        attempt: 1,
        attempt_at: now.at,
        from: service.stable,
        to: begin.to,
        predecessor: None,
        strategy: begin.settings.strategy,
        steps: Vec::new(),
        settings: begin.settings,
        changed_settings: BTreeSet::new(),
        phase: Phase::Queued,
        since: now.at,
        step: 0,
        weight: Weight::ZERO,
        retreated_from: Weight::ZERO,
        stand_in_since: None,
        seq: 0,
        eligible_ms: 0,
        eligible_since: None,
        available: 0,
        progress_at: now.at,
        pauses: BTreeMap::new(),
        failed_slots: BTreeMap::new(),
        tolerated: 0,
        awaits_pre_start: false,
        must_run: false,
        has_placed_task: false,
        stopped_at: None,
        data: DataRisk::default(),
        snapshots: BTreeMap::new(),
        approvals: Vec::new(),
        called: None,
        hook_responses: Vec::new(),
        skip: Skip::None,
        failure: None,
        is_overruled: false,
        old_tasks_crash: false,
        old_pages: OldPages::Working,
        disturbance: None,
        smoke_summary: None,
        evidence: None,
        suspicion: None,
        tallies: None,
        accepted: None,
        revoked: None,
        probation_end: None,
        alert: None,
        waivers: Vec::new(),
        abort: None,
        from_image: service.stable.and_then(|stable| service.image_of(stable)),
        to_image: service.image_of(begin.to),
        by: begin.by,
        cause: begin.cause,
        started: now.at,
        started_wall: now.wall,
        end: None,
        timeline: Vec::new(),
    }
}

/// Sets how long the new version is watched if its requests are analysed, and returns whether they
/// are.
pub(super) fn prepare_analysis(spec: &ServiceSpec, begin: &mut Begin, timings: Timings) -> bool {
    let is_enabled = begin.kind != Kind::Deploy && begin.settings.analysis.mode != Analysis::Off;
    let is_analysed = is_enabled && spec.is_analysed();
    if is_analysed {
        begin.settings.monitor = monitor_period(spec, &begin.settings, timings);
    }
    is_analysed
}

/// The first phase of a rollout. If it needs no approval, no hook and no preparation, it starts
/// with its tasks. Comparing the requests to both revisions needs preparation.
pub(super) fn first_phase(service: &Service, begin: &Begin, compares: bool, frozen: bool) -> Phase {
    let is_called_first = |hook: &Hook| {
        hook.on == HookPoint::PreRollout
            || (hook.on == HookPoint::PrePromote && service.stable.is_some())
    };
    let has_gate =
        begin.settings.approve.is_some() || begin.settings.hooks.iter().any(is_called_first);
    let splits_traffic = match begin.settings.strategy {
        Strategy::Rolling | Strategy::Recreate => compares,
        Strategy::Canary | Strategy::BlueGreen => service.stable.is_some(),
    };

    if frozen {
        Phase::Queued
    } else if has_gate || splits_traffic || !service.split.weights.is_empty() {
        Phase::Preparing
    } else {
        Phase::Updating
    }
}

impl State {
    /// Drops the exited tasks of a revision that is rolled out again. If the restart policy doesn't
    /// replace them, their slots would count as done, and the revision would be accepted without
    /// having run.
    pub(super) fn forget_earlier_attempt(&mut self, id: ServiceId, revision: RevisionNumber) {
        let Some(service) = self.service(id) else { return };
        if service.spec.is_one_off() || service.spec.restart.condition != RestartCondition::Never {
            return;
        }

        let failed = self
            .tasks_of(id)
            .filter(|task| task.revision == revision && task.phase == TaskPhase::Failed);
        let failed: Vec<_> = failed.map(|task| task.id).collect();
        for task in failed {
            self.drop_task(task);
        }
    }
}
