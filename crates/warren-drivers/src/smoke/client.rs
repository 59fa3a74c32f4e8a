//! One request of the smoke test.

use bytes::Bytes;
use http_body_util::{BodyExt as _, Empty};
use hyper::body::Incoming;
use hyper::client::conn::http1;
use hyper::header::{ACCEPT, CONNECTION, CONTENT_TYPE, HOST, LOCATION, USER_AGENT};
use hyper::{Request, StatusCode};
use hyper_util::rt::TokioIo;
use std::net::SocketAddr;
use tokio::io::AsyncReadExt as _;
use tokio::time::Instant;
use url::{Position, Url};

/// How much of an HTML page is read.
pub(super) const BODY_BYTES_MAX: usize = 512 * 1024;
/// How much is read from a connection. This also ends endless `100 Continue` responses and chunk
/// extensions.
const CONNECTION_BYTES_MAX: u64 = 1024 * 1024;

pub(super) struct Response {
    pub(super) url: Url,
    pub(super) status: StatusCode,
    pub(super) location: Option<Url>,
    pub(super) is_html: bool,
    /// How many redirects were followed to get it.
    pub(super) redirects: u8,
    /// When its headers arrived. A page that streams is usable long before its last byte.
    pub(super) arrived: Instant,
    /// The start of the body. Empty unless the status is 2xx.
    pub(super) body: Vec<u8>,
}

pub(super) enum Failure {
    Connect,
    Protocol,
}

impl From<hyper::Error> for Failure {
    fn from(_: hyper::Error) -> Self {
        Self::Protocol
    }
}

/// Sends a request for `url` to `task`, as the proxy would. The caller sets the timeout.
pub(super) async fn get(task: SocketAddr, url: &Url) -> Result<Response, Failure> {
    let request = Request::get(&url[Position::BeforePath..Position::AfterQuery])
        .header(HOST, &url[Position::BeforeHost..Position::AfterPort])
        .header("x-forwarded-proto", url.scheme())
        .header(USER_AGENT, "warren-smoke-test")
        .header(ACCEPT, "text/html,*/*;q=0.8")
        .header(CONNECTION, "close")
        .body(Empty::<Bytes>::new())
        .map_err(|_| Failure::Protocol)?;

    let stream = crate::probe_socket::connect(task).await.map_err(|_| Failure::Connect)?;
    let (reader, writer) = stream.into_split();
    let limited = tokio::io::join(reader.take(CONNECTION_BYTES_MAX), writer);
    let (mut sender, connection) = http1::handshake(TokioIo::new(limited)).await?;

    // The connection only makes progress while it's polled. Its errors also reach the request.
    let drive = async {
        let _ = connection.await;
        std::future::pending().await
    };
    tokio::select! {
        response = async { read(url, sender.send_request(request).await?).await } => response,
        never = drive => never,
    }
}

async fn read(url: &Url, response: hyper::Response<Incoming>) -> Result<Response, Failure> {
    let arrived = Instant::now();
    let (head, mut incoming) = response.into_parts();
    let header =
        |name| head.headers.get(name).map(|value| String::from_utf8_lossy(value.as_bytes()));
    let location = header(LOCATION).and_then(|location| url.join(&location).ok());
    let is_html =
        header(CONTENT_TYPE).is_some_and(|kind| kind.to_ascii_lowercase().contains("html"));

    let mut body = Vec::new();
    while head.status.is_success() && body.len() < BODY_BYTES_MAX {
        let Some(frame) = incoming.frame().await else { break };
        let data = frame?.into_data().unwrap_or_default();
        body.extend_from_slice(&data);

        // Unless it's HTML, stop at the first content: it only has to be non-empty, and an event
        // stream never ends.
        if !is_html && !data.trim_ascii().is_empty() {
            break;
        }
    }
    Ok(Response {
        redirects: 0,
        url: url.clone(),
        status: head.status,
        location,
        is_html,
        arrived,
        body,
    })
}
