//! How the state of backups is shown.

use crate::format::duration;
use std::time::{Duration, UNIX_EPOCH};
use warren_wire::v1;

/// The age of the latest backup, or `none`.
#[must_use]
pub fn last(status: &v1::BackupStatus) -> String {
    status.last_unix_ms.map_or_else(|| "none".to_owned(), |taken| format!("{} ago", age(taken)))
}

/// How long ago a copy was taken, in whole seconds.
#[must_use]
pub fn age(taken_unix_ms: u64) -> String {
    let age = (UNIX_EPOCH + Duration::from_millis(taken_unix_ms)).elapsed().unwrap_or_default();
    duration(Duration::from_secs(age.as_secs()))
}
