//! The `prometheus` and `webhook` sources: responses from servers that the leader queries.

use super::sample::{Sample, Track};
use super::source::{Source, Window};
use crate::id::{RevisionNumber, RolloutId};
use crate::spec::{FileName, MetricSource, ServiceName};
use crate::time::ClusterTime;
use crate::units::Weight;
use std::collections::BTreeMap;
use std::time::Duration;

/// A query for a metrics server or a webhook, about one revision.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct MetricQuery {
    /// The rollout whose metric it is.
    pub rollout: RolloutId,
    /// The service.
    pub service: ServiceName,
    /// The revision to query.
    pub revision: RevisionNumber,
    /// Which of the two revisions of the rollout this is.
    pub track: Track,
    /// The new revision's traffic weight.
    pub weight: Weight,
    /// The server.
    pub source: MetricSource,
    /// The query as the user wrote it. It may contain `{{service}}`, `{{track}}`, `{{version}}`,
    /// `{{window}}` and `{{step.weight}}`.
    pub query: String,
    /// The secret to send in the `Authorization` header.
    pub secret: Option<FileName>,
    /// The time window that the query covers.
    pub window: Duration,
}

impl MetricQuery {
    /// The query with its placeholders substituted. The values can't break out of a string literal,
    /// because they consist of letters, digits, hyphens and dots.
    #[must_use]
    pub fn text(&self) -> String {
        let values = [
            ("{{service}}", self.service.to_string()),
            ("{{track}}", self.track.to_string()),
            ("{{version}}", self.revision.to_string()),
            ("{{window}}", format!("{}s", self.window.as_secs())),
            ("{{step.weight}}", self.weight.to_string().replace('%', "")),
        ];
        values.iter().fold(self.query.clone(), |query, (name, value)| query.replace(name, value))
    }
}

/// One server's latest response to each query about a rollout.
#[derive(Clone, Debug, Default)]
pub struct MetricResponses {
    responses: BTreeMap<QueryKey, Response>,
}

#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
struct QueryKey {
    query: String,
    window: Duration,
    track: Track,
}

#[derive(Clone, Debug)]
struct Response {
    received_at: ClusterTime,
    sample: Sample,
}

impl MetricResponses {
    /// An empty set of responses.
    #[must_use]
    pub const fn new() -> Self {
        Self { responses: BTreeMap::new() }
    }

    /// Adds a response that arrives at `now`.
    pub fn add(&mut self, query: &MetricQuery, response: Sample, now: ClusterTime) {
        let key = QueryKey { query: query.query.clone(), window: query.window, track: query.track };
        self.responses.insert(key, Response { received_at: now, sample: response });
    }

    /// Whether there is a response to `query` in this window that arrived after the `last`
    /// measurement.
    #[must_use]
    pub fn is_new(
        &self,
        query: &str,
        track: Track,
        window: Window,
        last: Option<ClusterTime>,
    ) -> bool {
        let Some(response) = self.in_window(query, track, window) else { return false };
        last.is_none_or(|last| response.received_at > last)
    }

    fn in_window(&self, query: &str, track: Track, window: Window) -> Option<&Response> {
        let key = QueryKey { query: query.to_owned(), window: window.length, track };
        self.responses.get(&key).filter(|response| window.contains(response.received_at))
    }
}

impl Source for MetricResponses {
    fn measure(&self, query: &str, track: Track, window: Window) -> Sample {
        match self.in_window(query, track, window) {
            Some(response) => response.sample.clone(),
            None => Sample::NoData("the server has not been asked yet".to_owned()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn query_placeholders_are_substituted() {
        let question = MetricQuery {
            rollout: RolloutId(7),
            service: ServiceName::parse("web-shop").unwrap(),
            revision: RevisionNumber(2),
            track: Track::Canary,
            weight: Weight::from_per_mille(125).unwrap(),
            source: MetricSource::Prometheus(None),
            query: String::new(),
            secret: None,
            window: Duration::from_secs(90),
        };
        let text = |query: &str| MetricQuery { query: query.to_owned(), ..question.clone() }.text();
        let query = "rate(errors{job=\"{{service}}\",version=\"{{version}}\"}[{{window}}])";
        assert_eq!(text(query), "rate(errors{job=\"web-shop\",version=\"v2\"}[90s])");
        assert_eq!(text("/{{track}}/{{step.weight}}"), "/canary/12.5");
    }
}
