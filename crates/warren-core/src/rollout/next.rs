//! What a rollout does next.

use super::{RolloutWait, Transition};
use crate::time::ClusterTime;

/// The next transitions of a rollout, or what it waits for.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Next {
    /// The transitions to propose, in this order. While there are any, tasks are left alone.
    pub transitions: Vec<Transition>,
    /// What the rollout waits for.
    pub waits: Vec<RolloutWait>,
    /// When to plan again at the latest, even if nothing changes before.
    pub wake_at: Option<ClusterTime>,
}

impl Next {
    pub(crate) fn one(to: Transition) -> Self {
        Self { transitions: vec![to], ..Self::default() }
    }

    pub(crate) fn wait(mut self, wait: RolloutWait) -> Self {
        if let Some(until) = wait.until() {
            self.wake(Some(until));
        }
        self.waits.push(wait);
        self
    }

    /// Plans again at `at`, or earlier.
    fn wake(&mut self, at: Option<ClusterTime>) {
        self.wake_at = match (self.wake_at, at) {
            (Some(one), Some(other)) => Some(one.min(other)),
            (one, other) => one.or(other),
        };
    }

    pub(super) fn waking(mut self, at: Option<ClusterTime>) -> Self {
        self.wake(at);
        self
    }
}
