//! A Prometheus server discovers a cluster's tasks, and its metrics roll back bad versions.

use anyhow::ensure;
use serde_json::json;
use warren_test::cluster::{Node, Runtime};
use warren_test::load::Load;
use warren_test::prometheus::Prometheus;
use warren_test::rollout::{Change, Settings, Web, steps};
use warren_test::{pool, wait};
use warren_wire::v1::{DeploymentStrategy, Measuring, MetricCheck, RollbackCause, RolloutOutcome};

use super::SOON;

/// The error rate.
const ERRORS: &str = r#"sum(rate(http_requests_total{version="{{version}}",status=~"5.."}[{{window}}])) / sum(rate(http_requests_total{version="{{version}}"}[{{window}}]))"#;
/// The p95 latency.
const LATENCY: &str = r#"histogram_quantile(0.95, sum by (le) (rate(request_duration_seconds_bucket{service="{{service}}",version="{{version}}"}[{{window}}])))"#;

// req: A17, C16, C17
#[tokio::test]
async fn prometheus_metrics_roll_back_bad_versions() {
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
        let name = "prometheus_metrics_roll_back_bad_versions";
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
            critical: Some(warren_wire::v1::Thresholds {
                max: limit.to_owned(),
                ..Default::default()
            }),
            ..MetricCheck::default()
        };
        let ended = web.roll_out(&canary(version, fault, check)).await?;
        ensure!(
            ended.outcome() == RolloutOutcome::RolledBack
                && ended.trigger() == RollbackCause::Analysis,
            "{ended:#?}"
        );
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
        interval: "10s".to_owned(),
        window: "10s".to_owned(),
        failures: Some(1),
        ..Measuring::default()
    };
    let steps = steps(&[(50, 120_000)]);
    let config =
        Settings { steps, metrics: vec![check], measuring: Some(quickest), ..Settings::default() };
    let strategy = DeploymentStrategy::Canary;
    Change { version, faults: vec![fault], strategy, config, ..Change::default() }
}
