//! The stored results of idempotent requests, which a retry gets instead of being applied again.

use crate::command::request::{Request, RequestKey};
use crate::command::{Applied, Rejection};
use crate::time::ClusterTime;
use imbl::{OrdMap, Vector};
use serde::{Deserialize, Serialize};
use std::sync::Arc;
use std::time::Duration;

/// The number of results kept per caller: ten writes a second, for longer than anybody retries.
/// They take about 300 KB.
const RESULTS_KEPT: usize = 1_024;

/// How long a result is kept, in cluster time: several times the timeout of any client.
const RESULT_LIFETIME: Duration = Duration::from_secs(600);

/// The result of a request.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct StoredResult {
    request: Request,
    at: ClusterTime,
    result: Result<Applied, Rejection>,
}

/// The results of recent requests. Each caller has its own quota, so no one can evict another's
/// results.
#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct RequestResults {
    by_key: OrdMap<RequestKey, Arc<StoredResult>>,
    /// The requests of each caller, oldest first.
    by_caller: OrdMap<String, Vector<RequestKey>>,
}

impl RequestResults {
    /// The result of `request`. `None` if it hasn't been applied, or its result has expired.
    pub(super) fn of(&self, request: &Request) -> Option<Result<Applied, Rejection>> {
        let known = self.by_key.get(&request.key)?;
        let same = known.request == *request;
        Some(if same { known.result.clone() } else { Err(Rejection::RequestIdReused) })
    }

    pub(super) fn keep(
        &mut self,
        request: Request,
        result: Result<Applied, Rejection>,
        now: ClusterTime,
    ) {
        self.evict_expired(now);

        let keys = self.by_caller.entry(request.by.clone()).or_default();
        keys.push_back(request.key);
        if keys.len() > RESULTS_KEPT
            && let Some(oldest) = keys.pop_front()
        {
            self.by_key.remove(&oldest);
        }

        self.by_key.insert(request.key, Arc::new(StoredResult { request, at: now, result }));
    }

    fn evict_expired(&mut self, now: ClusterTime) {
        let mut callers = Vec::new();
        for (caller, keys) in &self.by_caller {
            if keys.front().is_none_or(|oldest| is_expired(self.by_key.get(oldest), now)) {
                callers.push(caller.clone());
            }
        }

        for caller in callers {
            let Some(keys) = self.by_caller.get_mut(&caller) else { continue };
            while let Some(&oldest) = keys.front()
                && is_expired(self.by_key.get(&oldest), now)
            {
                keys.pop_front();
                self.by_key.remove(&oldest);
            }
            if keys.is_empty() {
                self.by_caller.remove(&caller);
            }
        }
    }
}

fn is_expired(result: Option<&Arc<StoredResult>>, now: ClusterTime) -> bool {
    result.is_none_or(|result| now.since(result.at) > RESULT_LIFETIME)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn request(number: u32, by: &str) -> Request {
        let mut key = [0; 16];
        key[..4].copy_from_slice(&number.to_be_bytes());
        Request { key: RequestKey(key), by: by.to_owned(), digest: [7; 16] }
    }

    #[test]
    fn request_id_is_bound_to_one_request_and_caller() {
        let mut outcomes = RequestResults::default();
        let first = request(1, "ann");
        assert_eq!(outcomes.of(&first), None);
        outcomes.keep(first.clone(), Ok(Applied::Revoked(3)), ClusterTime::START);
        assert_eq!(outcomes.of(&first), Some(Ok(Applied::Revoked(3))));
        let other = Request { digest: [8; 16], ..first };
        for reused in [other, request(1, "bob")] {
            assert_eq!(outcomes.of(&reused), Some(Err(Rejection::RequestIdReused)));
        }
    }

    #[test]
    fn callers_evict_only_their_own_results() {
        let mut outcomes = RequestResults::default();
        let start = ClusterTime::START;
        outcomes.keep(request(0, "ann"), Ok(Applied::Done), start);
        let flood = u32::try_from(RESULTS_KEPT).unwrap() + 5;
        for number in 1..=flood {
            outcomes.keep(request(number, "bob"), Ok(Applied::Done), start);
        }
        assert!(outcomes.of(&request(0, "ann")).is_some());
        assert!(outcomes.of(&request(5, "bob")).is_none(), "his oldest are gone");
        assert!(outcomes.of(&request(6, "bob")).is_some());
        assert_eq!(outcomes.by_key.len(), RESULTS_KEPT + 1);
    }

    #[test]
    fn results_expire_by_cluster_time() {
        let mut outcomes = RequestResults::default();
        let start = ClusterTime::START;
        for number in 0..3 {
            outcomes.keep(request(number, "ann"), Ok(Applied::Done), start);
        }
        let later = start.after(RESULT_LIFETIME);
        outcomes.keep(request(3, "bob"), Ok(Applied::Done), later);
        assert!(outcomes.of(&request(0, "ann")).is_some());
        outcomes.keep(request(4, "bob"), Ok(Applied::Done), later.after(Duration::from_millis(1)));
        assert!(outcomes.of(&request(0, "ann")).is_none());
        assert!(outcomes.of(&request(3, "bob")).is_some());
        assert_eq!((outcomes.by_key.len(), outcomes.by_caller.len()), (2, 1));
    }
}
