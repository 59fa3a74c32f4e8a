//! A single ACME order. Before it's placed, the hostname must point to this cluster; before the
//! server validates it, every entry point must be serving the challenge response.

use super::known::wall_time;
use super::lagging::LAG_TIMEOUT;
use super::{ServedCertificates, parse_for_host};
use crate::metrics;
use crate::secrets::Secrets;
use crate::wall_clock::wall_now;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::{Instant, sleep};
use tower::BoxError;
use warren_core::State;
use warren_core::command::Command;
use warren_core::objects::certificate::{
    AcmeAccount, BACK_OFF, CertificateChange, HostCertificate, IssuedCertificate,
};
use warren_core::objects::secret::StoredContent;
use warren_core::observed::Observed;
use warren_core::spec::RouteHost;
use warren_outbound::acme::{Acme, AcmeError, Challenge, RETRY_PAUSES, SelfCheck};
use warren_raft::Raft;
use warren_wire::pki::SiteCertificate;
use zeroize::Zeroizing;

/// The interval between preflight checks of a hostname that isn't ready. A check costs a few
/// connections, and whoever changed the DNS record is waiting for the result.
const CHECK_PAUSE: Duration = Duration::from_secs(10);
/// The longest backoff while the ACME server is unreachable or failing.
const OUTAGE_PAUSE_MAX: Duration = Duration::from_secs(600);
/// How often the leader polls whether entry points are serving a challenge.
const CHALLENGE_POLL_INTERVAL: Duration = Duration::from_millis(50);
/// Maximum attempts to write a result to the log, and the delay between them. Orders are
/// rate-limited, so a certificate mustn't be lost.
const WRITES_MAX: u32 = 10;
const WRITE_PAUSE: Duration = Duration::from_secs(1);

/// An order, with everything that it needs.
pub(super) struct Order {
    pub(super) raft: Raft,
    pub(super) secrets: Secrets,
    pub(super) acme: Acme,
    pub(super) observed: watch::Receiver<Observed>,
    pub(super) served: watch::Receiver<ServedCertificates>,
    pub(super) challenges: watch::Sender<BTreeSet<Challenge>>,
    /// Warren's own challenge, which shows whether a hostname points to the entry points.
    pub(super) self_check: Challenge,
    pub(super) host: RouteHost,
    pub(super) known: HostCertificate,
    /// How long this order was postponed, if at all.
    pub(super) last_pause: Duration,
}

/// An order that was not placed, or whose result was lost.
pub(super) struct Postponed {
    pub(super) why: String,
    /// The time until the next attempt.
    pub(super) pause: Duration,
    /// Whether a user had requested it. If not, a request skips the backoff.
    pub(super) was_requested: bool,
}

/// A guard that keeps entry points serving these challenges until it's dropped.
struct ChallengeGuard {
    all: watch::Sender<BTreeSet<Challenge>>,
    own: Vec<Challenge>,
}

impl Drop for ChallengeGuard {
    fn drop(&mut self) {
        self.all.send_modify(|all| all.retain(|challenge| !self.own.contains(challenge)));
    }
}

impl Order {
    /// Places the order, and writes its result to the state.
    pub(super) async fn run(self) -> Result<(), Postponed> {
        let host = &self.host;
        let was_requested = self.known.requested;
        let postpone = |why| Postponed { why, pause: CHECK_PAUSE, was_requested };
        self.check_room().map_err(postpone)?;
        // Skip the preflight check for an explicit request: the user knows better where the
        // hostname points.
        if !was_requested {
            self.check().await.map_err(postpone)?;
        }

        let mut result = self.place().await;
        for pause in RETRY_PAUSES {
            if result.as_ref().is_err_and(is_transient) {
                sleep(pause).await;
                result = self.place().await;
            }
        }

        // Back off after a transient error, unless a user requested the order and is waiting to see
        // its result.
        if let Err(error) = &result
            && is_transient(error)
            && !was_requested
        {
            metrics::warren_certificate_orders_total("failed").increment(1);
            tracing::warn!(%host, %error, "no certificate issued, trying again soon");
            let pause = (self.last_pause * 2).clamp(CHECK_PAUSE, OUTAGE_PAUSE_MAX);
            return Err(Postponed { why: error.to_string(), pause, was_requested });
        }

        let written = match result {
            Ok(certificate) => {
                metrics::warren_certificate_orders_total("issued").increment(1);
                tracing::info!(%host, "certificate issued");
                write(&self.raft, || self.issued_change(&certificate)).await
            }
            Err(error) => {
                let why = error.to_string();
                metrics::warren_certificate_orders_total("failed").increment(1);
                tracing::warn!(%host, why, "no certificate issued, the next order waits");
                let failed = CertificateChange::Failed {
                    host: host.clone(),
                    why,
                    is_transient: is_transient(&error),
                };
                write(&self.raft, || Ok(failed.clone())).await
            }
        };
        written.map_err(|why| Postponed { why, pause: BACK_OFF, was_requested })
    }

    /// Checks that the certificate can be stored. The ACME server counts every order, also if its
    /// result is lost.
    fn check_room(&self) -> Result<(), String> {
        if let Some(why) = self.raft.status().full {
            return Err(format!("its certificate could not be stored: {why}"));
        }
        self.state().check_certificate_room(&self.host).map_err(|refused| refused.to_string())
    }

    /// The preflight check that the hostname reaches this cluster.
    async fn check(&self) -> Result<(), String> {
        self.until_served(std::slice::from_ref(&self.self_check)).await?;
        // An expired certificate is no longer evidence that the hostname points here.
        let valid = self.known.issued.as_ref().filter(|issued| issued.to > wall_now());
        let host = self.host.as_str();
        let is_renewal = valid.is_some();
        match self.acme.self_check(host, &self.self_check).await {
            Ok(results) => points_here(host, &results, is_renewal),
            Err(_) if is_renewal => Ok(()),
            Err(why) => Err(format!("cannot resolve {host}: {why}")),
        }
    }

    async fn place(&self) -> Result<SiteCertificate, BoxError> {
        let host = self.host.as_str();
        let order = match self.acme.order(&self.account().await?, host).await {
            Err(AcmeError::NoAccount) => self.acme.order(&self.register().await?, host).await?,
            placed => placed?,
        };
        let _guard = self.publish(order.challenges()).await?;
        Ok(parse_for_host(order.finish().await?.as_bytes(), &self.host)?)
    }

    fn issued_change(&self, certificate: &SiteCertificate) -> Result<CertificateChange, String> {
        let host = self.host.clone();
        let issued = IssuedCertificate {
            key: self.seal(&IssuedCertificate::purpose(&host), certificate.key.as_bytes())?,
            chain: certificate.chain.clone(),
            from: wall_time(certificate.validity.from),
            to: wall_time(certificate.validity.to),
        };
        Ok(CertificateChange::Issued { host, issued })
    }

    /// The account of the cluster at this ACME server.
    async fn account(&self) -> Result<Zeroizing<String>, BoxError> {
        let known = self.state().acme_account().cloned();
        let Some(known) = known.filter(|known| known.directory == self.acme.directory()) else {
            return self.register().await;
        };
        let account = self.secrets.keys()?.open(AcmeAccount::PURPOSE, &known.credentials.0);
        let account = account.map_err(|error| format!("the ACME account: {error}"))?;
        Ok(Zeroizing::new(String::from_utf8_lossy(&account).into_owned()))
    }

    async fn register(&self) -> Result<Zeroizing<String>, BoxError> {
        let account = self.acme.register().await?;
        let written = write(&self.raft, || {
            let credentials = self.seal(AcmeAccount::PURPOSE, account.as_bytes())?;
            let directory = self.acme.directory().to_owned();
            Ok(CertificateChange::Account(AcmeAccount { directory, credentials }))
        });
        written.await?;
        Ok(account)
    }

    fn seal(&self, purpose: &str, plain: &[u8]) -> Result<StoredContent, String> {
        let keys = self.secrets.keys().map_err(|error| error.to_string())?;
        keys.seal(purpose, plain).map(StoredContent).map_err(|error| error.to_string())
    }

    /// Publishes challenges to all entry points.
    async fn publish(&self, own: &[Challenge]) -> Result<ChallengeGuard, String> {
        let guard = ChallengeGuard { all: self.challenges.clone(), own: own.to_vec() };
        self.challenges.send_modify(|all| all.extend(own.iter().cloned()));
        self.until_served(own).await?;
        Ok(guard)
    }

    /// Waits until all entry points serve these challenges, with a timeout so that a hung one can't
    /// block every certificate in the cluster.
    async fn until_served(&self, challenges: &[Challenge]) -> Result<(), String> {
        let is_served = |served: &ServedCertificates| {
            let served_challenges = served.iter().flat_map(|content| &content.challenges);
            let tokens: BTreeSet<&str> =
                served_challenges.map(|challenge| challenge.token.as_str()).collect();
            challenges.iter().all(|challenge| tokens.contains(challenge.token.as_str()))
        };
        let mut served = self.served.clone();
        let digest = served.wait_for(is_served).await.map(|served| {
            served.as_ref().map(|content| content.digest.clone()).unwrap_or_default()
        });
        let digest = digest.map_err(|_| "this manager is no longer the leader".to_owned())?;

        let started_at = Instant::now();
        loop {
            let lagging_nodes = behind(&self.state(), &self.observed.borrow(), &digest);
            if lagging_nodes.is_empty() {
                return Ok(());
            }
            if started_at.elapsed() > LAG_TIMEOUT {
                let host = &self.host;
                let nodes = lagging_nodes.join(", ");
                tracing::warn!(%host, nodes, "some entry points do not respond to the ACME server");
                return Ok(());
            }
            sleep(CHALLENGE_POLL_INTERVAL).await;
        }
    }

    fn state(&self) -> Arc<State> {
        Arc::clone(&self.raft.state().borrow())
    }
}

fn is_transient(error: &BoxError) -> bool {
    error.downcast_ref().is_some_and(AcmeError::is_transient)
}

/// Writes a change to the state. Each attempt rebuilds it, because the seal key may have been
/// rotated.
pub(crate) async fn write(
    raft: &Raft,
    change: impl Fn() -> Result<CertificateChange, String>,
) -> Result<(), String> {
    let mut attempt = 1;
    loop {
        let command = Command::ChangeCertificate(change()?);
        let why = match raft.write(command).await {
            Ok(Ok(_)) => return Ok(()),
            Ok(Err(rejection)) => rejection.to_string(),
            Err(error) => error.to_string(),
        };
        if attempt == WRITES_MAX {
            return Err(format!("the result of the order could not be written: {why}"));
        }
        attempt += 1;
        sleep(WRITE_PAUSE).await;
    }
}

/// The nodes that are up, may be entry points, and haven't acknowledged this digest or a later one.
pub(super) fn behind(state: &State, observed: &Observed, digest: &[u8]) -> Vec<String> {
    let is_behind = |node| match observed.nodes.get(&node) {
        Some(seen) if seen.connected => seen.ingress && seen.certificates.as_slice() < digest,
        // This leader does not know yet whether the node is an entry point.
        Some(_) | None => true,
    };
    let nodes = state.nodes().filter(|node| node.up && is_behind(node.id));
    nodes.map(|node| node.facts.hostname.to_string()).collect()
}

/// Whether the ACME server will get the right challenge response. A renewal may succeed even if
/// this manager can't reach any of the addresses: on networks without hairpin NAT, public addresses
/// only work from outside.
fn points_here(host: &str, results: &SelfCheck, is_renewal: bool) -> Result<(), String> {
    let SelfCheck { right, wrong, redirected, silent } = results;
    if let Some(address) = wrong.first() {
        return Err(format!(
            "{host} points to {address}, where another server responds: point its DNS records to entry points of this \
             cluster only"
        ));
    }

    let has_address = !redirected.is_empty() || !silent.is_empty();
    if !right.is_empty() || (is_renewal && has_address) {
        return Ok(());
    }
    if let Some(address) = redirected.first() {
        return Err(format!(
            "{host} points to {address}, where a CDN or another server redirects to HTTPS, and that doesn't reach \
             this cluster. A CDN must accept a self-signed certificate at first, as in Cloudflare's mode \"Full\""
        ));
    }
    match silent.first() {
        Some(address) => Err(format!(
            "{host} points to {address}, which this manager can't reach on port 80. If clients outside reach this \
             cluster there, run `warren certificate renew {host}`"
        )),
        None => Err(format!(
            "{host} has no address: add a DNS record that points to an entry point of this cluster"
        )),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::{cluster_of, hello};
    use std::net::IpAddr;
    use warren_core::id::NodeId;
    use warren_core::observed::NodeObserved;

    #[test]
    fn order_requires_every_address_to_point_here() {
        let one: Vec<IpAddr> = vec![[192, 0, 2, 1].into()];
        let leads = |right: &[IpAddr], wrong: &[IpAddr], silent: &[IpAddr], is_renewal| {
            let (right, wrong, silent) = (right.to_vec(), wrong.to_vec(), silent.to_vec());
            points_here(
                "shop.example",
                &SelfCheck { right, wrong, silent, redirected: Vec::new() },
                is_renewal,
            )
        };
        assert_eq!(leads(&one, &[], &[], false), Ok(()));
        assert_eq!(leads(&one, &[], &one, false), Ok(()), "one address may be out of reach");
        for is_renewal in [false, true] {
            let refused = leads(&one, &one, &[], is_renewal).unwrap_err();
            assert!(refused.contains("192.0.2.1, where another server responds"), "{refused}");
            assert!(leads(&[], &[], &[], is_renewal).unwrap_err().contains("has no address"));
        }
        let refused = leads(&[], &[], &one, false).unwrap_err();
        assert!(refused.contains("certificate renew shop.example"), "{refused}");
        assert_eq!(leads(&[], &[], &one, true), Ok(()), "it pointed here before");
    }

    #[test]
    fn every_live_entry_point_must_serve_the_challenge() {
        let state = cluster_of(["a", "b", "c"].map(|name| hello(name, name.to_owned())));
        let ids: Vec<NodeId> = state.nodes().map(|node| node.id).collect();
        let mut observed = Observed::default();
        assert_eq!(behind(&state, &observed, &[5]), ["a", "b", "c"], "nobody has a session yet");
        for (id, ingress, certificates) in
            [(ids[0], true, vec![5]), (ids[1], true, vec![4]), (ids[2], false, vec![])]
        {
            let seen =
                NodeObserved { connected: true, ingress, certificates, ..NodeObserved::default() };
            observed.nodes.insert(id, seen);
        }
        assert_eq!(behind(&state, &observed, &[5]), ["b"], "c is not an entry point");
        assert_eq!(behind(&state, &observed, &[4]), [""; 0], "a has a newer digest");
    }
}
