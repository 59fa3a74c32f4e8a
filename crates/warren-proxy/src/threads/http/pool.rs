//! Open connections to tasks, which later requests of the same thread use again.
//!
//! An HTTP/2 connection carries the requests of one client address at a time. Many servers end a whole connection
//! because of one bad header, so otherwise anybody could break the streams of others.

use super::upload::Upload;
use h2::client::SendRequest;
use hyper::body::Bytes;
use hyper::client::conn::http1;
use std::cell::RefCell;
use std::collections::HashMap;
use std::iter::from_fn;
use std::net::{IpAddr, SocketAddrV4};
use std::rc::Rc;
use std::task::{Context, Poll, Waker};
use std::time::Duration;
use tokio::task::AbortHandle;
use tokio::time::Instant;

/// The most idle connections to one address. They are left over from a burst of requests, and close soon.
const IDLE_MAX: usize = 1024;
/// The most streams in one HTTP/2 connection. Servers should allow at least 100 (RFC 9113, section 6.5.2).
pub(super) const STREAMS_MAX: u32 = 100;
/// The most requests that an HTTP/2 connection carries in its life. By default, nginx refuses further ones, and those
/// with a large body cannot be sent again.
const REQUESTS_MAX: u32 = 1000;

/// Open connections to tasks.
pub(in crate::threads) struct Pool {
    /// How long an idle connection may be used again.
    reuse: Duration,
    http1: RefCell<HashMap<SocketAddrV4, Vec<Idle>>>,
    http2: RefCell<HashMap<Owner, Vec<Stream>>>,
}

/// The task of HTTP/2 connections, and the client that uses them. Without a client, they are idle.
type Owner = (SocketAddrV4, Option<IpAddr>);

/// An HTTP/1 connection without a request.
struct Idle {
    connection: Exclusive,
    since: Instant,
}

/// A place for one request on a connection.
pub(super) enum Connection {
    Http1(Exclusive),
    Http2(Stream),
}

impl Connection {
    /// Ends an exchange whose answer is complete, although the task has not taken the whole request. Otherwise, the
    /// client would wait until the task takes the rest, which it may never do.
    pub(super) fn give_up(self) {
        if let Self::Http1(Exclusive { end, .. }) = self {
            end.abort();
        }
    }
}

/// An HTTP/1 connection, which carries one request at a time.
pub(super) struct Exclusive {
    pub(super) sender: http1::SendRequest<Upload>,
    /// Ends the connection at once.
    pub(super) end: AbortHandle,
    /// Whether later requests may use it.
    pub(super) is_shared: bool,
}

/// A share of an HTTP/2 connection.
#[derive(Clone)]
pub(super) struct Stream {
    pub(super) sender: SendRequest<Bytes>,
    /// Each request on the connection has a copy, and so has the pool.
    streams: Rc<()>,
    client: IpAddr,
    /// How many requests the connection has got so far.
    requests: u32,
    since: Instant,
}

impl Stream {
    pub(super) fn new(sender: SendRequest<Bytes>, client: IpAddr) -> Self {
        Self { sender, streams: Rc::default(), client, requests: 1, since: Instant::now() }
    }

    /// Whether the connection takes another request at once. Some servers allow fewer streams than they should.
    fn is_usable(&mut self) -> bool {
        let open = Rc::strong_count(&self.streams) - 1;
        open < STREAMS_MAX as usize
            && self.requests < REQUESTS_MAX
            && open < self.sender.current_max_send_streams()
            && !self.is_closed()
    }

    /// Takes a place for another request.
    fn take(&mut self, client: IpAddr) -> Self {
        (self.client, self.requests, self.since) = (client, self.requests + 1, Instant::now());
        self.clone()
    }

    /// Whether the connection has ended, or the task has announced its end.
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

    /// Takes a place on an HTTP/2 connection to a task that `client` uses already, or on an idle one.
    pub(super) fn take_http2(&self, address: SocketAddrV4, client: IpAddr) -> Option<Connection> {
        let mut all = self.http2.borrow_mut();
        let mut own = all.get_mut(&(address, Some(client))).into_iter().flatten().rev();
        if let Some(stream) = own.find_map(|open| open.is_usable().then(|| open.take(client))) {
            return Some(Connection::Http2(stream));
        }
        let idle = all.get_mut(&(address, None))?;
        let mut open = from_fn(|| idle.pop()).find_map(|mut one| one.is_usable().then_some(one))?;
        let stream = open.take(client);
        all.entry((address, Some(client))).or_default().push(open);
        Some(Connection::Http2(stream))
    }

    /// Takes an idle HTTP/1 connection to a task.
    pub(super) fn take_http1(&self, address: SocketAddrV4) -> Option<Connection> {
        let mut all = self.http1.borrow_mut();
        let idle = all.get_mut(&address)?;
        // The last one is the youngest.
        while let Some(Idle { connection, since }) = idle.pop() {
            if since.elapsed() < self.reuse && connection.sender.is_ready() {
                return Some(Connection::Http1(connection));
            }
        }
        None
    }

    /// Keeps a connection whose answer is complete.
    pub(super) fn put(&self, address: SocketAddrV4, connection: Connection) {
        match connection {
            Connection::Http1(connection) => self.put_http1(address, connection),
            Connection::Http2(stream) => self.put_http2(address, &stream),
        }
    }

    /// Keeps a connection, unless the task wants to close it. Then it is not ready.
    fn put_http1(&self, address: SocketAddrV4, connection: Exclusive) {
        if connection.is_shared && connection.sender.is_ready() {
            let mut all = self.http1.borrow_mut();
            let idle = all.entry(address).or_default();
            if idle.len() < IDLE_MAX {
                idle.push(Idle { connection, since: Instant::now() });
            }
        }
    }

    /// Gives a connection to all clients, if this was the last request on it.
    fn put_http2(&self, address: SocketAddrV4, stream: &Stream) {
        // One copy is that of the pool, and one that of this request.
        if Rc::strong_count(&stream.streams) > 2 {
            return;
        }
        let mut all = self.http2.borrow_mut();
        let Some(own) = all.get_mut(&(address, Some(stream.client))) else { return };
        let Some(at) = own.iter().position(|open| Rc::ptr_eq(&open.streams, &stream.streams))
        else {
            return;
        };
        let open = own.swap_remove(at);
        let idle = all.entry((address, None)).or_default();
        if idle.len() < IDLE_MAX {
            idle.push(open);
        }
    }

    /// Lets further requests of the same client use a new HTTP/2 connection, too.
    pub(super) fn share(&self, address: SocketAddrV4, stream: &Stream) {
        let mut all = self.http2.borrow_mut();
        all.entry((address, Some(stream.client))).or_default().push(stream.clone());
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
