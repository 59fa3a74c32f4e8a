//! Stores notification channels and open problems, and queues the messages about them.
//!
//! A problem opens and its message is queued in one entry, so a change of leader neither loses nor
//! repeats it.

use super::{Now, State};
use crate::command::{Applied, Rejection};
use crate::id::{NotificationId, ServiceId};
use crate::objects::app;
use crate::objects::notification::{
    CHANNELS_MAX, Channel, ChannelKind, Message, MessageKind, NotificationChange, OpenProblems,
    PROBLEMS_LISTED, Problem, QUEUED_MAX, Queue,
};
use crate::rollout::{Outcome, Trigger};
use crate::spec::{AppName, ChannelName};
use imbl::OrdMap;
use std::sync::Arc;

impl State {
    /// All notification channels, by name.
    #[must_use]
    pub const fn channels(&self) -> &OrdMap<ChannelName, Channel> {
        &self.stored.notifications.channels
    }

    /// The channels that are sealed with a key other than the current one.
    pub fn channels_to_reseal(&self) -> impl Iterator<Item = (&ChannelName, &Channel)> {
        self.channels().iter().filter(|(_, channel)| !self.has_current_seal(&channel.destination))
    }

    /// Whether any channel takes messages.
    #[must_use]
    pub fn sends_messages(&self) -> bool {
        self.channels().values().any(|channel| channel.kind != ChannelKind::Heartbeat)
    }

    /// The messages that wait for a channel. `None` if it has never had any.
    #[must_use]
    pub fn queued_messages(&self, channel: &ChannelName) -> Option<&Queue> {
        self.stored.notifications.queues.get(channel)
    }

    /// The problems that were announced and haven't cleared, by key.
    #[must_use]
    pub const fn open_problems(&self) -> &OpenProblems {
        &self.stored.notifications.open
    }

    /// The cluster's name or, since few users set one, the hostname of its oldest node.
    #[must_use]
    pub fn display_name(&self) -> String {
        match (self.name(), self.nodes().next()) {
            (Some(name), _) => name.to_string(),
            (None, Some(node)) => node.facts.hostname.to_string(),
            (None, None) => "warren".to_owned(),
        }
    }

    pub(super) fn change_notifications(
        &mut self,
        now: Now,
        change: NotificationChange,
    ) -> Result<Applied, Rejection> {
        match change {
            NotificationChange::Add(name, channel) => self.add_channel(now, name, channel)?,
            NotificationChange::Remove(name) => self.remove_channel(name)?,
            NotificationChange::Resealed(name, destination) => {
                self.check_sealed(&destination)?;
                // Don't overwrite a channel that was added under the same name in the meantime.
                if self.channels_to_reseal().any(|(old, _)| *old == name) {
                    self.stored.notifications.channels[&name].destination = destination;
                }
            }
            NotificationChange::Raise(mut problems) => {
                problems.retain(|key, _| !self.open_problems().contains_key(key));
                if self.sends_messages() {
                    self.stored.notifications.open.extend(problems.clone());
                    self.broadcast(now, MessageKind::Problem, problems.into_values().collect());
                }
            }
            NotificationChange::Clear(keys) => {
                let mut cleared = Vec::new();
                for key in keys {
                    cleared.extend(self.stored.notifications.open.remove(&key));
                }
                self.broadcast(now, MessageKind::Cleared, cleared);
            }
            NotificationChange::Attempted { channel, done, failure } => {
                self.record_attempt(now, &channel, done, failure);
            }
        }
        Ok(Applied::Done)
    }

    fn add_channel(
        &mut self,
        now: Now,
        name: ChannelName,
        channel: Channel,
    ) -> Result<(), Rejection> {
        self.check_sealed(&channel.destination)?;
        if self.channels().contains_key(&name) {
            return Err(Rejection::ChannelTaken(name));
        }
        Rejection::limit("notification channels", self.channels().len() + 1, CHANNELS_MAX)?;
        self.stored.notifications.channels.insert(name.clone(), channel);

        // The new channel will hear when the open problems clear, so it should know of them.
        let open = self.open_problems().values().cloned().collect();
        if let Some(message) = self.compose(now, MessageKind::Problem, open) {
            self.enqueue(&name, message);
        }
        Ok(())
    }

    fn remove_channel(&mut self, name: ChannelName) -> Result<(), Rejection> {
        if self.stored.notifications.channels.remove(&name).is_none() {
            return Err(Rejection::NoChannel(name));
        }
        self.stored.notifications.queues.remove(&name);

        // Nobody tracks problems without a channel, so these would go stale.
        if !self.sends_messages() {
            self.stored.notifications.open.clear();
        }
        Ok(())
    }

    fn record_attempt(
        &mut self,
        now: Now,
        name: &ChannelName,
        done: Option<NotificationId>,
        failure: Option<String>,
    ) {
        let notifications = &mut self.stored.notifications;
        if let Some(queue) = notifications.queues.get_mut(name) {
            queue.retain(|message| Some(message.id) != done);
        }

        let Some(channel) = notifications.channels.get_mut(name) else { return };
        if failure.is_none() {
            channel.delivered = Some(now.wall);
        }
        channel.failure = failure;
    }

    /// Announces a release that has ended badly.
    pub(super) fn notify_of_release(&mut self, now: Now, name: &AppName, outcome: app::Outcome) {
        let what = match outcome {
            app::Outcome::Succeeded | app::Outcome::Superseded => return,
            app::Outcome::RolledBack => "was rolled back",
            app::Outcome::PartlyRolledBack => "was partly rolled back",
            app::Outcome::Failed => "failed",
        };
        let Some(release) = self.app(name).ok().and_then(|app| app.releases.last()) else { return };

        let mut text = format!("Release {} {what}", release.number);
        if let Some((service, why)) = &release.failure {
            text += &format!(", because of {service}: {why}");
        }
        if let Some(why) = &release.outage {
            text += &format!(". The site is down: {why}");
        }
        let problem = Problem::new(name, &text, format!("warren app history {name}"));
        self.broadcast(now, MessageKind::Event, vec![problem]);
    }

    /// Announces the end of a service's current rollout, if Warren has given it up.
    pub(super) fn notify_of_rollout(&mut self, now: Now, id: ServiceId, outcome: Outcome) {
        let what = match outcome {
            Outcome::Completed | Outcome::Superseded | Outcome::Cancelled => return,
            Outcome::RolledBack => "was rolled back",
            Outcome::Failed => "failed",
        };
        let Some(service) = self.service(id) else { return };
        let Some(rollout) = &service.rollout else { return };
        let Some(abort) = &rollout.abort else { return };

        // A release has one message for all of its services.
        let app = service.app.as_ref().and_then(|name| self.app(name).ok());
        let is_in_release = app.and_then(|app| app.active_release()).is_some_and(|release| {
            release.steps.iter().any(|step| step.rollout == Some(rollout.id))
        });
        // So does the alert about a site that's still down.
        let has_alert = outcome == Outcome::Failed && rollout.phase.is_back();
        if is_in_release
            || has_alert
            || matches!(abort.trigger, Trigger::Manual | Trigger::Reverted)
        {
            return;
        }

        let name = &service.spec.name;
        let text = format!("{} {what}: {}", rollout.to, abort.reason);
        let problem = Problem::new(name, &text, format!("warren rollout status {name}"));
        self.broadcast(now, MessageKind::Event, vec![problem]);
    }

    /// Announces that a service has got worse since an update, which stays.
    pub(super) fn notify_of_alert(&mut self, now: Now, id: ServiceId, text: &str) {
        let Some(service) = self.service(id) else { return };
        let name = &service.spec.name;
        let problem = Problem::new(name, text, format!("warren why {name}"));
        self.broadcast(now, MessageKind::Event, vec![problem]);
    }

    /// Queues one message for every channel.
    fn broadcast(&mut self, now: Now, kind: MessageKind, problems: Vec<Problem>) {
        let Some(message) = self.compose(now, kind, problems) else { return };
        for name in self.channels().clone().keys() {
            self.enqueue(name, Arc::clone(&message));
        }
    }

    /// `None` if there's nothing to say, or nobody to say it to.
    fn compose(
        &mut self,
        now: Now,
        kind: MessageKind,
        mut problems: Vec<Problem>,
    ) -> Option<Arc<Message>> {
        if problems.is_empty() || !self.sends_messages() {
            return None;
        }

        let more = problems.len().saturating_sub(PROBLEMS_LISTED);
        problems.truncate(PROBLEMS_LISTED);
        let id = NotificationId(self.next_id());
        let cluster = self.display_name();
        Some(Arc::new(Message { id, kind, cluster, at: now.wall, problems, more }))
    }

    fn enqueue(&mut self, name: &ChannelName, message: Arc<Message>) {
        if self.channels()[name].kind == ChannelKind::Heartbeat {
            return;
        }

        let queue = self.stored.notifications.queues.entry(name.clone()).or_default();

        // A deployer can fail any number of releases, which must not push out other messages. So
        // events join the second one that waits. The first may be on its way.
        let is_event = |index: &usize| queue[*index].kind == MessageKind::Event;
        if message.kind == MessageKind::Event
            && let Some(second) = (0..queue.len()).filter(is_event).nth(1)
        {
            queue[second] = Arc::new(merge(&queue[second], &message));
            return;
        }

        queue.push_back(message);
        if queue.len() > QUEUED_MAX {
            queue.pop_front();
        }
    }
}

/// One message in place of two, with the latest problem of each subject.
fn merge(older: &Message, newer: &Message) -> Message {
    let mut problems = older.problems.clone();
    problems.retain(|old| newer.problems.iter().all(|new| new.subject != old.subject));
    problems.extend(newer.problems.iter().cloned());

    let more = older.more + newer.more + problems.len().saturating_sub(PROBLEMS_LISTED);
    problems.truncate(PROBLEMS_LISTED);
    Message { problems, more, ..newer.clone() }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::command::Command;
    use crate::objects::secret::StoredContent;
    use crate::objects::service::Actor;
    use crate::state::tests::Feed;

    fn change(feed: &mut Feed, change: NotificationChange) -> Result<Applied, Rejection> {
        feed.apply(Command::ChangeNotifications { change, by: Actor::warren() })
    }

    fn add(feed: &mut Feed, name: &str, kind: ChannelKind) -> Result<Applied, Rejection> {
        let channel = Channel {
            kind,
            host: "chat.example".to_owned(),
            destination: StoredContent(vec![0; 64]),
            delivered: None,
            failure: None,
        };
        change(feed, NotificationChange::Add(name.parse().unwrap(), channel))
    }

    fn raise(feed: &mut Feed, keys: &[&str]) {
        let problem = |key: &&str| (key.to_string(), Problem::new(key, "down", String::new()));
        change(feed, NotificationChange::Raise(keys.iter().map(problem).collect())).unwrap();
    }

    fn queued(feed: &Feed, name: &str) -> Vec<String> {
        let queue = feed.state.queued_messages(&name.parse().unwrap());
        let describe = |message: &Arc<Message>| {
            let subjects = message.problems.iter().map(|problem| problem.subject.as_str());
            format!("{} {}", message.kind, subjects.collect::<Vec<_>>().join(" "))
        };
        queue.into_iter().flatten().map(describe).collect()
    }

    #[test]
    fn new_leader_that_repeats_a_change_sends_nothing_twice() {
        let mut feed = Feed::cluster();
        add(&mut feed, "chat", ChannelKind::Slack).unwrap();
        add(&mut feed, "pulse", ChannelKind::Heartbeat).unwrap();

        raise(&mut feed, &["m2", "web"]);
        raise(&mut feed, &["m2", "web"]);
        for _ in 0..2 {
            change(&mut feed, NotificationChange::Clear(vec!["web".to_owned()])).unwrap();
        }
        assert_eq!(queued(&feed, "chat"), ["problem m2 web", "cleared web"]);
        assert_eq!(queued(&feed, "pulse"), [""; 0]);
    }

    #[test]
    fn new_channel_hears_of_open_problems_and_replaces_none() {
        let mut feed = Feed::cluster();
        add(&mut feed, "chat", ChannelKind::Slack).unwrap();
        raise(&mut feed, &["m2"]);

        add(&mut feed, "mail", ChannelKind::Email).unwrap();
        assert_eq!(queued(&feed, "mail"), ["problem m2"]);
        assert_eq!(queued(&feed, "chat"), ["problem m2"]);
        let again = add(&mut feed, "mail", ChannelKind::Email);
        assert!(matches!(again, Err(Rejection::ChannelTaken(_))));
    }

    #[test]
    fn flood_of_events_displaces_nothing() {
        let mut feed = Feed::cluster();
        let web = feed.create("web", 1);
        let shop = feed.create("shop", 1);
        add(&mut feed, "chat", ChannelKind::Slack).unwrap();
        raise(&mut feed, &["m2"]);

        let state = &mut feed.state;
        let now = Now { index: state.applied(), at: state.time(), wall: Default::default() };
        for service in [[web; QUEUED_MAX], [shop; QUEUED_MAX], [web; QUEUED_MAX]].concat() {
            state.notify_of_alert(now, service, "worse");
        }
        assert_eq!(queued(&feed, "chat"), ["problem m2", "event web", "event shop web"]);
    }
}
