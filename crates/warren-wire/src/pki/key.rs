//! The key pair of a node, and its fingerprint.

use super::{TrustError, hex, unhex};
use rcgen::{CertificateParams, KeyPair, PublicKeyData};
use sha2::{Digest, Sha256};
use std::fmt;
use std::str::FromStr;
use zeroize::Zeroizing;

/// The SHA-256 hash of a public key (its SubjectPublicKeyInfo, RFC 5280 §4.1). It identifies a
/// node.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Fingerprint(pub [u8; 32]);

impl Fingerprint {
    /// The fingerprint of a public key's SubjectPublicKeyInfo.
    #[must_use]
    pub fn of(public_key_info: &[u8]) -> Self {
        Self(Sha256::digest(public_key_info).into())
    }
}

impl fmt::Display for Fingerprint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&hex(&self.0))
    }
}

impl fmt::Debug for Fingerprint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

/// A string that isn't a fingerprint.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[error("{0:?} is not a fingerprint: it has 64 hexadecimal digits")]
pub struct InvalidFingerprint(String);

impl FromStr for Fingerprint {
    type Err = InvalidFingerprint;

    fn from_str(text: &str) -> Result<Self, InvalidFingerprint> {
        unhex(text).map(Self).ok_or_else(|| InvalidFingerprint(text.chars().take(80).collect()))
    }
}

/// A private key (ECDSA P-256). It stays on the machine that generated it.
pub struct NodeKey {
    pair: KeyPair,
}

impl fmt::Debug for NodeKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "NodeKey({})", self.fingerprint())
    }
}

impl NodeKey {
    /// Generates a new key.
    ///
    /// # Errors
    /// The OS random number generator failed.
    pub fn generate() -> Result<Self, TrustError> {
        let pair = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)
            .map_err(|error| TrustError::certificate("make a key", error))?;
        Ok(Self { pair })
    }

    /// Parses the output of [`Self::to_pem`].
    ///
    /// # Errors
    /// It is not a key of the kind that Warren generates.
    pub fn from_pem(pem: &str) -> Result<Self, TrustError> {
        let pair =
            KeyPair::from_pem(pem).map_err(|error| TrustError::certificate("read a key", error))?;
        Ok(Self { pair })
    }

    /// The key as PKCS #8 in PEM: for a file that only its owner reads, and for TLS.
    #[must_use]
    pub fn to_pem(&self) -> Zeroizing<String> {
        Zeroizing::new(self.pair.serialize_pem())
    }

    /// The fingerprint of the public key.
    #[must_use]
    pub fn fingerprint(&self) -> Fingerprint {
        Fingerprint::of(&self.pair.subject_public_key_info())
    }

    /// Creates a CSR signed by this key (PKCS #10, DER). The CA decides what the certificate
    /// contains.
    ///
    /// # Errors
    /// The CSR can't be created.
    pub fn request(&self) -> Result<Vec<u8>, TrustError> {
        let request = CertificateParams::default()
            .serialize_request(&self.pair)
            .map_err(|error| TrustError::certificate("make a certificate request", error))?;
        Ok(request.der().to_vec())
    }

    pub(super) fn pair(&self) -> &KeyPair {
        &self.pair
    }

    pub(super) fn into_pair(self) -> KeyPair {
        self.pair
    }
}
