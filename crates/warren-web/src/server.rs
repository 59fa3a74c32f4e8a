//! Serves the dashboard over HTTP.

use crate::api::{Api, Transport, limited};
use crate::auth::{Auth, AuthMode};
use crate::connection_limiter::ConnectionLimiter;
use crate::failure::Failure;
use crate::pages;
use crate::sessions::{SESSION_LIFETIME, Visitor};
use axum::body::Body;
use axum::http::Request;
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::{TokioIo, TokioTimer};
use std::cell::Cell;
use std::convert::Infallible;
use std::fmt;
use std::sync::Arc;
use std::time::Duration;
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};
use tokio_util::sync::CancellationToken;

/// Maximum open connections; further clients wait. Each open page holds one, and browsers keep a
/// few idle ones.
const CONNECTIONS_MAX: usize = 2_000;
/// Maximum unauthenticated connections. Beyond that the oldest is evicted, so half of all
/// connections always remain available to logged-in visitors.
const UNAUTHENTICATED_MAX: usize = CONNECTIONS_MAX / 2;
/// Timeout for reading request headers, which doubles as the idle timeout. Browsers simply
/// reconnect.
const HEAD_TIMEOUT: Duration = Duration::from_secs(30);
/// Maximum size of the request headers. It's generous because browsers send the cookies of every
/// server on 127.0.0.1.
const HEAD_BYTES_MAX: usize = 64 * 1024;
/// Backoff after a failed accept, for example when the process is out of file descriptors.
const ACCEPT_BACKOFF: Duration = Duration::from_millis(100);

/// The dashboard, with its sessions. Clones share them.
#[derive(Clone)]
pub struct Dashboard {
    auth: Arc<Auth>,
}

/// Why the dashboard cannot start, or cannot create a link.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct StartError {
    /// What happened, and why.
    pub message: String,
    /// What to do next. Empty if the message says it.
    pub hint: String,
}

impl fmt::Display for StartError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.message)
    }
}

impl std::error::Error for StartError {}

impl From<Failure> for StartError {
    fn from(Failure { message, hint, .. }: Failure) -> Self {
        Self { message, hint }
    }
}

impl Dashboard {
    /// A single-user dashboard, accessible only through its links. Serve it on loopback only.
    #[must_use]
    pub fn personal() -> Self {
        Self::new(AuthMode::Links)
    }

    /// A team dashboard, where users log in with access tokens. It rejects requests that didn't
    /// arrive over HTTPS. Other machines must only be able to reach it through the data plane.
    #[must_use]
    pub fn shared(transport: Transport) -> Self {
        Self::new(AuthMode::Tokens(limited(transport)))
    }

    fn new(mode: AuthMode) -> Self {
        Self { auth: Arc::new(Auth::new(mode, pages::all())) }
    }

    /// Creates a single-use link with the permissions of `api`, and returns its path.
    ///
    /// # Errors
    /// The cluster is unavailable or doesn't recognize the caller.
    pub async fn link(&self, api: Api) -> Result<String, StartError> {
        let caller = api.caller().await?;
        let visitor = Visitor { api, caller, until: Instant::now() + SESSION_LIFETIME };
        Ok(self.auth.sessions().link(visitor)?)
    }

    /// Serves until it is dropped, which closes all connections.
    pub async fn run(self, listener: TcpListener) {
        let limiter = ConnectionLimiter::new(UNAUTHENTICATED_MAX);
        let mut open = JoinSet::new();
        loop {
            tokio::select! {
                Some(_) = open.join_next(), if !open.is_empty() => {}
                accepted = listener.accept(), if open.len() < CONNECTIONS_MAX => match accepted {
                    Ok((stream, _)) => {
                        open.spawn(serve(stream, Arc::clone(&self.auth), Arc::clone(&limiter)));
                    }
                    Err(error) => {
                        tracing::warn!(%error, "a connection to the dashboard was not accepted");
                        sleep(ACCEPT_BACKOFF).await;
                    }
                }
            }
        }
    }
}

/// Serves a connection until it closes or a newer unauthenticated connection evicts it.
async fn serve(stream: TcpStream, auth: Arc<Auth>, limiter: Arc<ConnectionLimiter>) {
    // Disable Nagle's algorithm. If that fails, small updates just arrive later.
    let _ = stream.set_nodelay(true);

    let eviction = CancellationToken::new();
    let evicted = eviction.clone();
    // A connection counts as unauthenticated until its first request.
    let permit = Cell::new(Some(limiter.acquire(&eviction)));
    let service = service_fn(move |request: Request<Incoming>| {
        // The data plane reuses a connection for different users, so check every request.
        drop(permit.take());
        if auth.session(request.headers()).is_none() {
            permit.set(Some(limiter.acquire(&eviction)));
        }
        let auth = Arc::clone(&auth);
        async move { Ok::<_, Infallible>(auth.respond(request.map(Body::new)).await) }
    });

    let connection = http1::Builder::new()
        .timer(TokioTimer::new())
        .header_read_timeout(HEAD_TIMEOUT)
        .max_buf_size(HEAD_BYTES_MAX)
        .serve_connection(TokioIo::new(stream), service);
    tokio::select! {
        served = connection => if let Err(error) = served {
            tracing::debug!(%error, "a connection to the dashboard broke");
        },
        () = evicted.cancelled() => {
            tracing::debug!("a connection to the dashboard was closed for a newer one");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::sessions::tests::visitor;
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::time::timeout;

    #[tokio::test]
    async fn only_unauthenticated_connections_are_evicted() {
        let auth = Arc::new(Auth::new(AuthMode::Links, pages::all()));
        let ann = visitor(&["view"], SESSION_LIFETIME);
        let ann = auth.sessions().start(ann, Instant::now()).unwrap();
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let (strangers, mut open) = (ConnectionLimiter::new(1), JoinSet::new());
        let mut connect = async || {
            let client = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
            let (stream, _) = listener.accept().await.unwrap();
            open.spawn(serve(stream, Arc::clone(&auth), Arc::clone(&strangers)));
            client
        };
        let (base, cookie) = (&ann.session.base, ann.secret.to_text());
        let request = |option: &str| {
            let head = format!("GET {base}none HTTP/1.1\r\nhost: localhost\r\n");
            format!("{head}cookie: warren={}\r\nconnection: {option}\r\n\r\n", *cookie)
        };
        let mut page = connect().await;
        page.write_all(request("keep-alive").as_bytes()).await.unwrap();
        page.read_exact(&mut [0; 12]).await.unwrap();

        let mut first = connect().await;
        let _second = connect().await;
        let mut byte = [0];
        let end = timeout(HEAD_TIMEOUT / 3, first.read(&mut byte)).await;
        assert_eq!(end.expect("it is evicted immediately").unwrap(), 0);

        page.write_all(request("close").as_bytes()).await.unwrap();
        let mut rest = String::new();
        page.read_to_string(&mut rest).await.unwrap();
        assert!(rest.contains("HTTP/1.1 404"), "{rest}");
    }
}
