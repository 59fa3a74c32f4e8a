//! Keeps one client from deciding a verdict by requesting a URL that has never worked.
//!
//! Capping each address wouldn't do: on a quiet site that client is the only one, and behind a load balancer all users
//! have the same address. So proxies remember which URLs have worked, on any version. Failures of those always count.
//! Other failures count once per client and revision, and the rest are *repeats*, which the judges don't see.

use super::endpoint::HttpEndpoint;
use crate::id::RevisionNumber;
use crate::spec::ServiceName;
use std::hash::{DefaultHasher, Hash, Hasher as _};
use std::net::{IpAddr, Ipv6Addr};
use std::sync::atomic::{AtomicU32, Ordering};

/// The size of each table: 256 KiB, for all services of a node.
const SLOTS: usize = 1 << 16;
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

/// What a proxy remembers about URLs. All of its threads share one, without locking.
#[derive(Debug)]
pub struct RepeatFilter {
    /// The URLs that have worked.
    urls: HashCache,
    /// Their [patterns](Request::pattern). They're kept apart, so that unique URLs don't evict them.
    patterns: HashCache,
    /// The failures that have counted.
    failures: HashCache,
}

impl RepeatFilter {
    /// An empty filter. `seed` must be random, or clients could aim at its entries.
    #[must_use]
    pub fn new(seed: u64) -> Self {
        Self {
            urls: HashCache::new(seed),
            patterns: HashCache::new(seed),
            failures: HashCache::new(seed),
        }
    }

    /// Records a request that has worked.
    pub fn record_success(&self, service: &ServiceName, request: &Request<'_>) {
        if self.urls.insert((service, request.method, request.target)) {
            self.patterns.insert((service, request.pattern()));
        }
    }

    /// Whether the same request has worked before.
    #[must_use]
    pub fn has_worked(&self, service: &ServiceName, request: &Request<'_>) -> bool {
        self.urls.contains((service, request.method, request.target))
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
        let is_familiar = self.patterns.contains((service, request.pattern()));
        let url = is_familiar.then_some(request.target);
        !self.failures.insert((service, revision, request.network(), url))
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

/// A direct-mapped cache of fingerprints: a set that forgets a key when another one needs its slot.
#[derive(Debug)]
struct HashCache {
    seed: u64,
    slots: Box<[AtomicU32]>,
}

impl HashCache {
    fn new(seed: u64) -> Self {
        Self { seed, slots: (0..SLOTS).map(|_| AtomicU32::new(0)).collect() }
    }

    fn contains(&self, key: impl Hash) -> bool {
        let (slot, fingerprint) = self.locate(key);
        slot.load(Ordering::Relaxed) == fingerprint
    }

    /// Returns whether the key is new. Known ones aren't written again, so that cores can share the cache line.
    fn insert(&self, key: impl Hash) -> bool {
        let (slot, fingerprint) = self.locate(key);
        let is_new = slot.load(Ordering::Relaxed) != fingerprint;
        if is_new {
            slot.store(fingerprint, Ordering::Relaxed);
        }
        is_new
    }

    fn locate(&self, key: impl Hash) -> (&AtomicU32, u32) {
        let mut hasher = DefaultHasher::new();
        (self.seed, key).hash(&mut hasher);
        let [low, high, _, _, fingerprint @ ..] = hasher.finish().to_le_bytes();
        (&self.slots[usize::from(u16::from_le_bytes([low, high]))], u32::from_le_bytes(fingerprint))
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
    fn users_behind_one_address_all_count() {
        for target in ["/", "/?page=N", "/orders/N"] {
            assert_eq!(counted("10.0.0.1", target), 20, "{target}");
        }
    }
}
