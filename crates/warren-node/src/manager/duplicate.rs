//! Fences a manager that another has identified as a duplicate: its data directory is also in use
//! elsewhere, or is older than what this manager once had. The duplicate stops immediately, since
//! it would vote twice, and won't start again from that data directory.

use crate::error::{Error, Kind, Result};
use crate::storage::data_dir::DataDir;
use serde::{Deserialize, Serialize};
use std::sync::Arc;
use tokio_util::sync::CancellationToken;
use warren_raft::{DuplicateNode, Raft};

/// The file that marks a data directory as a copy.
const FILE: &str = "copied.json";

/// What an operator can do about it.
pub(crate) const HINT: &str = "a manager runs on one data directory and never on a copy of it. If the original runs, delete \
    this copy. If it is gone, replace this manager: run `warren node demote NAME` and `warren node rm NAME --force` on \
    another one, then start Warren here with a new data directory and a token of `warren cluster token manager`";

/// The contents of the file.
#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct Copied {
    why: String,
}

/// Refuses a data directory that was found to be a copy.
///
/// # Errors
/// The data directory is a copy.
pub(crate) fn check(dir: &DataDir) -> Result {
    match dir.read_json::<Copied>(FILE)? {
        None => Ok(()),
        Some(Copied { why }) => {
            let path = dir.path().display();
            Err(Error::new(Kind::Failed, format!("{path} is not started again: {why}")).hint(HINT))
        }
    }
}

/// Removes the marker. The cluster is restarting from this data directory, so it no longer matters
/// whether it's a copy.
pub(crate) fn forget(dir: &DataDir) {
    let path = dir.path().join(FILE);
    if let Err(error) = std::fs::remove_file(&path)
        && error.kind() != std::io::ErrorKind::NotFound
    {
        tracing::warn!(path = %path.display(), %error, "cannot delete a file");
    }
}

/// Waits until another manager says that this one must stop.
///
/// # Errors
/// Another manager said so. The error has the reason.
pub(crate) async fn watch(
    raft: Raft,
    dir: Arc<DataDir>,
    stop: CancellationToken,
) -> Result<(), DuplicateNode> {
    let mut duplicates = raft.duplicate();
    let duplicate = tokio::select! {
        () = stop.cancelled() => return Ok(()),
        one = duplicates.wait_for(Option::is_some) => match one.ok().and_then(|one| one.clone()) {
            Some(duplicate) => duplicate,
            None => return Ok(()),
        },
    };
    if let Err(failure) = dir.write_json(FILE, &Copied { why: duplicate.to_string() }) {
        tracing::warn!(why = %failure, "cannot mark the data directory as a copy");
    }
    Err(duplicate)
}
