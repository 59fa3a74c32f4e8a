//! Sealed data: AEAD encryption with XChaCha20-Poly1305 under the cluster's seal key. Nonces are
//! 192 random bits, so they don't repeat even without a counter.

use super::{TrustError, hex, random, sha256, unhex};
use chacha20poly1305::aead::{Aead, KeyInit, Payload};
use chacha20poly1305::{XChaCha20Poly1305, XNonce};
use std::fmt;
use std::sync::{Arc, PoisonError, RwLock};
use warren_core::objects::credentials::SEAL_ID_BYTES;
use zeroize::Zeroizing;

/// The length of the nonce at the start of sealed data.
const NONCE_BYTES: usize = 24;

/// Encrypted data.
pub type Sealed = Vec<u8>;

/// The key that encrypts a cluster's CA key and secrets. It's stored on the managers' disks, but
/// never in the log.
#[derive(Clone)]
pub struct SealKey(Zeroizing<[u8; 32]>);

impl fmt::Debug for SealKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("SealKey")
    }
}

impl SealKey {
    /// Generates a new key.
    ///
    /// # Errors
    /// The OS random number generator failed.
    pub fn generate() -> Result<Self, TrustError> {
        random().map(|bytes| Self(Zeroizing::new(bytes)))
    }

    /// Creates a key from bytes that are derived from a passphrase.
    pub(crate) const fn from_bytes(bytes: Zeroizing<[u8; 32]>) -> Self {
        Self(bytes)
    }

    /// Parses the output of [`Self::to_text`].
    #[must_use]
    pub fn parse(text: &str) -> Option<Self> {
        unhex(text.trim()).map(|bytes| Self(Zeroizing::new(bytes)))
    }

    /// The key as 64 hexadecimal digits.
    #[must_use]
    pub fn to_text(&self) -> Zeroizing<String> {
        Zeroizing::new(hex(self.0.as_slice()))
    }

    /// Encrypts `plain` with `purpose` as the associated data. Only [`Self::open`] with the same
    /// purpose decrypts it.
    ///
    /// # Errors
    /// The OS random number generator failed.
    pub fn seal(&self, purpose: &str, plain: &[u8]) -> Result<Sealed, TrustError> {
        let nonce = random::<NONCE_BYTES>()?;
        let payload = Payload { msg: plain, aad: purpose.as_bytes() };
        let sealed = self.cipher().encrypt(&XNonce::from(nonce), payload);
        let mut sealed = sealed.map_err(|_| TrustError::Sealed)?;
        sealed.splice(..0, nonce);
        Ok(sealed)
    }

    /// Decrypts data that was sealed for `purpose`.
    ///
    /// # Errors
    /// It was sealed with a different key or purpose, or has been tampered with.
    pub fn open(&self, purpose: &str, sealed: &[u8]) -> Result<Zeroizing<Vec<u8>>, TrustError> {
        let (nonce, body) = sealed.split_first_chunk::<NONCE_BYTES>().ok_or(TrustError::Sealed)?;
        let payload = Payload { msg: body, aad: purpose.as_bytes() };
        let plain = self.cipher().decrypt(&XNonce::from(*nonce), payload);
        plain.map(Zeroizing::new).map_err(|_| TrustError::Sealed)
    }

    /// The ID of the key in the data that it sealed. It reveals nothing about the key, which has
    /// 256 random bits.
    fn id(&self) -> [u8; SEAL_ID_BYTES] {
        let hash = sha256(self.0.as_slice());
        std::array::from_fn(|at| hash[at])
    }

    fn cipher(&self) -> XChaCha20Poly1305 {
        XChaCha20Poly1305::new(&(*self.0).into())
    }
}

/// A manager's seal keys: the current one and, while the cluster's secrets are being re-encrypted,
/// the previous one. Clones share the keys.
///
/// Sealed data starts with the ID of its key (the first [`SEAL_ID_BYTES`] of the key's SHA-256
/// hash).
#[derive(Clone, Debug)]
pub struct SealKeys(Arc<RwLock<Vec<SealKey>>>);

impl SealKeys {
    /// Starts with `key` as the current key.
    #[must_use]
    pub fn new(key: SealKey) -> Self {
        Self(Arc::new(RwLock::new(vec![key])))
    }

    /// Parses the output of [`Self::to_text`]. `None` if a line is not a key, or if there is no
    /// line.
    #[must_use]
    pub fn parse(text: &str) -> Option<Self> {
        let keys: Vec<SealKey> = text.lines().map(SealKey::parse).collect::<Option<_>>()?;
        (!keys.is_empty()).then(|| Self(Arc::new(RwLock::new(keys))))
    }

    /// One key per line, the current one first.
    #[must_use]
    pub fn to_text(&self) -> Zeroizing<String> {
        let keys = self.0.read().unwrap_or_else(PoisonError::into_inner);
        let lines: Vec<Zeroizing<String>> = keys.iter().map(SealKey::to_text).collect();
        Zeroizing::new(lines.iter().map(|line| line.as_str()).collect::<Vec<_>>().join("\n"))
    }

    /// The current key.
    ///
    /// # Panics
    /// Never: there is always one.
    #[must_use]
    pub fn newest(&self) -> SealKey {
        let keys = self.0.read().unwrap_or_else(PoisonError::into_inner);
        keys.first().expect("there is always a key").clone()
    }

    /// Makes `key` the current key. The previous one still decrypts what it sealed.
    pub fn add(&self, key: SealKey) {
        let mut keys = self.0.write().unwrap_or_else(PoisonError::into_inner);
        keys.insert(0, key);
        keys.truncate(2);
    }

    /// Replaces the keys with those of `others`.
    pub fn replace_by(&self, others: &Self) {
        let new = others.0.read().unwrap_or_else(PoisonError::into_inner).clone();
        *self.0.write().unwrap_or_else(PoisonError::into_inner) = new;
    }

    /// Removes all keys except the current one. Returns whether there were others.
    pub fn forget_old(&self) -> bool {
        let mut keys = self.0.write().unwrap_or_else(PoisonError::into_inner);
        let others = keys.len() > 1;
        keys.truncate(1);
        others
    }

    /// Whether there is a key with this ID.
    #[must_use]
    pub fn has(&self, id: &[u8]) -> bool {
        self.find(id).is_some()
    }

    /// Encrypts `plain` for `purpose` with the current key.
    ///
    /// # Errors
    /// As [`SealKey::seal`].
    pub fn seal(&self, purpose: &str, plain: &[u8]) -> Result<Sealed, TrustError> {
        let key = self.newest();
        let mut sealed = key.id().to_vec();
        sealed.extend(key.seal(purpose, plain)?);
        Ok(sealed)
    }

    /// Decrypts data that one of the keys sealed for `purpose`.
    ///
    /// # Errors
    /// None of the keys sealed it for this purpose, or it has been tampered with.
    pub fn open(&self, purpose: &str, sealed: &[u8]) -> Result<Zeroizing<Vec<u8>>, TrustError> {
        let (id, body) = sealed.split_at_checked(SEAL_ID_BYTES).ok_or(TrustError::Sealed)?;
        self.find(id).ok_or(TrustError::Sealed)?.open(purpose, body)
    }

    /// The key with this ID, if there is one.
    #[must_use]
    pub fn find(&self, id: &[u8]) -> Option<SealKey> {
        let keys = self.0.read().unwrap_or_else(PoisonError::into_inner);
        keys.iter().find(|key| key.id() == id).cloned()
    }
}
