//! Transparently proxies calls to the leader, including streaming ones.

use super::principal::SOCKET;
use super::{Principal, Remote};
use http_body_util::BodyExt;
use std::collections::BTreeSet;
use std::error::Error;
use std::sync::{Arc, Mutex, PoisonError};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tonic::body::Body;
use tonic::codegen::http::{HeaderMap, HeaderValue, Request, Response};
use tonic::transport::Channel;
use tonic::{ConnectError, Status};
use tower::ServiceExt;
use warren_core::id::NodeId;
use warren_wire::channel::{Dialer, ShutdownGuard};
use warren_wire::pki::Fingerprint;
use warren_wire::status::ApiError;

/// The header with the name of the original caller, percent-encoded.
const NAME: &str = "warren-caller";
/// The header with the caller's roles, separated by commas.
const ROLES: &str = "warren-caller-roles";
/// The header with the caller's address, percent-encoded. For an unauthenticated caller, it's the
/// only one of the three.
const FROM: &str = "warren-caller-from";
/// The header with the scope of the caller's token, as percent-encoded JSON.
const SCOPE: &str = "warren-caller-scope";
/// The header that marks a forwarded request. A request is forwarded only once.
const HOPS: &str = "warren-hops";

/// The exec call. While the command isn't reading its input, the leader can only tell that the
/// caller is gone from the connection closing.
const EXEC: &str = "/warren.v1.Tasks/Exec";
/// Maximum exec calls with a dedicated connection, since the leader accepts only 64 connections per
/// manager. Any more share one.
const EXEC_CONNECTIONS_MAX: usize = 32;

/// Forwards calls to the leader.
#[derive(Clone, Debug)]
pub struct Forward {
    dialer: Dialer,
    /// Permits for dedicated exec connections.
    execs: Arc<Semaphore>,
    /// The cached channel to the last known leader.
    cached: Arc<Mutex<Option<LeaderChannel>>>,
}

#[derive(Debug)]
struct LeaderChannel {
    node: NodeId,
    address: String,
    channel: Channel,
}

impl Forward {
    /// Forwards calls over the connections of `dialer`.
    #[must_use]
    pub fn new(dialer: Dialer) -> Self {
        let execs = Arc::new(Semaphore::new(EXEC_CONNECTIONS_MAX));
        Self { dialer, execs, cached: Arc::default() }
    }

    /// Whether this key belongs to a manager known from a source other than the Raft log.
    pub(super) fn knows(&self, key: &Fingerprint) -> bool {
        self.dialer.knows(key)
    }

    /// Forwards a request of `principal` to the leader `node` at `address`.
    ///
    /// # Errors
    /// The leader is unreachable, or the request was already forwarded once; either way nothing was
    /// changed. If the connection broke after the request was sent, the outcome is unknown and the
    /// code is `UNKNOWN`.
    pub(super) async fn send(
        &self,
        node: NodeId,
        address: &str,
        principal: &Principal,
        mut request: Request<Body>,
    ) -> Result<Response<Body>, Status> {
        let peer = request.extensions().get::<Remote>().map(|remote| remote.connection.peer().ip());
        let headers = request.headers_mut();
        if headers.contains_key(HOPS) {
            let why = "the leader changed while the request was on its way";
            return Err(ApiError::unavailable(why).into());
        }
        headers.insert(HOPS, HeaderValue::from_static("1"));

        // Strip any identity headers that the client set, to prevent spoofing. An unauthenticated
        // caller's token or key is in the request itself.
        headers.remove(NAME);
        headers.remove(ROLES);
        headers.remove(FROM);
        headers.remove(SCOPE);
        if !vouch(principal, headers)
            && let Some(peer) = peer
            && let Ok(from) = HeaderValue::from_str(&peer.to_string())
        {
            headers.insert(FROM, from);
        }

        let dedicated = match request.uri().path() {
            EXEC => self.dedicated_connection(node, address).await,
            _ => None,
        };
        let (channel, guard) = match dedicated {
            Some((channel, guard)) => (channel, Some(guard)),
            None => (self.channel(node, address)?, None),
        };

        match channel.oneshot(request).await {
            Ok(response) => Ok(hold_until_sent(response, guard)),
            Err(error) => {
                // Drop the cached channel, so that the next call reconnects.
                self.cached.lock().unwrap_or_else(PoisonError::into_inner).take();
                Err(transport_error(address, &error).into())
            }
        }
    }

    /// A dedicated connection for one call, and the guard that keeps it open. `None` if there are
    /// too many, or the leader is unreachable.
    async fn dedicated_connection(
        &self,
        node: NodeId,
        address: &str,
    ) -> Option<(Channel, (ShutdownGuard, OwnedSemaphorePermit))> {
        let permit = Arc::clone(&self.execs).try_acquire_owned().ok()?;
        let (channel, hang_up) = self.dialer.connect_to_manager(node, address).await.ok()?;
        Some((channel, (hang_up, permit)))
    }

    fn channel(&self, node: NodeId, address: &str) -> Result<Channel, Status> {
        let mut cached = self.cached.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(leader) = cached.as_ref()
            && leader.node == node
            && leader.address == address
        {
            return Ok(leader.channel.clone());
        }

        let channel = self.dialer.to_manager(node, address);
        let channel = channel.map_err(|error| ApiError::unavailable(error.to_string()))?;
        *cached =
            Some(LeaderChannel { node, address: address.to_owned(), channel: channel.clone() });
        Ok(channel)
    }
}

/// Adds the caller's name and roles to a request to another manager. Managers trust these headers
/// only from each other. Returns whether the caller is authenticated.
pub fn vouch(principal: &Principal, headers: &mut HeaderMap) -> bool {
    let Some((by, roles)) = principal.vouch() else { return false };
    let value = |text: &str| HeaderValue::from_str(&encode(text));
    let scope = serde_json::to_string(&principal.scope()).unwrap_or_default();
    if let Ok(name) = value(&by.name)
        && let Ok(roles) = value(&roles)
        && let Ok(from) = value(&by.from)
        && let Ok(scope) = value(&scope)
    {
        headers.insert(SCOPE, scope);
        headers.insert(NAME, name);
        headers.insert(ROLES, roles);
        headers.insert(FROM, from);
    }
    true
}

/// Holds `guard` until the whole response has been sent or the caller is gone.
pub(super) fn hold_until_sent(
    response: Response<Body>,
    guard: impl Send + 'static,
) -> Response<Body> {
    response.map(|body| {
        Body::new(body.map_frame(move |frame| {
            let _guard = &guard;
            frame
        }))
    })
}

/// The error for a request that got no response from the leader.
fn transport_error(leader: &str, error: &(dyn Error + 'static)) -> ApiError {
    let mut causes = std::iter::successors(Some(error), |error| (*error).source());
    if causes.any(|cause| cause.is::<ConnectError>()) {
        return ApiError::unavailable(format!("the leader at {leader} cannot be reached")).hint(
            "nothing was changed: try again in a moment. If it's gone for good and no other manager takes over, \
             see `warren cluster recover --help`",
        );
    }
    ApiError::unsure(format!("the connection to the leader at {leader} broke before it responded"))
}

/// Reads the original caller from a request that the manager `via` forwarded.
pub(super) fn vouched(headers: &HeaderMap, via: &str) -> Option<Principal> {
    let text = |key| headers.get(key).and_then(|value: &HeaderValue| value.to_str().ok());
    let (Some(name), Some(roles)) = (text(NAME), text(ROLES)) else {
        return Some(Principal::Anonymous { address: Some(text(FROM)?.parse().ok()?) });
    };

    let roles: BTreeSet<String> =
        decode(roles).split(',').filter(|role| !role.is_empty()).map(str::to_owned).collect();
    let from = match decode(text(FROM).unwrap_or_default()) {
        from if from == SOCKET => format!("{from} of {via}"),
        from => from,
    };
    // Returning `None` would leave the caller with the forwarding manager's permissions.
    let Ok(scope) = serde_json::from_str(&decode(text(SCOPE).unwrap_or("null"))) else {
        return Some(Principal::Anonymous { address: None });
    };
    Some(Principal::Person { name: decode(name), roles, from, scope })
}

/// Percent-encodes text for a header value, escaping `%` and every byte that isn't visible ASCII.
fn encode(text: &str) -> String {
    use std::fmt::Write;

    let mut encoded = String::new();
    for byte in text.bytes() {
        if byte.is_ascii_graphic() && byte != b'%' {
            encoded.push(char::from(byte));
        } else {
            let _ = write!(encoded, "%{byte:02x}");
        }
    }
    encoded
}

fn decode(text: &str) -> String {
    let mut bytes = Vec::with_capacity(text.len());
    let mut rest = text.as_bytes();
    while let Some((first, after)) = rest.split_first() {
        let digits = after.get(..2).and_then(|two| std::str::from_utf8(two).ok());
        let byte = digits.and_then(|two| u8::from_str_radix(two, 16).ok());
        match (first, byte) {
            (b'%', Some(byte)) => {
                bytes.push(byte);
                rest = &after[2..];
            }
            _ => {
                bytes.push(*first);
                rest = after;
            }
        }
    }
    String::from_utf8_lossy(&bytes).into_owned()
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    proptest! {
        #[test]
        fn any_name_survives_the_headers(name in ".*", role in "[a-z-]{1,20}", from in ".*") {
            prop_assume!(from != SOCKET);
            let principal = Principal::Person { name, roles: [role].into(), from, scope: None };
            let (by, roles) = principal.vouch().unwrap();
            let mut headers = HeaderMap::new();
            headers.insert(NAME, HeaderValue::from_str(&encode(&by.name)).unwrap());
            headers.insert(ROLES, HeaderValue::from_str(&encode(&roles)).unwrap());
            headers.insert(FROM, HeaderValue::from_str(&encode(&by.from)).unwrap());
            prop_assert_eq!(vouched(&headers, "n2"), Some(principal));
        }

        #[test]
        fn decode_never_panics(text in "[ -~]*") {
            let _ = decode(&text);
        }
    }

    #[test]
    fn only_authenticated_callers_are_vouched_for() {
        assert_eq!(Principal::Anonymous { address: None }.vouch(), None);
        let (root, roles) = Principal::Local { uid: 0 }.vouch().unwrap();
        assert_eq!((root.name.as_str(), root.from.as_str()), ("root", SOCKET));
        assert_eq!(roles, "admin");
        let mut headers = HeaderMap::new();
        assert_eq!(vouched(&headers, "n2"), None);
        headers.insert(FROM, HeaderValue::from_static("192.0.2.1"));
        let address = Some([192, 0, 2, 1].into());
        assert_eq!(vouched(&headers, "n2"), Some(Principal::Anonymous { address }));
    }

    #[test]
    fn socket_origin_is_attributed_to_the_forwarding_manager() {
        let mut headers = HeaderMap::new();
        for (key, value) in [(NAME, "root"), (ROLES, "admin"), (FROM, SOCKET)] {
            headers.insert(key, HeaderValue::from_static(value));
        }
        let by = vouched(&headers, "n2").unwrap().actor();
        assert_eq!((by.name.as_str(), by.from.as_str()), ("root", "socket of n2"));
    }
}
