//! Chooses the image that a node fetches while the task that it will replace still serves.

use super::State;
use crate::id::RevisionNumber;
use crate::objects::app::Progress;
use crate::objects::service::{Revision, Service};
use crate::objects::task::Task;
use crate::prefetch::{NextImage, WhichImage};
use crate::rollout::Phase;
use crate::spec::{Placement, ServiceSpec, Template};
use crate::time::ClusterTime;
use std::borrow::Cow;

/// The template that will replace a service's running tasks, once their nodes have its image.
struct Successor<'s> {
    template: &'s Template,
    placement: &'s Placement,
    asked_at: ClusterTime,
}

impl State {
    /// The image that the nodes with tasks of `revision` have to fetch before those stop.
    #[must_use]
    pub fn next_image(&self, service: &Service, revision: RevisionNumber) -> Option<NextImage> {
        let Successor { template, asked_at, .. } = self.successor(service, revision)?;
        Some(NextImage {
            asked_at,
            image: template.image.clone(),
            pinned: template.pinned.clone(),
            pull: template.pull,
        })
    }

    /// The template whose image the node of `task` may fetch: its own, or else that of its
    /// successor.
    #[must_use]
    pub fn template_to_fetch(&self, task: &Task, which: WhichImage) -> Option<Cow<'_, Template>> {
        let service = self.service(task.service)?;
        if which == WhichImage::Own {
            return service.template_of(task);
        }
        Some(Cow::Borrowed(self.successor(service, task.revision)?.template))
    }

    fn successor<'s>(
        &'s self,
        service: &'s Service,
        revision: RevisionNumber,
    ) -> Option<Successor<'s>> {
        let next = successor_in_rollout(service, revision)
            .or_else(|| self.successor_after_job(service))?;
        let old = service.revisions.get(&revision)?;

        // New constraints may exclude the old nodes, which must then get neither the image nor its
        // login.
        let stays = next.placement.constraints == old.placement.constraints;
        (stays && !old.template.has_image_of(next.template)).then_some(next)
    }

    /// A release stops a service for its job before the service has a rollout.
    fn successor_after_job(&self, service: &Service) -> Option<Successor<'_>> {
        let release = self.app(service.app.as_ref()?).ok()?.active_release()?;
        let (_, step) = release.step(&service.spec.name)?;

        let is_due = release.failure.is_none()
            && step.progress == Progress::Pending
            && release.steps.iter().any(|job| job.member.runs && step.stops_for(job));
        let ServiceSpec { template, placement, .. } = &step.member.spec;
        is_due.then_some(Successor { template, placement, asked_at: step.since })
    }
}

fn successor_in_rollout(service: &Service, revision: RevisionNumber) -> Option<Successor<'_>> {
    let rollout = service.rollout.as_ref()?;
    let is_due = rollout.phase == Phase::Updating && !rollout.has_placed_task;
    if !is_due || rollout.from != Some(revision) || !service.spec.stops_first() {
        return None;
    }

    let Revision { template, placement, .. } = &**service.revisions.get(&rollout.to)?;
    Some(Successor { template, placement, asked_at: rollout.attempt_at })
}
