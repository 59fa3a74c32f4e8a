//! Maps Raft errors to API errors.

use super::read::STALE_HINT;
use warren_raft::{ProposeError, StorageFault};
use warren_wire::status::{ApiError, Code};

/// Converts the error of a proposal. The result says whether the change may have been made.
pub(crate) fn propose_error(error: ProposeError) -> ApiError {
    let message = error.to_string();
    match error {
        ProposeError::NotLeader { leader: Some(leader) } if !leader.address.is_empty() => {
            let hint = format!("nothing was changed: ask {}", leader.address);
            ApiError::unavailable(message).hint(hint)
        }
        ProposeError::NotLeader { .. }
        | ProposeError::Stopped
        | ProposeError::Storage(StorageFault::DiskFull { .. }) => ApiError::unavailable(message),
        ProposeError::Overloaded | ProposeError::TooLarge { .. } => {
            ApiError::new(Code::ResourceExhausted, message)
        }
        ProposeError::Timeout => ApiError::new(Code::DeadlineExceeded, message),
        ProposeError::CutOff
        | ProposeError::Storage(
            StorageFault::NoLog { .. }
            | StorageFault::Damaged { .. }
            | StorageFault::TooNew { .. }
            | StorageFault::OtherBuild { .. }
            | StorageFault::Io { .. },
        ) => ApiError::unsure(message),
    }
}

/// Converts the error of a barrier. Nothing was proposed yet, so nothing was changed.
pub(super) fn barrier_error(error: ProposeError) -> ApiError {
    match error {
        ProposeError::Timeout => {
            ApiError::unavailable("no majority of the managers responded in time")
        }
        ProposeError::CutOff | ProposeError::Storage(_) => ApiError::unavailable(error.to_string()),
        other => propose_error(other),
    }
}

/// Says which managers are `missing`, for a call that failed because there is no leader.
pub(crate) fn leaderless(missing: &[String], failed: &ApiError) -> ApiError {
    let verb = if missing.len() == 1 { "does" } else { "do" };
    let message =
        format!("there is no leader at the moment: {} {verb} not respond", missing.join(", "));
    let start = "start Warren there, with `systemctl start warren` or `warren up`";
    let hint = match failed.hint.as_deref() {
        Some(STALE_HINT) => format!("{start}. Until then, {STALE_HINT}"),
        Some(_) | None => format!("nothing was changed: {start}"),
    };
    ApiError::unavailable(message).hint(hint)
}

/// The error that ends a stream on shutdown. This manager can't tell what a command in a task has
/// done by then.
pub(super) fn stopping() -> ApiError {
    ApiError::new(Code::Unavailable, "this manager is stopping")
}

/// The error that ends a stream when this manager loses leadership and stops getting updates.
pub(super) fn leadership_lost() -> ApiError {
    ApiError::new(Code::Unavailable, "this manager is no longer the leader: try again")
}
