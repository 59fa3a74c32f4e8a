//! What clients speak on a port, and how the proxy passes it on.

use super::{Port, PortName, Protocol};
use crate::variants::unknown_variant;
use strum::{Display, EnumIter, EnumString, VariantNames};

/// The protocol that clients use on a published port.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
#[derive(Display, EnumIter, EnumString, VariantNames)]
#[strum(serialize_all = "kebab-case", parse_err_ty = String, parse_err_fn = unknown_variant::<Self>)]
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

impl AppProtocol {
    /// The underlying transport protocol.
    #[must_use]
    pub const fn transport(self) -> Protocol {
        match self {
            Self::Udp => Protocol::Udp,
            Self::Tcp | Self::Http | Self::Http2 => Protocol::Tcp,
        }
    }

    /// Whether the proxy sees individual requests.
    #[must_use]
    pub const fn has_requests(self) -> bool {
        matches!(self, Self::Http | Self::Http2)
    }

    /// The protocol that a port's name stands for. Warren can't detect it in general, because some
    /// servers speak first.
    pub(crate) fn of(port: &Port) -> Self {
        let name = port.name.as_ref().map_or("", PortName::as_str);
        let starts = |prefixes: &[&str]| prefixes.iter().any(|prefix| name.starts_with(prefix));
        match port.protocol {
            Protocol::Udp => Self::Udp,
            Protocol::Tcp if port.speaks_tls() => Self::Tcp,
            Protocol::Tcp if starts(&["grpc", "h2c", "http2"]) => Self::Http2,
            Protocol::Tcp if starts(&["http"]) => Self::Http,
            Protocol::Tcp => Self::Tcp,
        }
    }
}

/// Which failed requests the proxy retries on another task. Requests that have not reached a task
/// are always retried.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
#[derive(Display, EnumIter, EnumString, VariantNames)]
#[strum(serialize_all = "kebab-case", parse_err_ty = String, parse_err_fn = unknown_variant::<Self>)]
pub enum RetryPolicy {
    /// None, because the task may already have processed the request.
    #[default]
    Never,
    /// GET and HEAD requests.
    Idempotent,
}

/// How the PROXY protocol, which tells a server the address of the client, is used.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
#[derive(Display, EnumIter, EnumString, VariantNames)]
#[strum(serialize_all = "kebab-case", parse_err_ty = String, parse_err_fn = unknown_variant::<Self>)]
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
