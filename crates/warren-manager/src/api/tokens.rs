//! Creates and lists tokens. Join tokens let machines join the cluster, and access tokens give
//! users and automation remote access to the API. Each token is shown once and stored as a hash.

use super::nodes::node_labels;
use super::write::{Author, Written};
use super::{Api, CALL_TIMEOUT, RpcResult, propose_error};
use crate::access::opens_calls;
use crate::wall_clock::wall_now;
use std::collections::BTreeSet;
use std::sync::OnceLock;
use std::time::{Duration, SystemTime, UNIX_EPOCH};
use tonic::Request;
use warren_core::command::Command;
use warren_core::objects::credentials::{AccessToken, JoinToken};
use warren_core::spec::{FieldError, RoleName};
use warren_core::time::{WallTime, millis};
use warren_wire::convert::text;
use warren_wire::pki::{self, TokenSecret, TrustError, sha256};
use warren_wire::status::{ApiError, Code};
use warren_wire::v1;

const DAY: Duration = Duration::from_secs(24 * 3_600);

/// The default lifetime of a join token: long enough to set up a cluster.
const JOIN_LIFETIME: Duration = DAY;
/// The maximum lifetime of a join token.
const JOIN_LIFETIME_MAX: Duration = DAY.saturating_mul(366);
/// The default lifetime of an access token: the same as that of a certificate.
const ACCESS_LIFETIME: Duration = DAY.saturating_mul(90);
/// The maximum lifetime of an access token.
const ACCESS_LIFETIME_MAX: Duration = DAY.saturating_mul(2 * 366);
/// The minimum lifetime of either.
const LIFETIME_MIN: Duration = Duration::from_secs(60);

/// A new token.
struct NewToken {
    secret: TokenSecret,
    expires: WallTime,
    /// The SHA-256 of the CA certificate.
    authority: [u8; 32],
}

impl Api {
    pub(super) async fn issue_join_token(
        &self,
        request: Request<v1::CreateJoinTokenRequest>,
    ) -> RpcResult<v1::CreateJoinTokenResponse> {
        // `apply` leaves the secret here for `respond`, because the state only has its hash. The
        // cell stays empty if an earlier attempt of this request created the token.
        let token_cell = &OnceLock::new();
        let apply = |request: v1::CreateJoinTokenRequest, author: Author| async move {
            let role = request.role().try_into()?;
            let labels = node_labels("labels", request.labels)?;
            let new_token =
                self.generate_token(request.lifetime_ms, JOIN_LIFETIME, JOIN_LIFETIME_MAX).await?;
            let by = || author.by.clone();
            let hash = new_token.secret.hash();
            let expires = new_token.expires;
            let token = JoinToken { hash, role, labels, expires, by: by() };

            if request.rotate {
                // Revocation is idempotent, so this is safe to retry.
                let revoke = Command::RevokeJoinTokens { role, by: by() };
                self.manager.raft.write(revoke).await.map_err(propose_error)??;
            }
            let written = self.commit_as(&author, Command::AddJoinToken { token }).await?;
            Ok(keep_for_response(written, token_cell, new_token))
        };

        let respond = |_: &Written| {
            let token = token_cell.get().ok_or_else(|| response_lost("`warren cluster token`"))?;
            let authority = token.authority;
            let secret = token.secret.clone();
            Ok(v1::CreateJoinTokenResponse {
                token: pki::JoinToken { authority, secret }.to_string(),
                expires_unix_ms: token.expires.0,
                managers: self.addresses(),
            })
        };
        self.write("CreateJoinToken", CALL_TIMEOUT, request, apply, respond).await
    }

    pub(super) async fn issue_access_token(
        &self,
        request: Request<v1::CreateAccessTokenRequest>,
    ) -> RpcResult<v1::CreateAccessTokenResponse> {
        // `apply` leaves the secret here for `respond`, because the state only has its hash. The
        // cell stays empty if an earlier attempt of this request created the token.
        let token_cell = &OnceLock::new();
        let apply = |request: v1::CreateAccessTokenRequest, author: Author| async move {
            let name = access_name(&request.name)?;
            let roles = access_roles(&request.roles)?;
            let scope = super::scoped::parse(&request, &roles)?;
            let new_token = self
                .generate_token(request.lifetime_ms, ACCESS_LIFETIME, ACCESS_LIFETIME_MAX)
                .await?;
            let hash = new_token.secret.hash();
            let expires = new_token.expires;
            let token = AccessToken { name, hash, roles, scope, expires, by: author.by.clone() };

            let written = self.commit_as(&author, Command::AddAccessToken { token }).await?;
            Ok(keep_for_response(written, token_cell, new_token))
        };

        let name = request.get_ref().name.clone();
        let respond = |_: &Written| {
            let remedy = format!("`warren token rm {name}` and `warren token create {name}`");
            let token = token_cell.get().ok_or_else(|| response_lost(&remedy))?;
            let authority = token.authority;
            let secret = token.secret.clone();
            Ok(v1::CreateAccessTokenResponse {
                token: pki::AccessToken { authority, secret }.to_string(),
                expires_unix_ms: token.expires.0,
                managers: self.addresses(),
            })
        };
        self.write("CreateAccessToken", CALL_TIMEOUT, request, apply, respond).await
    }

    pub(super) async fn access_tokens(&self) -> Result<v1::ListAccessTokensResponse, ApiError> {
        let state = self.linearizable_read().await?.state;
        let now = wall_now();
        let valid = state.access_tokens().filter(|token| token.expires > now);
        let tokens = valid.map(|token| v1::AccessTokenInfo {
            name: token.name.to_string(),
            roles: token.roles.iter().map(ToString::to_string).collect(),
            expires_unix_ms: token.expires.0,
            by: token.by.name.clone(),
            apps: token.scope.iter().flat_map(|scope| scope.apps.clone()).collect(),
            routes: token
                .scope
                .iter()
                .flat_map(|scope| &scope.hosts)
                .map(ToString::to_string)
                .collect(),
        });
        Ok(v1::ListAccessTokensResponse { tokens: tokens.collect() })
    }

    async fn generate_token(
        &self,
        lifetime_ms: u64,
        default: Duration,
        max: Duration,
    ) -> Result<NewToken, ApiError> {
        let lifetime = match lifetime_ms {
            0 => default,
            ms => Duration::from_millis(ms),
        };
        if !(LIFETIME_MIN..=max).contains(&lifetime) {
            let days = max.as_secs() / DAY.as_secs();
            return Err(ApiError::field(
                "lifetime_ms",
                format!("write from a minute to {days} days"),
            ));
        }

        let snapshot = self.linearizable_read().await?;
        let trust = snapshot.state.trust().ok_or_else(|| {
            ApiError::unavailable("the cluster has no authority yet: try again shortly")
        })?;

        let internal_error = |error: TrustError| ApiError::new(Code::Internal, error.to_string());
        let secret = TokenSecret::generate().map_err(internal_error)?;
        let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
        let expires = WallTime(millis(now + lifetime));
        Ok(NewToken { secret, expires, authority: sha256(&trust.authority) })
    }

    /// The managers' addresses. Those that are up come first, because users are shown the first
    /// one.
    fn addresses(&self) -> Vec<String> {
        let mut managers = self.local_read().managers();
        managers.retain(|manager| !manager.address.is_empty());
        managers.sort_by_key(|manager| !manager.up);
        managers.into_iter().map(|manager| manager.address).collect()
    }
}

/// Keeps a new token for the response, unless a concurrent duplicate of the request created a
/// different one.
fn keep_for_response(
    written: Written,
    token_cell: &OnceLock<NewToken>,
    new_token: NewToken,
) -> Written {
    let hash = new_token.secret.hash();
    let state = &written.snapshot.state;
    let is_kept = state.join_tokens().any(|token| token.hash == hash)
        || state.access_tokens().any(|token| token.hash == hash);
    if is_kept {
        let _ = token_cell.set(new_token);
    }
    written
}

/// The error for a retried token request: the cluster only has a hash of the original token.
fn response_lost(remedy: &str) -> ApiError {
    let message = "the token was created, but it is shown only once, and that response was lost";
    ApiError::new(Code::FailedPrecondition, message).hint(format!("create another one: {remedy}"))
}

fn access_name(name: &str) -> Result<RoleName, ApiError> {
    RoleName::parse(name).map_err(|_| {
        let shown: String = name.chars().take(80).collect();
        let rule = "1 to 63 of a-z, 0-9 and '-', from a letter to a letter or digit";
        ApiError::field("name", format!("{shown:?} is not a name: {rule}"))
    })
}

fn access_roles(roles: &[String]) -> Result<BTreeSet<RoleName>, ApiError> {
    let roles = roles.iter().map(|role| text("roles", role));
    let roles = roles.collect::<Result<BTreeSet<RoleName>, FieldError>>()?;
    if roles.is_empty() {
        return Err(ApiError::field("roles", "name at least one role"));
    }
    if !roles.iter().any(opens_calls) {
        let only = roles.iter().map(ToString::to_string).collect::<Vec<_>>().join(", ");
        let problem = format!(
            "{only} alone gives no access: add viewer, operator, deployer, approver or admin, as in --role deployer \
             --role host"
        );
        return Err(ApiError::field("roles", problem));
    }
    Ok(roles)
}
