//! Requests over HTTP/2.

use super::*;
use futures::stream::{self, StreamExt};
use http_body_util::{BodyExt, Empty, Full, StreamBody};
use hyper::body::{Body, Bytes, Frame, Incoming};
use hyper::client::conn::http2::{SendRequest, handshake};
use hyper::header::{HeaderMap, HeaderName, HeaderValue};
use hyper::server::conn::http2::Builder;
use hyper::service::service_fn;
use hyper::{Request, Response};
use hyper_util::rt::{TokioExecutor, TokioIo};
use std::convert::Infallible;
use tokio::sync::Notify;

/// A gRPC server that responds to every call with this body.
async fn serve<B>(stream: TcpStream, body: impl Fn() -> B + Copy + Send + Sync + 'static)
where
    B: Body<Data = Bytes, Error = Infallible> + Send + 'static,
{
    let service = service_fn(move |_: Request<Incoming>| async move {
        let response = Response::builder().header("content-type", "application/grpc");
        Ok::<_, Infallible>(response.body(body()).unwrap())
    });
    let server = Builder::new(TokioExecutor::new());
    let _ = server.serve_connection(TokioIo::new(stream), service).await;
}

pub(super) async fn connect<B>(engine: &Engine) -> SendRequest<B>
where
    B: Body<Data = Bytes, Error = Infallible> + Send + Unpin + 'static,
{
    let stream = TokioIo::new(engine.connect().await);
    let (client, connection) = handshake(TokioExecutor::new(), stream).await.unwrap();
    tokio::spawn(connection);
    client
}

/// Sends a request and returns as soon as the response head arrives.
async fn call(client: &mut SendRequest<Empty<Bytes>>) -> Response<Incoming> {
    let request = Request::post("http://shop/Cart/Add").body(Empty::new()).unwrap();
    soon(client.send_request(request)).await.unwrap()
}

#[tokio::test]
async fn grpc_outcome_comes_from_the_trailers() {
    let engine = Engine::start("http2", &patient_limits());
    let body = || {
        let status = (HeaderName::from_static("grpc-status"), HeaderValue::from_static("14"));
        let trailers: HeaderMap = [status].into_iter().collect();
        Full::new(Bytes::from("message")).with_trailers(std::future::ready(Some(Ok(trailers))))
    };
    engine.route_to(&[(1, task(move |stream| serve(stream, body)).await)], &[]);
    let mut client = connect(&engine).await;
    for _ in 0..3 {
        let response = soon(call(&mut client).await.into_body().collect()).await.unwrap();
        assert_eq!(response.trailers().unwrap()["grpc-status"], "14");
        assert_eq!(response.to_bytes(), "message");
    }
    assert_eq!(engine.counts(1).await.of(RequestOutcome::ServerError), 3);
}

#[tokio::test]
async fn grpc_trailers_do_not_override_an_http_error() {
    let engine = Engine::start("http", &patient_limits());
    let at = task(|mut stream| async move {
        read_until(&mut stream, "\r\n\r\n").await;
        let head = "HTTP/1.1 500 Internal Server Error\r\ntransfer-encoding: chunked\r\n\r\n";
        let response = head.to_owned() + "0\r\ngrpc-status: 0\r\n\r\n";
        stream.write_all(response.as_bytes()).await.unwrap();
    });
    engine.route_to(&[(1, at.await)], &[]);
    let response = engine.ask(GET).await;
    assert!(response.starts_with("HTTP/1.1 500"), "{response}");
    assert_eq!(engine.counts(1).await.of(RequestOutcome::ServerError), 1);
}

#[tokio::test]
async fn a_grpc_call_gets_a_status_even_if_its_task_crashes() {
    let engine = Engine::start("http2", &patient_limits());
    let body = || {
        let message = Ok::<_, Infallible>(Frame::data(Bytes::from("message")));
        StreamBody::new(stream::iter([message]).chain(stream::pending()))
    };
    let crash = Arc::new(Notify::new());
    let crashes = Arc::clone(&crash);
    let at = task(move |stream| {
        let crashes = Arc::clone(&crashes);
        async move {
            tokio::select! {
                () = serve(stream, body) => {}
                () = crashes.notified() => {}
            }
        }
    });
    engine.route_to(&[(1, at.await)], &[]);
    let mut client = connect(&engine).await;
    let mut response = call(&mut client).await.into_body();
    let message = soon(response.frame()).await.unwrap().unwrap();
    assert_eq!(message.into_data().unwrap(), "message");
    crash.notify_one();
    let end = soon(response.frame()).await.unwrap().unwrap();
    assert_eq!(end.into_trailers().unwrap()["grpc-status"], "14");
    assert_eq!(engine.counts(1).await.of(RequestOutcome::Reset), 1);
}

// ingress-nginx#5470
#[tokio::test]
async fn a_grpc_call_may_end_before_its_client_has_sent_everything() {
    let engine = Engine::start("http2", &patient_limits());
    let at = task(|stream| async move {
        let service = service_fn(|_: Request<Incoming>| async {
            let refusal = Response::builder().header("content-type", "application/grpc");
            let refusal = refusal.header("grpc-status", "16").body(Empty::<Bytes>::new());
            Ok::<_, Infallible>(refusal.unwrap())
        });
        let server = Builder::new(TokioExecutor::new());
        let _ = server.serve_connection(TokioIo::new(stream), service).await;
    });
    engine.route_to(&[(1, at.await)], &[]);
    let first = Ok::<_, Infallible>(Frame::data(Bytes::from("message")));
    let messages = StreamBody::new(stream::iter([first]).chain(stream::pending()));
    let mut client = connect(&engine).await;
    let request = Request::post("http://shop/Cart/Add").body(messages).unwrap();
    let response = soon(client.send_request(request)).await.unwrap();
    assert_eq!(response.headers()["grpc-status"], "16");
}

#[tokio::test]
async fn a_client_with_many_requests_leaves_room_for_others() {
    let limits = Limits { requests: 4, ..patient_limits() };
    let engine = Engine::start("http2", &limits);
    let request = || Request::get("http://shop/").body(Empty::<Bytes>::new()).unwrap();
    let (mut clients, mut waiting) = (Vec::new(), Vec::new());
    for allowed in [3, 2, 1] {
        let mut client = connect(&engine).await;
        // They wait for a task.
        waiting.extend((0..allowed).map(|_| client.send_request(request())));
        let refused = soon(client.send_request(request())).await.unwrap();
        assert_eq!(refused.headers()["x-warren-reason"], "overload", "{allowed} are allowed");
        clients.push(client);
    }
    let body = || Full::new(Bytes::from("message"));
    engine.route_to(&[(1, task(move |stream| serve(stream, body)).await)], &[]);
    for response in waiting {
        assert_eq!(soon(response).await.unwrap().status(), 200);
    }
}

#[tokio::test]
async fn head_response_has_no_body() {
    let engine = Engine::start("http2", &Limits { ready_task: SHORT, ..patient_limits() });
    let mut client = connect(&engine).await;
    let request = Request::head("http://shop/").body(Empty::<Bytes>::new()).unwrap();
    let response = soon(client.send_request(request)).await.unwrap();
    assert_eq!(response.status(), 503);
    // The client would treat a body as an error.
    soon(response.into_body().collect()).await.unwrap();
}

#[tokio::test]
async fn connection_closes_when_its_port_is_unpublished() {
    let engine = Engine::start("http2", &patient_limits());
    let body = || Full::new(Bytes::from("message"));
    engine.route_to(&[(1, task(move |stream| serve(stream, body)).await)], &[]);
    let mut client = connect(&engine).await;
    soon(call(&mut client).await.into_body().collect()).await.unwrap();
    engine.routing.store(Routes::default(), Routes::default());
    assert_eq!(call(&mut client).await.status(), 503);
    let leaves = async {
        while !client.is_closed() {
            tokio::task::yield_now().await;
        }
    };
    soon(leaves).await;
}

#[tokio::test]
async fn retiring_process_lets_grpc_calls_finish() {
    static END: Notify = Notify::const_new();
    let engine = Engine::start("http2", &patient_limits());
    let body = || {
        let message = |text| Ok::<_, Infallible>(Frame::data(Bytes::from_static(text)));
        let last = stream::once(async move {
            END.notified().await;
            message(b"last")
        });
        StreamBody::new(stream::iter([message(b"first")]).chain(last))
    };
    engine.route_to(&[(1, task(move |stream| serve(stream, body)).await)], &[]);
    let mut client = connect(&engine).await;
    let mut response = call(&mut client).await.into_body();
    soon(response.frame()).await.unwrap().unwrap();
    let story = async {
        // Once it refuses connections, it has started retiring.
        while TcpStream::connect(engine.address).await.is_ok() {}
        END.notify_one();
        assert_eq!(response.collect().await.unwrap().to_bytes(), "last");
        while !client.is_closed() {
            tokio::task::yield_now().await;
        }
    };
    tokio::join!(soon(engine.threads.retire(DEADLINE * 2)), soon(story));
}

#[tokio::test]
async fn an_http_1_client_reaches_a_task_that_speaks_http_2() {
    let engine = Engine::serve_routes(SocketUse::IngressHttp, &["shop,app=http2"]);
    let at = task(|stream| async move {
        let service = service_fn(|request: Request<Incoming>| async move {
            Ok::<_, Infallible>(Response::new(Full::new(Bytes::from(request.uri().to_string()))))
        });
        let server = Builder::new(TokioExecutor::new());
        let _ = server.serve_connection(TokioIo::new(stream), service).await;
    });
    engine.route_to(&[(1, at.await)], &[]);
    // HTTP/2 has no such header (haproxy#464).
    let get = GET.replace("GET /", "GET /cart?all").replace("host", "te: gzip\r\nhost");
    let response = engine.ask(get).await;
    assert!(response.ends_with("http://shop/cart?all"), "{response}");
}

#[tokio::test]
async fn clients_that_do_not_read_block_nobody_else() {
    const LENGTH: usize = 8 << 20;
    let engine = Engine::start("http2", &patient_limits());
    let body = || Full::new(Bytes::from(vec![0; LENGTH]));
    engine.route_to(&[(1, task(move |stream| serve(stream, body)).await)], &[]);
    let mut unread = Vec::new();
    for _ in 0..4 {
        let mut client = connect(&engine).await;
        unread.push((call(&mut client).await, client));
    }
    let mut client = connect(&engine).await;
    let response = soon(call(&mut client).await.into_body().collect()).await.unwrap();
    assert_eq!(response.to_bytes().len(), LENGTH);
}
