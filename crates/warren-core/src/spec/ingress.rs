//! How requests from outside reach a service by name, and what the name of a service resolves to in
//! DNS.

use super::form::{is_unset, or};
use super::name::checked_text;
use super::proxy_options::{OPTIONS, switch};
use super::url_path;
use crate::spec::{
    AppProtocol, FieldError, FileName, HostName, Port, PortName, Protocol, ProxyOptions,
    ProxyProtocol, PublishedPort, ROUTE_PATH_BYTES_MAX, TargetPort, Template,
};
use crate::variants::unknown_variant;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::fmt;
use std::str::FromStr;
use strum::{Display, EnumIter, EnumString, VariantNames};

/// The port on which every entry point serves HTTP.
pub const HTTP_PORT: u16 = 80;
/// The port on which every entry point serves HTTPS.
pub const HTTPS_PORT: u16 = 443;
/// The name of a route's default target port.
const DEFAULT_PORT_NAME: &str = "http";

/// A hostname of a route, in lower case: `shop.example`, or `*.shop.example` for all names with one
/// more label. `*` stands for every name that no route has.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct RouteHost(String);

impl RouteHost {
    /// Parses a hostname. It is converted to lower case, and an international one to Punycode, as
    /// browsers do.
    ///
    /// # Errors
    /// The text, and how to write a hostname.
    pub fn parse(text: &str) -> Result<Self, String> {
        let host = if text.is_ascii() {
            text.to_ascii_lowercase()
        } else {
            idna::domain_to_ascii(text).unwrap_or_default()
        };
        let name = host.strip_prefix("*.").unwrap_or(&host);
        match HostName::parse(name) {
            Ok(_) => Ok(Self(host)),
            Err(_) if host == "*" => Ok(Self(host)),
            Err(_) => Err(format!(
                "{:?} is not a hostname: write it as in shop.example or *.shop.example, without scheme and port",
                text.chars().take(80).collect::<String>()
            )),
        }
    }

    /// Whether it is `*`.
    #[must_use]
    pub fn is_catch_all(&self) -> bool {
        self.0 == "*"
    }

    /// Whether it stands for more than one name.
    #[must_use]
    pub fn is_wildcard(&self) -> bool {
        self.0.starts_with('*')
    }

    /// Whether it is `other`, or a wildcard that matches `other`.
    #[must_use]
    pub fn covers(&self, other: &Self) -> bool {
        let above = other.0.split_once('.').map(|(_, above)| above);
        self == other || (above.is_some() && self.0.strip_prefix("*.") == above)
    }
}

checked_text!(RouteHost, String);

/// How clients reach a route.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub enum RouteTls {
    /// Over HTTPS if another route of the same hostname asks for that, otherwise over HTTP.
    #[default]
    Inherit,
    /// Over HTTP only.
    Off,
    /// Over HTTPS, with a certificate that Warren orders and renews.
    Auto,
    /// Over HTTPS, with the certificate chain and the private key (PEM) in the newest version of
    /// this secret.
    Secret(FileName),
}

impl RouteTls {
    /// Whether this names the source of a certificate.
    #[must_use]
    pub const fn is_on(&self) -> bool {
        matches!(self, Self::Auto | Self::Secret(_))
    }

    /// What applies to `host`, given all `routes` of the cluster. Never [`Self::Inherit`].
    pub fn of_host<'r>(
        host: &RouteHost,
        routes: impl IntoIterator<Item = &'r IngressRoute>,
    ) -> Self {
        let found = routes.into_iter().find(|route| route.host == *host && route.tls.is_on());
        found.map_or(Self::Off, |route| route.tls.clone())
    }
}

impl FromStr for RouteTls {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let invalid =
            || format!("{text:?} is not valid: write inherit, off, auto or the name of a secret");
        match text {
            "inherit" => Ok(Self::Inherit),
            "off" => Ok(Self::Off),
            "auto" => Ok(Self::Auto),
            // Other proxies accept these keywords, so they're unlikely to be meant as a secret's
            // name.
            "on" | "true" | "false" => Err(invalid()),
            _ => FileName::parse(text).map(Self::Secret).map_err(|_| invalid()),
        }
    }
}

impl fmt::Display for RouteTls {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Inherit => f.write_str("inherit"),
            Self::Off => f.write_str("off"),
            Self::Auto => f.write_str("auto"),
            Self::Secret(name) => write!(f, "{name}"),
        }
    }
}

/// Maps a hostname and a path prefix to a service. Every entry point serves routes on ports 80 and
/// 443, which all services share.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(from = "RouteForm", into = "RouteForm")]
#[schemars(transform = or::<String>)]
pub struct IngressRoute {
    /// The hostname.
    pub host: RouteHost,
    /// The path prefix, `/` for all paths. It matches whole segments only: `/api` doesn't match
    /// `/apix`. Its percent-encoding is normalized (RFC 3986, section 6.2.2).
    pub path: String,
    /// The port of the tasks, with the same settings as a published port. Its own port number and
    /// address are ignored.
    pub port: PublishedPort,
    /// How clients reach it.
    pub tls: RouteTls,
    /// The settings that published ports don't have.
    pub rules: RouteRules,
}

/// What a route does before it forwards a request.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct RouteRules {
    /// Redirects every request to this hostname, with the same path and query, instead of
    /// forwarding it.
    #[serde(skip_serializing_if = "is_unset")]
    pub redirect: Option<RouteHost>,
    /// Whether to remove `path` from the start of each request's path. Tasks get it in
    /// `X-Forwarded-Prefix`.
    #[serde(skip_serializing_if = "is_unset")]
    pub strip: bool,
    /// The name of a secret with the users who may pass, in the format of `htpasswd -B`. Its newest
    /// version applies.
    #[serde(skip_serializing_if = "is_unset")]
    pub basic_auth: Option<FileName>,
}

#[derive(Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
struct RouteForm {
    /// The hostname, such as `shop.example`, `*.shop.example` for all names with one more label, or
    /// `*` for every name that no route has. The certificate of `*` is the default certificate.
    host: RouteHost,
    /// The path prefix, such as `/api`. It only matches whole segments, and the longest match wins.
    #[serde(default)]
    path: RoutePath,
    /// The name or number of the tasks' port. By default, the port `http`, or their only TCP port.
    #[serde(default, skip_serializing_if = "is_unset")]
    to: Option<TargetPort>,
    /// `auto` for HTTPS with a certificate that Warren orders and renews, the name of a secret with
    /// a certificate chain and its key, or `off`. `inherit` follows the other routes of the
    /// hostname, and otherwise means `off`.
    #[serde(default)]
    tls: RouteTls,
    /// What the tasks speak: `http` or `http2`. By default, what the name of their port says, or
    /// else `http`.
    #[serde(default, skip_serializing_if = "is_unset")]
    protocol: Option<AppProtocol>,
    #[serde(flatten)]
    options: ProxyOptions,
    #[serde(flatten)]
    rules: RouteRules,
}

impl From<IngressRoute> for RouteForm {
    fn from(IngressRoute { host, path, port, tls, rules }: IngressRoute) -> Self {
        let PublishedPort { to, app, options, .. } = port;
        Self { host, path: RoutePath(path), to: Some(to), tls, protocol: app, options, rules }
    }
}

impl From<RouteForm> for IngressRoute {
    fn from(RouteForm { host, path, to, tls, protocol, options, rules }: RouteForm) -> Self {
        let plain = PublishedPort::new(HTTP_PORT, to.unwrap_or_else(default_target));
        Self {
            host,
            path: path.0,
            port: PublishedPort { app: protocol, options, ..plain },
            tls,
            rules,
        }
    }
}

/// The path prefix of a route, in normal form.
pub(super) struct RoutePath(String);

impl Default for RoutePath {
    fn default() -> Self {
        Self("/".to_owned())
    }
}

impl fmt::Display for RoutePath {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl FromStr for RoutePath {
    type Err = String;

    fn from_str(path: &str) -> Result<Self, String> {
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
        Ok(Self(path.to_owned()))
    }
}

/// What the names of a service resolve to.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
#[derive(Display, EnumIter, EnumString, VariantNames)]
#[strum(serialize_all = "kebab-case", parse_err_ty = String, parse_err_fn = unknown_variant::<Self>)]
pub enum AddressMode {
    /// The short name `web` resolves to the service's virtual address, and `web.warren` to its
    /// ready tasks.
    #[default]
    Auto,
    /// Both resolve to its ready tasks.
    Tasks,
    /// Both resolve to its virtual address.
    Virtual,
}

impl IngressRoute {
    /// A route over HTTP to the port `http` of the tasks, with default settings. `path` may end
    /// with a slash.
    ///
    /// # Errors
    /// What is wrong with the path.
    pub fn new(host: RouteHost, path: &str) -> Result<Self, String> {
        let port = PublishedPort::new(HTTP_PORT, default_target());
        Ok(Self {
            host,
            path: path.parse::<RoutePath>()?.0,
            port,
            tls: RouteTls::Inherit,
            rules: RouteRules::default(),
        })
    }

    /// Hostname and path, as in `shop.example/api`.
    #[must_use]
    pub fn host_and_path(&self) -> String {
        let path = if self.path == "/" { "" } else { self.path.as_str() };
        format!("{}{path}", self.host)
    }

    /// The secrets that entry points need for it.
    pub fn secrets(&self) -> impl Iterator<Item = &FileName> {
        let certificate = if let RouteTls::Secret(name) = &self.tls { Some(name) } else { None };
        certificate.into_iter().chain(&self.rules.basic_auth)
    }

    /// Whether it has this hostname and path.
    #[must_use]
    pub fn is_at(&self, host: &RouteHost, path: &str) -> bool {
        self.host == *host && self.path == path
    }

    /// Whether both routes set TLS for the same hostname, but differently. A hostname has one
    /// certificate, and a browser shares its cookies between all paths.
    #[must_use]
    pub fn conflicts_with(&self, other: &Self) -> bool {
        let are_set = self.tls != RouteTls::Inherit && other.tls != RouteTls::Inherit;
        self.host == other.host && are_set && self.tls != other.tls
    }

    /// The tasks' protocol, if they run `template`: HTTP/2 if the port says so, otherwise HTTP/1.
    #[must_use]
    pub fn app_in(&self, template: &Template) -> AppProtocol {
        match self.port.app_in(template) {
            AppProtocol::Http2 => AppProtocol::Http2,
            AppProtocol::Http | AppProtocol::Tcp | AppProtocol::Udp => AppProtocol::Http,
        }
    }

    /// Targets the only TCP port of the tasks, if the route names none and they have no port
    /// `http`. A port whose name says TLS gets HTTPS.
    pub(super) fn complete(&mut self, template: &Template) {
        self.complete_target(template);
        self.port.options.upstream_tls |= self.port.target(template).is_some_and(Port::speaks_tls);
    }

    fn complete_target(&mut self, template: &Template) {
        if self.port.to != default_target() || self.port.target_in(template).is_some() {
            return;
        }
        let mut ports = template.ports.iter().filter(|port| port.protocol == Protocol::Tcp);
        if let (Some(only), None) = (ports.next(), ports.next()) {
            let number = TargetPort::Number(only.container);
            self.port.to = only.name.clone().map_or(number, TargetPort::Name);
        }
    }

    /// Checks that the fields are consistent with each other and with the tasks.
    ///
    /// # Errors
    /// The first invalid field, relative to this route.
    pub(super) fn check(&self, template: &Template) -> Result<(), FieldError> {
        let refuse = |field: &str, problem: &str| Err(FieldError::new(field, problem));

        if self.port.app.is_some_and(|app| !app.has_requests()) {
            return refuse(
                "protocol",
                "a route needs http or http2: publish a port for other protocols",
            );
        }
        if self.port.app_in(template) == AppProtocol::Udp {
            return refuse("to", "a route needs HTTP, and this is a UDP port: write another one");
        }
        if matches!(self.port.options.proxy_protocol, ProxyProtocol::Accept | ProxyProtocol::Both) {
            return refuse(
                "proxy_protocol",
                "all services share the ports of routes: write off or send, and use `warren cluster update --proxy-protocol`",
            );
        }

        if self.tls == RouteTls::Auto && self.host.is_wildcard() {
            return refuse(
                "tls",
                "Warren cannot order a certificate for a wildcard: create a secret with one and write its name here",
            );
        }
        if self.rules.redirect.as_ref().is_some_and(RouteHost::is_wildcard) {
            return refuse("redirect", "write one hostname, without a *");
        }

        if self.port.count != 1 {
            return refuse("to", "a route has one target port");
        }
        self.port.check_as(self.app_in(template), template)
    }
}

/// The target port of a route that names none.
fn default_target() -> TargetPort {
    let name = PortName::parse(DEFAULT_PORT_NAME);
    name.map_or(TargetPort::Number(HTTP_PORT), TargetPort::Name)
}

impl FromStr for IngressRoute {
    type Err = String;

    /// Parses `HOST[/PATH][,to=PORT][,tls=off|auto|SECRET][,OPTION=VALUE]…`. The options are those
    /// of a published port, and `app=http2`.
    fn from_str(text: &str) -> Result<Self, String> {
        let mut parts = text.split(',');
        let location = parts.next().unwrap_or_default();
        let (host, path) = match location.find('/') {
            Some(slash) => location.split_at(slash),
            None => (location, "/"),
        };
        let mut route = Self::new(RouteHost::parse(host)?, path)?;

        for option in parts {
            match option.split_once('=').unwrap_or((option, "")) {
                ("to", port) => route.port.to = port.parse()?,
                ("tls", tls) => route.tls = tls.parse()?,
                ("app", app) => route.port.app = Some(app.parse()?),
                ("redirect", host) => route.rules.redirect = Some(RouteHost::parse(host)?),
                ("strip", value) => route.rules.strip = switch("strip", value)?,
                ("basic-auth", name) => {
                    route.rules.basic_auth =
                        Some(FileName::parse(name).map_err(|error| error.to_string())?);
                }
                _ => {
                    let is_known = route.port.options.set(option)?;
                    if !is_known {
                        return Err(format!(
                            "{option:?} is not an option of a route: write to=PORT, tls=auto, tls=SECRET, app=http2, \
                             redirect=HOST, strip, basic-auth=SECRET, {OPTIONS}"
                        ));
                    }
                }
            }
        }
        Ok(route)
    }
}

impl fmt::Display for IngressRoute {
    /// The inverse of [`FromStr`].
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{},to={}", self.host_and_path(), self.port.to)?;
        if self.tls != RouteTls::default() {
            write!(f, ",tls={}", self.tls)?;
        }
        if let Some(app) = self.port.app {
            write!(f, ",app={app}")?;
        }

        let RouteRules { redirect, strip, basic_auth } = &self.rules;
        if let Some(host) = redirect {
            write!(f, ",redirect={host}")?;
        }
        if let Some(name) = basic_auth {
            write!(f, ",basic-auth={name}")?;
        }
        if *strip {
            f.write_str(",strip")?;
        }
        write!(f, "{}", self.port.options)
    }
}
