//! The threads that forward traffic to tasks. This is a thread-per-core design: each thread has its
//! own upstream connections, counters and outlier state, and shares only the routes, so the request
//! path is lock-free. That makes it as fast as nginx; on a single multi-threaded runtime, hyper
//! handles a fifth fewer requests.
//!
//! | module | purpose |
//! |---|---|
//! | `listener` | accepts TCP connections and distributes them to the threads |
//! | `ingress` | serves ports 80 and 443, which all routes share |
//! | `http`, `tcp`, `udp` | forward requests, connections and packets |
//! | `tap` | counts the HTTP requests in a TCP connection without changing it |
//! | `worker` | per-thread state and load balancing |
//! | `port`, `task` | the state of a published address and of a task, with retries and counts |
//! | `clients` | shares connections and requests fairly between client addresses |
//! | `waiting_room` | bounds and paces the clients that wait for a ready task |
//! | `outlier` | ejects tasks that refuse connections or stop responding |
//! | `limits`, `reason` | all timeouts and limits, and the errors that clients get |

mod access_log;
mod clients;
mod connect;
mod endpoints;
mod http;
mod idle_timer;
mod ingress;
mod limits;
mod listener;
mod outlier;
mod port;
mod proxy_protocol;
mod reason;
mod relay;
mod report;
mod tap;
mod task;
mod tcp;
mod udp;
mod waiting_room;
mod worker;

pub(crate) use self::access_log::Logged;
pub(crate) use self::endpoints::Endpoints;
pub(crate) use self::report::{
    Durations, Mirrored, OUTCOMES, Overload, Refusals, Report, RouteUsage, TaskReport, Usage,
};

use self::limits::Limits;
use self::worker::{Job, Shared, Worker};
use crate::certificates::{self, Certificates};
use crate::routing::Routing;
use futures::future::join_all;
use socket2::SockRef;
use std::hash::{BuildHasher, RandomState};
use std::io;
use std::net::{TcpListener, UdpSocket};
use std::num::NonZeroUsize;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;
use tokio::runtime;
use tokio::sync::{mpsc, oneshot};
use tokio::time::timeout;
use tokio_util::sync::{CancellationToken, DropGuard};
use warren_core::analysis::request_counts::RepeatFilter;
use warren_wire::internal::SocketUse;

/// Capacity of a thread's job queue, which mostly holds new connections. A thread works through
/// that many in a few milliseconds.
const JOBS_MAX: usize = 1024;

/// The key in [`Refusals`] of requests that found no ready task.
pub(crate) const NO_READY_TASK: &str = reason::Reason::NoReadyTask.code();

/// The proxy threads. Dropping this stops them and closes all connections.
pub(crate) struct Threads {
    jobs: Arc<[mpsc::Sender<Job>]>,
    /// The thread that gets the next socket.
    next: AtomicUsize,
    /// Canceled when all connections should close.
    closing: CancellationToken,
}

/// Guard for a socket being served. Dropping it closes the threads' copy of the socket, but leaves
/// established connections open.
pub(crate) struct Serving {
    _stop: DropGuard,
}

impl Threads {
    /// Starts the threads.
    ///
    /// # Errors
    /// The system is out of threads or file descriptors.
    pub(crate) fn start(
        count: NonZeroUsize,
        routing: &Arc<Routing>,
        certificates: &Arc<Certificates>,
    ) -> io::Result<Self> {
        Self::with_limits(count, routing, certificates, &Limits::default())
    }

    fn with_limits(
        count: NonZeroUsize,
        routing: &Arc<Routing>,
        certificates: &Arc<Certificates>,
        limits: &Limits,
    ) -> io::Result<Self> {
        let shared = Shared {
            routing: Arc::clone(routing),
            certificates: Arc::clone(certificates),
            tls: certificates::acceptor(certificates).map_err(io::Error::other)?,
            upstream_tls: certificates::connectors().map_err(io::Error::other)?,
            verifier: Arc::default(),
            started: tokio::time::Instant::now(),
            repeats: Arc::new(RepeatFilter::new(RandomState::new().hash_one(0))),
        };
        let closing = CancellationToken::new();

        let mut senders = Vec::new();
        for number in 1..=count.get() {
            let runtime = runtime::Builder::new_current_thread().enable_all().build()?;
            let (sender, jobs) = mpsc::channel(JOBS_MAX);
            let shared = shared.clone();
            let limits = limits.clone();
            let closing = closing.child_token();
            let thread = std::thread::Builder::new().name(format!("proxy-{number}"));
            thread.spawn(move || {
                worker::run(&runtime, jobs, Worker::new(shared, limits, closing));
            })?;
            senders.push(sender);
        }

        Ok(Self { jobs: senders.into(), next: AtomicUsize::new(0), closing })
    }

    /// Serves a listening TCP socket until the returned guard is dropped. `address` is the address
    /// that clients connect to, and `socket_use` says whether it's a published port or an ingress
    /// port.
    ///
    /// # Errors
    /// The socket options can't be set, or the thread's job queue is full.
    pub(crate) fn serve_tcp(
        &self,
        listener: TcpListener,
        address: std::net::SocketAddr,
        socket_use: SocketUse,
    ) -> io::Result<Serving> {
        listener.set_nonblocking(true)?;
        connect::tune(SockRef::from(&listener))?;
        let jobs = Arc::clone(&self.jobs);
        self.serve(move |_| listener::accept(listener, address, socket_use, jobs))
    }

    /// Serves a UDP socket until the returned guard is dropped. The socket must be bound to a
    /// specific local address, so that replies are sent from it.
    ///
    /// # Errors
    /// The socket options can't be set, or the thread's job queue is full.
    pub(crate) fn serve_udp(&self, socket: UdpSocket) -> io::Result<Serving> {
        socket.set_nonblocking(true)?;
        let address = socket.local_addr()?;
        self.serve(move |worker| udp::serve(worker, socket, address))
    }

    /// Serves a socket on the next thread, round-robin.
    fn serve<F: Future<Output = ()> + 'static>(
        &self,
        serve: impl FnOnce(Rc<Worker>) -> F + Send + 'static,
    ) -> io::Result<Serving> {
        let stop = self.closing.child_token();
        let stopped = stop.clone();
        let job: Job = Box::new(move |worker| {
            let serving = stopped.run_until_cancelled_owned(serve(Rc::clone(worker)));
            worker.background.spawn_local(serving);
        });

        let thread = self.next.fetch_add(1, Ordering::Relaxed) % self.jobs.len();
        let busy = |_| io::Error::new(io::ErrorKind::ResourceBusy, "the proxy is overloaded");
        self.jobs[thread].try_send(job).map_err(busy)?;
        Ok(Serving { _stop: stop.drop_guard() })
    }

    /// Waits until every thread uses the latest routes.
    pub(crate) async fn sync(&self) {
        self.on_each(|worker| worker.refresh()).await;
    }

    /// The threads' cumulative counters and in-flight totals.
    pub(crate) async fn report(&self) -> Report {
        let mut sum = Report::default();
        for report in self.on_each(|worker| worker.report()).await {
            sum.add(report);
        }
        sum
    }

    /// The counters, and the requests per endpoint since the last call. Each thread reads both at
    /// the same moment, because repeats are subtracted from the counters.
    pub(crate) async fn report_with_endpoints(&self) -> (Report, Endpoints) {
        let mut reports = Report::default();
        let mut all_endpoints = Endpoints::default();
        let read = |worker: &Worker| {
            worker.refresh();
            (worker.report(), worker.endpoints.take())
        };
        for (report, endpoints) in self.on_each(read).await {
            reports.add(report);
            all_endpoints.merge(endpoints);
        }
        (reports, all_endpoints)
    }

    /// The slow and failed requests since the last call.
    pub(crate) async fn take_logged(&self) -> Logged {
        let mut all = Logged::default();
        for logged in self.on_each(|worker| worker.logged.take()).await {
            all.merge(logged);
        }
        all
    }

    /// Shuts down gracefully: stops accepting and drains open connections. A client's next response
    /// tells it to reconnect. Streams continue for two thirds of `within` and are then closed
    /// gradually. Returns once no connections remain, or after `within`.
    pub(crate) async fn retire(&self, within: Duration) {
        self.closing.cancel();
        let connections = self.on_each(move |worker| worker.retire(within)).await;
        let ended = async {
            for connections in &connections {
                connections.wait().await;
            }
        };
        let _ = timeout(within, ended).await;
    }

    /// Runs `work` on every thread and returns the results.
    async fn on_each<T: Send + 'static>(
        &self,
        work: impl Fn(&Worker) -> T + Copy + Send + 'static,
    ) -> Vec<T> {
        let mut results = Vec::with_capacity(self.jobs.len());
        for jobs in &*self.jobs {
            let (reply, result) = oneshot::channel();
            let job: Job = Box::new(move |worker| {
                let _ = reply.send(work(worker));
            });
            if jobs.send(job).await.is_ok() {
                results.push(result);
            }
        }
        join_all(results).await.into_iter().flatten().collect()
    }
}

impl Drop for Threads {
    fn drop(&mut self) {
        self.closing.cancel();
    }
}

#[cfg(test)]
mod tests;
