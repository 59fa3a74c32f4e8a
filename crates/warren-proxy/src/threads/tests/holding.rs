//! Clients of a service that Warren itself has stopped.

use super::*;
use tokio::sync::mpsc;

const POST: &str =
    "POST /order HTTP/1.1\r\nhost: shop\r\ncontent-length: 0\r\nconnection: close\r\n\r\n";
const BROWSER: &str =
    "GET / HTTP/1.1\r\nhost: shop\r\naccept: text/html\r\nconnection: close\r\n\r\n";

/// A held port. Without the hold, its clients would be refused at once.
fn held(settings: &str, limits: Limits) -> Engine {
    let mut engine = Engine::start(settings, &Limits { ready_task: SHORT, ..limits });
    engine.is_held = true;
    engine.route_to(&[], &[]);
    engine
}

async fn send(engine: &Engine, request: &str) -> TcpStream {
    let mut stream = engine.connect().await;
    stream.write_all(request.as_bytes()).await.unwrap();
    stream
}

/// A task that responds to one request per connection, and reports its first line.
async fn recording_task() -> (SocketAddr, mpsc::UnboundedReceiver<String>) {
    let (sender, requests) = mpsc::unbounded_channel();
    let handler = move |mut stream: TcpStream| {
        let sender = sender.clone();
        async move {
            let head = read_until(&mut stream, "\r\n\r\n").await;
            let Some(line) = head.lines().next() else { return };
            sender.send(line.to_owned()).unwrap();
            let response = "HTTP/1.1 200 OK\r\ncontent-length: 2\r\nconnection: close\r\n\r\nok";
            stream.write_all(response.as_bytes()).await.unwrap();
        }
    };
    (task(handler).await, requests)
}

#[tokio::test]
async fn request_arrives_once_unless_its_client_has_gone() {
    for settings in ["http", "tcp"] {
        let engine = held(settings, patient_limits());
        let gone = send(&engine, &POST.replace("/order", "/gone")).await;
        let mut waiting = send(&engine, POST).await;
        engine.has_connections(2).await;
        tokio::time::sleep(SHORT * 3).await;
        drop(gone);

        let (address, mut requests) = recording_task().await;
        engine.route_to(&[(1, address)], &[]);
        assert!(rest(&mut waiting).await.ends_with("ok"), "{settings}");
        drop(waiting);
        engine.has_connections(0).await;

        assert_eq!(requests.try_recv().unwrap(), "POST /order HTTP/1.1", "{settings}");
        assert!(requests.try_recv().is_err(), "{settings}");
    }
}

#[tokio::test]
async fn browser_that_has_waited_in_vain_gets_a_page_that_reloads() {
    let expiring = [
        Limits { held_wait: SHORT, ..patient_limits() },
        Limits { hold: SHORT, ..patient_limits() },
    ];
    for limits in expiring {
        for settings in ["http", "tcp"] {
            let response = held(settings, limits.clone()).ask(BROWSER).await.to_lowercase();
            assert!(response.starts_with("http/1.1 503"), "{settings}: {response}");
            assert!(response.contains("retry-after") && response.contains("refresh"), "{response}");
        }
    }
}

#[tokio::test]
async fn surplus_waiters_are_refused_at_once() {
    let engine = held("http", Limits { waiters: 8, ..patient_limits() });
    let mut waiting = Vec::new();
    for _ in 0..20 {
        waiting.push(send(&engine, GET).await);
    }

    // One address gets three quarters of the places.
    let mut refused = 0;
    let refusals = async {
        while refused < 14 {
            refused = engine.refused().await.iter().map(|(_, count)| count).sum::<u64>();
        }
    };
    soon(refusals).await;

    engine.route_to(&[(1, task(|stream| reply(stream, "ok")).await)], &[]);
    let mut served = 0;
    for stream in &mut waiting {
        served += usize::from(rest(stream).await.ends_with("\r\nok"));
    }
    assert_eq!(served, 6);
}
