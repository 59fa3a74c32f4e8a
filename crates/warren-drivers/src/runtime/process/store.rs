//! The content-addressed store of the binaries that tasks run.

use crate::runtime::RuntimeError;
use crate::runtime::process::files::{Root, blocking};
use crate::runtime::process::user;
use rustix::fs::OFlags;
use rustix::process::geteuid;
use sha2::{Digest, Sha256};
use std::collections::BTreeSet;
use std::fs::File;
use std::io::{self, Read, Write};
use std::os::unix::fs::{OpenOptionsExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::time::Duration;
use warren_core::spec::{Image, PinnedImage};

/// An unfinished copy older than this counts as abandoned. Even the slowest disk is faster.
const ABANDONED_AFTER: Duration = Duration::from_secs(3600);

/// The chunk size for copying binaries.
const CHUNK_BYTES: usize = 1 << 16;

/// Copies the binary into the store and returns its digest.
pub(super) async fn resolve(root: &Root, image: &Image) -> Result<PinnedImage, RuntimeError> {
    let name = image.as_str().to_owned();
    if name.starts_with("sha256:") {
        let pinned = PinnedImage(name);
        check(root, &pinned).await?;
        return Ok(pinned);
    }

    let path = PathBuf::from(&name);
    if !path.is_absolute() {
        let why = "this node runs programs, not images: write the absolute path of an executable, or use a node with \
                   Docker";
        return Err(RuntimeError::ImageMissing { image: name, why: why.to_owned() });
    }

    let store = root.store();
    let added = blocking(root, move || add(&store, &path)).await?;
    added.map_err(|why| RuntimeError::ImageMissing { image: name, why })
}

/// Opens a binary as the user `nobody`, because services choose the path and tasks could replace
/// the file there.
fn open(path: &Path) -> Result<File, String> {
    // `O_NONBLOCK` keeps this from blocking if the path is a FIFO.
    let mut options = File::options();
    let options = options.read(true).custom_flags(OFlags::NONBLOCK.bits().cast_signed());
    let program = user::as_nobody(|| options.open(path)).map_err(|error| match error.kind() {
        io::ErrorKind::PermissionDenied => inaccessible(path),
        _ => format!("{error}: put the executable there on every node that runs the service"),
    })?;

    let found = program.metadata().map_err(|error| error.to_string())?;
    let mode = found.permissions().mode();
    if !found.is_file() {
        return Err("it is not a file".to_owned());
    }
    if mode & 0o111 == 0 {
        return Err(format!("it is not executable: chmod +x {}", path.display()));
    }
    if mode & 0o001 == 0 && geteuid().is_root() {
        return Err(inaccessible(path));
    }
    Ok(program)
}

fn inaccessible(path: &Path) -> String {
    let first = user::inaccessible_to_others(path).ok().flatten();
    format!(
        "tasks run as unprivileged users, who cannot access {}: put the program where every user can run it, as in \
         /usr/local/bin",
        first.as_deref().unwrap_or(path).display()
    )
}

/// Copies a binary into the store, or returns why tasks can't run it.
fn add(store: &Path, path: &Path) -> io::Result<Result<PinnedImage, String>> {
    let mut source = match open(path) {
        Ok(source) => source,
        Err(why) => return Ok(Err(why)),
    };

    // The final name is the digest, which is only known after copying.
    let copy = store.join(format!(".new-{}-{}", std::process::id(), unique()));
    let created = std::fs::OpenOptions::new().write(true).create_new(true).mode(0o755).open(&copy);
    let outcome = created.and_then(|mut target| {
        let digest = copy_and_hash(&mut source, &mut target)?;
        // This sets the mode regardless of the umask.
        target.set_permissions(std::fs::Permissions::from_mode(0o755))?;
        target.sync_all()?;
        std::fs::rename(&copy, store.join(&digest))?;
        Ok(Ok(PinnedImage(format!("sha256:{digest}"))))
    });
    if outcome.is_err() {
        let _ = std::fs::remove_file(&copy);
    }
    outcome
}

/// The name that the binary at `path` would have in the store.
pub(super) fn digest_of(path: &Path) -> io::Result<String> {
    copy_and_hash(&mut open(path).map_err(io::Error::other)?, &mut io::sink())
}

/// Returns the SHA-256 digest of what was copied, in hexadecimal.
fn copy_and_hash(source: &mut File, target: &mut impl Write) -> io::Result<String> {
    let mut hash = Sha256::new();
    let mut chunk = vec![0; CHUNK_BYTES];
    loop {
        let read = source.read(&mut chunk)?;
        if read == 0 {
            return Ok(hex::encode(hash.finalize()));
        }
        hash.update(&chunk[..read]);
        target.write_all(&chunk[..read])?;
    }
}

/// A counter that distinguishes one process's concurrent copies.
fn unique() -> u64 {
    use std::sync::atomic::{AtomicU64, Ordering};
    static COPIES: AtomicU64 = AtomicU64::new(0);
    COPIES.fetch_add(1, Ordering::Relaxed)
}

pub(super) async fn pull(
    root: &Root,
    image: &PinnedImage,
    name: &Image,
) -> Result<(), RuntimeError> {
    match check(root, image).await {
        Err(RuntimeError::ImageMissing { .. }) => {}
        checked => return checked,
    }

    // There's no registry to pull from, but the original path may still have the same content.
    if resolve(root, name).await? == *image {
        return Ok(());
    }
    Err(RuntimeError::ImageMissing {
        image: image.to_string(),
        why: format!(
            "{name} has changed on this node: restore the earlier program, or update the service"
        ),
    })
}

/// Checks that the store has the binary.
pub(super) async fn check(root: &Root, image: &PinnedImage) -> Result<(), RuntimeError> {
    let path = path(root, image)?;
    if blocking(root, move || path.try_exists()).await? {
        return Ok(());
    }
    Err(RuntimeError::ImageMissing {
        image: image.to_string(),
        why: "this node's store does not have it".to_owned(),
    })
}

/// The binary's path in the store, whether or not it exists.
pub(super) fn path(root: &Root, image: &PinnedImage) -> Result<PathBuf, RuntimeError> {
    let digest = image.0.strip_prefix("sha256:").filter(|digest| {
        digest.len() == 64 && digest.bytes().all(|digit| digit.is_ascii_hexdigit())
    });
    let digest = digest.ok_or_else(|| RuntimeError::ImageMissing {
        image: image.to_string(),
        why: "it is in a registry, which the process runtime does not support".to_owned(),
    })?;
    Ok(root.store().join(digest))
}

pub(super) async fn cleanup(
    root: &Root,
    keep: &[PinnedImage],
) -> Result<Vec<PinnedImage>, RuntimeError> {
    let keep: BTreeSet<PinnedImage> = keep.iter().cloned().collect();
    let owned_root = root.clone();
    blocking(root, move || remove_unused(&owned_root, &keep)).await
}

fn remove_unused(root: &Root, keep: &BTreeSet<PinnedImage>) -> io::Result<Vec<PinnedImage>> {
    let mut used_paths = BTreeSet::new();
    for (_, dir) in root.all()? {
        if let Some(record) = dir.record()? {
            used_paths.insert(record.program);
        }
    }

    let mut removed = Vec::new();
    for entry in std::fs::read_dir(root.store())? {
        let entry = entry?;
        let path = entry.path();
        let digest = path.file_name().unwrap_or_default().to_string_lossy().into_owned();
        let image = PinnedImage(format!("sha256:{digest}"));

        // Hidden files are unfinished copies, so only remove those too old to be still in progress.
        if digest.starts_with('.') {
            let modified = entry.metadata()?.modified()?;
            if modified.elapsed().is_ok_and(|age| age > ABANDONED_AFTER) {
                std::fs::remove_file(&path)?;
            }
            continue;
        }

        if keep.contains(&image) || used_paths.contains(&path) {
            continue;
        }
        std::fs::remove_file(&path)?;
        removed.push(image);
    }
    Ok(removed)
}
