//! Waivers: the gates that a user has let one rollout pass without meeting them.

use crate::objects::baseline::ErrorCount;
use crate::time::ClusterTime;
use crate::units::percent;
use serde::{Deserialize, Serialize};
use std::fmt;

/// One gate that a rollout may pass. Each is as narrow as the finding that the user has seen.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub enum Waiver {
    /// The freeze that began at this time. A later one holds the rollout again.
    Freeze(ClusterTime),
    /// The errors of the new revision, up to about the rate of these requests.
    Errors(ErrorCount),
    /// Its latency. Requests that time out still count as errors.
    Latency,
    /// The requests of the users that a match rule or `sticky` selects, in the step with this
    /// index.
    SelectedUsers(u32),
    /// The thresholds of the metric or trigger with this title.
    Metric(String),
    /// The lack of data for the metric of this name or, without one, for the metrics of requests.
    MissingData(Option<String>),
}

impl fmt::Display for Waiver {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Freeze(_) => f.write_str("the freeze"),
            Self::Errors(seen) => write!(f, "an error rate of about {}", percent(seen.rate())),
            Self::Latency => f.write_str("the latency"),
            Self::SelectedUsers(index) => {
                write!(f, "the requests of selected users in step {}", index + 1)
            }
            Self::Metric(title) => write!(f, "the metric {title}"),
            Self::MissingData(Some(name)) => write!(f, "the lack of data for {name}"),
            Self::MissingData(None) => f.write_str("the lack of requests"),
        }
    }
}

/// A finding that only pauses a rollout, because anybody who sends a matching header could have
/// caused it.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Objection {
    /// The reason, with its numbers.
    pub reason: String,
    /// What a user would waive by resuming.
    pub waiver: Waiver,
}
