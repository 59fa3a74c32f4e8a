//! Connections to managers: addresses, timeouts, message size limits, and Unix socket peer
//! credentials.

use crate::pki::{
    Credentials, Fingerprint, HANDSHAKE_TIMEOUT, MANAGER_NAME, TrustError, Via, check_alive,
    connect_by_key, signer_of,
};
use hyper_util::rt::TokioIo;
use std::collections::BTreeSet;
use std::fmt;
use std::io;
use std::os::fd::AsFd;
use std::os::unix::fs::{FileTypeExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::str::FromStr;
use std::sync::{Mutex, PoisonError};
use std::time::Duration;
use tokio::net::{TcpStream, UnixListener, UnixStream};
use tokio::sync::watch;
use tokio_rustls::client::TlsStream;
use tonic::transport::server::UdsConnectInfo;
use tonic::transport::{Certificate, Channel, ClientTlsConfig, Endpoint};
use warren_core::cluster::known_managers::KnownManager;
use warren_core::id::NodeId;

/// Maximum request size for the public API. The largest valid spec has 128 KiB of environment, 128
/// KiB of command and two sets of 64 labels of 4 KiB, which is under 1 MiB.
pub const REQUEST_BYTES_MAX: usize = 4 * 1024 * 1024;
/// Maximum response size for the public API: twice a list of 50,000 tasks at 600 bytes each.
pub const RESPONSE_BYTES_MAX: usize = 64 * 1024 * 1024;
/// Maximum size of a message from a manager to an agent. It fits a node's 252 tasks, each with a
/// spec of the maximum size.
pub const SESSION_BYTES_MAX: usize = 256 * 1024 * 1024;
/// Maximum size of a message from an agent to a manager. A node's request history for one service
/// needs nearly all of it. A larger message ends the session, so agents bound everything they send.
pub const AGENT_BYTES_MAX: usize = 1024 * 1024;
/// The HTTP/2 flow control window per stream. At a 10ms round trip, it's enough for 100 MiB/s.
pub const STREAM_WINDOW_BYTES: u32 = 1024 * 1024;
/// The HTTP/2 flow control window per connection, as large as 1,024 stream windows. With less,
/// unread streams would stall the others, such as a node's heartbeats.
pub const CONNECTION_WINDOW_BYTES: u32 = 1024 * STREAM_WINDOW_BYTES;
/// The timeout for opening a connection. It is too short for three retransmissions of a lost SYN.
pub const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);
/// The keep-alive interval: after this time without traffic, a ping checks the other end.
pub const KEEP_ALIVE_INTERVAL: Duration = Duration::from_secs(15);
/// How long to wait for a keep-alive ping to be acknowledged before closing the connection.
pub const KEEP_ALIVE_TIMEOUT: Duration = Duration::from_secs(10);
/// Maximum length of a Unix socket path: the kernel's `sun_path`, leaving room for the trailing
/// NUL.
pub const SOCKET_PATH_BYTES_MAX: usize = 107;

/// The socket in a node's data directory for the command line.
pub const API_SOCKET: &str = "warren.sock";

/// The address of a manager.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Target {
    /// A unix socket on this machine.
    Unix(PathBuf),
    /// A host and port.
    Tcp(String),
}

/// A string that isn't a valid [`Target`].
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{0:?} is not an address: write HOST:PORT, or unix:/path/to/the/socket")]
pub struct InvalidTarget(String);

impl FromStr for Target {
    type Err = InvalidTarget;

    fn from_str(text: &str) -> Result<Self, InvalidTarget> {
        let invalid = || InvalidTarget(text.to_owned());
        if let Some(path) = text.strip_prefix("unix:") {
            let path = path.strip_prefix("//").unwrap_or(path);
            return if path.starts_with('/') {
                Ok(Self::Unix(PathBuf::from(path)))
            } else {
                Err(invalid())
            };
        }

        let address = text.strip_prefix("http://").unwrap_or(text);
        let (host, port) = address.rsplit_once(':').ok_or_else(invalid)?;
        let is_valid_port = port.parse::<u16>().is_ok_and(|port| port > 0);
        if !is_valid_port || !is_valid_host(host) {
            return Err(invalid());
        }
        Ok(Self::Tcp(address.to_owned()))
    }
}

/// Whether `host` looks like a hostname, an IPv4 address, or an IPv6 address in brackets.
fn is_valid_host(host: &str) -> bool {
    if let Some(address) = host.strip_prefix('[').and_then(|host| host.strip_suffix(']')) {
        return address.parse::<std::net::Ipv6Addr>().is_ok();
    }
    let is_allowed = |c: char| c.is_ascii_alphanumeric() || matches!(c, '.' | '-' | '_');
    !host.is_empty() && host.chars().all(is_allowed)
}

impl fmt::Display for Target {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Unix(path) => write!(f, "unix:{}", path.display()),
            Self::Tcp(address) => f.write_str(address),
        }
    }
}

/// A failed connection attempt.
#[derive(Debug, thiserror::Error)]
#[error("cannot reach {target}")]
pub struct ConnectError {
    /// The target of the attempt.
    pub target: Target,
    /// The cause.
    #[source]
    pub source: tonic::transport::Error,
}

/// Returns the endpoint of `target` with Warren's timeouts. The caller connects immediately or at
/// the first call.
///
/// # Errors
/// The target cannot be written as a URI.
pub fn endpoint(target: &Target) -> Result<Endpoint, ConnectError> {
    let uri = match target {
        Target::Unix(path) => format!("unix:{}", path.display()),
        Target::Tcp(address) => format!("http://{address}"),
    };
    let endpoint = Endpoint::try_from(uri)
        .map_err(|source| ConnectError { target: target.clone(), source })?;
    Ok(configure(endpoint))
}

fn configure(endpoint: Endpoint) -> Endpoint {
    endpoint
        .connect_timeout(CONNECT_TIMEOUT)
        .tcp_nodelay(true)
        .initial_stream_window_size(STREAM_WINDOW_BYTES)
        .initial_connection_window_size(CONNECTION_WINDOW_BYTES)
        .http2_keep_alive_interval(KEEP_ALIVE_INTERVAL)
        .keep_alive_timeout(KEEP_ALIVE_TIMEOUT)
        .keep_alive_while_idle(true)
}

/// Connects to `target` immediately. A TCP connection is neither encrypted nor authenticated.
///
/// # Errors
/// The target can't be reached within [`CONNECT_TIMEOUT`].
pub async fn connect(target: &Target) -> Result<Channel, ConnectError> {
    let connected = endpoint(target)?.connect().await;
    connected.map_err(|source| ConnectError { target: target.clone(), source })
}

/// The current certificate and key of a node, whose certificate is renewed while it runs. `None`
/// for a client without a certificate.
pub type CurrentCredentials = watch::Receiver<Option<Credentials>>;

/// Connects as a node: over mTLS, and only to peers whose keys are pinned.
#[derive(Clone, Debug)]
pub struct Dialer {
    credentials: CurrentCredentials,
    managers: watch::Receiver<Vec<KnownManager>>,
}

impl Dialer {
    /// Creates a dialer that always uses the newest certificate and the newest list of managers.
    #[must_use]
    pub fn new(
        credentials: CurrentCredentials,
        managers: watch::Receiver<Vec<KnownManager>>,
    ) -> Self {
        Self { credentials, managers }
    }

    /// Creates a dialer for unix sockets only.
    #[must_use]
    pub fn local() -> Self {
        Self { credentials: watch::channel(None).1, managers: watch::channel(Vec::new()).1 }
    }

    /// Connects to a manager immediately. At a TCP address, the peer must be one of the known
    /// managers.
    ///
    /// # Errors
    /// No manager is known, the target is unreachable, or the peer isn't a known manager.
    pub async fn connect(&self, target: &Target) -> Result<Channel, DialError> {
        let Target::Tcp(address) = target else { return Ok(connect(target).await?) };
        let keys = keys_of(&self.managers.borrow());
        if keys.is_empty() {
            return Err(DialError::NoManager);
        }
        let (_, channel) = open(address, keys, self.credentials.clone(), &Via::Direct).await?;
        Ok(channel)
    }

    /// Returns a lazy channel to the manager `node`, which reconnects if the connection breaks.
    ///
    /// # Errors
    /// The node is not a known manager.
    pub fn to_manager(&self, node: NodeId, address: &str) -> Result<Channel, DialError> {
        let key = self.key_of(node)?;
        Ok(reconnecting(
            address.to_owned(),
            [key].into(),
            self.credentials.clone(),
            Via::Direct,
            None,
        ))
    }

    /// Connects to the manager `node` immediately. The connection closes when the second value is
    /// dropped.
    ///
    /// # Errors
    /// The node isn't a known manager, or is unreachable.
    pub async fn connect_to_manager(
        &self,
        node: NodeId,
        address: &str,
    ) -> Result<(Channel, ShutdownGuard), DialError> {
        let key = self.key_of(node)?;
        let own = self.credentials.borrow().clone();
        let (_, stream) = connect_by_key(address, [key].into(), own.as_ref(), &Via::Direct).await?;

        let socket = stream.get_ref().0.as_fd().try_clone_to_owned();
        let socket = socket.map_err(|error| TrustError::Handshake(error.to_string()))?;

        let address = address.to_owned();
        let credentials = self.credentials.clone();
        let channel = reconnecting(address, [key].into(), credentials, Via::Direct, Some(stream));
        Ok((channel, ShutdownGuard(socket.into())))
    }

    fn key_of(&self, node: NodeId) -> Result<Fingerprint, DialError> {
        let managers = self.managers.borrow();
        let known = managers.iter().find(|manager| manager.node == node);
        known.and_then(|manager| manager.key.parse().ok()).ok_or(DialError::NotManager(node))
    }

    /// Checks that the node with `key` is alive at `address`.
    ///
    /// # Errors
    /// This node has no certificate yet, or [`check_alive`] fails.
    pub async fn check_alive(&self, address: &str, key: Fingerprint) -> Result<(), TrustError> {
        let own = self.credentials.borrow().clone();
        let own =
            own.ok_or_else(|| TrustError::Handshake("this node has no certificate yet".into()))?;
        check_alive(address, key, &own).await
    }

    /// The key identifier of the CA that signed this node's certificate.
    #[must_use]
    pub fn signer(&self) -> Option<Vec<u8>> {
        signer_of(&self.credentials.borrow().as_ref()?.certificate_der().ok()?)
    }

    /// The addresses of the known managers.
    #[must_use]
    pub fn managers(&self) -> Vec<String> {
        self.managers.borrow().iter().map(|manager| manager.address.clone()).collect()
    }

    /// Waits until a manager is known.
    pub async fn wait_for_managers(&self) {
        let mut managers = self.managers.clone();
        if managers.wait_for(|known| !known.is_empty()).await.is_err() {
            std::future::pending::<()>().await;
        }
    }

    /// Whether this is the key of a known manager.
    #[must_use]
    pub fn knows(&self, key: &Fingerprint) -> bool {
        keys_of(&self.managers.borrow()).contains(key)
    }
}

/// Shuts a connection down on drop, even with data in flight.
#[derive(Debug)]
pub struct ShutdownGuard(std::net::TcpStream);

impl Drop for ShutdownGuard {
    fn drop(&mut self) {
        // This fails if the connection is closed already.
        let _ = self.0.shutdown(std::net::Shutdown::Both);
    }
}

fn keys_of(managers: &[KnownManager]) -> BTreeSet<Fingerprint> {
    managers.iter().filter_map(|manager| manager.key.parse().ok()).collect()
}

/// Connects to `address`, where the peer must be one of the `known` managers. Returns that
/// manager's key.
///
/// # Errors
/// The address is unreachable, or the peer isn't a known manager.
pub async fn connect_known(
    address: &str,
    known: &[KnownManager],
    credentials: CurrentCredentials,
    via: &Via,
) -> Result<(Fingerprint, Channel), TrustError> {
    open(address, keys_of(known), credentials, via).await
}

async fn open(
    address: &str,
    keys: BTreeSet<Fingerprint>,
    credentials: CurrentCredentials,
    via: &Via,
) -> Result<(Fingerprint, Channel), TrustError> {
    let own = credentials.borrow().clone();
    let (key, stream) = connect_by_key(address, keys, own.as_ref(), via).await?;
    Ok((
        key,
        reconnecting(address.to_owned(), [key].into(), credentials, via.clone(), Some(stream)),
    ))
}

/// Returns a channel that uses the connection `first`, and opens a new one whenever it has none.
fn reconnecting(
    address: String,
    keys: BTreeSet<Fingerprint>,
    credentials: CurrentCredentials,
    via: Via,
    first: Option<TlsStream<TcpStream>>,
) -> Channel {
    let first = Mutex::new(first);
    let connector = tower::service_fn(move |_| {
        let address = address.clone();
        let keys = keys.clone();
        let via = via.clone();
        let own_credentials = credentials.borrow().clone();
        let first = first.lock().unwrap_or_else(PoisonError::into_inner).take();
        async move {
            match first {
                Some(stream) => Ok(TokioIo::new(stream)),
                None => {
                    let connected =
                        connect_by_key(&address, keys, own_credentials.as_ref(), &via).await;
                    connected.map(|(_, stream)| TokioIo::new(stream))
                }
            }
        }
    });

    // This address is not used, since the connector knows the real one.
    let endpoint = configure(Endpoint::from_static("http://warren"));
    endpoint.connect_timeout(HANDSHAKE_TIMEOUT).connect_with_connector_lazy(connector)
}

/// Connects to a manager without a client certificate, verifying it only against its CA's
/// certificate (PEM). This is how machines and users with a token make first contact.
///
/// # Errors
/// The address can't be reached within [`CONNECT_TIMEOUT`], or the peer isn't a manager of that CA.
pub async fn connect_by_ca(address: &str, ca: &str) -> Result<Channel, ConnectError> {
    let target = Target::Tcp(address.to_owned());
    let tls = ClientTlsConfig::new()
        .ca_certificate(Certificate::from_pem(ca))
        .domain_name(MANAGER_NAME)
        .timeout(HANDSHAKE_TIMEOUT);
    // The URI is only the address. The certificate has another name, which is set above.
    let connect_error = |source| ConnectError { target: target.clone(), source };
    let endpoint = Endpoint::try_from(format!("https://{address}")).map_err(connect_error)?;
    let endpoint = endpoint.tls_config(tls).map_err(connect_error)?;
    configure(endpoint).connect().await.map_err(connect_error)
}

/// A failed connection attempt of a node.
#[derive(Debug, thiserror::Error)]
pub enum DialError {
    /// The node does not know any manager yet.
    #[error("this node does not know any manager yet")]
    NoManager,
    /// The other node is not a manager that this node knows.
    #[error("{0} is not a manager that this node knows")]
    NotManager(NodeId),
    /// The TLS connection failed: the peer was unreachable, or has a different key.
    #[error(transparent)]
    Tls(#[from] TrustError),
    /// The connection to a unix socket failed.
    #[error(transparent)]
    Connect(#[from] ConnectError),
}

/// Listens on a unix socket at `path` that only its owner may connect to. It replaces the socket of
/// a dead process, but not that of a running one.
///
/// # Errors
/// `AddrInUse`: another process listens there. `InvalidInput`: the path is too long, or the file
/// there is not a socket. Otherwise the error of the file system.
pub async fn listen_unix(path: &Path) -> io::Result<UnixListener> {
    if path.as_os_str().len() > SOCKET_PATH_BYTES_MAX {
        return Err(invalid_input(format!(
            "{} is longer than {SOCKET_PATH_BYTES_MAX} bytes, the limit for the path of a socket: \
             choose a shorter data directory",
            path.display()
        )));
    }
    clear_stale(path).await?;
    let listener = UnixListener::bind(path)?;
    std::fs::set_permissions(path, std::fs::Permissions::from_mode(0o600))?;
    Ok(listener)
}

async fn clear_stale(path: &Path) -> io::Result<()> {
    let metadata = match std::fs::symlink_metadata(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
        metadata => metadata?,
    };
    if !metadata.file_type().is_socket() {
        return Err(invalid_input(format!(
            "{} is not a socket: delete or rename it",
            path.display()
        )));
    }

    // Only a refused connection shows that the socket's process is gone.
    let connected = tokio::time::timeout(CONNECT_TIMEOUT, UnixStream::connect(path)).await;
    match connected {
        Ok(Err(error)) if error.kind() == io::ErrorKind::ConnectionRefused => {
            std::fs::remove_file(path)
        }
        Ok(Err(error)) => Err(error),
        Ok(Ok(_)) | Err(_) => Err(io::Error::new(
            io::ErrorKind::AddrInUse,
            format!("another process listens on {}", path.display()),
        )),
    }
}

fn invalid_input(problem: String) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidInput, problem)
}

/// The user ID at the other end of the unix socket that a request came through.
#[must_use]
pub fn peer_uid<T>(request: &tonic::Request<T>) -> Option<u32> {
    let info = request.extensions().get::<UdsConnectInfo>()?;
    info.peer_cred.map(|peer| peer.uid())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn targets_round_trip_through_text() {
        for text in ["unix:/run/w.sock", "127.0.0.1:7400", "[::1]:7400", "node-1.lan:1"] {
            assert_eq!(text.parse::<Target>().unwrap().to_string(), text);
        }
        assert_eq!("http://a:1".parse(), Ok(Target::Tcp("a:1".to_owned())));
        for wrong in ["", "a", "a:0", "a:70000", ":1", "unix:w.sock", "a b:1", "[x]:1", "::1:1"] {
            assert!(wrong.parse::<Target>().is_err(), "{wrong}");
        }
    }

    #[tokio::test]
    async fn socket_is_owner_only_and_replaced_only_when_stale() {
        let dir = std::env::temp_dir().join(format!("warren-wire-{}", std::process::id()));
        std::fs::create_dir_all(&dir).unwrap();
        let path = dir.join("w.sock");

        let listener = listen_unix(&path).await.unwrap();
        let mode = std::fs::metadata(&path).unwrap().permissions().mode();
        assert_eq!(mode & 0o777, 0o600);
        let second = listen_unix(&path).await.unwrap_err();
        assert_eq!(second.kind(), io::ErrorKind::AddrInUse);

        drop(listener);
        assert!(path.exists(), "a dead process leaves its socket behind");
        drop(listen_unix(&path).await.unwrap());

        std::fs::remove_file(&path).unwrap();
        std::fs::write(&path, "precious").unwrap();
        let file = listen_unix(&path).await.unwrap_err();
        assert_eq!(file.kind(), io::ErrorKind::InvalidInput);
        let long = dir.join("x".repeat(120));
        assert_eq!(listen_unix(&long).await.unwrap_err().kind(), io::ErrorKind::InvalidInput);
        std::fs::remove_dir_all(&dir).unwrap();
    }
}
