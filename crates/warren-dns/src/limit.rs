//! Response rate limiting (RRL) for clients outside the cluster. Without it, attackers could spoof
//! source addresses and use this server for reflection attacks.

use std::hash::{BuildHasher, RandomState};
use std::net::IpAddr;
use std::time::Instant;

/// The number of token buckets. Networks that collide share a limit, so there are more buckets than
/// concurrently querying networks. They take 64 KiB per worker.
const BUCKETS: usize = 4096;
/// The slip rate: over the limit, one in this many queries gets a truncated answer. A legitimate
/// client then retries over TCP, where the source address can't be spoofed.
const TRUNCATED_EVERY: u32 = 2;

/// What to do with a query.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum RateLimitAction {
    Answer,
    Truncate,
    Drop,
}

/// One worker's token buckets, by client network.
pub(crate) struct Limiter {
    /// Answers per second per network; 0 means no limit.
    rate: f64,
    buckets: Vec<Bucket>,
    hasher: RandomState,
    start: Instant,
    limited_queries: u32,
}

#[derive(Clone, Copy)]
struct Bucket {
    /// The tokens left at time `at`.
    tokens: f64,
    /// When `tokens` was last updated, in seconds since `start`.
    at: f64,
}

impl Limiter {
    /// Creates the limiter for one of `workers` workers. Clients are spread across all of them, so
    /// each gets a share of the rate.
    pub(crate) fn new(answers_per_second: u32, workers: usize, now: Instant) -> Self {
        let workers = f64::from(u32::try_from(workers).unwrap_or(u32::MAX));
        let rate = f64::from(answers_per_second) / workers;
        let buckets = if answers_per_second == 0 { 0 } else { BUCKETS };
        Self {
            rate,
            buckets: vec![Bucket { tokens: rate.max(1.0), at: 0.0 }; buckets],
            hasher: RandomState::new(),
            start: now,
            limited_queries: 0,
        }
    }

    /// Decides whether a client gets an answer now.
    pub(crate) fn check(&mut self, client: IpAddr, now: Instant) -> RateLimitAction {
        if self.buckets.is_empty() {
            return RateLimitAction::Answer;
        }

        let slot = self.hasher.hash_one(network(client)) % BUCKETS as u64;
        let bucket = &mut self.buckets[usize::try_from(slot).unwrap_or_default()];
        let at = now.saturating_duration_since(self.start).as_secs_f64();
        bucket.tokens = (bucket.tokens + (at - bucket.at) * self.rate).min(self.rate.max(1.0));
        bucket.at = at;

        if bucket.tokens >= 1.0 {
            bucket.tokens -= 1.0;
            return RateLimitAction::Answer;
        }

        self.limited_queries = self.limited_queries.wrapping_add(1);
        if self.limited_queries.is_multiple_of(TRUNCATED_EVERY) {
            RateLimitAction::Truncate
        } else {
            RateLimitAction::Drop
        }
    }
}

/// A client's /24 or /56: the range within which an attacker can vary spoofed source addresses.
fn network(client: IpAddr) -> u64 {
    match client.to_canonical() {
        IpAddr::V4(v4) => u64::from(v4.to_bits() >> 8),
        IpAddr::V6(v6) => 1 << 63 | u64::try_from(v6.to_bits() >> 72).unwrap_or_default(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::time::Duration;

    #[test]
    fn each_network_is_limited_independently_after_a_burst() {
        let start = Instant::now();
        let mut limiter = Limiter::new(20, 2, start);
        let client = |last| IpAddr::from([192, 0, 2, last]);
        let mut count = |now| {
            let actions: Vec<_> = (0..100).map(|n| limiter.check(client(n), now)).collect();
            let of = |action| actions.iter().filter(|given| **given == action).count();
            (of(RateLimitAction::Answer), of(RateLimitAction::Truncate), of(RateLimitAction::Drop))
        };
        assert_eq!(count(start), (10, 45, 45));
        assert_eq!(count(start), (0, 50, 50));
        assert_eq!(count(start + Duration::from_millis(500)), (5, 47, 48));
        assert_eq!(count(start + Duration::from_secs(60)), (10, 45, 45));
        let others = (0..100).map(|n| IpAddr::from([198, 51, n, 1]));
        let answered =
            others.filter(|other| limiter.check(*other, start) == RateLimitAction::Answer);
        assert!(answered.count() > 90);
    }

    #[test]
    fn zero_rate_disables_the_limit() {
        let now = Instant::now();
        let mut limiter = Limiter::new(0, 2, now);
        let client = IpAddr::from([192, 0, 2, 1]);
        assert!((0..1000).all(|_| limiter.check(client, now) == RateLimitAction::Answer));
    }

    #[test]
    fn clients_are_grouped_by_network_prefix() {
        let of = |text: &str| network(text.parse().unwrap());
        assert_eq!(of("192.0.2.1"), of("192.0.2.255"));
        assert_ne!(of("192.0.2.1"), of("192.0.3.1"));
        assert_eq!(of("::ffff:192.0.2.1"), of("192.0.2.9"));
        assert_eq!(of("2001:db8:1:200::1"), of("2001:db8:1:2ff::9"));
        assert_ne!(of("2001:db8:1:200::1"), of("2001:db8:1:300::1"));
    }
}
