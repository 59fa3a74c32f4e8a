//! How failures are reported to clients and counted.

use super::*;
use tokio::sync::Notify;

/// Reads a request, and replies with nothing or with something that isn't valid HTTP.
async fn misbehave(mut stream: TcpStream, response: Option<String>) {
    read_until(&mut stream, "\r\n\r\n").await;
    if let Some(response) = response {
        let _ = stream.write_all(response.as_bytes()).await;
        // Until Warren hangs up.
        rest(&mut stream).await;
    }
}

#[tokio::test]
async fn upstream_failures_set_the_status_reason_and_outcome() {
    let huge = format!("HTTP/1.1 200 OK\r\nx: {}", "x".repeat(70_000));
    for (response, status, reason, outcome) in [
        (None, "502 Bad Gateway", "reset", RequestOutcome::Reset),
        (Some(String::new()), "504 Gateway Timeout", "timeout", RequestOutcome::Timeout),
        (
            Some("SSH-2.0-OpenSSH_9.2\r\n".to_owned()),
            "502 Bad Gateway",
            "bad-response",
            RequestOutcome::Reset,
        ),
        (Some(huge), "502 Bad Gateway", "bad-response", RequestOutcome::Reset),
    ] {
        let response_timeout = if reason == "timeout" { SHORT } else { NEVER };
        let limits = Limits { response: response_timeout, ..patient_limits() };
        let engine = Engine::start("http", &limits);
        engine.route_to(&[(1, task(move |stream| misbehave(stream, response.clone())).await)], &[]);
        let received = engine.ask(GET).await;
        assert!(received.starts_with(&format!("HTTP/1.1 {status}\r\n")), "{received}");
        assert!(received.contains(&format!("x-warren-reason: {reason}\r\n")), "{received}");
        assert!(received.contains("x-request-id: "), "{received}");
        assert_eq!(engine.counts(1).await.of(outcome), 1, "{received}");
    }
}

#[tokio::test]
async fn no_ready_task_returns_503_with_retry_after() {
    let engine = Engine::start("http", &Limits { ready_task: SHORT, ..patient_limits() });
    let received = engine.ask(GET).await;
    assert!(
        received.starts_with("HTTP/1.1 503") && received.contains("retry-after: 1\r\n"),
        "{received}"
    );
    assert!(received.contains("x-warren-reason: no-ready-task\r\n"), "{received}");
    engine.route_to(&[(1, refusing())], &[]);
    let received = engine.ask(GET).await;
    assert!(
        received.starts_with("HTTP/1.1 502") && received.contains("reason: connect\r\n"),
        "{received}"
    );
}

#[tokio::test]
async fn refusals_are_counted_by_reason() {
    for settings in ["http", "tcp"] {
        let engine = Engine::start(settings, &Limits { ready_task: SHORT, ..patient_limits() });
        engine.ask(GET).await;
        engine.route_to(&[(1, refusing())], &[]);
        engine.ask(GET).await;
        assert_eq!(engine.refused().await, [("no-ready-task", 1)], "{settings}");
        assert_eq!(engine.counts(1).await.of(RequestOutcome::Connect), 1, "{settings}");
    }
    let engine = Engine::start("http", &Limits { connections: 0, ..patient_limits() });
    rest(&mut engine.connect().await).await;
    assert_eq!(engine.refused().await, [("overload", 1)]);
}

#[tokio::test]
async fn ambiguous_requests_are_refused() {
    let engine = Engine::start("http", &patient_limits());
    engine.route_to(&[(1, task(|stream| reply(stream, "fooled")).await)], &[]);
    let post = "POST / HTTP/1.1\r\nconnection: close\r\n";
    for head in [
        "host: a\r\ncontent-length: 1\r\ncontent-length: 2",
        "host: a\r\ncontent-length: +1",
        // haproxy#2237
        "host: a\r\ncontent-length:",
        "host: a\r\nx: 1\ry: 2",
        "host: a\r\ntransfer-encoding: gzip, chunked",
        "host: a\r\ntransfer-encoding: chunked, gzip",
        "host: a\r\nx: 1\r\n folded",
        "host: a\r\nx : 1",
        "host: a\r\nhost: b",
        "x: 1",
    ] {
        let received = engine.ask(format!("{post}{head}\r\n\r\n0\r\n\r\n")).await;
        assert!(received.starts_with("HTTP/1.1 400"), "{head}: {received}");
    }
}

#[tokio::test]
async fn oversized_body_returns_413_naming_the_setting() {
    let engine = Engine::start("http,max-body=10", &patient_limits());
    let at = task(|mut stream| async move {
        read_until(&mut stream, "0123456789").await;
        let _ = stream.write_all(b"HTTP/1.1 200 OK\r\ncontent-length: 0\r\n\r\n").await;
        rest(&mut stream).await;
    });
    engine.route_to(&[(1, at.await)], &[]);
    let post = |rest| format!("POST / HTTP/1.1\r\nhost: a\r\nconnection: close\r\n{rest}");
    let received = engine.ask(post("content-length: 10\r\n\r\n0123456789")).await;
    assert!(received.starts_with("HTTP/1.1 200"), "{received}");
    for rest in [
        "content-length: 11\r\n\r\n01234567890",
        "transfer-encoding: chunked\r\n\r\nb\r\n01234567890\r\n0\r\n\r\n",
    ] {
        let received = engine.ask(post(rest)).await;
        assert!(
            received.starts_with("HTTP/1.1 413") && received.contains("max_body"),
            "{received}"
        );
    }
    assert_eq!(engine.counts(1).await.errors(), 0, "the task is not to blame");
}

#[tokio::test]
async fn a_request_with_too_many_headers_is_refused() {
    let engine = Engine::start("http", &patient_limits());
    engine.route_to(&[(1, task(|stream| reply(stream, "hello")).await)], &[]);
    let with = |headers: &str| GET.replace("\r\n\r\n", &format!("\r\n{headers}\r\n"));
    // The request has two headers of its own.
    for (headers, status) in [
        ("x: 1\r\n".repeat(98), "200"),
        ("x: 1\r\n".repeat(99), "431"),
        (format!("x: {}\r\n", "1".repeat(60_000)), "200"),
        (format!("x: {}\r\n", "1".repeat(70_000)), "431"),
    ] {
        let received = engine.ask(with(&headers)).await;
        assert!(
            received.starts_with(&format!("HTTP/1.1 {status}")),
            "{}: {received}",
            headers.len()
        );
    }
}

#[tokio::test]
async fn stalled_upload_returns_408() {
    let engine = Engine::start("http", &Limits { response: SHORT, ..patient_limits() });
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    engine.route_to(&[(1, listener.local_addr().unwrap())], &[]);

    // Until the task has the first half, a timeout would be its fault.
    engine.freeze_clock().await;
    let post = GET.replace("GET", "POST").replace("\r\n\r\n", "\r\ncontent-length: 9\r\n\r\nhalf");
    let mut client = engine.connect().await;
    client.write_all(post.as_bytes()).await.unwrap();
    let (mut upstream, _) = soon(listener.accept()).await.unwrap();
    read_until(&mut upstream, "half").await;
    engine.resume_clock().await;

    let received = rest(&mut client).await;
    assert!(
        received.starts_with("HTTP/1.1 408") && received.contains("reason: timeout\r\n"),
        "{received}"
    );
    assert_eq!(engine.counts(1).await.errors(), 0, "the task is not to blame");
}

#[tokio::test]
async fn head_timeout_does_not_apply_to_idle_connections() {
    let engine = Engine::start("http", &Limits { request_head: SHORT, ..patient_limits() });
    engine.route_to(&[(1, task(|stream| reply(stream, "hello")).await)], &[]);

    // The first request on a connection has to beat the timeout too.
    engine.freeze_clock().await;
    let mut idle = engine.connect().await;
    idle.write_all(GET_KEEP_ALIVE).await.unwrap();
    read_until(&mut idle, "hello").await;
    engine.resume_clock().await;

    // These take long enough that the idle client would time out if it were treated as slow.
    for _ in 0..2 {
        assert_eq!(engine.ask("GET / HT").await, "");
    }
    idle.write_all(GET_KEEP_ALIVE).await.unwrap();
    assert!(read_until(&mut idle, "hello").await.starts_with("HTTP/1.1 200"));
}

#[tokio::test]
async fn idle_connections_time_out() {
    let engine = Engine::start("http", &Limits { idle: SHORT, ..patient_limits() });
    engine.route_to(&[(1, task(|stream| reply(stream, "hello")).await)], &[]);
    let mut idle = engine.connect().await;
    idle.write_all(GET_KEEP_ALIVE).await.unwrap();
    read_until(&mut idle, "hello").await;
    assert_eq!(rest(&mut idle).await, "");
}

#[tokio::test]
async fn idle_clients_make_room_for_others() {
    let limits = Limits { connections: 1, last_request: SHORT, ..patient_limits() };
    let engine = Engine::start("http", &limits);
    engine.route_to(&[(1, task(|stream| reply(stream, "hello")).await)], &[]);
    let mut idle = engine.connect().await;
    idle.write_all(GET_KEEP_ALIVE).await.unwrap();
    read_until(&mut idle, "hello").await;
    let others = async { while !engine.ask(GET).await.ends_with("hello") {} };
    soon(others).await;
}

#[tokio::test]
async fn connection_limit_returns_503() {
    let engine = Engine::start("http", &Limits { connections: 0, ..patient_limits() });
    let received = rest(&mut engine.connect().await).await;
    assert!(received.starts_with("HTTP/1.1 503 Service Unavailable\r\n"), "{received}");
    assert!(received.contains("x-warren-reason: overload\r\n"), "{received}");
}

#[tokio::test]
async fn client_gets_the_response_while_still_uploading() {
    let engine = Engine::start("http", &Limits { ready_task: SHORT, ..patient_limits() });
    let head = "POST / HTTP/1.1\r\nhost: shop\r\ncontent-length: 8000000\r\n\r\n";
    let received = engine.ask(head.to_owned() + &"x".repeat(8_000_000)).await;
    assert!(received.starts_with("HTTP/1.1 503"), "{received}");
    assert!(received.contains("connection: close\r\n"), "{received}");
}

#[tokio::test]
async fn the_wait_of_a_client_that_gives_up_counts_as_latency() {
    let limits = Limits { long_wait: Duration::ZERO, ..patient_limits() };
    let engine = Engine::start("http", &limits);
    let seen = Arc::new(Notify::new());
    let sees = Arc::clone(&seen);
    let at = task(move |mut stream| {
        let sees = Arc::clone(&sees);
        async move {
            read_until(&mut stream, "\r\n\r\n").await;
            sees.notify_one();
            rest(&mut stream).await;
        }
    });
    engine.route_to(&[(1, at.await)], &[]);
    let mut client = engine.connect().await;
    client.write_all(GET_KEEP_ALIVE).await.unwrap();
    soon(seen.notified()).await;
    drop(client);
    engine.has_connections(0).await;
    let counts = engine.counts(1).await;
    assert_eq!((counts.of(RequestOutcome::Canceled), counts.latency.total()), (1, 1));
}

/// An engine whose second revision gets all requests, and sends only `start` of each response.
async fn stalling(start: &'static str) -> Engine {
    let limits = Limits { long_wait: Duration::ZERO, stall: Duration::ZERO, ..patient_limits() };
    let engine = Engine::start("http", &limits);
    let stable = task(|stream| reply(stream, "hello")).await;
    engine.route_to(&[(1, stable)], &[]);
    assert!(engine.ask(GET).await.ends_with("hello"));
    let silent = task(move |mut stream| async move {
        read_until(&mut stream, "\r\n\r\n").await;
        stream.write_all(start.as_bytes()).await.unwrap();
        rest(&mut stream).await;
    });
    engine.route_to(&[(1, stable), (2, silent.await)], &[(1, 0), (2, 1000)]);
    engine
}

#[tokio::test]
async fn a_stalled_response_hangs_and_is_a_timeout_once_the_client_gives_up() {
    for start in [
        "",
        "HTTP/1.1 200 OK\r\ncontent-length: 10\r\n\r\n",
        "HTTP/1.1 200 OK\r\ncontent-length: 10\r\n\r\nhalf",
        "HTTP/1.1 200 OK\r\ntransfer-encoding: chunked\r\n\r\n",
    ] {
        let engine = stalling(start).await;
        let mut client = engine.connect().await;
        client.write_all(GET_KEEP_ALIVE).await.unwrap();
        // On a busy machine, the request may also hang for a moment before the response starts.
        if !start.is_empty() {
            read_until(&mut client, if start.ends_with("half") { "half" } else { "\r\n\r\n" })
                .await;
        }
        let hangs = async {
            while engine.counts(2).await.hanging == 0 {
                tokio::task::yield_now().await;
            }
        };
        soon(hangs).await;
        drop(client);
        engine.has_connections(0).await;
        let counts = engine.counts(2).await;
        assert_eq!((counts.hanging, counts.of(RequestOutcome::Timeout)), (0, 1), "{start:?}");
    }
}

#[tokio::test]
async fn a_silent_stream_has_not_stalled() {
    for start in [
        "HTTP/1.1 200 OK\r\ncontent-type: text/event-stream\r\ntransfer-encoding: chunked\r\n\r\n",
        "HTTP/1.1 200 OK\r\ntransfer-encoding: chunked\r\n\r\n2\r\n{}\r\n",
    ] {
        let engine = stalling(start).await;
        let mut client = engine.connect().await;
        client.write_all(GET_KEEP_ALIVE).await.unwrap();
        read_until(&mut client, if start.contains("{}") { "{}" } else { "\r\n\r\n" }).await;
        // Long enough to be unusual for the stable revision.
        let usual = engine.counts(1).await.latency.quantile(0.99).unwrap();
        tokio::time::sleep(usual * 8).await;
        drop(client);
        engine.has_connections(0).await;
        let counts = engine.counts(2).await;
        assert_eq!((counts.hanging, counts.of(RequestOutcome::Ok)), (0, 1), "{start:?}");
    }
}
