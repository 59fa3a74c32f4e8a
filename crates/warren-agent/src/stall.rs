//! Measures for how long this process didn't get to run, as when its machine is overloaded,
//! swapping or paused.

use std::pin::pin;
use std::time::Duration;
use tokio::time::{Instant, timeout};

/// How often to check. A stall is underestimated by at most this much.
const TICK: Duration = Duration::from_millis(50);

/// Awaits `work`. Also returns by how much this task's timers were late in the meantime, in total.
pub(crate) async fn measure<T>(work: impl Future<Output = T>) -> (T, Duration) {
    let mut work = pin!(work);
    let mut stalled = Duration::ZERO;

    loop {
        let before = Instant::now();
        let result = timeout(TICK, &mut work).await;
        stalled += before.elapsed().saturating_sub(TICK);

        if let Ok(output) = result {
            return (output, stalled);
        }
    }
}
