//! Runs the transfers that [`warren_core::leader::transfers`] chooses.

mod progress;
mod runner;

pub(crate) use progress::Progress;

use self::runner::Runner;
use crate::relay::Relay;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;
use tokio::task::JoinSet;
use tokio::time::sleep;
use warren_core::leader::transfers;

/// The minimum time between two rounds, so that neither a busy log nor a failing one makes this
/// loop spin.
const ROUND_MIN: Duration = Duration::from_millis(100);
/// The maximum time between two rounds.
const ROUND_MAX: Duration = Duration::from_secs(5);

/// Runs for one term of leadership. It only returns after a panic, which makes the leader restart
/// its loops.
pub(super) async fn run(relay: Relay, progress: Progress) {
    let mut states = relay.raft.state();
    let mut runners = JoinSet::new();
    let mut running = BTreeSet::new();

    loop {
        let state = Arc::clone(&states.borrow_and_update());
        for transfer in transfers::due(&state, &running) {
            running.insert(transfer.id);
            let runner = Runner {
                relay: relay.clone(),
                transfer: Arc::clone(transfer),
                copied_bytes: progress.track(transfer.id),
            };
            runners.spawn(runner.run());
        }

        let failures = transfers::fail_orphans(&state, &running);
        drop(state);
        if !failures.is_empty()
            && let Err(error) = relay.raft.propose(failures).await
        {
            tracing::warn!(%error, "cannot end an interrupted transfer");
        }

        sleep(ROUND_MIN).await;
        tokio::select! {
            Some(ended) = runners.join_next() => {
                let Ok(id) = ended else { return };
                running.remove(&id);
            }
            _ = states.changed() => {}
            () = sleep(ROUND_MAX) => {}
        }
    }
}
