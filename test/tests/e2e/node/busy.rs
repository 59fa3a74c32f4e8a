//! A node whose tasks want more of the machine than there is.

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::{Context as _, ensure};
use serde_json::Value;
use warren_test::cluster::{Node, REAL_TIMINGS, Runtime};
use warren_test::fleet::Fleet;
use warren_test::load::PortLoad;
use warren_test::sweep;
use warren_test::testbed::{Engines, Plan};

use super::{create_of, create_web, on_each_runtime, tasks, text};

on_each_runtime!(node_and_data_plane_outrank_tasks, canary_passes_while_tasks_saturate_every_core);

async fn node_and_data_plane_outrank_tasks(runtime: Runtime) -> anyhow::Result<()> {
    let fleet = start(runtime).await?;
    let node = fleet.node(0);
    create_of(node, &fleet.image().await?, "web", &[]).await?;

    let task = *fleet.runs(0).await?.values().next().context("a task")?;
    ensure!(nice_values(task)?.iter().all(|nice| *nice >= 0), "{:?}", nice_values(task)?);
    ensure!(oom_score_adj(task)? >= 0);

    let data_plane = sweep::data_planes_below(&node.data_dir()).pop().context("a data plane")?;
    for process in [node.pid()?, data_plane.as_raw().try_into()?] {
        ensure!(nice_values(process)?.iter().all(|nice| *nice < 0), "{:?}", nice_values(process)?);
        ensure!(oom_score_adj(process)? < oom_score_adj(task)?);
    }
    if let Ok(autogroup) = std::fs::read_to_string(format!("/proc/{data_plane}/autogroup")) {
        ensure!(autogroup.contains("nice -"), "{autogroup}");
    }
    Ok(())
}

/// The node looks up its session to raise its priority. In a new PID namespace, the IDs of its
/// session, process group and parent are all 0.
#[tokio::test]
async fn node_runs_without_a_session_leader() -> anyhow::Result<()> {
    if !rustix::process::geteuid().is_root() {
        let name = concat!(module_path!(), "::node_runs_without_a_session_leader");
        warren_test::skip(name, "it needs root");
        return Ok(());
    }

    let mut node = Node::stopped(Runtime::Process, &[])?;
    node.use_pid_namespace()?;
    node.resume().await?;

    create_web(&node, Runtime::Process, "web", &[]).await
}

/// The timings, the health check and the analysis are the defaults.
async fn canary_passes_while_tasks_saturate_every_core(runtime: Runtime) -> anyhow::Result<()> {
    let fleet = start(runtime).await?;
    let node = fleet.node(0);
    let image = fleet.image().await?;
    let warren = async |line: &str| node.ok(&Vec::from_iter(line.split(' '))).await;

    let ports = "--port http=8080 --publish 8000:http --health-http 8080/health";
    warren(&format!("service create web --image {image} --replicas 2 {ports}")).await?;
    warren(&format!("service create hog --image {image} --replicas 8 -- spin")).await?;
    let hogs = restarts_by_task(node, "hog").await?;
    let clients = PortLoad::start("web", &[node.published(8000)], 0, Duration::ZERO).await?;

    let canary = "--strategy canary --canary-steps 50,100 --canary-window 20s";
    warren(&format!("service update web --env VERSION=v2 {canary}")).await?;

    ensure!(clients.nothing_lost("a canary on a busy machine")?.of("v2") > 0);
    ensure!(restarts_by_task(node, "hog").await? == hogs);
    let history = node.json(&["service", "ps", "web", "--all"]).await?;
    let history = history.as_array().context("a list of tasks")?;
    ensure!(history.len() == 4, "each version should have had two tasks: {history:#?}");
    for task in history {
        let restarts = task["restarts"].as_u64().unwrap_or(0);
        ensure!(restarts == 0 && ["running", "stopped"].contains(&text(task, "phase")), "{task}");
    }
    Ok(())
}

async fn start(runtime: Runtime) -> anyhow::Result<Fleet> {
    let engines = match runtime {
        Runtime::Docker => Engines::Plain,
        Runtime::Process => Engines::None,
    };
    Fleet::build(Plan { engines, ..Plan::machines(1) }, 1, &[REAL_TIMINGS]).await
}

async fn restarts_by_task(node: &Node, service: &str) -> anyhow::Result<BTreeMap<String, Value>> {
    let tasks = tasks(node, service).await?;
    Ok(tasks.iter().map(|task| (text(task, "id").to_owned(), task["restarts"].clone())).collect())
}

/// The nice value of each thread of a process.
fn nice_values(pid: u32) -> anyhow::Result<Vec<i32>> {
    let mut values = Vec::new();
    for thread in std::fs::read_dir(format!("/proc/{pid}/task"))? {
        let id = rustix::process::Pid::from_raw(thread?.file_name().to_string_lossy().parse()?);
        // The thread may have exited since.
        if let Ok(nice) = rustix::process::getpriority_process(id) {
            values.push(nice);
        }
    }
    Ok(values)
}

fn oom_score_adj(pid: u32) -> anyhow::Result<i32> {
    Ok(std::fs::read_to_string(format!("/proc/{pid}/oom_score_adj"))?.trim().parse()?)
}
