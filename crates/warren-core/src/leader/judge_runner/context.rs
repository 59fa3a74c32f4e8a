//! The situation of a rollout at the end of a cell, as its judges see it.

use crate::analysis::judge::{JudgedTask, Traffic};
use crate::id::TaskId;
use crate::objects::service::Service;
use crate::rollout::Rollout;
use crate::spec::{Sticky, Strategy};
use crate::time::ClusterTime;
use crate::timings::Timings;
use crate::units::Weight;
use std::collections::BTreeMap;
use std::time::Duration;

/// The lower bound on [`Context::cold_start`], even with a short `min_ready`.
const COLD_MIN: Duration = Duration::from_secs(10);

/// What the analysis needs to know about a rollout at the end of a cell.
pub(super) struct Context<'a> {
    pub(super) service: &'a Service,
    pub(super) rollout: &'a Rollout,
    /// The tasks of both revisions that get requests.
    pub(super) tasks: &'a BTreeMap<TaskId, JudgedTask>,
    pub(super) now: ClusterTime,
    pub(super) timings: Timings,
    /// The name of a node that is up but doesn't report its requests.
    pub(super) silent: Option<&'a str>,
    /// Whether the service has too few requests to wait for.
    pub(super) is_quiet: bool,
}

impl<'a> Context<'a> {
    /// How long the latency of a new task is ignored altogether.
    pub(super) fn cold_start(&self) -> Duration {
        self.rollout.settings.min_ready.max(COLD_MIN)
    }

    pub(super) fn has_control(&self) -> bool {
        self.tasks.values().any(|judged| !judged.is_new)
    }

    /// Whether certain users get the new revision. They may fail more often than others for reasons
    /// of their own, so the requests to both revisions cannot be compared.
    pub(super) fn has_selection_bias(&self) -> bool {
        let update = &self.service.spec.update;
        let has_rules =
            self.rollout.current_step().is_some_and(|step| !step.match_rules.is_empty());
        let chooses = has_rules || !update.match_rules.is_empty() || update.sticky != Sticky::Off;

        // If the new version is the only one left, all users get it.
        chooses && self.has_control()
    }

    pub(super) fn traffic(&self) -> Traffic<'a> {
        let Self { service, rollout, tasks, .. } = *self;
        let count = |count: usize| u32::try_from(count).unwrap_or(u32::MAX);
        let new = tasks.values().filter(|judged| judged.is_new).count();
        let equal = || Weight::carried_by(count(new), count(tasks.len()));
        Traffic {
            epoch: service.split.epoch,
            new_share: service.split.weight_of(rollout.to).unwrap_or_else(equal),
            tasks,
            is_trial: rollout.strategy == Strategy::Rolling
                && rollout.step == 0
                && !rollout.is_last_step(),
        }
    }
}
