//! HTTPS routes, with certificates generated for each test.

use super::*;
use futures::stream;
use http_body_util::{BodyExt, Empty, StreamBody};
use hyper::Request;
use hyper::body::{Body, Bytes, Frame};
use hyper::client::conn::http2::{SendRequest, handshake};
use hyper_util::rt::{TokioExecutor, TokioIo};
use rcgen::{CertificateParams, KeyPair};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, ServerName};
use rustls::{ClientConfig, HandshakeKind, RootCertStore};
use std::convert::Infallible;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;
use warren_wire::internal;
use warren_wire::pki::provider;

const GET_SHOP: &[u8] = b"GET / HTTP/1.1\r\nhost: shop.example\r\n\r\n";

/// Generates a self-signed certificate for a hostname.
pub(super) fn certificate(host: &str) -> internal::Certificate {
    let key = KeyPair::generate().unwrap();
    let hosts = vec![host.to_owned()];
    let certificate = CertificateParams::new(hosts.clone()).unwrap().self_signed(&key).unwrap();
    let (chain_pem, key_pem) = (certificate.pem().into_bytes(), key.serialize_pem().into_bytes());
    internal::Certificate { hosts, chain_pem, key_pem }
}

/// A client that trusts one certificate and speaks this protocol.
pub(super) fn trusting(certificate: &internal::Certificate, protocol: &[u8]) -> TlsConnector {
    let mut roots = RootCertStore::empty();
    roots.add(CertificateDer::from_pem_slice(&certificate.chain_pem).unwrap()).unwrap();
    let config = ClientConfig::builder_with_provider(provider());
    let config = config.with_safe_default_protocol_versions().unwrap();
    let mut config = config.with_root_certificates(roots).with_no_client_auth();
    config.alpn_protocols = vec![protocol.to_vec()];
    TlsConnector::from(Arc::new(config))
}

impl Engine {
    /// Serves two routes with these certificates. Both point to a task that responds with `hello`.
    async fn with_certificates(certificates: &[&internal::Certificate]) -> Self {
        let routes = ["shop.example,tls=auto", "*.shop.example,tls=auto"];
        let engine = Self::serve_routes(SocketUse::IngressHttps, &routes);
        engine.route_to(&[(1, task(|stream| reply(stream, "hello")).await)], &[]);
        engine.present(certificates);
        engine
    }

    /// Replaces the certificates.
    fn present(&self, certificates: &[&internal::Certificate]) {
        let certificates = certificates.iter().copied().cloned().collect();
        self.certificates.replace(internal::Certificates { certificates, ..Default::default() });
    }

    pub(super) async fn connect_to(
        &self,
        host: &str,
        client: &TlsConnector,
    ) -> io::Result<TlsStream<TcpStream>> {
        let name = ServerName::try_from(host.to_owned()).unwrap();
        soon(client.connect(name, self.connect().await)).await
    }
}

#[tokio::test]
async fn sni_selects_the_certificate_and_rotation_keeps_connections() {
    let [old, new] = [certificate("shop.example"), certificate("shop.example")];
    let wildcard = certificate("*.shop.example");
    let engine = Engine::with_certificates(&[&old, &wildcard]).await;
    let connects = async |host, certificate| {
        engine.connect_to(host, &trusting(certificate, b"http/1.1")).await.is_ok()
    };
    let trusted = trusting(&old, b"http/1.1");
    let mut open = engine.connect_to("shop.example", &trusted).await.unwrap();
    assert!(connects("a.shop.example", &wildcard).await);
    assert!(!connects("a.shop.example", &old).await);
    engine.present(&[&new]);
    assert!(connects("shop.example", &new).await);
    assert!(!connects("shop.example", &old).await);
    assert!(!connects("a.shop.example", &wildcard).await, "it has no certificate any longer");
    open.write_all(GET_SHOP).await.unwrap();
    assert!(read_until(&mut open, "hello").await.starts_with("HTTP/1.1 200"));
}

#[tokio::test]
async fn mismatched_key_does_not_affect_other_certificates() {
    let (good, other) = (certificate("shop.example"), certificate("a.shop.example"));
    let broken = internal::Certificate { key_pem: good.key_pem.clone(), ..other.clone() };
    let engine = Engine::with_certificates(&[&broken, &good]).await;
    for (host, certificate, is_served) in
        [("shop.example", &good, true), ("a.shop.example", &other, false)]
    {
        let connected = engine.connect_to(host, &trusting(certificate, b"http/1.1")).await;
        assert_eq!(connected.is_ok(), is_served, "{host}");
    }
}

#[tokio::test]
async fn a_client_that_returns_resumes_its_session() {
    let certificate = certificate("shop.example");
    let engine = Engine::with_certificates(&[&certificate]).await;
    let client = trusting(&certificate, b"http/1.1");
    for expected in [HandshakeKind::Full, HandshakeKind::Resumed] {
        let mut stream = engine.connect_to("shop.example", &client).await.unwrap();
        assert_eq!(stream.get_ref().1.handshake_kind(), Some(expected));
        stream.write_all(GET_SHOP).await.unwrap();
        assert!(read_until(&mut stream, "hello").await.ends_with("hello"));
    }
}

/// Echoes the request head in the response body.
async fn echo(mut stream: TcpStream) {
    let head = read_until(&mut stream, "\r\n\r\n").await;
    let response = format!("HTTP/1.1 200 OK\r\ncontent-length: {}\r\n\r\n{head}", head.len());
    stream.write_all(response.as_bytes()).await.unwrap();
}

/// Connects a client that speaks HTTP/2.
async fn http_2_client<B>(engine: &Engine, certificate: &internal::Certificate) -> SendRequest<B>
where
    B: Body<Data = Bytes, Error = Infallible> + Send + Unpin + 'static,
{
    let stream = engine.connect_to("shop.example", &trusting(certificate, b"h2")).await.unwrap();
    assert_eq!(stream.get_ref().1.alpn_protocol(), Some(&b"h2"[..]));
    let connected = handshake(TokioExecutor::new(), TokioIo::new(stream)).await;
    let (client, connection) = connected.unwrap();
    tokio::spawn(connection);
    client
}

#[tokio::test]
async fn an_http_2_client_reaches_a_task_that_speaks_http_1() {
    let certificate = certificate("shop.example");
    let engine = Engine::with_certificates(&[&certificate]).await;
    engine.route_to(&[(1, task(echo).await)], &[]);
    let mut client = http_2_client(&engine, &certificate).await;
    let request = Request::get("https://shop.example/cart?all");
    let request = request.header("cookie", "a=1").header("cookie", "b=2");
    let request = request.body(Empty::<Bytes>::new()).unwrap();
    let response = soon(client.send_request(request)).await.unwrap().into_body().collect();
    let head = String::from_utf8(soon(response).await.unwrap().to_bytes().to_vec()).unwrap();
    assert!(head.starts_with("GET /cart?all HTTP/1.1\r\n"), "{head}");
    for line in ["host: shop.example", "cookie: a=1; b=2", "x-forwarded-proto: https"] {
        assert!(head.contains(&format!("\r\n{line}\r\n")), "{line}: {head}");
    }
}

// haproxy#2386
#[tokio::test]
async fn an_empty_post_request_over_http_2_gets_a_length() {
    let certificate = certificate("shop.example");
    let engine = Engine::with_certificates(&[&certificate]).await;
    engine.route_to(&[(1, task(echo).await)], &[]);
    // hyper's client would add the length itself.
    let stream = engine.connect_to("shop.example", &trusting(&certificate, b"h2")).await.unwrap();
    let (mut client, connection) = h2::client::handshake(stream).await.unwrap();
    tokio::spawn(connection);
    let request = Request::post("https://shop.example/").body(()).unwrap();
    let (response, _) = client.send_request(request, true).unwrap();
    let head = soon(soon(response).await.unwrap().body_mut().data()).await.unwrap().unwrap();
    assert!(String::from_utf8_lossy(&head).contains("\r\ncontent-length: 0\r\n"), "{head:?}");
}

#[tokio::test]
async fn a_get_request_over_http_2_keeps_its_body() {
    let certificate = certificate("shop.example");
    let engine = Engine::with_certificates(&[&certificate]).await;
    engine.route_to(&[(1, task(|stream| echo_body(stream, "HTTP/1.1")).await)], &[]);
    let mut client = http_2_client(&engine, &certificate).await;
    let query = Ok::<_, Infallible>(Frame::data(Bytes::from("query")));
    let query = StreamBody::new(stream::iter([query]));
    let request = Request::get("https://shop.example/_search").body(query).unwrap();
    let response = soon(client.send_request(request)).await.unwrap().into_body().collect();
    assert_eq!(soon(response).await.unwrap().to_bytes(), "5\r\nquery\r\n0\r\n\r\n");
}

// traefik#10050
#[tokio::test]
async fn http2_client_detects_a_truncated_response() {
    let certificate = certificate("shop.example");
    let engine = Engine::with_certificates(&[&certificate]).await;
    let at = task(|mut stream| async move {
        read_until(&mut stream, "\r\n\r\n").await;
        stream.write_all(b"HTTP/1.1 200 OK\r\ncontent-length: 8\r\n\r\nhalf").await.unwrap();
    });
    engine.route_to(&[(1, at.await)], &[]);
    let mut client = http_2_client(&engine, &certificate).await;
    let request = Request::get("https://shop.example/").body(Empty::<Bytes>::new()).unwrap();
    let response = soon(client.send_request(request)).await.unwrap();
    assert!(soon(response.into_body().collect()).await.is_err());
}
