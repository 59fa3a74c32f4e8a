//! Keeps one client from deciding a verdict by requesting a URL that has never worked.
//!
//! Capping each address wouldn't do: on a quiet site that client is the only one, and behind a load
//! balancer all users have the same address. So proxies remember which URLs have worked, on any
//! version. Failures of those always count. Other failures count once per client and revision, and
//! the rest are *repeats*, which the judges don't see.
//!
//! The same memory tells when a failing page last worked, which is a [`Relapse`].

use super::endpoint::HttpEndpoint;
use crate::id::RevisionNumber;
use crate::spec::ServiceName;
use std::hash::{DefaultHasher, Hash, Hasher as _};
use std::net::{IpAddr, Ipv6Addr};
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

/// The sizes of the tables, for all services of a node. A slot takes 8 bytes.
const URL_SLOTS: usize = 1 << 16;
const FAILURE_SLOTS: usize = 1 << 15;
const PATTERN_SLOTS: usize = 1 << 14;
/// The prefix that one IPv6 client controls.
const IPV6_CLIENT: u128 = u128::MAX << 64;

/// A request that a task has handled.
#[derive(Clone, Copy, Debug)]
pub struct Request<'r> {
    /// The client's address, behind any trusted proxies.
    pub client: IpAddr,
    /// The HTTP method.
    pub method: &'r str,
    /// The path and the query. Only hashes of them are kept.
    pub target: &'r str,
}

/// Requests that got a 500 for a page that has worked before. Ages are rounded to seconds.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Relapse {
    /// How many there were.
    pub count: u32,
    /// How long ago such a page last worked.
    pub worked_ago: Duration,
    /// How long ago the first request after that failed.
    pub failing_for: Duration,
}

impl Relapse {
    /// Combines the requests for several pages. The result says the least against a new version.
    #[must_use]
    pub fn merge(known: Option<Self>, more: Option<Self>) -> Option<Self> {
        let (Some(known), Some(more)) = (known, more) else { return known.or(more) };
        Some(Self {
            count: known.count.saturating_add(more.count),
            worked_ago: known.worked_ago.min(more.worked_ago),
            failing_for: known.failing_for.max(more.failing_for),
        })
    }
}

/// What a proxy remembers about URLs. All of its threads share one, without locking.
#[derive(Debug)]
pub struct RepeatFilter {
    /// The URLs that have worked.
    urls: HashCache,
    /// Their [patterns](Request::pattern). They're kept apart, so that unique URLs don't evict
    /// them.
    patterns: HashCache,
    /// The failures that have counted.
    failures: HashCache,
    /// The patterns that have failed since they last worked, with the time of the first failure.
    relapses: HashCache,
}

impl RepeatFilter {
    /// An empty filter. `seed` must be random, or clients could aim at its entries.
    #[must_use]
    pub fn new(seed: u64) -> Self {
        Self {
            urls: HashCache::new(seed, URL_SLOTS),
            patterns: HashCache::new(seed, PATTERN_SLOTS),
            failures: HashCache::new(seed, FAILURE_SLOTS),
            relapses: HashCache::new(seed, PATTERN_SLOTS),
        }
    }

    /// Records a request that has worked. `now` is in seconds since any fixed moment.
    pub fn record_success(&self, service: &ServiceName, request: &Request<'_>, now: u32) {
        // A pattern takes an allocation, so a busy URL only refreshes it once a second.
        if self.urls.insert((service, request.method, request.target), now) {
            self.patterns.insert((service, request.pattern()), now);
        }
    }

    /// Records a request that got a 500. `None` unless it's a `GET` that has worked before.
    #[must_use]
    pub fn record_relapse(
        &self,
        service: &ServiceName,
        request: &Request<'_>,
        now: u32,
    ) -> Option<Relapse> {
        if request.method != "GET" || !self.has_worked(service, request) {
            return None;
        }

        let key = (service, request.pattern());
        let worked_at = self.patterns.time_of(&key)?;
        let first_failure = self.relapses.time_of(&key).filter(|failed_at| *failed_at >= worked_at);
        let failed_at = first_failure.unwrap_or(now);
        self.relapses.insert(&key, failed_at);

        let age = |at: u32| Duration::from_secs(now.saturating_sub(at).into());
        Some(Relapse { count: 1, worked_ago: age(worked_at), failing_for: age(failed_at) })
    }

    /// Whether the same request has worked before.
    #[must_use]
    pub fn has_worked(&self, service: &ServiceName, request: &Request<'_>) -> bool {
        self.urls.time_of((service, request.method, request.target)).is_some()
    }

    /// Records a request that has failed, and returns whether it's a repeat.
    #[must_use]
    pub fn record_failure(
        &self,
        service: &ServiceName,
        revision: RevisionNumber,
        request: &Request<'_>,
    ) -> bool {
        if self.has_worked(service, request) {
            return false;
        }

        // `/orders/43` counts if `/orders/42` has worked. All URLs that resemble none count as one.
        let is_familiar = self.patterns.time_of((service, request.pattern())).is_some();
        let url = is_familiar.then_some(request.target);
        !self.failures.insert((service, revision, request.network(), url), 0)
    }
}

impl Request<'_> {
    /// The target without its query.
    #[must_use]
    pub fn path(&self) -> &str {
        self.target.split('?').next().unwrap_or_default()
    }

    /// The endpoint, with the name of each query parameter and whether its value is a number.
    fn pattern(&self) -> String {
        let (path, query) = self.target.split_once('?').unwrap_or((self.target, ""));
        let mut pattern = String::new();
        HttpEndpoint::write(&mut pattern, self.method, path);

        for parameter in query.split('&').filter(|parameter| !parameter.is_empty()) {
            let (name, value) = parameter.split_once('=').unwrap_or(("", parameter));
            pattern.push(if value.parse::<u32>().is_ok() { '#' } else { '&' });
            pattern.push_str(name);
        }
        pattern
    }

    fn network(&self) -> IpAddr {
        match self.client.to_canonical() {
            IpAddr::V4(address) => address.into(),
            IpAddr::V6(address) => Ipv6Addr::from_bits(address.to_bits() & IPV6_CLIENT).into(),
        }
    }
}

/// A direct-mapped cache of fingerprints, each with a time. It forgets a key when another one needs
/// its slot.
#[derive(Debug)]
struct HashCache {
    seed: u64,
    /// The fingerprint is in the upper half of a slot, and the time in the lower one.
    slots: Box<[AtomicU64]>,
}

impl HashCache {
    const TIME_BITS: u64 = u32::MAX as u64;

    fn new(seed: u64, slots: usize) -> Self {
        Self { seed, slots: (0..slots).map(|_| AtomicU64::new(0)).collect() }
    }

    fn time_of(&self, key: impl Hash) -> Option<u32> {
        let (slot, fingerprint) = self.locate(key);
        // Only the slot's own fingerprint cancels the upper half.
        u32::try_from(slot.load(Ordering::Relaxed) ^ fingerprint).ok()
    }

    /// Returns whether the key or its time is new. Otherwise nothing is written, so that cores can
    /// share the cache line.
    fn insert(&self, key: impl Hash, time: u32) -> bool {
        let (slot, fingerprint) = self.locate(key);
        let entry = fingerprint | u64::from(time);
        let is_new = slot.load(Ordering::Relaxed) != entry;
        if is_new {
            slot.store(entry, Ordering::Relaxed);
        }
        is_new
    }

    fn locate(&self, key: impl Hash) -> (&AtomicU64, u64) {
        let mut hasher = DefaultHasher::new();
        (self.seed, key).hash(&mut hasher);
        let hash = hasher.finish();

        let [low, high, ..] = hash.to_le_bytes();
        let index = usize::from(u16::from_le_bytes([low, high])) % self.slots.len();
        (&self.slots[index], hash & !Self::TIME_BITS)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// How many of 20 failures count. `N` stands for the number of the request.
    fn counted(client: &str, target: &str) -> usize {
        let filter = RepeatFilter::new(1);
        let service = "web".parse().unwrap();
        for target in ["/", "/?page=2", "/orders/999"] {
            filter.record_success(
                &service,
                &Request { client: [10, 0, 0, 1].into(), method: "GET", target },
                0,
            );
        }

        let mut counted = 0;
        for number in 10..30 {
            let [client, target] =
                [client, target].map(|text| text.replace('N', &number.to_string()));
            let request =
                Request { client: client.parse().unwrap(), method: "GET", target: &target };
            counted += usize::from(!filter.record_failure(&service, RevisionNumber(2), &request));
        }
        counted
    }

    #[test]
    fn one_client_counts_once_for_what_never_worked() {
        for target in
            ["/?page=x", "/?page=xN", "/?page=7", "/orders/0", "/boom/N", "/?N=1", "/orders/0?N"]
        {
            assert_eq!(counted("10.0.0.1", target), 1, "{target}");
            assert_eq!(counted("2001:db8::N", target), 1, "{target}");
            assert_eq!(counted("10.0.0.N", target), 20, "{target}");
        }
    }

    #[test]
    fn relapse_says_when_a_similar_page_last_worked() {
        let filter = RepeatFilter::new(1);
        let service = "web".parse().unwrap();
        let get = |target| Request { client: [10, 0, 0, 1].into(), method: "GET", target };
        let ages = |target, now| {
            let relapse = filter.record_relapse(&service, &get(target), now)?;
            Some([relapse.worked_ago.as_secs(), relapse.failing_for.as_secs()])
        };

        filter.record_success(&service, &get("/orders/1"), 10);
        assert_eq!(ages("/orders/2", 20), None);
        assert_eq!(ages("/orders/1", 20), Some([10, 0]));
        assert_eq!(ages("/orders/1", 25), Some([15, 5]));

        filter.record_success(&service, &get("/orders/3"), 30);
        assert_eq!(ages("/orders/1", 31), Some([1, 0]));
    }

    #[test]
    fn users_behind_one_address_all_count() {
        for target in ["/", "/?page=N", "/orders/N"] {
            assert_eq!(counted("10.0.0.1", target), 20, "{target}");
        }
    }
}
