//! Notifications: the channels that get them, and the messages that wait for delivery (ADR-051).

use crate::id::NotificationId;
use crate::objects::secret::StoredContent;
use crate::safe_text;
use crate::spec::ChannelName;
use crate::time::WallTime;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::sync::Arc;
use strum::Display;

/// The maximum number of channels in a cluster.
pub const CHANNELS_MAX: usize = 16;
/// The maximum number of messages that wait for one channel. Beyond it, the oldest is dropped.
pub const QUEUED_MAX: usize = 50;
/// The maximum number of problems in one message. The rest are only counted.
pub const PROBLEMS_LISTED: usize = 20;
/// The maximum length of a problem's description, which is enough for a cause and a firewall
/// command.
const TEXT_BYTES_MAX: usize = 700;

/// The protocol of a channel.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[derive(Display)]
#[strum(serialize_all = "lowercase")]
pub enum ChannelKind {
    /// A Slack-compatible incoming webhook.
    Slack,
    /// An ntfy topic.
    Ntfy,
    /// A webhook that takes Warren's own JSON.
    Json,
    /// An SMTP server.
    Email,
    /// A dead man's switch. It gets no messages, only a request every minute while the cluster
    /// works.
    Heartbeat,
}

/// Where notifications go.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Channel {
    /// Its protocol.
    pub kind: ChannelKind,
    /// The server's hostname, which is the only part of its URL that isn't secret.
    pub host: String,
    /// Its sealed URL, password and email addresses.
    pub destination: StoredContent,
    /// When it last accepted a message or a heartbeat.
    pub delivered: Option<WallTime>,
    /// Why the last attempt failed, if it did.
    pub failure: Option<String>,
}

impl Channel {
    /// The associated data with which the destination of the channel `name` is sealed.
    #[must_use]
    pub fn purpose(name: &ChannelName) -> String {
        format!("notification channel {name}")
    }
}

/// Something that a message is about.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Problem {
    /// The name of the service, node or other object.
    pub subject: String,
    /// What's wrong, and why.
    pub text: String,
    /// The command to run next.
    pub command: String,
}

impl Problem {
    /// Creates a problem. `text` may come from a task or a node, so it's escaped and truncated.
    #[must_use]
    pub fn new(subject: impl ToString, text: &str, command: String) -> Self {
        let mut text = safe_text::line(text).into_owned();
        if text.len() > TEXT_BYTES_MAX {
            text.truncate(text.floor_char_boundary(TEXT_BYTES_MAX));
            text.push('…');
        }
        Self { subject: subject.to_string(), text, command }
    }
}

/// Problems by a key that stays the same while each lasts, however its description changes.
/// Messages list them in this order.
pub type Problems = BTreeMap<String, Problem>;

/// The problems that were announced and haven't cleared, by key.
pub type OpenProblems = imbl::OrdMap<String, Problem>;

/// What a message says about its problems.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[derive(Display)]
#[strum(serialize_all = "lowercase")]
pub enum MessageKind {
    /// They have begun. Another message follows when they clear.
    Problem,
    /// They're no longer seen.
    Cleared,
    /// They happened once, like a rollback. No other message follows.
    Event,
    /// A user is trying the channel.
    Test,
}

/// One notification.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Message {
    /// Its ID, which stays the same across retries and channels.
    pub id: NotificationId,
    /// What it says.
    pub kind: MessageKind,
    /// What people call the cluster.
    pub cluster: String,
    /// When it was written.
    pub at: WallTime,
    /// At most [`PROBLEMS_LISTED`], and at least one.
    pub problems: Vec<Problem>,
    /// The number of problems that aren't listed.
    pub more: usize,
}

/// The messages that a channel has yet to accept, oldest first.
pub type Queue = imbl::Vector<Arc<Message>>;

/// A change of channels, problems or queues.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub enum NotificationChange {
    /// Adds a channel.
    Add(ChannelName, Channel),
    /// Deletes a channel and its queue.
    Remove(ChannelName),
    /// Replaces a channel's destination by the same one, sealed with the current key.
    Resealed(ChannelName, StoredContent),
    /// Announces in one message those of these problems that aren't open yet.
    Raise(Problems),
    /// Announces in one message that the open problems with these keys have cleared.
    Clear(Vec<String>),
    /// Records an attempt to reach a channel.
    Attempted {
        /// The channel.
        channel: ChannelName,
        /// The message that leaves the queue, because it was delivered or given up.
        done: Option<NotificationId>,
        /// Why the attempt failed, if it did.
        failure: Option<String>,
    },
}
