//! Clients of a published port: keep-alive requests, slow uploads, events, WebSockets and gRPC
//! calls. None of them may notice what happens to Warren.

use std::collections::{BTreeMap, BTreeSet};
use std::convert::Infallible;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use anyhow::{Context as _, bail, ensure};
use futures::future::FutureExt as _;
use futures::stream::{self, StreamExt as _};
use http_body_util::{BodyExt as _, StreamBody};
use hyper::body::{Bytes, Frame, Incoming};
use hyper::client::conn::http2;
use hyper::{Request, Response};
use hyper_util::rt::{TokioExecutor, TokioIo};
use serde_json::Value;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::time::{sleep, sleep_until, timeout};
use tokio_util::sync::DropGuard;

use super::{CLIENTS, PACE, RESPONSE_TIME_MAX, Tally, run_apart};
use crate::http::{self, Client, Site};
use crate::testbed::Namespace;
use crate::{lock, wait};

/// The number of chunks in an upload, which takes a second.
const PARTS: usize = 20;
const PART: &[u8] = &[b'x'; 10_000];
const PART_PACE: Duration = Duration::from_millis(50);
/// The pause between WebSocket messages.
const MESSAGE_PACE: Duration = Duration::from_secs(2);
/// The timeout for the next event or message. A stream that is slower is stuck.
const SILENCE_MAX: Duration = Duration::from_secs(10);

/// A service's clients. In addition to these, one always uploads and one follows events.
pub struct Clients<'c> {
    /// The sites where they reach the service, used round-robin.
    pub sites: &'c [Site],
    /// How many send short requests, each on its own connection.
    pub asking: usize,
    /// How long each of these pauses between requests.
    pub pause: Duration,
    /// The number of WebSockets.
    pub sockets: usize,
    /// Where gRPC calls reach the service. Each address gets one long-lived call.
    pub calls: &'c [SocketAddr],
    /// How long a task of the service keeps its connections after it has lost its traffic.
    pub drain: Duration,
    /// How long Warren may hold a request. Zero for a service without downtime.
    pub hold: Duration,
    /// The clients' network, or `None` for the test's own.
    pub network: Option<&'c Namespace>,
}

/// The running clients of a published port, on their own thread. Dropping the value stops them.
pub struct PortLoad {
    name: String,
    drain: Duration,
    /// The number of streams.
    streams: usize,
    seen: Arc<Mutex<Seen>>,
    _stop: DropGuard,
}

/// What the clients have seen.
#[derive(Default)]
struct Seen {
    /// The requests, by the version that responded. Opening a stream counts as a request.
    requests: Tally,
    /// When the last request of each task began.
    served: BTreeMap<String, Instant>,
    /// How many streams are open.
    open: usize,
    /// The streams that were closed: by which task, and when.
    closed: Vec<(String, Instant)>,
    /// The tasks that don't drain their streams.
    stopping_first: BTreeSet<String>,
    /// See [`Clients::hold`].
    hold: Duration,
}

impl PortLoad {
    /// Starts clients of the service `name`, which anybody reaches at each of `sites`, with this
    /// number of WebSockets. Waits until all of them are connected. `drain` is how long a task of
    /// the service keeps its connections after it has lost its traffic.
    ///
    /// # Errors
    /// A request times out.
    pub async fn start(
        name: &str,
        sites: &[impl Into<Site> + Clone],
        sockets: usize,
        drain: Duration,
    ) -> anyhow::Result<Self> {
        let sites: Vec<Site> = sites.iter().cloned().map(Into::into).collect();
        let (asking, pause, calls, network) = (CLIENTS, PACE, &[][..], None);
        let hold = Duration::ZERO;
        let clients =
            Clients { sites: &sites, asking, pause, sockets, calls, drain, hold, network };
        Self::start_all(name, &clients).await
    }

    /// Like [`Self::start`], with a custom number of each kind of client.
    ///
    /// # Errors
    /// The same as for [`Self::start`].
    pub async fn start_all(name: &str, clients: &Clients<'_>) -> anyhow::Result<Self> {
        let Clients { sites, asking, pause, sockets, calls, drain, hold, network } = *clients;
        let seen = Arc::new(Mutex::new(Seen { hold, ..Seen::default() }));
        let mut turns = sites.iter().cloned().cycle();
        let mut next = || turns.next().context("no address");
        let mut clients = vec![
            upload(next()?, seen.clone()).boxed(),
            follow(Stream::Events(next()?), seen.clone()).boxed(),
        ];
        for _ in 0..asking {
            clients.push(ask(next()?, "/", pause, seen.clone()).boxed());
        }
        for _ in 0..sockets {
            clients.push(follow(Stream::Socket(next()?), seen.clone()).boxed());
        }
        for address in calls {
            clients.push(follow(Stream::Call(*address), seen.clone()).boxed());
        }
        let streams = 1 + sockets + calls.len();
        let stop = run_apart(network.map(Namespace::handle).transpose()?, clients)?;
        let load = Self { name: name.to_owned(), drain, streams, seen, _stop: stop };
        load.connected().await?;
        // Requests that failed before the port was open do not count.
        lock(&load.seen).requests = Tally::default();
        Ok(load)
    }

    /// Starts a client for each path at each site, for a service that only serves plain requests.
    /// Each response must be JSON with a `version`.
    ///
    /// # Errors
    /// The clients' runtime doesn't start.
    pub fn browse(
        name: &str,
        sites: &[Site],
        paths: &[&'static str],
        pause: Duration,
    ) -> anyhow::Result<Self> {
        let seen = Arc::<Mutex<Seen>>::default();
        let pairs = sites.iter().flat_map(|site| paths.iter().map(move |path| (site, *path)));
        let clients = pairs.map(|(site, path)| ask(site.clone(), path, pause, seen.clone()));
        let stop = run_apart(None, clients.collect())?;
        Ok(Self { name: name.to_owned(), drain: Duration::ZERO, streams: 0, seen, _stop: stop })
    }

    /// Returns the requests since the last check, whether or not they failed, and resets the
    /// counts. Requests still in flight count for neither period, since a slow failure would be
    /// blamed on the wrong one.
    pub fn take(&self) -> Tally {
        let empty = Tally { since: Some(Instant::now()), ..Tally::default() };
        std::mem::replace(&mut lock(&self.seen).requests, empty)
    }

    /// Waits until all streams are open, at the start or after a downtime.
    ///
    /// # Errors
    /// A request times out.
    pub async fn connected(&self) -> anyhow::Result<()> {
        let what = format!("all clients of {} are connected", self.name);
        wait::until(&what, RESPONSE_TIME_MAX, async || {
            let seen = lock(&self.seen);
            ensure!(seen.open == self.streams, "{} streams: {:?}", seen.open, seen.requests);
            Ok(())
        })
        .await
    }

    /// Waits until this many requests have been served since the last call to
    /// [`Self::nothing_lost`].
    ///
    /// # Errors
    /// They time out.
    pub async fn answered(&self, count: u64) -> anyhow::Result<()> {
        wait::until(&format!("{} responds", self.name), RESPONSE_TIME_MAX, async || {
            let seen = lock(&self.seen).requests.clone();
            ensure!(seen.requests >= seen.failed + count, "{seen}: {:#?}", seen.failures);
            Ok(())
        })
        .await
    }

    /// Checks that no request has failed since the last call, and that tasks have closed streams
    /// only at the end of their drain. Returns the requests.
    ///
    /// # Errors
    /// The message contains the first failures.
    pub fn nothing_lost(&self, when: &str) -> anyhow::Result<Tally> {
        let mut seen = lock(&self.seen);
        let (requests, name) = (std::mem::take(&mut seen.requests), &self.name);
        let closed = seen.closed.len();
        crate::say(&format!("{name}: {when}: {requests}; {closed} streams were closed so far"));
        ensure!(requests.failed == 0, "{name}: {when}: {requests}: {:#?}", requests.failures);
        ensure!(requests.requests > 0, "{name}: {when}: no requests were sent");
        for (task, at) in &seen.closed {
            if seen.stopping_first.contains(task) {
                continue;
            }

            // A task that still gets requests is not draining.
            let kept = seen.served.get(task).map(|last| at.saturating_duration_since(*last));
            let is_late = kept.is_none_or(|kept| kept > self.drain / 2);
            ensure!(is_late, "{name}: {when}: {task} closed a stream {kept:?} after a request");
        }
        Ok(requests)
    }

    /// Allows the tasks that have served so far to close their streams at once, because they'll
    /// stop before their successors start.
    pub fn expect_hold(&self) {
        let mut seen = lock(&self.seen);
        seen.stopping_first = seen.served.keys().cloned().collect();
    }

    /// Allows the task with this ID to close its streams at once, because its node may count as
    /// down.
    pub fn expect_loss(&self, task: &str) {
        lock(&self.seen).stopping_first.insert(task.to_owned());
    }
}

impl Seen {
    fn count(&mut self, began: Instant, response: anyhow::Result<(String, String)>) {
        if let Ok((_, task)) = &response {
            let last = self.served.entry(task.clone()).or_insert(began);
            *last = began.max(*last);
        }
        self.requests.count(began, response.map(|(version, _)| version));
    }
}

/// Sends short requests on one connection.
async fn ask(site: Site, path: &str, pause: Duration, seen: Arc<Mutex<Seen>>) {
    let mut client = Client::new(site).allowing_hold(lock(&seen).hold);
    loop {
        sleep(pause).await;
        let began = Instant::now();
        let response = who(&mut client, path).await;
        lock(&seen).count(began, response);
    }
}

/// Requests the version and name of the responding task.
async fn who(client: &mut Client, path: &str) -> anyhow::Result<(String, String)> {
    let response = client.send(Request::get(path).body(http::no_body())?).await?;
    let (_, text) = http::read(with_status(response, 200).await?).await?;
    let who: Value = serde_json::from_str(&text)?;
    let [version, task] = ["version", "task"].map(|key| who[key].as_str().unwrap_or_default());
    Ok((version.to_owned(), task.to_owned()))
}

/// Returns the response if it has this status, and fails otherwise.
async fn with_status(
    response: Response<Incoming>,
    expected: u16,
) -> anyhow::Result<Response<Incoming>> {
    if response.status() == expected {
        return Ok(response);
    }
    let (status, text) = http::read(response).await?;
    bail!("{status}: {text}")
}

/// Uploads slowly, in a loop.
async fn upload(site: Site, seen: Arc<Mutex<Seen>>) {
    let mut client = Client::new(site).allowing_hold(lock(&seen).hold);
    loop {
        sleep(PACE).await;
        let began = Instant::now();
        let response = send_in_parts(&mut client).await.context("an upload");
        lock(&seen).requests.count(began, response);
    }
}

/// Uploads a body in chunks, which the task echoes. Returns the task's version.
async fn send_in_parts(client: &mut Client) -> anyhow::Result<String> {
    // A fixed schedule lets a late client catch up. With a pause after each part, its delays would
    // add up.
    let mut due = tokio::time::Instant::now();
    let schedule = stream::iter(0..PARTS).map(move |_| {
        due += PART_PACE;
        due
    });
    let parts = schedule.then(|due| async move {
        sleep_until(due).await;
        Ok::<_, Infallible>(Frame::data(Bytes::from_static(PART)))
    });
    let length = PARTS * PART.len();
    let request = Request::post("/echo").header("content-length", length);
    let response = client.send(request.body(StreamBody::new(parts).boxed_unsync())?).await?;
    let response = with_status(response, 200).await?;
    let version = header(&response, "x-version");
    let (_, body) = http::read(response).await?;
    ensure!(body.len() == length, "{} of {length} bytes", body.len());
    Ok(version)
}

/// A long-lived connection.
enum Stream {
    Events(Site),
    Socket(Site),
    Call(SocketAddr),
}

impl Stream {
    /// Opens the stream. Returns the response head and what follows it.
    async fn open(&self, hold: Duration) -> anyhow::Result<Response<Incoming>> {
        let (site, request, status) = match self {
            Self::Events(site) => (site, Request::get("/events"), 200),
            Self::Socket(site) => {
                let request = Request::get("/socket").header("connection", "Upgrade");
                let request = request.header("upgrade", "websocket");
                let request = request.header("sec-websocket-key", "dGhlIHNhbXBsZSBub25jZQ==");
                (site, request.header("sec-websocket-version", "13"), 101)
            }
            Self::Call(address) => return call(*address).await,
        };
        let mut client = Client::new(site.clone()).allowing_hold(hold);
        let response = client.send(request.body(http::no_body())?).await?;
        with_status(response, status).await
    }
}

/// Keeps a stream open. The task closes it at the end of its drain, and the client opens another
/// one.
async fn follow(stream: Stream, seen: Arc<Mutex<Seen>>) {
    loop {
        let began = Instant::now();
        if let Err(error) = open(&stream, &seen).await {
            let kind = match stream {
                Stream::Events(_) => "events",
                Stream::Socket(_) => "a WebSocket",
                Stream::Call(_) => "a gRPC call",
            };
            lock(&seen).count(began, Err(error.context(kind)));
        }
        sleep(PACE).await;
    }
}

/// Opens a stream, and uses it until it is closed.
async fn open(stream: &Stream, seen: &Mutex<Seen>) -> anyhow::Result<()> {
    let began = Instant::now();
    let hold = lock(seen).hold;
    let response = stream.open(hold).await?;
    let task = header(&response, "x-task");
    {
        let mut seen = lock(seen);
        seen.count(began, Ok((header(&response, "x-version"), task.clone())));
        seen.open += 1;
    }
    let used = match stream {
        Stream::Socket(_) => talk(response).await,
        Stream::Events(_) | Stream::Call(_) => listen(response).await,
    };
    let mut seen = lock(seen);
    seen.open -= 1;
    seen.closed.push((task, Instant::now()));
    used
}

/// Starts a gRPC call over cleartext HTTP/2 (h2c).
async fn call(address: SocketAddr) -> anyhow::Result<Response<Incoming>> {
    let stream = TokioIo::new(TcpStream::connect(address).await?);
    let (mut client, connection) = http2::handshake(TokioExecutor::new(), stream).await?;
    // This task exits when the call ends.
    tokio::spawn(connection);
    let request = Request::post(format!("http://{address}/web.Clock/Watch"));
    let request = request.header("content-type", "application/grpc").header("te", "trailers");
    let response = client.send_request(request.body(http::no_body())?);
    let response = timeout(SILENCE_MAX, response).await.context("the call timed out")??;
    let response = with_status(response, 200).await?;
    let ended = header(&response, "grpc-status");
    ensure!(ended.is_empty(), "grpc-status {ended:?}");
    Ok(response)
}

/// Sends messages over a WebSocket, which echoes them.
async fn talk(response: Response<Incoming>) -> anyhow::Result<()> {
    // The same text as a client frame with an all-zero mask, and as a server frame.
    const SENT: &[u8] = b"\x81\x84\0\0\0\0ping";
    const RETURNED: &[u8] = b"\x81\x04ping";
    let mut socket = TokioIo::new(hyper::upgrade::on(response).await?);
    loop {
        let mut returned = [0; RETURNED.len()];
        let exchange = async {
            socket.write_all(SENT).await?;
            // TLS may buffer the message until it's flushed.
            socket.flush().await?;
            socket.read_exact(&mut returned).await
        };
        if timeout(SILENCE_MAX, exchange).await.context("no message is returned")?.is_err() {
            return Ok(());
        }
        ensure!(returned == RETURNED, "{returned:?} is returned");
        sleep(MESSAGE_PACE).await;
    }
}

/// Waits for each event or message in turn.
async fn listen(response: Response<Incoming>) -> anyhow::Result<()> {
    let mut events = response.into_body();
    while let Some(Ok(_)) = timeout(SILENCE_MAX, events.frame()).await.context("no events")? {}
    Ok(())
}

fn header(response: &Response<Incoming>, name: &str) -> String {
    let value = response.headers().get(name).and_then(|value| value.to_str().ok());
    value.unwrap_or_default().to_owned()
}
