//! Packs a directory into a `.tar.gz` archive, and unpacks one for a task. The client does the
//! first, on any system, and a node the second.
//!
//! # What this crate must not know
//! Containers, the cluster, and anything that only Linux has.

use flate2::Compression;
use flate2::read::GzDecoder;
use flate2::write::GzEncoder;
use std::fs::{self, Permissions};
use std::io::{self, Read as _};
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Component, Path, PathBuf};
use tar::{Archive, Builder, EntryType, HeaderMode};

/// The maximum size of an unpacked archive. It may end up in memory, on the tmpfs for secrets.
const BYTES_MAX: u64 = 32 << 20;
/// Each file takes a page of the tmpfs, however small it is.
const ENTRY_BYTES: u64 = 4096;

/// Packs `files`, which are relative to `directory`, and empty `directories`. The same content
/// gives the same bytes, whatever its timestamps and owners.
///
/// # Errors
/// A file can't be read, is a link that leaves the directory, or they're too large.
pub fn pack(directory: &Path, files: &[PathBuf], directories: &[PathBuf]) -> io::Result<Vec<u8>> {
    let mut archive = Builder::new(GzEncoder::new(Vec::new(), Compression::best()));
    archive.mode(HeaderMode::Deterministic);
    archive.follow_symlinks(false);

    let mut budget = BYTES_MAX;
    for file in files {
        let path = directory.join(file);
        let metadata = path.symlink_metadata()?;
        if metadata.is_symlink() && !stays_inside(file, &path.read_link()?) {
            return Err(invalid(format!("{} is a link that leaves the directory", file.display())));
        }
        if metadata.is_symlink() || metadata.is_file() {
            budget = charge(budget, metadata.len())?;
            archive.append_path_with_name(&path, file)?;
        }
    }

    for empty in directories {
        archive.append_dir(empty, directory)?;
    }
    archive.into_inner()?.finish()
}

/// Unpacks an untrusted archive into the new directory `to`. Everybody may read its files, and
/// nobody may write them.
///
/// # Errors
/// The archive is damaged, too large or unsafe, or the directory cannot be written.
pub fn unpack(content: &[u8], to: &Path) -> io::Result<()> {
    make_directory(to)?;

    // The limit also bounds long names and extended headers, which the library reads into memory.
    let mut archive = Archive::new(GzDecoder::new(content).take(BYTES_MAX));
    let mut budget = BYTES_MAX;
    for entry in archive.entries()? {
        let mut entry = entry?;
        let kind = entry.header().entry_type();
        let name = entry.path()?.into_owned();

        let mut path = to.to_owned();
        let mut parts = name.components().filter(|part| *part != Component::CurDir).peekable();
        while let Some(part) = parts.next() {
            let Component::Normal(part) = part else {
                return Err(invalid(format!("{} isn't inside the archive", name.display())));
            };
            path.push(part);

            // Never write through a link, since this runs as root. If `path` is one,
            // `make_directory` fails.
            let is_directory = parts.peek().is_some() || kind == EntryType::Directory;
            if is_directory && !path.symlink_metadata().is_ok_and(|metadata| metadata.is_dir()) {
                // A directory has no content, but still costs `ENTRY_BYTES`.
                budget = charge(budget, 0)?;
                make_directory(&path)?;
            }
        }

        budget = charge(budget, entry.size())?;
        match (kind, entry.link_name()?.map(std::borrow::Cow::into_owned)) {
            (EntryType::Directory, _) => {}
            (EntryType::Regular, _) => {
                let is_executable = entry.header().mode()? & 0o100 != 0;
                let mode = if is_executable { 0o555 } else { 0o444 };
                io::copy(&mut entry, &mut fs::File::create_new(&path)?)?;
                fs::set_permissions(&path, Permissions::from_mode(mode))?;
            }
            (EntryType::Symlink, Some(target)) if stays_inside(&name, &target) => {
                std::os::unix::fs::symlink(target, &path)?;
            }
            _ => return Err(invalid(format!("{} isn't a file or a link to one", name.display()))),
        }
    }
    Ok(())
}

fn make_directory(path: &Path) -> io::Result<()> {
    fs::create_dir(path)?;
    fs::set_permissions(path, Permissions::from_mode(0o755))
}

/// Charges an entry of this size to `budget`, and returns what's left.
fn charge(budget: u64, bytes: u64) -> io::Result<u64> {
    let left = budget.checked_sub(bytes.saturating_add(ENTRY_BYTES));
    left.ok_or_else(|| invalid(format!("the directory has more than {} MiB", BYTES_MAX >> 20)))
}

/// Whether the text of a link stays inside the archive.
fn stays_inside(link: &Path, target: &Path) -> bool {
    let depth = link.components().count().saturating_sub(1);
    let step = |depth: usize, part| match part {
        Component::Normal(_) => Some(depth + 1),
        Component::CurDir => Some(depth),
        Component::ParentDir => depth.checked_sub(1),
        Component::RootDir | Component::Prefix(_) => None,
    };
    target.components().try_fold(depth, step).is_some()
}

fn invalid(why: String) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, why)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Writes the names unchecked, as an attacker would.
    fn forged(entries: &[(&str, EntryType, &str, usize)]) -> Vec<u8> {
        let mut archive = Builder::new(GzEncoder::new(Vec::new(), Compression::fast()));
        for (name, kind, link, size) in entries {
            let mut header = tar::Header::new_old();
            header.as_old_mut().name[..name.len()].copy_from_slice(name.as_bytes());
            header.as_old_mut().linkname[..link.len()].copy_from_slice(link.as_bytes());
            header.set_entry_type(*kind);
            header.set_mode(0o4777);
            header.set_size(*size as u64);
            header.set_cksum();
            archive.append(&header, &vec![0; *size][..]).unwrap();
        }
        archive.into_inner().unwrap().finish().unwrap()
    }

    #[test]
    fn directory_survives_and_its_timestamps_do_not_matter() {
        let base = tempfile::tempdir().unwrap();
        let (from, to) = (base.path().join("from"), base.path().join("to"));
        fs::create_dir_all(from.join("bin")).unwrap();
        fs::write(from.join("bin/run"), "echo").unwrap();
        fs::set_permissions(from.join("bin/run"), Permissions::from_mode(0o700)).unwrap();
        std::os::unix::fs::symlink("bin/run", from.join("start")).unwrap();
        let packed =
            || pack(&from, &["bin/run".into(), "start".into()], &["cache".into()]).unwrap();
        let first = packed();
        fs::File::open(from.join("bin/run")).unwrap().set_modified(std::time::UNIX_EPOCH).unwrap();
        assert_eq!(packed(), first);
        unpack(&first, &to).unwrap();
        assert_eq!(fs::read_to_string(to.join("start")).unwrap(), "echo");
        assert_eq!(to.join("bin/run").metadata().unwrap().permissions().mode() & 0o7777, 0o555);
        assert!(to.join("cache").is_dir());
    }

    #[test]
    fn hostile_archives_write_nothing_outside() {
        use EntryType::{Char, Link, Regular, Symlink};
        let cases: [&[_]; 7] = [
            &[("../escaped", Regular, "", 1)],
            &[("/escaped", Regular, "", 1)],
            &[("up", Symlink, "..", 0)],
            &[
                ("here", Symlink, ".", 0),
                ("up", Symlink, "here/..", 0),
                ("up/escaped", Regular, "", 1),
            ],
            &[("shadow", Link, "/etc/shadow", 0)],
            &[("disk", Char, "", 0)],
            &[("bomb", Regular, "", 33 << 20)],
        ];
        for entries in cases {
            let base = tempfile::tempdir().unwrap();
            assert!(unpack(&forged(entries), &base.path().join("to")).is_err(), "{entries:?}");
            assert_eq!(fs::read_dir(base.path()).unwrap().count(), 1);
        }
    }
}
