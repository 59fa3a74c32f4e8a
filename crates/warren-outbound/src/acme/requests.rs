//! The HTTP client for ACME requests.

use crate::https::exchange;
use bytes::Bytes;
use http_body_util::Full;
use hyper::header::{HOST, HeaderValue};
use hyper::{Request, Response, Uri};
use instant_acme::{BodyWrapper, BytesResponse, HttpClient};
use rustls::pki_types::ServerName;
use std::error::Error;
use std::pin::Pin;
use std::time::Duration;
use tokio::net::TcpStream;
use tokio::time::timeout;
use tokio_rustls::TlsConnector;
use warren_core::spec::HTTPS_PORT;

/// The request timeout. Even busy servers respond within a few seconds.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(30);
/// How much of a response is read. A certificate chain takes a few kilobytes.
const RESPONSE_BYTES_MAX: usize = 256 * 1024;

type BoxError = Box<dyn Error + Send + Sync>;

/// Sends the ACME library's requests over this TLS connector.
pub(super) struct AcmeHttpClient(pub(super) TlsConnector);

impl HttpClient for AcmeHttpClient {
    fn request(
        &self,
        request: Request<BodyWrapper<Bytes>>,
    ) -> Pin<Box<dyn Future<Output = Result<BytesResponse, instant_acme::Error>> + Send>> {
        let tls = self.0.clone();
        Box::pin(async move {
            let sent = timeout(REQUEST_TIMEOUT, send(&tls, request)).await;
            let response = sent.unwrap_or_else(|_| Err("it does not respond in time".into()));
            response.map(BytesResponse::from).map_err(instant_acme::Error::Other)
        })
    }
}

async fn send(
    tls: &TlsConnector,
    mut request: Request<BodyWrapper<Bytes>>,
) -> Result<Response<Full<Bytes>>, BoxError> {
    let url = std::mem::take(request.uri_mut());
    let (Some("https"), Some(authority)) = (url.scheme_str(), url.authority()) else {
        return Err("its URL has to begin with https:// and a hostname".into());
    };

    let host = authority.host().trim_start_matches('[').trim_end_matches(']');
    let port = authority.port_u16().unwrap_or(HTTPS_PORT);
    let stream = TcpStream::connect((host, port)).await?;
    let stream = tls.connect(ServerName::try_from(host.to_owned())?, stream).await?;

    // An origin server expects the authority in `Host`, and only the path in the request line.
    request.headers_mut().insert(HOST, HeaderValue::from_str(authority.as_str())?);
    *request.uri_mut() = url.path_and_query().cloned().map(Uri::from).unwrap_or_default();
    let response = exchange(stream, request, RESPONSE_BYTES_MAX).await?;
    Ok(response.map(|body| Full::new(Bytes::from(body))))
}
