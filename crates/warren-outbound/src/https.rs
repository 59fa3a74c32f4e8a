//! One-shot HTTP requests, with or without TLS. Each uses a new connection, because callers send
//! few requests and a pooled connection might be dead.

use http_body_util::BodyExt;
use hyper::body::{Body, Incoming};
use hyper::client::conn::http1;
use hyper::{Request, Response};
use hyper_util::rt::TokioIo;
use rustls::pki_types::CertificateDer;
use rustls::{ClientConfig, RootCertStore};
use std::convert::Infallible;
use std::error::Error;
use std::future;
use std::sync::{Arc, OnceLock};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio_rustls::TlsConnector;

/// A TLS connector that trusts the system's CA certificates, which are only loaded once.
pub(crate) fn system_connector() -> TlsConnector {
    static CONNECTOR: OnceLock<TlsConnector> = OnceLock::new();
    let read = || {
        let found = rustls_native_certs::load_native_certs();
        for error in &found.errors {
            tracing::warn!(%error, "cannot read some certificate authorities of this machine");
        }
        if found.certs.is_empty() {
            tracing::warn!("this machine trusts no certificate authority, https calls will fail");
        }
        connector_with_roots(found.certs)
    };
    CONNECTOR.get_or_init(read).clone()
}

/// The crypto provider for all connections: ring.
#[expect(
    deprecated,
    reason = "ring lacks post-quantum key exchange; see docs/reference/dependencies.md"
)]
pub(crate) fn provider() -> Arc<rustls::crypto::CryptoProvider> {
    Arc::new(rustls::crypto::ring::default_provider())
}

/// A TLS connector that trusts these CA certificates. Invalid ones are ignored.
pub(crate) fn connector_with_roots(authorities: Vec<CertificateDer<'static>>) -> TlsConnector {
    let mut roots = RootCertStore::empty();
    roots.add_parsable_certificates(authorities);
    let config = ClientConfig::builder_with_provider(provider())
        .with_safe_default_protocol_versions()
        .unwrap_or_else(|error| unreachable!("ring speaks TLS 1.2 and 1.3: {error}"))
        .with_root_certificates(roots)
        .with_no_client_auth();
    TlsConnector::from(Arc::new(config))
}

/// Sends a request and reads the response, with at most `bytes_max` bytes of its body.
pub(crate) async fn exchange<B>(
    stream: impl AsyncRead + AsyncWrite + Unpin + Send + 'static,
    request: Request<B>,
    bytes_max: usize,
) -> Result<Response<Vec<u8>>, hyper::Error>
where
    B: Body + Send + 'static,
    B::Data: Send,
    B::Error: Into<Box<dyn Error + Send + Sync>>,
{
    let read = |response: Response<Incoming>| async move {
        let (response, body) = response.into_parts();
        Ok(Response::from_parts(response, read_limited(body, bytes_max).await?))
    };
    exchange_with(stream, request, read).await
}

/// Sends a request and passes the response to `read`.
///
/// # Errors
/// The HTTP handshake or the exchange fails.
pub async fn exchange_with<B, F, T>(
    stream: impl AsyncRead + AsyncWrite + Unpin + Send + 'static,
    request: Request<B>,
    read: impl FnOnce(Response<Incoming>) -> F,
) -> Result<T, hyper::Error>
where
    B: Body + Send + 'static,
    B::Data: Send,
    B::Error: Into<Box<dyn Error + Send + Sync>>,
    F: Future<Output = Result<T, hyper::Error>>,
{
    let (mut sender, connection) = http1::handshake(TokioIo::new(stream)).await?;

    // The connection only makes progress while it is polled. Its errors are also returned by the
    // request.
    let drive = async {
        let _ = connection.await;
        future::pending::<Infallible>().await
    };
    let round_trip = async { read(sender.send_request(request).await?).await };
    tokio::select! {
        biased;
        result = round_trip => result,
        never = drive => match never {},
    }
}

async fn read_limited(mut body: Incoming, bytes_max: usize) -> Result<Vec<u8>, hyper::Error> {
    let mut kept = Vec::new();
    while kept.len() < bytes_max {
        let Some(frame) = body.frame().await else { break };
        if let Ok(data) = frame?.into_data() {
            let room = bytes_max - kept.len();
            kept.extend_from_slice(&data[..data.len().min(room)]);
        }
    }
    Ok(kept)
}
