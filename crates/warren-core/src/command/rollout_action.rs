//! What people decide about a rollout.

use crate::rollout::Promotion;
use crate::spec::RoleName;
use serde::{Deserialize, Serialize};

/// A person's decision about a rollout. Its reason is in their own words, and may be empty.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub enum RolloutAction {
    /// Pause the rollout. Its gates stay active.
    Pause {
        /// The reason.
        reason: String,
    },
    /// Continue, also after failures.
    Resume {
        /// The reason.
        reason: String,
    },
    /// Continue faster.
    Promote {
        /// How far.
        how: Promotion,
        /// The step that they want to end, as
        /// [`Rollout::step_number`](crate::rollout::Rollout::step_number) has it. If absent,
        /// whichever is current.
        step: Option<u32>,
        /// The reason.
        reason: String,
    },
    /// Try the same revision again.
    Retry {
        /// The reason.
        reason: String,
    },
    /// Approve the step that waits for approval.
    Approve {
        /// The roles of the person.
        roles: Vec<RoleName>,
        /// Their comment.
        comment: String,
        /// The step that they want to approve, 0 for the start. If another step is waiting by now,
        /// the approval has no effect. If absent, they approve whichever step is waiting.
        step: Option<u32>,
    },
}
