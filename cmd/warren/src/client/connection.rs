//! The connection to a manager. If it breaks, the client fails over to another manager and retries
//! the requests that are safe to retry. Writes carry a request ID, so the cluster executes them
//! only once.

use super::local_node;
use super::managers::{self, Managers};
use crate::error::is_disconnect;
use crate::output;
use futures::future::BoxFuture;
use http_body_util::{BodyExt, Full};
use std::error::Error as _;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll};
use std::time::{Duration, Instant};
use tonic::body::Body;
use tonic::codegen::http::{Request, Response};
use tonic::transport::Channel;
use tonic::{Code, ConnectError, Status};
use tower::{Service, ServiceExt};
use warren_wire::request::REQUEST_ID;
use warren_wire::status::ApiError;

/// How long a command that waits, or that changes something, tries to reach a manager. This is
/// enough for several elections, each of which takes one or two seconds, and for the restart of the
/// only manager.
pub const FAILOVER_TIMEOUT: Duration = Duration::from_secs(30);
/// How long other requests are retried while there is no leader. An election takes about a second,
/// or four with relaxed timings.
pub const ELECTION_MAX: Duration = Duration::from_secs(5);
/// The initial retry delay, which doubles with each attempt.
const BACKOFF_MIN: Duration = Duration::from_millis(100);
/// The maximum retry delay.
const BACKOFF_MAX: Duration = Duration::from_secs(1);
/// Name prefixes of read-only RPCs.
const READS: [&str; 4] = ["Get", "List", "Explain", "Plan"];

/// Marks a unary request, which can be retried for this long.
#[derive(Clone, Copy)]
pub struct Retryable(pub Duration);

/// A connection to a manager of a cluster. Clones share the connection, and switch to another
/// manager together.
#[derive(Clone)]
pub struct Connection {
    shared: Arc<Shared>,
}

struct Shared {
    current: Mutex<Current>,
    managers: Managers,
}

/// The manager that the client talks to.
#[derive(Clone)]
struct Current {
    channel: Channel,
    /// Whether the client connected as the node of this machine. It then names the user in each
    /// request.
    as_node: bool,
}

/// Whether a request is safe to retry.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Idempotency {
    /// Yes: it only reads.
    Reads,
    /// Yes: the managers recognise its ID.
    HasId,
    /// No: it may change something twice.
    Unsafe,
}

impl Idempotency {
    fn of(request: &Request<Body>) -> Self {
        let call = request.uri().path().rsplit('/').next().unwrap_or_default();
        if request.headers().contains_key(REQUEST_ID) {
            Self::HasId
        } else if READS.iter().any(|start| call.starts_with(start)) {
            Self::Reads
        } else {
            Self::Unsafe
        }
    }
}

impl Connection {
    /// Creates a connection from `channel`. `managers` knows where to continue when it breaks.
    pub fn new(channel: Channel, managers: Managers) -> Self {
        let current = Mutex::new(Current { channel, as_node: false });
        Self { shared: Arc::new(Shared { current, managers }) }
    }

    fn current(&self) -> MutexGuard<'_, Current> {
        self.shared.current.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Fails over to a reachable manager. If there is none, keeps the connection, which reopens
    /// when its manager is back.
    pub async fn fail_over(&self) {
        let (found, as_node) = match &self.shared.managers {
            Managers::Login(context) => (Box::pin(managers::of_login(context)).await.ok(), false),
            Managers::Node(path) => (Box::pin(local_node::connect(path)).await, true),
        };
        if let Some(channel) = found {
            *self.current() = Current { channel, as_node };
        }
    }

    /// Sends a request once.
    async fn send(&self, mut request: Request<Body>) -> Result<Response<Body>, Status> {
        let Current { channel, as_node } = self.current().clone();
        if as_node {
            local_node::as_user(request.headers_mut());
        }
        let sent = channel.oneshot(request).await;
        sent.map_err(|error| Status::from_error(Box::new(error)))
    }

    /// Retries a request until a manager responds.
    async fn send_with_retries(
        self,
        request: Request<Body>,
        idempotency: Idempotency,
        timeout: Duration,
    ) -> Result<Response<Body>, Status> {
        let started_at = Instant::now();
        let (head, body) = request.into_parts();
        let body = body.collect().await?.to_bytes();

        let mut backoff = BACKOFF_MIN;
        let mut may_have_applied = false;
        loop {
            let copy = Request::from_parts(head.clone(), Body::new(Full::new(body.clone())));
            let status = match self.attempt(copy, idempotency).await {
                Ok(response) => return Ok(response),
                Err(status) => status,
            };

            may_have_applied |= !had_no_effect(&status);
            if !may_retry(idempotency, &status) || started_at.elapsed() + backoff > timeout {
                let is_unknown = may_have_applied && idempotency == Idempotency::HasId;
                return Err(if is_unknown { unknown_outcome(&status) } else { status });
            }

            // Only announce the first retry, and only if the retries may go on for long.
            if backoff == BACKOFF_MIN && timeout == FAILOVER_TIMEOUT {
                output::say(retrying(&status));
            }
            tokio::time::sleep(backoff).await;
            backoff = (backoff * 2).min(BACKOFF_MAX);
            self.fail_over().await;
        }
    }

    /// Sends a request once. Fails if no manager responds.
    async fn attempt(
        &self,
        request: Request<Body>,
        idempotency: Idempotency,
    ) -> Result<Response<Body>, Status> {
        let response = self.send(request).await?;
        let header_status = Status::from_header_map(response.headers());
        if idempotency == Idempotency::Unsafe || header_status.is_some() {
            // The response may be a long stream, so it is not read here.
            return match header_status {
                Some(status) if !is_definitive(&status) => Err(status),
                Some(_) | None => Ok(response),
            };
        }

        // Buffer the response, so that the call can still be retried if its body breaks off.
        let (head, body) = response.into_parts();
        let body = body.collect().await?;
        let status = body.trailers().and_then(Status::from_header_map);
        let status = status.ok_or_else(|| Status::unknown("the response was cut off"))?;
        if is_definitive(&status) {
            Ok(Response::from_parts(head, Body::new(body)))
        } else {
            Err(status)
        }
    }
}

/// Whether the status comes from a manager that knows the outcome.
fn is_definitive(status: &Status) -> bool {
    let is_ambiguous = matches!(
        status.code(),
        Code::Unavailable | Code::Unknown | Code::DeadlineExceeded | Code::Cancelled
    );
    !is_ambiguous && !is_disconnect(status)
}

/// Whether a request that got no response is certain to have had no effect.
fn had_no_effect(status: &Status) -> bool {
    if is_disconnect(status) {
        let mut causes = std::iter::successors(status.source(), |cause| (*cause).source());
        return causes.any(|cause| cause.is::<ConnectError>());
    }
    // A manager says this only if it is certain.
    status.code() == Code::Unavailable
}

/// Whether to retry a request that got no response.
fn may_retry(idempotency: Idempotency, status: &Status) -> bool {
    idempotency != Idempotency::Unsafe || had_no_effect(status)
}

/// Tells the user why a command takes longer.
pub fn retrying(status: &Status) -> String {
    if is_disconnect(status) {
        "connection lost, retrying".to_owned()
    } else {
        format!("{}; retrying", status.message())
    }
}

/// The error for the user if nobody knows whether the change was made. Its exit code is that of a
/// lost connection.
fn unknown_outcome(last: &Status) -> Status {
    let why = format!("it is not known whether the change was made: {}", last.message());
    let hint = "check with `warren audit` before you repeat the command";
    ApiError::new(Code::Unknown, why).hint(hint).into()
}

impl Service<Request<Body>> for Connection {
    type Response = Response<Body>;
    type Error = Status;
    type Future = BoxFuture<'static, Result<Response<Body>, Status>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Status>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: Request<Body>) -> Self::Future {
        let idempotency = Idempotency::of(&request);
        let timeout = request.extensions().get::<Retryable>().map(|Retryable(time)| *time);
        let connection = self.clone();
        Box::pin(async move {
            match timeout {
                Some(timeout) => connection.send_with_retries(request, idempotency, timeout).await,
                None => connection.send(request).await,
            }
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::error::{Error, Exit};

    fn request(path: &str) -> Request<Body> {
        Request::builder()
            .uri(format!("http://warren/warren.v1.{path}"))
            .body(Body::empty())
            .unwrap()
    }

    #[test]
    fn only_idempotent_requests_are_retried_on_unknown_outcome() {
        let mut restart = request("Services/RestartService");
        assert_eq!(Idempotency::of(&restart), Idempotency::Unsafe);
        restart.headers_mut().insert(REQUEST_ID, "1".parse().unwrap());
        assert_eq!(Idempotency::of(&restart), Idempotency::HasId);
        assert_eq!(Idempotency::of(&request("Nodes/GetNode")), Idempotency::Reads);

        let no_leader = Status::unavailable("there is no leader");
        let broken = Status::from_error(Box::new(std::io::Error::other("reset by peer")));
        for (status, unchanged) in [(&no_leader, true), (&broken, false)] {
            assert!(!is_definitive(status));
            assert_eq!(may_retry(Idempotency::Unsafe, status), unchanged);
            assert!(may_retry(Idempotency::Reads, status) && may_retry(Idempotency::HasId, status));
        }
        assert!(is_definitive(&Status::not_found("no service web")));
        assert_eq!(retrying(&broken), "connection lost, retrying");
        assert_eq!(retrying(&no_leader), "there is no leader; retrying");
        let unknown = Error::from(unknown_outcome(&broken));
        assert_eq!(unknown.exit, Exit::Unreachable as u8, "the work may not continue");
        assert!(unknown.hint.contains("before you repeat the command"), "{unknown}");
    }
}
