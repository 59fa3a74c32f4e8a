//! The reaction to a failure, which rollouts and metrics share.

use crate::variants::unknown_variant;
use strum::{Display, EnumIter, EnumString, VariantNames};

/// What happens after a rollout failed.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[derive(Display, EnumIter, EnumString, VariantNames)]
#[strum(serialize_all = "kebab-case", parse_err_ty = String, parse_err_fn = unknown_variant::<Self>)]
pub enum FailureAction {
    /// Roll back to the stable revision. The default.
    Rollback,
    /// Pause and wait for a user.
    Pause,
    /// Continue despite the failure.
    Continue,
}
