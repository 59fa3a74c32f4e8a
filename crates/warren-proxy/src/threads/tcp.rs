//! Forwards TCP connections.

use super::access_log::Entry;
use super::connect::{connect, connect_from};
use super::port::Port;
use super::proxy_protocol;
use super::reason::Reason;
use super::relay::relay;
use super::tap::{Side, Tap, watch_for_stalls};
use super::task::Attempt;
use super::worker::Worker;
use std::cell::RefCell;
use std::net::SocketAddr;
use tokio::io::AsyncWriteExt;
use tokio::net::TcpStream;
use tokio::sync::Notify;
use tokio::time::Instant;
use warren_core::analysis::request_counts::RequestOutcome;
use warren_core::traffic::route::{Backend, Caller};

/// Forwards a connection to a task. `sends_header` says whether the task expects a PROXY protocol header.
pub(super) async fn serve(
    worker: &Worker,
    port: &Port,
    client: SocketAddr,
    stream: TcpStream,
    sends_header: bool,
) {
    let started = Instant::now();
    let mut failed_backends: Vec<Backend> = Vec::new();
    let choice = worker.choose(port, &Caller::at(client.ip())).await;
    let mut next_attempt = choice.map(|choice| choice.attempt);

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
                relay_with_tap(worker, &attempt, client, stream, task_stream).await;
            }
            return;
        }

        attempt.set_outcome(RequestOutcome::Connect);
        let is_connect = true;
        worker.record_connection_failure(port, &attempt, is_connect);
        failed_backends.push(attempt.backend);
        next_attempt = worker.choose_again(port, &failed_backends);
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
}

async fn relay_with_tap(
    worker: &Worker,
    attempt: &Attempt,
    client: SocketAddr,
    stream: TcpStream,
    task: TcpStream,
) {
    let tap = RefCell::new(Tap::new(worker, attempt, client.ip()));
    let requests = Notify::new();
    let inspect = |side, bytes: &[u8]| {
        tap.borrow_mut().read(side, bytes);
        if side == Side::Client {
            requests.notify_one();
        }
    };

    tokio::select! {
        biased;
        () = relay(stream, task, attempt, &worker.limits, inspect) => {}
        () = watch_for_stalls(&tap, &requests) => {}
    }
}
