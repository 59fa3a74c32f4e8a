//! Asks nodes whether they still have their copies. No container uses a snapshot, so Docker prunes
//! it as garbage.

use crate::relay::Relay;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::sleep;
use warren_core::command::Command;
use warren_core::objects::service::Actor;
use warren_core::objects::volume_copy::CopyChange;

/// The pause between two rounds.
const ROUND_PAUSE: Duration = Duration::from_secs(30);
/// The pause between two copies, so that thousands of them are no load.
const COPY_PAUSE: Duration = Duration::from_millis(250);

/// Runs for one term of leadership.
pub(super) async fn run(relay: Relay) {
    loop {
        sleep(ROUND_PAUSE).await;
        let state = Arc::clone(&relay.raft.state().borrow());

        // A user's path may only be on a disk that isn't mounted just now.
        let copies = state.copies().filter(|copy| copy.is_kept() && copy.path().is_none());
        let copies: Vec<_> = copies.filter(|copy| state.is_up(copy.node)).cloned().collect();
        drop(state);

        for copy in copies {
            sleep(COPY_PAUSE).await;
            let change = match relay.lacks_volume(copy.node, &copy.location).await {
                Ok(true) if copy.exists() => CopyChange::Vanish,
                Ok(false) if !copy.exists() => CopyChange::Reappear,
                Ok(_) | Err(_) => continue,
            };

            let volume = copy.location.volume;
            let command = Command::ChangeCopy { volume, id: copy.id, change, by: Actor::warren() };
            if let Err(error) = relay.raft.propose(vec![command]).await {
                tracing::warn!(%error, "cannot record whether a copy exists");
            }
        }
    }
}
