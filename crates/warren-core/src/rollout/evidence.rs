//! What the judges know about the requests to a new revision. It is stored with the rollout.

use crate::analysis::judge::{Checkpoint, Metric, Sides};
use crate::analysis::request_counts::Counts;
use crate::time::ClusterTime;
use crate::units::{counted, latency, percent};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::time::Duration;

/// The minimum sample size for the judge to measure an error rate. With fewer requests, nothing is
/// known about a revision.
pub const REQUESTS_MIN: u64 = 20;

/// The evidence from the requests to a new revision so far. It is part of the state, so that a new
/// leader continues from it.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Evidence {
    /// When it was stored.
    pub at: ClusterTime,
    /// All requests since the new revision got some, how many of them failed, and how many were
    /// unsuccessful in any way.
    pub requests: Sides,
    /// The state of each metric's judge. Empty once the rollout has ended.
    pub judges: BTreeMap<Metric, Checkpoint>,
    /// Why it's too early to accept the new revision. Each reason has a time limit.
    pub pending: Option<Pending>,
    /// The figures of both revisions, as far as the leader that stored this has seen them.
    pub comparison: Comparison,
    /// The requests that match rules sent to the new revision while it had no traffic weight. No
    /// judge sees them.
    pub matched: Figures,
    /// The figures for the endpoint that a finding is blamed on. Absent without a finding, or if
    /// the fault is general.
    pub culprit: Option<(String, Comparison)>,
    /// What got worse or wasn't checked without being a reason to roll back, as sentences without a
    /// full stop.
    pub flags: Vec<String>,
}

/// Why it's too early to accept a new revision.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub enum Pending {
    /// It has had too few requests.
    Requests {
        /// How many are enough.
        need: u64,
    },
    /// It looks worse than the stable revision, but that may still be chance.
    Worse,
    /// It's slower, but may be warming up.
    WarmUp,
    /// Requests are failing, which may be a short, unrelated outage.
    Outage,
    /// Pages that worked before have failed, on either revision.
    Pages,
    /// A node that's up doesn't report its requests.
    Counts {
        /// The node's name.
        node: String,
    },
}

/// The requests to both revisions.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Comparison {
    /// The new revision's.
    pub new: Figures,
    /// The stable revision's, since the rollout started.
    pub stable: Figures,
    /// The latest HTTP status of 300 or above that the new revision returned, or 0.
    pub status: u16,
}

/// The requests to one revision.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Figures {
    /// All requests.
    pub requests: u64,
    /// Those that failed.
    pub errors: u64,
    /// Those that got a 4xx or a redirect.
    pub rejected: u64,
    /// The median latency. Absent without responses.
    pub median: Option<Duration>,
    /// The 95th percentile.
    pub p95: Option<Duration>,
    /// Whether these are connections rather than requests.
    pub are_connections: bool,
}

impl Figures {
    pub(crate) fn of(counts: &Counts) -> Self {
        Self {
            requests: counts.total(),
            errors: counts.errors(),
            rejected: counts.unsuccessful() - counts.errors(),
            median: counts.latency.quantile(0.5),
            p95: counts.latency.quantile(0.95),
            are_connections: counts.are_connections(),
        }
    }
}

impl Evidence {
    /// The final comparison of an accepted revision, as in
    /// `errors 0.1% → 0.1%, p95 91ms → 74ms over 812 requests`. It says so if there were too few
    /// requests to compare.
    #[must_use]
    pub fn summary(&self) -> String {
        /// The smallest change in the share of 4xx responses and redirects that is worth
        /// mentioning.
        const NOTABLE_CHANGE: f64 = 0.05;

        let Comparison { new, stable, .. } = self.comparison;

        if new.requests + stable.requests == 0 {
            let paths = "a route, a published port or the service's short name";
            return format!("requests not compared: no requests came through {paths}");
        }
        if new.are_connections || stable.are_connections {
            let connections = counted(new.requests, "connection");
            return format!(
                "requests not compared: not plain HTTP; {} of {connections} failed",
                new.errors
            );
        }
        if new.requests.min(stable.requests) < REQUESTS_MIN {
            let new = counted(new.requests, "request");
            let stable = stable.requests;
            return format!(
                "requests not compared: {new} to the new version and {stable} to the old one are too few to compare"
            );
        }

        let error_rate = |side: Figures| percent(side.errors as f64 / side.requests as f64);
        let mut summary = format!("errors {} → {}", error_rate(stable), error_rate(new));

        let before = stable.rejected as f64 / stable.requests as f64;
        let after = new.rejected as f64 / new.requests as f64;
        if (after - before).abs() >= NOTABLE_CHANGE {
            summary += &format!(", 4xx and redirects {} → {}", percent(before), percent(after));
        }

        if let (Some(before), Some(after)) = (stable.p95, new.p95) {
            summary += &format!(", p95 {} → {}", latency(before), latency(after));
        }
        format!("{summary} over {} requests", new.requests)
    }

    /// The highest evidence of any metric.
    #[must_use]
    pub fn amount(&self) -> f64 {
        self.judges.values().map(Checkpoint::evidence).fold(0.0, f64::max)
    }

    /// Describes the outliers: stable tasks that were worse than the others before the rollout, as
    /// sentences without a full stop. Empty after the end of the rollout.
    #[must_use]
    pub fn outlier_tasks(&self) -> Vec<String> {
        let mut sentences = Vec::new();
        for (metric, memory) in &self.judges {
            let Some(task) = memory.outlier_task() else { continue };
            let was = match metric {
                Metric::Errors | Metric::Unsuccessful => "failed more requests",
                Metric::Stalls | Metric::Latency => "was slower",
            };
            sentences.push(format!(
                "{task} {was} than the other old tasks before the rollout: see its log"
            ));
        }
        sentences
    }
}
