//! Rate limits, as token buckets.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;
use tokio::time::Instant;
use tonic::Code;
use warren_core::id::NodeId;
use warren_wire::status::ApiError;

/// Maximum nodes with a stored bucket, more than any cluster has.
const NODES_MAX: usize = 20_000;

/// A token bucket.
#[derive(Clone, Copy, Debug)]
pub(crate) struct TokenBucket {
    per_second: f64,
    full: f64,
    left: f64,
    at: Instant,
}

impl TokenBucket {
    /// A full bucket with capacity `full` and this refill rate.
    pub(crate) fn new(per_second: impl Into<f64>, full: impl Into<f64>) -> Self {
        let full = full.into();
        Self { per_second: per_second.into(), full, left: full, at: Instant::now() }
    }

    fn left(&self, now: Instant) -> f64 {
        let filled = now.saturating_duration_since(self.at).as_secs_f64() * self.per_second;
        (self.left + filled).min(self.full)
    }

    /// Takes `count` tokens, or returns how long to wait for them. If `count` is larger than the
    /// bucket, a full bucket is enough.
    pub(crate) fn take(&mut self, count: u32, now: Instant) -> Result<(), Duration> {
        self.left = self.left(now);
        self.at = self.at.max(now);
        let count = f64::from(count).min(self.full);
        if self.left < count {
            return Err(Duration::from_secs_f64((count - self.left) / self.per_second));
        }
        self.left -= count;
        Ok(())
    }
}

/// A token bucket for each caller.
#[derive(Debug)]
pub(crate) struct Buckets<Caller> {
    fresh: TokenBucket,
    callers_max: usize,
    buckets: BTreeMap<Caller, TokenBucket>,
}

impl<Caller: Ord + Clone> Buckets<Caller> {
    /// Each caller starts with a copy of `fresh`. At most `callers_max` buckets are stored, and an
    /// evicted caller starts over.
    pub(crate) fn new(fresh: TokenBucket, callers_max: usize) -> Self {
        Self { fresh, callers_max, buckets: BTreeMap::new() }
    }

    /// Takes `count` tokens from the bucket of `caller`, or returns how long to wait for them.
    pub(crate) fn take(
        &mut self,
        caller: &Caller,
        count: u32,
        now: Instant,
    ) -> Result<(), Duration> {
        if !self.buckets.contains_key(caller) && self.buckets.len() >= self.callers_max {
            self.make_room(now);
        }
        self.buckets.entry(caller.clone()).or_insert(self.fresh).take(count, now)
    }

    /// Removes full buckets. If there are none, removes the fullest one.
    fn make_room(&mut self, now: Instant) {
        self.buckets.retain(|_, bucket| bucket.left(now) < bucket.full);
        if self.buckets.len() >= self.callers_max {
            let left = |bucket: &TokenBucket| bucket.left(now);
            let fullest = self.buckets.iter().max_by(|a, b| left(a.1).total_cmp(&left(b.1)));
            if let Some(caller) = fullest.map(|(caller, _)| caller.clone()) {
                self.buckets.remove(&caller);
            }
        }
    }
}

/// A token bucket for each node. Clones share the buckets.
#[derive(Clone, Debug)]
pub(crate) struct NodeBuckets(Arc<Mutex<Buckets<NodeId>>>);

impl NodeBuckets {
    /// Each node starts with a copy of `fresh`.
    pub(crate) fn new(fresh: TokenBucket) -> Self {
        Self(Arc::new(Mutex::new(Buckets::new(fresh, NODES_MAX))))
    }

    /// Takes `count` tokens from the bucket of `node`.
    ///
    /// # Errors
    /// The node has made too many requests. The error says how long it must wait.
    pub(crate) fn take(&self, node: NodeId, count: u32) -> Result<(), ApiError> {
        let mut nodes = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        nodes.take(&node, count, Instant::now()).map_err(|wait| {
            let wait = wait.as_secs() + 1;
            let why = format!("{node} makes this request too often: it can try again in {wait}s");
            ApiError::new(Code::ResourceExhausted, why)
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bucket_drains_and_refills() {
        let mut bucket = TokenBucket::new(10, 20);
        let now = bucket.at;
        assert_eq!(bucket.take(15, now), Ok(()));
        assert_eq!(bucket.take(10, now), Err(Duration::from_millis(500)));
        assert_eq!(bucket.take(10, now + Duration::from_millis(500)), Ok(()));
        let later = now + Duration::from_secs(60);
        assert_eq!(bucket.take(1_000, later), Ok(()), "capped at the capacity");
        assert!(bucket.take(1, later).is_err());
    }

    #[test]
    fn table_is_bounded_and_keeps_the_busiest_callers() {
        let mut buckets = Buckets::new(TokenBucket::new(10, 20), 64);
        let now = buckets.fresh.at;
        assert_eq!((0..100).filter(|_| buckets.take(&0, 1, now).is_ok()).count(), 20);
        for other in 1..100 {
            buckets.take(&other, 1, now).unwrap();
        }
        assert_eq!(buckets.buckets.len(), 64);
        assert!(buckets.take(&0, 1, now).is_err(), "it is not forgotten");
    }

    #[test]
    fn each_node_is_rate_limited_separately() {
        let buckets = NodeBuckets::new(TokenBucket::new(1, 2));
        let asked = (0..5).filter(|_| buckets.take(NodeId(1), 1).is_ok()).count();
        assert_eq!(asked, 2);
        let refused = buckets.take(NodeId(1), 1).unwrap_err();
        assert_eq!(refused.code, Code::ResourceExhausted);
        buckets.take(NodeId(2), 2).unwrap();
    }
}
