//! A real Prometheus scrapes a cluster during rollouts, to check that the Grafana dashboards get
//! data and the alerts evaluate.

use std::fs::File;
use std::process::Command;
use std::time::Duration;

use anyhow::{Context as _, ensure};
use warren_test::cluster::Node;
use warren_test::monitoring;
use warren_test::prometheus::Prometheus;
use warren_test::rollout::{Change, Settings, Web, steps};
use warren_test::{http, wait};
use warren_wire::v1::{DeploymentStrategy, MetricCheck, RolloutOutcome, RolloutPhase};

/// The timeout until all panels have data. The slowest one needs a metric that is measured after 10
/// s.
const DATA_TIME_MAX: Duration = Duration::from_secs(90);
/// Longer than the test.
const FOR_LONG_MS: u64 = 3_600_000;

/// Runs a blue-green rollout, then a canary that never finishes. `web` must be getting requests,
/// and `prometheus` must have scraped `node` from the start.
pub(super) async fn have_data(
    node: &Node,
    web: &Web,
    prometheus: &Prometheus,
) -> anyhow::Result<()> {
    let strategy = DeploymentStrategy::BlueGreen;
    let ended = web.roll_out(&Change { version: "v3", strategy, ..Change::default() }).await?;
    ensure!(ended.outcome() == RolloutOutcome::Completed, "{ended:#?}");
    let (strategy, config) = (DeploymentStrategy::Canary, canary());
    web.update(&Change { version: "v4", strategy, config, ..Change::default() }).await?;
    web.reach(RolloutPhase::Holding).await?;
    web.split(node, 10).await?;
    let queries = monitoring::panel_queries();
    wait::until("every panel has data", DATA_TIME_MAX, async || {
        for (panel, query) in &queries {
            let found = prometheus.query(query).await?;
            let has_data = found.iter().any(|series| !series.value.is_nan());
            ensure!(has_data, "{panel} is empty: {query}: {found:?}");
        }
        Ok(())
    })
    .await?;
    for (alert, expression) in monitoring::alert_expressions() {
        prometheus.query(&expression).await.context(alert)?;
    }
    strict_tools_read(node).await
}

/// A canary that keeps half of the traffic, with a metric that is always good.
fn canary() -> Settings {
    let metric = MetricCheck {
        name: "error_rate".into(),
        critical: Some(warren_wire::v1::Thresholds { max: "100%".into(), ..Default::default() }),
        interval: "10s".into(),
        window: "10s".into(),
        ..MetricCheck::default()
    };
    Settings {
        steps: steps(&[(50, FOR_LONG_MS), (100, 0)]),
        metrics: vec![metric],
        ..Settings::default()
    }
}

/// Prometheus skips what it can't parse in a metrics page, but other tools reject the whole page.
async fn strict_tools_read(node: &Node) -> anyhow::Result<()> {
    let (_, page) = http::get(node.http_address()?, "/metrics").await?;
    let path = node.scratch("metrics");
    std::fs::write(&path, page)?;
    let mut promtool = Command::new("promtool");
    let done = promtool.args(["check", "metrics"]).stdin(File::open(&path)?).output()?;
    // Exit code 3 is only a complaint about a name.
    let is_read = matches!(done.status.code(), Some(0 | 3));
    ensure!(is_read, "{}", String::from_utf8_lossy(&done.stderr));
    Ok(())
}
