//! Forwards TCP connections.

use super::access_log::Entry;
use super::connect::{connect, connect_from, has_hung_up};
use super::port::Port;
use super::proxy_protocol;
use super::reason::{Reason, UNAVAILABLE_PAGE};
use super::relay::relay;
use super::tap::{Opening, Side, Tap, watch_for_stalls};
use super::task::Attempt;
use super::worker::Worker;
use futures::FutureExt as _;
use std::cell::RefCell;
use std::io;
use std::net::SocketAddr;
use std::time::Duration;
use tokio::io::AsyncWriteExt;
use tokio::net::TcpStream;
use tokio::sync::Notify;
use tokio::time::{Instant, sleep, timeout};
use warren_core::analysis::request_counts::RequestOutcome;
use warren_core::traffic::route::{Backend, Caller};

/// How often a connection that waits for a task is checked for a client that has gone.
const HANGUP_CHECK_INTERVAL: Duration = Duration::from_millis(500);
/// How much of a waiting connection is inspected. A browser's `Accept` header comes before its
/// cookies.
const PEEK_BYTES: usize = 4096;

/// Forwards a connection to a task. `sends_header` says whether the task expects a PROXY protocol
/// header.
pub(super) async fn serve(
    worker: &Worker,
    port: &Port,
    client: SocketAddr,
    stream: TcpStream,
    sends_header: bool,
) {
    let started = Instant::now();
    let mut failed_backends: Vec<Backend> = Vec::new();
    let Ok(mut next_attempt) = choose(worker, port, client, &stream).await else { return };

    while let Some(mut attempt) = next_attempt {
        let address = attempt.backend.address;
        let source = worker.routes().transparent_source(client.ip(), &attempt.backend);
        let limit = attempt.connect_timeout(&worker.limits);
        let connected = match source {
            // A server only accepts a PROXY header from the proxy's own address.
            Some(source) if !sends_header => connect_from(source, address, limit).await,
            Some(_) | None => connect(address, limit).await,
        };

        if let Ok(mut task_stream) = connected {
            attempt.record_connection();
            let header = sends_header.then(|| proxy_protocol::header(client, port.address));
            if task_stream.write_all(&header.unwrap_or_default()).await.is_ok() {
                relay_with_tap(worker, port, &attempt, client, stream, task_stream).await;
            }
            return;
        }

        attempt.set_outcome(RequestOutcome::Connect);
        let is_connect = true;
        worker.record_connection_failure(port, &attempt, is_connect);
        failed_backends.push(attempt.backend);
        next_attempt = worker.choose_again(port, &failed_backends);

        // The task has stopped since it was chosen, and its successor may be on its way.
        if next_attempt.is_none() && failed_backends.len() == 1 && attempt.task.has_left() {
            drop(attempt);
            let Ok(successor) = choose(worker, port, client, &stream).await else { return };
            next_attempt = successor;
        }
    }

    let reason = if failed_backends.is_empty() { Reason::NoReadyTask } else { Reason::Connect };
    if failed_backends.is_empty() {
        worker.count_refusal(port, reason);
    }
    let entry = Entry {
        backend: failed_backends.last().copied(),
        attempts: u32::try_from(failed_backends.len()).unwrap_or(u32::MAX),
        time: started.elapsed(),
        ..Entry::closed(client, reason)
    };
    worker.log(port, &entry);

    if reason == Reason::NoReadyTask {
        let _ = timeout(worker.limits.last_request, respond_unavailable(stream)).await;
    }
}

/// A client has sent an HTTP request, and has given up while it waited.
struct Abandoned;

/// Chooses a task, and waits for one if need be. `None` if there's none in time.
///
/// # Errors
/// The client is gone. It may have repeated its request by now, so the task must not get this one
/// as well.
async fn choose(
    worker: &Worker,
    port: &Port,
    client: SocketAddr,
    stream: &TcpStream,
) -> Result<Option<Attempt>, Abandoned> {
    let started = Instant::now();
    let log_abandonment = || {
        worker.log(
            port,
            &Entry { time: started.elapsed(), ..Entry::closed(client, Reason::NoReadyTask) },
        );
        Abandoned
    };

    let caller = Caller::at(client.ip());
    let abandonment = async {
        sleep(HANGUP_CHECK_INTERVAL).await;
        while !is_abandoned(stream) {
            sleep(HANGUP_CHECK_INTERVAL).await;
        }
    };
    let attempt = tokio::select! {
        biased;
        choice = worker.choose(port, &caller) => choice.map(|choice| choice.attempt),
        () = abandonment => return Err(log_abandonment()),
    };

    if attempt.as_ref().is_some_and(Attempt::has_waited) && is_abandoned(stream) {
        return Err(log_abandonment());
    }
    Ok(attempt)
}

/// Other protocols may send a message and close without expecting a response, so those are still
/// delivered.
fn is_abandoned(stream: &TcpStream) -> bool {
    has_hung_up(stream) && peek_opening(stream) != Opening::Other
}

fn peek_opening(stream: &TcpStream) -> Opening {
    let mut bytes = [0; PEEK_BYTES];
    let length = stream.peek(&mut bytes).now_or_never().and_then(Result::ok).unwrap_or_default();
    Opening::of(&bytes[..length])
}

/// Responds with a 503 if the client speaks HTTP. Other clients only see the connection close.
async fn respond_unavailable(mut stream: TcpStream) -> io::Result<()> {
    let reason = Reason::NoReadyTask;
    let response = match peek_opening(&stream) {
        Opening::PageLoad => reason.raw_response("text/html", UNAVAILABLE_PAGE),
        Opening::Request => reason.raw_response("text/plain", reason.text()),
        Opening::Other => return Ok(()),
    };
    stream.write_all(response.as_bytes()).await?;
    stream.shutdown().await?;

    // Lingering close: with the request unread, closing would reset the connection, and the
    // response could be lost.
    tokio::io::copy(&mut stream, &mut tokio::io::sink()).await?;
    Ok(())
}

async fn relay_with_tap(
    worker: &Worker,
    port: &Port,
    attempt: &Attempt,
    client: SocketAddr,
    stream: TcpStream,
    task: TcpStream,
) {
    let tap = RefCell::new(Tap::new(worker, port, attempt, client.ip()));
    let requests = Notify::new();
    let inspect = |side, bytes: &[u8]| {
        tap.borrow_mut().read(side, bytes);
        if side == Side::Client {
            requests.notify_one();
        }
    };

    tokio::select! {
        biased;
        () = relay(stream, task, attempt, &worker.limits, inspect, || tap.borrow().activity()) => {}
        () = watch_for_stalls(&tap, &requests) => {}
    }
}
