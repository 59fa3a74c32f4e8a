//! The settings of the proxy for one published port or route, and for the whole cluster.

use super::form::{As, Network, is_unset, seconds};
use super::require::{Checked, at_least, at_most, require};
use super::{AppProtocol, FieldError, ProxyProtocol, RetryPolicy, TRUSTED_PROXIES_MAX};
use crate::units::{Bytes, Span};
use ipnet::IpNet;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::fmt;
use std::time::Duration;

/// The maximum number of a cluster's trusted networks. Cloudflare has 22, and Amazon's CDN
/// about 200.
const CLUSTER_PROXIES_MAX: usize = 256;
/// The maximum number of fixed response headers.
const HEADERS_MAX: usize = 32;
/// The maximum size of each of them, name and value together.
const HEADER_BYTES_MAX: usize = 4096;
/// Headers that describe one connection or one body, and so can't have a fixed value.
const RESERVED_HEADERS: &str =
    "connection content-encoding content-length keep-alive te trailer transfer-encoding upgrade";
/// The options in the text form, for errors.
pub(super) const OPTIONS: &str = "timeout=TIME, affinity, allow=NETWORK, compress, hsts[=TIME], header=NAME:VALUE, \
    upstream-tls, retry=idempotent, max-body=SIZE, trusted-proxy=NETWORK or proxy-protocol=send";

/// The settings that published ports and routes have in common.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct ProxyOptions {
    /// Which failed requests are retried on another task: `never`, or `idempotent` for GET and
    /// HEAD. HTTP only.
    pub retry: RetryPolicy,
    /// The maximum size of a request body, such as `10Mi`. Unlimited by default. HTTP only.
    #[serde(skip_serializing_if = "is_unset")]
    pub max_body: Option<Bytes>,
    /// Networks of load balancers whose `X-Forwarded-For` header is trusted, such as `10.0.0.0/8`,
    /// in addition to those of the cluster. At most 64.
    #[serde(with = "As::<Vec<Network>>", skip_serializing_if = "is_unset")]
    pub trusted_proxies: Vec<IpNet>,
    /// Whether to `send` the PROXY protocol to tasks, `accept` it from trusted proxies, or do
    /// `both`. Routes can only send it; accepting it on ports 80 and 443 is a setting of the
    /// cluster.
    pub proxy_protocol: ProxyProtocol,
    /// How long a task may take to start its response. At most `1h`. By default `1m`, and `1h` for
    /// gRPC. HTTP only.
    #[serde(with = "As::<Option<Span>>", skip_serializing_if = "is_unset")]
    pub timeout: Option<Duration>,
    /// Whether a cookie keeps each client on one task, for as long as that task gets traffic. HTTP
    /// only.
    #[serde(skip_serializing_if = "is_unset")]
    pub affinity: bool,
    /// The only networks that clients may come from. By default, all. At most 64.
    #[serde(with = "As::<Vec<Network>>", skip_serializing_if = "is_unset")]
    pub allow: Vec<IpNet>,
    /// Whether to compress text responses with gzip. HTTP only.
    #[serde(skip_serializing_if = "is_unset")]
    pub compress: bool,
    /// The `max-age` of a `Strict-Transport-Security` header on responses over HTTPS, such as
    /// `365d`. HTTP only.
    #[serde(with = "As::<Option<Span>>", skip_serializing_if = "is_unset")]
    pub hsts: Option<Duration>,
    /// Headers to set on every response, replacing the task's. An empty value removes the header.
    /// HTTP only.
    #[serde(skip_serializing_if = "is_unset")]
    pub headers: BTreeMap<String, String>,
    /// Whether the tasks speak HTTPS. Their certificates aren't verified. A route to a port named
    /// `https` sets this itself. HTTP only.
    #[serde(skip_serializing_if = "is_unset")]
    pub upstream_tls: bool,
}

impl ProxyOptions {
    /// Checks the options of a port on which clients speak `app`.
    pub(super) fn check(&self, app: AppProtocol) -> Checked {
        let only_http = [
            ("retry", self.retry != RetryPolicy::Never),
            ("max_body", self.max_body.is_some()),
            ("timeout", self.timeout.is_some()),
            ("affinity", self.affinity),
            ("compress", self.compress),
            ("hsts", self.hsts.is_some()),
            ("headers", !self.headers.is_empty()),
            ("upstream_tls", self.upstream_tls),
        ];
        for (field, is_set) in only_http {
            let problem = || {
                format!(
                    "this port carries {app}, not HTTP: leave this out, or name the protocol http"
                )
            };
            require(field, !is_set || app.has_requests(), problem)?;
        }

        if let Some(timeout) = self.timeout {
            at_least("timeout", timeout, seconds::<1>())?;
            require(
                "timeout",
                timeout <= seconds::<3600>(),
                || "is longer than an hour, after which idle connections close",
            )?;
        }

        for (field, networks) in
            [("trusted_proxies", &self.trusted_proxies), ("allow", &self.allow)]
        {
            require(field, networks.len() <= TRUSTED_PROXIES_MAX, || {
                format!("more than {TRUSTED_PROXIES_MAX} networks")
            })?;
        }

        at_most("headers", self.headers.len(), HEADERS_MAX)?;
        for (name, value) in &self.headers {
            check_header(name, value)?;
        }

        let accepts_proxy_protocol =
            matches!(self.proxy_protocol, ProxyProtocol::Accept | ProxyProtocol::Both);
        require(
            "trusted_proxies",
            !accepts_proxy_protocol || !self.trusted_proxies.is_empty(),
            || "name the load balancers that speak the PROXY protocol, as in trusted-proxy=10.0.0.5",
        )?;
        let is_supported = app != AppProtocol::Udp || self.proxy_protocol == ProxyProtocol::Off;
        require("proxy_protocol", is_supported, || "the PROXY protocol needs TCP")
    }

    /// Parses `OPTION[=VALUE]`. Returns whether there is such an option.
    pub(super) fn set(&mut self, option: &str) -> Result<bool, String> {
        let (key, value) = option.split_once('=').unwrap_or((option, ""));
        let parse_duration = || {
            value
                .parse::<Span>()
                .map(|span| Some(span.0))
                .map_err(|error| format!("{key}: {error}"))
        };

        match key {
            "retry" => self.retry = value.parse()?,
            "max-body" => {
                self.max_body = Some(value.parse::<Bytes>().map_err(|error| error.to_string())?)
            }
            "trusted-proxy" => self.trusted_proxies.push(value.parse::<Network>()?.0),
            "proxy-protocol" => self.proxy_protocol = value.parse()?,
            "timeout" => self.timeout = parse_duration()?,
            "affinity" => self.affinity = switch(key, value)?,
            "allow" => self.allow.push(value.parse::<Network>()?.0),
            "compress" => self.compress = switch(key, value)?,
            "hsts" if value.is_empty() => self.hsts = Some(seconds::<{ 365 * 86_400 }>()),
            "hsts" => self.hsts = parse_duration()?,
            "header" => {
                let (name, value) = value.split_once(':').ok_or("write header=NAME:VALUE")?;
                self.headers.insert(name.to_owned(), value.trim().to_owned());
            }
            "upstream-tls" => self.upstream_tls = switch(key, value)?,
            _ => return Ok(false),
        }
        Ok(true)
    }
}

impl fmt::Display for ProxyOptions {
    /// Writes the options that `set` reads, each after a comma.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.retry != RetryPolicy::default() {
            write!(f, ",retry={}", self.retry)?;
        }
        if let Some(size) = self.max_body {
            write!(f, ",max-body={size}")?;
        }
        for network in &self.trusted_proxies {
            write!(f, ",trusted-proxy={network}")?;
        }
        if self.proxy_protocol != ProxyProtocol::default() {
            write!(f, ",proxy-protocol={}", self.proxy_protocol)?;
        }
        if let Some(timeout) = self.timeout {
            write!(f, ",timeout={}", Span(timeout))?;
        }
        for network in &self.allow {
            write!(f, ",allow={network}")?;
        }

        if let Some(max_age) = self.hsts {
            write!(f, ",hsts={}", Span(max_age))?;
        }
        for (name, value) in &self.headers {
            write!(f, ",header={name}:{value}")?;
        }

        let switches = [
            ("affinity", self.affinity),
            ("compress", self.compress),
            ("upstream-tls", self.upstream_tls),
        ];
        for (key, is_on) in switches {
            if is_on {
                write!(f, ",{key}")?;
            }
        }
        Ok(())
    }
}

/// Parses the value of an option that is on if it has none.
pub(super) fn switch(key: &str, value: &str) -> Result<bool, String> {
    match value {
        "" | "true" => Ok(true),
        "false" => Ok(false),
        _ => Err(format!("{key} takes no value: write just {key}")),
    }
}

fn check_header(name: &str, value: &str) -> Checked {
    let field = &format!("headers.{name:.80}");
    let is_token = |byte: u8| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte);
    require(
        field,
        !name.is_empty() && name.bytes().all(is_token),
        || "is not the name of a header",
    )?;

    let is_reserved =
        RESERVED_HEADERS.split(' ').any(|reserved| name.eq_ignore_ascii_case(reserved));
    require(field, !is_reserved, || "is managed by the proxy: leave it out")?;

    let is_text = value.trim() == value && value.bytes().all(|byte| (b' '..=b'~').contains(&byte));
    require(field, is_text, || "write printable ASCII on one line, without spaces at the ends")?;
    require(field, name.len() + value.len() <= HEADER_BYTES_MAX, || "is longer than 4 KiB")
}

/// The load balancers and CDNs in front of the whole cluster.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct ClusterProxies {
    /// Their networks. They count as `trusted_proxies` of every route and published port.
    #[serde(with = "As::<Vec<Network>>")]
    pub trusted: Vec<IpNet>,
    /// Whether their connections to ports 80 and 443 start with a PROXY protocol header. Other
    /// clients never send one.
    pub proxy_protocol: bool,
}

impl ClusterProxies {
    /// Parses the trusted networks.
    ///
    /// # Errors
    /// One isn't a network or an address, or there are too many.
    pub fn parse_trusted(texts: &[String]) -> Result<Vec<IpNet>, FieldError> {
        at_most("trusted_proxies", texts.len(), CLUSTER_PROXIES_MAX)?;
        let networks = texts.iter().map(|text| text.parse::<Network>().map(|network| network.0));
        networks.collect::<Result<_, _>>().map_err(|why| FieldError::new("trusted_proxies", why))
    }
}
