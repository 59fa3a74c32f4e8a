//! The timeouts and limits of the threads.

use std::time::Duration;

/// The limits of each thread. Tests have shorter times.
#[derive(Clone, Debug)]
pub(super) struct Limits {
    /// For a connection to a task. Tasks are in the same network, where this takes milliseconds.
    pub(super) connect: Duration,
    /// For a ready task, if there is none. This hides the restart of the only task of a service.
    pub(super) ready_task: Duration,
    /// For the whole head of a request, from its first byte. Also for the start of TLS.
    pub(super) request_head: Duration,
    /// For the head of an answer, from the last byte of the request, and for each part of a request's body. There is no
    /// limit on the whole, so large and slow uploads work.
    pub(super) answer: Duration,
    /// For the next byte of a stream, and for the next request of a connection. This is longer than load balancers keep
    /// idle connections (at most 10 minutes): if Warren closed one first, they could lose a request.
    pub(super) idle: Duration,
    /// For the next request of a connection that should end. Until then, a client that is about to send one gets an
    /// answer.
    pub(super) last_request: Duration,
    /// For the next byte of a client after its task has closed the connection. Some clients never close theirs.
    pub(super) half_closed: Duration,
    /// How long a client must have waited before it hung up, so that its wait counts as latency. Otherwise, a task
    /// that never answers would look healthy if its clients are less patient than Warren. A request in progress does
    /// not hang before this time either.
    pub(super) long_wait: Duration,
    /// For how long an idle connection to a task may be used again. gunicorn closes one after 2 s, and a
    /// POST request that arrives at that moment is lost. Most other servers wait for 5 s or longer.
    pub(super) reuse: Duration,
    /// For the next packet of a UDP client. Then Warren forgets which task the client uses.
    pub(super) udp_silence: Duration,
    /// For an answer to a UDP client from a task that has left the traffic view. Then the client gets another task.
    /// Otherwise, all its packets would be lost until late in the drain if the machine of the task is gone.
    pub(super) udp_answer: Duration,
    /// The most client connections. Each takes up to 200 KiB, and over HTTP/2 up to 1 MiB more for uploads.
    pub(super) connections: usize,
    /// The most requests in progress, besides one of each connection. Only HTTP/2 clients have more than one. The
    /// bodies of all these requests take up to 650 MB.
    pub(super) requests: usize,
    /// The most clients of one UDP port. Each takes a socket. Then those that have been silent for longest make room.
    pub(super) udp_clients: usize,
}

impl Default for Limits {
    fn default() -> Self {
        Self {
            connect: Duration::from_secs(1),
            ready_task: Duration::from_secs(5),
            request_head: Duration::from_secs(10),
            answer: Duration::from_secs(60),
            idle: Duration::from_secs(3600),
            last_request: Duration::from_secs(5),
            half_closed: Duration::from_secs(60),
            long_wait: Duration::from_secs(1),
            reuse: Duration::from_secs(1),
            udp_silence: Duration::from_secs(60),
            udp_answer: Duration::from_secs(5),
            connections: 16_384,
            requests: 2_048,
            udp_clients: 10_000,
        }
    }
}
