//! Published ports: ports of every node that lead to the tasks of a service, wherever these run.

use crate::node::VIRTUAL_POOL;
use crate::spec::{FieldError, Port, PortName, Protocol, TRUSTED_PROXIES_MAX, Template};
use crate::units::Bytes;
use crate::words::words;
use ipnet::IpNet;
use serde::{Deserialize, Serialize};
use std::fmt;
use std::net::IpAddr;
use std::str::FromStr;

/// What a client speaks on a published port.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Serialize, Deserialize)]
pub enum AppProtocol {
    /// Any protocol over TCP. The traffic split applies to connections.
    Tcp,
    /// Any protocol over UDP. The traffic split applies to client addresses.
    Udp,
    /// HTTP/1.1. The traffic split applies to requests.
    Http,
    /// HTTP/2 without TLS, as gRPC uses it. The traffic split applies to requests.
    Http2,
}

words!(AppProtocol { Tcp = "tcp", Udp = "udp", Http = "http", Http2 = "http2" });

impl AppProtocol {
    /// The transport protocol below it.
    #[must_use]
    pub const fn transport(self) -> Protocol {
        match self {
            Self::Udp => Protocol::Udp,
            Self::Tcp | Self::Http | Self::Http2 => Protocol::Tcp,
        }
    }

    /// Whether the proxy sees single requests.
    #[must_use]
    pub const fn has_requests(self) -> bool {
        matches!(self, Self::Http | Self::Http2)
    }

    /// The protocol that the name of a port stands for. Warren never guesses it from the first bytes of a connection,
    /// because some servers speak first.
    fn of(port: &Port) -> Self {
        let name = port.name.as_ref().map_or("", PortName::as_str);
        let starts = |words: &[&str]| words.iter().any(|word| name.starts_with(word));
        match port.protocol {
            Protocol::Udp => Self::Udp,
            Protocol::Tcp if starts(&["grpc", "h2c", "http2"]) => Self::Http2,
            Protocol::Tcp if starts(&["http"]) => Self::Http,
            Protocol::Tcp => Self::Tcp,
        }
    }
}

/// The port of the tasks to which a published port leads.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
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

/// Which failed requests the proxy sends to another task. Requests that have not reached a task are always repeated.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub enum RetryPolicy {
    /// None, because the task may have done its work.
    #[default]
    Never,
    /// GET and HEAD requests.
    Idempotent,
}

words!(RetryPolicy { Never = "never", Idempotent = "idempotent" });

/// How the PROXY protocol, which tells a server the address of the client, is used.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub enum ProxyProtocol {
    /// Not at all.
    #[default]
    Off,
    /// Warren sends version 2 to the tasks.
    Send,
    /// Trusted proxies must send version 1 or 2 to Warren.
    Accept,
    /// Both.
    Both,
}

words!(ProxyProtocol { Off = "off", Send = "send", Accept = "accept", Both = "both" });

/// A port, or several in a row, of every node that leads to the ready tasks of a service.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct PublishedPort {
    /// The address on which the nodes listen. Absent: all addresses of each node. Nodes without the address do not open
    /// the port.
    pub address: Option<IpAddr>,
    /// The first port of the nodes, 1 to 65535.
    pub port: u16,
    /// How many ports in a row are published, at least 1. They lead to as many ports of the tasks.
    pub count: u16,
    /// The first port of the tasks.
    pub to: TargetPort,
    /// What clients speak. Absent: what the name of the target port says, otherwise TCP.
    pub app: Option<AppProtocol>,
    /// Which failed requests are repeated. Only for HTTP.
    pub retry: RetryPolicy,
    /// The largest request body. Absent: no limit. Only for HTTP.
    pub max_body: Option<Bytes>,
    /// Networks of load balancers in front of the nodes. Warren trusts what they say about the client's address.
    pub trusted_proxies: Vec<IpNet>,
    /// How the PROXY protocol is used.
    pub proxy_protocol: ProxyProtocol,
}

impl PublishedPort {
    /// Publishes one port with default settings.
    #[must_use]
    pub fn new(port: u16, to: TargetPort) -> Self {
        Self {
            address: None,
            port,
            count: 1,
            to,
            app: None,
            retry: RetryPolicy::default(),
            max_body: None,
            trusted_proxies: Vec::new(),
            proxy_protocol: ProxyProtocol::default(),
        }
    }

    /// Publishes a port of the tasks at `address`, with the same number.
    #[must_use]
    pub(crate) fn of_task(port: &Port, address: IpAddr) -> Self {
        let number = TargetPort::Number(port.container);
        let to = port.name.clone().map_or(number, TargetPort::Name);
        let app = Some(AppProtocol::of(port));
        Self { address: Some(address), app, ..Self::new(port.container, to) }
    }

    /// The last port of the nodes.
    #[must_use]
    pub const fn last(&self) -> u16 {
        self.port.saturating_add(self.count.saturating_sub(1))
    }

    /// The port in the list of `template` to which this one leads.
    fn target<'t>(&self, template: &'t Template) -> Option<&'t Port> {
        let is_target = |port: &&Port| match &self.to {
            TargetPort::Name(name) => port.name.as_ref() == Some(name),
            TargetPort::Number(number) => port.container == *number,
        };
        let transport = self.app.map(AppProtocol::transport);
        let mut found = template.ports.iter().filter(is_target);
        found.find(|port| transport.is_none_or(|transport| port.protocol == transport))
    }

    /// The first port of the tasks of a revision. `None` if that revision has no port of this name.
    #[must_use]
    pub fn target_in(&self, template: &Template) -> Option<u16> {
        match &self.to {
            TargetPort::Name(_) => self.target(template).map(|port| port.container),
            TargetPort::Number(number) => Some(*number),
        }
    }

    /// What clients speak on this port, if the tasks run `template`.
    #[must_use]
    pub fn app_in(&self, template: &Template) -> AppProtocol {
        let of_target = || self.target(template).map(AppProtocol::of);
        self.app.or_else(of_target).unwrap_or(AppProtocol::Tcp)
    }

    /// Checks how the fields fit together and to the tasks.
    ///
    /// # Errors
    /// The first field that does not fit, relative to this port.
    pub(super) fn check(&self, template: &Template) -> Result<(), FieldError> {
        self.check_as(self.app_in(template), template)
    }

    /// The same for a port on which clients speak `app`.
    pub(super) fn check_as(&self, app: AppProtocol, template: &Template) -> Result<(), FieldError> {
        let refuse = |field: &str, problem: String| Err(FieldError::new(field, problem));
        if self.address.is_some_and(|address| address.is_unspecified()) {
            return refuse(
                "address",
                "to listen on all addresses, write the port alone".to_owned(),
            );
        }
        if self.address.is_some_and(|ip| IpNet::from(VIRTUAL_POOL).contains(&ip)) {
            let problem = "is for the virtual addresses of services: leave the address out";
            return refuse("address", format!("{VIRTUAL_POOL} {problem}"));
        }
        let last = u32::from(self.port) + u32::from(self.count) - 1;
        if last > u32::from(u16::MAX) {
            return refuse("port", format!("the range ends at {last}, above 65535"));
        }
        match &self.to {
            TargetPort::Name(name) if self.target(template).is_none() => {
                let kind = self.app.map(|app| format!("{} ", app.transport())).unwrap_or_default();
                let problem =
                    format!("the service has no {kind}port named {name}: add it with its number");
                return refuse("to", problem);
            }
            TargetPort::Name(name) if self.count > 1 => {
                return refuse("to", format!("{name} is one port: write a range of numbers"));
            }
            TargetPort::Number(first) if first.checked_add(self.count - 1).is_none() => {
                return refuse("to", "the range ends above 65535".to_owned());
            }
            TargetPort::Name(_) | TargetPort::Number(_) => {}
        }
        let only_http = [
            ("retry", self.retry != RetryPolicy::Never),
            ("max_body_bytes", self.max_body.is_some()),
        ];
        let misplaced = only_http.iter().find(|(_, is_set)| *is_set && !app.has_requests());
        if let Some((field, _)) = misplaced {
            let problem = format!(
                "this port carries {app}, not HTTP: leave this out, or name the protocol http"
            );
            return refuse(field, problem);
        }
        if self.trusted_proxies.len() > TRUSTED_PROXIES_MAX {
            return refuse("trusted_proxies", format!("more than {TRUSTED_PROXIES_MAX} networks"));
        }
        match self.proxy_protocol {
            ProxyProtocol::Accept | ProxyProtocol::Both if self.trusted_proxies.is_empty() => {
                let problem = "name the load balancers that speak the PROXY protocol, as in trusted-proxy=10.0.0.5";
                refuse("trusted_proxies", problem.to_owned())
            }
            ProxyProtocol::Accept | ProxyProtocol::Both | ProxyProtocol::Send
                if app == AppProtocol::Udp =>
            {
                refuse("proxy_protocol", "the PROXY protocol needs TCP".to_owned())
            }
            ProxyProtocol::Off
            | ProxyProtocol::Send
            | ProxyProtocol::Accept
            | ProxyProtocol::Both => Ok(()),
        }
    }
}

/// How to write a published port.
const FORM: &str = "[ADDRESS:]PORT:TARGET[/PROTOCOL], as in 8080:http or 127.0.0.1:9000:9000/http";

impl FromStr for PublishedPort {
    type Err = String;

    /// Reads `[ADDRESS:]PORT[-LAST]:TARGET[-LAST][/PROTOCOL][,OPTION=VALUE]…`.
    fn from_str(text: &str) -> Result<Self, String> {
        let refuse = || format!("{text:?} is not a published port: write {FORM}");
        let mut parts = text.split(',');
        let place = parts.next().unwrap_or_default();
        let (place, app) = match place.split_once('/') {
            Some((place, app)) => (place, Some(app.parse::<AppProtocol>()?)),
            None => (place, None),
        };
        let (nodes, target) = place.rsplit_once(':').ok_or_else(refuse)?;
        let (address, ports) = match nodes.rsplit_once(':') {
            Some((address, ports)) => {
                let bare = address.strip_prefix('[').and_then(|rest| rest.strip_suffix(']'));
                let address = bare.unwrap_or(address).parse::<IpAddr>();
                (Some(address.map_err(|_| refuse())?.to_canonical()), ports)
            }
            None => (None, nodes),
        };
        let (port, count) = range(ports)?;
        let (to, targets) = if target.starts_with(|c: char| c.is_ascii_digit()) {
            let (first, count) = range(target)?;
            (TargetPort::Number(first), count)
        } else {
            (TargetPort::Name(PortName::parse(target).map_err(|e| e.to_string())?), 1)
        };
        if count != targets {
            return Err(format!(
                "{text:?} leads {count} ports to {targets}: write ranges of equal length"
            ));
        }
        let mut published = Self { address, count, app, ..Self::new(port, to) };
        parts.try_for_each(|option| published.set(option))?;
        Ok(published)
    }
}

impl PublishedPort {
    /// Reads `OPTION=VALUE`.
    pub(super) fn set(&mut self, option: &str) -> Result<(), String> {
        let (key, value) = option.split_once('=').unwrap_or((option, ""));
        match key {
            "retry" => self.retry = value.parse()?,
            "max-body" => {
                self.max_body = Some(value.parse::<Bytes>().map_err(|error| error.to_string())?);
            }
            "trusted-proxy" => self.trusted_proxies.push(network(value)?),
            "proxy-protocol" => self.proxy_protocol = value.parse()?,
            _ => {
                return Err(format!(
                    "{key:?} is not an option of a published port: write retry, max-body, trusted-proxy or \
                     proxy-protocol"
                ));
            }
        }
        Ok(())
    }
}

/// Reads a network, or an address as the network that has only this address.
fn network(text: &str) -> Result<IpNet, String> {
    let address = || text.parse::<IpAddr>().ok().map(IpNet::from);
    let network = text.parse::<IpNet>().ok().or_else(address);
    network.ok_or_else(|| format!("{text:?} is not a network: write it as in 10.0.0.0/8"))
}

/// Reads the number of a port.
fn number(text: &str) -> Result<u16, String> {
    let digits = text.bytes().all(|byte| byte.is_ascii_digit());
    let number = text.parse().ok().filter(|port: &u16| digits && *port != 0);
    number.ok_or_else(|| format!("{text:?} is not a port: write a number from 1 to 65535"))
}

/// Reads `PORT` or `PORT-LAST`. Returns the first port and how many there are.
fn range(text: &str) -> Result<(u16, u16), String> {
    let Some((first, last)) = text.split_once('-') else { return Ok((number(text)?, 1)) };
    let (first, last) = (number(first)?, number(last)?);
    let count = last.checked_sub(first).and_then(|steps| steps.checked_add(1));
    count.map(|count| (first, count)).ok_or_else(|| format!("{text:?} ends before it begins"))
}

impl fmt::Display for PublishedPort {
    /// Writes what [`FromStr`] reads.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.address {
            Some(IpAddr::V6(address)) => write!(f, "[{address}]:")?,
            Some(IpAddr::V4(address)) => write!(f, "{address}:")?,
            None => {}
        }
        let last = |f: &mut fmt::Formatter<'_>, first: u16| match self.count {
            0 | 1 => Ok(()),
            count => write!(f, "-{}", u32::from(first) + u32::from(count) - 1),
        };
        write!(f, "{}", self.port)?;
        last(f, self.port)?;
        write!(f, ":{}", self.to)?;
        if let TargetPort::Number(first) = self.to {
            last(f, first)?;
        }
        if let Some(app) = self.app {
            write!(f, "/{app}")?;
        }
        self.write_options(f)
    }
}

impl PublishedPort {
    /// Writes the options that [`Self::set`] reads, each after a comma.
    pub(super) fn write_options(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.retry != RetryPolicy::default() {
            write!(f, ",retry={}", self.retry)?;
        }
        if let Some(most) = self.max_body {
            write!(f, ",max-body={most}")?;
        }
        for network in &self.trusted_proxies {
            write!(f, ",trusted-proxy={network}")?;
        }
        if self.proxy_protocol != ProxyProtocol::default() {
            write!(f, ",proxy-protocol={}", self.proxy_protocol)?;
        }
        Ok(())
    }
}
