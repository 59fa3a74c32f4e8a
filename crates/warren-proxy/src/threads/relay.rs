//! Relays opaque bytes between a client and a task.

use super::idle_timer::IdleTimer;
use super::limits::Limits;
use super::tap::{Activity, Side};
use super::task::{Attempt, Length};
use std::cell::Cell;
use std::io;
use std::rc::Rc;
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, split};
use tokio::sync::Notify;
use tokio::time::{Instant, sleep};

/// Buffer size per direction, the same as nginx's.
const BUFFER: usize = 16 * 1024;

/// How often a connection that blocks other clients is checked for a good moment to close it.
const BLOCKING_CHECK_INTERVAL: Duration = Duration::from_millis(50);
/// After how much silence such a connection with an unknown protocol counts as idle, unless the
/// client spoke last.
const UNKNOWN_IDLE_AFTER: Duration = Duration::from_secs(1);
/// How long it may go on otherwise. That's how long Docker waits for a task to stop.
const UNKNOWN_MAX: Duration = Duration::from_secs(10);

/// The latest bytes that either side has sent.
#[derive(Clone, Copy)]
struct LastRead {
    side: Side,
    at: Instant,
}

/// Copies bytes in both directions until both sides have finished, one connection is reset, the
/// connection is idle for too long, or the task is about to stop. `inspect` gets the result of each
/// read, which is empty at the end.
pub(super) async fn relay(
    client: impl AsyncRead + AsyncWrite,
    task: impl AsyncRead + AsyncWrite,
    attempt: &Attempt,
    limits: &Limits,
    inspect: impl Fn(Side, &[u8]),
    activity: impl Fn() -> Activity,
) {
    let timer = Rc::new(IdleTimer::new());
    let last_read = Cell::new(LastRead { side: Side::Task, at: timer.last() });
    let on_read = |side: Side, bytes: &[u8]| {
        match side {
            Side::Client => attempt.record_bytes(bytes.len() as u64, 0),
            Side::Task => attempt.record_bytes(0, bytes.len() as u64),
        }
        if !bytes.is_empty() {
            last_read.set(LastRead { side, at: Instant::now() });
        }
        inspect(side, bytes);
    };

    let gives_way = async {
        attempt.blocks_others().await;
        let since = Instant::now();
        while !may_close(activity(), last_read.get(), &timer, since) {
            sleep(BLOCKING_CHECK_INTERVAL).await;
        }
    };

    tokio::select! {
        () = copy(client, task, &timer, limits.half_closed, on_read) => {}
        () = attempt.end_of_stream(Rc::clone(&timer), limits.idle, Length::Unknown) => {}
        () = gives_way => {}
    }
}

/// Whether to close a connection that has kept other clients waiting `since` then.
fn may_close(activity: Activity, last_read: LastRead, timer: &IdleTimer, since: Instant) -> bool {
    // The timer is reset after each write, so the end of a response isn't lost on its way to a slow
    // client.
    let is_flushed = timer.last() >= last_read.at;
    match activity {
        Activity::Stream => true,
        Activity::Idle => is_flushed,
        Activity::Request => false,
        Activity::Unknown => {
            let is_silent = is_flushed && timer.last().elapsed() >= UNKNOWN_IDLE_AFTER;
            (is_silent && last_read.side == Side::Task) || since.elapsed() >= UNKNOWN_MAX
        }
    }
}

/// Copies bytes in both directions, with half-close: a client may finish sending and still wait for
/// the response.
async fn copy(
    client: impl AsyncRead + AsyncWrite,
    task: impl AsyncRead + AsyncWrite,
    timer: &IdleTimer,
    half_close_timeout: Duration,
    on_read: impl Fn(Side, &[u8]),
) {
    let task_finished = Notify::new();
    let (from_client, to_client) = split(client);
    let (from_task, to_task) = split(task);

    let request = pump(from_client, to_task, timer, |bytes| on_read(Side::Client, bytes));
    let response = async {
        let result = pump(from_task, to_client, timer, |bytes| on_read(Side::Task, bytes)).await;
        if result.is_ok() {
            task_finished.notify_one();
        }
        result
    };

    tokio::select! {
        _ = async { tokio::try_join!(request, response) } => {}
        () = async {
            task_finished.notified().await;
            timer.expired(half_close_timeout).await;
        } => {}
    }
}

/// Copies bytes in one direction until EOF, or until the receiver closes the connection. That isn't
/// an error, because what the receiver sent before closing still has to be read.
///
/// # Errors
/// The sender has reset the connection.
async fn pump(
    mut from: impl AsyncRead + Unpin,
    mut to: impl AsyncWrite + Unpin,
    timer: &IdleTimer,
    on_read: impl Fn(&[u8]),
) -> io::Result<()> {
    let mut buffer = vec![0; BUFFER];
    loop {
        let read = from.read(&mut buffer).await;
        on_read(&buffer[..*read.as_ref().unwrap_or(&0)]);

        let length = read?;
        if length == 0 || send(&mut to, &buffer[..length]).await.is_err() {
            let _ = to.shutdown().await;
            return Ok(());
        }
        timer.reset();
    }
}

/// Writes all bytes and flushes, since a TLS connection may buffer them.
async fn send(to: &mut (impl AsyncWrite + Unpin), bytes: &[u8]) -> io::Result<()> {
    to.write_all(bytes).await?;
    to.flush().await
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::io::{BufStream, duplex, join};

    #[tokio::test]
    async fn each_write_is_flushed() {
        let ((client, mut user), (task, mut server)) = (duplex(100), duplex(100));
        let (client, task) = (BufStream::new(client), BufStream::new(task));
        let (timer, hour) = (IdleTimer::new(), Duration::from_secs(3600));
        let talk = async {
            let mut message = [0; 4];
            user.write_all(b"ping").await.unwrap();
            server.read_exact(&mut message).await.unwrap();
            server.write_all(b"pong").await.unwrap();
            user.read_exact(&mut message).await.unwrap();
            message
        };
        tokio::select! {
            message = talk => assert_eq!(&message, b"pong"),
            () = copy(client, task, &timer, hour, |_, _| {}) => panic!("nobody has hung up"),
        }
    }

    #[tokio::test]
    async fn response_is_relayed_after_the_task_stops_reading() {
        let (deaf, _) = duplex(1);
        let (client, mut user) = duplex(100);
        user.write_all(b"a long request").await.unwrap();
        let hour = Duration::from_secs(3600);
        let task = join(&b"too long"[..], deaf);
        copy(client, task, &IdleTimer::new(), hour, |_, _| {}).await;
        let mut response = String::new();
        user.read_to_string(&mut response).await.unwrap();
        assert_eq!(response, "too long");
    }
}
