//! Engines that are missing, come back, are too old, or hang.

use super::with_engine;
use crate::support::scope;
use std::path::Path;
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt, copy_bidirectional};
use tokio::net::{UnixListener, UnixStream};
use tokio::sync::watch;
use tokio::task::JoinSet;
use warren_core::spec::PullPolicy;
use warren_drivers::runtime::contract::{Bench, Fixture};
use warren_drivers::runtime::docker::DockerOptions;
use warren_drivers::runtime::{
    ContainerKey, ContainerState, ExecSpec, LogOptions, Options, PullProgress, RuntimeError, open,
};

fn options(socket: &Path) -> DockerOptions {
    DockerOptions {
        endpoint: format!("unix://{}", socket.display()),
        ..DockerOptions::new(scope())
    }
}

#[tokio::test]
async fn an_absent_engine_is_unavailable() {
    let dir = tempfile::tempdir().unwrap();
    let socket = dir.path().join("docker.sock");
    for absent in [
        Options::Docker(options(&socket)),
        // A port that nothing listens on.
        Options::Docker(DockerOptions { endpoint: "tcp://127.0.0.1:1".into(), ..options(&socket) }),
    ] {
        match open(absent).await.err() {
            Some(error @ RuntimeError::Unavailable { .. }) => {
                assert!(error.to_string().contains("check that Docker runs"), "{error}");
            }
            other => panic!("{other:?}"),
        }
    }
}

/// Binds and listens synchronously, since the socket file existing doesn't mean that it accepts
/// connections yet.
fn bound(socket: &Path) -> UnixListener {
    UnixListener::bind(socket).unwrap()
}

/// Responds to every request with this API version.
async fn engine_of(listener: UnixListener, api: &str) {
    loop {
        let (mut stream, _) = listener.accept().await.unwrap();
        let mut request = [0; 4096];
        assert!(stream.read(&mut request).await.unwrap() > 0);
        let body = format!("{{\"ApiVersion\": \"{api}\", \"Version\": \"1\"}}");
        let head = "HTTP/1.1 200 OK\r\ncontent-type: application/json\r\nconnection: close";
        let response = format!("{head}\r\ncontent-length: {}\r\n\r\n{body}", body.len());
        stream.write_all(response.as_bytes()).await.unwrap();
    }
}

#[tokio::test]
async fn an_engine_must_speak_api_1_41() {
    for (api, wanted) in [("1.40", false), ("1.24", false), ("1.41", true), ("1.60", true)] {
        let dir = tempfile::tempdir().unwrap();
        let socket = dir.path().join("docker.sock");
        let mut engine = JoinSet::new();
        engine.spawn(engine_of(bound(&socket), api));
        match open(Options::Docker(options(&socket))).await.err() {
            None => assert!(wanted, "{api}"),
            Some(RuntimeError::Refused { why, .. }) => {
                assert!(!wanted && why.contains(api) && why.contains("upgrade"), "{api}: {why}");
            }
            Some(error) => panic!("{api}: {error}"),
        }
    }
}

/// Proxies everything to this machine's engine.
async fn relay(listener: UnixListener) {
    let mut connections = JoinSet::new();
    loop {
        let (mut inner, _) = listener.accept().await.unwrap();
        connections.spawn(async move {
            let mut outer = UnixStream::connect("/var/run/docker.sock").await.unwrap();
            // Either side may hang up.
            let _ = copy_bidirectional(&mut inner, &mut outer).await;
        });
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_engine_that_went_away_is_found_again() {
    with_engine("an_engine_that_went_away_is_found_again", async |engine| {
        let dir = tempfile::tempdir().unwrap();
        let socket = dir.path().join("docker.sock");
        let mut relays = JoinSet::new();
        relays.spawn(relay(bound(&socket)));
        let options = DockerOptions { scope: engine.scope.clone(), ..options(&socket) };
        let runtime = open(Options::Docker(options)).await.unwrap();
        let bench = Bench::new(engine).await.unwrap();
        let id = bench.run(&bench.spec(1, &["sleep"])).await.unwrap();
        assert_eq!(runtime.list().await.unwrap().len(), 1);

        relays.shutdown().await;
        for _ in 0..3 {
            let gone = runtime.list().await;
            assert!(matches!(gone, Err(RuntimeError::Unavailable { .. })), "{gone:?}");
        }
        std::fs::remove_file(&socket).unwrap();
        let gone = runtime.inspect(&id).await;
        assert!(matches!(gone, Err(RuntimeError::Unavailable { .. })), "{gone:?}");

        relays.spawn(relay(bound(&socket)));
        let back = runtime.inspect(&id).await.unwrap();
        assert!(matches!(back.state, ContainerState::Running(_)), "{back:?}");
    })
    .await;
}

/// Proxies connections until `hung` is set, then accepts them without ever responding.
async fn relay_until(listener: UnixListener, hung: watch::Receiver<bool>) {
    let mut connections = JoinSet::new();
    loop {
        let (mut inner, _) = listener.accept().await.unwrap();
        let is_hung = *hung.borrow();
        connections.spawn(async move {
            if is_hung {
                std::future::pending::<()>().await;
            }
            let mut outer = UnixStream::connect("/var/run/docker.sock").await.unwrap();
            let _ = copy_bidirectional(&mut inner, &mut outer).await;
        });
    }
}

#[tokio::test]
async fn every_call_times_out_on_a_hung_engine() {
    with_engine("every_call_times_out_on_a_hung_engine", async |engine| {
        let dir = tempfile::tempdir().unwrap();
        let socket = dir.path().join("docker.sock");
        let mut relays = JoinSet::new();
        let (hang, hung) = watch::channel(false);
        relays.spawn(relay_until(bound(&socket), hung));
        let options = DockerOptions { scope: engine.scope.clone(), ..options(&socket) };
        let runtime = open(Options::Docker(options.clone())).await.unwrap();
        let bench = Bench::new(engine).await.unwrap();
        let (id, image, name) = (ContainerKey("x".into()), &bench.image, engine.image());
        let (progress, _) = watch::channel(PullProgress::default());
        let exec = ExecSpec { command: vec!["x".into()], ..ExecSpec::default() };

        hang.send_replace(true);
        // From here on, the clock auto-advances to the next timeout whenever the runtime is idle.
        tokio::time::pause();
        let begin = tokio::time::Instant::now();
        let errors = [
            open(Options::Docker(options)).await.err(),
            runtime.info().await.err(),
            runtime.prepare_network(&engine.network).await.err(),
            runtime.resolve(&name, PullPolicy::Missing).await.err(),
            runtime.resolve(&name, PullPolicy::Always).await.err(),
            runtime.pull(image, &name, &progress).await.err(),
            runtime.create(&bench.spec(1, &[])).await.err(),
            runtime.start(&id).await.err(),
            runtime.stop(&id, None, Duration::from_secs(10)).await.err(),
            runtime.kill(&id).await.err(),
            runtime.remove(&id).await.err(),
            runtime.list().await.err(),
            runtime.inspect(&id).await.err(),
            runtime.logs(&id, LogOptions::default()).await.err(),
            runtime.exec(&id, exec).await.err(),
            runtime.stats(&id).await.err(),
            runtime.processes(&id).await.err(),
            runtime.pin(image, &name).await.err(),
            runtime.cleanup(&[]).await.err(),
        ];
        for (call, error) in errors.iter().enumerate() {
            assert!(matches!(error, Some(RuntimeError::Timeout { .. })), "call {call}: {error:?}");
        }
        assert!(begin.elapsed() < Duration::from_secs(60) * 19, "{:?}", begin.elapsed());
        tokio::time::resume();
    })
    .await;
}
