//! Tells openraft when to send heartbeats.
//!
//! Its own timer is off, because its heartbeat interval is also the timeout of a heartbeat. With an
//! interval short enough for three heartbeats per lease, a follower that takes longer than that to
//! respond would never renew it.

use crate::shared::Shared;
use crate::types::Fatal;
use std::convert::Infallible;
use tokio::time::{MissedTickBehavior, interval};

/// Runs until it's dropped, or until consensus stops.
pub(crate) async fn run(shared: &Shared) -> Result<Infallible, Fatal> {
    let mut beat = interval(shared.timers.heartbeat);
    beat.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        beat.tick().await;
        if shared.core.is_leader() {
            shared.core.trigger().heartbeat().await?;
        }
    }
}
