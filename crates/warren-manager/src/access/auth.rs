//! Authentication and authorization middleware, which runs before every call.

use super::anonymous::{self, AnonymousCalls};
use super::forward::{self, Forward};
use super::forwarded_stream::until_leader_is_lost;
use super::permissions::{Permission, ServedBy, need};
use super::quotas::{CallQuotas, Resource};
use super::rate_limit::{AuthThrottle, CallerKey, RateLimit, retry_later};
use super::revocation::{Token, revoked};
use super::{Connection, Principal, Remote, scope};
use crate::api::{STALE_HINT, leaderless};
use crate::wall_clock::wall_now;
use crate::{managers, metrics};
use futures::future::BoxFuture;
use http_body_util::{BodyExt as _, Limited};
use std::any::Any;
use std::net::IpAddr;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll};
use std::time::Duration;
use tokio::time::Instant;
use tonic::Status;
use tonic::body::Body;
use tonic::codegen::http::header::AUTHORIZATION;
use tonic::codegen::http::{HeaderValue, Request, Response};
use tower::{Layer, Service};
use warren_core::State;
use warren_core::id::NodeId;
use warren_raft::{Leadership, Raft};
use warren_wire::pki::{AccessToken, TokenSecret};
use warren_wire::status::{ASK_FOR_ROLE, ApiError, Code, EPOCH, REMOVED, STALE, api_status};

/// Limits on draining the body of a rejected request, in bytes and in time.
const REFUSED_BYTES_MAX: usize = 64 * 1024;
const REFUSED_WAIT: Duration = Duration::from_millis(250);
/// How long a leader that has handed over may still take to respond to a forwarded call.
const DEPOSED_GRACE: Duration = Duration::from_secs(2);

/// Wraps a service in an [`Auth`].
#[derive(Clone)]
pub struct AuthLayer {
    raft: Raft,
    forward: Forward,
    rate_limit: Arc<Mutex<RateLimit>>,
    throttle: AuthThrottle,
    quotas: CallQuotas,
    anonymous: AnonymousCalls,
}

impl AuthLayer {
    /// Creates the layer. `raft` knows the nodes and the leader. A caller that is not a node may
    /// make `calls_per_second`; 0 means no limit.
    #[must_use]
    pub fn new(raft: Raft, forward: Forward, calls_per_second: u32) -> Self {
        let rate_limit = Arc::new(Mutex::new(RateLimit::new(calls_per_second)));
        let throttle = AuthThrottle::new();
        let quotas = CallQuotas::default();
        let anonymous = AnonymousCalls::default();
        Self { raft, forward, rate_limit, throttle, quotas, anonymous }
    }
}

impl<S> Layer<S> for AuthLayer {
    type Service = Auth<S>;

    fn layer(&self, inner: S) -> Auth<S> {
        Auth { inner, layer: self.clone() }
    }
}

/// Passes authorized calls through, with the [`Principal`] in their extensions.
#[derive(Clone)]
pub struct Auth<S> {
    inner: S,
    layer: AuthLayer,
}

/// Where a call is handled.
enum Destination {
    Here,
    Leader {
        node: NodeId,
        address: String,
        principal: Principal,
        need: Permission,
        served_by: ServedBy,
    },
}

/// A call that passed the check.
struct Admitted {
    destination: Destination,
    /// Whether the caller is unauthenticated. False if another manager forwarded the call.
    is_anonymous: bool,
    /// A guard that counts the call as open until the whole response has been sent.
    guard: Box<dyn Any + Send>,
}

/// The caller of a request.
struct Authenticated {
    principal: Principal,
    /// Whether another manager forwarded the call and vouches for the caller.
    forwarded: bool,
}

impl AuthLayer {
    fn admit(&self, request: &mut Request<Body>) -> Result<Admitted, Status> {
        let path = request.uri().path();
        let resource = Resource::of(path);
        let (need, served_by) = need(path).ok_or_else(|| {
            let excerpt: String = path.chars().take(100).collect();
            api_status(
                Code::Unimplemented,
                format!("there is no call {excerpt}: is the client newer?"),
            )
        })?;
        let state = Arc::clone(&self.raft.state().borrow());
        let connection =
            request.extensions().get::<Remote>().map(|remote| remote.connection.clone());
        let call_guard = connection.as_ref().map(Connection::call);

        let Authenticated { principal, forwarded } = self.authenticate(request, &state, need)?;
        self.authorize(&principal, path, need, &state)?;
        let destination = self.destination(request, &principal, need, served_by);

        let is_anonymous = match &principal {
            // The forwarding manager has already applied the limits.
            Principal::Anonymous { .. } | Principal::Removed { .. } => !forwarded,
            Principal::Local { .. } | Principal::Node { .. } | Principal::Person { .. } => false,
        };
        let guard: Box<dyn Any + Send> = match (CallerKey::of(&principal, need), connection) {
            (Some(caller), Some(connection)) if is_anonymous => {
                Box::new((call_guard, self.anonymous.enter(caller, connection)))
            }
            (Some(caller), _) if !is_anonymous => {
                Box::new((call_guard, self.quotas.take(caller, resource)?))
            }
            (_, _) => Box::new(call_guard),
        };

        request.extensions_mut().insert(principal);
        Ok(Admitted { destination, is_anonymous, guard })
    }

    /// Checks that the call is within the caller's scope and permissions.
    fn authorize(
        &self,
        principal: &Principal,
        path: &str,
        need: Permission,
        state: &State,
    ) -> Result<(), Status> {
        if principal.scope().is_some() && need != Permission::Nothing && !scope::allows(path) {
            let message = "this token is limited to some apps, and that call isn't: use `warren deploy` or `warren app`";
            return Err(api_status(Code::PermissionDenied, message));
        }

        if !principal.may(need) {
            metrics::warren_calls_refused_total(need.label()).increment(1);
            let mut status = refusal(principal, need, &self.raft);
            if let (Principal::Removed { .. }, Permission::Manager) = (principal, need) {
                // The epoch lets a manager find out that the cluster was restored without it.
                let epoch = state.cluster().map_or(0, |cluster| cluster.epoch);
                status.metadata_mut().insert(EPOCH, epoch.into());
            }
            if let Principal::Removed { key, .. } = principal
                && state.was_removed(&key.to_string())
            {
                status.metadata_mut().insert(REMOVED, 1.into());
            }
            return Err(status);
        }
        Ok(())
    }

    /// Decides whether to forward a call. Without a leader to forward to, it's handled here.
    fn destination(
        &self,
        request: &Request<Body>,
        principal: &Principal,
        need: Permission,
        served_by: ServedBy,
    ) -> Destination {
        let is_local = match served_by {
            ServedBy::Here => true,
            ServedBy::Leader => false,
            ServedBy::Read => request.headers().contains_key(STALE),
        };
        if is_local {
            return Destination::Here;
        }

        let leadership = *self.raft.leadership().borrow();
        let Leadership::Follower { leader } = leadership else { return Destination::Here };
        let Some(address) = self.raft.status().voters.get(&leader).cloned() else {
            return Destination::Here;
        };
        Destination::Leader { node: leader, address, principal: principal.clone(), need, served_by }
    }

    /// Authenticates the caller and applies the rate limit.
    fn authenticate(
        &self,
        request: &Request<Body>,
        state: &State,
        need: Permission,
    ) -> Result<Authenticated, Status> {
        let headers = request.headers();
        let now = Instant::now();
        // A pinned key is enough to replicate, but not to vouch for users: it may be that of a
        // demoted manager.
        let uses_pins = need == Permission::Manager && self.raft.is_stale();
        let is_pinned = |key: &_| uses_pins && self.forward.knows(key);
        let mut principal = Principal::of(request.extensions(), state, is_pinned);

        if principal.may(Permission::Manager)
            && let Principal::Node { node, .. } = &principal
            && let Some(vouched) = forward::vouched(headers, node)
        {
            // The forwarding manager has already counted this call.
            return Ok(Authenticated { principal: vouched, forwarded: true });
        }

        if let Principal::Anonymous { address } = principal
            && let Some(header) = headers.get(AUTHORIZATION)
        {
            principal = self.verify_token(bearer(header).as_ref(), state, address)?;
            if let Some(remote) = request.extensions().get::<Remote>() {
                remote.connection.mark_known();
            }
        }

        if let Some(caller) = CallerKey::of(&principal, need) {
            let mut rate_limit = self.rate_limit();
            let result = rate_limit.call(&caller, now);
            result.map_err(|wait| too_many_calls(&principal, rate_limit.per_second, wait))?;
        }
        Ok(Authenticated { principal, forwarded: false })
    }

    /// Returns the owner of the access token with this secret. `secret` is `None` if the
    /// `authorization` header wasn't a valid token.
    fn verify_token(
        &self,
        secret: Option<&TokenSecret>,
        state: &State,
        address: Option<IpAddr>,
    ) -> Result<Principal, Status> {
        let owner =
            secret.and_then(|secret| Principal::with_token(secret, state, wall_now(), address));
        if let Some(owner) = owner {
            return Ok(owner);
        }

        metrics::warren_calls_refused_total("token").increment(1);
        self.throttle.record_failure(address)?;
        Err(api_status(
            Code::Unauthenticated,
            "the access token is unknown, expired or revoked: `warren token create` on a manager creates one, \
             and `warren login` keeps it; a program sends it as `authorization: Bearer WRA-1-…`",
        ))
    }

    /// The token to watch for revocation, if this manager authenticated the call. For a forwarded
    /// call, the forwarding manager watches it.
    fn token(&self, request: &Request<Body>) -> Option<Token> {
        let Principal::Person { .. } = request.extensions().get()? else { return None };
        let secret = bearer(request.headers().get(AUTHORIZATION)?)?;
        let state = self.raft.state();
        let is_valid =
            move || Principal::with_token(&secret, &state.borrow(), wall_now(), None).is_some();
        is_valid().then(|| Token(Arc::new(is_valid)))
    }

    /// The error for a call that got no response from the leader. It names the missing managers if
    /// there's no quorum to elect another.
    fn forwarding_error(&self, status: Status, need: Permission, served_by: ServedBy) -> Status {
        let error = unanswered(status, need, served_by);
        let state = Arc::clone(&self.raft.state().borrow());
        let raft = self.raft.status();
        let missing = managers::missing(&state, &raft);
        if error.code != Code::Unavailable || missing.is_empty() {
            return error.into();
        }
        leaderless(&missing, &error).into()
    }

    /// Resolves soon after another manager has replaced `leader`. A partitioned leader never
    /// responds, and the HTTP/2 keepalive takes 25s to notice.
    async fn until_deposed(&self, leader: NodeId) -> ApiError {
        let unchanged = [Leadership::None, Leadership::Follower { leader }];
        let _ = self.raft.leadership().wait_for(|now| !unchanged.contains(now)).await;
        tokio::time::sleep(DEPOSED_GRACE).await;
        ApiError::unsure("the leader was replaced before it responded")
    }

    fn rate_limit(&self) -> MutexGuard<'_, RateLimit> {
        self.rate_limit.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Rejects a call after draining its request body, within limits. Responding any earlier would be
/// followed by `RST_STREAM`, which the gRPC C core reports as "Stream removed" instead of our
/// status.
async fn refuse(request: Request<Body>, status: Status) -> Response<Body> {
    let mut body = Limited::new(request.into_body(), REFUSED_BYTES_MAX);
    let drain = async { while let Some(Ok(_)) = body.frame().await {} };
    let _ = tokio::time::timeout(REFUSED_WAIT, drain).await;
    status.into_http()
}

fn too_many_calls(principal: &Principal, per_second: u32, wait: Duration) -> Status {
    metrics::warren_calls_refused_total("rate").increment(1);
    let who = principal.actor().name;
    let problem =
        format!("{who} makes more than {per_second} calls a second, the limit for one caller");
    retry_later(problem, wait, "to raise the limit, set calls_per_second on the managers")
}

/// Extracts the secret from a bearer token. The client may send the whole token as printed, or only
/// its last part.
fn bearer(header: &HeaderValue) -> Option<TokenSecret> {
    let text = header.to_str().ok()?.strip_prefix("Bearer ")?.trim();
    let whole = text.parse::<AccessToken>().ok().map(|token| token.secret);
    whole.or_else(|| TokenSecret::parse(text))
}

fn refusal(principal: &Principal, need: Permission, raft: &Raft) -> Status {
    let requirement = match need {
        Permission::Nothing => "nothing",
        Permission::View => "the role viewer",
        Permission::Deploy => "the role deployer",
        Permission::Rollback => "the role operator or deployer",
        Permission::Approve => "the role approver",
        Permission::Host => "the role host",
        Permission::Admin => "the role admin",
        Permission::Node => "the certificate of a node of this cluster",
        Permission::Manager => "the certificate of a manager of this cluster",
    };

    let who = principal.actor().name;
    match principal {
        Principal::Anonymous { .. } => api_status(
            Code::Unauthenticated,
            format!("unknown caller from {who}: this call needs {requirement}"),
        ),
        // The caller may have joined while this manager was down, and may even be the leader.
        Principal::Removed { node, .. } if raft.is_stale() => api_status(
            Code::PermissionDenied,
            format!(
                "this manager is out of date, and doesn't know {node}: if that lasts, run `warren doctor` on the manager"
            ),
        ),
        // The first node's agent tries the port too, if its socket has turned it away.
        Principal::Removed { node, .. } if raft.state().borrow().nodes().len() == 0 => api_status(
            Code::PermissionDenied,
            format!("the cluster is still being created, and doesn't know {node} yet"),
        ),
        Principal::Removed { node, .. } => api_status(
            Code::PermissionDenied,
            format!(
                "{node} is not a node of the cluster, or was removed: join it again with an empty data directory"
            ),
        ),
        Principal::Local { .. } | Principal::Node { .. } | Principal::Person { .. } => {
            let why = format!("{who} may not do this: it needs {requirement}");
            ApiError::new(Code::PermissionDenied, why).hint(ASK_FOR_ROLE).into()
        }
    }
}

/// The error for a call that got no response from the leader. A read has no side effects, and this
/// manager may be able to serve it from stale state.
fn unanswered(status: Status, need: Permission, served_by: ServedBy) -> ApiError {
    let error = ApiError::from(status);
    match (need, served_by) {
        (Permission::View, ServedBy::Read) => ApiError::unavailable(error.message).hint(STALE_HINT),
        (Permission::View, ServedBy::Here | ServedBy::Leader) => {
            ApiError::unavailable(error.message)
        }
        _ => error,
    }
}

impl<S> Service<Request<Body>> for Auth<S>
where
    S: Service<Request<Body>, Response = Response<Body>> + Clone + Send + 'static,
    S::Future: Send,
{
    type Response = Response<Body>;
    type Error = S::Error;
    type Future = BoxFuture<'static, Result<Response<Body>, S::Error>>;

    fn poll_ready(&mut self, context: &mut Context<'_>) -> Poll<Result<(), S::Error>> {
        self.inner.poll_ready(context)
    }

    fn call(&mut self, mut request: Request<Body>) -> Self::Future {
        // Only the original service was polled for readiness, so it handles this call and the clone
        // takes its place.
        let clone = self.inner.clone();
        let mut inner = std::mem::replace(&mut self.inner, clone);
        let layer = self.layer.clone();

        Box::pin(async move {
            let Admitted { destination, is_anonymous, guard } = match layer.admit(&mut request) {
                Ok(admitted) => admitted,
                Err(status) => return Ok(refuse(request, status).await),
            };
            let token = layer.token(&request);
            if let Some(token) = &token {
                request = request.map(|body| token.guard_request(body));
            }

            let scope = request.extensions().get::<Principal>().and_then(Principal::scope);
            let handle = move |request| async move {
                match destination {
                    Destination::Here => {
                        scope::within(scope, async move { inner.call(request).await }).await
                    }
                    Destination::Leader { node, address, principal, need, served_by } => {
                        let result = tokio::select! {
                            sent = layer.forward.send(node, &address, &principal, request) => sent,
                            error = layer.until_deposed(node) => Err(error.into()),
                        };
                        Ok(match result {
                            Ok(response) if need == Permission::View => {
                                response.map(|body| until_leader_is_lost(body, layer.raft, node))
                            }
                            Ok(response) => response,
                            Err(status) => {
                                layer.forwarding_error(status, need, served_by).into_http()
                            }
                        })
                    }
                }
            };

            let response = match token {
                _ if is_anonymous => anonymous::serve(request, handle).await?,
                Some(token) => tokio::select! {
                    response = handle(request) => response?.map(|body| token.guard_response(body)),
                    () = token.ended() => revoked().into_http(),
                },
                None => handle(request).await?,
            };
            Ok(forward::hold_until_sent(response, guard))
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bearer_accepts_a_whole_token_or_just_its_secret() {
        let secret = "0123456789abcdef0123456789abcdef";
        let whole = format!("WRA-1-{}-{secret}", "ab".repeat(32));
        let read = |text: &str| bearer(&HeaderValue::from_str(text).unwrap());
        let found = read(&format!("Bearer {whole}")).unwrap();
        assert_eq!(found.to_text().as_str(), secret);
        assert!(read(&format!("Bearer {secret}")).is_some_and(|read| read == found));
        for wrong in
            [&whole, secret, "Bearer", "Bearer x", "Basic YTpi", &format!("Bearer {whole}0")]
        {
            assert!(read(wrong).is_none(), "{wrong}");
        }
    }
}
