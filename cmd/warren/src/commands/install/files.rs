//! The files of an installation, each of which is written atomically.

use crate::error::{Error, Exit, Result};
use std::fs::{self, DirBuilder};
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use warren_drivers::private;

/// The paths of an installed Warren below the root of a file system.
#[derive(Clone, Debug)]
pub struct InstallPaths {
    root: PathBuf,
}

/// Where `warren install` puts the binary. A distribution package puts it elsewhere.
const BINARY: &str = "/usr/local/bin/warren";
/// Where a package puts the binary.
const PACKAGED: &str = "/usr/bin/warren";
const MANUAL: &str = "/usr/local/share/man/man1";
const UNIT: &str = "/etc/systemd/system/warren.service";
const PACKAGED_UNIT: &str = "/lib/systemd/system/warren.service";

impl InstallPaths {
    /// The paths below `root`. It is `/`, unless you are building a system image.
    pub fn below(root: &Path) -> Self {
        Self { root: root.to_owned() }
    }

    /// Whether this is the running system.
    pub fn is_running_system(&self) -> bool {
        self.root == Path::new("/")
    }

    /// The binary.
    pub fn binary(&self) -> PathBuf {
        self.at(BINARY)
    }

    /// The systemd unit.
    pub fn unit(&self) -> PathBuf {
        self.at(UNIT)
    }

    /// The man page in the file `name`.
    pub fn manual(&self, name: &str) -> PathBuf {
        self.at(MANUAL).join(name)
    }

    /// The configuration file.
    pub fn config(&self) -> PathBuf {
        self.at(crate::config_file::CONFIG_FILE)
    }

    /// Whether a distribution package installed Warren. This command does not change the files of a
    /// package.
    pub fn is_packaged(&self) -> bool {
        self.at(PACKAGED).exists() && self.at(PACKAGED_UNIT).exists()
    }

    /// A path of the system, moved below the root.
    pub fn at(&self, path: &str) -> PathBuf {
        self.root.join(path.trim_start_matches('/'))
    }
}

fn unit(binary: &str) -> String {
    include_str!("warren.service").replace("@BINARY@", binary)
}

/// The systemd unit that `warren install` writes.
pub fn own_unit() -> String {
    unit(BINARY)
}

/// The systemd unit of a package.
pub fn packaged_unit() -> String {
    unit(PACKAGED)
}

/// Writes a file atomically and durably: readers see the old content or the new one. Returns
/// whether anything changed.
///
/// # Errors
/// The file system returns an error.
pub fn put(path: &Path, content: &[u8], mode: u32) -> Result<bool> {
    if fs::read(path).is_ok_and(|old| old == content) {
        return Ok(false);
    }
    let failed = |error: std::io::Error| cannot("write", path, &error);
    let directory = path.parent().unwrap_or(path);
    DirBuilder::new().recursive(true).mode(0o755).create(directory).map_err(failed)?;
    private::replace(path, content, mode).map_err(failed)?;
    Ok(true)
}

/// Deletes a file, or a directory with all its content. Returns whether it existed.
///
/// # Errors
/// The file system returns an error.
pub fn remove(path: &Path) -> Result<bool> {
    let removed = match fs::symlink_metadata(path) {
        Ok(found) if found.is_dir() => fs::remove_dir_all(path),
        Ok(_) => fs::remove_file(path),
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => return Ok(false),
        Err(error) => Err(error),
    };
    removed.map_err(|error| cannot("remove", path, &error))?;
    Ok(true)
}

/// Turns an error of the file system into a message.
pub fn cannot(what: &str, path: &Path, error: &std::io::Error) -> Error {
    let failure = Error::new(Exit::Failed, format!("cannot {what} {}: {error}", path.display()));
    match error.kind() {
        std::io::ErrorKind::PermissionDenied => failure.hint("run it as root: sudo warren …"),
        _ => failure,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::os::unix::fs::PermissionsExt;

    #[test]
    fn a_file_is_written_once_with_its_mode() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("etc/warren.toml");
        assert!(put(&path, b"a = 1\n", 0o600).unwrap());
        assert!(!put(&path, b"a = 1\n", 0o600).unwrap());
        assert_eq!(fs::metadata(&path).unwrap().permissions().mode() & 0o777, 0o600);
        assert!(put(&path, b"a = 2\n", 0o600).unwrap());
        assert_eq!(fs::read(&path).unwrap(), b"a = 2\n");
        assert_eq!(fs::read_dir(path.parent().unwrap()).unwrap().count(), 1);
        assert!(remove(&path).unwrap() && !remove(&path).unwrap());
    }

    #[test]
    fn units_name_the_binary() {
        for (unit, program) in [(own_unit(), BINARY), (packaged_unit(), PACKAGED)] {
            assert!(unit.contains(&format!("ExecStart={program} up\n")));
            assert!(!unit.contains('@'), "{unit}");
        }
    }
}
