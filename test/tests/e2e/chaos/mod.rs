//! Clusters whose machines, links, engines and disks fail under continuous requests and writes.
//! Once healed, each must recover fully: `Fleet::settled` checks every machine, and no acknowledged
//! write may be lost.

mod disaster;
mod engines;
mod histories;
mod leaders;
mod links;
mod managers;
mod pipelines;
mod rollouts;
mod volumes;
mod workers;

use anyhow::ensure;
use warren_test::cluster::QUICK_DETECTION;
use warren_test::fleet::{Fleet, Runs};
use warren_test::load::{Load, Tally};
use warren_test::rollout::Web;
use warren_test::testbed::{self, Engines, Plan};

/// Reports a skip and returns `None` if this machine can't run the test.
fn or_skip(test: &str, built: anyhow::Result<Fleet>) -> Option<Fleet> {
    testbed::or_skip(&format!("{}::{test}", module_path!()), built)
}

/// Machines whose tasks are processes, which other machines can't reach.
async fn of_processes(test: &str, machines: usize, managers: usize) -> Option<Fleet> {
    or_skip(test, Fleet::build(Plan::machines(machines), managers, &[QUICK_DETECTION]).await)
}

/// Machines with an engine each.
async fn of_containers(test: &str, machines: usize, managers: usize) -> Option<Fleet> {
    let plan = Plan { engines: Engines::LiveRestore, ..Plan::machines(machines) };
    or_skip(test, Fleet::build(plan, managers, &[QUICK_DETECTION]).await)
}

/// Creates a service with this many tasks and waits for the cluster to settle.
async fn serving(fleet: &Fleet, name: &str, replicas: u32) -> anyhow::Result<Web> {
    let image = fleet.image().await?;
    let web = Web::create_of(fleet.node(0), &image, name, replicas).await?;
    fleet.settled(&all(fleet)).await?;
    Ok(web)
}

/// Clients that run on a node's machine and use its resolver.
async fn clients(fleet: &Fleet, index: usize, names: &[&str]) -> anyhow::Result<Load> {
    let _beside = fleet.bed().machine(index).namespace.enter()?;
    Load::start(fleet.node(index), names).await
}

fn all(fleet: &Fleet) -> Vec<usize> {
    (0..fleet.nodes().len()).collect()
}

fn others(fleet: &Fleet, than: usize) -> Vec<usize> {
    all(fleet).into_iter().filter(|index| *index != than).collect()
}

/// What runs on each machine.
async fn runs(fleet: &Fleet) -> anyhow::Result<Vec<Runs>> {
    let mut runs = Vec::new();
    for index in all(fleet) {
        runs.push(fleet.runs(index).await?);
    }
    Ok(runs)
}

/// Some requests failed, but none do once the failure has been detected.
async fn none_fails_any_more(load: &Load, name: &str) -> anyhow::Result<Tally> {
    let during = load.begin_anew(name)?;
    load.served_by(name, "v1").await?;
    load.all_succeeded(name, "after it was noticed")?;
    ensure!(during.requests > during.failed, "{during}");
    Ok(during)
}
