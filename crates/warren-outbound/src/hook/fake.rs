//! Test doubles for hooks: an in-memory implementation, and a server that the real implementation
//! can call.

use super::{HookError, Hooks, Message, RESPONSE_BYTES_MAX, Reply};
use async_trait::async_trait;
use hyper::StatusCode;
use std::collections::{BTreeMap, VecDeque};
use std::future;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;
use tokio::io::{AsyncBufReadExt, AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, BufReader};
use tokio::net::TcpListener;
use tokio::sync::watch;
use tokio::task::JoinSet;
use warren_core::objects::hook_call::HookCall;
use warren_core::spec::HookUrl;

/// How a receiver responds to a call.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum ScriptedResponse {
    /// Responds with this status and body.
    Status(u16, String),
    /// Redirects with 302 to another path of the same receiver.
    Redirect,
    /// Responds with 200 and this many bytes.
    Flood(usize),
    /// Never responds.
    Hang,
    /// Responds with 200 and a body that never ends.
    HangInBody,
    /// Closes the connection.
    Close,
    /// Responds with 200 and half a body, then closes the connection.
    Half,
}

impl ScriptedResponse {
    /// Responds with 200 and no body.
    #[must_use]
    pub fn yes() -> Self {
        Self::Status(200, String::new())
    }
}

/// The scripted responses for each path, and the calls received. A path's last response repeats,
/// and a path without any returns 200.
#[derive(Clone)]
pub struct Script {
    responses: Arc<Mutex<BTreeMap<String, VecDeque<ScriptedResponse>>>>,
    heard: watch::Sender<Vec<(String, Message)>>,
}

impl Default for Script {
    fn default() -> Self {
        Self { responses: Arc::default(), heard: watch::Sender::new(Vec::new()) }
    }
}

impl Script {
    /// Sets the responses for `path`, such as `/gate`.
    pub fn respond(&self, path: &str, responses: impl IntoIterator<Item = ScriptedResponse>) {
        let mut all = self.responses.lock().unwrap_or_else(PoisonError::into_inner);
        all.insert(path.to_owned(), responses.into_iter().collect());
    }

    /// All received calls with their paths, in order.
    #[must_use]
    pub fn heard(&self) -> watch::Receiver<Vec<(String, Message)>> {
        self.heard.subscribe()
    }

    fn take(&self, path: &str, message: Message) -> ScriptedResponse {
        self.heard.send_modify(|heard| heard.push((path.to_owned(), message)));
        let mut all = self.responses.lock().unwrap_or_else(PoisonError::into_inner);
        match all.get_mut(path) {
            Some(left) if left.len() > 1 => left.pop_front().unwrap_or_else(ScriptedResponse::yes),
            Some(left) => left.front().cloned().unwrap_or_else(ScriptedResponse::yes),
            None => ScriptedResponse::yes(),
        }
    }

    /// Responds as a [`Receiver`] would, without a network.
    pub(crate) async fn post(
        &self,
        url: &HookUrl,
        message: Message,
        timeout: Duration,
        bytes_max: usize,
    ) -> Result<Reply, HookError> {
        let (host, path) = split(url);
        let lost = |why: &str| HookError::Unreachable { host: host.clone(), why: why.to_owned() };
        let (code, mut body) = match self.take(&path, message) {
            ScriptedResponse::Status(code, body) => (code, body.into_bytes()),
            ScriptedResponse::Redirect => (302, Vec::new()),
            ScriptedResponse::Flood(bytes) => (200, vec![b'x'; bytes.min(bytes_max)]),
            ScriptedResponse::Close | ScriptedResponse::Half => {
                return Err(lost("the connection ended"));
            }
            ScriptedResponse::Hang | ScriptedResponse::HangInBody => {
                let _ = tokio::time::timeout(timeout, future::pending::<()>()).await;
                return Err(HookError::Timeout { host, timeout });
            }
        };

        body.truncate(bytes_max);
        let status = StatusCode::from_u16(code);
        let status = status.map_err(|_| lost("it responded with an invalid status"))?;
        Ok(Reply { host, status, body, headers: Default::default() })
    }
}

/// Hooks that respond from a script.
#[derive(Clone, Default)]
pub struct FakeHooks {
    /// The script.
    pub script: Script,
}

#[async_trait]
impl Hooks for FakeHooks {
    async fn call(&self, call: &HookCall) -> Result<(), HookError> {
        let hook = &call.hook;
        let reply = self
            .script
            .post(&hook.url, Message::of(call), hook.timeout, RESPONSE_BYTES_MAX)
            .await?;
        reply.into_success_body(hook.key.as_ref().map(|key| key.0.as_str())).map(drop)
    }
}

/// The host without its port, and the path.
fn split(url: &HookUrl) -> (String, String) {
    let rest = url.as_str().split_once("://").map_or("", |(_, rest)| rest);
    let (authority, path) = rest.split_once('/').unwrap_or((rest, ""));
    let host = authority.rsplit_once(':').map_or(authority, |(host, _)| host);
    (host.to_owned(), format!("/{path}"))
}

/// An HTTP server that responds from a script.
pub struct Receiver {
    /// The script.
    pub script: Script,
    port: u16,
    _server: JoinSet<()>,
}

impl Receiver {
    /// Starts a server on a free local port. It runs until dropped.
    ///
    /// # Errors
    /// There is no free port.
    pub async fn start(script: Script) -> std::io::Result<Self> {
        let listener = TcpListener::bind(("127.0.0.1", 0)).await?;
        let port = listener.local_addr()?.port();
        let mut server = JoinSet::new();
        let responses = script.clone();
        server.spawn(async move {
            let mut calls = JoinSet::new();
            while let Ok((stream, _)) = listener.accept().await {
                let script = responses.clone();
                calls.spawn(async move {
                    // The caller notices if the call fails.
                    let _ = serve(stream, &script).await;
                });
            }
        });
        Ok(Self { script, port, _server: server })
    }

    /// The URL of `path`, as in `/gate`.
    #[must_use]
    pub fn url(&self, path: &str) -> String {
        format!("http://127.0.0.1:{}{path}", self.port)
    }
}

/// Serves one request.
///
/// # Errors
/// The caller has disconnected, or does not send HTTP.
pub async fn serve(
    stream: impl AsyncRead + AsyncWrite + Unpin,
    script: &Script,
) -> std::io::Result<()> {
    let mut stream = BufReader::new(stream);
    let (path, message) = read_request(&mut stream).await?;
    let head = |status: u16, more: &str, bytes: usize| {
        format!("HTTP/1.1 {status} X\r\n{more}content-length: {bytes}\r\n\r\n")
    };

    match script.take(&path, message) {
        ScriptedResponse::Status(status, body) => {
            let text = head(status, "", body.len()) + &body;
            stream.write_all(text.as_bytes()).await?;
        }
        ScriptedResponse::Redirect => {
            stream.write_all(head(302, "location: /elsewhere\r\n", 0).as_bytes()).await?;
        }
        ScriptedResponse::Flood(bytes) => {
            stream.write_all(head(200, "", bytes).as_bytes()).await?;
            stream.write_all(&vec![b'x'; bytes]).await?;
        }
        ScriptedResponse::HangInBody => {
            stream.write_all(head(200, "", 10).as_bytes()).await?;
            stream.flush().await?;
            future::pending::<()>().await;
        }
        ScriptedResponse::Half => {
            stream.write_all((head(200, "", 10) + "{\"a\"").as_bytes()).await?
        }
        ScriptedResponse::Hang => future::pending::<()>().await,
        ScriptedResponse::Close => {}
    }
    stream.shutdown().await
}

async fn read_request(
    stream: &mut (impl AsyncBufReadExt + Unpin),
) -> std::io::Result<(String, Message)> {
    let mut line = String::new();
    stream.read_line(&mut line).await?;
    let path = line.split(' ').nth(1).unwrap_or_default().to_owned();

    let mut received = BTreeMap::new();
    loop {
        line.clear();
        if stream.read_line(&mut line).await? == 0 || line.trim().is_empty() {
            break;
        }
        if let Some((name, value)) = line.split_once(':') {
            received.insert(name.trim().to_ascii_lowercase(), value.trim().to_owned());
        }
    }

    let length = received.get("content-length").and_then(|text| text.parse().ok()).unwrap_or(0);
    let mut body = vec![0; length];
    stream.read_exact(&mut body).await?;

    let names = [
        "content-type",
        "user-agent",
        "authorization",
        "x-warren-event",
        "idempotency-key",
        "x-warren-signature",
    ];
    let headers =
        names.into_iter().filter_map(|name| Some((name, received.get(name)?.clone()))).collect();
    Ok((path, Message { headers, body }))
}
