//! The declared position of a rollout.

use super::{FieldError, ServiceSpec, Strategy};
use crate::units::Weight;
use std::fmt;
use std::str::FromStr;

/// How far the rollout of the declared version may go. It's only a ceiling: it skips no hold, hook
/// or approval.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum Advance {
    /// The new version is ready, and gets no traffic.
    Preview,
    /// The end of the last canary step with at most this weight.
    Share(Weight),
    /// The new version has all traffic, and the old one is still at full size.
    Switched,
    /// No limit.
    #[default]
    Finished,
}

impl Advance {
    /// The maximum traffic weight of the new version. `None` if the version may also be accepted.
    #[must_use]
    pub const fn ceiling(self) -> Option<Weight> {
        match self {
            Self::Preview => Some(Weight::ZERO),
            Self::Share(weight) => Some(weight),
            Self::Switched => Some(Weight::FULL),
            Self::Finished => None,
        }
    }
}

impl FromStr for Advance {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        if text.ends_with('%')
            && let Ok(weight) = text.parse()
        {
            return Ok(Self::Share(weight));
        }

        let mut keywords = [Self::Preview, Self::Switched, Self::Finished].into_iter();
        keywords.find(|keyword| keyword.to_string() == text).ok_or_else(|| {
            format!("{text:.40?} is not a position: write preview, a weight such as 25%, switched or finished")
        })
    }
}

impl fmt::Display for Advance {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Preview => f.write_str("preview"),
            Self::Share(weight) => weight.fmt(f),
            Self::Switched => f.write_str("switched"),
            Self::Finished => f.write_str("finished"),
        }
    }
}

impl ServiceSpec {
    pub(super) fn check_advance(&self) -> Result<(), FieldError> {
        let problem = match (self.update.strategy, self.advance) {
            (Strategy::Canary, _) | (_, Advance::Finished) => return Ok(()),
            (Strategy::BlueGreen, Advance::Preview | Advance::Switched) => return Ok(()),
            (Strategy::BlueGreen, Advance::Share(_)) => "has no weights: write preview or switched",
            (Strategy::Rolling | Strategy::Recreate, _) => {
                "can't wait halfway: use canary or blue-green, or write finished"
            }
        };
        Err(FieldError::new("advance", format!("{} {problem}", self.update.strategy)))
    }
}
