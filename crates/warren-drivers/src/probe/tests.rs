//! Tests each kind of probe against servers that respond correctly, badly, slowly or not at all.

use super::*;
use crate::runtime::*;
use async_trait::async_trait;
use bytes::Bytes;
use futures::{StreamExt, stream};
use std::collections::BTreeMap;
use std::net::Ipv4Addr;
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpSocket};
use tokio::sync::watch;
use warren_core::spec::{Image, PinnedImage, PullPolicy, Signal};

/// The timeout for probes that must not time out.
const LIMIT: Duration = Duration::from_secs(60);

/// A runtime with only two commands: `exit CODE`, which prints an error unless the code is 0, and
/// `hang`.
struct Commands;

struct Exited(i32);

#[async_trait]
impl ExecControl for Exited {
    async fn resize(&self, _: TtySize) -> Result<(), RuntimeError> {
        Ok(())
    }
    async fn wait(&self) -> Result<i32, RuntimeError> {
        Ok(self.0)
    }
}

fn absent<T>() -> Result<T, RuntimeError> {
    Err(RuntimeError::NotFound { what: "such thing here".into() })
}

#[async_trait]
impl ContainerRuntime for Commands {
    async fn info(&self) -> Result<RuntimeInfo, RuntimeError> {
        absent()
    }
    async fn prepare_network(&self, _: &NetworkSpec) -> Result<(), RuntimeError> {
        absent()
    }
    async fn resolve(&self, _: &Image, _: PullPolicy) -> Result<PinnedImage, RuntimeError> {
        absent()
    }
    async fn pull(
        &self,
        _: &PinnedImage,
        _: &Image,
        _: &watch::Sender<PullProgress>,
    ) -> Result<(), RuntimeError> {
        absent()
    }
    async fn create(&self, _: &ContainerSpec) -> Result<ContainerKey, RuntimeError> {
        absent()
    }
    async fn start(&self, _: &ContainerKey) -> Result<(), RuntimeError> {
        absent()
    }
    async fn stop(
        &self,
        _: &ContainerKey,
        _: Option<Signal>,
        _: Duration,
    ) -> Result<(), RuntimeError> {
        absent()
    }
    async fn kill(&self, _: &ContainerKey) -> Result<(), RuntimeError> {
        absent()
    }
    async fn remove(&self, _: &ContainerKey) -> Result<(), RuntimeError> {
        absent()
    }
    async fn list(&self) -> Result<Vec<Container>, RuntimeError> {
        absent()
    }
    async fn inspect(&self, _: &ContainerKey) -> Result<Container, RuntimeError> {
        absent()
    }
    async fn logs(
        &self,
        _: &ContainerKey,
        _: LogOptions,
    ) -> Result<BoxStream<LogLine>, RuntimeError> {
        absent()
    }
    async fn exec(&self, _: &ContainerKey, spec: ExecSpec) -> Result<ExecSession, RuntimeError> {
        if spec.command[0] == "hang" {
            std::future::pending::<()>().await;
        }
        let code: i32 = spec.command[1].parse().unwrap();
        let bytes = Bytes::from("not well\n".repeat(usize::try_from(code).unwrap()));
        let chunk = OutputChunk { stream: OutputStream::Stderr, bytes };
        let control = Box::new(Exited(code));
        Ok(ExecSession { stdin: None, output: stream::iter([Ok(chunk)]).boxed(), control })
    }
    async fn stats(&self, _: &ContainerKey) -> Result<Stats, RuntimeError> {
        absent()
    }
    async fn processes(&self, _: &ContainerKey) -> Result<Vec<u32>, RuntimeError> {
        absent()
    }
    async fn events(&self) -> Result<BoxStream<()>, RuntimeError> {
        absent()
    }
    async fn pin(&self, _: &PinnedImage, _: &Image) -> Result<(), RuntimeError> {
        absent()
    }
    async fn cleanup(&self, _: &[PinnedImage]) -> Result<Vec<PinnedImage>, RuntimeError> {
        absent()
    }
}

async fn run_probe(probe: Probe, limit: Duration) -> ProbeOutcome {
    let container = ContainerKey("c".into());
    let target = Target { address: Ipv4Addr::LOCALHOST, container: &container, runtime: &Commands };
    super::probe(&probe, limit, target).await
}

fn reason(outcome: ProbeOutcome) -> String {
    match outcome {
        ProbeOutcome::Pass => panic!("the probe passed"),
        ProbeOutcome::Fail(reason) => reason,
    }
}

async fn listener() -> (TcpListener, u16) {
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await.unwrap();
    let port = listener.local_addr().unwrap().port();
    (listener, port)
}

/// Responds to one connection with `response` and returns the request.
async fn respond_once(listener: TcpListener, response: &str) -> String {
    let (mut stream, _) = listener.accept().await.unwrap();
    let mut request = vec![0; 1024];
    let read = stream.read(&mut request).await.unwrap();
    stream.write_all(response.as_bytes()).await.unwrap();
    String::from_utf8_lossy(&request[..read]).into_owned()
}

fn get(port: u16, path: &str) -> Probe {
    Probe::Http { port, path: path.to_owned(), headers: BTreeMap::new() }
}

#[tokio::test]
async fn http_sends_the_headers_of_the_check_instead_of_its_own() {
    let (listener, port) = listener().await;
    let headers = [("Host", "shop.example"), ("x-from", "warren")];
    let headers = headers.map(|(name, value)| (name.to_owned(), value.to_owned()));
    let probe = Probe::Http { port, path: "/".to_owned(), headers: headers.into() };
    let response = "HTTP/1.1 200 OK\r\ncontent-length: 0\r\n\r\n";
    let (outcome, request) =
        tokio::join!(run_probe(probe, LIMIT), respond_once(listener, response));
    assert_eq!(outcome, ProbeOutcome::Pass);
    let request = request.to_ascii_lowercase();
    assert_eq!(request.matches("host: ").count(), 1, "{request}");
    assert!(request.contains("host: shop.example\r\n") && request.contains("x-from: warren\r\n"));
}

#[tokio::test]
async fn http_passes_from_200_to_399_without_following() {
    for (status, pass) in [
        ("200 OK", true),
        ("204 No Content", true),
        ("302 Found\r\nlocation: http://127.0.0.1:1/", true),
        ("404 Not Found", false),
        ("503 Service Unavailable", false),
    ] {
        let (listener, port) = listener().await;
        let probe = get(port, "/health?deep=1");
        let response = format!("HTTP/1.1 {status}\r\ncontent-length: 0\r\n\r\n");
        let (outcome, request) =
            tokio::join!(run_probe(probe, LIMIT), respond_once(listener, &response));
        assert!(request.starts_with("GET /health?deep=1 HTTP/1.1\r\n"), "{request}");
        assert_eq!(outcome.passed(), pass, "{status}: {outcome:?}");
        if !pass {
            assert!(reason(outcome).contains(&status[..3]));
        }
    }
}

#[tokio::test]
async fn http_fails_on_garbage_and_on_timeout() {
    let (garbage, port) = listener().await;
    let probe = get(port, "/");
    let (outcome, _) =
        tokio::join!(run_probe(probe, LIMIT), respond_once(garbage, "hello\r\n\r\n"));
    assert!(!outcome.passed());

    let (silent, port) = listener().await;
    let probe = get(port, "/");
    let outcome = run_probe(probe, Duration::from_millis(50)).await;
    assert_eq!(reason(outcome), "no response within 50ms");
    drop(silent);

    let probe = get(1, "no path");
    assert!(reason(run_probe(probe, LIMIT).await).contains("not a valid path"));
}

#[tokio::test]
async fn tcp_passes_where_something_listens() {
    // The port stays bound throughout, so that no other test can listen on it.
    let socket = TcpSocket::new_v4().unwrap();
    socket.bind((Ipv4Addr::LOCALHOST, 0).into()).unwrap();
    let port = socket.local_addr().unwrap().port();
    assert!(reason(run_probe(Probe::Tcp { port }, LIMIT).await).contains("nothing listens"));

    let _listener = socket.listen(1).unwrap();
    assert_eq!(run_probe(Probe::Tcp { port }, LIMIT).await, ProbeOutcome::Pass);
}

#[tokio::test]
async fn exec_failure_reports_the_exit_code_and_output() {
    let command = |words: &[&str]| Probe::Exec {
        command: words.iter().map(|word| (*word).to_owned()).collect(),
    };
    assert_eq!(run_probe(command(&["exit", "0"]), LIMIT).await, ProbeOutcome::Pass);
    let said = reason(run_probe(command(&["exit", "1"]), LIMIT).await);
    assert_eq!(said, "the command exited with 1: not well");
    let said = reason(run_probe(command(&["exit", "100"]), LIMIT).await);
    assert!(said.len() <= REASON_BYTES_MAX, "{}", said.len());
    let hung = run_probe(command(&["hang"]), Duration::from_millis(20)).await;
    assert_eq!(reason(hung), "no response within 20ms");
}

#[tokio::test]
async fn grpc_passes_where_the_service_serves() {
    let (listener, port) = listener().await;
    let (reporter, service) = tonic_health::server::health_reporter();
    reporter.set_service_status("web", tonic_health::ServingStatus::Serving).await;
    reporter.set_service_status("db", tonic_health::ServingStatus::NotServing).await;
    let incoming = tokio_stream::wrappers::TcpListenerStream::new(listener);
    let server = tonic::transport::Server::builder().add_service(service);
    let serve = server.serve_with_incoming(incoming);
    let probes = async {
        let probe = |service: &str| Probe::Grpc { port, service: service.into() };
        assert_eq!(run_probe(probe("web"), LIMIT).await, ProbeOutcome::Pass);
        assert_eq!(run_probe(probe(""), LIMIT).await, ProbeOutcome::Pass);
        assert!(reason(run_probe(probe("db"), LIMIT).await).contains("NOT_SERVING"));
        assert!(reason(run_probe(probe("absent"), LIMIT).await).contains("NotFound"));
    };
    tokio::select! {
        served = serve => panic!("the server ended: {served:?}"),
        () = probes => {}
    }
}
