//! TLS certificates for routes. The leader reads them from secrets or orders them from an ACME
//! server, and distributes them to the entry points along with the HTTP-01 challenge responses.

mod known;
mod lagging;
pub(crate) mod order;
pub(crate) mod passwords;
mod sites;
mod temporary;

pub use known::KnownCertificates;
pub(crate) use sites::{open, parse_for_host};

use crate::secrets::Secrets;
use crate::wall_clock::wall_now;
use known::KnownCertificate;
use lagging::Lagging;
use order::{Order, Postponed, behind};
use sites::Sites;
use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;
use std::time::Duration;
use temporary::Temporary;
use tokio::sync::watch;
use tokio::task::{Id, JoinError, JoinSet};
use tokio::time::{Instant, sleep};
use warren_core::State;
use warren_core::objects::certificate::{BACK_OFF, HostCertificate, HttpsHost};
use warren_core::observed::Observed;
use warren_core::spec::{RouteHost, RouteTls};
use warren_core::time::ClusterTime;
use warren_outbound::acme::{Acme, Challenge};
use warren_raft::Raft;
use warren_wire::internal;
use warren_wire::pki::{hex, random};

/// How often the leader checks for new routes and due orders. A new route is delayed by up to this
/// long.
const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// Maximum concurrent orders. A hung order mustn't delay the others, but ACME servers limit how
/// many there can be.
const ORDERS_MAX: usize = 4;

/// What entry points must serve. `None` until the leader has the full set, since a partial one
/// would make them drop certificates.
pub(crate) type ServedCertificates = Option<Arc<internal::Certificates>>;

/// The leader's loop for certificates. It lives for one term.
pub(crate) struct CertificateLoop {
    pub(crate) raft: Raft,
    pub(crate) secrets: Secrets,
    /// Absent if this manager orders no certificates.
    pub(crate) acme: Option<Acme>,
    pub(crate) term: u64,
    pub(crate) observed: watch::Receiver<Observed>,
    pub(crate) served: watch::Sender<ServedCertificates>,
    pub(crate) known: KnownCertificates,
    pub(crate) work: Work,
}

/// The loop's working state.
#[derive(Default)]
pub(crate) struct Work {
    sites: Sites,
    temporary: Temporary,
    passwords: passwords::Passwords,
    /// The challenge responses that entry points serve. Each order adds and removes its own.
    challenges: watch::Sender<BTreeSet<Challenge>>,
    /// The challenges that entry points were last sent.
    sent: BTreeSet<Challenge>,
    /// Warren's own challenge, which entry points always serve. The leader uses it as a preflight
    /// check that a hostname points to them. `None` before the first order.
    self_check: Option<Challenge>,
    orders: JoinSet<Result<(), Postponed>>,
    /// The hostname of each order.
    hosts: HashMap<Id, RouteHost>,
    /// Orders that were not placed, or whose result was lost, with the time of the next attempt.
    postponed: BTreeMap<RouteHost, (Instant, Postponed)>,
    /// How many times this loop has sent new content to the entry points.
    changes: u64,
    lagging: Lagging,
}

impl CertificateLoop {
    /// Runs until it is dropped, which aborts the orders.
    pub(crate) async fn run(mut self) {
        let mut challenges = self.work.challenges.subscribe();
        loop {
            self.reconcile();
            tokio::select! {
                Some(ended) = self.work.orders.join_next_with_id() => self.ended(ended),
                Ok(()) = challenges.changed() => {}
                () = sleep(POLL_INTERVAL) => {}
            }
        }
    }

    fn reconcile(&mut self) {
        let state = Arc::clone(&self.raft.state().borrow());
        // Entry points would lose the certificates that this manager cannot open yet.
        if !self.secrets.can_unseal(&state) {
            return;
        }

        let hosts = state.https_hosts();
        let has_changed = self.work.sites.follow(&state, &hosts, &self.secrets);
        let has_changed = self.work.temporary.follow(&hosts, &self.work.sites) || has_changed;
        let has_changed = self.work.passwords.follow(&state, &self.secrets) || has_changed;
        // A stale challenge is harmless, so it stays until there's something else to send.
        let is_challenged = !self.work.challenges.borrow().is_subset(&self.work.sent);
        if has_changed || is_challenged || self.served.borrow().is_none() {
            self.serve();
        }

        self.place_orders(&state, &hosts);

        let digest = self.served.borrow().as_ref().map(|content| content.digest.clone());
        let behind = behind(&state, &self.observed.borrow(), &digest.unwrap_or_default());
        let now = Instant::now();
        self.work.lagging.update(behind, now);
        self.known.set(self.statuses(&hosts, now));
    }

    /// Sends the certificates and challenges to the entry points.
    fn serve(&mut self) {
        self.work.changes += 1;
        self.work.sent = self.work.challenges.borrow().clone();
        let challenges = self.work.sent.iter().map(|challenge| internal::AcmeChallenge {
            token: challenge.token.clone(),
            key_authorization: challenge.key_authorization.clone(),
        });
        let content = internal::Certificates {
            certificates: self.work.sites.messages(),
            temporary: self.work.temporary.message(),
            challenges: challenges.collect(),
            passwords: self.work.passwords.messages.clone(),
            digest: digest(self.term, self.raft.now(), self.work.changes),
        };
        self.served.send_replace(Some(Arc::new(content)));
    }

    /// Starts the orders that are due.
    fn place_orders(&mut self, state: &State, hosts: &BTreeMap<&RouteHost, HttpsHost<'_>>) {
        let Some(acme) = &self.acme else { return };
        let work = &mut self.work;
        let acme_hosts = hosts.iter().filter(|(_, https)| *https.tls == RouteTls::Auto);
        let acme_hosts: BTreeSet<&RouteHost> = acme_hosts.map(|(host, _)| *host).collect();
        work.postponed.retain(|host, _| acme_hosts.contains(host));

        // Run the first order alone, because it creates the account that the others use.
        let orders_max = if state.acme_account().is_some() { ORDERS_MAX } else { 1 };
        for host in by_wait(acme_hosts, &work.postponed) {
            let known = state.host_certificate(host).map(|known| HostCertificate::clone(known));
            let known = known.unwrap_or_default();
            let must_wait = is_backing_off(work.postponed.get(host), known.requested);
            let is_ordered = work.hosts.values().any(|ordered| ordered == host);
            let is_due = known.is_due(self.raft.now(), wall_now());
            if work.orders.len() >= orders_max || is_ordered || !is_due || must_wait {
                continue;
            }

            let Some(self_check) = work.self_check() else { return };
            let order = Order {
                last_pause: work.postponed.get(host).map_or(Duration::ZERO, |(_, last)| last.pause),
                raft: self.raft.clone(),
                secrets: self.secrets.clone(),
                acme: acme.clone(),
                observed: self.observed.clone(),
                served: self.served.subscribe(),
                challenges: work.challenges.clone(),
                self_check,
                host: host.clone(),
                known,
            };
            let id = work.orders.spawn(order.run()).id();
            work.hosts.insert(id, host.clone());
        }
    }

    fn ended(&mut self, ended: Result<(Id, Result<(), Postponed>), JoinError>) {
        let (id, result) = match ended {
            Ok(ended) => ended,
            Err(error) => {
                tracing::error!(%error, "a certificate order has crashed");
                let why = "the order failed because of an internal error".to_owned();
                (error.id(), Err(Postponed { why, pause: BACK_OFF, was_requested: true }))
            }
        };
        let Some(host) = self.work.hosts.remove(&id) else { return };
        match result {
            Ok(()) => {
                self.work.postponed.remove(&host);
            }
            Err(postponed) => {
                self.work.postponed.insert(host, (Instant::now() + postponed.pause, postponed));
            }
        }
    }

    /// What the leader knows about each hostname beyond the state. The old expiry is reported until
    /// every entry point serves the new certificate.
    fn statuses(
        &self,
        hosts: &BTreeMap<&RouteHost, HttpsHost<'_>>,
        now: Instant,
    ) -> BTreeMap<RouteHost, KnownCertificate> {
        let ordering_hosts: BTreeSet<&RouteHost> = self.work.hosts.values().collect();
        let is_served = self.work.lagging.is_served(now);
        let lag_problem = self.work.lagging.problem(now);

        let statuses = hosts.keys().map(|host| {
            let postponed_reason = self.work.postponed.get(*host).map(|(_, last)| last.why.clone());
            let site = self.work.sites.of(host);
            let issuer = site.and_then(|site| site.as_ref().ok()?.issuer.clone());
            let (newest_expiry, problem) = match site {
                Some(Ok(site)) => (Some(site.validity.to), postponed_reason),
                Some(Err(why)) => (None, Some(why.clone())),
                None => (None, postponed_reason),
            };

            let (expires, issuer) = match self.known.of(host) {
                Some(old_status) if !is_served => (old_status.expires, old_status.issuer),
                _ => (newest_expiry, issuer),
            };
            let ordering = ordering_hosts.contains(host) || expires != newest_expiry;
            let problem = problem.or_else(|| lag_problem.clone()).unwrap_or_default();
            ((*host).clone(), KnownCertificate { expires, issuer, problem, ordering })
        });
        statuses.collect()
    }
}

impl Work {
    /// Warren's own challenge. `None` if the OS random number generator fails.
    fn self_check(&mut self) -> Option<Challenge> {
        if self.self_check.is_none() {
            let random_hex = || random::<16>().ok().map(|bytes| hex(&bytes));
            let own = Challenge { token: random_hex()?, key_authorization: random_hex()? };
            self.challenges.send_modify(|all| all.extend([own.clone()]));
            self.self_check = Some(own);
        }
        self.self_check.clone()
    }
}

/// Orders hostnames with recent failures last. Otherwise, many hostnames that point elsewhere could
/// starve the rest.
fn by_wait<'h>(
    hosts: BTreeSet<&'h RouteHost>,
    postponed: &BTreeMap<RouteHost, (Instant, Postponed)>,
) -> Vec<&'h RouteHost> {
    let mut hosts: Vec<&RouteHost> = hosts.into_iter().collect();
    hosts.sort_by_key(|host| postponed.get(*host).map(|(at, _)| *at));
    hosts
}

/// Whether a hostname's next order is still backing off. A user's request skips the backoff, but
/// only once; otherwise an order whose result keeps getting lost would be repeated until the ACME
/// server rate-limits us.
fn is_backing_off(postponed: Option<&(Instant, Postponed)>, is_requested: bool) -> bool {
    postponed.is_some_and(|(until, last)| {
        *until > Instant::now() && (last.was_requested || !is_requested)
    })
}

/// Identifies the content sent to entry points. Digests increase monotonically, even across
/// leaders. The time covers a loop that restarts within the same term.
fn digest(term: u64, now: ClusterTime, changes: u64) -> Vec<u8> {
    [term, now.as_ms(), changes].map(u64::to_be_bytes).concat()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn recently_failed_hostnames_come_last() {
        let hosts = ["a.test", "b.test", "c.test"].map(|host| RouteHost::parse(host).unwrap());
        let now = Instant::now();
        let failed = |host: &RouteHost, seconds| {
            let (why, pause) = (String::new(), Duration::from_secs(seconds));
            (host.clone(), (now + pause, Postponed { why, pause, was_requested: false }))
        };
        let postponed = [failed(&hosts[0], 9), failed(&hosts[1], 5)].into();
        let order = by_wait(hosts.iter().collect(), &postponed);
        assert_eq!(order, [&hosts[2], &hosts[1], &hosts[0]]);
    }

    #[test]
    fn renewal_request_skips_the_backoff_only_once() {
        let after = |was_requested| {
            let last = Postponed { why: String::new(), pause: BACK_OFF, was_requested };
            (Instant::now() + BACK_OFF, last)
        };
        assert!(is_backing_off(Some(&after(false)), false));
        assert!(!is_backing_off(Some(&after(false)), true));
        assert!(is_backing_off(Some(&after(true)), true));
    }

    #[test]
    fn digests_increase_monotonically() {
        let all = [(1, 9, 1), (1, 9, 2), (1, 9, 256), (1, 300, 1), (2, 0, 1), (300, 0, 1)];
        let all = all.map(|(term, ms, changes)| digest(term, ClusterTime::from_ms(ms), changes));
        assert!(all.is_sorted() && all.iter().all(|one| one.len() == 24), "{all:?}");
        assert!(all[0] > Vec::new());
    }
}
