//! Writes the client's files that hold secrets.

use std::fs::File;
use std::io::{self, Write as _};
use std::path::Path;

/// Replaces a file atomically and durably with one that only the user can read.
///
/// # Errors
/// The directory doesn't exist, or can't be written.
pub fn replace(path: &Path, content: &[u8]) -> io::Result<()> {
    let directory = path.parent().filter(|directory| !directory.as_os_str().is_empty());
    let directory = directory.unwrap_or_else(|| Path::new("."));

    // A temporary file has the mode 0600.
    let mut file = tempfile::NamedTempFile::new_in(directory)?;
    file.write_all(content)?;
    file.as_file().sync_all()?;
    file.persist(path)?;

    // The rename is only durable once its directory is synced.
    File::open(directory)?.sync_all()
}
