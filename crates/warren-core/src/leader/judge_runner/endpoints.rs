//! Both versions' requests, by HTTP endpoint.

use crate::analysis::checks::Track;
use crate::analysis::judge::{Metric, WAYS};
use crate::analysis::request_counts::{
    Counts, ENDPOINTS_MAX, EndpointCounts, HttpEndpoint, RequestOutcome, STALL, ServiceCounts,
};
use crate::id::NodeId;
use std::borrow::Cow;
use std::collections::BTreeMap;

/// How many endpoints are kept between cells. Twice what a report has, so that a scanner's paths
/// only evict each other.
const KEPT_MAX: usize = 2 * ENDPOINTS_MAX;
/// The fraction of an endpoint's requests that counts as its usual behavior.
const MOSTLY: f64 = 0.8;
/// The minimum number of requests to draw that conclusion from.
const REQUESTS_MIN: u64 = 3;
/// An endpoint is blamed if its share of the new version's additional bad requests is at least
/// half, and this much more than its share of all requests.
const BLAME_MARGIN: f64 = 0.35;
/// An endpoint was aimed at the new version if the stable one got less than this fraction of the
/// requests it should have.
const TARGETED_BELOW: f64 = 0.2;
/// How many removed endpoints are reported.
const FLAGS_MAX: usize = 3;
/// How many endpoints are shown during a rollout, whose page should fit on one screen.
const SHOWN_MAX: usize = 5;

/// What one node's proxy counted in a cell.
pub(super) type Report = (NodeId, ServiceCounts);
type Reports<'r> = &'r [Report];

/// The requests to the two versions.
#[derive(Clone, Debug, Default)]
pub(super) struct Pair {
    pub(super) new: Counts,
    pub(super) stable: Counts,
    /// The new version's latest 3xx or 4xx status, or 0.
    rejection_status: u16,
    /// The new version's latest 5xx status, or 0.
    error_status: u16,
}

impl Pair {
    pub(super) fn add(&mut self, track: Track, counts: &Counts) {
        match track {
            Track::Canary => self.new.merge(counts),
            Track::Stable => self.stable.merge(counts),
        }
    }

    pub(super) fn note_status(&mut self, track: Track, status: u16) {
        if track == Track::Stable || status == 0 {
            return;
        }
        if status >= 500 {
            self.error_status = status;
        } else {
            self.rejection_status = status;
        }
    }

    /// The status of most of the new version's unsuccessful responses, or 0.
    pub(super) fn status(&self) -> u16 {
        let mostly_errors = 2 * self.new.errors() > self.new.unsuccessful();
        if mostly_errors { self.error_status } else { self.rejection_status }
    }

    /// How many more bad requests the new version has than the stable version's rate explains.
    pub(super) fn excess(&self, metric: Metric) -> f64 {
        let read = |counts| metric.read(counts, &[0; WAYS]);
        let new = read(&self.new).new;
        let stable = read(&self.stable).stable;
        new.bad[0] as f64 - stable.share(0) * new.all as f64
    }
}

/// Whether a version has had some requests, and `part` are most of them.
fn mostly(counts: &Counts, part: u64) -> bool {
    counts.total() >= REQUESTS_MIN && part as f64 >= MOSTLY * counts.total() as f64
}

fn is_long_poll(counts: &Counts) -> bool {
    counts.latency.quantile(0.5).is_some_and(|median| median >= STALL)
}

/// The requests since the rollout began, for the busiest endpoints.
#[derive(Clone, Debug, Default)]
pub(super) struct Endpoints(BTreeMap<HttpEndpoint, Pair>);

impl Endpoints {
    /// Adds the requests to a task.
    pub(super) fn add(&mut self, track: Track, endpoints: &[EndpointCounts]) {
        for EndpointCounts { endpoint, counts, status, .. } in endpoints {
            let pair = self.0.entry(endpoint.clone()).or_default();
            pair.add(track, counts);
            pair.note_status(track, *status);
        }
    }

    /// Evicts the least busy endpoints if there are too many. Those that only ever got 4xx go
    /// first.
    pub(super) fn trim(&mut self) {
        if self.0.len() <= KEPT_MAX {
            return;
        }

        let mut all: Vec<_> = std::mem::take(&mut self.0).into_iter().collect();
        all.sort_by_cached_key(|(_, Pair { new, stable, .. })| {
            let total = new.total() + stable.total();
            let rejected =
                new.of(RequestOutcome::ClientError) + stable.of(RequestOutcome::ClientError);
            std::cmp::Reverse((total > rejected, total))
        });
        self.0.extend(all.into_iter().take(KEPT_MAX));
    }

    /// The endpoints with the most requests to the new version, busiest first.
    pub(super) fn busiest(&self) -> impl Iterator<Item = (&HttpEndpoint, &Pair)> {
        let mut used: Vec<_> = self.0.iter().filter(|(_, pair)| pair.new.total() > 0).collect();
        used.sort_by_key(|(_, pair)| std::cmp::Reverse(pair.new.total()));
        used.into_iter().take(SHOWN_MAX)
    }

    /// The endpoints at which the new version has returned a 4xx several times.
    pub(super) fn rejected(&self) -> Vec<&HttpEndpoint> {
        let is_rejected = |pair: &Pair| pair.new.of(RequestOutcome::ClientError) >= REQUESTS_MIN;
        self.0.iter().filter(|(_, pair)| is_rejected(pair)).map(|(endpoint, _)| endpoint).collect()
    }

    /// Whether an endpoint of the stable version distorts the whole service's figures for `metric`.
    pub(super) fn distorts(&self, metric: Metric) -> bool {
        self.0.values().any(|Pair { stable, .. }| {
            mostly(stable, stable.errors()) || (metric == Metric::Stalls && is_long_poll(stable))
        })
    }

    /// The reports without the requests that say nothing about `metric`:
    ///
    /// - those to endpoints that don't work on the stable version either. A broken endpoint would
    ///   drown out the new version's own errors, and a page that used to be a 404 has no latency to
    ///   live up to.
    /// - for stalls, long polls, which would raise the threshold for all other endpoints.
    /// - those to endpoints that a client has aimed at the new version. `odds` is how many requests
    ///   the stable version gets for each one to the new version, or 0 without a control group.
    pub(super) fn comparable<'r>(
        &self,
        metric: Metric,
        odds: f64,
        reports: Reports<'r>,
    ) -> Cow<'r, [Report]> {
        self.without(reports, |Pair { new, stable, .. }, counts| {
            let is_targeted = new.total() > REQUESTS_MIN
                && (stable.total() as f64) < TARGETED_BELOW * odds * new.total() as f64;
            if is_targeted
                || mostly(stable, stable.errors())
                || (metric == Metric::Stalls && is_long_poll(stable))
            {
                return Some(counts.clone());
            }

            if !mostly(stable, stable.errors() + stable.of(RequestOutcome::ClientError)) {
                return None;
            }
            if metric != Metric::Errors {
                return Some(counts.clone());
            }

            // Errors still count on a page that used to be a 4xx, except for timeouts.
            let mut timeouts = Counts::default();
            timeouts.add(RequestOutcome::Timeout, counts.of(RequestOutcome::Timeout));
            Some(timeouts)
        })
    }

    /// The reports without the endpoints that have never worked on the stable version. Anyone can
    /// make up one of those.
    pub(super) fn proven<'r>(&self, reports: Reports<'r>) -> Cow<'r, [Report]> {
        self.without(reports, |Pair { stable, .. }, counts| {
            let worked = stable.of(RequestOutcome::Ok) + stable.of(RequestOutcome::Redirect);
            (worked == 0).then(|| counts.clone())
        })
    }

    /// The reports without the part of each endpoint's counts that `part` returns.
    fn without<'r>(
        &self,
        all: Reports<'r>,
        part: impl Fn(&Pair, &Counts) -> Option<Counts>,
    ) -> Cow<'r, [Report]> {
        let mut rest = Cow::Borrowed(all);
        let unknown = Pair::default();

        for (report, (_, ServiceCounts { tasks, .. })) in all.iter().enumerate() {
            for (task, counted) in tasks.iter().enumerate() {
                for endpoint in &counted.endpoints {
                    let pair = self.0.get(&endpoint.endpoint).unwrap_or(&unknown);
                    if let Some(excluded) = part(pair, &endpoint.counts) {
                        let (_, service) = &mut rest.to_mut()[report];
                        service.tasks[task].counts.subtract(&excluded);
                    }
                }
            }
        }
        rest
    }

    /// The endpoint that explains why `all` requests are worse in `metric`. `None` if the fault is
    /// general.
    pub(super) fn culprit(&self, metric: Metric, all: &Pair) -> Option<(&HttpEndpoint, &Pair)> {
        let excess = |pair: &Pair| pair.excess(metric);
        let (endpoint, worst) =
            self.0.iter().max_by(|(_, a), (_, b)| excess(a).total_cmp(&excess(b)))?;

        let share_of_bad = excess(worst) / excess(all).max(REQUESTS_MIN as f64);
        let share_of_all = worst.new.total() as f64 / all.new.total().max(1) as f64;
        (share_of_bad >= 0.5 && share_of_bad >= share_of_all + BLAME_MARGIN)
            .then_some((endpoint, worst))
    }

    /// Describes the endpoints that worked on the stable version and now return a 4xx or a
    /// redirect. That's often deliberate, so it's no reason to roll back.
    pub(super) fn removed(&self) -> impl Iterator<Item = String> {
        let removed = self.0.iter().filter(|(_, Pair { new, stable, .. })| {
            let was = |outcome| mostly(stable, stable.of(outcome));
            (was(RequestOutcome::Ok) && mostly(new, new.unsuccessful() - new.errors()))
                || (was(RequestOutcome::Redirect)
                    && mostly(new, new.of(RequestOutcome::ClientError)))
        });

        removed.take(FLAGS_MAX).map(|(endpoint, pair)| match pair.status() {
            0 => format!("{endpoint} is now rejected"),
            status => format!("{endpoint} now returns {status}"),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn requests(name: &str, outcome: RequestOutcome, count: u64) -> [EndpointCounts; 1] {
        let mut counts = Counts::default();
        counts.add(outcome, count);
        [EndpointCounts {
            endpoint: HttpEndpoint::parse(name).unwrap(),
            counts,
            status: 404,
            relapse: None,
        }]
    }

    #[test]
    fn a_scanner_grows_nothing_and_evicts_no_real_endpoint() {
        let mut endpoints = Endpoints::default();
        endpoints.add(Track::Stable, &requests("GET /rare", RequestOutcome::Ok, 3));
        for path in 0..10_000 {
            endpoints.add(
                Track::Stable,
                &requests(&format!("GET /{path}"), RequestOutcome::ClientError, 9),
            );
            endpoints.trim();
            assert!(endpoints.0.len() <= KEPT_MAX);
        }
        endpoints.add(Track::Canary, &requests("GET /rare", RequestOutcome::ClientError, 3));
        assert!(endpoints.removed().eq(["GET /rare now returns 404"]));
    }
}
