//! A node's TLS port for other machines. A manager serves all remote requests on it; a worker only
//! answers liveness probes.

use crate::error::{Error, Kind, Result};
use crate::lifecycle::background::{BackgroundTask, BackgroundTasks};
use crate::listen;
use nix::sys::resource::{Resource, getrlimit};
use std::io;
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{mpsc, watch};
use tokio::task::JoinSet;
use tokio::time::{MissedTickBehavior, interval, sleep, timeout};
use tokio_rustls::TlsAcceptor;
use tokio_rustls::server::TlsStream;
use tokio_util::sync::{CancellationToken, WaitForCancellationFutureOwned};
use warren_manager::access::{Connection, ConnectionLimit, Limits, Remote};
use warren_manager::metrics;
use warren_wire::pki::{
    ClientAuth, Credentials, HANDSHAKE_TIMEOUT, IsNode, ServerCertificate, TrustError, acceptor,
    peer_of,
};

/// Backoff after a failed accept, for example when the process is out of file descriptors.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

/// The capacity of the queue of probe connections waiting to be closed after their handshake.
const PROBE_QUEUE_MAX: usize = 16;

/// How often the server checks for idle connections.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// An accepted connection, which counts towards the limits until it ends.
pub(crate) struct TlsConnection {
    stream: TlsStream<TcpStream>,
    remote: Remote,
    closed: Pin<Box<WaitForCancellationFutureOwned>>,
    _slot: ConnectionSlot,
}

/// The open connections of a port. Clones share them.
#[derive(Clone)]
pub(crate) struct OpenConnections(Arc<Mutex<ConnectionLimit>>);

impl OpenConnections {
    /// Starts without connections.
    pub(crate) fn new(limits: Limits) -> Self {
        Self(Arc::new(Mutex::new(ConnectionLimit::new(limits))))
    }

    /// Adds a connection, evicting another if there are too many.
    pub(crate) fn enter(&self, from: SocketAddr) -> (Connection, ConnectionSlot) {
        let (id, connection) = self.lock().enter(from, Instant::now());
        (connection, ConnectionSlot { connections: self.clone(), id })
    }

    fn lock(&self) -> MutexGuard<'_, ConnectionLimit> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// The slot of one connection among the open ones. Dropping it frees the slot.
pub(crate) struct ConnectionSlot {
    connections: OpenConnections,
    id: u64,
}

impl Drop for ConnectionSlot {
    fn drop(&mut self) {
        self.connections.lock().leave(self.id);
    }
}

/// Opens the port.
///
/// # Errors
/// The address is in use or not available. The error says what to do.
pub(crate) fn bind(address: SocketAddr) -> Result<TcpListener> {
    listen::tcp(address).map_err(|why| {
        Error::new(Kind::Failed, format!("cannot serve other nodes on {address}: {why}"))
            .hint("choose another address with --listen (port 0 takes a free one)")
    })
}

/// Accepts connections until `shutdown`, and passes them on after their TLS handshake.
/// `credentials` are those of the server, and may be renewed in the meantime. `is_node` recognises
/// the nodes of the cluster. Without it, the server asks no client for a certificate.
///
/// # Errors
/// The certificate cannot be used.
pub(crate) async fn accept(
    listener: TcpListener,
    credentials: watch::Receiver<Option<Credentials>>,
    is_node: Option<IsNode>,
    established: mpsc::Sender<io::Result<TlsConnection>>,
    shutdown: CancellationToken,
) -> Result<(), TrustError> {
    let Some(mut current) = credentials.borrow().clone() else {
        return Err(TrustError::Handshake("this node has no certificate".to_owned()));
    };
    let certificate = ServerCertificate::new(&current)?;
    let tls = acceptor(certificate.clone(), client_auth(&current, is_node.as_ref()))?;
    let connections = OpenConnections::new(Limits::for_files(files_max()));
    let mut handshaker = Handshaker { acceptor: tls, established, is_node: is_node.clone() };

    let mut renewals = credentials;
    // The guest limit bounds this set too, since a connection is a guest until its handshake
    // completes.
    let mut handshakes = JoinSet::new();
    let mut idle_check = interval(CHECK_INTERVAL);
    idle_check.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        tokio::select! {
            () = shutdown.cancelled() => return Ok(()),
            Ok(()) = renewals.changed() => {
                if let Some(new) = renewals.borrow_and_update().clone() {
                    certificate.replace(&new)?;
                    if new.authority != current.authority {
                        let clients = client_auth(&new, is_node.as_ref());
                        handshaker.acceptor = acceptor(certificate.clone(), clients)?;
                    }
                    current = new;
                    tracing::debug!(bytes = current.certificate.len(), "certificate replaced");
                }
            }
            Some(_) = handshakes.join_next(), if !handshakes.is_empty() => {}
            _ = idle_check.tick() => {
                close_idle(&connections);
            }
            accepted = listener.accept() => match accepted {
                Ok((stream, from)) => {
                    let (connection, slot) = connections.enter(from);
                    handshakes.spawn(handshaker.clone().handshake(stream, connection, slot));
                }
                Err(error) => {
                    tracing::warn!(%error, "cannot accept a connection");
                    sleep(ACCEPT_PAUSE).await;
                }
            }
        }
    }
}

fn client_auth<'a>(
    credentials: &'a Credentials,
    is_node: Option<&IsNode>,
) -> Option<ClientAuth<'a>> {
    is_node.map(|is_node| ClientAuth { ca: &credentials.authority, is_node: Arc::clone(is_node) })
}

/// Answers other nodes' liveness probes on a worker. Nothing is served: each connection is closed
/// after its handshake.
pub(crate) fn serve_liveness_probes(
    listener: TcpListener,
    credentials: watch::Receiver<Option<Credentials>>,
    tasks: &mut BackgroundTasks,
) {
    let (established, mut probes) = mpsc::channel(PROBE_QUEUE_MAX);
    tasks
        .spawn(BackgroundTask::Port, |stop| accept(listener, credentials, None, established, stop));
    // This ends together with the port.
    tasks.spawn_simple(BackgroundTask::Remote, |_| async move {
        while probes.recv().await.is_some() {}
    });
}

/// Closes idle connections and updates the metrics. It logs once for all of them, so that
/// unauthenticated clients can't flood the log.
fn close_idle(connections: &OpenConnections) {
    let mut limiter = connections.lock();
    let idle = limiter.close_idle(Instant::now());
    let displaced = limiter.take_evictions();
    let (nodes, guests) = limiter.count();
    drop(limiter);

    metrics::connections_cut("idle", idle);
    metrics::connections_cut("displaced", displaced);
    metrics::connections(nodes, guests);
    if displaced > 0 {
        tracing::debug!(
            displaced,
            nodes,
            guests,
            "closed some connections, because there were too many"
        );
    }
}

/// This process's file descriptor limit.
pub(crate) fn files_max() -> u64 {
    // Fall back to the default limit of most shells.
    getrlimit(Resource::RLIMIT_NOFILE).map_or(1024, |(soft, _)| soft)
}

/// Performs the TLS handshake of new connections.
#[derive(Clone)]
struct Handshaker {
    acceptor: TlsAcceptor,
    established: mpsc::Sender<io::Result<TlsConnection>>,
    /// Recognises the nodes of the cluster by their keys.
    is_node: Option<IsNode>,
}

impl Handshaker {
    async fn handshake(self, stream: TcpStream, connection: Connection, slot: ConnectionSlot) {
        let from = connection.peer();
        // Disable Nagle's algorithm. If that fails, small messages just arrive later.
        let _ = stream.set_nodelay(true);

        // A connection counts as idle during its handshake, so it can be evicted.
        let result = tokio::select! {
            () = connection.ends().cancelled() => return,
            result = timeout(HANDSHAKE_TIMEOUT, self.acceptor.accept(stream)) => result,
        };
        let stream = match result {
            Ok(Ok(stream)) => stream,
            Ok(Err(error)) => {
                tracing::debug!(%from, %error, "the TLS handshake failed");
                return;
            }
            Err(_) => {
                tracing::debug!(%from, "the TLS handshake timed out");
                return;
            }
        };

        let certificate = stream.get_ref().1.peer_certificates().and_then(<[_]>::first);
        let peer = certificate.and_then(|certificate| peer_of(certificate).ok());
        if let Some(peer) = &peer
            && let Some(is_node) = &self.is_node
            && is_node(&peer.key)
        {
            // Identify the node by its key, since a certificate's owner could put any name in it.
            slot.connections.lock().mark_as_node(slot.id, &peer.key.to_string());
        }

        let closed = Box::pin(connection.ends().clone().cancelled_owned());
        let remote = Remote { connection, peer };
        // This only fails if the server has stopped.
        let _ =
            self.established.send(Ok(TlsConnection { stream, remote, closed, _slot: slot })).await;
    }
}

mod io_impl {
    //! A [`TlsConnection`] behaves like its stream until it is closed.

    use super::TlsConnection;
    use std::io;
    use std::pin::Pin;
    use std::task::{Context, Poll};
    use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
    use tonic::transport::server::Connected;
    use warren_manager::access::Remote;

    impl Connected for TlsConnection {
        type ConnectInfo = Remote;

        fn connect_info(&self) -> Remote {
            self.remote.clone()
        }
    }

    impl AsyncRead for TlsConnection {
        fn poll_read(
            mut self: Pin<&mut Self>,
            cx: &mut Context<'_>,
            buf: &mut ReadBuf<'_>,
        ) -> Poll<io::Result<()>> {
            if self.closed.as_mut().poll(cx).is_ready() {
                return Poll::Ready(Err(io::ErrorKind::TimedOut.into()));
            }
            Pin::new(&mut self.stream).poll_read(cx, buf)
        }
    }

    impl AsyncWrite for TlsConnection {
        fn poll_write(
            mut self: Pin<&mut Self>,
            cx: &mut Context<'_>,
            buf: &[u8],
        ) -> Poll<io::Result<usize>> {
            Pin::new(&mut self.stream).poll_write(cx, buf)
        }

        fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
            Pin::new(&mut self.stream).poll_flush(cx)
        }

        fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
            Pin::new(&mut self.stream).poll_shutdown(cx)
        }
    }
}
