//! Waits for a named condition with a deadline. Tests must not wait in any other way.

use std::time::{Duration, Instant};

use anyhow::bail;

/// The pause between two polls grows from the first to the second with the time waited so far. Many
/// polls start a CLI process, and at the shortest pause a few waiting tests would saturate a core.
const PAUSE_MIN: Duration = Duration::from_millis(50);
const PAUSE_MAX: Duration = Duration::from_millis(500);

/// Polls `look` until it returns a value. After `deadline`, fails with the condition's name and the
/// last error.
///
/// # Errors
/// The deadline has passed.
pub async fn until<T, L>(what: &str, deadline: Duration, mut look: L) -> anyhow::Result<T>
where
    L: AsyncFnMut() -> anyhow::Result<T>,
{
    let start = Instant::now();
    loop {
        match look().await {
            Ok(value) => return Ok(value),
            Err(why) if start.elapsed() > deadline => {
                bail!("{what}: not within {deadline:?}; last seen: {why:#}")
            }
            Err(_) => tokio::time::sleep((start.elapsed() / 4).clamp(PAUSE_MIN, PAUSE_MAX)).await,
        }
    }
}
