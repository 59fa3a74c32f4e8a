//! The layers and configs of pushed images, as files on each manager (ADR-035).
//!
//! A file is a gzip stream, named by the digest of its uncompressed content. Nothing is ever
//! extracted from it.

mod replicate;

use futures::stream::{BoxStream, Stream};
use futures::{StreamExt as _, TryStreamExt as _};
use sha2::{Digest as _, Sha256};
use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::io::{self, BufRead as _, Read as _};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, SystemTime};
use tokio::io::AsyncWriteExt as _;
use tokio::time::{Instant, timeout};
use tokio_util::io::ReaderStream;
use warren_core::State;
use warren_core::objects::image::{Blob, Digest};
use warren_core::units::Bytes;
use warren_wire::channel::Dialer;
use warren_wire::status::{ApiError, Code};

/// The disk space that stays free, because the Raft log is on the same disk.
const FREE_MIN: u64 = 2 << 30;
/// How much an upload writes before it looks at the disk again, which others are filling too.
const RECHECK_BYTES: u64 = 16 << 20;
/// The size of a streamed part. A part of zeros unpacks to a thousand times as much, in the node's
/// memory.
const PART_BYTES: usize = 32 * 1024;
/// How long an upload may be silent.
const IDLE_TIMEOUT: Duration = Duration::from_secs(60);
/// How long a file that no image has is kept after its last use. Its push may still be in progress.
const UNUSED_KEPT: Duration = Duration::from_secs(3_600);

/// A manager's blobs. Clones share them.
#[derive(Clone)]
pub struct Blobs {
    directory: Arc<Path>,
    space: Bytes,
    dialer: Dialer,
    known: Arc<Mutex<BTreeMap<PathBuf, Known>>>,
    /// When each recent upload ended. An entry lasts as long as an unused file.
    uploads: Arc<Mutex<BTreeMap<Upload, Instant>>>,
}

/// Proof that a caller has a blob's content, and not just its digest.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Upload {
    by: String,
    digest: Digest,
}

#[derive(Clone, Copy)]
struct Known {
    verified: Option<Verified>,
    used: Instant,
    /// Whether an image has had it. Otherwise, it was uploaded for a push that may still be in
    /// progress.
    was_in_image: bool,
}

/// A file whose digest was checked.
#[derive(Clone, Copy)]
struct Verified {
    /// The uncompressed size.
    bytes: u64,
    /// The file's modification time at the check.
    modified: SystemTime,
}

impl Blobs {
    /// Keeps up to `space` in `directory`, which is created with the first blob. `dialer` reaches
    /// the other managers.
    #[must_use]
    pub fn new(directory: PathBuf, space: Bytes, dialer: Dialer) -> Self {
        Self {
            directory: directory.into(),
            space,
            dialer,
            known: Arc::default(),
            uploads: Arc::default(),
        }
    }

    /// Their directory, which is in the node's data directory.
    pub(crate) fn directory(&self) -> &Path {
        &self.directory
    }

    /// Whether there is a file for a blob, without checking it.
    pub(crate) fn has(&self, digest: &Digest) -> bool {
        self.directory.join(digest.hex()).exists()
    }

    /// The blob, if its file is intact. A damaged one is deleted, so that it's fetched again.
    pub(crate) async fn find(&self, digest: &Digest) -> Option<Blob> {
        let path = self.directory.join(digest.hex());
        let modified = tokio::fs::metadata(&path).await.ok()?.modified().ok()?;

        let known = self.known().get(&path).and_then(|known| known.verified);
        let bytes = match known {
            Some(verified) if verified.modified == modified => verified.bytes,
            _ => match self.verify(&path, digest).await {
                Ok(bytes) => bytes,
                Err(error) => {
                    tracing::warn!(%digest, %error, "deleting a damaged blob");
                    let _ = tokio::fs::remove_file(&path).await;
                    return None;
                }
            },
        };

        self.mark_verified(path, Verified { bytes, modified });
        Some(Blob { digest: digest.clone(), bytes })
    }

    /// Streams a blob's file.
    pub(crate) async fn open(
        &self,
        digest: &Digest,
    ) -> Result<BoxStream<'static, Result<Vec<u8>, ApiError>>, ApiError> {
        self.find(digest).await.ok_or_else(|| missing(digest))?;
        let file =
            tokio::fs::File::open(self.directory.join(digest.hex())).await.map_err(store_error)?;
        Ok(ReaderStream::with_capacity(file, PART_BYTES)
            .map_ok(Vec::from)
            .map_err(store_error)
            .boxed())
    }

    /// Reads the config of an image.
    pub(crate) async fn read_json(&self, digest: &Digest) -> Result<serde_json::Value, ApiError> {
        let blob = self.find(digest).await.ok_or_else(|| missing(digest))?;
        let file = File::open(self.directory.join(digest.hex())).map_err(store_error)?;
        let content = io::BufReader::new(flate2::read::GzDecoder::new(file));

        let invalid = || ApiError::field("config", "isn't JSON of at most 1 MiB");
        if blob.bytes > 1 << 20 {
            return Err(invalid());
        }
        serde_json::from_reader(content).map_err(|_| invalid())
    }

    /// Stores a blob durably, or nothing. While it doesn't fit, this calls `make_room`, until that
    /// returns `false`.
    ///
    /// # Errors
    /// The stream breaks, has another digest, or doesn't fit.
    pub(crate) async fn store<F: Future<Output = bool>>(
        &self,
        digest: &Digest,
        mut parts: impl Stream<Item = Result<Vec<u8>, ApiError>> + Unpin,
        mut make_room: impl FnMut() -> F,
    ) -> Result<(), ApiError> {
        let mut builder = tokio::fs::DirBuilder::new();
        builder.recursive(true).mode(0o700).create(&self.directory).await.map_err(store_error)?;
        let (file, temporary) =
            tempfile::NamedTempFile::new_in(&self.directory).map_err(store_error)?.into_parts();

        let mut file = tokio::fs::File::from_std(file);
        let mut budget_bytes = 0_u64;
        let stalled = |_| ApiError::new(Code::DeadlineExceeded, "the upload has stalled");
        while let Some(part) = timeout(IDLE_TIMEOUT, parts.try_next()).await.map_err(stalled)?? {
            // Measuring the free space lists the directory, so do it only when the budget runs out.
            if budget_bytes < part.len() as u64 {
                file.flush().await.map_err(store_error)?;
                let mut room = self.room(part.len() as u64);
                let is_full = |error: &ApiError| error.code == Code::ResourceExhausted;
                while room.as_ref().is_err_and(is_full) && make_room().await {
                    room = self.room(part.len() as u64);
                }
                budget_bytes = room?.min(RECHECK_BYTES);
            }
            budget_bytes = budget_bytes.saturating_sub(part.len() as u64);
            file.write_all(&part).await.map_err(store_error)?;
        }
        file.sync_all().await.map_err(store_error)?;

        let bytes = self.verify(&temporary, digest).await;
        let bytes = bytes.map_err(|error| ApiError::field("data", error))?;
        if self.find(digest).await.is_some() {
            // Keep the intact file that is there already, because other apps may depend on it.
            return Ok(());
        }

        let modified =
            file.metadata().await.and_then(|metadata| metadata.modified()).map_err(store_error)?;
        let path = self.directory.join(digest.hex());
        temporary.persist(&path).map_err(|failed| store_error(failed.error))?;
        let directory = tokio::fs::File::open(&self.directory).await.map_err(store_error)?;
        directory.sync_all().await.map_err(store_error)?;

        self.mark_verified(path, Verified { bytes, modified });
        Ok(())
    }

    /// Deletes the files of removed images now, rather than in an hour. Returns whether there were
    /// any.
    pub(crate) fn delete_released(&self, state: &State) -> bool {
        let blobs = state.images().flat_map(|image| image.blobs());
        let used: BTreeSet<_> = blobs.map(|blob| self.directory.join(blob.digest.hex())).collect();

        let mut has_deleted = false;
        self.known().retain(|path, known| {
            let is_released = known.was_in_image && !used.contains(path);
            if is_released {
                has_deleted |= std::fs::remove_file(path).is_ok();
            }
            !is_released
        });
        has_deleted
    }

    /// Remembers that the caller with this name has sent a blob's content.
    pub(crate) fn record_upload(&self, by: String, digest: Digest) {
        self.uploads().insert(Upload { by, digest }, Instant::now());
    }

    /// Whether that has happened within the last hour, on this manager.
    pub(crate) fn was_uploaded(&self, by: String, digest: &Digest) -> bool {
        self.uploads().contains_key(&Upload { by, digest: digest.clone() })
    }

    /// How many more bytes may be stored, if that's at least `needed`.
    fn room(&self, needed: u64) -> Result<u64, ApiError> {
        let files = self.directory.read_dir().map_err(store_error)?.flatten();
        let used: u64 = files.filter_map(|file| Some(file.metadata().ok()?.len())).sum();
        let disk =
            rustix::fs::statvfs(&*self.directory).map_err(|error| store_error(error.into()))?;
        let free = disk.f_bavail.saturating_mul(disk.f_frsize).saturating_sub(FREE_MIN);
        let room = self.space.0.saturating_sub(used);

        if room < needed {
            let why =
                format!("pushed images already take a manager's image_space of {}", self.space);
            let hint =
                "delete unused ones with `warren image rm`, or raise `image_space` on the managers";
            return Err(ApiError::new(Code::ResourceExhausted, why).hint(hint));
        }
        if free < needed {
            let why = "a manager's disk has less than 2 GiB left";
            let hint = "free some space there, as with `docker builder prune`";
            return Err(ApiError::new(Code::ResourceExhausted, why).hint(hint));
        }
        Ok(room.min(free))
    }

    /// Checks a file's digest, and returns its uncompressed size.
    async fn verify(&self, path: &Path, digest: &Digest) -> io::Result<u64> {
        let file = File::open(path)?;
        let limit = self.space.0.saturating_mul(4);
        let hashed = tokio::task::spawn_blocking(move || hash_content(file, limit));
        match hashed.await?? {
            (bytes, _) if bytes == limit => {
                Err(io::Error::other(format!("it unpacks to {} or more", Bytes(limit))))
            }
            (bytes, found) if found == *digest => Ok(bytes),
            (_, found) => Err(io::Error::other(format!("its digest is {found}, not {digest}"))),
        }
    }

    /// Deletes the files that have been unused for long enough.
    fn sweep(&self, used: &BTreeSet<Digest>, now: Instant) {
        self.uploads().retain(|_, ended| now < *ended + UNUSED_KEPT);

        let used: BTreeSet<_> =
            used.iter().map(|digest| self.directory.join(digest.hex())).collect();
        let files = self.directory.read_dir().into_iter().flatten().flatten();
        let files: Vec<_> = files.map(|file| file.path()).collect();

        let mut before = std::mem::take(&mut *self.known());
        for path in files {
            let unseen = Known { verified: None, used: now, was_in_image: false };
            let mut known = before.remove(&path).unwrap_or(unseen);
            if used.contains(&path) {
                known.used = now;
                known.was_in_image = true;
            }
            if now < known.used + UNUSED_KEPT || std::fs::remove_file(&path).is_err() {
                self.known().entry(path).or_insert(known);
            }
        }
    }

    fn mark_verified(&self, path: PathBuf, verified: Verified) {
        let mut known = self.known();
        let was_in_image = known.get(&path).is_some_and(|old| old.was_in_image);
        known.insert(path, Known { verified: Some(verified), used: Instant::now(), was_in_image });
    }

    fn known(&self) -> MutexGuard<'_, BTreeMap<PathBuf, Known>> {
        self.known.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn uploads(&self) -> MutexGuard<'_, BTreeMap<Upload, Instant>> {
        self.uploads.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// The size and digest of what a gzip file unpacks to, up to `limit` bytes. The digest doesn't
/// cover padding, which would break or slow down the pulls of every image with this layer, so
/// that's an error.
fn hash_content(file: File, limit: u64) -> io::Result<(u64, Digest)> {
    let packed = file.metadata()?.len();
    let mut reader = io::BufReader::new(file);
    let mut hash = Sha256::new();
    let mut bytes = 0;

    let mut content = flate2::bufread::GzDecoder::new(&mut reader).take(limit);
    let mut buffer = [0; 32 * 1024];
    loop {
        let length = content.read(&mut buffer)?;
        if length == 0 {
            break;
        }
        hash.update(&buffer[..length]);
        bytes += length as u64;
    }

    // Deflate's worst case is nine bits for a byte. Empty blocks or a long header could add any
    // amount.
    let is_padded = !reader.fill_buf()?.is_empty() || packed > bytes + bytes / 4 + 1024;
    if bytes < limit && is_padded {
        return Err(io::Error::other("it has more data than its gzip stream needs"));
    }
    Ok((bytes, Digest::of(hash.finalize().into())))
}

pub(crate) fn missing(digest: &Digest) -> ApiError {
    ApiError::new(Code::NotFound, format!("the blob {digest} is missing: push the image again"))
}

#[expect(clippy::needless_pass_by_value, reason = "it's passed to map_err")]
fn store_error(error: io::Error) -> ApiError {
    ApiError::new(Code::Internal, format!("a manager can't use its image store: {error}"))
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;
    use std::future::ready;
    use std::io::Write as _;

    /// A store for tests that push nothing.
    pub(crate) fn none() -> Blobs {
        Blobs::new("/nonexistent/images".into(), Bytes(0), Dialer::local())
    }

    async fn store(blobs: &Blobs, named: &[u8], content: &[u8]) -> Result<Digest, String> {
        let mut gzip = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::fast());
        gzip.write_all(content).unwrap();
        let digest = Digest::of(Sha256::digest(named).into());
        let part = gzip.finish().unwrap();
        let stored = blobs.store(&digest, futures::stream::iter([Ok(part)]), || ready(false)).await;
        stored.map(|()| digest).map_err(|error| error.message)
    }

    #[tokio::test]
    async fn forged_bombs_and_surplus_blobs_leave_nothing_behind() {
        let directory = tempfile::tempdir().unwrap();
        let blobs = Blobs::new(directory.path().into(), Bytes(10_000), Dialer::local());
        assert!(store(&blobs, b"this", b"that").await.unwrap_err().contains("its digest is"));
        assert!(
            store(&blobs, &[0; 50_000], &[0; 50_000]).await.unwrap_err().contains("unpacks to")
        );
        let noise: Vec<u8> = (0..400_u32).flat_map(|n| Sha256::digest(n.to_le_bytes())).collect();
        assert!(store(&blobs, &noise, &noise).await.unwrap_err().contains("image_space"));
        assert_eq!(directory.path().read_dir().unwrap().count(), 0);
    }

    #[tokio::test]
    async fn intact_blob_is_neither_padded_nor_replaced() {
        let directory = tempfile::tempdir().unwrap();
        let blobs = Blobs::new(directory.path().into(), Bytes(10_000), Dialer::local());
        let digest = store(&blobs, b"layer", b"layer").await.unwrap();
        let stored = || std::fs::read(directory.path().join(digest.hex())).unwrap();
        let original = stored();

        let (header, rest) = original.split_at(10);
        let empty_block = [0, 0, 0, 0xff, 0xff];
        for (upload, is_accepted) in [
            ([header, rest, b"x"].concat(), false),
            ([header, &empty_block.repeat(1000), rest].concat(), false),
            ([header, &empty_block, rest].concat(), true),
        ] {
            let result =
                blobs.store(&digest, futures::stream::iter([Ok(upload)]), || ready(false)).await;
            assert_eq!(result.is_ok(), is_accepted);
            assert_eq!(stored(), original);
        }
    }

    #[tokio::test]
    async fn damaged_and_unused_blobs_are_deleted() {
        let directory = tempfile::tempdir().unwrap();
        let blobs = Blobs::new(directory.path().into(), Bytes(10_000), Dialer::local());
        let [used, unused, damaged] =
            [b"a", b"b", b"c"].map(|content| store(&blobs, content, content));
        let [used, unused, damaged] = [used.await, unused.await, damaged.await].map(Result::unwrap);
        File::create(directory.path().join(damaged.hex()))
            .unwrap()
            .set_modified(SystemTime::UNIX_EPOCH)
            .unwrap();
        assert!(blobs.open(&damaged).await.is_err() && !blobs.has(&damaged));
        blobs.sweep(&[used.clone()].into(), Instant::now());
        assert_eq!(blobs.find(&unused).await.map(|blob| blob.bytes), Some(1));
        blobs.sweep(&[used.clone()].into(), Instant::now() + UNUSED_KEPT);
        assert!(blobs.has(&used) && !blobs.has(&unused));
    }
}
