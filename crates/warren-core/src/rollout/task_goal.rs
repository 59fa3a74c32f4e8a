//! The tasks that a rollout needs.

use crate::id::RevisionNumber;

/// The tasks that a rollout needs in its current phase.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum TaskGoal {
    /// Keep all tasks as they are, and start none.
    Nothing,
    /// One revision in every slot. Tasks of other revisions are replaced within the limits.
    Only {
        /// The revision.
        revision: RevisionNumber,
        /// Whether to replace all tasks at once, as far as the limits on their number allow.
        fast: bool,
    },
    /// One revision in every slot. Its first task starts after the last task of every other
    /// revision has exited.
    Recreate {
        /// The revision.
        revision: RevisionNumber,
    },
    /// The new revision stays as it is. The old one fills all remaining slots, and tasks of earlier
    /// rollouts stop.
    Settle {
        /// The revision that fills the slots.
        from: RevisionNumber,
        /// The revision whose tasks stay as they are.
        to: RevisionNumber,
    },
    /// The new revision keeps the slots that it has taken over, and gets no more. The old one fills
    /// the others.
    Paused {
        /// The old revision.
        from: RevisionNumber,
        /// The new revision.
        to: RevisionNumber,
    },
    /// Two revisions side by side.
    Beside {
        /// The revision that keeps its full size.
        from: RevisionNumber,
        /// The revision that grows or shrinks.
        to: RevisionNumber,
        /// The wanted number of its tasks. If absent, the existing tasks stay.
        count: Option<u32>,
    },
}
