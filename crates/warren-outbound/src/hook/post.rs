//! Sends POST requests to user-supplied URLs. Anyone who can deploy chooses these URLs and the
//! manager calls them, so to prevent SSRF, requests only go to allowed addresses and redirects
//! aren't followed.

use super::mask::redact;
use super::{HookError, Message, Targets, body_excerpt};
use crate::causes::with_causes;
use crate::https::exchange;
use crate::own_addresses::is_own;
use bytes::Bytes;
use http_body_util::Full;
use hyper::header::{CONNECTION, HOST};
use hyper::{HeaderMap, Method, Request, StatusCode, Uri};
use rustls::pki_types::ServerName;
use std::net::SocketAddr;
use std::time::Duration;
use tokio::net::{TcpStream, lookup_host};
use tokio_rustls::TlsConnector;
use warren_core::spec::HookUrl;

/// An HTTP client that only connects to allowed addresses.
pub(crate) struct HttpClient {
    tls: TlsConnector,
    targets: Targets,
}

/// A server's response.
pub(crate) struct Reply {
    /// The server's host, for error messages.
    pub(crate) host: String,
    /// The status.
    pub(crate) status: StatusCode,
    /// The headers.
    pub(crate) headers: HeaderMap,
    /// The start of the body.
    pub(crate) body: Vec<u8>,
}

impl Reply {
    /// The body if the status is 2xx. Otherwise an error with the server's message, with `secret`
    /// redacted.
    pub(crate) fn into_success_body(self, secret: Option<&str>) -> Result<Vec<u8>, HookError> {
        if self.status.is_success() {
            return Ok(self.body);
        }
        let redacted = redact(&String::from_utf8_lossy(&self.body), secret.unwrap_or_default());
        Err(HookError::refused(&self.host, self.status, redacted.as_bytes()))
    }
}

impl HttpClient {
    /// Sends requests to `targets` only.
    pub(crate) fn new(tls: TlsConnector, targets: Targets) -> Self {
        Self { tls, targets }
    }

    /// Makes one attempt to send `message`, and reads at most `bytes_max` bytes of the response
    /// body. `timeout` covers everything from the DNS lookup to the end of the response.
    pub(crate) async fn post(
        &self,
        url: &HookUrl,
        message: Message,
        timeout: Duration,
        bytes_max: usize,
    ) -> Result<Reply, HookError> {
        self.send(Method::POST, url.as_str(), message, timeout, bytes_max).await
    }

    /// Like [`Self::post`], with any method.
    pub(crate) async fn send(
        &self,
        method: Method,
        url: &str,
        message: Message,
        timeout: Duration,
        bytes_max: usize,
    ) -> Result<Reply, HookError> {
        let endpoint = Endpoint::parse(method, url)?;
        let attempt = tokio::time::timeout(timeout, self.attempt(&endpoint, message, bytes_max));
        match attempt.await {
            Ok(outcome) => outcome,
            Err(_) => Err(HookError::Timeout { host: endpoint.host, timeout }),
        }
    }

    async fn attempt(
        &self,
        endpoint: &Endpoint,
        message: Message,
        bytes_max: usize,
    ) -> Result<Reply, HookError> {
        let request = endpoint.request(message)?;
        let stream = self.connect(endpoint).await?;

        let response = if endpoint.is_https {
            let name = ServerName::try_from(endpoint.host.clone())
                .map_err(|error| endpoint.unusable(error.to_string()))?;
            let tls_stream = self.tls.connect(name, stream).await;
            let tls_stream = tls_stream.map_err(|error| endpoint.unreachable(&error))?;
            exchange(tls_stream, request, bytes_max).await
        } else {
            exchange(stream, request, bytes_max).await
        }
        .map_err(|error| endpoint.unreachable(&error))?;

        let (head, body) = response.into_parts();
        Ok(Reply { host: endpoint.host.clone(), status: head.status, headers: head.headers, body })
    }

    /// Connects to one of the host's allowed addresses. The name is only resolved once, to prevent
    /// DNS rebinding between the check and the connect.
    async fn connect(&self, endpoint: &Endpoint) -> Result<TcpStream, HookError> {
        let found = lookup_host((endpoint.host.as_str(), endpoint.port)).await;
        let found: Vec<SocketAddr> = found.map_err(|error| endpoint.unreachable(&error))?.collect();

        let allowed = found.iter().filter(|address| self.targets.allow(address.ip(), is_own));
        let allowed: Vec<SocketAddr> = allowed.copied().collect();
        if allowed.is_empty() && !found.is_empty() {
            let why = "Warren may not send requests to its address; to allow it, set `hook_targets` in the \
                       configuration of the managers";
            return Err(endpoint.unusable(why.to_owned()));
        }

        TcpStream::connect(allowed.as_slice()).await.map_err(|error| endpoint.unreachable(&error))
    }
}

/// A method, and the parts of a URL.
struct Endpoint {
    method: Method,
    is_https: bool,
    /// A name or an IP address. IPv6 addresses have no brackets.
    host: String,
    port: u16,
    authority: String,
    path: String,
}

impl Endpoint {
    fn parse(method: Method, url: &str) -> Result<Self, HookError> {
        let unusable = |why: String| HookError::Unusable {
            host: "its URL".to_owned(),
            why: body_excerpt(why.as_bytes()),
        };
        let uri: Uri = url.parse().map_err(|error| unusable(format!("{error}")))?;
        let (Some(authority), Some(host)) = (uri.authority(), uri.host()) else {
            return Err(unusable("it names no host".to_owned()));
        };

        let is_https = uri.scheme_str() == Some("https");
        let path = uri.path_and_query().map_or("/", |path| path.as_str());
        Ok(Self {
            method,
            is_https,
            host: host.trim_start_matches('[').trim_end_matches(']').to_owned(),
            port: authority.port_u16().unwrap_or(if is_https { 443 } else { 80 }),
            authority: authority.to_string(),
            path: path.to_owned(),
        })
    }

    fn request(&self, message: Message) -> Result<Request<Full<Bytes>>, HookError> {
        let mut request = Request::builder()
            .method(&self.method)
            .uri(&self.path)
            .header(HOST, &self.authority)
            .header(CONNECTION, "close");
        for (name, value) in message.headers {
            // As bytes, because a string would have to be ASCII, and a user's secret needn't be.
            request = request.header(name, value.into_bytes());
        }
        let request = request.body(Full::new(Bytes::from(message.body)));
        request.map_err(|error| self.unusable(error.to_string()))
    }

    fn unreachable(&self, error: &dyn std::error::Error) -> HookError {
        let why = body_excerpt(with_causes(error).as_bytes());
        HookError::Unreachable { host: self.host.clone(), why }
    }

    fn unusable(&self, why: String) -> HookError {
        HookError::Unusable { host: self.host.clone(), why }
    }
}
