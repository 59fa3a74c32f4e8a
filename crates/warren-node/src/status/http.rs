//! The HTTP server for `/metrics`, `/healthz`, `/readyz`, `/readyz/traffic` and
//! `/prometheus/targets`.

use crate::error::{Error, Kind, Result};
use crate::listen;
use crate::server::OpenConnections;
use crate::status::metrics::Page;
use crate::status::ready::Ready;
use axum::Router;
use axum::body::Body;
use axum::extract::State;
use axum::http::uri::Authority;
use axum::http::{HeaderValue, Request, StatusCode, header};
use axum::middleware::{Next, from_fn};
use axum::response::{IntoResponse, Response};
use axum::routing::get;
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::{TokioIo, TokioTimer};
use rustix::system::uname;
use serde_json::{Value, json};
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;
use tower::ServiceExt;
use warren_core::traffic::scrape_targets::{ServingTask, serving_tasks};
use warren_manager::access::Limits;

/// Maximum open connections, enough for a few scrapers and probes. Beyond that, the client with the
/// most connections loses its oldest.
const CONNECTIONS_MAX: usize = 64;
/// The timeout for receiving a request, which is one line and some headers.
const REQUEST_TIME_MAX: Duration = Duration::from_secs(5);
/// Maximum lifetime of a connection. It carries one request, and the largest response is a
/// megabyte.
const CONNECTION_TIME_MAX: Duration = Duration::from_secs(30);
/// Backoff after a failed accept, for example when the process is out of file descriptors.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

/// Opens the port.
///
/// # Errors
/// The address is in use or not available. The error says what to do.
pub(crate) fn bind(address: SocketAddr) -> Result<TcpListener> {
    listen::tcp(address).map_err(|why| {
        Error::new(Kind::Failed, format!("cannot serve HTTP on {address}: {why}"))
            .hint("choose another address with --http (port 0 takes a free one), or --http off")
    })
}

#[derive(Clone)]
struct AppState {
    metrics: Page,
    ready: Ready,
}

/// Serves until `shutdown`. Each connection has only one request, so that no client stays connected
/// forever.
pub(crate) async fn run(
    listener: TcpListener,
    metrics: Page,
    ready: Ready,
    shutdown: CancellationToken,
) {
    let router = Router::new()
        .route("/metrics", get(metrics_page))
        .route("/healthz", get(async || "ok\n"))
        .route("/readyz", get(ready_page))
        .route("/readyz/traffic", get(traffic_page))
        .route("/prometheus/targets", get(targets_page))
        .with_state(AppState { metrics, ready });

    // Check the Host header on loopback, which a web page could reach through a local browser by
    // DNS rebinding.
    let is_local = listener.local_addr().is_ok_and(|address| is_loopback(address.ip()));
    let router = if is_local { with_host_check(router) } else { router };

    let limits =
        Limits { nodes: 0, of_node: 0, guests: CONNECTIONS_MAX, of_address: CONNECTIONS_MAX };
    let connections = OpenConnections::new(limits);
    let mut handlers = JoinSet::new();
    loop {
        tokio::select! {
            () = shutdown.cancelled() => return,
            Some(_) = handlers.join_next(), if !handlers.is_empty() => {}
            accepted = listener.accept() => match accepted {
                Ok((stream, from)) => {
                    let (connection, slot) = connections.enter(from);
                    let router = router.clone();
                    handlers.spawn(async move {
                        tokio::select! {
                            () = connection.ends().cancelled() => {}
                            () = serve(stream, router) => {}
                        }
                        drop(slot);
                    });
                }
                Err(error) => {
                    tracing::warn!(%error, "cannot accept an http connection");
                    sleep(ACCEPT_PAUSE).await;
                }
            }
        }
    }
}

/// Rejects requests with a foreign `Host`. This defends against DNS rebinding, where a site
/// resolves its own name to 127.0.0.1 so that its scripts can read our responses.
fn with_host_check(router: Router) -> Router {
    router.layer(from_fn(check_host))
}

async fn check_host(request: Request<Body>, next: Next) -> Response {
    // Old clients send no `Host` header.
    if request.headers().get_all(header::HOST).iter().all(is_this_machine) {
        return next.run(request).await;
    }
    let why = "this port only responds at localhost, 127.0.0.1 and the hostname of this machine\n";
    (StatusCode::FORBIDDEN, why).into_response()
}

/// Whether the `Host` header names this machine, ignoring the port.
fn is_this_machine(host: &HeaderValue) -> bool {
    let Ok(authority) = Authority::try_from(host.as_bytes()) else { return false };
    let name = authority.host().trim_start_matches('[').trim_end_matches(']');
    let machine = uname();
    let is_named = |own: &str| name.eq_ignore_ascii_case(own);
    match name.parse::<IpAddr>() {
        Ok(ip) => is_loopback(ip),
        Err(_) => is_named("localhost") || machine.nodename().to_str().is_ok_and(is_named),
    }
}

fn is_loopback(ip: IpAddr) -> bool {
    ip.to_canonical().is_loopback()
}

async fn serve(stream: TcpStream, router: Router) {
    let service = service_fn(move |request: Request<Incoming>| router.clone().oneshot(request));
    let connection = http1::Builder::new()
        .timer(TokioTimer::new())
        .header_read_timeout(REQUEST_TIME_MAX)
        .keep_alive(false)
        .serve_connection(TokioIo::new(stream), service);
    match timeout(CONNECTION_TIME_MAX, connection).await {
        Ok(Ok(())) => {}
        Ok(Err(error)) => tracing::debug!(%error, "an http connection broke"),
        Err(_) => tracing::debug!("an http connection took too long and was closed"),
    }
}

async fn metrics_page(State(app): State<AppState>) -> impl IntoResponse {
    let kind = "text/plain; version=0.0.4; charset=utf-8";
    ([(header::CONTENT_TYPE, kind)], app.metrics.text().await)
}

async fn ready_page(State(app): State<AppState>) -> impl IntoResponse {
    let report = app.ready.report();
    let status = if report.ready { StatusCode::OK } else { StatusCode::SERVICE_UNAVAILABLE };
    // This cannot fail, since a report only has simple fields.
    let text = serde_json::to_string(&report).unwrap_or_default() + "\n";
    (status, [(header::CONTENT_TYPE, "application/json")], text)
}

/// Whether a load balancer should send clients to this node.
async fn traffic_page(State(app): State<AppState>) -> (StatusCode, String) {
    match app.ready.traffic_problem() {
        None => (StatusCode::OK, "ok\n".to_owned()),
        Some(problem) => (StatusCode::SERVICE_UNAVAILABLE, format!("{problem}\n")),
    }
}

/// The tasks of all services, in the format of `http_sd_configs`. Each manager knows them.
async fn targets_page(State(app): State<AppState>) -> Response {
    let Some(manager) = &app.metrics.manager else {
        let why = "only managers know the tasks of the cluster: ask one of them\n";
        return (StatusCode::NOT_FOUND, why).into_response();
    };
    let state = Arc::clone(&manager.raft().state().borrow());
    let targets: Value = serving_tasks(&state).iter().map(target).collect();
    let json = [(header::CONTENT_TYPE, "application/json")];
    (json, targets.to_string() + "\n").into_response()
}

fn target(task: &ServingTask) -> Value {
    let ServingTask { address, task, service, revision, track, node } = task;
    json!({
        "targets": [address.to_string()],
        "labels": {
            "service": service.to_string(),
            "version": revision.to_string(),
            "track": track.to_string(),
            "task": task.to_string(),
            "node": node.to_string(),
        },
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    async fn status(host: Option<&str>) -> StatusCode {
        let router = with_host_check(Router::new().route("/", get(async || "ok\n")));
        let mut request = Request::new(Body::empty());
        if let Some(host) = host {
            request.headers_mut().insert(header::HOST, host.parse().unwrap());
        }
        router.oneshot(request).await.unwrap().status()
    }

    #[tokio::test]
    async fn foreign_host_header_is_forbidden() {
        let machine = uname();
        let own = machine.nodename().to_str().unwrap();
        for own in ["127.0.0.1:7401", "localhost:7401", "LOCALHOST", "[::1]:7401", own] {
            assert_eq!(status(Some(own)).await, StatusCode::OK, "{own}");
        }
        assert_eq!(status(None).await, StatusCode::OK);
        for other in ["evil.example:7401", "localhost.evil.example", "203.0.113.9", "a b"] {
            assert_eq!(status(Some(other)).await, StatusCode::FORBIDDEN, "{other}");
        }
    }
}
