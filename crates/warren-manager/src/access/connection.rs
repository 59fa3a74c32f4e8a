//! Per-connection state for a manager's port, shared by the listener and the auth middleware.

use std::net::SocketAddr;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};
use tokio_util::sync::CancellationToken;

/// A connection: its peer, its activity, and a way to close it.
#[derive(Clone, Debug)]
pub struct Connection {
    peer: SocketAddr,
    usage: Arc<Mutex<Usage>>,
    cut: CancellationToken,
}

/// The request extension that the listener adds to every call on the port.
#[derive(Clone, Debug)]
pub struct Remote {
    /// The connection of the call.
    pub connection: Connection,
    /// The node that the client certificate names. `None` without mTLS.
    pub peer: Option<warren_wire::pki::Peer>,
}

#[derive(Debug)]
struct Usage {
    /// The number of open calls.
    open: usize,
    /// Whether there has been a call.
    called: bool,
    /// Whether any call has presented a valid access token.
    known: bool,
    /// When the first open call started or, if none is open, when the last one ended.
    since: Instant,
}

/// The activity on a connection.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Activity {
    /// Whether a call is open.
    pub busy: bool,
    /// How long the connection has been busy or idle.
    pub lasts: Duration,
    /// Whether there has been a call at all.
    pub called: bool,
    /// Whether any call has presented a valid access token.
    pub known: bool,
}

/// A guard that marks a call as open on its connection until dropped.
#[derive(Debug)]
pub struct Busy(Connection);

impl Connection {
    /// A new connection from `peer`.
    #[must_use]
    pub fn new(peer: SocketAddr, now: Instant) -> Self {
        let usage =
            Arc::new(Mutex::new(Usage { open: 0, called: false, known: false, since: now }));
        Self { peer, usage, cut: CancellationToken::new() }
    }

    /// The address of the client.
    #[must_use]
    pub fn peer(&self) -> SocketAddr {
        self.peer
    }

    /// Counts a call as open until the returned value is dropped.
    #[must_use]
    pub fn call(&self) -> Busy {
        let mut usage = self.usage();
        if usage.open == 0 {
            usage.since = Instant::now();
        }
        usage.called = true;
        usage.open += 1;
        drop(usage);
        Busy(self.clone())
    }

    /// Marks the connection as authenticated by an access token.
    pub fn mark_known(&self) {
        self.usage().known = true;
    }

    /// The current activity.
    #[must_use]
    pub fn activity(&self, now: Instant) -> Activity {
        let usage = self.usage();
        let lasts = now.saturating_duration_since(usage.since);
        Activity { busy: usage.open > 0, lasts, called: usage.called, known: usage.known }
    }

    /// Closes the connection.
    pub fn cut(&self) {
        self.cut.cancel();
    }

    /// The token that is cancelled when the connection must close.
    #[must_use]
    pub fn ends(&self) -> &CancellationToken {
        &self.cut
    }

    fn usage(&self) -> MutexGuard<'_, Usage> {
        self.usage.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Drop for Busy {
    fn drop(&mut self) {
        let mut usage = self.0.usage();
        usage.open -= 1;
        usage.since = Instant::now();
    }
}
