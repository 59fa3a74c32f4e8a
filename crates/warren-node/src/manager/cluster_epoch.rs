//! Fences a manager that was left behind when the cluster was restored or recovered without it into
//! a newer epoch. The manager stops immediately to avoid split brain, and won't start again from
//! that data directory.

use crate::error::{Error, Kind, Result};
use crate::storage::data_dir::DataDir;
use serde::{Deserialize, Serialize};
use std::sync::Arc;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;
use warren_raft::Raft;

/// The file that marks the data directory of such a manager.
const FILE: &str = "left-behind.json";

/// What an operator can do about it.
pub(crate) const HINT: &str = "its tasks still run here, and the cluster starts them again on other nodes: stop them by hand. Then \
    rename the data directory, and join this machine again with a token of `warren cluster token`";

/// The contents of the file.
#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct LeftBehind {
    own: u32,
    newer: u32,
}

/// The cluster has moved on without this manager.
#[derive(Debug, thiserror::Error)]
#[error(
    "the cluster was restored or recovered without this manager: it is in epoch {newer}, this manager in epoch {own}"
)]
pub(crate) struct StaleEpoch {
    own: u32,
    newer: u32,
}

/// Refuses a data directory whose manager was left behind.
///
/// # Errors
/// The manager was left behind.
pub(crate) fn check(dir: &DataDir) -> Result {
    match dir.read_json::<LeftBehind>(FILE)? {
        None => Ok(()),
        Some(LeftBehind { own, newer }) => {
            Err(Error::new(Kind::Failed, StaleEpoch { own, newer }).hint(HINT))
        }
    }
}

/// Waits until another manager is in a newer epoch than this one. `epochs` has the epochs of other
/// managers.
///
/// # Errors
/// Another manager is in a newer epoch.
pub(crate) async fn watch(
    raft: Raft,
    dir: Arc<DataDir>,
    mut epochs: watch::Receiver<u32>,
    stop: CancellationToken,
) -> Result<(), StaleEpoch> {
    let own = || raft.state().borrow().cluster().map_or(0, |cluster| cluster.epoch);
    let newer = tokio::select! {
        () = stop.cancelled() => return Ok(()),
        newer = epochs.wait_for(|epoch| own() > 0 && *epoch > own()) => match newer {
            Ok(newer) => *newer,
            Err(_) => return Ok(()),
        },
    };

    let own = own();
    if let Err(failure) = dir.write_json(FILE, &LeftBehind { own, newer }) {
        tracing::warn!(why = %failure, "cannot mark the data directory as left behind");
    }
    Err(StaleEpoch { own, newer })
}
