//! Requests that reach a task.

use super::*;
use std::sync::Mutex;
use tokio::net::TcpSocket;

#[tokio::test]
async fn canary_gets_its_exact_weight_over_pooled_connections() {
    let engine = Engine::start("http", &patient_limits());
    let connections = Arc::new(AtomicUsize::new(0));
    let named = |name| {
        let connections = Arc::clone(&connections);
        task(move |stream| {
            connections.fetch_add(1, Ordering::Relaxed);
            reply(stream, name)
        })
    };
    let (old, new) = (named("old").await, named("new").await);
    engine.route_to(&[(1, old), (2, new)], &[(1, 900), (2, 100)]);
    let mut client = engine.connect().await;
    let mut canary = 0;
    for _ in 0..100 {
        client.write_all(GET_KEEP_ALIVE).await.unwrap();
        read_until(&mut client, "\r\n\r\n").await;
        let mut name = [0; 3];
        soon(client.read_exact(&mut name)).await.unwrap();
        canary += u64::from(&name == b"new");
    }
    assert_eq!(canary, 10);
    assert_eq!(connections.load(Ordering::Relaxed), 2);
    assert_eq!(engine.counts(1).await.of(RequestOutcome::Ok), 90);
    assert_eq!(engine.counts(2).await.latency.total(), 10);
}

/// Responds to one request after reading its body, and records everything it reads.
async fn remember(mut stream: TcpStream, read: Arc<Mutex<String>>) {
    let request = read_until(&mut stream, "end\r\n0\r\n\r\n").await;
    read.lock().unwrap().push_str(&request);
    stream.write_all(b"HTTP/1.1 200 OK\r\ncontent-length: 2\r\n\r\nok").await.unwrap();
    let more = read_until(&mut stream, "\r\n\r\n").await;
    read.lock().unwrap().push_str(&more);
}

#[tokio::test]
async fn smuggled_request_does_not_reach_the_task() {
    let engine = Engine::start("http", &patient_limits());
    let read = Arc::new(Mutex::new(String::new()));
    let remembered = Arc::clone(&read);
    let at = task(move |stream| remember(stream, Arc::clone(&remembered))).await;
    engine.route_to(&[(1, at)], &[]);
    let request = "POST /a HTTP/1.1\r\nhost: shop\r\nx-forwarded-for: 1.1.1.1\r\n\
        content-length: 4\r\ntransfer-encoding: chunked\r\n\r\n3\r\nend\r\n0\r\n\r\n\
        GET /hidden HTTP/1.1\r\nhost: shop\r\n\r\n";
    let response = engine.ask(request).await;
    assert!(response.starts_with("HTTP/1.1 200") && response.ends_with("ok"), "{response}");
    assert_eq!(response.matches("HTTP/1.1").count(), 1, "{response}");
    let read = read.lock().unwrap();
    for (text, is_read) in [
        ("transfer-encoding: chunked", true),
        ("content-length", false),
        ("/hidden", false),
        ("x-forwarded-for: 127.0.0.1\r\n", true),
        ("x-request-id: ", true),
    ] {
        assert_eq!(read.contains(text), is_read, "{text}: {read}");
    }
}

#[tokio::test]
async fn client_cannot_spoof_its_address_in_trailers() {
    let engine = Engine::start("http", &patient_limits());
    let at = task(|mut stream| async move {
        let request = read_until(&mut stream, "x-sum: 7\r\n\r\n").await;
        let (_, trailers) = request.split_once("\r\n0\r\n").unwrap();
        let head = format!("HTTP/1.1 200 OK\r\ncontent-length: {}\r\n\r\n", trailers.len());
        stream.write_all((head + trailers).as_bytes()).await.unwrap();
    });
    engine.route_to(&[(1, at.await)], &[]);
    let request = "POST / HTTP/1.1\r\nhost: shop\r\nconnection: close\r\n\
        transfer-encoding: chunked\r\ntrailer: x-forwarded-for, x-sum\r\n\r\n3\r\nend\r\n0\r\n\
        x-forwarded-for: 6.6.6.6\r\nx-sum: 7\r\n\r\n";
    let response = engine.ask(request).await;
    assert!(response.ends_with("\r\n\r\nx-sum: 7\r\n\r\n"), "{response}");
}

/// Starts a task that responds once it has received `body`.
async fn after_body() -> SocketAddr {
    let at = task(|mut stream| async move {
        read_until(&mut stream, "body").await;
        stream.write_all(b"HTTP/1.1 204 No Content\r\n\r\n").await.unwrap();
    });
    at.await
}

#[tokio::test]
async fn expect_100_continue_is_honored() {
    let engine = Engine::start("http", &patient_limits());
    engine.route_to(&[(1, after_body().await)], &[]);
    let mut client = engine.connect().await;
    let head = "POST / HTTP/1.1\r\nhost: shop\r\nexpect: 100-continue\r\ncontent-length: 4\r\n\r\n";
    client.write_all(head.as_bytes()).await.unwrap();
    assert_eq!(read_until(&mut client, "\r\n\r\n").await, "HTTP/1.1 100 Continue\r\n\r\n");
    client.write_all(b"body").await.unwrap();
    assert!(read_until(&mut client, "\r\n\r\n").await.starts_with("HTTP/1.1 204"));
}

#[tokio::test]
async fn latency_excludes_upload_time() {
    let engine = Engine::start("http", &patient_limits());
    engine.route_to(&[(1, after_body().await)], &[]);
    let mut client = engine.connect().await;
    let half = b"POST / HTTP/1.1\r\nhost: shop\r\ncontent-length: 4\r\n\r\nbo";
    client.write_all(half).await.unwrap();
    assert!(
        timeout(SHORT, client.read_u8()).await.is_err(),
        "no response before the body is complete"
    );
    let complete = std::time::Instant::now();
    client.write_all(b"dy").await.unwrap();
    assert!(read_until(&mut client, "\r\n\r\n").await.starts_with("HTTP/1.1 204"));
    // A bucket is 9% wide.
    let most = complete.elapsed().mul_f64(1.1);
    let latency = engine.counts(1).await.latency.quantile(1.0).unwrap();
    assert!(latency <= most, "{latency:?} instead of {most:?}");
}

#[tokio::test]
async fn a_request_waits_for_a_task_that_is_about_to_be_ready() {
    let engine = Engine::start("http", &patient_limits());
    let ready = async {
        while engine.threads.report().await.connections == 0 {
            tokio::task::yield_now().await;
        }
        engine.route_to(&[(1, task(|stream| reply(stream, "late")).await)], &[]);
    };
    let (response, ()) = tokio::join!(engine.ask(GET), soon(ready));
    assert!(response.ends_with("late"), "{response}");
}

#[tokio::test]
async fn connection_closes_when_its_port_is_unpublished() {
    let engine = Engine::start("http", &patient_limits());
    engine.route_to(&[(1, task(|stream| reply(stream, "hello")).await)], &[]);
    let mut client = engine.connect().await;
    client.write_all(GET_KEEP_ALIVE).await.unwrap();
    read_until(&mut client, "hello").await;
    engine.routing.store(Routes::default(), Routes::default());
    client.write_all(GET_KEEP_ALIVE).await.unwrap();
    let received = rest(&mut client).await;
    assert!(
        received.starts_with("HTTP/1.1 503") && received.contains("connection: close\r\n"),
        "{received}"
    );
    assert!(received.contains("reason: not-published\r\n"), "{received}");
}

// caddy#5454, caddy#7546
#[tokio::test]
async fn unsent_request_is_retried_on_another_task() {
    let engine = Engine::start("http", &patient_limits());
    let at = task(|mut stream| async move {
        read_until(&mut stream, "body").await;
        stream.write_all(b"HTTP/1.1 200 OK\r\ncontent-length: 0\r\n\r\n").await.unwrap();
    });
    engine.route_to(&[(1, refusing()), (2, at.await)], &[]);
    let post = GET.replace("GET", "POST").replace("\r\n\r\n", "\r\ncontent-length: 4\r\n\r\nbody");
    let meet = async {
        while engine.counts(1).await.of(RequestOutcome::Connect) == 0 {
            let response = engine.ask(&post).await;
            assert!(response.starts_with("HTTP/1.1 200"), "{response}");
        }
    };
    soon(meet).await;
}

#[tokio::test]
async fn connect_timeout_fails_over_to_another_task() {
    let engine = Engine::start("http", &Limits { connect: SHORT, ..patient_limits() });
    let socket = TcpSocket::new_v4().unwrap();
    socket.bind("127.0.0.1:0".parse().unwrap()).unwrap();
    let listener = socket.listen(1).unwrap();
    let silent = listener.local_addr().unwrap();
    // These two fill the backlog, so the kernel drops further SYNs.
    let _waiting = [(); 2].map(|()| std::net::TcpStream::connect(silent).unwrap());
    engine.route_to(&[(1, silent), (2, task(|stream| reply(stream, "alive")).await)], &[]);
    let meet = async {
        while engine.counts(1).await.of(RequestOutcome::Connect) == 0 {
            let response = engine.ask(GET).await;
            assert!(response.ends_with("alive"), "{response}");
        }
    };
    soon(meet).await;
}

#[tokio::test]
async fn request_to_the_only_task_survives_a_lost_syn() {
    for protocol in ["http", "tcp"] {
        let engine = Engine::start(protocol, &Limits { connect: SHORT, ..patient_limits() });
        let socket = TcpSocket::new_v4().unwrap();
        socket.bind("127.0.0.1:0".parse().unwrap()).unwrap();
        let listener = socket.listen(0).unwrap();
        let address = listener.local_addr().unwrap();
        engine.route_to(&[(1, address)], &[]);

        // The kernel drops SYNs until this connection has left the backlog.
        let _queued = TcpStream::connect(address).await.unwrap();
        let serve_later = async {
            tokio::time::sleep(SHORT * 5).await;
            listener.accept().await.unwrap();

            let (mut stream, _) = listener.accept().await.unwrap();
            read_until(&mut stream, "\r\n\r\n").await;
            stream.write_all(b"HTTP/1.1 200 OK\r\ncontent-length: 5\r\n\r\nalive").await.unwrap();
        };
        let ask = async {
            let response = engine.ask(GET).await;
            assert!(response.ends_with("alive"), "{protocol}: {response}");
        };
        tokio::join!(serve_later, ask);
    }
}

#[tokio::test]
async fn a_request_tries_three_tasks_at_most() {
    let engine = Engine::start("http", &patient_limits());
    engine.route_to(&[1, 2, 3, 4].map(|number| (number, refusing())), &[]);
    let response = engine.ask(GET).await;
    assert!(response.starts_with("HTTP/1.1 502"), "{response}");
    let mut tried = 0;
    for number in 1..=4 {
        tried += engine.counts(number).await.of(RequestOutcome::Connect);
    }
    assert_eq!(tried, 3);
}

#[tokio::test]
async fn expired_lease_sends_all_requests_to_the_stable_version() {
    let engine = Engine::start("http", &patient_limits());
    let old = task(|stream| reply(stream, "old")).await;
    let new = task(|stream| reply(stream, "new")).await;
    engine.route_to(&[(1, old), (2, new)], &[(1, 0), (2, 1000)]);
    for (lease, version) in [(Some(std::time::Instant::now()), "old"), (None, "new")] {
        engine.routing.set_valid_until(lease);
        let response = engine.ask(GET).await;
        assert!(response.ends_with(version), "{version}: {response}");
    }
}

#[tokio::test]
async fn only_get_requests_are_retried_once_sent() {
    let engine = Engine::start("http,retry=idempotent", &patient_limits());
    let broken = task(|mut stream| async move {
        read_until(&mut stream, "\r\n\r\n").await;
    });
    let alive = task(|stream| reply(stream, "alive"));
    engine.route_to(&[(1, broken.await), (2, alive.await)], &[]);
    let post = GET.replace("GET", "POST");
    let meet = async {
        while engine.counts(1).await.of(RequestOutcome::Reset) == 0 {
            let response = engine.ask(GET).await;
            assert!(response.ends_with("alive"), "{response}");
        }
        while engine.ask(&post).await.ends_with("alive") {}
    };
    soon(meet).await;
}

#[tokio::test]
async fn a_get_request_survives_a_connection_that_its_task_has_closed() {
    let engine = Engine::start("http", &patient_limits());
    // Responds to the first request on each connection, and closes it on the second.
    let at = task(|mut stream| async move {
        read_until(&mut stream, "\r\n\r\n").await;
        stream.write_all(b"HTTP/1.1 200 OK\r\ncontent-length: 4\r\n\r\nonce").await.unwrap();
        read_until(&mut stream, "\r\n\r\n").await;
    });
    engine.route_to(&[(1, at.await)], &[]);
    for _ in 0..2 {
        let response = engine.ask(GET).await;
        assert!(response.ends_with("once"), "{response}");
    }
    assert_eq!(engine.counts(1).await.of(RequestOutcome::Reset), 1, "the task may have crashed");
    let response = engine.ask(GET.replace("GET", "POST")).await;
    assert!(response.starts_with("HTTP/1.1 502"), "{response}");
}

#[tokio::test]
async fn a_task_that_speaks_http_1_0_gets_every_body() {
    let engine = Engine::start("http", &patient_limits());
    engine.route_to(&[(1, task(|stream| echo_body(stream, "HTTP/1.0")).await)], &[]);
    let chunks = "4\r\nbody\r\n0\r\n\r\n";
    let post = GET.replace("GET", "POST").replace("host", "transfer-encoding: chunked\r\nhost");
    for _ in 0..2 {
        let response = engine.ask(format!("{post}{chunks}")).await;
        assert!(response.ends_with(&format!("\r\n\r\n{chunks}")), "{response}");
    }
}

#[tokio::test]
async fn chunked_response_loses_its_content_length() {
    let engine = Engine::start("http", &patient_limits());
    let at = task(|mut stream| async move {
        read_until(&mut stream, "\r\n\r\n").await;
        let head = "HTTP/1.1 200 OK\r\ncontent-length: 7\r\ntransfer-encoding: chunked\r\n\r\n";
        stream.write_all(format!("{head}2\r\nok\r\n0\r\n\r\n").as_bytes()).await.unwrap();
    });
    engine.route_to(&[(1, at.await)], &[]);
    let response = engine.ask(GET).await;
    assert!(response.ends_with("\r\n\r\n2\r\nok\r\n0\r\n\r\n"), "{response}");
    assert!(!response.contains("content-length"), "{response}");
}

#[tokio::test]
async fn repeated_framing_header_is_sent_once() {
    for (name, value, body) in
        [("content-length", "2", "ok"), ("transfer-encoding", "chunked", "2\r\nok\r\n0\r\n\r\n")]
    {
        let engine = Engine::start("http", &patient_limits());
        let at = task(move |mut stream| async move {
            read_until(&mut stream, "\r\n\r\n").await;
            let response =
                format!("HTTP/1.1 200 OK\r\n{name}: {value}\r\n{name}: {value}\r\n\r\n{body}");
            stream.write_all(response.as_bytes()).await.unwrap();
        });
        engine.route_to(&[(1, at.await)], &[]);

        let response = engine.ask(GET).await;
        assert_eq!(response.matches(name).count(), 1, "{response}");
        assert!(
            response.contains(&format!("{name}: {value}\r\n")) && response.ends_with(body),
            "{response}"
        );
    }
}
