//! Certificates for the servers of a test, and clients that trust them.

use std::sync::Arc;

use rcgen::{CertificateParams, KeyPair, date_time_ymd};
use tokio_rustls::TlsConnector;
use tokio_rustls::rustls::client::Resumption;
use tokio_rustls::rustls::pki_types::CertificateDer;
use tokio_rustls::rustls::pki_types::pem::PemObject as _;
use tokio_rustls::rustls::{ClientConfig, RootCertStore};
use warren_wire::pki::provider;

/// A self-signed certificate and its private key, both in PEM format.
pub struct Certificate {
    /// The certificate, which clients must trust directly.
    pub chain: String,
    /// The private key.
    pub key: String,
}

impl Certificate {
    /// Creates a certificate for hostnames or addresses, valid until the end of `last_year`.
    ///
    /// # Errors
    /// A name is invalid.
    pub fn create(hosts: &[&str], last_year: i32) -> anyhow::Result<Self> {
        let hosts: Vec<String> = hosts.iter().map(|host| (*host).to_owned()).collect();
        let mut certificate = CertificateParams::new(hosts)?;
        certificate.not_after = date_time_ymd(last_year, 12, 31);
        let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)?;
        Ok(Self { chain: certificate.self_signed(&key)?.pem(), key: key.serialize_pem() })
    }

    /// The content of a secret for a route: the certificate and then the key.
    #[must_use]
    pub fn secret(&self) -> String {
        format!("{}{}", self.chain, self.key)
    }
}

/// A client that trusts the certificates in a PEM text, and those that they have signed.
///
/// # Errors
/// The text is not PEM.
pub fn trusting(authorities: &str) -> anyhow::Result<TlsConnector> {
    let mut roots = RootCertStore::empty();
    for authority in CertificateDer::pem_slice_iter(authorities.as_bytes()) {
        roots.add(authority?)?;
    }
    let mut config = ClientConfig::builder_with_provider(provider())
        .with_safe_default_protocol_versions()?
        .with_root_certificates(roots)
        .with_no_client_auth();
    // A resumed session would still have the certificate of the first connection.
    config.resumption = Resumption::disabled();
    Ok(Arc::new(config).into())
}
