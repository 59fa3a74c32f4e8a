//! Takes a release's snapshots before an update of one of an app's services too, so that protection
//! doesn't depend on the command that brings a new image.

use super::snapshots::record_copy;
use crate::id::{CopyId, RevisionNumber, ServiceId};
use crate::objects::app::{Progress, Step};
use crate::objects::data_step::{DataProgress, DataStep};
use crate::objects::service::{Actor, Service};
use crate::objects::transfer::{Parent, Transfer, TransferRequest};
use crate::rollout::{Back, Kind, Outcome, Rollout, Trigger};
use crate::spec::{ServiceSpec, VolumeName};
use crate::state::{Now, State};
use std::collections::BTreeMap;

impl State {
    /// The volumes that a rollout to the revision `to` saves first.
    pub(in crate::state) fn draft_update_snapshots(
        &self,
        id: ServiceId,
        kind: Kind,
        to: RevisionNumber,
    ) -> BTreeMap<VolumeName, DataStep> {
        let Some(service) = self.service(id) else { return BTreeMap::new() };
        let Some(app) = &service.app else { return BTreeMap::new() };
        if kind != Kind::Update || self.is_image_of_release(service, to) {
            return BTreeMap::new();
        }

        let steps = self.steps_of_update(service, to).unwrap_or_default();
        self.draft_snapshots(app, &steps)
    }

    /// Whether a release in progress brings the image of the revision `to`, or returns to it. That
    /// release has its own snapshots.
    fn is_image_of_release(&self, service: &Service, to: RevisionNumber) -> bool {
        let release = self.last_release_of(service).filter(|release| release.end.is_none());
        let Some((_, step)) = release.and_then(|release| release.step(&service.spec.name)) else {
            return false;
        };
        let Some(revision) = service.revisions.get(&to) else { return false };

        let mut specs = step.before.iter().chain([&step.member.spec]);
        specs.any(|spec| spec.template.has_image_of(&revision.template))
    }

    /// The steps of a release that would do the same as an update of `service` to the revision
    /// `to`.
    fn steps_of_update(&self, service: &Service, to: RevisionNumber) -> Option<Vec<Step>> {
        let app = service.app.as_ref()?;
        let with = |template| ServiceSpec { template, ..service.spec.clone() };

        // Only the last release knows the dependencies, but the specs may have changed since.
        let mut steps = Vec::new();
        for mut step in self.last_release_of(service)?.steps.clone() {
            let Some(member) = self.own_service(app, &step.member.spec.name) else { continue };
            step.member.runs = false;

            if member.id == service.id {
                step.before = Some(with(service.stable_template()?.clone()));
                step.member.spec = with(service.revisions.get(&to)?.template.clone());
                step.progress = Progress::Pending;
            } else {
                step.member.spec = member.spec.clone();
                step.progress = Progress::Unchanged;
            }
            steps.push(step);
        }
        Some(steps)
    }

    /// Starts a transfer on each node for the pending snapshots of a rollout.
    pub(in crate::state) fn take_update_snapshots(
        &mut self,
        now: Now,
        id: ServiceId,
        rollout: &Rollout,
    ) {
        for volumes in self.pending_by_node(&rollout.snapshots) {
            let max_pause = self.max_pause(&volumes);
            let request =
                TransferRequest::Snapshot { volumes: volumes.clone(), to: None, max_pause };
            let parent = Parent::Update(id, rollout.id);
            let progress = match self.start_child_transfer(now, request, rollout.by.clone(), parent)
            {
                Ok(transfer) => DataProgress::Copying(transfer),
                Err(why) => DataProgress::Skipped(why.to_string()),
            };

            self.edit_rollout(id, |rollout| {
                for (name, step) in &mut rollout.snapshots {
                    if volumes.contains(name) {
                        step.progress = progress.clone();
                    }
                }
            });
        }
        self.check_update_snapshots(now, id);
    }

    /// Handles the end of one of those transfers.
    pub(in crate::state) fn record_update_snapshot(
        &mut self,
        now: Now,
        id: ServiceId,
        transfer: &Transfer,
    ) {
        if self.parent_steps(transfer).is_some() {
            self.edit_rollout(id, |rollout| record_copy(&mut rollout.snapshots, transfer));
            self.check_update_snapshots(now, id);
        }
    }

    /// Ends a rollout that lacks a snapshot which `before_release: always` requires.
    fn check_update_snapshots(&mut self, now: Now, id: ServiceId) {
        // The time that copying takes doesn't count towards the progress deadline.
        self.edit_rollout(id, |rollout| rollout.progress_at = now.at);
        let Some(rollout) = self.service(id).and_then(|service| service.rollout.clone()) else {
            return;
        };

        for (name, step) in rollout.snapshots.iter().filter(|(_, step)| step.is_required) {
            if let DataProgress::Skipped(why) = &step.progress {
                let reason = format!("volume {name} wasn't saved first: {why}");
                let by = Actor::warren();
                // This only fails for a service that's being deleted.
                let _ =
                    self.abort(now, id, &rollout, Trigger::PreStart, reason, Back::Immediate, by);
                return;
            }
        }
    }
}

impl Service {
    /// The first snapshot of a volume that its updates have taken since the last one that
    /// completed.
    pub(super) fn first_snapshot_since_success(&self, volume: &VolumeName) -> Option<CopyId> {
        let mut first = None;
        for rollout in self.past.iter().chain(&self.rollout) {
            if rollout.end.as_ref().is_some_and(|end| end.outcome == Outcome::Completed) {
                first = None;
            } else if first.is_none() {
                first = rollout.snapshots.get(volume).and_then(|step| step.snapshot);
            }
        }
        first
    }
}
