//! Keeps the node's certificate valid. It's renewed in the second half of its lifetime, or
//! immediately if the node was offline past that point, and also when the node's role changes.

use crate::error::{Error, Kind, Result};
use crate::identity::{Identity, Member};
use crate::server;
use crate::status::conditions::Problems;
use crate::storage::data_dir::DataDir;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, SystemTime};
use tokio::sync::watch;
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;
use tonic::transport::Channel;
use warren_core::node_problem::{NodeProblem, NodeProblemKind};
use warren_core::objects::node::Role;
use warren_manager::NodeCa;
use warren_wire::channel::Target;
use warren_wire::internal;
use warren_wire::internal::membership_client::MembershipClient;
use warren_wire::pki::{CertificateRequest, SealKeys, is_signed_by, validity_of};

/// How often the node checks the certificate against the wall clock, which bounds how long a
/// machine takes to notice after a suspend. A certificate that's only valid for minutes is checked
/// every second.
const CHECK_INTERVAL: Duration = Duration::from_secs(60);
const CHECK_INTERVAL_SHORT: Duration = Duration::from_secs(1);

/// A certificate that is due for renewal within this time is checked more often.
const SOON: Duration = Duration::from_secs(120);

/// The delay after a failed renewal. Either the certificate is still valid for weeks, or the node
/// can't do anything else anyway.
const RETRY_DELAY: Duration = Duration::from_secs(5);

/// Timeout for one manager's response. Signing takes a millisecond.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(10);

/// Who signs the certificate.
#[derive(Clone)]
pub(crate) enum Signer {
    /// This node, which is a manager.
    Itself(NodeCa),
    /// Any manager that this node knows.
    Managers,
}

/// The owner of the certificate, and where it is stored.
#[derive(Clone)]
pub(crate) struct CertificateHolder {
    pub(crate) identity: Arc<Identity>,
    pub(crate) dir: Arc<DataDir>,
    pub(crate) member: Member,
}

impl CertificateHolder {
    /// Renews the certificate when it is due, until `shutdown`.
    pub(crate) async fn run_renewal(self, signer: Signer, shutdown: CancellationToken) {
        let mut credentials = self.identity.credentials();
        loop {
            credentials.mark_unchanged();
            let wait = match self.time_until_renewal() {
                Some(left) if left > SOON => CHECK_INTERVAL,
                Some(left) if left > Duration::ZERO => CHECK_INTERVAL_SHORT,
                Some(_) | None => match self.renew(&signer).await {
                    Ok(()) => {
                        tracing::info!("certificate renewed");
                        CHECK_INTERVAL_SHORT
                    }
                    Err(failure) => {
                        tracing::warn!(why = %failure, "certificate not renewed, trying again");
                        RETRY_DELAY
                    }
                },
            };

            // Cut a long wait short if the certificate or the CA changes, but never the delay after
            // a failure.
            tokio::select! {
                () = shutdown.cancelled() => return,
                () = sleep(wait) => {}
                Ok(()) = credentials.changed(), if wait > RETRY_DELAY => {}
            }
        }
    }

    /// The time until renewal. `None` means renew now, because the time is unknown or a different
    /// CA signed the certificate.
    fn time_until_renewal(&self) -> Option<Duration> {
        let credentials = self.identity.credentials().borrow().clone()?;
        let certificate = credentials.certificate_der().ok()?;
        if !is_signed_by(&certificate, &credentials.authority_der().ok()?) {
            return None;
        }

        let validity = validity_of(&certificate).ok()?;
        let jitter = self.identity.fingerprint().0[0];
        Some(validity.until_renewal(jitter, SystemTime::now()))
    }

    async fn renew(&self, signer: &Signer) -> Result {
        match signer {
            Signer::Itself(node_ca) => self.sign(node_ca),
            Signer::Managers => self.request_certificate().await.map(drop),
        }
    }

    /// Signs the certificate on this node, which is a manager.
    ///
    /// # Errors
    /// The cluster has no CA yet, or the seal key can't decrypt it.
    pub(crate) fn sign(&self, node_ca: &NodeCa) -> Result {
        let refused = |error: &dyn std::fmt::Display| Error::new(Kind::Failed, error);
        let request = CertificateRequest::parse(&self.identity.request()?);
        let request = request.map_err(|error| refused(&error))?;
        let certificate = node_ca
            .certify(&request, self.member.node, Role::Manager)
            .map_err(|error| refused(&error))?;

        let authority = node_ca.authority_pem();
        let authority = authority
            .ok_or_else(|| Error::new(Kind::Failed, "the cluster has no authority yet"))?;
        self.identity.install_certificate(&self.dir, authority, certificate)
    }

    /// Gets a new certificate from one of the managers and stores it. Returns the node's current
    /// role.
    ///
    /// # Errors
    /// No manager signed the certificate. The error has the last reason.
    pub(crate) async fn request_certificate(&self) -> Result<Role> {
        let mut last_error = Error::new(Kind::Unreachable, "no manager is known");
        let dialer = self.identity.dialer();
        for address in dialer.managers() {
            let channel = dialer.connect(&Target::Tcp(address.clone())).await;
            let response = match channel {
                Ok(channel) => self.call_renew(channel).await,
                Err(error) => Err(Error::new(Kind::Unreachable, error)),
            };
            match response {
                Ok(response) => return self.store_renewal(response),
                Err(failure) => last_error = failure,
            }
        }
        Err(last_error)
    }

    fn store_renewal(&self, response: internal::RenewResponse) -> Result<Role> {
        if let Some(seal) = SealKeys::parse(&response.seal_key) {
            self.identity.store_seal_keys(&self.dir, &seal)?;
        }
        self.identity.install_renewed(&self.dir, response.certificate)?;
        Ok(if response.role == "manager" { Role::Manager } else { Role::Worker })
    }

    async fn call_renew(&self, channel: Channel) -> Result<internal::RenewResponse> {
        let request = internal::RenewRequest { certificate_request: self.identity.request()? };
        let mut client = MembershipClient::new(channel);
        let response = timeout(RESPONSE_TIMEOUT, client.renew(request)).await;
        let response = response.map_err(|_| {
            Error::new(Kind::Unreachable, format!("no response within {RESPONSE_TIMEOUT:?}"))
        })?;
        Ok(response?.into_inner())
    }

    /// Waits until the cluster assigns this node a different role, and the node has the certificate
    /// and port for it.
    pub(crate) async fn wait_for_new_role(
        &self,
        mut wanted_role: watch::Receiver<Option<Role>>,
        port: &ManagerPort,
    ) -> Role {
        loop {
            let wanted = *wanted_role.borrow_and_update();
            if wanted.is_none_or(|wanted| wanted == self.member.role) {
                if wanted_role.changed().await.is_err() {
                    std::future::pending::<()>().await;
                }
                continue;
            }

            let lacks_port = wanted == Some(Role::Manager) && !port.can_open();
            if !lacks_port && let Some(role) = self.try_change_role().await {
                return role;
            }
            sleep(RETRY_DELAY).await;
        }
    }

    /// Requests a certificate and, if it's for a new role, stores and returns that role. Failures
    /// are logged.
    async fn try_change_role(&self) -> Option<Role> {
        let role = match self.request_certificate().await {
            Ok(role) => role,
            Err(failure) => {
                tracing::warn!(why = %failure, "no certificate for the new role");
                return None;
            }
        };
        if role == self.member.role {
            tracing::debug!("the manager does not know the new role yet");
            return None;
        }

        let stored = self.identity.change_member(&self.dir, |member| {
            member.role = role;
            // A node that becomes a manager again starts without a log.
            member.had_log = false;
        });
        if let Err(failure) = stored {
            tracing::error!(why = %failure, "new role not stored");
            return None;
        }
        Some(role)
    }
}

/// The port on which a worker would serve other machines if it became a manager.
#[derive(Clone)]
pub(crate) struct ManagerPort {
    /// The address from the settings.
    pub(crate) listen: SocketAddr,
    /// Whether this node already listens on the port.
    pub(crate) is_open: bool,
    /// The problems of this node. A port that cannot be opened is reported here.
    pub(crate) problems: watch::Sender<Problems>,
}

impl ManagerPort {
    /// Whether the port can be bound. If the node stopped to change roles and then failed to start,
    /// its tasks would be left without an agent, so it keeps its role and reports the problem until
    /// the port is available.
    fn can_open(&self) -> bool {
        let kind = NodeProblemKind::RoleChangeBlocked;
        let bind_error = if self.is_open { None } else { server::bind(self.listen).err() };
        let problem = bind_error.map(|Error { message, hint, .. }| {
            let text = format!("cannot become a manager: {message}: {hint}, and restart Warren");
            NodeProblem::new(kind, text)
        });

        let is_new = self.problems.send_if_modified(|problems| {
            let before = problems.clone();
            problems.retain(|known| known.kind != kind);
            problems.extend(problem.clone());
            *problems != before
        });
        if is_new && let Some(problem) = &problem {
            tracing::warn!(%problem, "this node cannot change its role");
        }
        problem.is_none()
    }
}
