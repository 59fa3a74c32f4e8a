//! Creates files and directories with exact permissions, regardless of the umask and of earlier
//! permissions.

use std::fs::{File, OpenOptions, Permissions};
use std::io::{self, Write};
use std::os::unix::fs::{OpenOptionsExt, PermissionsExt};
use std::path::Path;

/// The mode for a directory that only its owner can access.
pub const OWN: u32 = 0o700;

/// Creates a directory at `path` if it's missing, and gives it exactly this mode.
///
/// # Errors
/// The directory can't be created, or belongs to another user.
pub fn directory(path: &Path, mode: u32) -> io::Result<()> {
    match std::fs::create_dir(path) {
        Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {}
        made => made?,
    }
    set_mode(path, mode)
}

/// Replaces the file at `path` atomically and durably, and gives it exactly this mode. After a
/// crash, it has the old or the new content. Only one process at a time may replace a file.
///
/// # Errors
/// The file cannot be written. The old one still exists.
pub fn replace(path: &Path, content: &[u8], mode: u32) -> io::Result<()> {
    let mut temporary = path.as_os_str().to_owned();
    temporary.push(".new");
    let temporary = Path::new(&temporary);
    // Remove any temporary file left by an interrupted attempt, since it may have different
    // permissions.
    let _ = std::fs::remove_file(temporary);

    let write = || -> io::Result<()> {
        let mut file =
            OpenOptions::new().write(true).create_new(true).mode(0o600).open(temporary)?;
        file.set_permissions(Permissions::from_mode(mode))?;
        file.write_all(content)?;
        file.sync_all()?;
        std::fs::rename(temporary, path)?;

        // The rename is only durable once its directory is synced.
        let dir = path.parent().filter(|dir| !dir.as_os_str().is_empty());
        File::open(dir.unwrap_or_else(|| Path::new(".")))?.sync_all()
    };

    let result = write();
    if result.is_err() {
        let _ = std::fs::remove_file(temporary);
    }
    result
}

/// Recursively removes group and other permissions from `path`. Symlinks aren't followed.
///
/// # Errors
/// Something can't be read or changed. A file that disappears concurrently isn't an error.
pub fn restrict_to_owner(path: &Path) -> io::Result<()> {
    let metadata = match std::fs::symlink_metadata(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
        metadata => metadata?,
    };
    if metadata.is_symlink() {
        return Ok(());
    }

    let mode = metadata.permissions().mode() & 0o7777;
    set_mode(path, mode & OWN)?;
    if metadata.is_dir() {
        for entry in std::fs::read_dir(path)? {
            restrict_to_owner(&entry?.path())?;
        }
    }
    Ok(())
}

/// Changes a mode only if it differs, so that a process that may not change it can still use a
/// directory that's already right.
fn set_mode(path: &Path, mode: u32) -> io::Result<()> {
    let changed = match std::fs::metadata(path) {
        Ok(found) if found.permissions().mode() & 0o7777 == mode => Ok(()),
        Ok(_) => std::fs::set_permissions(path, Permissions::from_mode(mode)),
        Err(error) => Err(error),
    };
    match changed {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        changed => changed,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn mode(path: &Path) -> u32 {
        std::fs::metadata(path).unwrap().permissions().mode() & 0o777
    }

    #[test]
    fn close_removes_others_permissions_and_skips_symlinks() {
        let base = tempfile::tempdir().unwrap();
        let [inside, elsewhere] = ["inside", "elsewhere"].map(|name| base.path().join(name));
        directory(&inside, 0o755).unwrap();
        std::fs::write(inside.join("log"), "secret").unwrap();
        std::fs::write(&elsewhere, "public").unwrap();
        std::os::unix::fs::symlink(&elsewhere, inside.join("link")).unwrap();
        for path in [inside.join("log"), elsewhere.clone()] {
            std::fs::set_permissions(path, Permissions::from_mode(0o644)).unwrap();
        }
        restrict_to_owner(&inside).unwrap();
        assert_eq!((mode(&inside), mode(&inside.join("log"))), (0o700, 0o600));
        assert_eq!(mode(&elsewhere), 0o644);
        directory(&inside, 0o711).unwrap();
        assert_eq!(mode(&inside), 0o711);
        restrict_to_owner(&base.path().join("nothing")).unwrap();
    }

    #[test]
    fn replace_is_atomic() {
        let base = tempfile::tempdir().unwrap();
        let path = base.path().join("key");
        std::fs::write(&path, "old").unwrap();
        // Leftovers from an interrupted attempt don't matter, whatever their mode.
        std::fs::write(base.path().join("key.new"), "half of a longer draft").unwrap();
        replace(&path, b"new", 0o600).unwrap();
        assert_eq!((std::fs::read(&path).unwrap(), mode(&path)), (b"new".to_vec(), 0o600));
        std::fs::create_dir(base.path().join("key.new")).unwrap();
        replace(&path, b"newer", 0o644).unwrap_err();
        assert_eq!((std::fs::read(&path).unwrap(), mode(&path)), (b"new".to_vec(), 0o600));
    }
}
