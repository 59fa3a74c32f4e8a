//! A Prometheus server finds the tasks of a cluster, and what it measures rolls back bad versions.

use std::collections::BTreeMap;

use anyhow::ensure;
use serde_json::json;
use warren_test::cluster::{Node, Runtime};
use warren_test::load::Load;
use warren_test::prometheus::Prometheus;
use warren_test::rollout::{Change, Web, steps};
use warren_test::{pool, wait};
use warren_wire::v1::{DeploymentStrategy, Measuring, MetricCheck, MetricSettings, UpdateConfig};

use super::SOON;

/// The share of requests that fail.
const ERRORS: &str = r#"sum(rate(http_requests_total{version="{{version}}",status=~"5.."}[{{window}}])) / sum(rate(http_requests_total{version="{{version}}"}[{{window}}]))"#;
/// The time in which 95 % of the requests are answered.
const LATENCY: &str = r#"histogram_quantile(0.95, sum by (le) (rate(request_duration_seconds_bucket{service="{{service}}",version="{{version}}"}[{{window}}])))"#;

// req: A17, C16, C17
#[tokio::test]
async fn versions_are_rolled_back_by_what_prometheus_measures() {
    measured().await.unwrap();
}

async fn measured() -> anyhow::Result<()> {
    let address = pool::lasting();
    let prometheus = format!("http://{address}");
    let node = Node::start_with(Runtime::Process, &["--prometheus", &prometheus]).await?;
    let url = format!("http://{}/prometheus/targets", node.http_address()?);
    let found = json!([{ "url": url, "refresh_interval": "1s" }]);
    let jobs = json!([{ "job_name": "tasks", "http_sd_configs": found }]);
    let Some(server) = Prometheus::start_at(address, &jobs).await? else {
        let name = "versions_are_rolled_back_by_what_prometheus_measures";
        warren_test::skip(name, "there is no prometheus on this machine");
        return Ok(());
    };
    let web = Web::create(&node, Runtime::Process, "web", 1).await?;
    wait::until("Prometheus finds the task", SOON, async || {
        let up = server.query("up{service=\"web\",version=\"v1\",track=\"stable\"}").await?;
        ensure!(up.len() == 1 && up[0].value > 0.0, "{up:?}");
        Ok(())
    })
    .await?;
    let _load = Load::start(&node, &["web"]).await?;
    for (version, fault, query, limit) in [
        ("broken", ("ERROR_RATE", "0.5"), ERRORS, "10%"),
        ("slow", ("LATENCY_MS", "400"), LATENCY, "200ms"),
    ] {
        let check = MetricCheck {
            name: "measured".to_owned(),
            source: "prometheus".to_owned(),
            query: query.to_owned(),
            critical: BTreeMap::from([("max".to_owned(), limit.to_owned())]),
            ..MetricCheck::default()
        };
        let ended = web.roll_out(&canary(version, fault, check)).await?;
        ensure!(ended.outcome == "rolled-back" && ended.trigger == "analysis", "{ended:#?}");
        ensure!(ended.reason.contains(&format!("above {limit}")), "{}", ended.reason);
        web.runs_only(1).await?;
    }
    Ok(())
}

/// A canary that is measured as often as possible, and rolled back after one bad measurement.
fn canary(
    version: &'static str,
    fault: (&'static str, &'static str),
    check: MetricCheck,
) -> Change {
    let quickest = Measuring {
        interval_ms: Some(10_000),
        window_ms: Some(10_000),
        failures: Some(1),
        ..Measuring::default()
    };
    let metrics = MetricSettings {
        metrics: vec![check],
        defaults: Some(quickest),
        ..MetricSettings::default()
    };
    let steps = steps(&[(50, 120_000)]);
    let config = UpdateConfig { steps, metrics: Some(metrics), ..UpdateConfig::default() };
    let strategy = DeploymentStrategy::Canary;
    Change { version, faults: vec![fault], strategy, config, ..Change::default() }
}
