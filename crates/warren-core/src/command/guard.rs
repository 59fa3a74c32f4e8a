//! Optimistic concurrency control for the transitions of rollouts and releases.

use crate::split_mix::mix;
use crate::time::ClusterTime;
use serde::{Deserialize, Serialize};
use std::iter::successors;

/// A compare-and-swap on the `seq` of a rollout or a release.
///
/// A plan may hold several transitions, each of which is only valid after the one before it. If
/// they simply counted up, a user's rollback could take the place of the first, and the second
/// would still apply. So each one leaves a number that only its own plan knows.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Guard {
    /// The transition is refused unless `seq` has this value.
    pub expected: u64,
    /// The value of `seq` afterwards. It's below 2⁶³, which leaves room for other changes to
    /// increment it.
    pub next: u64,
}

impl Guard {
    /// The guard of one transition.
    #[must_use]
    pub fn new(expected: u64, planned_at: ClusterTime) -> Self {
        let next = mix(expected ^ mix(planned_at.as_ms())) >> 1;
        Self { expected, next }
    }

    /// The guards of a plan's transitions, in order.
    pub(crate) fn chain(expected: u64, planned_at: ClusterTime) -> impl Iterator<Item = Self> {
        let first = Self::new(expected, planned_at);
        successors(Some(first), move |previous| Some(Self::new(previous.next, planned_at)))
    }
}
