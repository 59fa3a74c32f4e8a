//! Rollouts driven only by the CLI: a promoted canary with its hooks and metrics, and a global
//! service.

use std::collections::BTreeSet;
use std::net::IpAddr;

use anyhow::{Context as _, ensure};
use warren_test::cluster::{Node, PORT, Runtime};
use warren_test::sink::{HERE, Sink};
use warren_test::{http, wait};

use crate::node::{SOON, create_web, tasks, text};

const KEY: &str = "open sesame";

// req: A4, B21, B22, B25, B26, B27, B29, B35, B44, B56, D25, D31
#[tokio::test]
async fn canary_promotion_calls_hooks_and_updates_metrics() {
    promote_a_canary().await.unwrap();
}

async fn promote_a_canary() -> anyhow::Result<()> {
    let node = Node::start_with(Runtime::Process, HERE).await?;
    create_web(&node, Runtime::Process, "web", &["--replicas", "2"]).await?;
    let none = node.command(&["service", "canary", "promote", "web"]).await?;
    ensure!(none.code == Some(1) && none.talk.contains("web has no canary"), "{none:?}");

    let sink = Sink::open().await?;
    let key = node.scratch("key");
    std::fs::write(&key, KEY)?;
    let key = key.to_str().context("the path is text")?;
    let [gate, step, event] =
        ["pre_rollout", "per_step", "event"].map(|on| format!("{on}={}", sink.url(on)));
    let begin = ["service", "update", "web", "--env", "VERSION=v2", "--detach"];
    let canary = ["--strategy", "canary", "--canary-steps", "50,100", "--canary-window", "10m"];
    let hooks = ["--hook", &gate, "--hook", &step, "--hook", &event, "--hook-key-file", key];
    node.ok(&[&begin[..], &canary, &hooks].concat()).await?;

    let status = ["service", "canary", "status", "web"];
    wait::until("half of the traffic goes to the canary", SOON, async || {
        let seen = node.json(&status).await?;
        ensure!(seen["phase"] == "holding" && seen["weight_per_mille"] == 500, "{seen}");
        Ok(())
    })
    .await?;
    let page = node.ok(&status).await?;
    ensure!(
        page.contains("versions: v1 → v2 (")
            && page.contains("), canary\n")
            && page.contains("50%"),
        "{page}"
    );
    let weight = node.metric("warren_canary_traffic_weight", &["service=\"web\"", "\"v2\""]);
    ensure!((weight.await? - 50.0).abs() < 0.1, "half of the traffic is 50");

    node.ok(&["service", "canary", "promote", "web"]).await?;
    node.ok(&["rollout", "watch", "web", "--timeout", "60s"]).await?;
    let ended = node.json(&status).await?;
    ensure!(ended["outcome"] == "completed" && ended["progress_percent"] == 100, "{ended}");
    ensure!(ended["duration_ms"].as_u64().is_some_and(|ms| ms < 300_000), "it held: {ended}");
    let over = node.command(&["service", "canary", "promote", "web"]).await?;
    ensure!(over.code == Some(1), "{over:?}");

    heard(&sink).await?;
    let done = ["strategy=\"canary\"", "status=\"success\""];
    ensure!(node.metric("warren_deployments_total", &done).await? >= 1.0);
    ensure!(node.metric("warren_deployment_duration_seconds_count", &done[..1]).await? >= 1.0);
    let delivered = ["point=\"pre_rollout\"", "outcome=\"delivered\""];
    ensure!(node.metric("warren_hooks_total", &delivered).await? >= 1.0);
    wait::until("the log has its steps", SOON, async || {
        let log = node.log_end();
        let all =
            |line: &str| line.contains("event=\"shifted\"") && line.contains("weight=\"100%\"");
        ensure!(log.lines().any(all), "{log}");
        Ok(())
    })
    .await
}

/// Checks what the sink received: the gates and every event, all signed, and each call exactly
/// once.
async fn heard(sink: &Sink) -> anyhow::Result<()> {
    let calls = wait::until("the end of the rollout is told", SOON, async || {
        let calls = sink.calls();
        let told = calls.iter().any(|call| call.body.contains("\"action\":\"completed\""));
        ensure!(told, "{} calls", calls.len());
        Ok(calls)
    })
    .await?;
    let mut ids = BTreeSet::new();
    for call in &calls {
        call.is_signed_with(KEY)?;
        let event = call.headers.get("x-warren-event").map(String::as_str);
        ensure!(call.path.strip_prefix('/') == event, "{call:?}");
        let body: serde_json::Value = serde_json::from_str(&call.body)?;
        ensure!(body["service"] == "web" && body["to_version"] == "v2", "{body}");
        ensure!(ids.insert(call.headers.get("idempotency-key").cloned()), "twice: {call:?}");
    }
    let count = |path: &str| calls.iter().filter(|call| call.path == path).count();
    let (gates, steps, events) = (count("/pre_rollout"), count("/per_step"), count("/event"));
    let told = || calls.iter().map(|call| call.body.as_str()).collect::<Vec<_>>().join("\n");
    ensure!(gates == 1 && steps == 2 && events >= 5, "{gates}, {steps}, {events}: {}", told());
    Ok(())
}

#[tokio::test]
async fn first_version_that_a_gate_refuses_shows_its_traffic() -> anyhow::Result<()> {
    let node = Node::start(Runtime::Process).await?;
    let web = crate::node::web_manifest("v1").await?;
    // The node may not call this address.
    let hook = "{on: post_promote, url: 'http://127.0.0.1:1/'}";
    let file = format!("{web}update: {{min_ready: 0s, hooks: [{hook}]}}\n");
    let said = node.command_with_input(&["apply", "-f", "-"], &file).await?;
    ensure!(said.code == Some(1) && said.talk.contains("post_promote failed"), "{said:#?}");

    let ended = node.json(&["rollout", "status", "web"]).await?;
    ensure!(ended["outcome"] == "failed" && ended["weight_per_mille"] == 1000, "{ended}");
    Ok(())
}

// req: D40
#[tokio::test]
async fn watching_one_step_reports_its_result() {
    watch_a_step().await.unwrap();
}

async fn watch_a_step() -> anyhow::Result<()> {
    let node = Node::start(Runtime::Process).await?;
    create_web(&node, Runtime::Process, "web", &["--replicas", "2"]).await?;
    // The second step lasts longer than the test.
    let steps = "[{weight: 50, hold: 1s, approve: {min: 1}}, {weight: 100, hold: 10m}]";
    let canary =
        format!("update: {{strategy: canary, min_ready: 0s}}\ncanary: {{steps: {steps}}}\n");
    let web = crate::node::web_manifest("v1").await?;
    let file = format!("{web}env: {{VERSION: v2}}\n{canary}");
    let said = node.command_with_input(&["apply", "-f", "-", "--detach"], &file).await?;
    ensure!(said.code == Some(0), "{said:#?}");
    let watch = ["rollout", "watch", "web", "--step", "--timeout", "120s"];
    let said = node.command(&watch).await?;
    ensure!(said.code == Some(0) && said.talk.contains("step 1 is over"), "{said:#?}");

    node.ok(&["rollout", "approve", "web"]).await?;
    let tasks = tasks(&node, "web").await?;
    let new = tasks.iter().find(|task| task["version"] == 2).context("a new task")?;
    let address: IpAddr = text(new, "address").parse()?;
    // The task may crash before it has responded.
    let posted = http::post((address, PORT).into(), "/admin/faults", "crash_after_s=0").await;
    let said = node.command(&watch).await?;
    ensure!(said.code == Some(6), "{posted:?}: {said:#?}");
    Ok(())
}

// req: B20, B28, C29, D40
#[tokio::test]
async fn a_global_service_is_updated_and_rolled_back_node_by_node() {
    update_a_global_service().await.unwrap();
}

async fn update_a_global_service() -> anyhow::Result<()> {
    let node = Node::start(Runtime::Process).await?;
    create_web(&node, Runtime::Process, "agent", &["--mode", "global"]).await?;
    let one = async |version: &str| {
        let tasks = tasks(&node, "agent").await?;
        let [task] = &tasks[..] else { anyhow::bail!("{} tasks", tasks.len()) };
        let (is, state) = (format!("v{}", task["version"]), text(task, "phase").to_owned());
        ensure!(is == version && state == "running", "{task}");
        Ok(task["id"].clone())
    };
    let first = one("v1").await?;
    let update = ["service", "update", "agent", "--strategy", "rolling", "--wait-timeout", "60s"];
    node.ok(&[&update[..], &["--env", "VERSION=v2"]].concat()).await?;
    let second = one("v2").await?;
    ensure!(first != second, "the task was not replaced");
    // It may be ready for the moment before it crashes, which is not long enough.
    let patient = ["--healthy-deadline", "5s", "--min-ready", "2s"];
    let bad = [&["--env", "FAULT_CRASH_AFTER_S=0"][..], &patient].concat();
    let said = node.command(&[&update[..], &bad].concat()).await?;
    ensure!(said.code == Some(6), "{said:#?}");
    ensure!(one("v2").await? == second, "the good task was replaced");
    ensure!(node.metric("warren_rollbacks_total", &["reason=\"crashed\""]).await? >= 1.0);
    Ok(())
}
