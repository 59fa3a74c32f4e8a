//! Delivers the notifications that are queued in the state, and sends heartbeats. A message leaves
//! its queue once its delivery is committed, so a new leader may repeat one, but loses none.

use crate::secrets::Secrets;
use crate::wall_clock::wall_now;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::task::{AbortHandle, JoinSet};
use tokio::time::{Instant, sleep};
use warren_core::State;
use warren_core::command::Command;
use warren_core::id::NotificationId;
use warren_core::objects::notification::{
    ChannelKind, Message, MessageKind, NotificationChange, Problem,
};
use warren_core::objects::service::Actor;
use warren_core::spec::ChannelName;
use warren_outbound::notify::DeliveryError;
use warren_raft::Raft;

/// How often queues are checked. It also paces a backlog, since Slack takes one message per second.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// The longest wait between two attempts, which doubles up to this.
const BACKOFF_MAX: Duration = Duration::from_secs(300);
/// A channel gets this many events at once, and then one per [`EVENT_INTERVAL`]. Otherwise a
/// deployer could use up the quota of an ntfy topic or a mail account, and the message of a dead
/// node would be refused.
const EVENT_BURST: u32 = 10;
const EVENT_INTERVAL: Duration = Duration::from_secs(600);

/// Runs a courier for each channel, for one term of leadership. A channel that hangs delays no
/// other.
pub(super) async fn deliver(raft: Raft, secrets: Secrets) {
    let mut couriers = JoinSet::new();
    let mut running: BTreeMap<ChannelName, AbortHandle> = BTreeMap::new();

    loop {
        let channels = raft.state().borrow().channels().clone();
        for (name, courier) in &running {
            if !channels.contains_key(name) {
                courier.abort();
            }
        }
        while couriers.try_join_next().is_some() {}
        running.retain(|_, courier| !courier.is_finished());

        for name in channels.keys() {
            if !running.contains_key(name) {
                let courier =
                    Courier { raft: raft.clone(), secrets: secrets.clone(), name: name.clone() };
                running.insert(name.clone(), couriers.spawn(courier.run()));
            }
        }
        sleep(POLL_INTERVAL).await;
    }
}

/// Serves one channel.
struct Courier {
    raft: Raft,
    secrets: Secrets,
    name: ChannelName,
}

/// The result of one attempt to deliver a message.
#[derive(PartialEq, Eq)]
enum Attempt {
    /// The message has left the queue: it was accepted, or never will be.
    Final,
    Failed,
}

/// A token bucket for the events of one channel.
struct EventBudget {
    full_at: Instant,
}

impl EventBudget {
    fn allows(&self, kind: MessageKind, now: Instant) -> bool {
        kind != MessageKind::Event || self.full_at <= now + (EVENT_BURST - 1) * EVENT_INTERVAL
    }

    fn spend(&mut self, kind: MessageKind, now: Instant) {
        if kind == MessageKind::Event {
            self.full_at = self.full_at.max(now) + EVENT_INTERVAL;
        }
    }
}

impl Courier {
    async fn run(self) {
        let mut backoff = POLL_INTERVAL;
        let mut budget = EventBudget { full_at: Instant::now() };
        loop {
            let state = self.state();
            let mut queue = state.queued_messages(&self.name).into_iter().flatten();
            let queued = queue.find(|message| budget.allows(message.kind, Instant::now())).cloned();
            let kind = state.channels().get(&self.name).map(|channel| channel.kind);
            let heartbeat_interval = 2 * state.timings().notify_after();
            drop(state);

            if kind == Some(ChannelKind::Heartbeat) {
                self.beat().await;
                sleep(heartbeat_interval).await;
                continue;
            }

            backoff = match queued {
                Some(message) if self.deliver(&message).await == Attempt::Failed => {
                    BACKOFF_MAX.min(2 * backoff)
                }
                Some(message) => {
                    budget.spend(message.kind, Instant::now());
                    POLL_INTERVAL
                }
                None => POLL_INTERVAL,
            };
            sleep(backoff).await;
        }
    }

    /// Sends a heartbeat, but only if the cluster can commit. Without a quorum or with a full disk
    /// it couldn't queue a message either, and then a missing heartbeat is the only alarm.
    async fn beat(&self) {
        if !matches!(self.raft.write(Command::Checkpoint).await, Ok(Ok(_))) {
            return;
        }
        let message = test_message(&self.state());
        let failure = self.send(&message).await.err();
        self.record(None, failure).await;
    }

    async fn deliver(&self, message: &Message) -> Attempt {
        match self.send(message).await.err() {
            Some(failure) if !failure.rejects_message => {
                self.record(None, Some(failure)).await;
                Attempt::Failed
            }
            failure => {
                self.record(Some(message.id), failure).await;
                Attempt::Final
            }
        }
    }

    async fn send(&self, message: &Message) -> Result<(), DeliveryError> {
        let sent = send(&self.state(), &self.secrets, &self.name, message).await;
        if let Err(error) = &sent {
            tracing::warn!(channel = %self.name, %error, "cannot deliver a notification");
        }
        sent
    }

    /// Keeps trying, because going on would send the same message again.
    async fn record(&self, done: Option<NotificationId>, failure: Option<DeliveryError>) {
        let channel = self.name.clone();
        let failure = failure.map(|failure| failure.why);
        let change = NotificationChange::Attempted { channel, done, failure };
        let command = Command::ChangeNotifications { change, by: Actor::warren() };

        while self.raft.write(command.clone()).await.is_err() {
            sleep(POLL_INTERVAL).await;
        }
    }

    fn state(&self) -> Arc<State> {
        Arc::clone(&self.raft.state().borrow())
    }
}

/// Makes one attempt to send a message to a stored channel.
///
/// # Errors
/// The channel is gone or can't be decrypted, or doesn't accept the message.
pub(crate) async fn send(
    state: &State,
    secrets: &Secrets,
    name: &ChannelName,
    message: &Message,
) -> Result<(), DeliveryError> {
    let failure = |why| DeliveryError { why, response: None, rejects_message: false };
    let channel = state.channels().get(name).ok_or_else(|| failure(format!("{name} is gone")))?;
    let destination = secrets.destination(name, channel).map_err(|error| failure(error.message))?;
    Box::pin(destination.send(message)).await
}

/// The message with which a user tries a channel.
pub(crate) fn test_message(state: &State) -> Message {
    let at = wall_now();
    let text = "You'll get a message here when there is a problem, and another when it clears.";
    Message {
        // It isn't stored, so it can't get an ID from the state. The time is far above all of
        // those.
        id: NotificationId(at.0),
        kind: MessageKind::Test,
        cluster: state.display_name(),
        at,
        problems: vec![Problem::new("Warren", text, "warren status --check".to_owned())],
        more: 0,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn flood_of_events_is_slowed_down_and_problems_pass() {
        let start = Instant::now();
        let mut budget = EventBudget { full_at: start };
        let mut sent = 0;
        for now in (0..3_600).map(|second| start + Duration::from_secs(second)) {
            if budget.allows(MessageKind::Event, now) {
                budget.spend(MessageKind::Event, now);
                sent += 1;
            }
            assert!(budget.allows(MessageKind::Problem, now));
        }
        assert_eq!(sent, EVENT_BURST + 5);
    }
}
