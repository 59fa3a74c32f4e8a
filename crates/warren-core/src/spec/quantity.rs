//! Amounts of tasks, as in `2` or `25%`.

use std::fmt;
use std::str::FromStr;

/// A number of tasks, or a percentage of the replicas.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Quantity {
    /// A fixed number.
    Count(u32),
    /// A percentage of the replicas, 0 to 100.
    Percent(u8),
}

impl Quantity {
    /// The number of tasks out of `replicas`, rounded up.
    #[must_use]
    pub fn ceil_of(self, replicas: u32) -> u32 {
        match self {
            Self::Count(count) => count,
            Self::Percent(share) => share_of(replicas, share, 99),
        }
    }

    /// The number of tasks out of `replicas`, rounded down.
    #[must_use]
    pub fn floor_of(self, replicas: u32) -> u32 {
        match self {
            Self::Count(count) => count,
            Self::Percent(share) => share_of(replicas, share, 0),
        }
    }

    /// Whether it is 0 for any number of replicas.
    pub(super) fn is_zero(self) -> bool {
        matches!(self, Self::Count(0) | Self::Percent(0))
    }
}

fn share_of(replicas: u32, percent: u8, round_up: u64) -> u32 {
    let hundredths = u64::from(replicas) * u64::from(percent) + round_up;
    u32::try_from(hundredths / 100).unwrap_or(u32::MAX)
}

impl FromStr for Quantity {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let refuse =
            || format!("{text:?} is neither a number of tasks nor a percentage: write 2 or 25%");
        match text.strip_suffix('%') {
            Some(percent) => match percent.parse::<u8>() {
                Ok(percent @ 0..=100) => Ok(Self::Percent(percent)),
                Ok(_) | Err(_) => Err(refuse()),
            },
            None => text.parse().map(Self::Count).map_err(|_| refuse()),
        }
    }
}

impl fmt::Display for Quantity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Count(count) => write!(f, "{count}"),
            Self::Percent(share) => write!(f, "{share}%"),
        }
    }
}
