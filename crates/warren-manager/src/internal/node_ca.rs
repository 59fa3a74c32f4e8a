//! Signs certificates for machines that join and for nodes that renew theirs, and lets nodes leave
//! the cluster.

use crate::access::token_bucket::{NodeBuckets, TokenBucket};
use crate::access::{AuthThrottle, Principal, Remote};
use crate::api::{check_leave, propose_error};
use crate::leader::ManagerHandle;
use crate::leader::raft_membership;
use crate::wall_clock::wall_now;
use crate::{managers, metrics};
use std::net::IpAddr;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};
use tonic::{Code, Request, Response, Status};
use warren_core::State;
use warren_core::command::{Applied, Command};
use warren_core::hazard::Consent;
use warren_core::id::NodeId;
use warren_core::objects::credentials::{Trust, clock_skew_error};
use warren_core::objects::node::{Availability, Role};
use warren_core::objects::service::Actor;
use warren_core::time::WallTime;
use warren_raft::Raft;
use warren_wire::convert;
use warren_wire::convert::managers::render;
use warren_wire::internal;
use warren_wire::internal::membership_server::{Membership, MembershipServer};
use warren_wire::pki::{
    Authority, CERTIFICATE_LIFETIME, CertificateRequest, Fingerprint, SealKey, SealKeys, Subject,
    TokenSecret, TrustError, to_pem,
};
use warren_wire::status::ApiError;
use warren_wire::v1;
use zeroize::Zeroizing;

/// The purpose for which a new seal key is sealed with the previous one.
const SEAL_KEY: &str = "seal key";

/// Maximum lifetime of a manager's certificate. It's short because machines and users with a token
/// trust anyone who presents one.
const MANAGER_CERTIFICATE_LIFE: Duration = Duration::from_secs(7 * 24 * 3_600);

/// The last second that can be written with a four-digit year.
const SHOWN_MS_MAX: u64 = 253_402_300_799_000;

/// Minimum interval between log lines about rejected machines. Each line includes a count.
const REFUSALS_PAUSE: Duration = Duration::from_secs(60);

/// The burst of renewals and leave steps allowed per node. Each costs a signature or a Raft round
/// trip.
const CALLS_AT_ONCE: u32 = 50;
/// The sustained rate, per second.
const CALLS_PER_SECOND: u32 = 10;

/// Signs certificates with the cluster's CA, whose private key is decrypted with this manager's
/// seal keys.
#[derive(Clone)]
pub struct NodeCa {
    raft: Raft,
    keys: SealKeys,
    life: Duration,
    /// Rate-limits each node's renewals and leave steps.
    buckets: NodeBuckets,
    throttle: AuthThrottle,
    refusals: Arc<Mutex<Refusals>>,
}

/// The machines that were refused since the last log line about them.
#[derive(Default)]
struct Refusals {
    count: u64,
    logged_at: Option<Instant>,
}

/// Creates a new CA for `cluster`, and a new seal key. `before` are the seal keys of the CA that it
/// replaces, if any. In a new cluster, the caller must store the returned keys. Later, managers
/// learn the new key from the state with [`NodeCa::follow`].
///
/// # Errors
/// The keys cannot be generated.
pub fn new_trust(
    cluster: &str,
    before: Option<&SealKeys>,
    now: SystemTime,
) -> Result<(Trust, SealKeys), TrustError> {
    let authority = Authority::generate(cluster, now)?;
    let key = SealKey::generate()?;
    let seal_key = before.map(|before| before.seal(SEAL_KEY, key.to_text().as_bytes()));
    let keys = SealKeys::new(key);
    let trust = Trust {
        authority: authority.certificate().to_vec(),
        sealed_key: keys.seal(Authority::PURPOSE, authority.key().as_bytes())?,
        seal_key: seal_key.transpose()?.unwrap_or_default(),
    };
    Ok((trust, keys))
}

impl NodeCa {
    /// Creates a CA with the keys that decrypt the cluster's sealed data.
    #[must_use]
    pub fn new(raft: Raft, keys: SealKeys) -> Self {
        let buckets = NodeBuckets::new(TokenBucket::new(CALLS_PER_SECOND, CALLS_AT_ONCE));
        let throttle = AuthThrottle::new();
        let refusals = Arc::default();
        Self { raft, keys, life: CERTIFICATE_LIFETIME, buckets, throttle, refusals }
    }

    /// Adopts the seal key that the state names. Forgets the previous one when nothing is sealed
    /// with it any more. Returns the keys to store, if they have changed.
    ///
    /// # Errors
    /// This manager lacks the previous key, because it was offline for two rotations.
    pub fn follow(&self) -> Result<Option<&SealKeys>, TrustError> {
        let state = self.state();
        let Some(trust) = state.trust() else { return Ok(None) };
        let changed = if self.keys.has(trust.seal_id()) {
            state.left_to_reseal() == 0 && self.keys.forget_old()
        } else {
            let key = self.keys.open(SEAL_KEY, &trust.seal_key)?;
            let key = std::str::from_utf8(&key).ok().and_then(SealKey::parse);
            self.keys.add(key.ok_or(TrustError::Sealed)?);
            true
        };
        Ok(changed.then_some(&self.keys))
    }

    /// Sets the lifetime of new certificates.
    #[must_use]
    pub fn with_certificate_lifetime(self, life: Duration) -> Self {
        Self { life, ..self }
    }

    /// Replaces the seal keys by those of another manager.
    pub fn replace_keys(&self, keys: &SealKeys) {
        self.keys.replace_by(keys);
    }

    /// Gives `manager` the seal keys, and its own private key (PEM).
    pub fn unlock(&self, manager: &ManagerHandle, node_key: Zeroizing<String>) {
        manager.secrets.unlock(self.keys.clone(), node_key);
    }

    /// The gRPC service for machines that join, to add to a server.
    #[must_use]
    pub fn into_server(self) -> MembershipServer<Self> {
        // The auth middleware already limits the size of unauthenticated requests.
        MembershipServer::new(self)
    }

    /// Signs the CSR `request`, returning a certificate (PEM) with the node's ID and role.
    ///
    /// # Errors
    /// The cluster has no CA yet, this manager's seal key can't decrypt it, or signing failed.
    pub fn certify(
        &self,
        request: &CertificateRequest,
        node: NodeId,
        role: Role,
    ) -> Result<String, ApiError> {
        let authority = self.authority().map_err(|error| internal(&error))?;
        let authority = authority.ok_or_else(|| {
            ApiError::unavailable("the cluster has no authority yet: try again shortly")
        })?;

        let (manager, life) = match role {
            Role::Manager => (true, self.life.min(MANAGER_CERTIFICATE_LIFE)),
            Role::Worker => (false, self.life),
        };
        let subject = Subject { node: node.to_string(), manager };
        let signed = authority.sign(request, &subject, SystemTime::now(), life);
        signed.map_err(|error| internal(&error))
    }

    /// The certificate of the CA (PEM). `None` before the cluster has a CA.
    #[must_use]
    pub fn authority_pem(&self) -> Option<String> {
        self.state().trust().map(|trust| to_pem(&trust.authority))
    }

    fn authority(&self) -> Result<Option<Authority>, TrustError> {
        let state = self.state();
        state.trust().map(|trust| Authority::unseal(trust, &self.keys)).transpose()
    }

    fn state(&self) -> Arc<State> {
        Arc::clone(&self.raft.state().borrow())
    }

    /// Checks that the join token with this hash is currently valid. Nothing is written for an
    /// invalid one, so unauthenticated callers can't fill the Raft log or the audit log.
    async fn check_token(&self, hash: &[u8; 32], from: Option<IpAddr>) -> Result<(), Status> {
        if self.state().role_of_token(hash, wall_now()).is_ok() {
            return Ok(());
        }
        self.throttle.record_failure(from)?;
        // A leader that has just been elected may not have applied the token yet.
        self.raft.barrier().await.map_err(propose_error)?;
        let role = self.state().role_of_token(hash, wall_now());
        role.map(drop).map_err(|refused| ApiError::from(refused).into())
    }

    /// Admits a machine calling from `from` to the cluster.
    async fn admit(
        &self,
        request: internal::JoinRequest,
        from: Option<IpAddr>,
    ) -> Result<internal::JoinResponse, Status> {
        let secret = TokenSecret::parse(&request.secret)
            .ok_or_else(|| ApiError::field("secret", "write 32 hexadecimal digits"))?;
        self.check_token(&secret.hash(), from).await?;

        let certificate_request = parse(&request.certificate_request)?;
        let hello = request.hello.ok_or_else(|| ApiError::field("hello", "it is missing"))?;
        check_clock(&hello)?;
        let key = certificate_request.fingerprint().to_string();
        if hello.key != key {
            return Err(ApiError::field("hello.key", "it is not the key of the request").into());
        }
        self.check_lost_log(&key)?;

        let facts = Box::new(convert::node::facts(&hello).map_err(ApiError::from)?);
        let foreign = from.and_then(|from| self.state().foreign_address(&key, facts.address, from));
        if let Some(why) = foreign {
            return Err(ApiError::field("hello.address", why).into());
        }
        let registration = convert::node::registration(hello).map_err(ApiError::from)?;
        let Command::RegisterNode { subnet, labels, .. } = registration else {
            return Err(ApiError::new(Code::Internal, "a registration is a registration").into());
        };

        let from = from.map(|address| address.to_string()).unwrap_or_default();
        let by = Actor { name: "a join token".to_owned(), from };
        let command = Command::JoinNode { token: secret.hash(), key, facts, subnet, labels, by };

        let joined = self.raft.write(command).await.map_err(propose_error)?;
        let (Applied::Node { id: node }, _) = joined.map_err(ApiError::from)? else {
            return Err(ApiError::new(Code::Internal, "the join gave no node").into());
        };
        Ok(self.join_response(node, &certificate_request)?)
    }

    /// Counts a refused machine. The log gets at most one line a minute, however many there are.
    fn log_refusal(&self, from: Option<IpAddr>, error: &Status) {
        let mut refusals = self.refusals.lock().unwrap_or_else(PoisonError::into_inner);
        refusals.count += 1;
        if refusals.logged_at.is_none_or(|logged_at| logged_at.elapsed() >= REFUSALS_PAUSE) {
            let count = std::mem::take(&mut refusals.count);
            refusals.logged_at = Some(Instant::now());
            let from = from.map(|from| from.to_string());
            tracing::warn!(from, error = error.message(), count, "machines were refused");
        }
    }

    /// Refuses a manager that joins again while it is still a voter. It would start with an empty
    /// log, but the other managers rely on the old one.
    fn check_lost_log(&self, key: &str) -> Result<(), ApiError> {
        let Some(id) = self.state().node_with_key(key).map(|node| node.id) else { return Ok(()) };
        if !self.raft.status().voters.contains_key(&id) {
            return Ok(());
        }
        let message = format!(
            "this machine is already the manager {id}, and has lost the log that the others rely on: run `warren node \
             demote {id}` and `warren node rm {id} --force` on another manager, then join with a new data directory"
        );
        Err(ApiError::new(Code::FailedPrecondition, message))
    }

    /// The response to a machine that has joined as `node`.
    fn join_response(
        &self,
        node: NodeId,
        request: &CertificateRequest,
    ) -> Result<internal::JoinResponse, ApiError> {
        let state = self.state();
        let missing = || ApiError::unavailable("the node was removed while it joined");
        let role = state.node(node).ok_or_else(missing)?.role;
        let cluster = state.cluster().ok_or_else(missing)?;
        let managers = managers::known_managers(&state, &self.raft.status());

        Ok(internal::JoinResponse {
            node_id: node.to_string(),
            role: role.to_string(),
            certificate: self.certify(request, node, role)?,
            cluster_id: cluster.id.0,
            epoch: cluster.epoch,
            zone: cluster.zone.clone(),
            election_ms: warren_core::time::millis(cluster.timings.election),
            pool: cluster.pool.to_string(),
            managers: managers.iter().map(render).collect(),
            seal_key: self.seal_for(role),
        })
    }

    /// The seal keys for a manager. Empty for a worker.
    fn seal_for(&self, role: Role) -> String {
        match role {
            Role::Manager => self.keys.to_text().to_string(),
            Role::Worker => String::new(),
        }
    }

    /// Renews the certificate of the calling node, which has this key.
    fn renew_for(
        &self,
        key: &Fingerprint,
        request: &internal::RenewRequest,
    ) -> Result<internal::RenewResponse, Status> {
        let request = parse(&request.certificate_request)?;
        if request.fingerprint() != *key {
            let problem = "it is for another key than the caller's";
            return Err(ApiError::field("certificate_request", problem).into());
        }

        let state = self.state();
        let node = state.node_with_key(&key.to_string());
        let node =
            node.ok_or_else(|| Status::not_found("this node was removed from the cluster"))?;
        self.buckets.take(node.id, 1)?;

        Ok(internal::RenewResponse {
            role: node.role.to_string(),
            certificate: self.certify(&request, node.id, node.role)?,
            seal_key: self.seal_for(node.role),
        })
    }
}

fn check_without_copies(state: &State, node: NodeId) -> Result<(), ApiError> {
    let Some(hazard) = state.lost_copies(node) else { return Ok(()) };
    let hint = "`warren volume history` lists them; to leave with them on this disk, add --force";
    Err(ApiError::new(Code::FailedPrecondition, hazard.to_string()).hint(hint))
}

fn check_tasks_can_move(state: &State, node: NodeId) -> Result<(), ApiError> {
    let Some(hazard) = state.hazards_of_drain(node).into_iter().next() else { return Ok(()) };
    let hint = "move or remove that service first; to leave anyway, add --force";
    Err(ApiError::new(Code::FailedPrecondition, hazard.to_string()).hint(hint))
}

impl NodeCa {
    /// Removes the node with this key from the cluster, one step in each call.
    async fn advance_leave(
        &self,
        key: &Fingerprint,
        request: &internal::LeaveRequest,
    ) -> Result<internal::LeaveResponse, ApiError> {
        if let Some(node) = self.state().node_with_key(&key.to_string()) {
            self.buckets.take(node.id, 1)?;
        }

        self.raft.barrier().await.map_err(propose_error)?;
        let state = self.state();
        let node = state.node_with_key(&key.to_string()).cloned();
        let node = node.ok_or_else(|| ApiError::new(Code::NotFound, "it is no longer a node"))?;

        let by = Actor::node(node.id);
        let status = self.raft.status();
        let is_raft_member =
            status.voters.contains_key(&node.id) || status.learners.contains_key(&node.id);
        let mut warning = String::new();
        let task_count = state.tasks_on(node.id).filter(|task| task.is_live()).count();

        if request.done {
            // The first step has checked for copies, and the node has stopped since.
            let consent = Consent::to(state.lost_copies(node.id).as_slice());
            // A manager has to be demoted by the first step, which checks the quorum.
            let force = node.role == Role::Worker;
            let removal = Command::RemoveNode { node: node.id, force, by };
            self.commit(removal.accepting(consent)).await?;
        } else {
            if !request.force {
                state.check_without_volumes(node.id)?;
                check_without_copies(&state, node.id)?;
                check_tasks_can_move(&state, node.id)?;
            }
            if node.role == Role::Manager {
                check_leave(&self.raft, &state, node.id)?;
            }

            // Drain first. A manager is demoted in a later call, once its tasks are gone.
            if node.availability != Availability::Drain {
                let availability = Availability::Drain;
                let drain =
                    Command::SetAvailability { node: node.id, availability, within: None, by };
                let consent = Consent::to(&state.hazards_of_drain(node.id));
                self.commit(drain.accepting(consent)).await?;
            } else if task_count == 0 && node.role == Role::Manager {
                raft_membership::transfer_leadership_first(&self.raft, node.id).await?;
                self.commit(Command::SetRole { node: node.id, role: Role::Worker, by }).await?;
                warning = raft_membership::warning(&self.raft, node.id);
            }
        }

        let managers = managers::known_managers(&state, &status);
        let others = managers.iter().filter(|manager| manager.node != node.id);
        Ok(internal::LeaveResponse {
            tasks: u32::try_from(task_count).unwrap_or(u32::MAX),
            counted: is_raft_member || node.role == Role::Manager,
            managers: others.map(render).collect(),
            warning,
        })
    }

    async fn commit(&self, command: Command) -> Result<(), ApiError> {
        self.raft.write(command).await.map_err(propose_error)??;
        Ok(())
    }
}

impl Membership for NodeCa {
    async fn leave(
        &self,
        request: Request<internal::LeaveRequest>,
    ) -> Result<Response<internal::LeaveResponse>, Status> {
        let key = node_key(&request)?;
        let left = Box::pin(self.advance_leave(&key, request.get_ref())).await;
        left.map(Response::new).map_err(Status::from)
    }

    async fn join(
        &self,
        request: Request<internal::JoinRequest>,
    ) -> Result<Response<internal::JoinResponse>, Status> {
        let from = address(&request);
        let request = request.into_inner();
        let hostname = request.hello.as_ref().map(|hello| convert::sanitize(&hello.hostname, 64));

        let joined = self.admit(request, from).await;
        let outcome = if joined.is_ok() { "let_in" } else { "refused" };
        metrics::warren_joins_total(outcome).increment(1);

        match joined {
            Ok(response) => {
                tracing::info!(
                    node = response.node_id,
                    role = response.role,
                    hostname,
                    "node joined"
                );
                Ok(Response::new(response))
            }
            Err(error) => {
                self.log_refusal(from, &error);
                Err(error)
            }
        }
    }

    async fn renew(
        &self,
        request: Request<internal::RenewRequest>,
    ) -> Result<Response<internal::RenewResponse>, Status> {
        let key = node_key(&request)?;
        let renewed = self.renew_for(&key, &request.into_inner());
        renewed.map(Response::new)
    }

    async fn get_managers(
        &self,
        _request: Request<internal::GetManagersRequest>,
    ) -> Result<Response<v1::Managers>, Status> {
        // An outdated list could still name a manager that was stolen and removed.
        self.raft.barrier().await.map_err(|error| Status::from(propose_error(error)))?;
        Ok(Response::new(managers::message(&self.state(), &self.raft.status())))
    }
}

/// The key of the calling node.
fn node_key<T>(request: &Request<T>) -> Result<Fingerprint, Status> {
    match request.extensions().get::<Principal>() {
        Some(Principal::Node { key, .. }) => Ok(*key),
        _ => Err(Status::permission_denied("only a node of the cluster can make this call")),
    }
}

/// The address from which a machine calls, as seen by this manager or by the one that forwarded the
/// call.
fn address<T>(request: &Request<T>) -> Option<IpAddr> {
    match request.extensions().get::<Principal>() {
        Some(Principal::Anonymous { address }) => *address,
        Some(Principal::Person { from, .. }) => from.parse().ok(),
        Some(Principal::Local { .. } | Principal::Node { .. } | Principal::Removed { .. })
        | None => request.extensions().get::<Remote>().map(|remote| remote.connection.peer().ip()),
    }
}

/// Rejects a machine whose clock is skewed too far from this manager's, if it sent its time.
fn check_clock(hello: &internal::Hello) -> Result<(), ApiError> {
    let here = wall_now();
    let there = WallTime(hello.wall_unix_ms);
    let show = |time: WallTime| {
        let time = UNIX_EPOCH + Duration::from_millis(time.0.min(SHOWN_MS_MAX));
        humantime::format_rfc3339_seconds(time).to_string()
    };
    match clock_skew_error(there, here, show) {
        Some(why) if there.0 > 0 => Err(ApiError::new(Code::FailedPrecondition, why)),
        Some(_) | None => Ok(()),
    }
}

fn parse(request: &[u8]) -> Result<CertificateRequest, ApiError> {
    CertificateRequest::parse(request)
        .map_err(|error| ApiError::field("certificate_request", error))
}

fn internal(error: &TrustError) -> ApiError {
    ApiError::new(Code::Internal, format!("this manager cannot sign certificates: {error}"))
}
