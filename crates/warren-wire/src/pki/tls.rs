//! A node's credentials, and the server side of mTLS between nodes.

use super::certificate::first_certificate;
use super::verify::{IsNode, accept_clients};
use super::{NodeKey, TrustError, provider};
use rustls::ServerConfig;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::server::{ClientHello, ResolvesServerCert};
use rustls::sign::CertifiedKey;
use std::sync::{Arc, PoisonError, RwLock};
use std::time::Duration;
use tokio_rustls::TlsAcceptor;
use zeroize::Zeroizing;

/// The ALPN protocol. gRPC needs HTTP/2.
pub(super) const PROTOCOL: &[u8] = b"h2";

/// The timeout for a handshake. A loaded machine far away needs a second, and idle connections must
/// not stay open.
pub const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(5);

/// A node's certificate and key, and the CA that it trusts.
#[derive(Clone)]
pub struct Credentials {
    /// The CA's certificate, PEM.
    pub authority: String,
    /// The node's own certificate, PEM.
    pub certificate: String,
    /// The node's private key, PEM.
    pub key: Zeroizing<String>,
}

impl std::fmt::Debug for Credentials {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Credentials").finish_non_exhaustive()
    }
}

impl Credentials {
    /// The node's own certificate, DER.
    ///
    /// # Errors
    /// It cannot be read.
    pub fn certificate_der(&self) -> Result<Vec<u8>, TrustError> {
        first_certificate(&self.certificate).map(|der| der.to_vec())
    }

    /// The CA's certificate, DER.
    ///
    /// # Errors
    /// It cannot be read.
    pub fn authority_der(&self) -> Result<Vec<u8>, TrustError> {
        first_certificate(&self.authority).map(|der| der.to_vec())
    }

    /// The certificate chain that the node sends, and its private key.
    pub(super) fn chain(
        &self,
    ) -> Result<(Vec<CertificateDer<'static>>, PrivateKeyDer<'static>), TrustError> {
        // A joining node only knows the hash of the CA's certificate, so the chain includes it.
        let chain =
            vec![first_certificate(&self.certificate)?, first_certificate(&self.authority)?];
        let key = PrivateKeyDer::from_pem_slice(self.key.as_bytes())
            .map_err(|error| TrustError::certificate("read the key", error))?;
        Ok((chain, key))
    }

    fn certified(&self) -> Result<CertifiedKey, TrustError> {
        let (chain, key) = self.chain()?;
        CertifiedKey::from_der(chain, key, &provider())
            .map_err(|error| TrustError::certificate("use the certificate", error))
    }
}

/// The certificate of a server, which can be replaced while the server runs.
#[derive(Clone, Debug)]
pub struct ServerCertificate {
    current: Arc<RwLock<Arc<CertifiedKey>>>,
}

impl ServerCertificate {
    /// Starts with these credentials.
    ///
    /// # Errors
    /// They cannot be read.
    pub fn new(credentials: &Credentials) -> Result<Self, TrustError> {
        let key = Arc::new(credentials.certified()?);
        Ok(Self { current: Arc::new(RwLock::new(key)) })
    }

    /// Uses these credentials for new connections. Open connections continue.
    ///
    /// # Errors
    /// They cannot be read. The old ones stay in use.
    pub fn replace(&self, credentials: &Credentials) -> Result<(), TrustError> {
        let key = Arc::new(credentials.certified()?);
        *self.current.write().unwrap_or_else(PoisonError::into_inner) = key;
        Ok(())
    }
}

impl ResolvesServerCert for ServerCertificate {
    fn resolve(&self, _hello: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        Some(Arc::clone(&self.current.read().unwrap_or_else(PoisonError::into_inner)))
    }
}

/// How a manager checks the certificates of clients.
pub struct ClientAuth<'a> {
    /// The certificate of the cluster's CA, PEM.
    pub ca: &'a str,
    /// Says whether a key belongs to a node.
    pub is_node: IsNode,
}

/// Builds a TLS acceptor with this certificate. A client certificate is optional, but clients
/// without one may do almost nothing. If `clients` is `None`, the server doesn't request one.
///
/// # Errors
/// The CA's certificate cannot be used.
pub fn acceptor(
    certificate: ServerCertificate,
    clients: Option<ClientAuth<'_>>,
) -> Result<TlsAcceptor, TrustError> {
    let config = ServerConfig::builder_with_provider(provider())
        .with_safe_default_protocol_versions()
        .map_err(|error| TrustError::certificate("set up TLS", error))?;
    let config = match clients {
        Some(ClientAuth { ca, is_node }) => {
            config.with_client_cert_verifier(accept_clients(first_certificate(ca)?, is_node)?)
        }
        None => config.with_no_client_auth(),
    };
    let mut config = config.with_cert_resolver(Arc::new(certificate));
    config.alpn_protocols = vec![PROTOCOL.to_vec()];
    Ok(TlsAcceptor::from(Arc::new(config)))
}

impl NodeKey {
    /// The credentials of the node, with a certificate for this key.
    #[must_use]
    pub fn credentials(&self, authority: String, certificate: String) -> Credentials {
        Credentials { authority, certificate, key: self.to_pem() }
    }
}
