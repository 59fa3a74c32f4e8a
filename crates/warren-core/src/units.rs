//! Numbers with units.

use std::fmt;
use std::time::Duration;

/// A traffic weight in thousandths, 0 to 1000.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Default)]
pub struct Weight(u16);

impl Weight {
    /// No traffic.
    pub const ZERO: Self = Self(0);
    /// All traffic.
    pub const FULL: Self = Self(1000);

    /// A weight of `per_mille` thousandths. `None` above 1000.
    #[must_use]
    pub const fn from_per_mille(per_mille: u16) -> Option<Self> {
        if per_mille <= 1000 { Some(Self(per_mille)) } else { None }
    }

    /// The rest of the traffic.
    #[must_use]
    pub const fn rest(self) -> Self {
        Self(1000 - self.0)
    }

    /// The sum of both, saturating at all traffic.
    #[must_use]
    pub fn plus(self, other: Self) -> Self {
        Self((self.0 + other.0).min(1000))
    }

    /// The difference, saturating at zero.
    #[must_use]
    pub const fn minus(self, other: Self) -> Self {
        Self(self.0.saturating_sub(other.0))
    }

    /// How many of `count` tasks this weight needs, rounded up.
    #[must_use]
    pub fn ceil_of(self, count: u32) -> u32 {
        let product = u64::from(count) * u64::from(self.0);
        u32::try_from(product.div_ceil(1000)).unwrap_or(u32::MAX)
    }

    /// The weight that `part` of `whole` tasks can carry, rounded down. All traffic if `whole`
    /// is 0.
    #[must_use]
    pub fn carried_by(part: u32, whole: u32) -> Self {
        let share = (u64::from(part) * 1000).checked_div(u64::from(whole)).unwrap_or(1000);
        Self(u16::try_from(share.min(1000)).unwrap_or(1000))
    }

    /// The weight in thousandths.
    #[must_use]
    pub const fn per_mille(self) -> u16 {
        self.0
    }
}

impl fmt::Display for Weight {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.0.is_multiple_of(10) {
            write!(f, "{}%", self.0 / 10)
        } else {
            write!(f, "{}.{}%", self.0 / 10, self.0 % 10)
        }
    }
}

impl std::str::FromStr for Weight {
    type Err = String;

    /// Accepts a percentage with at most one decimal, as in `5`, `5%` or `2.5`.
    fn from_str(text: &str) -> Result<Self, String> {
        let number = text.strip_suffix('%').unwrap_or(text);
        let (whole, tenth) = number.split_once('.').unwrap_or((number, "0"));
        let read = || {
            let whole: u16 = digits(whole)?.parse().ok()?;
            let tenth: u16 = digits(tenth).filter(|tenth| tenth.len() == 1)?.parse().ok()?;
            Self::from_per_mille(whole.checked_mul(10)?.checked_add(tenth)?)
        };
        read().ok_or_else(|| {
            format!(
                "{text:?} is not a traffic weight: write a percentage from 0 to 100, as in 5 or 2.5"
            )
        })
    }
}

/// An amount of memory or disk, in bytes.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Default)]
pub struct Bytes(pub u64);

impl Bytes {
    /// `count` mebibytes.
    #[must_use]
    pub const fn from_mib(count: u64) -> Self {
        Self(count * 1024 * 1024)
    }

    /// Rounds down to whole mebibytes, which are easier to read.
    #[must_use]
    pub const fn whole_mib(self) -> Self {
        Self::from_mib(self.0 / (1024 * 1024))
    }
}

/// The binary units, largest first, with their factors.
const BINARY_UNITS: [(&str, u64); 4] =
    [("Ti", 1 << 40), ("Gi", 1 << 30), ("Mi", 1 << 20), ("Ki", 1 << 10)];

impl fmt::Display for Bytes {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (unit, factor) in BINARY_UNITS {
            if self.0 >= factor && self.0.is_multiple_of(factor) {
                return write!(f, "{}{unit}", self.0 / factor);
            }
        }
        write!(f, "{}", self.0)
    }
}

/// The text is not an amount with a unit.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum InvalidAmount {
    /// Not a size in bytes.
    #[error(
        "{0:?} is not a size: write bytes or a binary unit, as in 268435456, 512Ki, 256Mi, 2Gi"
    )]
    Bytes(String),
    /// Not an amount of CPU.
    #[error("{0:?} is not an amount of CPU: write cores or millicores, as in 2, 0.5, 250m")]
    Cpu(String),
}

impl std::str::FromStr for Bytes {
    type Err = InvalidAmount;

    /// Accepts plain bytes and `Ki`, `Mi`, `Gi`, `Ti`. Also accepts `k`, `m`, `g` and `b` as Docker
    /// does: binary, and in upper or lower case.
    fn from_str(text: &str) -> Result<Self, InvalidAmount> {
        let refuse = || InvalidAmount::Bytes(text.to_owned());
        let split = text.find(|c: char| !c.is_ascii_digit()).unwrap_or(text.len());
        let (digits, unit) = text.split_at(split);
        let factor = match unit.to_ascii_lowercase().as_str() {
            "" | "b" => 1,
            "k" | "ki" | "kib" => 1 << 10,
            "m" | "mi" | "mib" => 1 << 20,
            "g" | "gi" | "gib" => 1 << 30,
            "t" | "ti" | "tib" => 1 << 40,
            _ => return Err(refuse()),
        };
        let count: u64 = digits.parse().map_err(|_| refuse())?;
        count.checked_mul(factor).map(Self).ok_or_else(refuse)
    }
}

/// An amount of CPU, in thousandths of one core.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Default)]
pub struct MilliCpu(pub u32);

impl fmt::Display for MilliCpu {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.0.is_multiple_of(1000) {
            write!(f, "{}", self.0 / 1000)
        } else {
            write!(f, "{}m", self.0)
        }
    }
}

impl MilliCpu {
    /// The same amount in cores.
    #[must_use]
    pub fn cores(self) -> f64 {
        f64::from(self.0) / 1000.0
    }
}

impl std::str::FromStr for MilliCpu {
    type Err = InvalidAmount;

    fn from_str(text: &str) -> Result<Self, InvalidAmount> {
        let refuse = || InvalidAmount::Cpu(text.to_owned());
        if let Some(milli) = text.strip_suffix('m') {
            return digits(milli).and_then(|n| n.parse().ok()).map(Self).ok_or_else(refuse);
        }

        let (whole, fraction) = text.split_once('.').unwrap_or((text, "0"));
        let (Some(whole), Some(fraction)) = (digits(whole), digits(fraction)) else {
            return Err(refuse());
        };
        if fraction.len() > 3 {
            return Err(refuse());
        }

        let thousandths: u32 = format!("{fraction:0<3}").parse().map_err(|_| refuse())?;
        let whole: u32 = whole.parse().map_err(|_| refuse())?;
        let total = whole.checked_mul(1000).and_then(|milli| milli.checked_add(thousandths));
        total.map(Self).ok_or_else(refuse)
    }
}

fn digits(text: &str) -> Option<&str> {
    (!text.is_empty() && text.bytes().all(|b| b.is_ascii_digit())).then_some(text)
}

/// A duration as users write it: `250ms`, `10s`, `1m30s`. It has whole milliseconds.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Span(pub Duration);

impl std::str::FromStr for Span {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        /// Ten years, so that sums of durations can't overflow.
        const MAX: Duration = Duration::from_secs(10 * 365 * 24 * 3600);
        match humantime::parse_duration(text) {
            Ok(span) if span > MAX => Err(format!("{text:?} is too long: the maximum is 3650d")),
            Ok(span) if span.subsec_nanos() % 1_000_000 == 0 => Ok(Self(span)),
            Ok(_) | Err(_) => Err(format!(
                "{text:?} is not a duration: write a number and a unit, as in 500ms, 10s, 1m30s"
            )),
        }
    }
}

impl fmt::Display for Span {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let seconds = self.0.as_secs();
        let ms = u64::from(self.0.subsec_millis());
        let parts =
            [(seconds / 3600, "h"), (seconds / 60 % 60, "m"), (seconds % 60, "s"), (ms, "ms")];
        if parts.iter().all(|(count, _)| *count == 0) {
            return f.write_str("0s");
        }

        for (count, unit) in parts {
            if count > 0 {
                write!(f, "{count}{unit}")?;
            }
        }
        Ok(())
    }
}

/// A number with its noun: `1 task`, `3 tasks`.
#[must_use]
pub fn counted<N: fmt::Display + PartialEq + From<u8> + Copy>(count: N, what: &str) -> String {
    if count == N::from(1) { format!("1 {what}") } else { format!("{count} {what}s") }
}

/// Formats a fraction from 0 to 1. A few errors among many requests never show as 0%.
#[must_use]
pub fn percent(share: f64) -> String {
    let percent = share * 100.0;
    if percent > 0.0 && percent < 0.1 { "<0.1%".to_owned() } else { format!("{percent:.1}%") }
}

/// Formats a latency: `2.5ms`, `91ms`, `5.0s`.
#[must_use]
pub fn latency(latency: Duration) -> String {
    let ms = latency.as_secs_f64() * 1_000.0;
    if ms < 10.0 {
        format!("{ms:.1}ms")
    } else if ms < 1_000.0 {
        format!("{ms:.0}ms")
    } else {
        format!("{:.1}s", ms / 1_000.0)
    }
}

/// A readable duration: `10s`, `5m`, `1h30m`.
#[must_use]
pub fn span(span: Duration) -> String {
    let ms = span.as_millis();
    if !ms.is_multiple_of(1000) {
        return format!("{ms}ms");
    }
    let seconds = span.as_secs();
    let parts = [(seconds / 3600, "h"), (seconds / 60 % 60, "m"), (seconds % 60, "s")];
    let parts = parts.iter().filter(|(count, _)| *count > 0);
    let words: Vec<_> = parts.map(|(count, unit)| format!("{count}{unit}")).collect();
    if words.is_empty() { "0s".to_owned() } else { words.concat() }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn amounts_round_trip() {
        for text in ["0", "1", "512Ki", "256Mi", "2Gi", "3Ti", "1023"] {
            assert_eq!(text.parse::<Bytes>().unwrap().to_string(), text);
        }
        for text in ["0", "2", "250m", "1500m"] {
            assert_eq!(text.parse::<MilliCpu>().unwrap().to_string(), text);
        }
        for text in ["0%", "2.5%", "100%"] {
            assert_eq!(text.parse::<Weight>().unwrap().to_string(), text);
        }
        assert_eq!("0.5".parse(), Ok(MilliCpu(500)));
        assert_eq!("1.25".parse(), Ok(MilliCpu(1250)));
        assert_eq!("64m".parse(), Ok(Bytes::from_mib(64)));
    }

    #[test]
    fn amounts_reject_invalid_units() {
        for wrong in ["", "Mi", "-1", "1.5Gi", "12Qi", "99999999999Ti", "1 Mi"] {
            assert!(wrong.parse::<Bytes>().is_err(), "{wrong}");
        }
        for wrong in ["", "m", ".", "-1", "0.0001", "1.", "two", "9999999999"] {
            assert!(wrong.parse::<MilliCpu>().is_err(), "{wrong}");
        }
        for wrong in ["", "%", "101", "2.55", "-1", "5 %", "99999", "0.25"] {
            assert!(wrong.parse::<Weight>().is_err(), "{wrong}");
        }
    }
}
