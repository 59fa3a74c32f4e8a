//! Serves each UDP socket on a dedicated thread. A blocking read returns everything that has
//! arrived, at half the cost of waiting for readiness and then reading.

use crate::batch::Batch;
use crate::coalesce::Coalescer;
use crate::dispatch;
use crate::fast;
use crate::limit::{Limiter, RateLimitAction};
use crate::metrics::{Dropped, Tally};
use crate::shared::Shared;
use hickory_server::net::xfer::Protocol;
use nix::sys::socket::MsgFlags;
use socket2::Socket;
use std::hash::{BuildHasher, RandomState};
use std::io;
use std::net::SocketAddr;
use std::os::fd::AsRawFd;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::runtime::Handle;
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;

/// Backoff after a failed read, so that a broken socket doesn't cause a busy loop.
const ERROR_PAUSE: Duration = Duration::from_millis(10);
/// How long a thread blocks on a read before checking whether it should exit. Shutting down the
/// socket would wake it immediately, but other processes may still be using the same socket. Waking
/// twice a second costs nothing.
const READ_TIMEOUT: Duration = Duration::from_millis(500);

/// Starts a thread that serves a socket until `stop`.
///
/// # Errors
/// The socket options can't be set.
pub(crate) fn start(
    shared: &Arc<Shared>,
    socket: Socket,
    threads: &mut JoinSet<()>,
    stop: &CancellationToken,
) -> io::Result<()> {
    socket.set_nonblocking(false)?;
    socket.set_read_timeout(Some(READ_TIMEOUT))?;
    let worker = Worker::new(shared.clone(), Arc::new(socket), Handle::current());
    let stop = stop.clone();
    threads.spawn_blocking(move || worker.run(&stop));
    Ok(())
}

/// Answers the queries on one socket.
struct Worker {
    shared: Arc<Shared>,
    socket: Arc<Socket>,
    limiter: Limiter,
    /// The seed for choosing endpoints, incremented for each query.
    draw: u64,
    tally: Tally,
    /// The queries that the resolver is working on, bounded by [`Shared::in_flight`].
    resolving: JoinSet<()>,
    runtime: Handle,
}

impl Worker {
    fn new(shared: Arc<Shared>, socket: Arc<Socket>, runtime: Handle) -> Self {
        let rate = shared.options.foreign_answers_per_second;
        let limiter = Limiter::new(rate, shared.options.workers.get(), Instant::now());
        let draw = RandomState::new().hash_one(0);
        Self {
            shared,
            socket,
            limiter,
            draw,
            tally: Tally::new(),
            resolving: JoinSet::new(),
            runtime,
        }
    }

    fn run(mut self, stop: &CancellationToken) {
        let mut batch = Batch::new();
        let mut coalescer = Coalescer::new(Instant::now());
        loop {
            match batch.receive(self.socket.as_raw_fd()) {
                Ok(queries) => {
                    let now = Instant::now();
                    let lost = self.answer(&mut batch, now);
                    self.tally.record_drops(Dropped::Unsendable, lost);
                    self.tally.flush(now.elapsed());

                    if let Some(pause) = coalescer.record_batch(queries, now) {
                        std::thread::park_timeout(pause);
                    }
                }
                Err(error) if is_transient(&error) => {}
                Err(error) => {
                    tracing::warn!(%error, "cannot read dns queries");
                    std::thread::park_timeout(ERROR_PAUSE);
                }
            }
            if stop.is_cancelled() {
                return;
            }
        }
    }

    fn answer(&mut self, batch: &mut Batch, now: Instant) -> usize {
        let published = self.shared.published.load();
        let socket = self.socket.clone();
        let recursion = self.shared.forwarder.load().is_some();
        let is_view_valid = self.shared.is_valid(now);

        batch.answer(socket.as_raw_fd(), |packet, client, out| {
            if !is_view_valid {
                self.tally.record_drops(Dropped::Outdated, 1);
                return None;
            }

            let action = if self.shared.options.is_local(client.ip()) {
                RateLimitAction::Answer
            } else {
                self.limiter.check(client.ip(), now)
            };
            match action {
                RateLimitAction::Answer => {}
                RateLimitAction::Truncate => {
                    self.tally.record_drops(Dropped::Limited, 1);
                    return fast::truncated(packet, out);
                }
                RateLimitAction::Drop => {
                    self.tally.record_drops(Dropped::Limited, 1);
                    return None;
                }
            }

            if !self.shared.options.fast_path {
                self.spawn_resolver(packet, client);
                return None;
            }

            self.draw = self.draw.wrapping_add(1);
            let answered = fast::answer(packet, client.ip(), &published, recursion, self.draw, out);
            let Some(answered) = answered else {
                self.spawn_resolver(packet, client);
                return None;
            };

            if answered.names_tasks {
                let slot = published.slots[answered.service];
                self.shared.last_answers.note(slot, published.index.epoch());
            }
            self.tally.record_answer(answered);
            Some(answered.length)
        })
    }

    /// Passes a packet to the resolver, which responds in a task of its own.
    fn spawn_resolver(&mut self, packet: &[u8], client: SocketAddr) {
        while self.resolving.try_join_next().is_some() {}

        let in_flight = self.shared.in_flight.clone();
        let permit = if self.shared.options.fast_path {
            // Waiting would hold up the queries that the fast path can answer.
            in_flight.try_acquire_owned().ok()
        } else {
            // A burst can wait in the socket's buffer. Forwarded queries never hold all permits, so
            // this is brief.
            self.runtime.block_on(in_flight.acquire_owned()).ok()
        };
        let Some(permit) = permit else {
            self.tally.record_drops(Dropped::Busy, 1);
            return;
        };

        let shared = self.shared.clone();
        let socket = self.socket.clone();
        let packet = packet.to_vec();
        let respond = async move {
            if let Some(answer) = dispatch::respond(&shared, packet, client, Protocol::Udp).await {
                let flags = MsgFlags::MSG_DONTWAIT.bits();
                if let Err(error) = socket.send_to_with_flags(&answer, &client.into(), flags) {
                    tracing::debug!(%error, %client, "cannot send a dns answer");
                }
            }
            drop(permit);
        };
        self.resolving.spawn_on(respond, &self.runtime);
    }
}

/// Whether a read timed out ([`READ_TIMEOUT`]) or was interrupted by a signal.
fn is_transient(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::WouldBlock | io::ErrorKind::Interrupted)
}
