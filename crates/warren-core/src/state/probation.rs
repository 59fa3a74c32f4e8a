//! Ends probations. One that fails puts its rollout and its release back to where they were before
//! the acceptance, so that the usual rules for a failure apply, including those that protect data.

use super::service_edit::touch;
use super::{Now, State};
use crate::command::Rejection;
use crate::id::ServiceId;
use crate::objects::app::{self, Progress, Step};
use crate::objects::service::{Actor, Service};
use crate::rollout::{
    Back, Mounts, Outcome, Pause, Phase, ProbationStatus, Rollout, RolloutEvent, Trigger,
};
use crate::spec::{AppName, FailureAction};
use std::sync::Arc;

impl State {
    /// The services whose pages and requests count against `service` during its probation. Each
    /// counts against one service only, and none does while the app is still changing.
    pub(crate) fn fronts_of<'s>(&'s self, service: &'s Service) -> Vec<&'s Service> {
        let mut fronts = self.app_services(service);
        if self.is_releasing(service) || !fronts.iter().all(|sibling| sibling.is_settled()) {
            return Vec::new();
        }

        let is_on_probation = |step: &Step| {
            self.service_named(&step.member.spec.name)
                .is_some_and(|member| member.on_probation().is_some())
        };
        let is_responsible_for = |front: &Service| {
            // A front that was updated itself stays its own responsibility, even after a user has
            // decided to keep it.
            let baseline_at = front.baseline.as_ref().map(|baseline| baseline.since);
            let accepted_at = front.latest_rollout().and_then(|rollout| rollout.accepted);
            if front.on_probation().is_some() || accepted_at > baseline_at {
                return front.id == service.id;
            }

            let Some(release) = self.last_release_of(service) else { return false };
            let suspect = release.suspect_for(&front.spec.name, is_on_probation);
            suspect.is_some_and(|index| release.steps[index].member.spec.name == service.spec.name)
        };

        fronts.retain(|front| front.baseline.is_some() && is_responsible_for(front));
        fronts
    }

    pub(super) fn fail_after_acceptance(
        &mut self,
        now: Now,
        id: ServiceId,
        trigger: Trigger,
        reason: &str,
    ) -> Result<(), Rejection> {
        let rollout = self.revoke_acceptance(now, id)?;
        let when = if rollout.has_probation() { "on probation" } else { "after its acceptance" };
        let reason = format!("{when}, {reason}");
        if !self.reopen_release(id, &rollout) {
            self.hold_service(id, &reason);
        }

        // Raise an alert, because the command that started the rollout has probably returned and
        // nobody is watching.
        self.raise_alert(now, id, format!("{} failed: {reason}", rollout.to));

        self.edit_rollout(id, |rollout| rollout.failure = Some(trigger));
        let by = Actor::warren();
        if rollout.data.mounts == Mounts::Changed || self.has_image_of_changed_data(id, &rollout) {
            self.pause(now, id, Pause::ChangedData, reason, by);
        } else if rollout.settings.failure_action == FailureAction::Pause {
            self.pause(now, id, Pause::FailureAction, reason, by);
        } else if rollout.has_broken_old_version() {
            self.pause(now, id, Pause::OldVersionFails, reason, by);
        } else {
            self.abort(now, id, &rollout, trigger, reason, Back::Immediate, by)?;
        }
        Ok(())
    }

    /// Whether another service has changed its data with the same new image. A worker has to match
    /// its web server.
    fn has_image_of_changed_data(&self, id: ServiceId, rollout: &Rollout) -> bool {
        let Some(service) = self.service(id) else { return false };
        let has_changed = |other: &Arc<Rollout>| {
            other.data.mounts == Mounts::Changed && other.to_image == rollout.to_image
        };
        rollout.from_image != rollout.to_image
            && self
                .app_services(service)
                .iter()
                .any(|sibling| sibling.latest_rollout().is_some_and(has_changed))
    }

    /// Makes the old revision of an accepted rollout the stable one again. Returns the rollout as
    /// it is then.
    pub(super) fn revoke_acceptance(
        &mut self,
        now: Now,
        id: ServiceId,
    ) -> Result<Arc<Rollout>, Rejection> {
        let stale = || Rejection::Stale(format!("the acceptance of {id} is final"));
        let service = self.service_mut(id)?;
        let rollout = service.judged_after_acceptance().or_else(|| service.accepted_but_down());
        let rollout = rollout.cloned().ok_or_else(stale)?;

        service.stable = rollout.from;
        service.accepted.pop();
        if let Some(revision) = service.revisions.get_mut(&rollout.to) {
            Arc::make_mut(revision).last_good = None;
        }
        touch(service, now, &Actor::warren());
        self.stored.traffic_epoch += 1;

        self.edit_rollout(id, |rollout| {
            rollout.phase = Phase::Monitoring;
            rollout.since = now.at;
            rollout.eligible_ms = 0;
            rollout.eligible_since = None;
            rollout.accepted = None;
            rollout.revoked = Some(now.at);
            // Drop the evidence: it predates the failure, so its figures would contradict the
            // reason.
            rollout.evidence = None;
        });
        self.service_mut(id)?.rollout.clone().ok_or_else(stale)
    }

    /// Makes the release that started `rollout` wait for it again, and returns whether there is
    /// one. A release stays closed if somebody has changed one of its services since, because its
    /// rollback would undo that.
    fn reopen_release(&mut self, id: ServiceId, rollout: &Rollout) -> bool {
        let Some(service) = self.service(id) else { return false };
        let Some(app) = service.app.clone() else { return false };
        let Some(release) = self.last_release_of(service) else { return false };
        let Some(index) = release.steps.iter().position(|step| step.rollout == Some(rollout.id))
        else {
            return false;
        };

        let is_untouched = |step: &Step| {
            let member = self.own_service(&app, &step.member.spec.name);
            step.revision.is_none() || member.map(|member| member.current) == step.revision
        };
        let is_current = matches!(release.outcome(), None | Some(app::Outcome::Succeeded));
        if !is_current || release.failure.is_some() || !release.steps.iter().all(is_untouched) {
            return false;
        }

        if let Some(release) = self.last_release_mut(&app) {
            release.end = None;
            release.steps[index].progress = Progress::Updating;
            release.seq += 1;
        }
        true
    }

    pub(super) fn finish_in_doubt(
        &mut self,
        now: Now,
        id: ServiceId,
        rollout: &Rollout,
        why: &str,
    ) -> Result<(), Rejection> {
        let name = &self.service_mut(id)?.spec.name;
        let text = format!(
            "{} stays, because a rollback may not help, but {why}; to go back, run `warren service rollback {name}`",
            rollout.to
        );
        self.raise_alert(now, id, text.clone());
        self.notify_of_alert(now, id, &text);
        self.edit_rollout(id, |rollout| {
            rollout.probation_end = Some(ProbationStatus::Inconclusive)
        });
        self.end_rollout(now, id, Outcome::Completed, text, &Actor::warren());
        Ok(())
    }

    /// Ends a rollback that has brought back the old version, but not the site.
    pub(super) fn finish_down(
        &mut self,
        now: Now,
        id: ServiceId,
        rollout: &Rollout,
        why: &str,
    ) -> Result<(), Rejection> {
        let old = self.service_mut(id)?.current;
        let mut text = format!(
            "the site is down although {old} is back ({why}). If a migration has changed its database, deploy a fix \
             or restore the data: `warren volume history` lists the snapshots for `warren volume restore`"
        );
        if let Some(abort) = &rollout.abort {
            text = format!("{}; {text}", abort.reason);
        }

        self.set_split(now, id, Vec::new())?;
        self.raise_alert(now, id, text.clone());
        self.notify_of_alert(now, id, &text);
        self.end_rollout(now, id, Outcome::Failed, text, &Actor::warren());
        Ok(())
    }

    /// Withdraws the alerts of rollbacks that left an app down, because a release has since seen it
    /// work.
    pub(super) fn clear_outage_alerts(&mut self, app: &AppName) {
        let has_alert = |service: &&Arc<Service>| {
            service.past.last().is_some_and(|last| {
                let has_failed =
                    last.end.as_ref().is_some_and(|end| end.outcome == Outcome::Failed);
                has_failed && last.is_rollback() && last.alert.is_some()
            })
        };
        let ids: Vec<_> =
            self.services_of(app).filter(has_alert).map(|service| service.id).collect();

        for id in ids {
            if let Some(last) =
                self.service_mut(id).ok().and_then(|service| service.past.last_mut())
            {
                Arc::make_mut(last).alert = None;
            }
        }
    }

    pub(super) fn raise_alert(&mut self, now: Now, id: ServiceId, text: String) {
        self.edit_rollout(id, |rollout| rollout.alert = Some(text.clone()));
        self.record_rollout(now, id, Actor::warren(), RolloutEvent::Alerted { text });
    }

    /// Ends the probations in an app, because `cause` begins.
    pub(super) fn end_probations(&mut self, now: Now, app: &AppName, cause: &str) {
        for id in self.probations_in(app) {
            self.end_probation(now, id, cause);
        }
    }

    /// The same for one service, if it's on probation.
    pub(super) fn end_probation(&mut self, now: Now, id: ServiceId, cause: &str) {
        let rollout = self.service(id).and_then(|service| service.rollout.as_ref());
        if rollout.is_some_and(|rollout| rollout.phase == Phase::Probation) {
            self.cut_probation_short(now, id, cause, &Actor::warren());
        }
    }

    /// Ends an accepted rollout before the end of its probation, because `cause` begins.
    pub(super) fn cut_probation_short(&mut self, now: Now, id: ServiceId, cause: &str, by: &Actor) {
        self.edit_rollout(id, |rollout| rollout.probation_end = Some(ProbationStatus::CutShort));
        let reason = format!("its probation was cut short by {cause}");
        self.end_rollout(now, id, Outcome::Completed, reason, by);
    }

    /// Restarts the app's probations, so that each runs in full from the end of the release.
    pub(super) fn restart_probations(&mut self, now: Now, app: &AppName) {
        for id in self.probations_in(app) {
            self.edit_rollout(id, |rollout| rollout.progress_at = now.at);
        }
    }

    fn probations_in(&self, app: &AppName) -> Vec<ServiceId> {
        let is_on_probation = |service: &&Arc<Service>| {
            service.rollout.as_ref().is_some_and(|rollout| rollout.phase == Phase::Probation)
        };
        self.services_of(app).filter(is_on_probation).map(|service| service.id).collect()
    }
}
