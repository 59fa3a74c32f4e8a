//! TLS certificates for HTTPS routes, ACME challenge responses and password hashes. They come from
//! the leader and are kept in memory only.

use crate::passwords::Users;
use arc_swap::ArcSwap;
use rustls::crypto::ring::Ticketer;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::server::{ClientHello, ResolvesServerCert};
use rustls::sign::CertifiedKey;
use rustls::{ClientConfig, Error, ServerConfig};
use std::collections::HashMap;
use std::sync::Arc;
use tokio_rustls::{TlsAcceptor, TlsConnector};
use warren_core::spec::FieldError;
use warren_wire::internal;
use warren_wire::pki::provider;

/// The ALPN protocol ID for HTTP/2.
pub(crate) const HTTP2: &[u8] = b"h2";
/// The ALPN protocol ID for HTTP/1.1.
const HTTP1: &[u8] = b"http/1.1";

/// The certificates and challenges that all threads serve. Replacing them doesn't affect open
/// connections.
#[derive(Default, Debug)]
pub(crate) struct Certificates(ArcSwap<Table>);

#[derive(Default, Debug)]
struct Table {
    /// Keyed by hostname. A wildcard certificate's key starts with the dot: `.shop.example`. The
    /// default certificate's is empty.
    keys: HashMap<String, Arc<CertifiedKey>>,
    /// The self-signed certificate, by the hostnames that are waiting for a real one. Nobody is
    /// redirected to it.
    temporary_keys: HashMap<String, Arc<CertifiedKey>>,
    /// ACME key authorizations, by token.
    challenges: HashMap<String, String>,
    /// The users of routes with basic authentication, by the name of their secret.
    users: HashMap<String, Arc<Users>>,
    /// The message this table was built from.
    message: Option<internal::Certificates>,
}

impl Certificates {
    /// Replaces all certificates and challenges. Unusable certificates are logged and skipped.
    pub(crate) fn replace(&self, message: internal::Certificates) {
        let keys = by_host(&message.certificates);
        let temporary_keys = by_host(message.temporary.as_slice());

        let mut challenges = HashMap::new();
        for challenge in &message.challenges {
            challenges.insert(challenge.token.clone(), challenge.key_authorization.clone());
        }

        let mut users = HashMap::new();
        for passwords in &message.passwords {
            let previous = self.users(&passwords.secret);
            let current = Users::new(&passwords.hashes, previous.as_deref());
            users.insert(passwords.secret.clone(), Arc::new(current));
        }

        let message = Some(message);
        self.0.store(Arc::new(Table { keys, temporary_keys, challenges, users, message }));
    }

    /// The users in a secret, if the leader has sent them.
    pub(crate) fn users(&self, secret: &str) -> Option<Arc<Users>> {
        self.0.load().users.get(secret).cloned()
    }

    /// The most recently applied message.
    pub(crate) fn message(&self) -> Option<internal::Certificates> {
        self.0.load().message.clone()
    }

    /// Whether a certificate covers `host`, which must be lowercase. The default certificate covers
    /// the empty name.
    pub(crate) fn covers(&self, host: &str) -> bool {
        self.0.load().find(host).is_some()
    }

    /// The key authorization for an ACME challenge token.
    pub(crate) fn challenge(&self, token: &str) -> Option<String> {
        self.0.load().challenges.get(token).cloned()
    }
}

impl Table {
    /// Looks up a hostname, falling back to a wildcard certificate. Ignores the trailing dot that
    /// some clients send.
    fn find(&self, host: &str) -> Option<&Arc<CertifiedKey>> {
        let host = host.strip_suffix('.').unwrap_or(host);
        let wildcard = || self.keys.get(&host[host.find('.')?..]);
        self.keys.get(host).or_else(wildcard)
    }
}

impl ResolvesServerCert for Certificates {
    fn resolve(&self, hello: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        let table = self.0.load();
        hello
            .server_name()
            .and_then(|name| table.find(name))
            .or_else(|| table.keys.get(""))
            .or_else(|| table.temporary_keys.get(hello.server_name()?))
            .cloned()
    }
}

/// Parses certificates, and lists each under all of its hostnames.
fn by_host(certificates: &[internal::Certificate]) -> HashMap<String, Arc<CertifiedKey>> {
    let mut keys = HashMap::new();
    for certificate in certificates {
        match parse(certificate).map(Arc::new) {
            Ok(key) => {
                for host in &certificate.hosts {
                    let name = host.strip_prefix('*').unwrap_or(host);
                    keys.insert(name.to_owned(), Arc::clone(&key));
                }
            }
            Err(error) => {
                let hosts = certificate.hosts.join(" ");
                tracing::error!(%error, %hosts, "a certificate is unusable");
            }
        }
    }
    keys
}

/// Parses a certificate chain and its private key, and checks that they match.
fn parse(certificate: &internal::Certificate) -> Result<CertifiedKey, FieldError> {
    let chain = CertificateDer::pem_slice_iter(&certificate.chain_pem);
    let chain = chain.collect::<Result<Vec<_>, _>>();
    let chain = chain.map_err(|error| FieldError::new("chain_pem", error))?;
    let key = PrivateKeyDer::from_pem_slice(&certificate.key_pem)
        .map_err(|error| FieldError::new("key_pem", error))?;
    CertifiedKey::from_der(chain, key, &provider())
        .map_err(|error| FieldError::new("key_pem", error))
}

/// The TLS connectors for tasks, one per ALPN protocol.
#[derive(Clone)]
pub(crate) struct Connectors {
    pub(crate) http1: TlsConnector,
    pub(crate) http2: TlsConnector,
}

/// Builds the TLS connectors for tasks that speak HTTP/1 and HTTP/2. Like nginx by default, they
/// send no SNI and accept any certificate: tasks have self-signed ones, and the cluster's network
/// already decides who has their address.
///
/// # Errors
/// The crypto provider supports no version of TLS.
pub(crate) fn connectors() -> Result<Connectors, Error> {
    let config = ClientConfig::builder_with_provider(provider())
        .with_safe_default_protocol_versions()?
        .dangerous()
        .with_custom_certificate_verifier(warren_wire::pki::any_server())
        .with_no_client_auth();

    let connector = |protocol: &[u8]| {
        let mut config = config.clone();
        config.alpn_protocols = vec![protocol.to_vec()];
        TlsConnector::from(Arc::new(config))
    };
    Ok(Connectors { http1: connector(HTTP1), http2: connector(HTTP2) })
}

/// Builds a TLS acceptor that selects the certificate by SNI. Session tickets let clients that
/// return within hours resume their session, which saves them a round trip and both sides most of
/// the handshake.
///
/// # Errors
/// The system's random number generator fails.
pub(crate) fn acceptor(certificates: &Arc<Certificates>) -> Result<TlsAcceptor, Error> {
    let config = ServerConfig::builder_with_provider(provider())
        .with_safe_default_protocol_versions()?
        .with_no_client_auth();
    let mut config = config.with_cert_resolver(certificates.clone());
    config.alpn_protocols = vec![HTTP2.to_vec(), HTTP1.to_vec()];
    config.ticketer = Ticketer::new()?;
    Ok(TlsAcceptor::from(Arc::new(config)))
}
