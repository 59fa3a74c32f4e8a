//! A new version is judged by its responses to real requests, with no configuration. Prometheus
//! sees that too.

use std::time::Duration;

use anyhow::ensure;
use warren_test::cluster::{Node, REAL_WAITS, Runtime};
use warren_test::load::PortLoad;
use warren_test::prometheus::Prometheus;
use warren_test::rollout::{Change, Web};
use warren_wire::v1::{RollbackCause, RolloutOutcome};

use super::{PORT, dashboards};

// req: A21, A29, A32, A33, B12, B28, C1, E29
#[tokio::test]
async fn healthy_version_that_returns_errors_is_rolled_back() {
    errors().await.unwrap();
}

async fn errors() -> anyhow::Result<()> {
    let node = Node::start_with(Runtime::Process, &[REAL_WAITS]).await?;
    let prometheus = Prometheus::of(node.http_address()?).await?;
    let web = Web::create_published(&node, Runtime::Process, "web", 2, PORT).await?;
    let load = PortLoad::start("web", &[node.published(PORT)], 0, Duration::ZERO).await?;
    // The smoke test would reject a version that fails all of its requests.
    let faults = vec![("ERROR_RATE", "0.5")];
    let ended = web.roll_out(&Change { version: "v2", faults, ..Change::default() }).await?;
    ensure!(
        ended.outcome() == RolloutOutcome::RolledBack
            && ended.trigger() == RollbackCause::ErrorRate,
        "{ended:#?}"
    );
    let seen = ended.analysis.as_ref().is_some_and(|seen| seen.new_errors > 0);
    ensure!(seen && ended.reason.contains("requests to the new version failed"), "{ended:#?}");
    ensure!(node.metric("warren_rollbacks_total", &["reason=\"error_rate\""]).await? >= 1.0);
    for name in ["warren_canary_analysis_total", "warren_canary_analysis_failed"] {
        ensure!(node.metric(name, &[]).await? >= 1.0, "{name}");
    }
    web.runs_only(1).await?;
    match prometheus {
        Some(prometheus) => dashboards::have_data(&node, &web, &prometheus).await?,
        None => warren_test::skip("traffic::dashboards::have_data", "there is no prometheus"),
    }
    drop(load);
    Ok(())
}
