//! A node's TLS port for other machines. A manager serves all remote requests on it; a worker only answers liveness
//! probes.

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
    ClientAuth, Credentials, HANDSHAKE_TIMEOUT, IsNode, Peer, ServerCertificate, TrustError,
    acceptor, peer_of,
};

/// Backoff after a failed accept, for example when the process is out of file descriptors.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

/// The capacity of the queue of probe connections waiting to be closed after their handshake.
const PROVED_QUEUED: usize = 16;

/// How often the server checks for idle connections.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// An accepted connection, which counts towards the limits until it ends.
pub(crate) struct Secured {
    stream: TlsStream<TcpStream>,
    remote: Remote,
    cut: Pin<Box<WaitForCancellationFutureOwned>>,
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
        let (id, connection) = self.all().enter(from, Instant::now());
        (connection, ConnectionSlot { connections: self.clone(), id })
    }

    fn all(&self) -> MutexGuard<'_, ConnectionLimit> {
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
        self.connections.all().leave(self.id);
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

/// Accepts connections until `shutdown`, and passes them on after their TLS handshake. `credentials` are those of the
/// server, and may be renewed in the meantime. `is_node` recognises the nodes of the cluster. Without it, the server
/// asks no client for a certificate.
///
/// # Errors
/// The certificate cannot be used.
pub(crate) async fn accept(
    listener: TcpListener,
    credentials: watch::Receiver<Option<Credentials>>,
    is_node: Option<IsNode>,
    served: mpsc::Sender<io::Result<Secured>>,
    shutdown: CancellationToken,
) -> Result<(), TrustError> {
    let Some(mut shown) = credentials.borrow().clone() else {
        return Err(TrustError::Handshake("this node has no certificate".to_owned()));
    };
    let certificate = ServerCertificate::new(&shown)?;
    let secure = acceptor(certificate.clone(), client_auth(&shown, is_node.as_ref()))?;
    let connections = OpenConnections::new(Limits::for_files(files_max()));
    let mut handshaker = Handshaker { acceptor: secure, served, is_node: is_node.clone() };
    let mut renewed = credentials;
    // The guest limit bounds this set too, since a connection is a guest until its handshake completes.
    let mut newcomers = JoinSet::new();
    let mut look = interval(CHECK_INTERVAL);
    look.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        tokio::select! {
            () = shutdown.cancelled() => return Ok(()),
            Ok(()) = renewed.changed() => {
                if let Some(new) = renewed.borrow_and_update().clone() {
                    certificate.replace(&new)?;
                    if new.authority != shown.authority {
                        let clients = client_auth(&new, is_node.as_ref());
                        handshaker.acceptor = acceptor(certificate.clone(), clients)?;
                    }
                    shown = new;
                    tracing::debug!(bytes = shown.certificate.len(), "certificate replaced");
                }
            }
            Some(_) = newcomers.join_next(), if !newcomers.is_empty() => {}
            _ = look.tick() => {
                close_idle(&connections);
            }
            accepted = listener.accept() => match accepted {
                Ok((stream, from)) => {
                    let (connection, slot) = connections.enter(from);
                    newcomers.spawn(handshaker.clone().receive(stream, connection, slot));
                }
                Err(error) => {
                    tracing::warn!(%error, "cannot accept a connection");
                    sleep(ACCEPT_PAUSE).await;
                }
            }
        }
    }
}

fn client_auth<'a>(shown: &'a Credentials, is_node: Option<&IsNode>) -> Option<ClientAuth<'a>> {
    is_node.map(|is_node| ClientAuth { ca: &shown.authority, is_node: Arc::clone(is_node) })
}

/// Answers other nodes' liveness probes on a worker. Nothing is served: each connection is closed after its handshake.
pub(crate) fn serve_liveness_probes(
    listener: TcpListener,
    credentials: watch::Receiver<Option<Credentials>>,
    tasks: &mut BackgroundTasks,
) {
    let (shaken, mut proved) = mpsc::channel(PROVED_QUEUED);
    tasks.spawn(BackgroundTask::Port, |stop| accept(listener, credentials, None, shaken, stop));
    // This ends together with the port.
    tasks.spawn_simple(BackgroundTask::Remote, |_| async move {
        while proved.recv().await.is_some() {}
    });
}

/// Closes idle connections and updates the metrics. It logs once for all of them, so that unauthenticated clients can't
/// flood the log.
fn close_idle(connections: &OpenConnections) {
    let (idle, displaced, (nodes, guests)) = {
        let mut all = connections.all();
        (all.cut_idle(Instant::now()), all.take_displaced(), all.count())
    };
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
    served: mpsc::Sender<io::Result<Secured>>,
    /// Recognises the nodes of the cluster by their keys.
    is_node: Option<IsNode>,
}

impl Handshaker {
    async fn receive(self, stream: TcpStream, connection: Connection, slot: ConnectionSlot) {
        let from = connection.peer();
        // Disable Nagle's algorithm. If that fails, small messages just arrive later.
        let _ = stream.set_nodelay(true);
        // A connection counts as idle during its handshake, so it can be evicted.
        let shaken = tokio::select! {
            () = connection.ends().cancelled() => return,
            shaken = timeout(HANDSHAKE_TIMEOUT, self.acceptor.accept(stream)) => shaken,
        };
        match shaken {
            Ok(Ok(stream)) => {
                let shown = stream.get_ref().1.peer_certificates().and_then(<[_]>::first);
                let peer = shown.and_then(|shown| peer_of(shown).ok());
                let is_node = |peer: &&Peer| self.is_node.as_ref().is_some_and(|is| is(&peer.key));
                if let Some(peer) = peer.as_ref().filter(is_node) {
                    // Identify the node by its key, since a certificate's owner could put any name in it.
                    slot.connections.all().is_node(slot.id, &peer.key.to_string());
                }
                let cut = Box::pin(connection.ends().clone().cancelled_owned());
                let remote = Remote { connection, peer };
                // This only fails if the server has stopped.
                let _ = self.served.send(Ok(Secured { stream, remote, cut, _slot: slot })).await;
            }
            Ok(Err(error)) => tracing::debug!(%from, %error, "the TLS handshake failed"),
            Err(_) => tracing::debug!(%from, "the TLS handshake timed out"),
        }
    }
}

mod io_impl {
    //! A [`Secured`] behaves like its stream until it is closed.

    use super::Secured;
    use std::io;
    use std::pin::Pin;
    use std::task::{Context, Poll};
    use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
    use tonic::transport::server::Connected;
    use warren_manager::access::Remote;

    impl Connected for Secured {
        type ConnectInfo = Remote;

        fn connect_info(&self) -> Remote {
            self.remote.clone()
        }
    }

    impl AsyncRead for Secured {
        fn poll_read(
            mut self: Pin<&mut Self>,
            cx: &mut Context<'_>,
            buf: &mut ReadBuf<'_>,
        ) -> Poll<io::Result<()>> {
            if self.cut.as_mut().poll(cx).is_ready() {
                return Poll::Ready(Err(io::ErrorKind::TimedOut.into()));
            }
            Pin::new(&mut self.stream).poll_read(cx, buf)
        }
    }

    impl AsyncWrite for Secured {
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
