//! Restart policies: what happens when a task exits on its own.

use super::form::As;
use crate::units::Span;
use crate::variants::unknown_variant;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::fmt;
use std::str::FromStr;
use std::time::Duration;
use strum::{Display, EnumString, VariantNames};

/// When a task that has exited is restarted.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[derive(Display, EnumString, VariantNames)]
#[strum(serialize_all = "kebab-case", parse_err_ty = String, parse_err_fn = unknown_variant::<Self>)]
pub enum RestartCondition {
    /// Always. The default.
    Any,
    /// After an exit code other than 0, a signal, a failed health check, or an interruption such as
    /// a reboot.
    OnFailure,
    /// Never. The task stays Completed or Failed.
    Never,
}

/// What happens to a task when its node loses contact with the leader.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum OnDisconnect {
    /// The task keeps running. When its node counts as down, another task replaces it, so both may
    /// run for a while. The default.
    #[default]
    Keep,
    /// The node stops the task after this time without hearing from a leader. A replacement starts
    /// only when the task must have stopped. The task never runs twice, but does not run at all for
    /// a while.
    StopAfter(Duration),
}

impl OnDisconnect {
    /// How long the task keeps running without a leader. Absent if there is no limit.
    #[must_use]
    pub fn stop_after(self) -> Option<Duration> {
        match self {
            Self::Keep => None,
            Self::StopAfter(span) => Some(span),
        }
    }
}

impl FromStr for OnDisconnect {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        match (text, text.strip_prefix("stop-after=")) {
            ("keep", _) => Ok(Self::Keep),
            (_, Some(time)) => time.parse().map(|Span(time)| Self::StopAfter(time)),
            (_, None) => Err(format!("{text:?} is not valid: write keep or stop-after=30s")),
        }
    }
}

impl fmt::Display for OnDisconnect {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Keep => f.write_str("keep"),
            Self::StopAfter(time) => write!(f, "stop-after={}", Span(*time)),
        }
    }
}

/// The restart policy of a service. The agent restarts a container in place and doubles the delay
/// each time. When the attempts within the window are used up, the task is Failed, and the leader
/// places a new one, with backoff.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub struct RestartPolicy {
    /// Which tasks are restarted: `any`, `on-failure` or `never`.
    pub condition: RestartCondition,
    /// The delay before the first restart. It doubles with each further one. At least `10ms`.
    #[serde(with = "As::<Span>")]
    pub delay: Duration,
    /// The maximum delay before a restart.
    #[serde(with = "As::<Span>")]
    pub delay_max: Duration,
    /// The number of restarts within `window` before Warren tries another node.
    pub attempts: u32,
    /// How long a restart counts towards `attempts` and the backoff.
    #[serde(with = "As::<Span>")]
    pub window: Duration,
    /// What a node does with the task when it can't reach the leader: `keep` it, or stop it, as in
    /// `stop-after=30s`, so that it never runs twice. At least `10s`.
    pub on_disconnect: OnDisconnect,
}

impl Default for RestartPolicy {
    fn default() -> Self {
        Self {
            condition: RestartCondition::Any,
            delay: Duration::from_secs(1),
            delay_max: Duration::from_secs(60),
            attempts: 5,
            window: Duration::from_secs(300),
            on_disconnect: OnDisconnect::Keep,
        }
    }
}

impl RestartPolicy {
    /// The delay before restart number `attempt` (from 0) of the window. It doubles each time, up
    /// to `delay_max`.
    #[must_use]
    pub fn backoff(&self, attempt: u32) -> Duration {
        let factor = 1_u32.checked_shl(attempt.min(30)).unwrap_or(u32::MAX);
        self.delay.checked_mul(factor).unwrap_or(self.delay_max).min(self.delay_max)
    }
}
