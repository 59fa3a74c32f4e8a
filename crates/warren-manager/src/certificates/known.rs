//! The leader's in-memory knowledge of certificates, and their rendering for the API.

use crate::metrics;
use crate::wall_clock::wall_now;
use std::collections::BTreeMap;
use std::time::{Duration, SystemTime, UNIX_EPOCH};
use tokio::sync::watch;
use warren_core::State;
use warren_core::id::ServiceId;
use warren_core::objects::certificate::HttpsHost;
use warren_core::problems::CertificateFacts;
use warren_core::spec::{RouteHost, RouteTls};
use warren_core::time::{WallTime, millis};
use warren_wire::v1;

/// How long before expiry a certificate in a secret is flagged, since someone has to renew it by
/// hand.
const SECRET_EXPIRES: Duration = Duration::from_secs(14 * 24 * 3_600);

/// What the leader knows about each hostname's certificate. Clones share it.
#[derive(Clone, Debug, Default)]
pub struct KnownCertificates(watch::Sender<BTreeMap<RouteHost, KnownCertificate>>);

/// What the leader knows about one hostname's certificate.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(super) struct KnownCertificate {
    /// When the certificate that entry points are serving expires. `None` if they have none.
    pub(super) expires: Option<SystemTime>,
    /// Who issued that certificate.
    pub(super) issuer: Option<String>,
    /// Why the certificate cannot be used, or why it was not ordered. Empty if there is no problem.
    pub(super) problem: String,
    /// Whether a certificate is in flight, from the ACME server or to the entry points.
    pub(super) ordering: bool,
}

impl KnownCertificates {
    pub(super) fn set(&self, known: BTreeMap<RouteHost, KnownCertificate>) {
        self.0.send_replace(known);
    }

    pub(super) fn of(&self, host: &RouteHost) -> Option<KnownCertificate> {
        self.0.borrow().get(host).cloned()
    }

    /// Forgets everything, because this manager is no longer the leader.
    pub(crate) fn clear(&self) {
        self.0.send_replace(BTreeMap::new());
    }

    /// The certificates of all HTTPS hostnames, sorted by name.
    pub(crate) fn certificates(&self, state: &State) -> Vec<v1::HostCertificate> {
        let now = wall_now();
        let hosts = state.https_hosts();
        hosts.iter().map(|(host, https)| render(state, host, https, self.of(host), now)).collect()
    }

    /// The same, for the list of problems.
    pub(crate) fn facts(&self, state: &State) -> Vec<CertificateFacts> {
        let now = wall_now();
        let mut facts = Vec::new();
        for (host, https) in &state.https_hosts() {
            let certificate = render(state, host, https, self.of(host), now);
            let expires = certificate.expires_unix_ms;
            facts.push(CertificateFacts {
                host: RouteHost::clone(host),
                services: https.services.iter().copied().cloned().collect(),
                expires: (expires != 0).then_some(WallTime(expires)),
                failure: certificate.problem,
                is_ordering: certificate.ordering,
            });
        }
        facts
    }

    /// The hostnames that have a problem or no certificate, restricted to the service `of` if
    /// given.
    pub(crate) fn waits(&self, state: &State, of: Option<ServiceId>) -> Vec<v1::Wait> {
        let name = of.and_then(|id| state.service(id)).map(|service| service.spec.name.to_string());
        let is_selected = |certificate: &v1::HostCertificate| {
            name.as_ref().is_none_or(|name| certificate.services.contains(name))
        };
        let certificates = self.certificates(state).into_iter().filter(is_selected);

        let waits = certificates.filter_map(|certificate| {
            let reason = match (certificate.problem.is_empty(), certificate.expires_unix_ms) {
                (false, _) => format!("certificate: {}", certificate.problem),
                (true, 0) if self.0.borrow().is_empty() => {
                    "only a leader can open its certificate and send it to the nodes".to_owned()
                }
                (true, 0) => {
                    "its certificate is being ordered; until then plain HTTP returns 503".to_owned()
                }
                (true, _) => return None,
            };
            Some(v1::Wait { subject: certificate.host, reason, ..v1::Wait::default() })
        });
        waits.collect()
    }

    /// Sets every hostname's gauge in the current metrics recorder.
    pub(crate) fn set_gauges(&self, state: &State) {
        for certificate in self.certificates(state) {
            let seconds = certificate.expires_unix_ms / 1_000;
            metrics::warren_certificate_expires_seconds(certificate.host).set(seconds as f64);
        }
    }
}

fn render(
    state: &State,
    host: &RouteHost,
    https: &HttpsHost<'_>,
    known: Option<KnownCertificate>,
    now: WallTime,
) -> v1::HostCertificate {
    let acme_record =
        if *https.tls == RouteTls::Auto { state.host_certificate(host) } else { None };
    let issued = acme_record.and_then(|record| record.issued.as_ref());
    let failure = acme_record.and_then(|record| record.failure.as_ref());

    let expires = match &known {
        Some(known) => known.expires.map(wall_time),
        None => issued.map(|issued| issued.to),
    };
    let known = known.unwrap_or_default();
    let renewal = issued.map(|issued| issued.renewal()).filter(|at| *at > now);

    let secret = match https.tls {
        RouteTls::Secret(name) => name.to_string(),
        RouteTls::Auto | RouteTls::Inherit | RouteTls::Off => String::new(),
    };
    let problem = match failure {
        _ if !known.problem.is_empty() => known.problem,
        Some(failure) => format!(
            "{}. The next order follows within {} minutes, or now with `warren certificate renew {host}`",
            failure.why,
            failure.backoff().as_secs() / 60
        ),
        None => {
            expires.and_then(|expires| expiry_advice(expires, now, &secret)).unwrap_or_default()
        }
    };

    v1::HostCertificate {
        host: host.to_string(),
        services: https.services.iter().map(ToString::to_string).collect(),
        secret,
        expires_unix_ms: expires.map_or(0, |at| at.0),
        renews_unix_ms: renewal.map_or(0, |at| at.0),
        problem,
        ordering: known.ordering || acme_record.is_some_and(|record| record.requested),
        issuer: known.issuer,
    }
}

/// Advice for an expired certificate, or for one in a secret that's about to expire.
fn expiry_advice(expires: WallTime, now: WallTime, secret: &str) -> Option<String> {
    let days = expires.0.saturating_sub(now.0) / (24 * 3_600_000);
    let how = format!("replace it with `warren secret update {secret}`");
    match (expires <= now, secret.is_empty()) {
        (true, true) => Some("it has expired, and the next one is being ordered".to_owned()),
        (true, false) => Some(format!("it has expired: {how}")),
        (false, false) if expires.0 - now.0 < millis(SECRET_EXPIRES) => {
            Some(format!("it expires in {days} days: {how}"))
        }
        (false, _) => None,
    }
}

/// A time in a certificate, as the state records it.
pub(super) fn wall_time(at: SystemTime) -> WallTime {
    WallTime(millis(at.duration_since(UNIX_EPOCH).unwrap_or_default()))
}

#[cfg(test)]
mod tests {
    use super::*;

    const DAY_MS: u64 = 24 * 3_600_000;

    #[test]
    fn certificate_in_a_secret_is_flagged_two_weeks_before_expiry() {
        let told = |day: u64, secret| {
            expiry_advice(WallTime(100 * DAY_MS), WallTime(day * DAY_MS), secret)
        };
        assert_eq!(told(80, "own"), None);
        let soon = told(90, "own").unwrap();
        assert!(soon.contains("in 10 days") && soon.contains("secret update own"), "{soon}");
        assert!(told(100, "own").unwrap().contains("has expired: replace it"));
        assert_eq!(told(99, ""), None, "Warren renews it");
        assert!(told(100, "").unwrap().contains("is being ordered"));
    }
}
