//! Timeouts and limits for the proxy threads.

use std::time::Duration;
use warren_core::analysis::request_counts::STALL;
use warren_core::traffic::{HELD_WAIT_MAX, HOLD_MAX};

/// Per-thread timeouts and limits. Tests use shorter timeouts.
#[derive(Clone, Debug)]
pub(super) struct Limits {
    /// Upstream connect timeout. Tasks are on the same network, where connecting takes
    /// milliseconds.
    pub(super) connect: Duration,
    /// The same if there's no other task to fail over to. TCP resends a lost SYN after 1s and 3s
    /// (RFC 6298), so with `connect`, a single lost packet would fail the request.
    pub(super) connect_only_task: Duration,
    /// How long to wait for a ready task if there is none. This masks a quick restart after a
    /// crash.
    pub(super) ready_task: Duration,
    /// The same while Warren itself has stopped the service.
    pub(super) held_wait: Duration,
    /// How long such a hold lasts at most.
    pub(super) hold: Duration,
    /// Maximum number of requests and connections that wait for one service. It's half of
    /// `requests`, and all waiters together get three quarters, so that the services that work keep
    /// the rest.
    pub(super) waiters: usize,
    /// Timeout for the whole request head, measured from its first byte. Also applies to the TLS
    /// handshake.
    pub(super) request_head: Duration,
    /// Timeout for the response head, measured from the last byte of the request, and for each
    /// chunk of the request body. There's no overall limit, so large and slow uploads work.
    pub(super) response: Duration,
    /// Idle timeout for streams and keep-alive connections. It's longer than that of load balancers
    /// (at most 10 minutes), which could lose a request if Warren closed the connection first.
    pub(super) idle: Duration,
    /// How long a client may leave a pending response unread. nginx's `send_timeout` is the same.
    pub(super) unread: Duration,
    /// Idle timeout for a connection that's being closed. It gives a client that is about to send a
    /// request time to get a response.
    pub(super) last_request: Duration,
    /// Idle timeout for a connection that the task has half-closed. Some clients never close their
    /// side.
    pub(super) half_closed: Duration,
    /// How long a client must have waited before it hung up, so that its wait counts. Otherwise, a
    /// task that never responds would look healthy if its clients are less patient than Warren.
    pub(super) give_up: Duration,
    /// The minimum wait after which a task counts as silent.
    pub(super) long_wait: Duration,
    /// The minimum wait after which an in-flight request counts as hanging.
    pub(super) stall: Duration,
    /// How long an idle upstream connection remains reusable. gunicorn closes them after 2s, and a
    /// POST that races with the close is lost. Most other servers wait 5s or longer.
    pub(super) reuse: Duration,
    /// Idle timeout for a UDP client, after which Warren forgets which task it uses.
    pub(super) udp_silence: Duration,
    /// How long a UDP client waits for a reply from a task that has left the traffic view before
    /// it's moved to another task. Otherwise, if the task's machine is gone, all its packets would
    /// be lost until late in the drain.
    pub(super) udp_reply: Duration,
    /// Maximum number of client connections. Each uses up to 200 KiB, plus up to 1 MiB for uploads
    /// over HTTP/2.
    pub(super) connections: usize,
    /// Maximum number of in-flight requests, not counting the first on each connection, so this
    /// only affects HTTP/2. Their bodies use up to 650 MB in total.
    pub(super) requests: usize,
    /// Maximum number of clients per UDP port, each of which takes a socket. Beyond that, the least
    /// recently active are evicted.
    pub(super) udp_clients: usize,
}

impl Default for Limits {
    fn default() -> Self {
        Self {
            connect: Duration::from_secs(1),
            connect_only_task: Duration::from_secs(4),
            ready_task: Duration::from_secs(5),
            held_wait: HELD_WAIT_MAX,
            hold: HOLD_MAX,
            waiters: 1_024,
            request_head: Duration::from_secs(10),
            response: Duration::from_secs(60),
            idle: Duration::from_secs(3600),
            unread: Duration::from_secs(60),
            last_request: Duration::from_secs(5),
            half_closed: Duration::from_secs(60),
            give_up: Duration::from_millis(200),
            long_wait: Duration::from_secs(1),
            stall: STALL,
            reuse: Duration::from_secs(1),
            udp_silence: Duration::from_secs(60),
            udp_reply: Duration::from_secs(5),
            connections: 16_384,
            requests: 2_048,
            udp_clients: 10_000,
        }
    }
}
