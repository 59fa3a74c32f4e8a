//! HTTP requests to tasks and nodes.

use std::convert::Infallible;
use std::fmt;
use std::net::SocketAddr;
use std::time::Duration;

use anyhow::Context as _;
use http_body_util::combinators::UnsyncBoxBody;
use http_body_util::{BodyExt as _, Empty, Full};
use hyper::body::{Bytes, Incoming};
use hyper::client::conn::http1::{self, SendRequest};
use hyper::header::{HOST, HeaderValue};
use hyper::{Request, Response};
use hyper_util::rt::TokioIo;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;
use tokio::time::timeout;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;
use tokio_rustls::rustls::pki_types::ServerName;

/// The request timeout. Every server is local, so a slower one is faulty.
const RESPONSE_TIME_MAX: Duration = Duration::from_secs(10);

/// The body of a request of a [`Client`].
pub type Body = UnsyncBoxBody<Bytes, Infallible>;

/// A server, and the hostname that clients use for it. A bare address serves as its own hostname.
#[derive(Clone)]
pub struct Site {
    address: SocketAddr,
    host: String,
    tls: Option<TlsConnector>,
}

impl From<SocketAddr> for Site {
    fn from(address: SocketAddr) -> Self {
        Self { address, host: address.to_string(), tls: None }
    }
}

impl fmt::Display for Site {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let scheme = if self.tls.is_some() { "https" } else { "http" };
        write!(f, "{scheme}://{}", self.host)
    }
}

impl Site {
    /// The site with this hostname, over HTTP.
    #[must_use]
    pub fn http(address: SocketAddr, host: &str) -> Self {
        Self { address, host: host.to_owned(), tls: None }
    }

    /// The site with this hostname, over HTTPS. `tls` determines which certificates the client
    /// trusts.
    #[must_use]
    pub fn https(address: SocketAddr, host: &str, tls: &TlsConnector) -> Self {
        Self { address, host: host.to_owned(), tls: Some(tls.clone()) }
    }

    /// Sends a `GET` on a new connection. Returns the status and the body.
    ///
    /// # Errors
    /// The request times out.
    pub async fn get(&self, path: &str) -> anyhow::Result<(u16, String)> {
        Client::new(self.clone()).get(path).await
    }

    /// The certificate that the server presents, as DER.
    ///
    /// # Errors
    /// The site has no TLS, or the client does not trust the certificate.
    pub async fn certificate(&self) -> anyhow::Result<Vec<u8>> {
        let tls = self.tls.as_ref().context("the site has no TLS")?;
        let stream = self.encrypt(tls, TcpStream::connect(self.address).await?).await?;
        let shown = stream.get_ref().1.peer_certificates().and_then(<[_]>::first);
        Ok(shown.context("the server shows no certificate")?.to_vec())
    }

    async fn connect(&self) -> anyhow::Result<SendRequest<Body>> {
        let stream = TcpStream::connect(self.address).await?;
        match &self.tls {
            None => handshake(stream).await,
            Some(tls) => handshake(self.encrypt(tls, stream).await?).await,
        }
    }

    async fn encrypt(
        &self,
        tls: &TlsConnector,
        stream: TcpStream,
    ) -> anyhow::Result<TlsStream<TcpStream>> {
        let name = ServerName::try_from(self.host.clone())?;
        let stream = timeout(RESPONSE_TIME_MAX, tls.connect(name, stream)).await;
        stream.context("no TLS in time")?.with_context(|| format!("TLS with {}", self.host))
    }
}

/// Performs the HTTP/1 handshake on a connection.
async fn handshake<S>(stream: S) -> anyhow::Result<SendRequest<Body>>
where
    S: AsyncRead + AsyncWrite + Send + Unpin + 'static,
{
    let (open, connection) = http1::handshake(TokioIo::new(stream)).await?;
    // This task exits when its client is dropped.
    tokio::spawn(connection.with_upgrades());
    Ok(open)
}

/// A keep-alive client. If the server has closed the connection, the next request opens a new one.
/// The connection is tied to the tokio runtime that the client sends its requests from.
pub struct Client {
    site: Site,
    open: Option<SendRequest<Body>>,
    timeout: Duration,
}

impl Client {
    /// A client that connects lazily.
    #[must_use]
    pub fn new(site: impl Into<Site>) -> Self {
        Self { site: site.into(), open: None, timeout: RESPONSE_TIME_MAX }
    }

    /// Allows each response to take `hold` longer, for a service whose requests Warren may hold.
    #[must_use]
    pub fn allowing_hold(self, hold: Duration) -> Self {
        Self { timeout: RESPONSE_TIME_MAX + hold, ..self }
    }

    /// Sends a `GET`. Returns the status and the body.
    ///
    /// # Errors
    /// The request times out.
    pub async fn get(&mut self, path: &str) -> anyhow::Result<(u16, String)> {
        read(self.send(Request::get(path).body(no_body())?).await?).await
    }

    /// Sends a request, and returns the response as soon as its head has arrived.
    ///
    /// # Errors
    /// The request times out.
    pub async fn send(&mut self, request: Request<Body>) -> anyhow::Result<Response<Incoming>> {
        self.send_within(request, self.timeout).await
    }

    /// Like [`Self::send`], for a response that may take up to `limit`.
    ///
    /// # Errors
    /// The same as for [`Self::send`].
    pub async fn send_within(
        &mut self,
        mut request: Request<Body>,
        limit: Duration,
    ) -> anyhow::Result<Response<Incoming>> {
        let host = HeaderValue::from_str(&self.site.host)?;
        request.headers_mut().insert(HOST, host);
        let is_open = match &mut self.open {
            Some(open) => open.ready().await.is_ok(),
            None => false,
        };
        if !is_open {
            self.open = Some(self.site.connect().await?);
        }
        let open = self.open.as_mut().context("the connection was just opened")?;
        let response = timeout(limit, open.send_request(request)).await;
        Ok(response.context("the request timed out")??)
    }
}

/// An empty request body.
#[must_use]
pub fn no_body() -> Body {
    Empty::new().boxed_unsync()
}

/// Reads the rest of a response. Returns its status and body.
///
/// # Errors
/// The rest does not arrive in time.
pub async fn read(response: Response<Incoming>) -> anyhow::Result<(u16, String)> {
    let status = response.status().as_u16();
    let body = timeout(RESPONSE_TIME_MAX, response.into_body().collect()).await;
    let body = body.context("the body timed out")??.to_bytes();
    Ok((status, String::from_utf8_lossy(&body).into_owned()))
}

/// Sends a `GET` on a new connection. Returns the status and the body.
///
/// # Errors
/// The request times out.
pub async fn get(address: SocketAddr, path: &str) -> anyhow::Result<(u16, String)> {
    request("GET", address, path, "").await
}

/// Sends a `POST` with this body. Returns the response's status and body.
///
/// # Errors
/// The same as for [`get`].
pub async fn post(address: SocketAddr, path: &str, body: &str) -> anyhow::Result<(u16, String)> {
    request("POST", address, path, body).await
}

async fn request(
    method: &str,
    address: SocketAddr,
    path: &str,
    body: &str,
) -> anyhow::Result<(u16, String)> {
    let body = Full::new(Bytes::copy_from_slice(body.as_bytes())).boxed_unsync();
    let request = Request::builder().method(method).uri(path).header("connection", "close");
    let request = request.body(body)?;
    let exchange = async { read(Client::new(address).send(request).await?).await };
    let response = timeout(RESPONSE_TIME_MAX, exchange).await.context("the request timed out");
    response.flatten().with_context(|| format!("{method} http://{address}{path}"))
}
