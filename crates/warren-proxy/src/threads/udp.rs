//! Forwards UDP packets. All packets from one client address go to the same task until the client
//! has been idle for a while.

use super::connect::bind_transparent;
use super::idle_timer::IdleTimer;
use super::port::Port;
use super::task::{Attempt, Length, Task};
use super::worker::Worker;
use socket2::{Domain, SockRef, Socket, Type};
use std::cell::{Cell, RefCell};
use std::collections::HashMap;
use std::future::poll_fn;
use std::io;
use std::net::SocketAddr;
use std::rc::Rc;
use std::time::Duration;
use tokio::net::UdpSocket;
use tokio::task::{AbortHandle, JoinSet};
use tokio::time::{Instant, sleep};
use warren_core::analysis::request_counts::RequestOutcome;
use warren_core::spec::Protocol;
use warren_core::traffic::route::Caller;

/// The largest UDP packet.
const PACKET_MAX: usize = 65_535;

/// A published socket, which clients send to and replies are sent from.
struct Published {
    socket: UdpSocket,
    /// Shared by all tasks' replies, each of which is forwarded immediately.
    buffer: RefCell<Vec<u8>>,
}

/// A port's sessions by client.
type Sessions = HashMap<SocketAddr, RunningSession>;

/// A session, and the tokio task that relays its replies.
struct RunningSession {
    session: Rc<Session>,
    relay: AbortHandle,
}

/// A client and its task.
struct Session {
    /// The node's own socket for this client, connected to the task.
    socket: UdpSocket,
    /// When a packet last went either way.
    timer: Rc<IdleTimer>,
    /// When the client sent its first packet since the last reply, if it has.
    unanswered: Cell<Option<Instant>>,
    task: Rc<Task>,
}

impl Session {
    /// Forwards a packet from the client to the task.
    fn send(&self, packet: &[u8]) {
        self.timer.reset();
        if self.unanswered.get().is_none() {
            self.unanswered.set(Some(Instant::now()));
        }
        self.task.usage.borrow_mut().received += packet.len() as u64;

        // UDP is allowed to drop packets, and the receive side detects a task that's gone.
        let _ = SockRef::from(&self.socket).send(packet);
    }

    /// Completes when the task has left the traffic view and hasn't replied for `limit`. Polls
    /// every `limit`.
    async fn lost(&self, limit: Duration) {
        let is_late = || self.unanswered.get().is_some_and(|since| since.elapsed() >= limit);
        while !(self.task.has_left() && is_late()) {
            sleep(limit).await;
        }
    }
}

/// Forwards the packets of one socket.
pub(super) async fn serve(worker: Rc<Worker>, socket: std::net::UdpSocket, address: SocketAddr) {
    let socket = match UdpSocket::from_std(socket) {
        Ok(socket) => socket,
        Err(error) => return tracing::error!(%error, %address, "cannot watch a published port"),
    };
    let port = worker.port(address, Protocol::Udp);
    let published = Rc::new(Published { socket, buffer: RefCell::new(vec![0; PACKET_MAX]) });

    let mut sessions = Sessions::new();
    let mut relays = JoinSet::new();
    let mut packet = vec![0; PACKET_MAX];
    loop {
        let (length, client) = tokio::select! {
            Some(ended) = relays.join_next_with_id() => {
                // Compare the IDs, so as not to remove a newer session of the same client.
                if let Ok((id, client)) = ended
                    && sessions.get(&client).is_some_and(|running| running.relay.id() == id)
                {
                    sessions.remove(&client);
                }
                continue;
            }
            received = published.socket.recv_from(&mut packet) => match received {
                Ok(received) => received,
                // An earlier reply couldn't be delivered.
                Err(_) => continue,
            },
        };

        let session = match sessions.get(&client) {
            Some(running) => Rc::clone(&running.session),
            None => {
                if sessions.len() >= worker.limits.udp_clients {
                    evict_idle(&mut sessions);
                }
                let Some((session, attempt)) = open_session(&worker, &port, client) else {
                    continue;
                };
                let relay = relays.spawn_local(run_session(
                    Rc::clone(&worker),
                    Rc::clone(&port),
                    Rc::clone(&published),
                    Rc::clone(&session),
                    client,
                    attempt,
                ));
                sessions.insert(client, RunningSession { session: Rc::clone(&session), relay });
                session
            }
        };
        session.send(&packet[..length]);
    }
}

/// Evicts the least recently active tenth of the clients. DNS clients use a new port for each
/// query, so 200 queries per second fill the table, and evicting only one would cost a scan per
/// query.
fn evict_idle(sessions: &mut Sessions) {
    let by_activity =
        sessions.iter().map(|(client, running)| (running.session.timer.last(), *client));
    let mut by_activity: Vec<_> = by_activity.collect();
    by_activity.sort_unstable();
    for (_, client) in &by_activity[..by_activity.len().div_ceil(10)] {
        if let Some(running) = sessions.remove(client) {
            running.relay.abort();
        }
    }
}

/// Chooses a task for a new client.
fn open_session(
    worker: &Worker,
    port: &Port,
    client: SocketAddr,
) -> Option<(Rc<Session>, Attempt)> {
    if !port.route(&worker.routes())?.allows(client.ip()) {
        return None;
    }

    let mut attempt = worker.choose_now(port, &Caller::at(client.ip()))?.attempt;
    let connect = || {
        let socket = std::net::UdpSocket::from(Socket::new(Domain::IPV4, Type::DGRAM, None)?);
        if let Some(source) = worker.routes().transparent_source(client.ip(), &attempt.backend) {
            bind_transparent(&socket, source)?;
        }
        socket.connect(attempt.backend.address)?;
        socket.set_nonblocking(true)?;
        UdpSocket::from_std(socket)
    };
    let socket = connect().ok()?;

    // Many protocols never reply, so a client counts as a success as soon as it has a task.
    attempt.set_outcome(RequestOutcome::Connected);
    let timer = Rc::new(IdleTimer::new());
    let task = Rc::clone(&attempt.task);
    let session = Session { socket, timer, unanswered: Cell::default(), task };
    Some((Rc::new(session), attempt))
}

/// Relays a task's replies to its client until the session ends. Returns the client's address.
async fn run_session(
    worker: Rc<Worker>,
    port: Rc<Port>,
    published: Rc<Published>,
    session: Rc<Session>,
    client: SocketAddr,
    mut attempt: Attempt,
) -> SocketAddr {
    let end = attempt.end_of_stream(
        Rc::clone(&session.timer),
        worker.limits.udp_silence,
        Length::Unknown,
    );
    tokio::select! {
        () = end => {}
        () = session.lost(worker.limits.udp_reply) => {}
        _ = relay_replies(&published, &session, client) => {
            // Nothing is listening on the task's port.
            attempt.set_outcome(RequestOutcome::Connect);
            worker.record_connection_failure(&port, &attempt, false);
        }
    }
    client
}

/// Relays replies until the socket fails.
async fn relay_replies(published: &Published, session: &Session, client: SocketAddr) -> io::Error {
    loop {
        // Don't use `readable` here: a task that sends nonstop would starve everything else on the
        // thread.
        if let Err(error) = poll_fn(|context| session.socket.poll_recv_ready(context)).await {
            return error;
        }

        let mut buffer = published.buffer.borrow_mut();
        match session.socket.try_recv(&mut buffer) {
            Ok(length) => {
                session.timer.reset();
                session.unanswered.set(None);
                session.task.usage.borrow_mut().sent += length as u64;
                let _ = SockRef::from(&published.socket).send_to(&buffer[..length], &client.into());
            }
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
            Err(error) => return error,
        }
    }
}
