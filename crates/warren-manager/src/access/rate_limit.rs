//! The per-caller rate limiter, implemented as token buckets.
//!
//! Node-only calls are exempt, because the cluster depends on sessions and log replication. Root on
//! a manager is exempt altogether.

use super::principal::SOCKET;
use super::{Permission, Principal};
use crate::access::token_bucket::{Buckets, TokenBucket};
use crate::metrics;
use std::fmt;
use std::net::IpAddr;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;
use tokio::time::Instant;
use tonic::{Code, Status};
use warren_core::client_network::client_network;
use warren_core::time::millis;
use warren_wire::status::{ApiError, with_retry_delay};

/// The burst size, in seconds at the sustained rate.
const BURST_SECONDS: f64 = 2.0;
/// The burst of invalid tokens allowed per address: enough for someone who keeps pasting the wrong
/// one.
const INVALID_TOKENS_MAX: f64 = 10.0;
/// The refill interval for invalid tokens. Secrets have 128 bits, so brute force is hopeless at
/// this rate.
const INVALID_TOKEN_INTERVAL: Duration = Duration::from_secs(6);
/// Maximum buckets per table, which comes to 256 KiB. An evicted caller starts over with a full
/// bucket, but no single caller has this many addresses at once.
const CALLERS_MAX: usize = 4_096;

/// The key of a bucket.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) enum CallerKey {
    /// The holder of an access token, or a worker.
    Person(String),
    /// A caller without a token, by address.
    Address(Option<IpAddr>),
}

impl CallerKey {
    /// The bucket key for a call by `principal` that requires `need`. `None` if the call is exempt.
    #[must_use]
    pub(super) fn of(principal: &Principal, need: Permission) -> Option<Self> {
        match principal {
            // These calls are open to anyone, and a compromised worker could flood them.
            Principal::Node { manager: false, .. } if need == Permission::Nothing => {
                Some(Self::Person(principal.actor().name))
            }
            Principal::Local { .. } | Principal::Node { .. } => None,
            // Root on another manager.
            Principal::Person { from, .. } if from.starts_with(SOCKET) => None,
            Principal::Person { name, .. } => Some(Self::Person(name.clone())),
            Principal::Anonymous { address } => Some(Self::at(*address)),
            Principal::Removed { node, .. } => Some(Self::Person(format!("removed {node}"))),
        }
    }

    /// The bucket key for `address`.
    #[must_use]
    pub(super) fn at(address: Option<IpAddr>) -> Self {
        Self::Address(address.map(client_network))
    }
}

impl fmt::Display for CallerKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Person(name) => f.write_str(name),
            Self::Address(Some(address)) => write!(f, "{address}"),
            Self::Address(None) => f.write_str("an unknown address"),
        }
    }
}

/// The rate limiter for calls.
#[derive(Debug)]
pub(super) struct RateLimit {
    /// Calls a second; 0 means no limit.
    pub(super) per_second: u32,
    calls: Buckets<CallerKey>,
}

impl RateLimit {
    /// Allows each caller `per_second` calls a second; 0 means no limit.
    #[must_use]
    pub(super) fn new(per_second: u32) -> Self {
        let fresh = TokenBucket::new(per_second, f64::from(per_second) * BURST_SECONDS);
        Self { per_second, calls: Buckets::new(fresh, CALLERS_MAX) }
    }

    /// Counts a call of `who`.
    ///
    /// # Errors
    /// The caller is over the limit. The error is how long to wait before retrying.
    pub(super) fn call(&mut self, who: &CallerKey, now: Instant) -> Result<(), Duration> {
        if self.per_second == 0 {
            return Ok(());
        }
        self.calls.take(who, 1, now)
    }
}

/// Throttles invalid tokens and keys by address. Valid ones are never delayed, because the lookup
/// comes first. Clones share state.
#[derive(Clone, Debug)]
pub(crate) struct AuthThrottle(Arc<Mutex<Buckets<CallerKey>>>);

impl AuthThrottle {
    /// Creates a throttle with no failures recorded.
    #[must_use]
    pub(crate) fn new() -> Self {
        let fresh =
            TokenBucket::new(1.0 / INVALID_TOKEN_INTERVAL.as_secs_f64(), INVALID_TOKENS_MAX);
        Self(Arc::new(Mutex::new(Buckets::new(fresh, CALLERS_MAX))))
    }

    /// Counts a token or key from `address` that does not belong to this cluster.
    ///
    /// # Errors
    /// There were too many. The error says when to try again.
    pub(crate) fn record_failure(&self, address: Option<IpAddr>) -> Result<(), Status> {
        let taken = {
            let mut buckets = self.0.lock().unwrap_or_else(PoisonError::into_inner);
            buckets.take(&CallerKey::at(address), 1, Instant::now())
        };
        taken.map_err(|wait| {
            metrics::warren_calls_refused_total("tries").increment(1);
            let from = address.map_or_else(|| "an unknown address".to_owned(), |ip| ip.to_string());
            retry_later(
                format!("too many invalid tokens or keys from {from}"),
                wait,
                "compare the token with what `warren cluster token` or `warren token create` printed",
            )
        })
    }
}

/// Builds a `RESOURCE_EXHAUSTED` error with a retry delay, both in the message and as `RetryInfo`.
pub(super) fn retry_later(problem: String, wait: Duration, hint: &str) -> Status {
    // Rounded up, so that a caller who waits this long is not too early.
    let wait_ms = millis(wait) + 1;
    let shown = humantime::format_duration(Duration::from_millis(wait_ms));
    let error = ApiError::new(Code::ResourceExhausted, format!("{problem}: try again in {shown}"));
    with_retry_delay(&error.hint(hint).into(), Duration::from_millis(wait_ms))
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn person(name: &str) -> CallerKey {
        CallerKey::Person(name.to_owned())
    }

    fn calls(rate_limit: &mut RateLimit, who: &CallerKey, now: Instant, count: usize) -> usize {
        (0..count).filter(|_| rate_limit.call(who, now).is_ok()).count()
    }

    #[test]
    fn each_caller_gets_its_own_burst_and_rate() {
        let (mut rate_limit, start) = (RateLimit::new(10), Instant::now());
        assert_eq!(calls(&mut rate_limit, &person("ci"), start, 100), 20);
        assert_eq!(rate_limit.call(&person("ci"), start), Err(Duration::from_millis(100)));
        assert_eq!(calls(&mut rate_limit, &person("ann"), start, 100), 20);
        let later = start + Duration::from_millis(500);
        assert_eq!(calls(&mut rate_limit, &person("ci"), later, 100), 5);
        let long = start + Duration::from_secs(3600);
        assert_eq!(calls(&mut rate_limit, &person("ci"), long, 100), 20, "no more than a burst");
    }

    #[test]
    fn zero_disables_the_limit_but_not_invalid_token_throttling() {
        let (mut rate_limit, now) = (RateLimit::new(0), Instant::now());
        assert_eq!(calls(&mut rate_limit, &person("ci"), now, 10_000), 10_000);
        let tries = AuthThrottle::new();
        let at = |host| tries.record_failure(Some([192, 0, 2, host].into()));
        assert_eq!((0..100).filter(|_| at(1).is_ok()).count(), 10);
        let refused = at(1).unwrap_err();
        assert_eq!(refused.code(), Code::ResourceExhausted);
        assert!(warren_wire::status::retry_delay(&refused).is_some(), "{refused:?}");
        assert!(at(2).is_ok(), "another address");
    }

    #[test]
    fn only_managers_and_root_are_exempt_on_public_calls() {
        assert_eq!(CallerKey::of(&Principal::Local { uid: 0 }, Permission::Admin), None);
        let key = warren_wire::pki::Fingerprint([0; 32]);
        let node = |manager| Principal::Node { node: "n1".into(), manager, key };
        assert_eq!(CallerKey::of(&node(false), Permission::Node), None);
        assert_eq!(CallerKey::of(&node(true), Permission::Nothing), None);
        assert_eq!(CallerKey::of(&node(false), Permission::Nothing), Some(person("node n1")));
        let (name, from) = ("root".to_owned(), "socket of n2".to_owned());
        let root =
            Principal::Person { name, roles: ["admin".to_owned()].into(), from, scope: None };
        assert_eq!(CallerKey::of(&root, Permission::Admin), None);
        let address = Some([192, 0, 2, 1].into());
        let stranger = Principal::Anonymous { address };
        assert_eq!(
            CallerKey::of(&stranger, Permission::Nothing),
            Some(CallerKey::Address(address))
        );
    }

    proptest! {
        #[test]
        fn calls_never_exceed_burst_plus_rate(gaps in prop::collection::vec(0_u64..300, 1..400)) {
            let (mut rate_limit, start) = (RateLimit::new(10), Instant::now());
            let mut at = Duration::ZERO;
            let mut made = 0_u32;
            for gap in gaps {
                at += Duration::from_millis(gap);
                made += u32::from(rate_limit.call(&person("ci"), start + at).is_ok());
                let most = 20.0 + at.as_secs_f64() * 10.0;
                prop_assert!(f64::from(made) <= most + 0.001, "{made} within {at:?}");
            }
        }
    }
}
