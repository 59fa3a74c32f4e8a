//! The per-thread pool of upstream connections.
//!
//! An HTTP/2 connection only serves one client address at a time. Many servers close the whole
//! connection over a single bad header, so otherwise anyone could break other clients' streams.

use super::upload::Upload;
use h2::client::SendRequest;
use hyper::body::Bytes;
use hyper::client::conn::http1;
use std::cell::RefCell;
use std::collections::HashMap;
use std::net::{IpAddr, SocketAddrV4};
use std::rc::Rc;
use std::task::{Context, Poll, Waker};
use std::time::Duration;
use tokio::task::AbortHandle;
use tokio::time::Instant;

/// Maximum number of idle connections per address. They're left over from bursts, and close soon.
const IDLE_MAX: usize = 1024;
/// Maximum concurrent streams per HTTP/2 connection. Servers should allow at least 100 (RFC 9113,
/// section 6.5.2).
pub(super) const STREAMS_MAX: u32 = 100;
/// Maximum number of requests over an HTTP/2 connection's lifetime. By default nginx refuses any
/// beyond this, and those with a large body can't be replayed.
const REQUESTS_MAX: u32 = 1000;

/// Open connections to tasks.
pub(in crate::threads) struct Pool {
    /// How long an idle connection remains reusable.
    reuse: Duration,
    http1: RefCell<HashMap<SocketAddrV4, Vec<Idle>>>,
    http2: RefCell<HashMap<Key, Vec<Stream>>>,
}

/// What HTTP/2 connections are pooled by.
#[derive(PartialEq, Eq, Hash)]
struct Key {
    address: SocketAddrV4,
    /// The client that uses them, or `None` if they're idle.
    client: Option<IpAddr>,
}

/// An idle HTTP/1 connection.
struct Idle {
    connection: Exclusive,
    since: Instant,
}

/// An upstream connection, checked out for one request.
pub(super) enum Connection {
    Http1(Exclusive),
    Http2(Stream),
}

impl Connection {
    /// Aborts an exchange whose response completed before the task read the whole request.
    /// Otherwise the client would wait for the task to read the rest, which it may never do.
    pub(super) fn abort(self) {
        if let Self::Http1(Exclusive { driver, .. }) = self {
            driver.abort();
        }
    }
}

/// An HTTP/1 connection, which carries one request at a time.
pub(super) struct Exclusive {
    pub(super) sender: http1::SendRequest<Upload>,
    /// Closes the connection immediately.
    pub(super) driver: AbortHandle,
    /// Whether later requests may use it.
    pub(super) is_shared: bool,
    /// Whether it has carried an NTLM or Negotiate login. Those authenticate the connection instead
    /// of the request (RFC 4559), so it then belongs to one client.
    pub(super) is_logged_in: bool,
}

/// A stream slot on an HTTP/2 connection.
#[derive(Clone)]
pub(super) struct Stream {
    pub(super) sender: SendRequest<Bytes>,
    /// Reference-counts the streams: each request holds a reference, and so does the pool.
    streams: Rc<()>,
    client: IpAddr,
    /// How many requests the connection has carried so far.
    requests: u32,
    since: Instant,
}

impl Stream {
    pub(super) fn new(sender: SendRequest<Bytes>, client: IpAddr) -> Self {
        Self { sender, streams: Rc::default(), client, requests: 1, since: Instant::now() }
    }

    /// Whether the connection can take another request right away. Some servers allow fewer streams
    /// than they should.
    fn is_usable(&mut self) -> bool {
        let open = Rc::strong_count(&self.streams) - 1;
        open < STREAMS_MAX as usize
            && self.requests < REQUESTS_MAX
            && open < self.sender.current_max_send_streams()
            && !self.is_closed()
    }

    /// Claims a slot for another request.
    fn take(&mut self, client: IpAddr) -> Self {
        self.client = client;
        self.requests += 1;
        self.since = Instant::now();
        self.clone()
    }

    /// Whether the connection has closed or the task has sent `GOAWAY`.
    fn is_closed(&mut self) -> bool {
        let ready = self.sender.poll_ready(&mut Context::from_waker(Waker::noop()));
        matches!(ready, Poll::Ready(Err(_)))
    }

    fn is_idle(&self) -> bool {
        Rc::strong_count(&self.streams) == 1
    }
}

impl Pool {
    pub(in crate::threads) fn new(reuse: Duration) -> Self {
        Self { reuse, http1: RefCell::default(), http2: RefCell::default() }
    }

    /// Checks out a stream on an HTTP/2 connection that `client` already uses, or on an idle one.
    pub(super) fn take_http2(&self, address: SocketAddrV4, client: IpAddr) -> Option<Connection> {
        let mut all = self.http2.borrow_mut();
        if let Some(own) = all.get_mut(&Key { address, client: Some(client) }) {
            for open in own.iter_mut().rev() {
                if open.is_usable() {
                    return Some(Connection::Http2(open.take(client)));
                }
            }
        }

        // Idle connections that have become unusable are dropped along the way.
        let idle = all.get_mut(&Key { address, client: None })?;
        let mut open = idle.pop()?;
        while !open.is_usable() {
            open = idle.pop()?;
        }

        let stream = open.take(client);
        all.entry(Key { address, client: Some(client) }).or_default().push(open);
        Some(Connection::Http2(stream))
    }

    /// Checks out an idle HTTP/1 connection.
    pub(super) fn take_http1(&self, address: SocketAddrV4) -> Option<Connection> {
        let mut all = self.http1.borrow_mut();
        let idle = all.get_mut(&address)?;
        // LIFO: the last one was used most recently.
        while let Some(Idle { connection, since }) = idle.pop() {
            if since.elapsed() < self.reuse && connection.sender.is_ready() {
                return Some(Connection::Http1(connection));
            }
        }
        None
    }

    /// Returns a connection to the pool after its response has completed.
    pub(super) fn put(&self, address: SocketAddrV4, connection: Connection) {
        match connection {
            Connection::Http1(connection) => self.put_http1(address, connection),
            Connection::Http2(stream) => self.put_http2(address, &stream),
        }
    }

    /// Pools a connection unless the task wants to close it, in which case it isn't ready.
    fn put_http1(&self, address: SocketAddrV4, connection: Exclusive) {
        if connection.is_shared && !connection.is_logged_in && connection.sender.is_ready() {
            let mut all = self.http1.borrow_mut();
            let idle = all.entry(address).or_default();
            if idle.len() < IDLE_MAX {
                idle.push(Idle { connection, since: Instant::now() });
            }
        }
    }

    /// Makes a connection available to all clients if this was its last in-flight request.
    fn put_http2(&self, address: SocketAddrV4, stream: &Stream) {
        // One reference is the pool's, and one is this request's.
        if Rc::strong_count(&stream.streams) > 2 {
            return;
        }
        let mut all = self.http2.borrow_mut();
        let Some(own) = all.get_mut(&Key { address, client: Some(stream.client) }) else { return };
        let Some(at) = own.iter().position(|open| Rc::ptr_eq(&open.streams, &stream.streams))
        else {
            return;
        };

        let open = own.swap_remove(at);
        let idle = all.entry(Key { address, client: None }).or_default();
        if idle.len() < IDLE_MAX {
            idle.push(open);
        }
    }

    /// Adds a new HTTP/2 connection to the pool, so that the same client's other requests can be
    /// multiplexed on it.
    pub(super) fn share(&self, address: SocketAddrV4, stream: &Stream) {
        let mut all = self.http2.borrow_mut();
        all.entry(Key { address, client: Some(stream.client) }).or_default().push(stream.clone());
    }

    /// Closes the connections that have been idle for too long.
    pub(in crate::threads) fn close_idle(&self) {
        self.http1.borrow_mut().retain(|_, idle| {
            let is_open = |idle: &Idle| !idle.connection.sender.is_closed();
            idle.retain(|idle| idle.since.elapsed() < self.reuse && is_open(idle));
            !idle.is_empty()
        });

        self.http2.borrow_mut().retain(|_, open| {
            let is_old = |open: &Stream| open.is_idle() && open.since.elapsed() >= self.reuse;
            open.retain_mut(|open| !open.is_closed() && !is_old(open));
            !open.is_empty()
        });
    }
}
