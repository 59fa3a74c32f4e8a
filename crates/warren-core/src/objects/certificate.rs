//! The certificates that Warren orders from an ACME server for the hostnames of routes, and when it
//! orders them.
//!
//! Private keys arrive sealed, and core never sees the key that opens them.

use crate::objects::actor::Actor;
use crate::objects::secret::StoredContent;
use crate::spec::{RouteHost, RouteTls, ServiceName};
use crate::time::{ClusterTime, WallTime};
use serde::{Deserialize, Serialize};
use std::time::Duration;

/// The maximum number of hostnames with a certificate from an ACME server. Each takes about 6 KiB
/// on every entry point.
pub const HOSTS_MAX: usize = 1_000;
/// The maximum size of a certificate chain. Public CAs send three certificates with up to 2 KiB
/// each.
pub const CHAIN_BYTES_MAX: usize = 32 * 1024;
/// The backoff after a failed order. Let's Encrypt allows five failures an hour for each hostname.
pub const BACK_OFF: Duration = Duration::from_secs(3_600);
/// The same if the ACME server was unreachable or failing, which counts against no limit.
const OUTAGE_BACK_OFF: Duration = Duration::from_secs(300);

/// A certificate that an ACME server has issued.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct IssuedCertificate {
    /// The certificate, and then those of its issuers (PEM).
    pub chain: String,
    /// The private key (PEM), sealed for [`Self::purpose`].
    pub key: StoredContent,
    /// The start of its validity period.
    pub from: WallTime,
    /// When it expires.
    pub to: WallTime,
}

impl IssuedCertificate {
    /// The purpose for which the private key is sealed. A key sealed for another hostname won't
    /// unseal.
    #[must_use]
    pub fn purpose(host: &RouteHost) -> String {
        format!("certificate {host}")
    }

    /// When Warren orders the next certificate: after two thirds of the lifetime.
    #[must_use]
    pub const fn renewal(&self) -> WallTime {
        let life = self.to.0.saturating_sub(self.from.0);
        WallTime(self.from.0.saturating_add(life / 3 * 2))
    }
}

/// The certificate of a hostname, and the result of the last order.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct HostCertificate {
    /// The newest certificate. Absent if there was none yet.
    pub issued: Option<IssuedCertificate>,
    /// Why the last order failed. Absent if it did not.
    pub failure: Option<OrderFailure>,
    /// Whether somebody has asked for a new certificate.
    pub requested: bool,
}

/// An order that failed.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct OrderFailure {
    /// When.
    pub at: ClusterTime,
    /// Why.
    pub why: String,
    /// Whether the ACME server was unreachable or failing, rather than refusing the order.
    pub is_transient: bool,
}

impl OrderFailure {
    /// How long the next automatic order waits.
    #[must_use]
    pub const fn backoff(&self) -> Duration {
        if self.is_transient { OUTAGE_BACK_OFF } else { BACK_OFF }
    }
}

impl HostCertificate {
    /// Whether to order a certificate now. After a failure, Warren backs off, unless a user
    /// requests a new certificate.
    #[must_use]
    pub fn is_due(&self, now: ClusterTime, wall: WallTime) -> bool {
        let is_recent = |failure: &OrderFailure| now.since(failure.at) < failure.backoff();
        let is_old = |issued: &IssuedCertificate| issued.renewal() <= wall;
        self.requested
            || (self.issued.as_ref().is_none_or(is_old)
                && !self.failure.as_ref().is_some_and(is_recent))
    }
}

/// A change of the certificate of a hostname, or of the account at the ACME server.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub enum CertificateChange {
    /// Somebody asks for a new certificate.
    Requested {
        /// The hostname.
        host: RouteHost,
        /// Who asks.
        by: Actor,
    },
    /// The ACME server has issued a certificate.
    Issued {
        /// The hostname.
        host: RouteHost,
        /// The certificate.
        issued: IssuedCertificate,
    },
    /// An order has failed.
    Failed {
        /// The hostname.
        host: RouteHost,
        /// Why.
        why: String,
        /// See [`OrderFailure::is_transient`].
        is_transient: bool,
    },
    /// The private key of a certificate was sealed again, with the current seal key of the cluster.
    Resealed {
        /// The hostname.
        host: RouteHost,
        /// The same private key.
        key: StoredContent,
    },
    /// The cluster has a new account, or the account was sealed again.
    Account(AcmeAccount),
}

/// The account of the cluster at an ACME server.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct AcmeAccount {
    /// The URL of the server's directory.
    pub directory: String,
    /// The URL of the account and its private key, sealed for [`Self::PURPOSE`].
    pub credentials: StoredContent,
}

impl AcmeAccount {
    /// The purpose for which the credentials are sealed.
    pub const PURPOSE: &'static str = "acme account";
}

/// A hostname that routes serve over HTTPS.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct HttpsHost<'a> {
    /// Where its certificate comes from: [`RouteTls::Auto`] or [`RouteTls::Secret`].
    pub tls: &'a RouteTls,
    /// The services with these routes.
    pub services: Vec<&'a ServiceName>,
}

#[cfg(test)]
mod tests {
    use super::*;

    const DAY_MS: u64 = 24 * 3_600_000;

    fn issued() -> HostCertificate {
        let (from, to) = (WallTime(10 * DAY_MS), WallTime(100 * DAY_MS));
        let issued =
            IssuedCertificate { chain: String::new(), key: StoredContent(Vec::new()), from, to };
        HostCertificate { issued: Some(issued), ..Default::default() }
    }

    #[test]
    fn a_certificate_is_renewed_after_two_thirds_of_its_lifetime() {
        let due = |day| issued().is_due(ClusterTime::START, WallTime(day * DAY_MS));
        assert!(!due(69));
        assert!(due(70));
        assert!(due(1_000), "it has expired");
        assert!(HostCertificate::default().is_due(ClusterTime::START, WallTime(0)));
    }

    #[test]
    fn failed_order_backs_off_for_an_hour_unless_requested() {
        let at = ClusterTime::from_ms(5_000);
        let failure =
            Some(OrderFailure { at, why: "rate limited".to_owned(), is_transient: false });
        for known in [HostCertificate::default(), issued()] {
            let failed = HostCertificate { failure: failure.clone(), ..known };
            let due = |after| failed.is_due(at.after(after), WallTime(80 * DAY_MS));
            assert!(!due(Duration::ZERO));
            assert!(!due(BACK_OFF - Duration::from_secs(1)));
            assert!(due(BACK_OFF));
            let requested = HostCertificate { requested: true, ..failed };
            assert!(requested.is_due(at, WallTime(0)));
        }
    }

    #[test]
    fn order_that_met_an_outage_is_repeated_within_minutes() {
        let at = ClusterTime::START;
        let failure = Some(OrderFailure { at, why: "timed out".to_owned(), is_transient: true });
        let failed = HostCertificate { failure, ..HostCertificate::default() };

        assert!(!failed.is_due(at, WallTime(0)));
        assert!(failed.is_due(at.after(Duration::from_secs(300)), WallTime(0)));
    }
}
