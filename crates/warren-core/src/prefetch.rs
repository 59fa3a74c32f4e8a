//! Has nodes fetch the image of a stop-first update while the old tasks still serve.

use crate::id::RevisionNumber;
use crate::objects::service::Service;
use crate::objects::task::Task;
use crate::rollout::Phase;
use crate::spec::{Image, PinnedImage, PullPolicy, Template};
use crate::time::ClusterTime;
use serde::{Deserialize, Serialize};
use std::borrow::Cow;

/// The image of the task that will replace a running one.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct NextImage {
    /// When the rollout's attempt began. Each one fetches the image again.
    pub asked_at: ClusterTime,
    /// Its name.
    pub image: Image,
    /// Its digest, if the leader has resolved it.
    pub pinned: Option<PinnedImage>,
    /// When to pull it.
    pub pull: PullPolicy,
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

impl Service {
    /// The image that the nodes with tasks of `revision` have to fetch before those stop.
    #[must_use]
    pub fn next_image(&self, revision: RevisionNumber) -> Option<NextImage> {
        let rollout = self.rollout.as_ref()?;
        let is_due = rollout.phase == Phase::Updating && !rollout.has_placed_task;
        if !is_due || rollout.from != Some(revision) || !self.spec.stops_first() {
            return None;
        }

        let old = &self.revisions.get(&revision)?.template;
        let new = &self.revisions.get(&rollout.to)?.template;
        (!old.has_image_of(new)).then(|| NextImage {
            asked_at: rollout.attempt_at,
            image: new.image.clone(),
            pinned: new.pinned.clone(),
            pull: new.pull,
        })
    }

    /// The template whose image the node of `task` may fetch: its own, or else that of its successor.
    #[must_use]
    pub fn template_to_fetch(&self, task: &Task, is_next: bool) -> Option<Cow<'_, Template>> {
        if !is_next {
            return self.template_of(task);
        }
        self.next_image(task.revision)?;
        Some(Cow::Borrowed(&self.revisions.get(&self.rollout.as_ref()?.to)?.template))
    }
}
