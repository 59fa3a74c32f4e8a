//! How the state of backups is shown.

use crate::format::duration;
use std::time::{Duration, UNIX_EPOCH};
use warren_wire::v1;

/// How far the leader's clock may be ahead of this machine's.
const CLOCK_SKEW_MAX: Duration = Duration::from_hours(1);

/// The age of the latest backup, or `none`.
#[must_use]
pub fn last(status: &v1::BackupStatus) -> String {
    status.last_unix_ms.map_or_else(|| "none".to_owned(), |taken| format!("{} ago", age(taken)))
}

/// How long ago a copy was taken, in whole seconds, unless a wrong clock has dated it.
#[must_use]
pub fn age(taken_unix_ms: u64) -> String {
    let age = match (UNIX_EPOCH + Duration::from_millis(taken_unix_ms)).elapsed() {
        Ok(age) if taken_unix_ms > 0 => age,
        Err(ahead) if ahead.duration() <= CLOCK_SKEW_MAX => Duration::ZERO,
        Ok(_) | Err(_) => return "an unknown time".to_owned(),
    };
    duration(Duration::from_secs(age.as_secs()))
}
