//! A block's vote: did the new tasks get more of its bad requests than the tolerance allows?
//!
//! A vote is an e-value, by which the evidence is multiplied. If the new version is within
//! tolerance, its expectation is at most 1, whatever else happens in the block.

use super::metric::{Metric, Requests, Sides, Tolerance};

/// The alternative hypotheses that a vote bets on: how many times worse than allowed the new
/// version is. The size of a fault isn't known in advance, so the test uses a mixture.
const TIMES_WORSE: [f64; 4] = [2.0, 4.0, 10.0, 50.0];
/// Bad requests are capped at this multiple of the allowed number, so that a single incident can't
/// decide the test.
const CAP: f64 = 10.0;

/// One e-value for each bet.
pub(super) type Vote = [f64; TIMES_WORSE.len()];

/// The votes of one group of tasks, one for each way. `proxies` has the requests that each proxy
/// sent.
pub(super) fn votes(metric: Metric, proxies: &[Sides]) -> Vec<Vote> {
    votes_excusing(metric, proxies, 0.0)
}

/// Like [`votes`], but tolerates an additional rate `excused` of bad requests to the new version.
pub(super) fn votes_excusing(metric: Metric, proxies: &[Sides], excused: f64) -> Vec<Vote> {
    let Tolerance { ratio, delta } = metric.tolerance();
    let tolerance = Tolerance { ratio, delta: delta + excused };
    (0..metric.ways()).map(|way| vote(proxies, way, tolerance)).collect()
}

/// Compares both sides. Proxies that sent requests to one side only cannot compare anything, so
/// they do not count.
///
/// Each proxy is a stratum with its own expected share. Otherwise, a proxy with many errors and
/// many requests to new tasks would count against the new version (Simpson's paradox).
pub(super) fn vote(proxies: &[Sides], way: usize, tolerance: Tolerance) -> Vote {
    let mut observed = 0.0_f64;
    let mut all_bad = 0.0_f64;
    let mut allowed = 0.0_f64;
    for Sides { new, stable } in proxies {
        if new.all == 0 || stable.all == 0 {
            continue;
        }

        // The fraction of this proxy's bad requests that new tasks get if they're `ratio` times
        // worse.
        let weight = tolerance.ratio * new.all as f64;
        let expected_share = weight / (weight + stable.all as f64);
        let proxy_bad = new.bad[way] as f64 + stable.bad[way] as f64;
        observed += new.bad[way] as f64;
        all_bad += proxy_bad;
        allowed +=
            expected_share * proxy_bad + (1.0 - expected_share) * tolerance.delta * new.all as f64;
    }

    // The bets need an observation from 0 to 1.
    let cap = (CAP * allowed).min(all_bad).max(1.0);
    bets(observed.min(cap) / cap, allowed / cap)
}

/// Compares the new version with the stable one's history, whose rate of bad requests was at most
/// `limit`.
pub(super) fn vote_against_past(new: &Requests, way: usize, limit: f64) -> Vote {
    if new.all == 0 {
        return [1.0; TIMES_WORSE.len()];
    }
    let cap = (CAP * limit).min(1.0);
    bets(new.share(way).min(cap) / cap, limit / cap)
}

/// The e-values for the observation `observed`, from 0 to 1, if its expectation is at most
/// `allowed`.
fn bets(observed: f64, allowed: f64) -> Vote {
    TIMES_WORSE.map(|times| (1.0 + (times - 1.0) * observed) / (1.0 + (times - 1.0) * allowed))
}
