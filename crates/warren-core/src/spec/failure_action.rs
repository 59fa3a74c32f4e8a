//! The reaction to a failure, which rollouts and metrics share.

use crate::words::words;

words! {
    /// What happens after a rollout failed.
    #[derive(Clone, Copy, PartialEq, Eq, Debug)]
    pub enum FailureAction {
        /// Roll back to the stable revision. The default.
        Rollback = "rollback",
        /// Pause and wait for a user.
        Pause = "pause",
        /// Continue despite the failure.
        Continue = "continue",
    }
}
