//! Tasks that speak HTTP/2 and do not take every request.

use super::http2::connect;
use super::*;
use futures::future::join_all;
use futures::stream::{self, StreamExt};
use h2::server::{Builder, SendResponse};
use h2::{Reason, RecvStream};
use http_body_util::combinators::BoxBody;
use http_body_util::{BodyExt, Full, StreamBody};
use hyper::body::{Bytes, Frame};
use hyper::client::conn::http2::SendRequest;
use hyper::{Request, Response};
use std::convert::Infallible;

type Client = SendRequest<BoxBody<Bytes, Infallible>>;

/// Serves HTTP/2 with at most `streams` requests at a time. It reads each request, and then `is_refused` decides by the
/// number of the request on this connection. The others get their own body as the answer.
async fn serve(stream: TcpStream, streams: u32, is_refused: fn(u32) -> bool) {
    let builder = Builder::new().max_concurrent_streams(streams).handshake(stream);
    let mut connection = builder.await.unwrap();
    let mut number = 0;
    while let Some(Ok((request, answer))) = connection.accept().await {
        number += 1;
        tokio::spawn(respond(request.into_body(), answer, is_refused(number)));
    }
}

async fn respond(mut request: RecvStream, mut answer: SendResponse<Bytes>, is_refused: bool) {
    let mut body = Vec::new();
    while let Some(Ok(data)) = request.data().await {
        request.flow_control().release_capacity(data.len()).unwrap();
        body.extend(data);
    }
    if is_refused {
        return answer.send_reset(Reason::REFUSED_STREAM);
    }
    if let Ok(mut stream) = answer.send_response(Response::new(()), false) {
        stream.send_data(body.into(), true).unwrap();
    }
}

/// Sends a body. Returns the status and the body of the answer.
async fn post(client: &Client, body: &str) -> (u16, Bytes) {
    let request = Request::post("http://shop/").body(Full::from(body.to_owned()).boxed());
    let answer = soon(client.clone().send_request(request.unwrap())).await.unwrap();
    (answer.status().as_u16(), soon(answer.into_body().collect()).await.unwrap().to_bytes())
}

#[tokio::test]
async fn a_refused_request_is_sent_again_with_its_body() {
    let engine = Engine::start("http2", &Limits::default());
    engine.lead_to(&[(1, task(|stream| serve(stream, 100, |number| number > 1)).await)], &[]);
    let client = connect(&engine).await;
    for length in [0, 1, 20_000, 60_000] {
        let body: String = ('a'..='w').cycle().take(length).collect();
        assert_eq!(post(&client, &body).await, (200, body.into()));
    }
    let counts = engine.counts(1).await;
    assert_eq!((counts.of(RequestOutcome::Ok), counts.of(RequestOutcome::Reset)), (4, 0));
}

#[tokio::test]
async fn a_refused_request_fails_if_its_body_was_too_large_to_keep() {
    let engine = Engine::start("http2", &Limits::default());
    engine.lead_to(&[(1, task(|stream| serve(stream, 100, |number| number > 1)).await)], &[]);
    let (client, body) = (connect(&engine).await, "x".repeat(1 << 20));
    assert_eq!(post(&client, &body).await, (200, body.clone().into()));
    assert_eq!(post(&client, &body).await.0, 502);
}

#[tokio::test]
async fn a_task_that_refuses_everything_is_blamed_and_another_one_answers() {
    let engine = Engine::start("http2", &Limits::default());
    let refusing = task(|stream| serve(stream, 100, |_| true)).await;
    let answering = task(|stream| serve(stream, 100, |_| false)).await;
    engine.lead_to(&[(1, answering), (2, refusing)], &[(1, 500), (2, 500)]);
    let client = connect(&engine).await;
    for _ in 0..4 {
        assert_eq!(post(&client, "order").await, (200, "order".into()));
    }
    assert_eq!(engine.counts(2).await.of(RequestOutcome::Connect), 2);
}

#[tokio::test]
async fn a_request_does_not_wait_for_the_streams_of_others() {
    let engine = Engine::start("http2", &Limits::default());
    engine.lead_to(&[(1, task(|stream| serve(stream, 2, |_| false)).await)], &[]);
    let mut client: Client = connect(&engine).await;
    // Afterwards, Warren knows the limit of the task.
    post(&client, "first").await;
    let endless = || {
        let first = stream::iter([Ok(Frame::data(Bytes::from("more follows")))]);
        let body = BodyExt::boxed(StreamBody::new(first.chain(stream::pending())));
        Request::post("http://shop/").body(body).unwrap()
    };
    let _open = [client.send_request(endless()), client.send_request(endless())];
    let answers = join_all((0..5).map(|_| post(&client, "order"))).await;
    assert_eq!(answers, vec![(200, "order".into()); 5]);
}
