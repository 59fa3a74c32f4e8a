//! The data directory's permissions. Only Warren's user may read it; files needed by tasks that run
//! as other users live in a sibling directory.

use crate::error::{Error, Kind, Result};
use std::io;
use std::path::Path;
use warren_drivers::private;

/// The directory that a new file system contains.
const LOST_AND_FOUND: &str = "lost+found";

/// Strips other users' permissions from the data directory at `path`, even if someone added them.
/// If other software shares the directory, the mode of the directory itself is left alone.
///
/// # Errors
/// Something in it belongs to another user.
pub(crate) fn restrict(path: &Path) -> Result {
    restrict_all(path).map_err(|error| {
        let why =
            format!("cannot remove permissions of other users from {}: {error}", path.display());
        Error::new(Kind::Failed, why)
            .hint("with chown, give all files in it to the user that runs Warren")
    })
}

fn restrict_all(path: &Path) -> io::Result<()> {
    let mut files = Vec::new();
    let mut is_shared = false;
    for entry in std::fs::read_dir(path)? {
        let entry = entry?;
        let name = entry.file_name();
        match name.to_str().unwrap_or_default() {
            LOST_AND_FOUND => {}
            // Don't recurse here: containers read these files, with the modes that their services
            // ask for.
            "agent" => {
                private::directory(&entry.path(), private::OWN)?;
                private::restrict_to_owner(&entry.path().join("cache"))?;
            }
            own if own == "pki" || own == "proxy" || own.starts_with("raft") => {
                private::restrict_to_owner(&entry.path())?;
            }
            // An unknown subdirectory means that other software shares the data directory.
            _ if entry.file_type()?.is_dir() => is_shared = true,
            _ => files.push(entry.path()),
        }
    }

    if is_shared {
        return Ok(());
    }
    for file in files {
        private::restrict_to_owner(&file)?;
    }
    private::directory(path, private::OWN)
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::os::unix::fs::PermissionsExt;

    #[test]
    fn shared_directory_keeps_its_mode() {
        let base = tempfile::tempdir().unwrap();
        let mode = |name: &str| {
            let found = std::fs::metadata(base.path().join(name)).unwrap();
            found.permissions().mode() & 0o777
        };
        for name in ["raft", "theirs"] {
            private::directory(&base.path().join(name), 0o755).unwrap();
        }
        private::directory(base.path(), 0o755).unwrap();
        restrict(base.path()).unwrap();
        assert_eq!([mode(""), mode("raft"), mode("theirs")], [0o755, 0o700, 0o755]);
        std::fs::remove_dir(base.path().join("theirs")).unwrap();
        restrict(base.path()).unwrap();
        assert_eq!(mode(""), 0o700);
    }
}
