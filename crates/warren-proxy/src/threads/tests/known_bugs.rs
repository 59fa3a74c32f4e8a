//! Regression tests for bugs reported against other proxies. The comment above each test cites the
//! reports.

use super::*;

// haproxy#146, haproxy#1932
#[tokio::test]
async fn head_response_has_no_body() {
    let engine = Engine::start("http", &patient_limits());
    let at = task(|mut stream| async move {
        read_until(&mut stream, "\r\n\r\n").await;
        let response = b"HTTP/1.1 200 OK\r\ntransfer-encoding: chunked\r\n\r\n";
        stream.write_all(response).await.unwrap();
    });
    engine.route_to(&[(1, at.await)], &[]);
    let mut client = engine.connect().await;
    client.write_all(b"HEAD / HTTP/1.1\r\nhost: shop\r\n\r\n").await.unwrap();
    read_until(&mut client, "\r\n\r\n").await;
    // A body would now be mistaken for the next response.
    engine.route_to(&[(2, task(|stream| reply(stream, "hello")).await)], &[]);
    client.write_all(GET_KEEP_ALIVE).await.unwrap();
    let next = read_until(&mut client, "hello").await;
    assert!(next.starts_with("HTTP/1.1 200"), "{next}");
}

// envoy#16071
#[tokio::test]
async fn bodyless_status_gets_no_framing_headers() {
    for status in ["204 No Content", "304 Not Modified"] {
        let engine = Engine::start("http", &patient_limits());
        let response = format!("HTTP/1.1 {status}\r\netag: 1\r\n\r\n");
        let at = task(move |mut stream| {
            let response = response.clone();
            async move {
                read_until(&mut stream, "\r\n\r\n").await;
                stream.write_all(response.as_bytes()).await.unwrap();
            }
        });
        engine.route_to(&[(1, at.await)], &[]);
        let received = engine.ask(GET).await;
        assert!(received.starts_with(&format!("HTTP/1.1 {status}\r\n")), "{received}");
        let has_length =
            received.contains("content-length") || received.contains("transfer-encoding");
        assert!(received.contains("etag: 1\r\n") && !has_length, "{received}");
    }
}

// caddy#5616
#[tokio::test]
async fn early_hints_do_not_break_the_response() {
    let engine = Engine::start("http", &patient_limits());
    let at = task(|mut stream| async move {
        read_until(&mut stream, "\r\n\r\n").await;
        let hints = "HTTP/1.1 103 Early Hints\r\nlink: </a.css>; rel=preload\r\n\r\n".repeat(10);
        let response = hints + "HTTP/1.1 200 OK\r\ncontent-length: 2\r\n\r\nok";
        stream.write_all(response.as_bytes()).await.unwrap();
    });
    engine.route_to(&[(1, at.await)], &[]);
    let received = engine.ask(GET).await;
    assert!(received.starts_with("HTTP/1.1 200") && received.ends_with("\r\n\r\nok"), "{received}");
}

// envoy#38697, caddy#782
#[tokio::test]
async fn early_response_arrives_when_the_task_ignores_the_upload() {
    const LENGTH: usize = 8_000_000;
    for keeps_connection in [false, true] {
        let engine = Engine::start("http", &patient_limits());
        let at = task(move |mut stream| async move {
            read_until(&mut stream, "\r\n\r\n").await;
            let response = b"HTTP/1.1 401 Unauthorized\r\ncontent-length: 2\r\n\r\nno";
            stream.write_all(response).await.unwrap();
            if keeps_connection {
                std::future::pending().await
            }
        });
        engine.route_to(&[(1, at.await)], &[]);
        let head = format!("POST / HTTP/1.1\r\nhost: shop\r\ncontent-length: {LENGTH}\r\n\r\n");
        let received = soon(engine.ask(head + &"x".repeat(LENGTH))).await;
        let is_right = received.starts_with("HTTP/1.1 401") && received.ends_with("\r\n\r\nno");
        assert!(is_right, "the task keeps the connection: {keeps_connection}: {received}");
    }
}

// traefik#13568
#[tokio::test]
async fn client_detects_a_truncated_response() {
    let engine = Engine::start("http", &patient_limits());
    let at = task(|mut stream| async move {
        read_until(&mut stream, "\r\n\r\n").await;
        let half = b"HTTP/1.1 200 OK\r\ntransfer-encoding: chunked\r\n\r\n4\r\nhalf\r\n";
        stream.write_all(half).await.unwrap();
    });
    engine.route_to(&[(1, at.await)], &[]);
    let received = engine.ask(GET).await;
    assert!(
        received.ends_with("\r\n\r\n4\r\nhalf\r\n"),
        "expected no terminating chunk: {received}"
    );
    assert_eq!(engine.counts(1).await.of(RequestOutcome::Reset), 1);
}

#[tokio::test]
async fn an_ntlm_login_stays_with_its_client() {
    // Like IIS, the task remembers who has logged in on a connection.
    let server = async |mut stream: TcpStream| {
        let mut user = "nobody";
        while let head = read_until(&mut stream, "\r\n\r\n").await
            && !head.is_empty()
        {
            if head.contains("authorization: NTLM") {
                user = "alice.";
            }
            let response = format!("HTTP/1.1 200 OK\r\ncontent-length: 7\r\n\r\n{user}!");
            stream.write_all(response.as_bytes()).await.unwrap();
        }
    };
    let engine = Engine::start("http", &patient_limits());
    engine.route_to(&[(1, task(server).await), (2, task(server).await)], &[]);
    let mut alice = engine.connect().await;
    alice
        .write_all(b"GET / HTTP/1.1\r\nhost: shop\r\nauthorization: NTLM abc\r\n\r\n")
        .await
        .unwrap();
    for _ in 0..10 {
        assert!(read_until(&mut alice, "!").await.ends_with("alice.!"));
        assert!(engine.ask(GET).await.ends_with("nobody!"));
        alice.write_all(GET_KEEP_ALIVE).await.unwrap();
    }
}

/// A task that sends `response` as soon as it has the head of a request.
async fn responding(response: String) -> Engine {
    let engine = Engine::start("http", &patient_limits());
    let server = move |mut stream: TcpStream| {
        let response = response.clone();
        async move {
            read_until(&mut stream, "\r\n\r\n").await;
            stream.write_all(response.as_bytes()).await.unwrap();
            rest(&mut stream).await;
        }
    };
    engine.route_to(&[(1, task(server).await)], &[]);
    engine
}

#[tokio::test]
async fn a_task_can_refuse_an_upload_before_it_starts() {
    let engine = responding("HTTP/1.1 413 Too Large\r\ncontent-length: 0\r\n\r\n".into()).await;
    // After a second without a response, Warren would send `100 Continue` itself.
    engine.freeze_clock().await;
    let mut client = engine.connect().await;
    let head =
        "PUT / HTTP/1.1\r\nhost: shop\r\nexpect: 100-continue\r\ncontent-length: 9999\r\n\r\n";
    client.write_all(head.as_bytes()).await.unwrap();
    let response = read_until(&mut client, "\r\n\r\n").await;
    assert!(response.starts_with("HTTP/1.1 413"), "{response}");
}

#[tokio::test]
async fn unusual_response_heads_pass_or_get_the_true_reason() {
    for (headers, expected) in [
        ("set-cookie: a=b\r\n".repeat(300), "HTTP/1.1 200"),
        ("x-folded: a\r\n b\r\n".to_owned(), "x-folded: a b\r\n"),
        ("a: b\r\n".repeat(2000), "x-warren-reason: bad-response"),
    ] {
        let engine =
            responding(format!("HTTP/1.1 200 OK\r\n{headers}content-length: 0\r\n\r\n")).await;
        let response = engine.ask(GET).await;
        assert!(response.contains(expected), "{response}");
    }
}

#[tokio::test]
async fn a_url_that_hyper_rejects_is_explained() {
    let engine = responding("HTTP/1.1 400 Own\r\ncontent-length: 3\r\n\r\nown".into()).await;
    let mut client = engine.connect().await;
    client.write_all(GET_KEEP_ALIVE).await.unwrap();
    assert!(read_until(&mut client, "\r\n\r\nown").await.starts_with("HTTP/1.1 400 Own"));
    client.write_all(GET.replacen('/', "/q?query=up{job=\"x\"}", 1).as_bytes()).await.unwrap();
    let response = rest(&mut client).await;
    assert!(
        response.starts_with("HTTP/1.1 400") && response.contains("percent-encode"),
        "{response}"
    );
}

#[tokio::test]
async fn a_long_poll_moves_to_another_task_when_its_own_stops() {
    let engine = Engine::start("http", &patient_limits());
    let old = TcpListener::bind("127.0.0.1:0").await.unwrap();
    engine.route_to(&[(1, old.local_addr().unwrap())], &[]);
    let mut client = engine.connect().await;
    client.write_all(GET.as_bytes()).await.unwrap();
    let (mut polled, _) = soon(old.accept()).await.unwrap();
    read_until(&mut polled, "\r\n\r\n").await;
    engine.route_to(&[(2, task(|stream| reply(stream, "new")).await)], &[]);
    engine.threads.sync().await;
    drop((old, polled));
    assert!(rest(&mut client).await.ends_with("new"));
}
