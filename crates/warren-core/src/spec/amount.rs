//! Metric thresholds, with their units: `1%`, `500ms` or `0.95`.

use serde::{Deserialize, Serialize};
use std::fmt;
use std::str::FromStr;

/// The maximum number of decimal places. More would be noise in every metric.
const DECIMALS_MAX: usize = 9;

/// What the values of a metric mean.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub enum Unit {
    /// A plain number.
    #[default]
    Number,
    /// A fraction: 0.01 is 1%.
    Percent,
    /// A duration in seconds.
    Time,
}

impl Unit {
    /// Formats a measured value for display.
    #[must_use]
    pub fn text(self, value: f64) -> String {
        match self {
            Self::Number => format!("{value:.2}"),
            Self::Percent => format!("{:.2}%", value * 100.0),
            Self::Time if value.abs() < 10.0 => format!("{:.0}ms", value * 1000.0),
            Self::Time => format!("{value:.1}s"),
        }
    }
}

/// A threshold with its unit. It is an exact decimal number, so that it prints as it was written.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Amount {
    millionths: i64,
    unit: Unit,
}

impl Amount {
    /// The value in the same form as measured ones: 0.01 for 1 %, and seconds for a time.
    #[must_use]
    pub fn value(self) -> f64 {
        self.millionths as f64 / 1e6
    }

    /// Whether the value is exactly `percent` hundredths.
    pub(super) fn is_percent(self, percent: u8) -> bool {
        self.millionths == i64::from(percent) * 10_000
    }

    /// The unit.
    #[must_use]
    pub const fn unit(self) -> Unit {
        self.unit
    }
}

impl FromStr for Amount {
    type Err = String;

    /// Accepts a number, a percentage in `%` or `pp` (percentage points), and a duration in `ms`,
    /// `s` or `m`.
    fn from_str(text: &str) -> Result<Self, String> {
        let begins_unit = |c: char| !(c.is_ascii_digit() || c == '.' || c == '-');
        let (number, unit) = text.split_at(text.find(begins_unit).unwrap_or(text.len()));
        let known = match unit {
            "" => Some((Unit::Number, 1_000_000)),
            "%" | "pp" => Some((Unit::Percent, 10_000)),
            "ms" => Some((Unit::Time, 1_000)),
            "s" => Some((Unit::Time, 1_000_000)),
            "m" => Some((Unit::Time, 60_000_000)),
            _ => None,
        };

        let amount = known.and_then(|(unit, factor)| {
            Some(Self { millionths: millionths(number, factor)?, unit })
        });
        amount.ok_or_else(|| format!("{text:?} is not a limit: write it as in 0.95, 1% or 500ms"))
    }
}

/// Converts a decimal number to millionths. `unit` is the number of millionths in one unit of the
/// text. `None` if the result is not a whole number.
fn millionths(text: &str, unit: i64) -> Option<i64> {
    let (sign, text) = text.strip_prefix('-').map_or((1, text), |text| (-1, text));
    let (whole, decimals) = text.split_once('.').unwrap_or((text, "0"));
    let is_number = |text: &str| !text.is_empty() && text.bytes().all(|b| b.is_ascii_digit());
    if !is_number(whole) || !is_number(decimals) || decimals.len() > DECIMALS_MAX {
        return None;
    }

    let scale = 10_i64.pow(u32::try_from(decimals.len()).ok()?);
    let part = decimals.parse::<i64>().ok()?.checked_mul(unit)?;
    let whole = whole.parse::<i64>().ok()?.checked_mul(unit)?;
    let sum = whole.checked_add(part / scale)?;
    (part % scale == 0).then_some(sign * sum)
}

impl fmt::Display for Amount {
    /// The inverse of [`FromStr`].
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let is_whole = self.millionths % 1_000_000 == 0;
        match self.unit {
            Unit::Number => f.write_str(&decimal(self.millionths, 1_000_000)),
            Unit::Percent => write!(f, "{}%", decimal(self.millionths, 10_000)),
            Unit::Time if is_whole => write!(f, "{}s", self.millionths / 1_000_000),
            Unit::Time => write!(f, "{}ms", decimal(self.millionths, 1_000)),
        }
    }
}

fn decimal(millionths: i64, unit: u64) -> String {
    let sign = if millionths < 0 { "-" } else { "" };
    let whole = millionths.unsigned_abs() / unit;
    let rest = millionths.unsigned_abs() % unit;
    let digits = unit.ilog10() as usize;
    let decimals = format!("{rest:0digits$}");
    match decimals.trim_end_matches('0') {
        "" => format!("{sign}{whole}"),
        decimals => format!("{sign}{whole}.{decimals}"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn amounts_round_trip() {
        for text in ["0", "100", "0.95", "-1.5", "1%", "0.05%", "-2%", "500ms", "0.25ms", "90s"] {
            assert_eq!(text.parse::<Amount>().unwrap().to_string(), text);
        }
        for (text, same) in [("0.1pp", "0.1%"), ("1.5s", "1500ms"), ("2m", "120s"), ("1.50", "1.5")]
        {
            assert_eq!(text.parse::<Amount>().unwrap().to_string(), same);
        }
        for wrong in ["", "%", "1 %", "1.", ".5", "one", "1h", "0.0000001", "99999999999999999"] {
            assert!(wrong.parse::<Amount>().unwrap_err().contains("1% or 500ms"), "{wrong}");
        }
    }

    #[test]
    fn values_are_fractions_and_seconds() {
        let value = |text: &str| text.parse::<Amount>().unwrap().value();
        assert!((value("1%") - 0.01).abs() < 1e-12 && (value("500ms") - 0.5).abs() < 1e-12);
        assert_eq!(Unit::Percent.text(0.0213), "2.13%");
        assert_eq!(Unit::Time.text(0.5), "500ms");
    }
}
