//! Records the disturbances of rollouts.

use super::{Now, State};
use crate::id::ServiceId;
use crate::objects::service::Actor;
use crate::rollout::{Disturbance, DisturbanceCause, Rollout, RolloutEvent};
use crate::time::ClusterTime;

impl State {
    /// Begins a disturbance. If the app hasn't recovered from the last one yet, that continues
    /// instead, so that a fault which comes and goes counts once.
    pub(super) fn disturb(
        &mut self,
        now: Now,
        id: ServiceId,
        rollout: &Rollout,
        cause: DisturbanceCause,
    ) {
        let is_expected = self.is_part_of_release(id, rollout, &cause);
        let outages = count_outages(rollout.disturbance.as_ref(), &cause, is_expected, now.at);

        let disturbance = match rollout.disturbance.clone() {
            Some(last) if last.excuses(now.at) => {
                let cause = if cause.outranks(&last.cause) { cause } else { last.cause };
                Disturbance { cause, until: None, outages, ..last }
            }
            last => {
                let mut count = last.map_or(0, |last| last.count);
                if !is_expected {
                    count = count.saturating_add(1);
                    let event = RolloutEvent::Disturbed { cause: cause.clone() };
                    self.record_rollout(now, id, Actor::warren(), event);
                }
                Disturbance { cause, since: now.at, until: None, count, outages }
            }
        };

        self.edit_rollout(id, |rollout| {
            // The analysis discards its evidence, so the step needs its whole time again.
            if disturbance.cause.is_infrastructure() && rollout.waits_for_judges() {
                rollout.eligible_ms = 0;
                rollout.eligible_since = None;
            }
            rollout.disturbance = Some(disturbance);
        });
    }

    /// Whether the later steps of the rollout's own release explain `cause`. They restart and
    /// migrate other services, which is neither news nor suspicious.
    fn is_part_of_release(
        &self,
        id: ServiceId,
        rollout: &Rollout,
        cause: &DisturbanceCause,
    ) -> bool {
        let is_of_sibling =
            matches!(cause, DisturbanceCause::DependencyDown(_) | DisturbanceCause::Migration(_));
        is_of_sibling
            && rollout.phase.is_accepted()
            && self.service(id).is_some_and(|service| self.is_releasing(service))
    }

    pub(super) fn begin_recovery(&mut self, now: Now, id: ServiceId) {
        let until = now.at.after(self.timings().recovery());
        self.edit_rollout(id, |rollout| {
            if let Some(disturbance) = &mut rollout.disturbance {
                disturbance.until = Some(until);
            }
        });
    }
}

/// How often a dependency has gone down by itself, now that `cause` has been seen. `is_expected`
/// says whether the release explains that cause.
fn count_outages(
    last: Option<&Disturbance>,
    cause: &DisturbanceCause,
    is_expected: bool,
    now: ClusterTime,
) -> u32 {
    let outages = last.map_or(0, |last| last.outages);
    let ongoing = last.filter(|last| last.excuses(now)).map(|last| &last.cause);
    if ongoing.is_some_and(DisturbanceCause::is_infrastructure) {
        return outages;
    }

    // A fault is reported after its symptoms, so the last outage has only now turned out to be one.
    if cause.is_infrastructure() && matches!(ongoing, Some(DisturbanceCause::DependencyDown(_))) {
        return outages.saturating_sub(1);
    }

    let is_outage = matches!(cause, DisturbanceCause::DependencyDown(_)) && !is_expected;
    outages.saturating_add(is_outage.into())
}
