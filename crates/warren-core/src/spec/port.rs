//! The ports of tasks.

use super::form::is_unset;
use crate::spec::PortName;
use crate::variants::unknown_variant;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use strum::{Display, EnumString, VariantNames};

/// A transport protocol.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default)]
#[derive(Display, EnumString, VariantNames)]
#[strum(serialize_all = "kebab-case", parse_err_ty = String, parse_err_fn = unknown_variant::<Self>)]
pub enum Protocol {
    /// TCP
    #[default]
    Tcp,
    /// UDP
    Udp,
}

/// A port that tasks listen on.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct Port {
    /// The port's name, for routes and SRV queries. `http…`, `grpc…` and `h2c…` also tell Warren
    /// that it carries HTTP. `tcp-http…` is plain TCP whose pages and requests are checked too.
    #[serde(default, skip_serializing_if = "is_unset")]
    pub name: Option<PortName>,
    /// The port in the container.
    #[schemars(range(min = 1))]
    pub container: u16,
    /// `tcp` or `udp`.
    #[serde(default)]
    pub protocol: Protocol,
    /// A port of the task's own node that forwards to it. A node then runs at most one task of the
    /// service.
    #[serde(default, skip_serializing_if = "is_unset")]
    #[schemars(range(min = 1))]
    pub host: Option<u16>,
}

impl Port {
    /// Whether the port's name says that it responds to HTTP/1, but may speak other protocols too.
    /// Its bytes pass unchanged, and it's checked like one of the usual web ports.
    pub(crate) fn is_tcp_with_http(&self) -> bool {
        let name = self.name.as_ref().map_or("", PortName::as_str);
        self.protocol == Protocol::Tcp && name.starts_with("tcp-http")
    }

    /// Whether the port's name says that it's encrypted, as in `https`, `https-admin` or
    /// `grpc-tls`.
    pub(super) fn speaks_tls(&self) -> bool {
        let words = self.name.as_ref().map_or("", PortName::as_str).split('-');
        let mut words = words.map(|word| word.trim_end_matches(|c: char| c.is_ascii_digit()));
        words.any(|word| ["https", "grpcs", "tls", "ssl", "mtls"].contains(&word))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::spec::AppProtocol;

    #[test]
    fn encrypted_ports_are_plain_tcp_to_the_proxy() {
        let app = |name| {
            let name = Some(PortName::parse(name).unwrap());
            AppProtocol::of(&Port { name, container: 1, protocol: Protocol::Tcp, host: None })
        };
        assert_eq!(["https", "https2", "http-tls", "grpcs"].map(app), [AppProtocol::Tcp; 4]);
        assert_eq!(["http", "httpserver", "http-admin"].map(app), [AppProtocol::Http; 3]);
    }
}
