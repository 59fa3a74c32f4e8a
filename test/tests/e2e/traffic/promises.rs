//! What a rollout promises when a second thing happens, on Docker and through the CLI. One visitor
//! uses the proxy, and another resolves the service's name. The simulator tries far more cases;
//! these show that real nodes do the same.

use std::net::SocketAddr;

use anyhow::{Context as _, ensure};
use serde_json::Value;
use warren_test::cluster::{self, Node};
use warren_test::fleet::Fleet;
use warren_test::testbed::{self, Engines, Plan};
use warren_test::{dns, http, wait};

use super::PORT;
use crate::node::{SOON, resolve, tasks};

/// How many visits in a row have to reach a version.
const VISITS: usize = 10;

async fn build(test: &str, machines: usize) -> Option<Fleet> {
    let plan = Plan { engines: Engines::Plain, ..Plan::machines(machines) };
    testbed::or_skip(&format!("{}::{test}", module_path!()), Fleet::build(plan, 1, &[]).await)
}

/// Runs `warren service create` for the example server, with a readiness check.
async fn create(fleet: &Fleet, name: &str, flags: &str) -> anyhow::Result<()> {
    let image = fleet.image().await?;
    let readiness = "--set=readiness.http.port=8080 --set=readiness.http.path=/ready --set=readiness.interval=500ms";
    run(
        fleet.node(0),
        &format!("service create {name} --image {image} --min-ready=0s {readiness} {flags}"),
    )
    .await
}

async fn run(node: &Node, command: &str) -> anyhow::Result<()> {
    let arguments: Vec<_> = command.split_whitespace().collect();
    node.ok(&arguments).await?;
    Ok(())
}

/// Waits until `warren rollout status` has this value for `key`.
async fn await_rollout(node: &Node, key: &str, value: &str) -> anyhow::Result<()> {
    wait::until(&format!("the rollout's {key} is {value}"), SOON, async || {
        let status = node.json(&["rollout", "status", "web"]).await?;
        ensure!(status[key] == value, "{status}");
        Ok(())
    })
    .await
}

async fn version_at(address: SocketAddr) -> anyhow::Result<String> {
    let (status, body) = http::get(address, "/").await?;
    ensure!(status == 200, "{address}: {status}: {body}");
    let page: Value = serde_json::from_str(&body)?;
    Ok(page["version"].as_str().context("a version")?.to_owned())
}

/// Waits until both visitors keep getting `version`.
async fn await_version(fleet: &Fleet, version: &str) -> anyhow::Result<()> {
    // Only the machines have routes to the tasks.
    let _beside = fleet.bed().machine(0).namespace.enter()?;
    let node = fleet.node(0);

    wait::until(&format!("visitors get {version}"), SOON, async || {
        for _ in 0..VISITS {
            let by_proxy = version_at(node.published(PORT)).await?;
            let addresses = dns::addresses(node.dns_address()?, "web.warren.").await?;
            let address = *addresses.first().context("an empty DNS answer")?;
            let by_dns = version_at(SocketAddr::new(address, cluster::PORT)).await?;
            ensure!(
                by_proxy == version && by_dns == version,
                "{by_proxy} by proxy, {by_dns} by DNS"
            );
        }
        Ok(())
    })
    .await
}

async fn set_never_ready(fleet: &Fleet, tasks: &[SocketAddr], is_on: bool) -> anyhow::Result<()> {
    let _beside = fleet.bed().machine(0).namespace.enter()?;
    for task in tasks {
        let (status, body) =
            http::post(*task, "/admin/faults", &format!("never_ready={is_on}")).await?;
        ensure!(status == 200, "{status}: {body}");
    }
    Ok(())
}

// req: A8 E6 E7
#[tokio::test]
async fn blue_serves_while_green_is_unready() {
    let Some(fleet) = build("blue_serves_while_green_is_unready", 1).await else { return };
    lose_green_twice(&fleet).await.unwrap();
}

async fn lose_green_twice(fleet: &Fleet) -> anyhow::Result<()> {
    let node = fleet.node(0);
    create(fleet, "web", &format!("--replicas=2 --port=http=8080 --publish={PORT}:http")).await?;
    let times = "--monitor=1s --standby=10m --min-ready=2s --healthy-deadline=40s";
    run(node, &format!("service update web --env=VERSION=v2 --strategy=blue-green --advance=switched {times} --detach")).await?;
    await_version(fleet, "v2").await?;
    let green = resolve(node, "green.web.warren.", 2).await?;

    // A lapse costs no visitor an answer, and doesn't fail the release.
    set_never_ready(fleet, &green, true).await?;
    await_version(fleet, "v1").await?;
    await_rollout(node, "phase", "monitoring").await?;
    set_never_ready(fleet, &green, false).await?;
    await_version(fleet, "v2").await?;

    run(node, "service update web --advance=finished --detach").await?;
    await_rollout(node, "phase", "standby").await?;
    set_never_ready(fleet, &green, true).await?;
    await_version(fleet, "v1").await?;
    await_rollout(node, "phase", "standby").await?;

    await_rollout(node, "phase", "rolling-back").await?;
    await_version(fleet, "v1").await
}

#[tokio::test]
async fn green_gets_the_only_room_after_its_node_is_lost() {
    let test = "green_gets_the_only_room_after_its_node_is_lost";
    let Some(mut fleet) = build(test, 2).await else { return };
    lose_both_versions(&mut fleet).await.unwrap();
}

async fn lose_both_versions(fleet: &mut Fleet) -> anyhow::Result<()> {
    // Each node has room for two tasks. Both versions start on m2, and another service takes half
    // of m1.
    let node = fleet.node(0);
    let cpu_milli = fleet.seen(0, 0).await?["cpu_milli"].as_u64().context("the node's CPUs")?;
    let reserve = format!("--reserve-cpus={}m", cpu_milli * 45 / 100);
    create(fleet, "other", &format!("{reserve} --constraint=node.hostname==m1")).await?;
    let on_m2 = "--constraint=node.hostname==m2";
    create(fleet, "web", &format!("{reserve} {on_m2} --port=http=8080 --publish={PORT}:http"))
        .await?;
    run(
        node,
        "service update web --env=VERSION=v2 --strategy=blue-green --monitor=1s --standby=10m",
    )
    .await?;
    await_rollout(node, "phase", "standby").await?;
    run(node, "service update web --constraint-rm=node.hostname==m2 --detach").await?;

    fleet.lose(1).await?;
    fleet.is(0, 1, "down").await?;
    await_version(fleet, "v2").await
}

#[tokio::test]
async fn one_unready_task_does_not_block_its_fix() {
    let Some(fleet) = build("one_unready_task_does_not_block_its_fix", 1).await else { return };
    release_beside_a_sick_task(&fleet).await.unwrap();
}

async fn release_beside_a_sick_task(fleet: &Fleet) -> anyhow::Result<()> {
    let node = fleet.node(0);
    create(fleet, "web", &format!("--replicas=3 --port=http=8080 --publish={PORT}:http")).await?;

    let canary = "--strategy=canary --canary-steps=10,100 --canary-window=1s \
                  --set=update.scale_down_delay=0s";
    let blue_green = "--strategy=blue-green --monitor=1s --standby=0s";
    for (version, strategy) in [("v2", canary), ("v3", blue_green)] {
        let tasks = resolve(node, "web.warren.", 3).await?;
        set_never_ready(fleet, &tasks[..1], true).await?;
        resolve(node, "web.warren.", 2).await?;

        run(
            node,
            &format!("service update web --env=VERSION={version} {strategy} --wait-timeout=2m"),
        )
        .await?;
        await_version(fleet, version).await?;
    }
    Ok(())
}

#[tokio::test]
async fn paused_update_replaces_a_lost_task_with_the_stable_version() {
    let test = "paused_update_replaces_a_lost_task_with_the_stable_version";
    let Some(mut fleet) = build(test, 2).await else { return };
    lose_old_task_while_paused(&mut fleet).await.unwrap();
}

async fn lose_old_task_while_paused(fleet: &mut Fleet) -> anyhow::Result<()> {
    let node = fleet.node(0);
    run(node, "node drain m1 --wait").await?;
    create(fleet, "web", &format!("--publish={PORT}:8080")).await?;
    run(node, "node activate m1").await?;

    // Without an analysis, there's no traffic split that would keep the old version's slot.
    let crashing = "--env=VERSION=v2 --env=FAULT_CRASH_AFTER_S=1 --env=FAULT_NEVER_READY=true";
    let settings = "--strategy=rolling --analysis=off --failure-action=pause";
    run(node, &format!("service update web {crashing} {settings} --detach")).await?;
    await_rollout(node, "action_needed", "resume").await?;
    await_version(fleet, "v1").await?;

    fleet.lose(1).await?;
    fleet.is(0, 1, "down").await?;
    await_version(fleet, "v1").await?;
    await_rollout(fleet.node(0), "action_needed", "resume").await
}

#[tokio::test]
async fn new_constraint_of_a_global_service_waits_for_its_update() {
    let test = "new_constraint_of_a_global_service_waits_for_its_update";
    let Some(fleet) = build(test, 2).await else { return };
    constrain_a_global_service(&fleet).await.unwrap();
}

async fn constrain_a_global_service(fleet: &Fleet) -> anyhow::Result<()> {
    let node = fleet.node(0);
    create(fleet, "web", "--mode=global --port=http=8080").await?;
    resolve(node, "v1.web.warren.", 2).await?;

    let update = "service update web --constraint=node.hostname==m1 --analysis=off";
    let crashing = "--env=FAULT_CRASH_AFTER_S=1 --env=FAULT_NEVER_READY=true";
    run(node, &format!("{update} {crashing} --failure-action=pause --detach")).await?;
    await_rollout(node, "action_needed", "resume").await?;
    resolve(node, "v1.web.warren.", 2).await?;

    run(node, "service rollback web").await?;
    run(node, &format!("{update} --env=VERSION=v3")).await?;
    resolve(node, "web.warren.", 1).await?;
    Ok(())
}

#[tokio::test]
async fn rollback_to_an_untried_version_follows_its_queued_update() {
    let test = "rollback_to_an_untried_version_follows_its_queued_update";
    let Some(fleet) = build(test, 1).await else { return };
    return_to_a_canary(&fleet).await.unwrap();
}

async fn return_to_a_canary(fleet: &Fleet) -> anyhow::Result<()> {
    let node = fleet.node(0);
    create(fleet, "web", &format!("--port=http=8080 --publish={PORT}:http")).await?;
    let canary = "--strategy=canary --canary-steps=50,100 --canary-window=1s --advance=preview";
    let kept = "--set=update.scale_down_delay=20s";
    run(node, &format!("service update web --env=VERSION=v2 {canary} {kept}")).await?;
    run(node, "service rollback web").await?;
    run(node, "service update web --advance=finished --detach").await?;

    // The first rollback still keeps the canary's task, so this one has to wait.
    run(node, "service rollback web --to=v2").await?;
    let status = node.json(&["rollout", "status", "web"]).await?;
    ensure!(status["weight_per_mille"] == 1000, "{status}");
    await_version(fleet, "v2").await
}

#[tokio::test]
async fn healthy_canary_survives_a_restart_of_docker_and_a_reboot() {
    let test = "healthy_canary_survives_a_restart_of_docker_and_a_reboot";
    let Some(mut fleet) = build(test, 1).await else { return };
    interrupt_a_canary(&mut fleet).await.unwrap();
}

async fn interrupt_a_canary(fleet: &mut Fleet) -> anyhow::Result<()> {
    create(fleet, "web", &format!("--port=http=8080 --publish={PORT}:http")).await?;
    let canary = "--strategy=canary --canary-steps=50,100 --canary-window=1s --advance=50% \
                  --set=update.scale_down_delay=0s";
    run(fleet.node(0), &format!("service update web --env=VERSION=v2 {canary}")).await?;

    for is_reboot in [false, true] {
        // At a reboot, systemd stops the node first, and starts it last.
        if is_reboot {
            fleet.node_mut(0).stop().await?;
        }
        fleet.bed_mut().engine(0).stop().await?;
        fleet.bed_mut().engine(0).resume().await?;
        if is_reboot {
            fleet.node_mut(0).resume().await?;
        }

        wait::until("both versions have started again", SOON, async || {
            let shown = tasks(fleet.node(0), "web").await?;
            let is_back = |task: &Value| task["ready"] == true && task["restarts"] == 1;
            ensure!(shown.len() == 2 && shown.iter().all(is_back), "{shown:?}");
            Ok(())
        })
        .await?;
    }

    run(fleet.node(0), "service update web --advance=finished").await?;
    await_version(fleet, "v2").await
}
