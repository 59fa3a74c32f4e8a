//! Node identity: keys, certificates, join tokens, and mTLS between nodes.
//!
//! A cluster has one [`Authority`]. A node generates its own [`NodeKey`] and never sends it to
//! anyone. To join, it presents a [`JoinToken`] and a CSR, and gets a certificate for its key. The
//! certificate says that the cluster knows the key, which node holds it, and whether that node may
//! act as a manager. The node's permissions are in the cluster's state.

mod ca;
mod certificate;
mod connect;
mod key;
mod seal;
mod site;
mod tls;
mod token;
mod verify;

pub use ca::{Authority, CERTIFICATE_LIFETIME, CertificateRequest, Subject};
pub use certificate::{
    MANAGER_NAME, Peer, Validity, ca_key, is_signed_by, issued_at, peer_of, signer_of, validity_of,
};
pub use connect::{ALIVE_TIMEOUT, Via, check_alive, connect_by_key, pin_authority};
pub use key::{Fingerprint, InvalidFingerprint, NodeKey};
pub use seal::{SealKey, SealKeys, Sealed};
pub use site::SiteCertificate;
pub use tls::{ClientAuth, Credentials, HANDSHAKE_TIMEOUT, ServerCertificate, acceptor};
pub use token::{AccessToken, JoinToken, TokenError, TokenSecret};
pub use verify::{IsNode, any_server};

use rustls::crypto::CryptoProvider;
use std::sync::Arc;

/// An error with keys, certificates or sealed data.
#[derive(Debug, thiserror::Error)]
pub enum TrustError {
    /// A certificate, key or CSR that can't be parsed or created.
    #[error("{what}: {why}")]
    Certificate {
        /// The step that failed, for example `read the certificate`.
        what: &'static str,
        /// The cause.
        why: String,
    },
    /// The OS random number generator failed.
    #[error("the kernel gives no random bytes: {0}")]
    Random(String),
    /// Sealed data that this key does not decrypt.
    #[error("cannot decrypt the data: it is damaged, or encrypted with the key of another cluster")]
    Sealed,
    /// A connection failed, or its other end is not the expected one.
    #[error("{0}")]
    Handshake(String),
}

impl TrustError {
    fn certificate(what: &'static str, why: impl std::fmt::Display) -> Self {
        Self::Certificate { what, why: why.to_string() }
    }
}

/// Installs ring as the crypto provider of the process. Call it first in `main`. A second call
/// changes nothing.
pub fn install_provider() {
    // An error means that a provider is already installed. It is the same one, since only one is
    // linked in.
    let _ = Arc::unwrap_or_clone(provider()).install_default();
}

/// The crypto provider for all connections: ring.
#[must_use]
#[expect(
    deprecated,
    reason = "ring lacks post-quantum key exchange; see docs/reference/dependencies.md"
)]
pub fn provider() -> Arc<CryptoProvider> {
    Arc::new(rustls::crypto::ring::default_provider())
}

/// Random bytes from the kernel.
///
/// # Errors
/// The OS random number generator failed.
pub fn random<const N: usize>() -> Result<[u8; N], TrustError> {
    let mut bytes = [0; N];
    getrandom::fill(&mut bytes).map_err(|error| TrustError::Random(error.to_string()))?;
    Ok(bytes)
}

/// The SHA-256 hash of `bytes`. Tokens pin a CA by the hash of its certificate (DER).
#[must_use]
pub fn sha256(bytes: &[u8]) -> [u8; 32] {
    use sha2::Digest;
    sha2::Sha256::digest(bytes).into()
}

/// Converts a certificate from DER to PEM.
#[must_use]
pub fn to_pem(certificate: &[u8]) -> String {
    pem::encode(&pem::Pem::new("CERTIFICATE", certificate))
}

/// The first certificate of a PEM text, as DER.
///
/// # Errors
/// The text contains no certificate.
pub fn from_pem(text: &str) -> Result<Vec<u8>, TrustError> {
    certificate::first_certificate(text).map(|certificate| certificate.to_vec())
}

/// Bytes as lower-case hexadecimal digits.
#[must_use]
pub fn hex(bytes: &[u8]) -> String {
    hex::encode(bytes)
}

/// Parses hexadecimal digits. `None` if the text has other characters or another length.
#[must_use]
pub fn unhex<const N: usize>(text: &str) -> Option<[u8; N]> {
    let mut bytes = [0; N];
    hex::decode_to_slice(text, &mut bytes).ok()?;
    Some(bytes)
}

#[cfg(test)]
mod tests;
