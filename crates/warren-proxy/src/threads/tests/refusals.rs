//! HTTP/2 tasks that refuse streams or close connections.

use super::http2::connect;
use super::*;
use futures::future::join_all;
use futures::stream::{self, StreamExt};
use h2::server::{Builder, SendResponse};
use h2::{Reason, RecvStream};
use http_body_util::combinators::BoxBody;
use http_body_util::{BodyExt, Full, StreamBody};
use hyper::body::{Bytes, Frame};
use hyper::client::conn::http2::{SendRequest, handshake};
use hyper::{Request, Response};
use hyper_util::rt::{TokioExecutor, TokioIo};
use std::convert::Infallible;
use tokio::net::TcpSocket;

type Client = SendRequest<BoxBody<Bytes, Infallible>>;

/// An HTTP/2 port without tasks.
fn engine() -> Engine {
    Engine::start("http2", &patient_limits())
}

/// Serves HTTP/2 with at most `streams` concurrent requests. After reading a request, it refuses it
/// if `is_refused` returns true for its number on this connection, and otherwise echoes its body.
async fn serve(stream: TcpStream, streams: u32, is_refused: fn(u32) -> bool) {
    let builder = Builder::new().max_concurrent_streams(streams).handshake(stream);
    let mut connection = builder.await.unwrap();
    let mut number = 0;
    while let Some(Ok((request, response))) = connection.accept().await {
        number += 1;
        tokio::spawn(respond(request.into_body(), response, is_refused(number)));
    }
}

async fn respond(mut request: RecvStream, mut response: SendResponse<Bytes>, is_refused: bool) {
    let mut body = Vec::new();
    while let Some(Ok(data)) = request.data().await {
        request.flow_control().release_capacity(data.len()).unwrap();
        body.extend(data);
    }
    if is_refused {
        return response.send_reset(Reason::REFUSED_STREAM);
    }
    if let Ok(mut stream) = response.send_response(Response::new(()), false) {
        stream.send_data(body.into(), true).unwrap();
    }
}

/// Posts a body, and returns the response status and body.
async fn post(client: &Client, body: &str) -> (u16, Bytes) {
    let request = Request::post("http://shop/").body(Full::from(body.to_owned()).boxed());
    let response = soon(client.clone().send_request(request.unwrap())).await.unwrap();
    (response.status().as_u16(), soon(response.into_body().collect()).await.unwrap().to_bytes())
}

#[tokio::test]
async fn refused_stream_is_replayed_with_its_body() {
    let engine = engine();
    engine.route_to(&[(1, task(|stream| serve(stream, 100, |number| number > 1)).await)], &[]);
    let client = connect(&engine).await;
    for length in [0, 1, 20_000, 60_000] {
        let body: String = ('a'..='w').cycle().take(length).collect();
        assert_eq!(post(&client, &body).await, (200, body.into()));
    }
    let counts = engine.counts(1).await;
    assert_eq!((counts.of(RequestOutcome::Ok), counts.of(RequestOutcome::Reset)), (4, 0));
}

#[tokio::test]
async fn refused_stream_fails_if_its_body_overflows_the_replay_buffer() {
    let engine = engine();
    engine.route_to(&[(1, task(|stream| serve(stream, 100, |number| number > 1)).await)], &[]);
    let (client, body) = (connect(&engine).await, "x".repeat(1 << 20));
    assert_eq!(post(&client, &body).await, (200, body.clone().into()));
    assert_eq!(post(&client, &body).await.0, 502);
}

#[tokio::test]
async fn refused_streams_count_as_errors_and_fail_over() {
    let engine = engine();
    let refusing = task(|stream| serve(stream, 100, |_| true)).await;
    let healthy_task = task(|stream| serve(stream, 100, |_| false)).await;
    engine.route_to(&[(1, healthy_task), (2, refusing)], &[(1, 500), (2, 500)]);
    let client = connect(&engine).await;
    for _ in 0..4 {
        assert_eq!(post(&client, "order").await, (200, "order".into()));
    }
    assert_eq!(engine.counts(2).await.of(RequestOutcome::Connect), 2);
}

#[tokio::test]
async fn a_request_does_not_wait_for_the_streams_of_others() {
    let engine = engine();
    engine.route_to(&[(1, task(|stream| serve(stream, 2, |_| false)).await)], &[]);
    let mut client: Client = connect(&engine).await;
    // After this, Warren knows the task's stream limit.
    post(&client, "first").await;
    let endless = || {
        let first = stream::iter([Ok(Frame::data(Bytes::from("more follows")))]);
        let body = BodyExt::boxed(StreamBody::new(first.chain(stream::pending())));
        Request::post("http://shop/").body(body).unwrap()
    };
    let _open = [client.send_request(endless()), client.send_request(endless())];
    let responses = join_all((0..5).map(|_| post(&client, "order"))).await;
    assert_eq!(responses, vec![(200, "order".into()); 5]);
}

/// A client with a different source address.
async fn other_client(engine: &Engine) -> Client {
    let socket = TcpSocket::new_v4().unwrap();
    socket.bind(([127, 0, 0, 2], 0).into()).unwrap();
    let stream = TokioIo::new(socket.connect(engine.address).await.unwrap());
    let (client, connection) = handshake(TokioExecutor::new(), stream).await.unwrap();
    tokio::spawn(connection);
    client
}

/// Like [`serve`], but a request for `/bad` closes the whole connection, as a long header does in
/// nginx.
async fn serve_strictly(stream: TcpStream) {
    let mut connection = Builder::new().handshake(stream).await.unwrap();
    while let Some(Ok((request, response))) = connection.accept().await {
        if request.uri().path() == "/bad" {
            connection.abrupt_shutdown(Reason::ENHANCE_YOUR_CALM);
        }
        tokio::spawn(respond(request.into_body(), response, false));
    }
}

async fn send_bad(client: &mut Client) {
    let request = Request::post("http://shop/bad").body(BoxBody::default()).unwrap();
    assert_eq!(soon(client.send_request(request)).await.unwrap().status(), 502);
}

/// A request with a two-part body. The second part is sent when the returned sender fires.
fn in_two_parts() -> (Request<BoxBody<Bytes, Infallible>>, oneshot::Sender<()>) {
    let (next, is_next) = oneshot::channel();
    let part = |text| Ok(Frame::data(Bytes::from_static(text)));
    let second = stream::once(is_next).map(move |_| part(b"second"));
    let body = StreamBody::new(stream::iter([part(b"first ")]).chain(second));
    (Request::post("http://shop/").body(BodyExt::boxed(body)).unwrap(), next)
}

#[tokio::test]
async fn a_bad_request_does_not_break_the_streams_of_other_clients() {
    let engine = engine();
    engine.route_to(&[(1, task(serve_strictly).await)], &[]);
    let (mut client, (request, next)) = (connect(&engine).await, in_two_parts());
    post(&client, "opens the connection").await;
    let response = client.send_request(request);
    post(&client, "arrives later").await;
    send_bad(&mut other_client(&engine).await).await;
    next.send(()).unwrap();
    let response = soon(soon(response).await.unwrap().into_body().collect()).await.unwrap();
    assert_eq!(response.to_bytes(), "first second");
}

#[tokio::test]
async fn idle_upstream_connection_is_reused_across_clients() {
    static CONNECTIONS: AtomicUsize = AtomicUsize::new(0);
    let engine = engine();
    let at = task(|stream| {
        CONNECTIONS.fetch_add(1, Ordering::Relaxed);
        serve_strictly(stream)
    });
    engine.route_to(&[(1, at.await)], &[]);
    let clients = [connect(&engine).await, other_client(&engine).await];
    for client in clients.iter().cycle().take(1000) {
        assert_eq!(post(client, "").await.0, 200);
    }
    assert_eq!(CONNECTIONS.load(Ordering::Relaxed), 1);
    post(&clients[0], "nginx would refuse this one").await;
    assert_eq!(CONNECTIONS.load(Ordering::Relaxed), 2);
}

#[tokio::test]
async fn bad_requests_eject_no_task() {
    let engine = engine();
    engine.route_to_replicas(task(serve_strictly).await, 3);
    let mut client = connect(&engine).await;
    for _ in 0..15 {
        send_bad(&mut client).await;
    }
    for _ in 0..100 {
        assert_eq!(post(&client, "").await.0, 200);
    }
    for task in 1..=3 {
        assert!(engine.counts(task).await.of(RequestOutcome::Ok) > 0, "task {task} is ejected");
    }
}

#[tokio::test]
async fn upload_continues_after_the_response() {
    let engine = engine();
    let (read, mut has_read) = mpsc::channel(1);
    let at = task(move |stream| {
        let read = read.clone();
        async move {
            let mut connection = Builder::new().handshake::<_, Bytes>(stream).await.unwrap();
            let (request, mut response) = connection.accept().await.unwrap().unwrap();
            response.send_response(Response::new(()), true).unwrap();
            tokio::spawn(async move { connection.accept().await.map(drop) });
            let (mut body, mut text) = (request.into_body(), Vec::new());
            while let Some(Ok(data)) = body.data().await {
                text.extend(data);
            }
            read.send(text).await.unwrap();
        }
    });
    engine.route_to(&[(1, at.await)], &[]);
    let (mut client, (request, next)) = (connect(&engine).await, in_two_parts());
    let _response = soon(client.send_request(request)).await.unwrap();
    next.send(()).unwrap();
    assert_eq!(soon(has_read.recv()).await.unwrap(), b"first second");
}

#[tokio::test]
async fn headers_invalid_in_http2_are_rejected() {
    let engine = engine();
    let mut client: Client = connect(&engine).await;
    let request = Request::get("http://shop/").header("x-note", " space").body(BoxBody::default());
    assert_eq!(soon(client.send_request(request.unwrap())).await.unwrap().status(), 400);
    let engine = Engine::serve_routes(SocketUse::IngressHttp, &["shop,app=http2"]);
    let response = engine.ask(GET.replace("shop", "shop:a b")).await;
    assert!(response.starts_with("HTTP/1.1 400"), "{response}");
}
