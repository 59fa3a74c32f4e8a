//! The connection to the leader. It finds the leader, sends the first message, and passes messages
//! on without interpreting them.

use crate::metrics;
use std::time::Duration;
use tokio::sync::{mpsc, watch};
use tokio::time::{Instant, timeout};
use tokio_stream::wrappers::ReceiverStream;
use tokio_util::sync::CancellationToken;
use tonic::transport::Channel;
use tonic::{Code, Status, Streaming};
use warren_core::objects::node::Encryption;
use warren_wire::channel::{AGENT_BYTES_MAX, DialError, Dialer, SESSION_BYTES_MAX, Target};
use warren_wire::convert;
use warren_wire::internal;
use warren_wire::internal::manager_message::Message;
use warren_wire::internal::sessions_client::SessionsClient;
use warren_wire::internal::{AgentMessage, agent_message};
use warren_wire::pki::random;
use warren_wire::status::{LEADER, REMOVED};

/// Capacity of the outbound queue, enough for the statuses of 16,000 tasks.
const OUTBOUND: usize = 64;
/// The timeout for the reply to Hello. The manager may have to commit this node's registration
/// first, which has a shorter timeout.
const WELCOME_TIMEOUT: Duration = Duration::from_secs(20);
/// The initial reconnect backoff, which doubles after each round of all managers. A manager in the
/// same process starts faster than this.
const BACKOFF_MIN: Duration = Duration::from_millis(100);
/// The maximum backoff between rounds. A node reconnects this soon after its managers are back, and
/// 1,000 nodes with three managers make 1,200 attempts per second.
const BACKOFF_MAX: Duration = Duration::from_secs(5);
/// A session that lasts this long resets the backoff. If leaders change often, a node must not wait
/// longer each time, or the leader would consider it lost.
const BACKOFF_RESET_AFTER: Duration = Duration::from_secs(2);
/// The minimum lease. Without a lease, the agent would never notice a dead session.
const LEASE_MIN: Duration = Duration::from_millis(100);

/// A connection event.
#[derive(Debug)]
pub(crate) enum ConnectionEvent {
    /// A leader accepted this node. `outbound` sends messages to it until the session ends.
    Connected {
        leader: Target,
        welcome: Box<internal::Welcome>,
        outbound: mpsc::Sender<AgentMessage>,
    },
    /// A message from the leader.
    Message(Message),
    /// The session ended, or an attempt failed, with a readable reason.
    Disconnected(String),
    /// A manager says that a user has removed this node from the cluster.
    Removed,
}

/// Keeps a session with the leader open.
pub(crate) struct Connection {
    /// The first message of the next session.
    pub(crate) hello: watch::Receiver<internal::Hello>,
    /// The encryption announced in the first message. A change starts a new session.
    pub(crate) encryption: watch::Receiver<Encryption>,
    /// The managers to try first. The managers that `dialer` knows follow.
    pub(crate) managers: Vec<Target>,
    pub(crate) dialer: Dialer,
    pub(crate) events: mpsc::Sender<ConnectionEvent>,
    /// The channel to the leader, for requests outside the session.
    pub(crate) link: watch::Sender<Option<Channel>>,
}

/// An open session: the manager's first message, and the streams in both directions.
struct Attached {
    channel: Channel,
    welcome: internal::Welcome,
    outbound: mpsc::Sender<AgentMessage>,
    inbound: Streaming<internal::ManagerMessage>,
}

/// A manager to try.
struct Candidate {
    target: Target,
    /// Whether this attempt completes a round, so that the next one has to wait for the backoff.
    ends_round: bool,
}

#[derive(Debug, thiserror::Error)]
enum ConnectionError {
    #[error("{}", with_root_cause(error))]
    Connect { error: DialError },
    #[error("{}", .0.message())]
    Refused(Status),
    #[error("the manager did not respond within {0:?}")]
    Silent(Duration),
    #[error("the manager ended the session")]
    Ended,
    #[error("the manager's first message is not a welcome")]
    NoWelcome,
    #[error("the facts about this node have changed")]
    HelloChanged,
    #[error("the agent is stopping")]
    AgentGone,
}

fn with_root_cause(error: &dyn std::error::Error) -> String {
    let deepest = std::iter::successors(error.source(), |cause| cause.source()).last();
    match deepest {
        Some(cause) => format!("{error}: {cause}"),
        None => error.to_string(),
    }
}

impl Connection {
    /// Tries the managers in turn until `shutdown`.
    pub(crate) async fn run(mut self, shutdown: CancellationToken) {
        let mut backoff = BACKOFF_MIN;
        let mut cursor = 0;
        let mut leader = None;

        loop {
            let started_at = Instant::now();
            let candidate = match leader.take() {
                Some(target) => Some(Candidate { target, ends_round: true }),
                None => self.next_candidate(&mut cursor),
            };
            let Some(Candidate { target, ends_round }) = candidate else {
                tokio::select! {
                    () = shutdown.cancelled() => return,
                    () = self.dialer.wait_for_managers() => continue,
                }
            };

            let attempt = self.attempt(target.clone());
            let error = tokio::select! {
                () = shutdown.cancelled() => return,
                error = attempt => error,
            };

            leader = match error {
                // Reconnect to the same leader with the new values.
                ConnectionError::HelloChanged => Some(target),
                ref error => redirect_target(error),
            };
            if self.events.send(ConnectionEvent::Disconnected(error.to_string())).await.is_err() {
                return;
            }
            if says_removed(&error) && self.events.send(ConnectionEvent::Removed).await.is_err() {
                return;
            }

            // Back off only between rounds, not between managers: if only one of them is left, this
            // node must reach it before being considered lost.
            if started_at.elapsed() >= BACKOFF_RESET_AFTER {
                backoff = BACKOFF_MIN;
            } else if ends_round {
                backoff = (backoff * 2).min(BACKOFF_MAX);
            }
            let pause = if ends_round { backoff } else { BACKOFF_MIN };
            tokio::select! {
                () = shutdown.cancelled() => return,
                () = tokio::time::sleep(jittered(pause)) => {}
            }
        }
    }

    /// Runs one session with the manager at `target` until it fails.
    async fn attempt(&mut self, target: Target) -> ConnectionError {
        match self.attach(target.clone()).await {
            Ok(Attached { channel, welcome, outbound, inbound }) => {
                self.link.send_replace(Some(channel));
                metrics::warren_agent_sessions_total("ok").increment(1);
                let ended = self.receive(target, welcome, outbound, inbound).await;
                self.link.send_replace(None);
                ended
            }
            Err(error) => {
                metrics::warren_agent_sessions_total("failed").increment(1);
                error
            }
        }
    }

    /// The next manager to try, in round-robin order. `None` while no manager is known.
    fn next_candidate(&self, cursor: &mut usize) -> Option<Candidate> {
        let known = self.dialer.managers().into_iter().map(Target::Tcp);
        let targets: Vec<Target> = self.managers.iter().cloned().chain(known).collect();
        let index = *cursor % targets.len().max(1);
        *cursor = index + 1;
        let ends_round = *cursor >= targets.len();
        targets.into_iter().nth(index).map(|target| Candidate { target, ends_round })
    }

    async fn attach(&mut self, target: Target) -> Result<Attached, ConnectionError> {
        let connected = self.dialer.connect(&target).await;
        let channel = connected.map_err(|error| ConnectionError::Connect { error })?;
        let mut client = SessionsClient::new(channel.clone())
            .max_decoding_message_size(SESSION_BYTES_MAX)
            .max_encoding_message_size(AGENT_BYTES_MAX);

        let (outbound, queue) = mpsc::channel(OUTBOUND);
        let encryption = convert::node::render_encryption(*self.encryption.borrow_and_update());
        let hello = internal::Hello { encryption, ..self.hello.borrow_and_update().clone() };
        let hello = AgentMessage { message: Some(agent_message::Message::Hello(hello)) };
        outbound.send(hello).await.map_err(|_| ConnectionError::Ended)?;

        let handshake = timeout(WELCOME_TIMEOUT, async {
            let response = client.attach(ReceiverStream::new(queue)).await;
            let mut inbound = response.map_err(ConnectionError::Refused)?.into_inner();
            let first = inbound.message().await.map_err(ConnectionError::Refused)?;
            match first.and_then(|first| first.message) {
                Some(Message::Welcome(welcome)) => Ok((welcome, inbound)),
                Some(_) => Err(ConnectionError::NoWelcome),
                None => Err(ConnectionError::Ended),
            }
        });
        let (welcome, inbound) =
            handshake.await.map_err(|_| ConnectionError::Silent(WELCOME_TIMEOUT))??;
        Ok(Attached { channel, welcome, outbound, inbound })
    }

    async fn receive(
        &mut self,
        leader: Target,
        welcome: internal::Welcome,
        outbound: mpsc::Sender<AgentMessage>,
        mut inbound: Streaming<internal::ManagerMessage>,
    ) -> ConnectionError {
        let mut lease = lease(welcome.lease_ms);
        let connected = ConnectionEvent::Connected { leader, welcome: Box::new(welcome), outbound };
        if self.events.send(connected).await.is_err() {
            return ConnectionError::AgentGone;
        }

        loop {
            let received = tokio::select! {
                received = timeout(lease, inbound.message()) => received,
                () = changed(&mut self.encryption) => return ConnectionError::HelloChanged,
            };
            let message = match received {
                Err(_) => return ConnectionError::Silent(lease),
                Ok(Err(status)) => return ConnectionError::Refused(status),
                Ok(Ok(None)) => return ConnectionError::Ended,
                Ok(Ok(Some(message))) => message.message,
            };

            // Skip unrecognized messages, which come from a newer manager.
            let Some(message) = message else { continue };
            if let Message::HeartbeatAck(ack) = &message {
                lease = self::lease(ack.lease_ms);
            }
            if self.events.send(ConnectionEvent::Message(message)).await.is_err() {
                return ConnectionError::AgentGone;
            }
        }
    }
}

/// Completes when the value changes. Without a sender, it never does.
async fn changed(encryption: &mut watch::Receiver<Encryption>) {
    if encryption.changed().await.is_err() {
        std::future::pending::<()>().await;
    }
}

/// A manager acknowledges every heartbeat, and there are three per lease, so a whole lease of
/// silence means that it's gone.
fn lease(ms: u64) -> Duration {
    Duration::from_millis(ms).max(LEASE_MIN)
}

fn says_removed(error: &ConnectionError) -> bool {
    matches!(error, ConnectionError::Refused(status) if status.metadata().contains_key(REMOVED))
}

/// The leader, if the manager's refusal redirects to it.
fn redirect_target(error: &ConnectionError) -> Option<Target> {
    let ConnectionError::Refused(status) = error else { return None };
    if status.code() != Code::FailedPrecondition {
        return None;
    }
    status.metadata().get(LEADER)?.to_str().ok()?.parse().ok()
}

/// Jitters `wait` to between half and all of it, so that nodes that lost the same leader don't
/// reconnect in a thundering herd.
fn jittered(wait: Duration) -> Duration {
    let draw = random::<1>().map_or(128, |[byte]| u32::from(byte));
    wait / 2 + wait / 2 * draw / 255
}
