//! How requests from outside reach a service by name, and what the name of a service leads to in DNS.

use super::name::checked_text;
use super::url_path;
use crate::spec::{
    AppProtocol, FieldError, FileName, HostName, PortName, Protocol, ProxyProtocol, PublishedPort,
    ROUTE_PATH_BYTES_MAX, TargetPort, Template,
};
use crate::words::words;
use serde::{Deserialize, Serialize};
use std::fmt;
use std::str::FromStr;

/// The port on which every entry point serves HTTP.
pub const HTTP_PORT: u16 = 80;
/// The port on which every entry point serves HTTPS.
pub const HTTPS_PORT: u16 = 443;
/// The name of the port to which a route leads by default.
const DEFAULT_PORT_NAME: &str = "http";

/// A host name of a route, in lower case: `shop.example`, or `*.shop.example` for all names with one label more.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct RouteHost(String);

impl RouteHost {
    /// Reads a host name. Capital letters become small ones.
    ///
    /// # Errors
    /// The text, and how to write a host name.
    pub fn parse(text: &str) -> Result<Self, String> {
        let host = text.to_ascii_lowercase();
        let name = host.strip_prefix("*.").unwrap_or(&host);
        match HostName::parse(name) {
            Ok(_) => Ok(Self(host)),
            Err(_) => Err(format!(
                "{:?} is not a host name: write it as in shop.example or *.shop.example, without scheme and port",
                text.chars().take(80).collect::<String>()
            )),
        }
    }

    /// Whether it stands for all names with one label more.
    #[must_use]
    pub fn is_wildcard(&self) -> bool {
        self.0.starts_with("*.")
    }

    /// Whether it is `other`, or a wildcard that stands for `other` too.
    #[must_use]
    pub fn covers(&self, other: &Self) -> bool {
        let above = other.0.split_once('.').map(|(_, above)| above);
        self == other || (above.is_some() && self.0.strip_prefix("*.") == above)
    }
}

checked_text!(RouteHost, String);

/// How clients reach a route.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub enum RouteTls {
    /// Over HTTP only.
    #[default]
    Off,
    /// Over HTTPS, with a certificate that Warren orders and renews. Until there is one, over HTTP.
    Auto,
    /// Over HTTPS, with the certificate chain and the private key (PEM) in the newest version of this secret.
    Secret(FileName),
}

impl FromStr for RouteTls {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let invalid = || format!("{text:?} is not valid: write off, auto or the name of a secret");
        match text {
            "off" => Ok(Self::Off),
            "auto" => Ok(Self::Auto),
            // Other proxies take these words, so they are hardly the name of a secret.
            "on" | "true" | "false" => Err(invalid()),
            _ => FileName::parse(text).map(Self::Secret).map_err(|_| invalid()),
        }
    }
}

impl fmt::Display for RouteTls {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Off => f.write_str("off"),
            Self::Auto => f.write_str("auto"),
            Self::Secret(name) => write!(f, "{name}"),
        }
    }
}

/// Requests for a host name, and for paths that begin in the same way, that lead to a service. Every entry point serves
/// them on the ports 80 and 443, which all services share.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct IngressRoute {
    /// The host name.
    pub host: RouteHost,
    /// The beginning of the paths, `/` for all. It ends where a segment ends: `/api` is not the beginning of `/apix`.
    /// Its escapes are in normal form (RFC 3986, section 6.2.2).
    pub path: String,
    /// The port of the tasks, with the same settings as a published port. Its own port number and address do not count.
    pub port: PublishedPort,
    /// How clients reach it.
    pub tls: RouteTls,
}

/// What the name of a service leads to in DNS.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub enum AddressMode {
    /// The addresses of its ready tasks.
    #[default]
    Tasks,
    /// One address that never changes. The proxy of the caller's own node serves it, so traffic splits are exact.
    Virtual,
}

words!(AddressMode { Tasks = "tasks", Virtual = "virtual" });

impl IngressRoute {
    /// A route over HTTP to the port `http` of the tasks, with default settings. `path` may end with a slash.
    ///
    /// # Errors
    /// What is wrong with the path.
    pub fn new(host: RouteHost, path: &str) -> Result<Self, String> {
        let path = url_path::normalize(path);
        let trimmed = path.trim_end_matches('/');
        let path = if trimmed.is_empty() { "/" } else { trimmed };
        let is_path = path.starts_with('/')
            && path.len() <= ROUTE_PATH_BYTES_MAX
            && path.bytes().all(|byte| byte.is_ascii_graphic() && !b"?#,\"<>".contains(&byte));
        if !is_path {
            return Err(format!(
                "{:?} is not a path: write it as in /api, without a query, in at most {ROUTE_PATH_BYTES_MAX} characters",
                path.chars().take(80).collect::<String>()
            ));
        }
        if path.ends_with('*') {
            return Err(format!("write {path} without the *: a route has all paths below its own"));
        }
        let port = PublishedPort::new(HTTP_PORT, default_target());
        Ok(Self { host, path: path.to_owned(), port, tls: RouteTls::Off })
    }

    /// Host name and path, as in `shop.example/api`.
    #[must_use]
    pub fn place(&self) -> String {
        let path = if self.path == "/" { "" } else { self.path.as_str() };
        format!("{}{path}", self.host)
    }

    /// Whether it has this host name and path.
    #[must_use]
    pub fn is_at(&self, host: &RouteHost, path: &str) -> bool {
        self.host == *host && self.path == path
    }

    /// What the tasks speak, if they run `template`: HTTP/2 if the port says so, otherwise HTTP/1.
    #[must_use]
    pub fn app_in(&self, template: &Template) -> AppProtocol {
        match self.port.app_in(template) {
            AppProtocol::Http2 => AppProtocol::Http2,
            AppProtocol::Http | AppProtocol::Tcp | AppProtocol::Udp => AppProtocol::Http,
        }
    }

    /// Leads to the only TCP port of the tasks, if the route names none and they have no port `http`.
    pub(super) fn complete(&mut self, template: &Template) {
        if self.port.to != default_target() || self.port.target_in(template).is_some() {
            return;
        }
        let mut ports = template.ports.iter().filter(|port| port.protocol == Protocol::Tcp);
        if let (Some(only), None) = (ports.next(), ports.next()) {
            let number = TargetPort::Number(only.container);
            self.port.to = only.name.clone().map_or(number, TargetPort::Name);
        }
    }

    /// Checks how the fields fit together and to the tasks.
    ///
    /// # Errors
    /// The first field that does not fit, relative to this route.
    pub(super) fn check(&self, template: &Template) -> Result<(), FieldError> {
        let refuse = |field: &str, problem: &str| Err(FieldError::new(field, problem));
        if self.port.app.is_some_and(|app| !app.has_requests()) {
            return refuse(
                "app",
                "a route needs http or http2: publish a port for other protocols",
            );
        }
        if self.port.app_in(template) == AppProtocol::Udp {
            return refuse("to", "a route needs HTTP, and this is a UDP port: write another one");
        }
        if matches!(self.port.proxy_protocol, ProxyProtocol::Accept | ProxyProtocol::Both) {
            return refuse(
                "proxy_protocol",
                "all services share the ports of routes: write off or send",
            );
        }
        if self.tls == RouteTls::Auto && self.host.is_wildcard() {
            return refuse(
                "tls",
                "Warren cannot order a certificate for a wildcard: create a secret with one and write its name here",
            );
        }
        if self.port.count != 1 {
            return refuse("to", "a route leads to one port");
        }
        self.port.check_as(self.app_in(template), template)
    }
}

/// The port to which a route leads if it names none.
fn default_target() -> TargetPort {
    let name = PortName::parse(DEFAULT_PORT_NAME);
    name.map_or(TargetPort::Number(HTTP_PORT), TargetPort::Name)
}

impl FromStr for IngressRoute {
    type Err = String;

    /// Reads `HOST[/PATH][,to=PORT][,tls=off|auto|SECRET][,OPTION=VALUE]…`. The options are those of a published port,
    /// and `app=http2`.
    fn from_str(text: &str) -> Result<Self, String> {
        let mut parts = text.split(',');
        let place = parts.next().unwrap_or_default();
        let (host, path) = place.find('/').map_or((place, "/"), |slash| place.split_at(slash));
        let mut route = Self::new(RouteHost::parse(host)?, path)?;
        for option in parts {
            match option.split_once('=') {
                Some(("to", port)) => route.port.to = port.parse()?,
                Some(("tls", tls)) => route.tls = tls.parse()?,
                Some(("app", app)) => route.port.app = Some(app.parse()?),
                Some(("retry" | "max-body" | "trusted-proxy" | "proxy-protocol", _)) => {
                    route.port.set(option)?;
                }
                Some(_) | None => {
                    return Err(format!(
                        "{option:?} is not an option of a route: write to=PORT, tls=off, tls=auto, tls=SECRET, \
                         app=http2, retry=idempotent, max-body=SIZE, trusted-proxy=NETWORK or proxy-protocol=send"
                    ));
                }
            }
        }
        Ok(route)
    }
}

impl fmt::Display for IngressRoute {
    /// Writes what [`FromStr`] reads.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{},to={}", self.place(), self.port.to)?;
        if self.tls != RouteTls::default() {
            write!(f, ",tls={}", self.tls)?;
        }
        if let Some(app) = self.port.app {
            write!(f, ",app={app}")?;
        }
        self.port.write_options(f)
    }
}
