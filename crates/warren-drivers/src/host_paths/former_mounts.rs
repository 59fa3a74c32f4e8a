//! Remembers where containers could write. Removing a compromised one doesn't remove the symlinks
//! that it has planted.

use std::io::{self, Write as _};
use std::path::{Path, PathBuf};
use std::sync::{Mutex, PoisonError};

/// How many mounts are remembered. The oldest are dropped first.
const MOUNTS_MAX: usize = 4096;

static EXCLUSIVE: Mutex<()> = Mutex::new(());

/// Adds `current` to the mounts that are stored in `file`, and returns all of them.
pub(crate) fn remember_mounts(file: &Path, current: &[PathBuf]) -> io::Result<Vec<PathBuf>> {
    let _guard = EXCLUSIVE.lock().unwrap_or_else(PoisonError::into_inner);
    let mut mounts: Vec<PathBuf> = match std::fs::read(file) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Vec::new(),
        stored => serde_json::from_slice(&stored?)?,
    };

    let stored_count = mounts.len();
    for mount in current {
        if !mounts.contains(mount) {
            mounts.push(mount.clone());
        }
    }

    if mounts.len() > stored_count {
        mounts.drain(..mounts.len().saturating_sub(MOUNTS_MAX));
        // A full disk must not stop the backups. The next call tries again.
        if let Err(error) = store(file, &mounts) {
            tracing::warn!(%error, "cannot record the directories that containers write to");
        }
    }
    Ok(mounts)
}

fn store(file: &Path, mounts: &[PathBuf]) -> io::Result<()> {
    let temporary = file.with_extension("new");
    let mut new = std::fs::File::create(&temporary)?;
    new.write_all(&serde_json::to_vec(mounts)?)?;
    new.sync_all()?;
    std::fs::rename(temporary, file)
}
