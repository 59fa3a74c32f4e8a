//! What an amount of evidence means.

use strum::Display;

/// The threshold for "too early to tell". A good version reaches it in at most 1 of 3 rollouts.
const UNCLEAR: f64 = 3.0;
/// The threshold for "signs of a regression". A good version reaches it in at most 1 of 10
/// rollouts.
const FAULT: f64 = 10.0;

/// What the evidence against a new version means before there is enough to roll back.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[derive(Display)]
pub enum Signs {
    /// There is no sign of a regression.
    #[strum(serialize = "no sign of a regression")]
    None,
    /// The evidence has begun to grow, but chance can explain that.
    #[strum(serialize = "too early to tell")]
    Unclear,
    /// The new version is probably worse.
    #[strum(serialize = "signs of a regression")]
    Fault,
}

impl Signs {
    /// What this much evidence means.
    #[must_use]
    pub fn of(evidence: f64) -> Self {
        if evidence < UNCLEAR {
            Self::None
        } else if evidence < FAULT {
            Self::Unclear
        } else {
            Self::Fault
        }
    }
}
