//! Idle timeout tracking for connections.

use std::cell::Cell;
use std::time::Duration;
use tokio::time::{Instant, sleep_until};

/// The time of the last activity on a connection.
pub(super) struct IdleTimer(Cell<Instant>);

impl IdleTimer {
    pub(super) fn new() -> Self {
        Self(Cell::new(Instant::now()))
    }

    /// Records activity.
    pub(super) fn reset(&self) {
        self.0.set(Instant::now());
    }

    /// The time of the last activity.
    pub(super) fn last(&self) -> Instant {
        self.0.get()
    }

    /// Completes after `limit` without activity. Recording activity only stores a timestamp, so
    /// it's nearly free.
    pub(super) async fn expired(&self, limit: Duration) {
        while self.0.get().elapsed() < limit {
            sleep_until(self.0.get() + limit).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::time::sleep;

    #[tokio::test(start_paused = true)]
    async fn the_timer_expires_after_the_last_activity() {
        let (timer, started) = (IdleTimer::new(), Instant::now());
        let activity = async {
            for _ in 0..5 {
                sleep(Duration::from_secs(50)).await;
                timer.reset();
            }
        };
        tokio::join!(activity, timer.expired(Duration::from_secs(60)));
        assert_eq!(started.elapsed().as_secs(), 5 * 50 + 60);
    }
}
