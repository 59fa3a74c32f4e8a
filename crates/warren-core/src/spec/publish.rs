//! Published ports: ports on every node that forward to a service's tasks, wherever they run.

use super::form::{Address, As, is_unset};
use super::port_range::{PortRange, TargetPort, TargetRange};
use super::proxy_options::{OPTIONS, ProxyOptions};
use crate::objects::node::VIRTUAL_POOL;
use crate::spec::{AppProtocol, FieldError, Port, Template};
use ipnet::IpNet;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::fmt;
use std::net::IpAddr;
use std::str::FromStr;

/// A port or port range on every node that forwards to a service's ready tasks.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(into = "PublishedPortForm", try_from = "PublishedPortForm")]
pub struct PublishedPort {
    /// The address on which the nodes listen. Absent: all addresses of each node. Nodes without the
    /// address do not open the port.
    pub address: Option<IpAddr>,
    /// The first port of the nodes, 1 to 65535.
    pub port: u16,
    /// The length of the port range, at least 1. It maps to a range of the same length on the
    /// tasks.
    pub count: u16,
    /// The first port of the tasks.
    pub to: TargetPort,
    /// The client-facing protocol. Absent: what the name of the target port says, otherwise TCP.
    pub app: Option<AppProtocol>,
    /// How the proxy treats its clients.
    pub options: ProxyOptions,
}

impl PublishedPort {
    /// Publishes one port with default settings.
    #[must_use]
    pub fn new(port: u16, to: TargetPort) -> Self {
        Self { address: None, port, count: 1, to, app: None, options: ProxyOptions::default() }
    }

    fn between(ports: PortRange, to: TargetRange) -> Result<Self, String> {
        if ports.count != to.count {
            return Err(format!("{ports} can't forward to {to}: write ranges of equal length"));
        }
        Ok(Self { count: ports.count, ..Self::new(ports.first, to.first) })
    }

    fn ranges(&self) -> (PortRange, TargetRange) {
        let count = self.count;
        (PortRange { first: self.port, count }, TargetRange { first: self.to.clone(), count })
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

    /// The port in `template` that this one targets.
    pub(super) fn target<'t>(&self, template: &'t Template) -> Option<&'t Port> {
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

    /// Checks that the fields are consistent with each other and with the tasks.
    ///
    /// # Errors
    /// The first invalid field, relative to this port.
    pub(super) fn check(&self, template: &Template) -> Result<(), FieldError> {
        self.check_as(self.app_in(template), template)
    }

    /// Checks the address, range, target and options of a port on which clients speak `app`.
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

        self.options.check(app)
    }
}

#[derive(Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct PublishedPortForm {
    /// The port of the nodes, or a range such as `8000-8010`.
    port: PortRange,
    /// The name or number of the tasks' port, or a range of the same length.
    to: TargetRange,
    /// The address on which nodes listen. By default, all of their addresses.
    #[serde(with = "As::<Option<Address>>", default, skip_serializing_if = "is_unset")]
    address: Option<IpAddr>,
    /// `tcp`, `udp`, `http` or `http2`. By default, what the name of the tasks' port says, or else
    /// `tcp`.
    #[serde(default, skip_serializing_if = "is_unset")]
    protocol: Option<AppProtocol>,
    #[serde(flatten)]
    options: ProxyOptions,
}

impl From<PublishedPort> for PublishedPortForm {
    fn from(published: PublishedPort) -> Self {
        let (port, to) = published.ranges();
        let PublishedPort { address, app, options, .. } = published;
        Self { port, to, address, protocol: app, options }
    }
}

impl TryFrom<PublishedPortForm> for PublishedPort {
    type Error = FieldError;

    fn try_from(form: PublishedPortForm) -> Result<Self, FieldError> {
        let ports = Self::between(form.port, form.to).map_err(|e| FieldError::new("to", e))?;
        Ok(Self { address: form.address, app: form.protocol, options: form.options, ..ports })
    }
}

/// How to write a published port.
const FORM: &str = "[ADDRESS:]PORT:TARGET[/PROTOCOL], as in 8080:http or 127.0.0.1:9000:9000/http";

impl FromStr for PublishedPort {
    type Err = String;

    /// Parses `[ADDRESS:]PORT[-LAST]:TARGET[-LAST][/PROTOCOL][,OPTION=VALUE]…`.
    fn from_str(text: &str) -> Result<Self, String> {
        let refuse = || format!("{text:?} is not a published port: write {FORM}");
        let mut parts = text.split(',');
        let mapping = parts.next().unwrap_or_default();

        let (mapping, app) = match mapping.split_once('/') {
            Some((mapping, app)) => (mapping, Some(app.parse::<AppProtocol>()?)),
            None => (mapping, None),
        };

        // Split from the right, because an IPv6 address has colons of its own.
        let (listen, target) = mapping.rsplit_once(':').ok_or_else(refuse)?;
        let (address, ports) = match listen.rsplit_once(':') {
            Some((address, ports)) => {
                let bare = address.strip_prefix('[').and_then(|rest| rest.strip_suffix(']'));
                let address = bare.unwrap_or(address).parse::<IpAddr>();
                (Some(address.map_err(|_| refuse())?.to_canonical()), ports)
            }
            None => (None, listen),
        };

        let base = Self::between(ports.parse()?, target.parse()?)?;
        let mut published = Self { address, app, ..base };
        for option in parts {
            let is_known = published.options.set(option)?;
            if !is_known {
                return Err(format!(
                    "{option:?} is not an option of a published port: write {OPTIONS}"
                ));
            }
        }
        Ok(published)
    }
}

impl fmt::Display for PublishedPort {
    /// The inverse of [`FromStr`].
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.address {
            Some(IpAddr::V6(address)) => write!(f, "[{address}]:")?,
            Some(IpAddr::V4(address)) => write!(f, "{address}:")?,
            None => {}
        }
        let (ports, targets) = self.ranges();
        write!(f, "{ports}:{targets}")?;
        if let Some(app) = self.app {
            write!(f, "/{app}")?;
        }
        self.options.fmt(f)
    }
}
