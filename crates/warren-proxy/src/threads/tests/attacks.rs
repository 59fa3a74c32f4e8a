//! HTTP/2 denial-of-service attacks. Each attacker loses its connection, and other clients are
//! unaffected.

use super::*;
use http_body_util::{BodyExt, Empty, Full};
use hyper::body::{Bytes, Incoming};
use hyper::client::conn::http2::handshake;
use hyper::server::conn::http2::Builder;
use hyper::service::service_fn;
use hyper::{Request, Response, StatusCode};
use hyper_util::rt::{TokioExecutor, TokioIo};
use std::convert::Infallible;
use tokio::io::AsyncWrite;

/// The client connection preface, with default settings.
const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0";
/// The HPACK-encoded headers for `GET http://shop/`.
const GET_SHOP: &[u8] = b"\x82\x86\x84\x01\x04shop";
/// The `CANCEL` error code, for a request that the client no longer needs.
const CANCEL: &[u8] = &[0, 0, 0, 8];

/// Frame types with their flags.
const SETTINGS_ACKNOWLEDGED: [u8; 2] = [4, 1];
const HEADERS: [u8; 2] = [1, END_STREAM | END_HEADERS];
const HEADERS_TO_BE_CONTINUED: [u8; 2] = [1, END_STREAM];
const RESET: [u8; 2] = [3, 0];
const PING: [u8; 2] = [6, 0];
const WINDOW_UPDATE: [u8; 2] = [8, 0];
const CONTINUATION: [u8; 2] = [9, 0];
const END_STREAM: u8 = 1;
const END_HEADERS: u8 = 4;

/// A `PING` acknowledgment.
const PONG: [u8; 2] = [6, 1];

/// A frame (RFC 9113, section 4.1).
fn frame([kind, flags]: [u8; 2], stream: u32, payload: &[u8]) -> Vec<u8> {
    let length = u32::try_from(payload.len()).unwrap().to_be_bytes();
    [&length[1..], &[kind, flags], &stream.to_be_bytes(), payload].concat()
}

/// The next `count` stream IDs of a client that has already sent `before` requests.
fn streams(before: u32, count: u32) -> impl Iterator<Item = u32> {
    (before..before + count).map(|number| 2 * number + 1)
}

/// An HTTP/2 port that routes to a task which responds to every request.
async fn engine() -> Engine {
    let engine = Engine::start("http2", &patient_limits());
    engine.route_to(&[(1, healthy_task().await)], &[]);
    engine
}

async fn healthy_task() -> SocketAddr {
    task(|stream| async move {
        let service = service_fn(|_: Request<Incoming>| async {
            Ok::<_, Infallible>(Response::new(Full::new(Bytes::from("hello"))))
        });
        let server = Builder::new(TokioExecutor::new());
        let _ = server.serve_connection(TokioIo::new(stream), service).await;
    })
    .await
}

/// Checks that other clients still get responses.
async fn serves_others(engine: &Engine) {
    let stream = TokioIo::new(engine.connect().await);
    let (mut client, connection) = handshake(TokioExecutor::new(), stream).await.unwrap();
    tokio::spawn(connection);
    let request = Request::get("http://shop/").body(Empty::<Bytes>::new()).unwrap();
    let response = soon(client.send_request(request)).await.unwrap();
    assert_eq!(response.status(), StatusCode::OK);
    assert_eq!(soon(response.into_body().collect()).await.unwrap().to_bytes(), "hello");
}

/// Sends frames nonstop until the server closes or resets the connection.
async fn flood(engine: &Engine, first: &[u8], next: impl FnMut() -> Vec<u8>) {
    let (mut from, to) = engine.connect().await.into_split();
    let mut received = Vec::new();
    let ended = async {
        tokio::select! {
            _ = from.read_to_end(&mut received) => {}
            _ = send(to, first, next) => {}
        }
    };
    soon(ended).await;
}

async fn send(
    mut to: impl AsyncWrite + Unpin,
    first: &[u8],
    mut next: impl FnMut() -> Vec<u8>,
) -> io::Result<()> {
    to.write_all(PREFACE).await?;
    to.write_all(first).await?;
    loop {
        to.write_all(&next()).await?;
    }
}

// CVE-2023-44487
#[tokio::test]
async fn rapid_reset_closes_the_connection() {
    let engine = engine().await;
    let mut sent = 0;
    let canceled = || {
        let requests = streams(sent, 100).flat_map(|stream| {
            [frame(HEADERS, stream, GET_SHOP), frame(RESET, stream, CANCEL)].concat()
        });
        sent += 100;
        requests.collect::<Vec<u8>>()
    };
    flood(&engine, &[], canceled).await;
    serves_others(&engine).await;
}

#[tokio::test]
async fn delayed_rapid_reset_closes_the_connection() {
    let engine = engine().await;
    // Its requests wait for a task.
    engine.route_to(&[], &[]);
    let mut client = engine.connect().await;
    client.write_all(PREFACE).await.unwrap();
    let attack = async {
        for sent in (0..).step_by(100) {
            let requests = streams(sent, 100).flat_map(|stream| frame(HEADERS, stream, GET_SHOP));
            let resets = streams(sent, 100).flat_map(|stream| frame(RESET, stream, CANCEL));
            let requests: Vec<u8> = requests.chain(frame(PING, 0, &[0; 8])).collect();
            let resets: Vec<u8> = resets.collect();
            let is_cut = client.write_all(&requests).await.is_err()
                || !reads(&mut client, PONG).await
                || client.write_all(&resets).await.is_err();
            if is_cut {
                return sent;
            }
        }
        0
    };
    let sent = soon(attack).await;
    assert!((500..1000).contains(&sent), "after {sent} requests");
    engine.route_to(&[(1, healthy_task().await)], &[]);
    serves_others(&engine).await;
}

/// Reads until a frame of this type and returns its payload, or `None` if the connection closes
/// first.
async fn next(stream: &mut TcpStream, wanted: [u8; 2]) -> Option<Vec<u8>> {
    loop {
        let mut head = [0; 9];
        stream.read_exact(&mut head).await.ok()?;
        let length = u32::from_be_bytes([0, head[0], head[1], head[2]]);
        let mut payload = vec![0; usize::try_from(length).unwrap()];
        stream.read_exact(&mut payload).await.ok()?;
        if head[3..5] == wanted {
            return Some(payload);
        }
    }
}

/// Reads until a frame of this type. Returns false if the connection closes first.
async fn reads(stream: &mut TcpStream, wanted: [u8; 2]) -> bool {
    next(stream, wanted).await.is_some()
}

#[tokio::test]
async fn connection_window_bounds_upload_buffering() {
    // The default connection flow-control window (RFC 9113, section 6.9.2).
    const INITIAL_WINDOW: u32 = 65_535;
    let engine = engine().await;
    let mut client = engine.connect().await;
    client.write_all(PREFACE).await.unwrap();
    let more = soon(next(&mut client, WINDOW_UPDATE)).await.unwrap();
    let window = INITIAL_WINDOW + u32::from_be_bytes(more.try_into().unwrap());
    assert!((1 << 18..=1 << 20).contains(&window), "{window} bytes");
}

#[tokio::test]
async fn idle_http2_client_is_closed_at_the_connection_limit() {
    let limits = Limits { connections: 1, last_request: SHORT, ..patient_limits() };
    let engine = Engine::start("http2", &limits);
    let mut idle = engine.connect().await;
    idle.write_all(PREFACE).await.unwrap();
    assert!(soon(reads(&mut idle, SETTINGS_ACKNOWLEDGED)).await);
    idle.write_all(&frame(SETTINGS_ACKNOWLEDGED, 0, &[])).await.unwrap();
    let mut refused = engine.connect().await;
    let _ = soon(refused.read(&mut [0])).await;
    let _ = soon(idle.read_to_end(&mut Vec::new())).await;
}

#[tokio::test]
async fn continuation_flood_closes_the_connection() {
    let engine = engine().await;
    let begin = frame(HEADERS_TO_BE_CONTINUED, 1, GET_SHOP);
    // A minimal header with an empty value, so that the header list grows slowly.
    let more = frame(CONTINUATION, 1, b"\0\x01x\0");
    flood(&engine, &begin, || more.repeat(100)).await;
    serves_others(&engine).await;
}

/// Opens a connection from `source` whose requests can't complete, because its flow control window
/// is zero.
async fn stall(engine: &Engine, source: [u8; 4], requests: u32) -> TcpStream {
    let socket = tokio::net::TcpSocket::new_v4().unwrap();
    socket.bind((source, 0).into()).unwrap();
    let mut client = socket.connect(engine.address).await.unwrap();
    let zero_window = frame([4, 0], 0, &[0, 4, 0, 0, 0, 0]);
    let requests = streams(0, requests).flat_map(|stream| frame(HEADERS, stream, GET_SHOP));
    let ping = frame(PING, 0, &[0; 8]);
    client
        .write_all(&[PREFACE, &zero_window, &requests.collect::<Vec<_>>(), &ping].concat())
        .await
        .unwrap();
    assert!(soon(reads(&mut client, PONG)).await);
    client
}

#[tokio::test]
async fn a_client_that_hoards_requests_only_hurts_itself() {
    // The second attacker shares its victim's address, as it would behind a load balancer.
    for attacker in [[127, 0, 0, 2], [127, 0, 0, 1]] {
        let limits = Limits { requests: 200, long_wait: Duration::ZERO, ..patient_limits() };
        let engine = Engine::start("http2", &limits);
        engine.route_to(&[(1, healthy_task().await)], &[]);
        let mut held = Vec::new();
        for _ in 0..10 {
            held.push(stall(&engine, attacker, 90).await);
        }
        let stream = TokioIo::new(engine.connect().await);
        let (mut browser, connection) = handshake(TokioExecutor::new(), stream).await.unwrap();
        tokio::spawn(connection);
        let request = || Request::get("http://shop/").body(Empty::<Bytes>::new()).unwrap();
        let responses: Vec<_> = (0..20).map(|_| browser.send_request(request())).collect();
        for response in responses {
            assert_eq!(soon(response).await.unwrap().status(), StatusCode::OK, "{attacker:?}");
        }
    }
}

#[tokio::test]
async fn a_client_that_hoards_connections_only_hurts_itself() {
    let engine = Engine::start("http2", &Limits { connections: 5, ..patient_limits() });
    engine.route_to(&[(1, healthy_task().await)], &[]);
    let mut held = Vec::new();
    for _ in 0..5 {
        held.push(stall(&engine, [127, 0, 0, 2], 1).await);
    }
    serves_others(&engine).await;
}

#[tokio::test]
async fn unread_response_times_out() {
    let engine = Engine::start("http2", &Limits { unread: SHORT, ..patient_limits() });
    engine.route_to(&[(1, healthy_task().await)], &[]);
    let mut client = stall(&engine, [127, 0, 0, 1], 1).await;
    let _ = soon(client.read_to_end(&mut Vec::new())).await;
}
