//! HTTP on a plain TCP port is counted, and passes unchanged.

use super::*;
use RequestOutcome::{ClientError, Connected, Ok, Reset, ServerError};

/// Sends `request` through a plain port to a task that sends `response` and closes. Returns what
/// was counted.
async fn outcomes(request: &'static str, response: &'static str) -> Vec<RequestOutcome> {
    let engine = Engine::start("tcp", &patient_limits());
    let at = task(move |mut stream| async move {
        assert_eq!(read_until(&mut stream, request).await, request);
        stream.write_all(response.as_bytes()).await.unwrap();
    });
    engine.route_to(&[(1, at.await)], &[]);

    assert_eq!(engine.ask(request).await, response);
    engine.has_connections(0).await;

    let counts = engine.counts(1).await;
    let mut outcomes = Vec::new();
    for outcome in [Ok, ClientError, ServerError, Reset, Connected] {
        outcomes.extend((0..counts.of(outcome)).map(|_| outcome));
    }
    assert!(counts.of(Connected) == 0 || counts.latency.total() == 0);
    outcomes
}

#[tokio::test]
async fn each_request_of_a_connection_counts() {
    let requests = "HEAD / HTTP/1.1\r\n\r\nPUT /a HTTP/1.1\r\ncontent-length: 1\r\n\r\nxGET /b HTTP/1.1\r\n\r\n";
    let responses = "HTTP/1.1 200 OK\r\ncontent-length: 9\r\n\r\n\
                     HTTP/1.1 100 Continue\r\n\r\n\
                     HTTP/1.1 500 No\r\ntransfer-encoding: chunked\r\n\r\n1\r\nx\r\n0\r\n\r\n\
                     HTTP/1.0 404 No\r\n\r\nuntil the end";
    assert_eq!(outcomes(requests, responses).await, [Ok, ClientError, ServerError]);
}

#[tokio::test]
async fn response_that_is_cut_short_fails() {
    for response in ["", "HTTP/1.1 200 OK\r\ncontent-length: 9\r\n\r\nx"] {
        assert_eq!(outcomes("GET / HTTP/1.1\r\n\r\n", response).await, [Reset]);
    }
}

#[tokio::test]
async fn closing_an_idle_connection_is_no_failure() {
    let requests = "GET / HTTP/1.1\r\n\r\nGET /late HTTP/1.1\r\n\r\n";
    assert_eq!(outcomes(requests, "HTTP/1.1 204 OK\r\n\r\n").await, [Ok]);
}

#[tokio::test]
async fn other_protocols_are_not_read() {
    assert_eq!(outcomes("GET /key\r\n", "HTTP/1.1 500 No\r\n\r\n").await, [Connected]);
    assert_eq!(outcomes("", "220 mail\r\n").await, [Connected]);

    let upgrade = "HTTP/1.1 101 Switching\r\n\r\nHTTP/1.1 500 No\r\n\r\n";
    assert_eq!(outcomes("GET / HTTP/1.1\r\n\r\n", upgrade).await, [Ok]);
}

#[tokio::test]
async fn request_counts_while_it_hangs() {
    let engine =
        Engine::start("tcp", &Limits { stall: Duration::from_millis(30), ..patient_limits() });
    let at = task(|mut stream| async move {
        read_until(&mut stream, "\r\n\r\n").await;
        stream.write_all(b"HTTP/1.1 204 OK\r\n\r\n").await.unwrap();
        rest(&mut stream).await;
    });
    engine.route_to(&[(1, at.await)], &[]);

    let mut client = engine.connect().await;
    client.write_all(b"GET / HTTP/1.1\r\n\r\nGET /hang HTTP/1.1\r\n\r\n").await.unwrap();
    soon(async {
        while engine.counts(1).await.hanging == 0 {
            tokio::task::yield_now().await;
        }
    })
    .await;
}
