//! The client side of TLS between nodes. The client verifies the server by its pinned key or, on
//! first contact, by the hash of the CA's certificate.

use super::certificate::{MANAGER_NAME, key_of};
use super::tls::{Credentials, HANDSHAKE_TIMEOUT, PROTOCOL};
use super::verify::{accept_managers, accept_servers};
use super::{Fingerprint, TrustError, provider, to_pem};
use rustls::ClientConfig;
use rustls::client::danger::ServerCertVerifier;
use rustls::pki_types::ServerName;
use std::collections::BTreeSet;
use std::io;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;
use tokio::net::TcpStream;
use tokio::time::timeout;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;

/// The timeout of [`check_alive`], including the connection. It allows for one lost packet, and it
/// ends before the leader asks again.
pub const ALIVE_TIMEOUT: Duration = Duration::from_secs(2);

/// Opens a connection to an address on behalf of the caller. It must not wait for the other end.
type OpenStream = dyn Fn(&str) -> io::Result<std::net::TcpStream> + Send + Sync;

/// How addresses are reached. Either way, TLS runs end to end.
#[derive(Clone)]
pub enum Via {
    /// Over this machine's network.
    Direct,
    /// Through a tunnel, such as SSH.
    Tunnel(Arc<OpenStream>),
}

impl Via {
    async fn connect(&self, address: &str) -> io::Result<TcpStream> {
        let Self::Tunnel(open) = self else { return TcpStream::connect(address).await };
        let stream = open(address)?;
        stream.set_nonblocking(true)?;
        TcpStream::from_std(stream)
    }
}

/// Connects to `address`, where the peer must have one of `keys`, and returns the peer's key.
/// Presents `own` as the client certificate, if given.
///
/// # Errors
/// The handshake doesn't complete within [`HANDSHAKE_TIMEOUT`], or the peer has a different key.
pub async fn connect_by_key(
    address: &str,
    keys: BTreeSet<Fingerprint>,
    own: Option<&Credentials>,
    via: &Via,
) -> Result<(Fingerprint, TlsStream<TcpStream>), TrustError> {
    let stream = handshake(address, accept_servers(keys), own, via).await?;
    let leaf = stream.get_ref().1.peer_certificates().and_then(<[_]>::first);
    let key = key_of(leaf.ok_or_else(|| no_certificate(address))?)?;
    Ok((key, stream))
}

/// Checks that the node with `key` is alive at `address`. It must complete a TLS handshake. A TCP
/// connection is not enough, since the kernel accepts it even if the process hangs. After the
/// handshake, the connection is closed.
///
/// # Errors
/// The handshake doesn't complete within [`ALIVE_TIMEOUT`], or the peer has a different key.
pub async fn check_alive(
    address: &str,
    key: Fingerprint,
    own: &Credentials,
) -> Result<(), TrustError> {
    let connected =
        timeout(ALIVE_TIMEOUT, connect_by_key(address, [key].into(), Some(own), &Via::Direct))
            .await;
    connected.map_err(|_| no_response(address, ALIVE_TIMEOUT))?.map(drop)
}

/// Connects to the manager at `address` and returns its CA's certificate (PEM), which must have
/// this `hash`. No data is sent after the handshake.
///
/// # Errors
/// The address is unreachable, or the peer isn't a manager of that cluster.
pub async fn pin_authority(address: &str, hash: [u8; 32]) -> Result<String, TrustError> {
    let seen = Arc::new(Mutex::new(None));
    handshake(address, accept_managers(hash, Arc::clone(&seen)), None, &Via::Direct).await?;
    let authority = seen.lock().unwrap_or_else(PoisonError::into_inner).take();
    authority.map(|authority| to_pem(&authority)).ok_or_else(|| no_certificate(address))
}

/// Connects to the server at `address` if `verifier` accepts its certificate.
async fn handshake(
    address: &str,
    verifier: Arc<dyn ServerCertVerifier>,
    own: Option<&Credentials>,
    via: &Via,
) -> Result<TlsStream<TcpStream>, TrustError> {
    let failed = |why: String| TrustError::Handshake(format!("{address}: {why}"));
    let config = Arc::new(config(verifier, own)?);
    // A server sends the same certificate for every name.
    let name = ServerName::try_from(MANAGER_NAME).map_err(|error| failed(error.to_string()))?;

    let connect = async {
        let stream = via
            .connect(address)
            .await
            .map_err(|error| failed(format!("cannot be reached: {error}")))?;
        // Disable Nagle's algorithm. If that fails, small messages just arrive later.
        let _ = stream.set_nodelay(true);
        let connected = TlsConnector::from(config).connect(name, stream).await;
        connected.map_err(|error| failed(explain(&error)))
    };
    let connected = timeout(HANDSHAKE_TIMEOUT, connect).await;
    connected.map_err(|_| no_response(address, HANDSHAKE_TIMEOUT))?
}

fn config(
    verifier: Arc<dyn ServerCertVerifier>,
    own: Option<&Credentials>,
) -> Result<ClientConfig, TrustError> {
    let config = ClientConfig::builder_with_provider(provider())
        .with_safe_default_protocol_versions()
        .map_err(|error| TrustError::certificate("set up TLS", error))?
        .dangerous()
        .with_custom_certificate_verifier(verifier);

    let mut config = match own {
        None => config.with_no_client_auth(),
        Some(own) => {
            let (chain, key) = own.chain()?;
            config
                .with_client_auth_cert(chain, key)
                .map_err(|error| TrustError::certificate("use the certificate", error))?
        }
    };
    config.alpn_protocols = vec![PROTOCOL.to_vec()];
    Ok(config)
}

fn no_response(address: &str, limit: Duration) -> TrustError {
    TrustError::Handshake(format!("{address}: no response within {limit:?}"))
}

fn no_certificate(address: &str) -> TrustError {
    TrustError::Handshake(format!("{address}: it sent no certificate"))
}

/// A human-readable explanation of a handshake error.
fn explain(error: &io::Error) -> String {
    match error.get_ref().and_then(|inner| inner.downcast_ref::<rustls::Error>()) {
        Some(rustls::Error::General(why)) => why.clone(),
        Some(rustls::Error::InvalidCertificate(
            rustls::CertificateError::NotValidYet
            | rustls::CertificateError::NotValidYetContext { .. }
            | rustls::CertificateError::Expired
            | rustls::CertificateError::ExpiredContext { .. },
        )) => "its certificate is not valid now: compare the clocks of both machines".to_owned(),
        Some(rustls::Error::InvalidCertificate(_)) => {
            "its certificate is not that of a manager".to_owned()
        }
        Some(rustls::Error::AlertReceived(
            rustls::AlertDescription::UnknownCA | rustls::AlertDescription::CertificateExpired,
        )) => "it does not know the key of this node: was the node removed from the cluster?"
            .to_owned(),
        Some(rustls::Error::InvalidMessage(_)) => "this is not a port of Warren".to_owned(),
        Some(error) => error.to_string(),
        None if error.kind() == io::ErrorKind::UnexpectedEof => {
            "it closed the connection: check that this is a port of Warren".to_owned()
        }
        None => error.to_string(),
    }
}
