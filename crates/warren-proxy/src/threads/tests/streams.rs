//! Long-lived streams, and protocols other than HTTP.

use super::*;
use tokio::sync::Notify;

#[tokio::test]
async fn websocket_upgrade_is_tunneled() {
    let engine = Engine::start("http", &patient_limits());
    let at = task(|mut stream| async move {
        let head = read_until(&mut stream, "\r\n\r\n").await;
        let switch = "connection: upgrade\r\nupgrade: websocket\r\n";
        assert!(head.contains(switch), "{head}");
        let head = format!("HTTP/1.1 101 Switching Protocols\r\n{switch}\r\n");
        stream.write_all(head.as_bytes()).await.unwrap();
        let (mut from, mut to) = stream.split();
        tokio::io::copy(&mut from, &mut to).await.unwrap();
    });
    engine.route_to(&[(1, at.await)], &[]);
    let mut client = engine.connect().await;
    let head = "GET / HTTP/1.1\r\nhost: a\r\nconnection: Upgrade\r\nupgrade: websocket\r\n\r\n";
    client.write_all(head.as_bytes()).await.unwrap();
    let head = read_until(&mut client, "\r\n\r\n").await;
    assert!(head.starts_with("HTTP/1.1 101") && head.contains("upgrade: websocket"), "{head}");
    client.write_all(b"ping").await.unwrap();
    assert_eq!(read_until(&mut client, "ping").await, "ping");
    client.shutdown().await.unwrap();
    assert_eq!(rest(&mut client).await, "");
}

#[tokio::test]
async fn a_client_that_only_sends_notices_that_its_task_is_gone() {
    const SWITCH: &str = "connection: upgrade\r\nupgrade: log\r\n\r\n";
    let engine = Engine::start("http", &patient_limits());
    let at = task(|mut stream| async move {
        read_until(&mut stream, "\r\n\r\n").await;
        let head = format!("HTTP/1.1 101 Switching Protocols\r\n{SWITCH}");
        stream.write_all(head.as_bytes()).await.unwrap();
        read_until(&mut stream, "ping").await;
    });
    engine.route_to(&[(1, at.await)], &[]);
    let mut client = engine.connect().await;
    let head = format!("GET / HTTP/1.1\r\nhost: a\r\n{SWITCH}");
    client.write_all(head.as_bytes()).await.unwrap();
    read_until(&mut client, "\r\n\r\n").await;
    client.write_all(b"ping").await.unwrap();
    assert_eq!(rest(&mut client).await, "");
    let sends = async {
        while client.write_all(b"ping").await.is_ok() {
            tokio::task::yield_now().await;
        }
    };
    soon(sends).await;
}

/// Sends one event immediately and a second when the test allows it, then keeps the stream open.
async fn events(mut stream: TcpStream, next: Arc<Notify>) {
    read_until(&mut stream, "\r\n\r\n").await;
    let head = b"HTTP/1.1 200 OK\r\ncontent-type: text/event-stream\r\n\r\ndata: 1\n\n";
    stream.write_all(head).await.unwrap();
    next.notified().await;
    stream.write_all(b"data: 2\n\n").await.unwrap();
    rest(&mut stream).await;
}

async fn event_source() -> (SocketAddr, Arc<Notify>) {
    let next = Arc::new(Notify::new());
    let allowed = Arc::clone(&next);
    (task(move |stream| events(stream, Arc::clone(&allowed))).await, next)
}

/// Opens a stream and reads its first event, which must not wait for the second one.
async fn subscribe(engine: &Engine) -> TcpStream {
    let mut client = engine.connect().await;
    client.write_all(GET_KEEP_ALIVE).await.unwrap();
    assert!(read_until(&mut client, "data: 1\n\n").await.ends_with("data: 1\n\n"));
    client
}

#[tokio::test]
async fn streams_end_late_in_the_drain_of_their_task_and_never_otherwise() {
    for settings in ["http", "tcp"] {
        let engine = Engine::start(settings, &patient_limits());
        let ((old, _), (new, next)) = (event_source().await, event_source().await);
        let tasks = [(1, old), (2, new)];
        engine.route_to(&tasks, &[(1, 1000), (2, 0)]);
        let mut leaving = subscribe(&engine).await;
        engine.route_to(&tasks, &[(1, 0), (2, 1000)]);
        let mut staying = subscribe(&engine).await;
        let begun = std::time::Instant::now();
        engine.route_to(&tasks[1..], &[]);
        engine.threads.sync().await;
        rest(&mut leaving).await;
        assert!(begun.elapsed() >= engine.drain * 2 / 3, "{settings}: {:?}", begun.elapsed());
        next.notify_one();
        assert!(read_until(&mut staying, "data: 2\n\n").await.ends_with("data: 2\n\n"));
    }
}

#[tokio::test]
async fn response_of_known_length_gets_the_whole_drain() {
    let engine = Engine::start("http", &patient_limits());
    let at = task(|mut stream| async move {
        read_until(&mut stream, "\r\n\r\n").await;
        let start = b"HTTP/1.1 200 OK\r\ncontent-length: 1000\r\n\r\ndata: 1\n\n";
        stream.write_all(start).await.unwrap();
        rest(&mut stream).await;
    });
    engine.route_to(&[(1, at.await)], &[]);
    let mut client = subscribe(&engine).await;

    let begun = std::time::Instant::now();
    engine.route_to(&[], &[]);
    engine.threads.sync().await;
    rest(&mut client).await;
    assert!(begun.elapsed() >= engine.drain, "{:?}", begun.elapsed());
}

#[tokio::test]
async fn without_a_drain_time_a_stream_lasts_as_long_as_its_task() {
    for settings in ["http", "tcp"] {
        let mut engine = Engine::start(settings, &patient_limits());
        engine.drain = Duration::ZERO;
        let (at, next) = event_source().await;
        engine.route_to(&[(1, at)], &[]);
        let mut client = subscribe(&engine).await;
        engine.route_to(&[], &[]);
        engine.threads.sync().await;
        next.notify_one();
        assert!(read_until(&mut client, "data: 2\n\n").await.ends_with("data: 2\n\n"));
    }
}

#[tokio::test]
async fn retiring_process_lets_requests_finish() {
    let engine = Engine::start("http", &Limits { last_request: SHORT, ..patient_limits() });
    let (next, seen) = (Arc::new(Notify::new()), Arc::new(Notify::new()));
    let (allowed, sees) = (Arc::clone(&next), Arc::clone(&seen));
    let at = task(move |mut stream| {
        let (allowed, sees) = (Arc::clone(&allowed), Arc::clone(&sees));
        async move {
            while !read_until(&mut stream, "\r\n\r\n").await.is_empty() {
                sees.notify_one();
                allowed.notified().await;
                let response = b"HTTP/1.1 200 OK\r\ncontent-length: 4\r\n\r\ndone";
                stream.write_all(response).await.unwrap();
            }
        }
    });
    engine.route_to(&[(1, at.await)], &[]);
    let (mut idle, mut busy) = (engine.connect().await, engine.connect().await);
    idle.write_all(GET_KEEP_ALIVE).await.unwrap();
    next.notify_one();
    read_until(&mut idle, "done").await;
    soon(seen.notified()).await;
    busy.write_all(GET_KEEP_ALIVE).await.unwrap();
    soon(seen.notified()).await;
    let clients = async {
        assert_eq!(rest(&mut idle).await, "");
        next.notify_one();
        let response = rest(&mut busy).await;
        assert!(
            response.contains("connection: close\r\n") && response.ends_with("done"),
            "{response}"
        );
    };
    tokio::join!(soon(engine.threads.retire(DEADLINE * 2)), clients);
}

#[tokio::test]
async fn retiring_process_drops_no_requests() {
    let engine = Engine::start("http", &patient_limits());
    engine.route_to(&[(1, task(|stream| reply(stream, "hello")).await)], &[]);
    let (mut idle, mut new) = (engine.connect().await, engine.connect().await);
    idle.write_all(GET_KEEP_ALIVE).await.unwrap();
    read_until(&mut idle, "hello").await;
    engine.has_connections(2).await;
    let clients = async {
        // Once it refuses connections, it has started retiring.
        while TcpStream::connect(engine.address).await.is_ok() {}
        for client in [&mut idle, &mut new] {
            let mut response = String::new();
            while !response.contains("connection: close\r\n") {
                client.write_all(GET_KEEP_ALIVE).await.unwrap();
                response = read_until(client, "hello").await;
                assert!(response.ends_with("hello"), "{response}");
            }
            assert_eq!(rest(client).await, "");
        }
    };
    tokio::join!(soon(engine.threads.retire(DEADLINE * 2)), clients);
}

#[tokio::test]
async fn half_closed_connection_times_out() {
    let engine = Engine::start("tcp", &Limits { half_closed: SHORT, ..patient_limits() });
    engine.route_to(&[(1, task(|stream| async move { drop(stream) }).await)], &[]);
    let mut client = engine.connect().await;
    assert_eq!(rest(&mut client).await, "");
    engine.has_connections(0).await;
    drop(client);
}

#[tokio::test]
async fn client_can_half_close_before_the_response() {
    let engine = Engine::start("tcp", &patient_limits());
    let at = task(|mut stream| async move {
        let received = rest(&mut stream).await;
        stream.write_all(received.to_uppercase().as_bytes()).await.unwrap();
    });
    engine.route_to(&[(1, at.await)], &[]);
    let mut client = engine.connect().await;
    client.write_all(b"hello").await.unwrap();
    client.shutdown().await.unwrap();
    assert_eq!(rest(&mut client).await, "HELLO");
}

#[tokio::test]
async fn proxy_protocol_is_accepted_and_forwarded() {
    let settings = |trusted| format!("tcp,proxy-protocol=both,trusted-proxy={trusted}");
    let echo = || {
        task(|mut stream| async move {
            let mut received = Vec::new();
            soon(stream.read_to_end(&mut received)).await.unwrap();
            stream.write_all(&received).await.unwrap();
        })
    };
    let client = "192.0.2.1:4711".parse().unwrap();
    let arrived = "198.51.100.1:443".parse().unwrap();
    let line = b"PROXY TCP4 192.0.2.1 198.51.100.1 4711 443\r\n".to_vec();
    for header in [line, proxy_protocol::header(client, arrived)] {
        let engine = Engine::start(&settings("127.0.0.0/8"), &patient_limits());
        engine.route_to(&[(1, echo().await)], &[]);
        let mut stream = engine.connect().await;
        stream.write_all(&[header.as_slice(), b"hello"].concat()).await.unwrap();
        stream.shutdown().await.unwrap();
        let mut received = Vec::new();
        soon(stream.read_to_end(&mut received)).await.unwrap();
        let told = proxy_protocol::header(client, engine.address);
        assert_eq!(received, [told.as_slice(), b"hello"].concat());
        let other_client = Engine::start(&settings("10.0.0.0/8"), &patient_limits());
        other_client.route_to(&[(1, echo().await)], &[]);
        assert_eq!(other_client.ask(&header).await, "");
    }
}

#[tokio::test]
async fn udp_replies_come_from_the_published_address() {
    let engine = Engine::start("udp", &patient_limits());
    let server = tokio::net::UdpSocket::bind("127.0.0.1:0").await.unwrap();
    engine.route_to(&[(1, server.local_addr().unwrap())], &[]);
    for question in ["one", "two"] {
        let client = tokio::net::UdpSocket::bind("127.0.0.1:0").await.unwrap();
        // A connected socket only receives from its peer.
        client.connect(engine.address).await.unwrap();
        client.send(question.as_bytes()).await.unwrap();
        let mut packet = [0; 100];
        let (length, from) = soon(server.recv_from(&mut packet)).await.unwrap();
        assert_eq!(&packet[..length], question.as_bytes());
        server.send_to(b"answer", from).await.unwrap();
        let length = soon(client.recv(&mut packet)).await.unwrap();
        assert_eq!(&packet[..length], b"answer");
    }
    assert_eq!(udp_clients(&engine).await, 2);
}

/// The number of UDP clients that have a task.
async fn udp_clients(engine: &Engine) -> u32 {
    let report = engine.threads.report().await;
    let tasks = report.services.values().flat_map(|tasks| tasks.values());
    tasks.map(|task| task.usage.in_flight).sum()
}

#[tokio::test]
async fn udp_clients_do_not_wait_for_a_task_that_is_gone() {
    let limits = Limits { udp_reply: SHORT, ..patient_limits() };
    let mut engine = Engine::start("udp", &limits);
    engine.drain = DEADLINE * 10;
    let gone = tokio::net::UdpSocket::bind("127.0.0.1:0").await.unwrap();
    let alive = tokio::net::UdpSocket::bind("127.0.0.1:0").await.unwrap();
    engine.route_to(&[(1, gone.local_addr().unwrap())], &[]);
    let client = UdpSocket::bind("127.0.0.1:0").unwrap();
    let mut packet = [0; 100];
    client.send_to(b"hello", engine.address).unwrap();
    soon(gone.recv_from(&mut packet)).await.unwrap();
    engine.route_to(&[(2, alive.local_addr().unwrap())], &[]);
    engine.threads.sync().await;
    let served = async {
        loop {
            client.send_to(b"hello", engine.address).unwrap();
            if timeout(SHORT, alive.recv_from(&mut packet)).await.is_ok() {
                return;
            }
        }
    };
    soon(served).await;
}

#[tokio::test]
async fn full_udp_port_evicts_the_least_recently_active_client() {
    let engine = Engine::start("udp", &Limits { udp_clients: 2, ..patient_limits() });
    let server = tokio::net::UdpSocket::bind("127.0.0.1:0").await.unwrap();
    engine.route_to(&[(1, server.local_addr().unwrap())], &[]);
    let [busy, silent, new] = [(); 3].map(|()| UdpSocket::bind("127.0.0.1:0").unwrap());
    // Returns the source address that the task sees for the client.
    let send = async |client: &UdpSocket| {
        client.send_to(b"hello", engine.address).unwrap();
        soon(server.recv_from(&mut [0; 100])).await.unwrap().1
    };
    let known = send(&busy).await;
    for client in [&silent, &busy, &new] {
        send(client).await;
    }
    assert_eq!(send(&busy).await, known);
    soon(async { while udp_clients(&engine).await > 2 {} }).await;
}

#[tokio::test]
async fn idle_udp_sessions_expire() {
    let engine = Engine::start("udp", &Limits { udp_silence: SHORT, ..patient_limits() });
    let server = tokio::net::UdpSocket::bind("127.0.0.1:0").await.unwrap();
    engine.route_to(&[(1, server.local_addr().unwrap())], &[]);
    UdpSocket::bind("127.0.0.1:0").unwrap().send_to(b"hello", engine.address).unwrap();
    soon(server.recv_from(&mut [0; 100])).await.unwrap();
    soon(async { while udp_clients(&engine).await > 0 {} }).await;
}
