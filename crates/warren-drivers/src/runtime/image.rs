//! What a pull needs, and its progress.

use futures::stream::BoxStream;

/// A blob, compressed with gzip. An error says why it broke off.
pub type BlobStream = BoxStream<'static, Result<Vec<u8>, String>>;

/// Where the blobs of a pushed image come from.
pub trait BlobSource: Send + Sync {
    /// Streams the blob whose uncompressed content has `digest`, or the image's OCI manifest if
    /// that's empty.
    fn open(&self, digest: &str) -> BlobStream;
}

/// A login for a registry.
#[derive(Clone)]
pub struct Login {
    /// The registry's host.
    pub host: String,
    /// The user.
    pub username: String,
    /// Their password or token.
    pub password: zeroize::Zeroizing<String>,
}

impl std::fmt::Debug for Login {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "Login({} at {})", self.username, self.host)
    }
}

/// The progress of a pull.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct PullProgress {
    /// The layers that are complete.
    pub layers_done: u32,
    /// The number of layers known so far, which grows as the registry responds.
    pub layers: u32,
    /// The bytes downloaded so far.
    pub bytes_done: u64,
    /// The total size of the layers whose size is known.
    pub bytes: u64,
}
