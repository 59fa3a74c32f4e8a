//! Authentication and authorization middleware, which runs before every call.

use super::forward::{self, Forward};
use super::permissions::{Permission, ServedBy, need};
use super::rate_limit::{AuthThrottle, CallerKey, RateLimit, later};
use super::revocation::{Token, revoked};
use super::shares::{CallQuotas, Resource};
use super::strangers::{self, AnonymousCalls};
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
use warren_wire::status::{ApiError, Code, EPOCH, READ_ONLY, STALE};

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
    tries: AuthThrottle,
    shares: CallQuotas,
    strangers: AnonymousCalls,
}

impl AuthLayer {
    /// Creates the layer. `raft` knows the nodes and the leader. A caller that is not a node may make
    /// `calls_per_second`; 0 means no limit.
    #[must_use]
    pub fn new(raft: Raft, forward: Forward, calls_per_second: u32) -> Self {
        let rate_limit = Arc::new(Mutex::new(RateLimit::new(calls_per_second)));
        let (tries, shares, strangers) =
            (AuthThrottle::new(), CallQuotas::default(), AnonymousCalls::default());
        Self { raft, forward, rate_limit, tries, shares, strangers }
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
        place: ServedBy,
    },
}

/// A call that passed the check.
struct Admitted {
    way: Destination,
    /// Whether the caller is unauthenticated. False if another manager forwarded the call.
    stranger: bool,
    /// A guard that counts the call as open until the whole response has been sent.
    counted: Box<dyn Any + Send>,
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
        let kind = Resource::of(path);
        let (need, place) = need(path).ok_or_else(|| {
            let shown: String = path.chars().take(100).collect();
            Status::unimplemented(format!("there is no call {shown}: is the client newer?"))
        })?;
        let state = Arc::clone(&self.raft.state().borrow());
        let connection =
            request.extensions().get::<Remote>().map(|remote| remote.connection.clone());
        let busy = connection.as_ref().map(Connection::call);
        let Authenticated { mut principal, forwarded } = self.recognise(request, &state, need)?;
        if request.headers().contains_key(READ_ONLY) {
            principal = principal.read_only();
        }
        if principal.scope().is_some() && need != Permission::Nothing && !scope::allows(path) {
            let message = "this token is limited to some apps, and that call isn't: use `warren deploy` or `warren app`";
            return Err(Status::permission_denied(message));
        }
        if !principal.may(need) {
            metrics::warren_calls_refused_total(need.word()).increment(1);
            let mut status = refusal(&principal, need, &self.raft);
            if let (Principal::Removed { .. }, Permission::Manager) = (&principal, need) {
                // The epoch lets a manager find out that the cluster was restored without it.
                let epoch = state.cluster().map_or(0, |cluster| cluster.epoch);
                status.metadata_mut().insert(EPOCH, epoch.into());
            }
            return Err(status);
        }
        let here = match place {
            ServedBy::Here => true,
            ServedBy::Leader => false,
            ServedBy::Read => request.headers().contains_key(STALE),
        };
        let leadership = *self.raft.leadership().borrow();
        let way = match leadership {
            Leadership::Follower { .. } if here => Destination::Here,
            Leadership::Leader { .. } | Leadership::None => Destination::Here,
            Leadership::Follower { leader } => {
                let address = self.raft.status().voters.get(&leader).cloned();
                match address {
                    Some(address) => {
                        let principal = principal.clone();
                        Destination::Leader { node: leader, address, principal, need, place }
                    }
                    None => Destination::Here,
                }
            }
        };
        let stranger = match &principal {
            // The forwarding manager has already applied the limits.
            Principal::Anonymous { .. } | Principal::Removed { .. } => !forwarded,
            Principal::Local { .. } | Principal::Node { .. } | Principal::Person { .. } => false,
        };
        let counted: Box<dyn Any + Send> = match (CallerKey::of(&principal, need), connection) {
            (Some(who), Some(connection)) if stranger => {
                Box::new((busy, self.strangers.enter(who, connection)))
            }
            (Some(who), _) if !stranger => Box::new((busy, self.shares.take(who, kind)?)),
            (_, _) => Box::new(busy),
        };
        request.extensions_mut().insert(principal);
        Ok(Admitted { way, stranger, counted })
    }

    /// Authenticates the caller and applies the rate limit.
    fn recognise(
        &self,
        request: &Request<Body>,
        state: &State,
        need: Permission,
    ) -> Result<Authenticated, Status> {
        let (headers, now) = (request.headers(), Instant::now());
        // A pinned key is enough to replicate, but not to vouch for users: it may be that of a demoted manager.
        let uses_pins = need == Permission::Manager && self.raft.is_stale();
        let knows = |key: &_| uses_pins && self.forward.knows(key);
        let mut principal = Principal::of(request.extensions(), state, knows);
        if principal.may(Permission::Manager)
            && let Principal::Node { node, .. } = &principal
            && let Some(vouched) = forward::vouched(headers, node)
        {
            // The forwarding manager has already counted this call.
            return Ok(Authenticated { principal: vouched, forwarded: true });
        }
        if let Principal::Anonymous { address } = principal
            && let Some(shown) = headers.get(AUTHORIZATION)
        {
            principal = self.known(bearer(shown).as_ref(), state, address)?;
            if let Some(remote) = request.extensions().get::<Remote>() {
                remote.connection.mark_known();
            }
        }
        if let Some(who) = CallerKey::of(&principal, need) {
            let mut rate_limit = self.rate_limit();
            let made = rate_limit.call(&who, now);
            made.map_err(|wait| too_many_calls(&principal, rate_limit.per_second, wait))?;
        }
        Ok(Authenticated { principal, forwarded: false })
    }

    /// Returns the owner of the access token with this secret. `secret` is `None` if the `authorization` header wasn't
    /// a valid token.
    fn known(
        &self,
        secret: Option<&TokenSecret>,
        state: &State,
        address: Option<IpAddr>,
    ) -> Result<Principal, Status> {
        let known =
            secret.and_then(|secret| Principal::with_token(secret, state, wall_now(), address));
        if let Some(known) = known {
            return Ok(known);
        }
        metrics::warren_calls_refused_total("token").increment(1);
        self.tries.wrong(address)?;
        Err(Status::unauthenticated(
            "the access token is unknown, expired or revoked: `warren token create` on a manager creates one, \
             and `warren login` keeps it; a program sends it as `authorization: Bearer WRA-1-…`",
        ))
    }

    /// The token to watch for revocation, if this manager authenticated the call. For a forwarded call, the forwarding
    /// manager watches it.
    fn token(&self, request: &Request<Body>) -> Option<Token> {
        let Principal::Person { .. } = request.extensions().get()? else { return None };
        let (secret, state) = (bearer(request.headers().get(AUTHORIZATION)?)?, self.raft.state());
        let is_valid =
            move || Principal::with_token(&secret, &state.borrow(), wall_now(), None).is_some();
        is_valid().then(|| Token(Arc::new(is_valid)))
    }

    /// The error for a call that got no response from the leader. It names the missing managers if there's no quorum to
    /// elect another.
    fn unanswered(&self, status: Status, need: Permission, place: ServedBy) -> Status {
        let error = unanswered(status, need, place);
        let (state, raft) = (Arc::clone(&self.raft.state().borrow()), self.raft.status());
        let missing = managers::missing(&state, &raft);
        if error.code != Code::Unavailable || missing.is_empty() {
            return error.into();
        }
        leaderless(&missing, &error).into()
    }

    /// Resolves soon after another manager has replaced `leader`. A partitioned leader never responds, and the HTTP/2
    /// keepalive takes 25s to notice.
    async fn deposed(&self, leader: NodeId) -> ApiError {
        let unchanged = [Leadership::None, Leadership::Follower { leader }];
        let _ = self.raft.leadership().wait_for(|now| !unchanged.contains(now)).await;
        tokio::time::sleep(DEPOSED_GRACE).await;
        ApiError::unsure("the leader was replaced before it responded")
    }

    fn rate_limit(&self) -> MutexGuard<'_, RateLimit> {
        self.rate_limit.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Rejects a call after draining its request body, within limits. Responding any earlier would be followed by
/// `RST_STREAM`, which the gRPC C core reports as "Stream removed" instead of our status.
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
    later(problem, wait, "to raise the limit, set calls_per_second on the managers")
}

/// Extracts the secret from a bearer token. The client may send the whole token as printed, or only its last part.
fn bearer(shown: &HeaderValue) -> Option<TokenSecret> {
    let text = shown.to_str().ok()?.strip_prefix("Bearer ")?.trim();
    let whole = text.parse::<AccessToken>().ok().map(|token| token.secret);
    whole.or_else(|| TokenSecret::parse(text))
}

fn refusal(principal: &Principal, need: Permission, raft: &Raft) -> Status {
    let wanted = match need {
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
        Principal::Anonymous { .. } => {
            Status::unauthenticated(format!("unknown caller from {who}: this call needs {wanted}"))
        }
        // The caller may have joined while this manager was down, and may even be the leader.
        Principal::Removed { node } if raft.is_stale() => Status::permission_denied(format!(
            "this manager is out of date, and doesn't know {node}: if that lasts, run `warren doctor` on the manager"
        )),
        Principal::Removed { node } => Status::permission_denied(format!(
            "{node} is not a node of the cluster, or was removed: join it again with an empty data directory"
        )),
        Principal::Local { .. } | Principal::Node { .. } | Principal::Person { .. } => {
            Status::permission_denied(format!("{who} may not do this: it needs {wanted}"))
        }
    }
}

/// The error for a call that got no response from the leader. A read has no side effects, and this manager may be able
/// to serve it from stale state.
fn unanswered(status: Status, need: Permission, place: ServedBy) -> ApiError {
    let error = ApiError::from(status);
    match (need, place) {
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
        // Only the original service was polled for readiness, so it handles this call and the clone takes its place.
        let fresh = self.inner.clone();
        let mut inner = std::mem::replace(&mut self.inner, fresh);
        let layer = self.layer.clone();
        Box::pin(async move {
            let Admitted { way, stranger, counted } = match layer.admit(&mut request) {
                Ok(admitted) => admitted,
                Err(status) => return Ok(refuse(request, status).await),
            };
            let token = layer.token(&request);
            if let Some(token) = &token {
                request = request.map(|body| token.guard_request(body));
            }
            let scope = request.extensions().get::<Principal>().and_then(Principal::scope);
            let handle = move |request| async move {
                match way {
                    Destination::Here => {
                        scope::within(scope, async move { inner.call(request).await }).await
                    }
                    Destination::Leader { node, address, principal, need, place } => {
                        let sent = tokio::select! {
                            sent = layer.forward.send(node, &address, &principal, request) => sent,
                            error = layer.deposed(node) => Err(error.into()),
                        };
                        let explained = |status| layer.unanswered(status, need, place).into_http();
                        Ok(sent.unwrap_or_else(explained))
                    }
                }
            };
            let response = match token {
                _ if stranger => strangers::serve(request, handle).await?,
                Some(token) => tokio::select! {
                    response = handle(request) => response?.map(|body| token.guard_response(body)),
                    () = token.ended() => revoked().into_http(),
                },
                None => handle(request).await?,
            };
            Ok(forward::hold_until_sent(response, counted))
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
