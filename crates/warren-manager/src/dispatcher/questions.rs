//! Queries metrics servers for rollouts. Core decides what to query, and when.

use crate::dispatcher::metric_client::MetricClient;
use std::collections::HashMap;
use tokio::task::{Id, JoinSet};
use warren_core::State;
use warren_core::analysis::checks::{MetricQuery, Sample};

/// Maximum queries in flight. Each costs a socket and up to a megabyte, for at most ten seconds.
const OPEN_MAX: usize = 50;

/// The in-flight queries to metrics servers.
pub(crate) struct MetricQueries {
    client: MetricClient,
    calls: JoinSet<Sample>,
    /// Each child task's query.
    open: HashMap<Id, MetricQuery>,
}

impl MetricQueries {
    pub(crate) fn new(client: MetricClient) -> Self {
        Self { client, calls: JoinSet::new(), open: HashMap::new() }
    }

    /// The next completed query and its result.
    pub(super) fn next_response(&mut self) -> Option<(MetricQuery, Sample)> {
        let (call, response) = match self.calls.try_join_next_with_id()? {
            Ok(response) => response,
            // The query would panic every time. Reporting it as a server error makes it count
            // towards the blind limit.
            Err(error) => {
                tracing::error!(%error, "a query to a metrics server has crashed");
                let why = "the query failed because of an internal error".to_owned();
                (error.id(), Sample::Error(why))
            }
        };
        Some((self.open.remove(&call)?, response))
    }

    /// Starts as many of these queries as there's room for, in order, skipping those already in
    /// flight.
    pub(super) fn start(&mut self, state: &State, questions: Vec<MetricQuery>) {
        for question in questions {
            if self.open.len() >= OPEN_MAX {
                return;
            }
            if !self.open.values().any(|open| *open == question) {
                let response = self.client.query(state, question.clone());
                // Keep only the sample, since its text is visible to everyone in the rollout.
                let call = self.calls.spawn(async move { response.await.sample });
                self.open.insert(call.id(), question);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::secrets::Secrets;
    use std::sync::Arc;
    use std::time::Duration;
    use tokio::time::sleep;
    use warren_core::analysis::checks::Track;
    use warren_core::id::{RevisionNumber, RolloutId};
    use warren_core::spec::{FileName, ServiceName};
    use warren_core::units::Weight;
    use warren_outbound::hook::fake::ScriptedResponse;
    use warren_outbound::metric_server::TIMEOUT;
    use warren_outbound::metric_server::fake::FakeMetricServers;

    fn question(query: &str) -> MetricQuery {
        MetricQuery {
            rollout: RolloutId(1),
            service: ServiceName::parse("web").unwrap(),
            revision: RevisionNumber(2),
            track: Track::Canary,
            weight: Weight::ZERO,
            source: "webhook=http://checks/score".parse().unwrap(),
            query: query.to_owned(),
            secret: None,
            window: Duration::from_secs(60),
        }
    }

    fn questions(servers: &FakeMetricServers) -> MetricQueries {
        MetricQueries::new(MetricClient::new(Arc::new(servers.clone()), Secrets::default()))
    }

    #[tokio::test(start_paused = true)]
    async fn queries_to_hung_servers_are_deduplicated_and_bounded() {
        let servers = FakeMetricServers::default();
        servers.script.respond("/score", [ScriptedResponse::Hang]);
        let (mut questions, state) = (questions(&servers), State::default());
        let all: Vec<_> = (0..OPEN_MAX + 7).map(|i| question(&format!("/{i}"))).collect();
        let asked = || servers.script.heard().borrow().len();
        for _ in 0..3 {
            questions.start(&state, all.clone());
            sleep(TIMEOUT / 4).await;
            assert_eq!(asked(), OPEN_MAX);
            assert!(questions.next_response().is_none());
        }
        sleep(TIMEOUT).await;
        let mut left = all.clone();
        while let Some((question, response)) = questions.next_response() {
            assert!(matches!(&response, Sample::Error(why) if why.contains("10s")), "{response:?}");
            left.retain(|other| *other != question);
        }
        assert_eq!(left, all[OPEN_MAX..]);
        questions.start(&state, left);
        sleep(TIMEOUT / 4).await;
        assert_eq!(asked(), all.len());
    }

    #[tokio::test(start_paused = true)]
    async fn query_reports_a_missing_secret() {
        let servers = FakeMetricServers::default();
        let mut questions = questions(&servers);
        let secret = FileName::parse("token").ok();
        questions.start(&State::default(), vec![MetricQuery { secret, ..question("/score") }]);
        sleep(TIMEOUT).await;
        let (_, response) = questions.next_response().unwrap();
        assert_eq!(response, Sample::Error("there is no secret token".to_owned()));
        assert!(servers.script.heard().borrow().is_empty());
    }
}
