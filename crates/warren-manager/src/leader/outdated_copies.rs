//! Tells nodes which of their copies a restore or a move has replaced. If the cluster is later
//! restored from a state in which those were current, its tasks then wait instead of serving stale
//! data.

use crate::relay::Relay;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::sleep;
use warren_core::objects::volume_copy::CopyCause;

/// How often the state is checked.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// Runs for one term of leadership. Each leader marks all copies once.
pub(super) async fn run(relay: Relay) {
    let mut marked = BTreeSet::new();
    loop {
        sleep(POLL_INTERVAL).await;
        let state = Arc::clone(&relay.raft.state().borrow());
        let marked_before = std::mem::take(&mut marked);
        let mut silent_nodes = BTreeSet::new();

        let copies: Vec<_> =
            state.copies().filter(|copy| copy.is_kept() && state.is_up(copy.node)).collect();
        for copy in copies {
            // A user may adopt a forgotten copy again.
            if !matches!(copy.cause, CopyCause::Replaced | CopyCause::Moved)
                || silent_nodes.contains(&copy.node)
            {
                continue;
            }

            let key = (copy.location.volume.clone(), copy.id);
            if marked_before.contains(&key)
                || relay.mark_outdated(copy.node, &copy.location).await.is_ok()
            {
                marked.insert(key);
            } else {
                silent_nodes.insert(copy.node);
            }
        }
    }
}
