//! Waivers: the gates that a user has let one rollout pass without meeting them.

use super::{Kind, Rollout};
use crate::objects::baseline::ErrorCount;
use crate::objects::service::Freeze;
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
    /// The requests of the users that a match rule or `sticky` selects, in the step with this index.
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

impl Rollout {
    /// Whether a user has given this waiver.
    pub(crate) fn has_waived(&self, waiver: &Waiver) -> bool {
        self.waivers.contains(waiver)
    }

    /// Whether it continues during `freeze`. A rollback always does.
    pub(crate) fn ignores(&self, freeze: &Freeze) -> bool {
        self.kind == Kind::Rollback || self.has_waived(&Waiver::Freeze(freeze.since))
    }

    /// The requests whose error rate a user has accepted.
    pub(crate) fn waived_errors(&self) -> Option<ErrorCount> {
        self.waivers
            .iter()
            .find_map(|waiver| if let Waiver::Errors(seen) = waiver { Some(*seen) } else { None })
    }

    /// Whether a user has overruled the judges of requests. More evidence for their finding is then no reason to wait.
    pub(crate) fn has_waived_judges(&self) -> bool {
        self.waived_errors().is_some() || self.has_waived(&Waiver::Latency)
    }

    /// Adds a waiver. One for errors replaces the earlier one.
    pub(crate) fn waive(&mut self, waiver: Waiver) {
        if matches!(waiver, Waiver::Errors(_)) {
            self.waivers.retain(|earlier| !matches!(earlier, Waiver::Errors(_)));
        }
        if !self.has_waived(&waiver) {
            self.waivers.push(waiver);
        }
    }
}
