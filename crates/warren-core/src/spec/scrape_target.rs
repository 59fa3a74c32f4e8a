//! The endpoint where tasks expose their metrics. As text: `9100/metrics`, `9100` or `/metrics`.

use crate::spec::{Port, Protocol};
use std::fmt;
use std::str::FromStr;

/// The name of the port that serves metrics, if the metric names no port.
const PORT_NAME: &str = "metrics";

/// Where a task serves its metrics.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ScrapeTarget {
    /// The port in the container. Absent: the TCP port with the name `metrics`, or else the first
    /// one.
    pub port: Option<u16>,
    /// The path with its query, from `/`.
    pub path: String,
}

impl Default for ScrapeTarget {
    fn default() -> Self {
        Self { port: None, path: "/metrics".to_owned() }
    }
}

impl ScrapeTarget {
    /// The port of a task that has these `ports`. `None` if it is not known.
    #[must_use]
    pub fn port_of(&self, ports: &[Port]) -> Option<u16> {
        let tcp = || ports.iter().filter(|port| port.protocol == Protocol::Tcp);
        let is_named =
            |port: &&Port| port.name.as_ref().is_some_and(|name| name.as_str() == PORT_NAME);
        let usual = || tcp().find(is_named).or_else(|| tcp().next());
        self.port.or_else(|| usual().map(|port| port.container))
    }
}

impl FromStr for ScrapeTarget {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let (port, path) = text.split_at(text.find('/').unwrap_or(text.len()));
        let is_legal = path.bytes().all(|byte| byte.is_ascii_graphic() && byte != b'#');
        let number = port.parse::<u16>().ok().filter(|port| *port > 0);
        if text.is_empty() || !is_legal || (number.is_none() && !port.is_empty()) {
            return Err(format!("{text:?} is not a place of metrics: write it as in 9100/metrics"));
        }
        let path = if path.is_empty() { Self::default().path } else { path.to_owned() };
        Ok(Self { port: number, path })
    }
}

impl fmt::Display for ScrapeTarget {
    /// The inverse of [`FromStr`].
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if let Some(port) = self.port {
            write!(f, "{port}")?;
        }
        f.write_str(&self.path)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::spec::PortName;

    #[test]
    fn dedicated_metrics_port_is_preferred() {
        let port = |container, name: Option<&str>, protocol| Port {
            name: name.map(|name| PortName::parse(name).unwrap()),
            container,
            protocol,
            host: None,
        };
        let ports = [
            port(53, None, Protocol::Udp),
            port(80, Some("http"), Protocol::Tcp),
            port(9100, Some("metrics"), Protocol::Tcp),
        ];
        let found =
            |target: &str, ports: &[Port]| target.parse::<ScrapeTarget>().unwrap().port_of(ports);
        assert_eq!(found("/metrics", &ports), Some(9100));
        assert_eq!(found("/metrics", &ports[..2]), Some(80));
        assert_eq!(found("/metrics", &ports[..1]), None);
        assert_eq!(found("9200/stats", &ports), Some(9200));
    }
}
