//! Ports and port ranges as published ports and routes name them.

use super::PortName;
use std::fmt;
use std::str::FromStr;

/// The target port of a published port.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum TargetPort {
    /// A port in the service's list of ports. Its number may differ between revisions.
    Name(PortName),
    /// A port number, 1 to 65535. The list of ports need not contain it.
    Number(u16),
}

impl FromStr for TargetPort {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        if text.is_empty() {
            return Err("write the name or the number of a port of the tasks".to_owned());
        }
        if text.starts_with(|c: char| c.is_ascii_digit()) {
            return number(text).map(Self::Number);
        }
        PortName::parse(text).map(Self::Name).map_err(|error| error.to_string())
    }
}

impl fmt::Display for TargetPort {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Name(name) => write!(f, "{name}"),
            Self::Number(number) => write!(f, "{number}"),
        }
    }
}

/// Consecutive ports: `8080` or `8000-8010`.
#[derive(Clone, Copy, Debug)]
pub(super) struct PortRange {
    pub(super) first: u16,
    /// At least 1.
    pub(super) count: u16,
}

/// The ports of the tasks behind a published port: a name, or a [`PortRange`].
#[derive(Clone, Debug)]
pub(super) struct TargetRange {
    pub(super) first: TargetPort,
    pub(super) count: u16,
}

impl FromStr for PortRange {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let (first, last) = text.split_once('-').unwrap_or((text, text));
        let first = number(first)?;
        let last = number(last)?;
        let steps =
            last.checked_sub(first).ok_or_else(|| format!("{text:?} ends before it begins"))?;
        Ok(Self { first, count: steps + 1 })
    }
}

impl fmt::Display for PortRange {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.count {
            0 | 1 => write!(f, "{}", self.first),
            count => write!(f, "{}-{}", self.first, u32::from(self.first) + u32::from(count) - 1),
        }
    }
}

impl FromStr for TargetRange {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        if !text.starts_with(|c: char| c.is_ascii_digit()) {
            return Ok(Self { first: text.parse()?, count: 1 });
        }
        let PortRange { first, count } = text.parse()?;
        Ok(Self { first: TargetPort::Number(first), count })
    }
}

impl fmt::Display for TargetRange {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.first {
            TargetPort::Number(first) => PortRange { first, count: self.count }.fmt(f),
            TargetPort::Name(ref name) => name.fmt(f),
        }
    }
}

/// Parses the number of a port.
fn number(text: &str) -> Result<u16, String> {
    let digits = text.bytes().all(|byte| byte.is_ascii_digit());
    let number = text.parse().ok().filter(|port: &u16| digits && *port != 0);
    number.ok_or_else(|| format!("{text:?} is not a port: write a number from 1 to 65535"))
}
