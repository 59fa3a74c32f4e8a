//! Has nodes fetch the image of a stop-first update while the old tasks still serve.

use crate::id::RevisionNumber;
use crate::objects::app::Progress;
use crate::objects::service::{Revision, Service};
use crate::objects::task::Task;
use crate::rollout::Phase;
use crate::spec::{Image, PinnedImage, Placement, PullPolicy, ServiceSpec, Template};
use crate::state::State;
use crate::time::ClusterTime;
use serde::{Deserialize, Serialize};
use std::borrow::Cow;

/// The image of the task that will replace a running one.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct NextImage {
    /// When the rollout's attempt began, or the release. Each one fetches the image again.
    pub asked_at: ClusterTime,
    /// Its name.
    pub image: Image,
    /// Its digest, if the leader has resolved it.
    pub pinned: Option<PinnedImage>,
    /// When to pull it.
    pub pull: PullPolicy,
}

/// The image that a node asks for on behalf of a task.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum WhichImage {
    /// The one that the task runs.
    Own,
    /// Its [`NextImage`].
    Next,
}

impl WhichImage {
    /// Decodes the flag of a node's request.
    #[must_use]
    pub const fn from_is_next(is_next: bool) -> Self {
        if is_next { Self::Next } else { Self::Own }
    }
}

/// How far a node is with a [`NextImage`].
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Prefetch {
    /// That of the request.
    pub asked_at: ClusterTime,
    /// The result so far.
    pub outcome: PrefetchOutcome,
    /// The progress or the error, as readable text.
    pub detail: String,
}

/// The result of a [`Prefetch`].
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum PrefetchOutcome {
    /// The node is still pulling, or will try again.
    Pending,
    /// It has the image.
    Fetched,
    /// It can't get the image.
    Failed,
}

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

    /// The template whose image the node of `task` may fetch: its own, or else that of its successor.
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

        // New constraints may exclude the old nodes, which must then get neither the image nor its login.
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
