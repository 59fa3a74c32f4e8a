//! The DNS server. It serves sockets bound elsewhere, and answers from the latest view.

use crate::last_answers;
use crate::options::Options;
use crate::publish::{Publisher, Readiness, TrafficLease, Views};
use crate::resolver::Resolver;
use crate::shared::Shared;
use crate::sockets::Sockets;
use crate::{tcp, udp};
use hickory_server::server::RequestHandler;
use std::collections::BTreeMap;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use tokio::net::TcpListener;
use tokio::sync::watch;
use tokio::task::{JoinError, JoinSet};
use tokio_util::sync::{CancellationToken, DropGuard};
use warren_core::spec::ServiceName;

/// Answers DNS queries about the cluster from the latest view. Dropping it closes its copies of the
/// sockets; other processes can keep using theirs.
pub struct Server {
    shared: Arc<Shared>,
    acked: watch::Receiver<u64>,
    /// Dropping an address's guard stops its loops.
    addresses: BTreeMap<SocketAddr, DropGuard>,
    loops: JoinSet<()>,
}

impl Server {
    /// Creates a server without sockets. It answers from `views`, as long as `lease` allows.
    ///
    /// # Panics
    /// If called outside a tokio runtime.
    #[must_use]
    pub fn new(options: Options, views: Views, readiness: Readiness, lease: TrafficLease) -> Self {
        let shared = Arc::new(Shared::new(options, &views.borrow(), &readiness.borrow()));
        let (acks, acked) = watch::channel(0);
        let publisher = Publisher { views, readiness, lease, shared: shared.clone(), acked: acks };
        let mut loops = JoinSet::new();
        loops.spawn(publisher.run());
        Self { shared, acked, addresses: BTreeMap::new(), loops }
    }

    /// Starts answering queries on `sockets`, replacing any existing sockets for the same address.
    ///
    /// # Errors
    /// The socket options can't be set.
    pub fn add(&mut self, sockets: Sockets) -> io::Result<()> {
        let address = sockets.address();
        let stop = CancellationToken::new().drop_guard();
        sockets.tcp.set_nonblocking(true)?;
        let listener = TcpListener::from_std(sockets.tcp.into())?;
        for socket in sockets.udp {
            udp::start(&self.shared, socket, &mut self.loops, stop.token())?;
        }
        self.loops.spawn(tcp::run(self.shared.clone(), listener, stop.token().clone()));
        self.addresses.insert(address, stop);
        self.forward();
        Ok(())
    }

    /// Returns the resolver, for use with hickory-server's own `Server`. Queries that arrive that
    /// way aren't subject to this server's limits on connections and response rates.
    #[must_use]
    pub fn handler(&self) -> impl RequestHandler + use<> {
        Resolver { shared: self.shared.clone() }
    }

    /// Closes an address's sockets within a second. Queries that have already arrived are still
    /// answered.
    pub fn remove(&mut self, address: SocketAddr) {
        if self.addresses.remove(&address).is_some() {
            self.forward();
        }
    }

    /// Answers REFUSED when these clients ask for names outside the cluster, so that they try their
    /// next DNS server.
    pub fn refuse_foreign_names(&self, clients: Vec<std::net::IpAddr>) {
        self.shared.no_forward_clients.store(Arc::new(clients));
    }

    /// Rebuilds the forwarder, excluding this server's own addresses.
    fn forward(&self) {
        let ours: Vec<_> = self.addresses.keys().copied().collect();
        self.shared.forward_except_to(&ours);
    }

    /// Returns the newest traffic epoch that the server answers from; 0 before the first one.
    #[must_use]
    pub fn acked(&self) -> watch::Receiver<u64> {
        self.acked.clone()
    }

    /// The latest traffic epoch in which an answer included one of this service's tasks, or 0 if
    /// none has. Hash collisions can make it too high, but never too low.
    #[must_use]
    pub fn last_named(&self, service: &ServiceName) -> u64 {
        self.shared.last_answers.last(last_answers::slot(service.as_str().as_bytes()))
    }

    /// Completes when part of the server has panicked. Some queries then go unanswered, so the
    /// process should exit and be restarted.
    pub async fn failed(&mut self) -> JoinError {
        loop {
            match self.loops.join_next().await {
                Some(Err(error)) => return error,
                // A removed address's loops have finished.
                Some(Ok(())) => {}
                None => std::future::pending().await,
            }
        }
    }
}
