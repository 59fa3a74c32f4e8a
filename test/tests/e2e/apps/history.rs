//! The history that nodes record: requests, usage and crashes, across restarts and a damaged file.

use super::project::Project;
use crate::node::SOON;
use anyhow::{Context as _, ensure};
use std::time::{SystemTime, UNIX_EPOCH};
use warren_test::api::Api;
use warren_test::fleet::Fleet;
use warren_test::images::Image;
use warren_test::testbed::{self, Engines, Plan};
use warren_test::{http, wait};
use warren_wire::v1::{self, MarkKind, Period};

const COMPOSE: &str = "{name: shop, services: {web: {image: 'acme/web:v1', ports: ['8080:8080'], mem_limit: 64m, memswap_limit: 64m}}}";
const REQUESTS: &str = "warren service logs shop-web --requests";

#[tokio::test]
async fn bad_night_can_be_read_after_every_node_has_restarted() {
    let test = concat!(module_path!(), "::bad_night_can_be_read_after_every_node_has_restarted");
    testbed::or_skip(test, Box::pin(run()).await);
}

async fn run() -> anyhow::Result<()> {
    let layers = tempfile::tempdir()?;
    let image = Image::web("v1", layers.path())?;
    let mut fleet =
        Fleet::build(Plan { engines: Engines::Plain, ..Plan::machines(3) }, 3, &[]).await?;
    for machine in fleet.bed().machines() {
        image.load(&machine.engine.as_ref().context("an engine")?.client()?).await?;
    }
    let project = Project::new(&fleet, &[("compose.yaml", COMPOSE)])?;
    project.expect(0, "warren deploy").await?;
    project.says(0, REQUESTS, "no slow or failed requests").await?;

    have_a_bad_night(&fleet, &project).await?;
    wait::until("it's recorded", SOON, async || check_night(&fleet, &project).await).await?;

    for machine in 0..3 {
        fleet.node_mut(machine).stop().await?;
    }
    fleet.resume(&[0, 1, 2]).await?;
    wait::until("it's still there", SOON, async || check_night(&fleet, &project).await).await?;

    let stranger = Project::logged_in(&fleet, "bob", "--role deployer --app blog").await?;
    stranger.expect(3, REQUESTS).await?;
    let owner = Project::logged_in(&fleet, "ann", "--role viewer --app shop").await?;
    owner.says(0, REQUESTS, "GET /cart").await?;

    // Without a node, the others' data is still shown, but nothing is said to be zero.
    fleet.node_mut(2).stop().await?;
    wait::until("m3 is missing", SOON, async || {
        let history = service_history(&fleet, Period::Hour).await?;
        ensure!(history.missing.iter().any(|why| why.contains("m3")), "{history:?}");
        ensure!(history.points.iter().all(|point| point.requests_per_second != Some(0.0)));
        project.says(1, REQUESTS, "GET /cart").await
    })
    .await?;

    std::fs::write(fleet.node(2).data_dir().join("agent/history.redb"), "damaged".repeat(9_000))?;
    // As if it had been recording for a day.
    let yesterday = SystemTime::now().duration_since(UNIX_EPOCH)?.as_millis() - 86_400_000;
    std::fs::write(fleet.node(2).data_dir().join("agent/history.since"), yesterday.to_string())?;
    fleet.resume(&[2]).await?;
    wait::until("the loss is mentioned", SOON, async || {
        project.says(0, REQUESTS, "warning: some requests may be missing").await
    })
    .await?;
    wait::until("m3 records again", SOON, async || {
        let request =
            v1::GetNodeHistoryRequest { node_id: "m3".into(), period: Period::Hour.into() };
        let history =
            Api::of(fleet.node(0)).nodes.get_node_history(request).await?.into_inner().history;
        let is_complete = |point: &v1::HistoryPoint| {
            point.cpu_milli.is_some()
                && point.memory_bytes > Some(0)
                && point.disk_share > Some(0.0)
        };
        ensure!(history.context("a history")?.points.iter().any(is_complete));
        Ok(())
    })
    .await
}

/// A request fails on m1, one is slow on m2, and the task runs out of memory.
async fn have_a_bad_night(fleet: &Fleet, project: &Project) -> anyhow::Result<()> {
    let at = |machine: usize| (fleet.bed().machine(machine).address, 8080).into();
    let follower = project.command(&format!("{REQUESTS} --follow >followed"))?.spawn()?;

    http::post(at(0), "/admin/faults", "error_rate=1").await?;
    ensure!(http::get(at(0), "/cart?session=secret").await?.0 == 500);
    http::post(at(0), "/admin/faults", "error_rate=0&latency_ms=1100").await?;
    ensure!(http::get(at(1), "/?card=secret").await?.0 == 200);
    http::post(at(0), "/admin/faults", "latency_ms=0").await?;
    ensure!(http::get(at(2), "/echo").await?.0 == 200);

    wait::until("a follower sees them", SOON, async || {
        project.says(0, "cat followed", "GET / ").await
    })
    .await?;
    drop(follower);

    // The task dies before it responds.
    let _ = http::post(at(0), "/admin/faults", "memory_mib=500").await;
    Ok(())
}

async fn check_night(fleet: &Fleet, project: &Project) -> anyhow::Result<()> {
    let lines = project.expect(0, REQUESTS).await?;
    let failed = lines.find("m1 | 500 ").context("the failed request")?;
    let slow = lines.find("m2 | 200 ").context("the slow request")?;
    ensure!(failed < slow && !lines.contains("secret") && !lines.contains("/echo"), "{lines}");

    for period in [Period::Hour, Period::Day, Period::Week] {
        let history = service_history(fleet, period).await?;
        let any = |has: fn(&v1::HistoryPoint) -> bool| history.points.iter().any(has);
        ensure!(any(|point| point.error_share > Some(0.0)), "{history:?}");
        ensure!(any(|point| point.slowest_ms > Some(1_000.0)), "{history:?}");
        ensure!(
            any(|point| point.memory_bytes > Some(0) && point.cpu_milli.is_some()),
            "{history:?}"
        );
        ensure!(history.points[0].requests_per_second.is_none(), "it didn't exist then");

        let marks: Vec<_> =
            history.marks.iter().filter(|mark| mark.kind() != MarkKind::Crash).collect();
        let [release, kill] = marks[..] else { anyhow::bail!("{marks:?}") };
        ensure!(
            release.kind() == MarkKind::Release
                && kill.text.starts_with("ran out of memory 1 time; its limit is now 64Mi"),
            "{marks:?}"
        );
        ensure!(history.memory_limit_bytes == Some(64 << 20));
    }
    Ok(())
}

async fn service_history(fleet: &Fleet, period: Period) -> anyhow::Result<v1::History> {
    let request = v1::GetServiceHistoryRequest {
        service_ids: vec!["shop-web".into()],
        period: period.into(),
    };
    let response = Api::of(fleet.node(0)).services.get_service_history(request).await?;
    response.into_inner().histories.pop().context("a history")
}
