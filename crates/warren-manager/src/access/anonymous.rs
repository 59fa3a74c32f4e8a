//! Limits on unauthenticated calls, which present neither a token nor a node certificate: joins,
//! certificate renewals and health checks. Their total memory use is bounded, and each has a
//! timeout.

use super::connection::Connection;
use super::rate_limit::CallerKey;
use http_body_util::{BodyExt, LengthLimitError, Limited};
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;
use tokio::time::timeout;
use tonic::Status;
use tonic::body::Body;
use tonic::codegen::http::{Request, Response};
use warren_wire::status::{Code, api_status};

/// Timeout for a call, from its first byte to the end of the response. A call takes milliseconds
/// unless there's an election.
const TIME_MAX: Duration = Duration::from_secs(30);
/// Maximum concurrent unauthenticated calls. Each uses at most 80 KiB including headers, or 40 MiB
/// in total.
const CALLS_MAX: usize = 512;
/// Maximum size of a join or renewal request, which carries a CSR and the machine's facts and
/// labels.
const MEMBERSHIP_BYTES_MAX: usize = 64 * 1024;
/// Maximum size of any other request. A health check only names a service.
const BYTES_MAX: usize = 16 * 1024;

/// The path prefix of calls that carry their token or key in the request body.
const MEMBERSHIP: &str = "/warren.internal.v1.Membership/";

/// The open unauthenticated calls.
#[derive(Clone, Default)]
pub(super) struct AnonymousCalls(Arc<Mutex<Calls>>);

#[derive(Default)]
struct Calls {
    next: u64,
    open: BTreeMap<u64, (CallerKey, Connection)>,
}

/// A guard that counts a call as open until dropped.
pub(super) struct Call {
    of: AnonymousCalls,
    id: u64,
}

impl AnonymousCalls {
    /// Registers a call by `who` on `connection`. At the limit, it closes the connection of the
    /// busiest caller's oldest call.
    pub(super) fn enter(&self, who: CallerKey, connection: Connection) -> Call {
        let mut calls = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if calls.open.len() >= CALLS_MAX {
            calls.make_room();
        }
        let id = calls.next;
        calls.next += 1;
        calls.open.insert(id, (who, connection));
        Call { of: self.clone(), id }
    }
}

impl Calls {
    fn make_room(&mut self) {
        let mut counts = BTreeMap::new();
        for (who, _) in self.open.values() {
            *counts.entry(who).or_insert(0_usize) += 1;
        }
        let busiest =
            counts.into_iter().max_by_key(|(_, count)| *count).map(|(who, _)| who.clone());

        let oldest = self.open.iter().find(|(_, (who, _))| Some(who) == busiest.as_ref());
        let Some((&id, _)) = oldest else { return };
        if let Some((_, connection)) = self.open.remove(&id) {
            connection.cut();
        }
    }
}

impl Drop for Call {
    fn drop(&mut self) {
        self.of.0.lock().unwrap_or_else(PoisonError::into_inner).open.remove(&self.id);
    }
}

/// Buffers the whole request, passes it to `handle`, and buffers the whole response, so that no
/// unauthenticated call keeps running in the background.
pub(super) async fn serve<E, F>(
    request: Request<Body>,
    handle: impl FnOnce(Request<Body>) -> F,
) -> Result<Response<Body>, E>
where
    F: Future<Output = Result<Response<Body>, E>>,
{
    let served = timeout(TIME_MAX, async {
        let request = match buffer_request(request).await {
            Ok(request) => request,
            Err(status) => return Ok(status.into_http()),
        };
        let (head, body) = handle(request).await?.into_parts();
        Ok(match body.collect().await {
            Ok(body) => Response::from_parts(head, Body::new(body)),
            Err(status) => status.into_http(),
        })
    });

    served.await.unwrap_or_else(|_| {
        let why = format!("a call without a token or a certificate may take at most {TIME_MAX:?}");
        Ok(api_status(Code::DeadlineExceeded, why).into_http())
    })
}

async fn buffer_request(request: Request<Body>) -> Result<Request<Body>, Status> {
    let member = request.uri().path().starts_with(MEMBERSHIP);
    let limit = if member { MEMBERSHIP_BYTES_MAX } else { BYTES_MAX };
    let (head, body) = request.into_parts();
    match Limited::new(body, limit).collect().await {
        Ok(body) => Ok(Request::from_parts(head, Body::new(body))),
        Err(error) if error.is::<LengthLimitError>() => Err(api_status(
            Code::ResourceExhausted,
            format!(
                "the request has more than {limit} bytes, the limit without a token or a certificate"
            ),
        )),
        Err(error) => {
            Err(api_status(Code::Cancelled, format!("the request was interrupted: {error}")))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::net::SocketAddr;
    use std::time::Instant;

    #[test]
    fn busiest_caller_is_evicted_at_the_limit() {
        let strangers = AnonymousCalls::default();
        let enter = |host: u8| {
            let peer = SocketAddr::from(([192, 0, 2, host], 1000));
            let connection = Connection::new(peer, Instant::now());
            (strangers.enter(CallerKey::at(Some(peer.ip())), connection.clone()), connection)
        };
        let first = enter(1);
        let many: Vec<_> = (1..CALLS_MAX).map(|_| enter(2)).collect();
        let last = enter(3);
        assert!(many[0].1.ends().is_cancelled());
        let others = many[1..].iter().chain([&first, &last]);
        assert!(others.into_iter().all(|(_, connection)| !connection.ends().is_cancelled()));
        drop((first, many, last));
        assert!(strangers.0.lock().unwrap().open.is_empty());
    }
}
