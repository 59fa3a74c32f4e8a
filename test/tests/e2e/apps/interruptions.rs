//! Containers that exit with 0 because something other than Warren stopped them, as databases do at
//! a reboot.

use anyhow::{Context as _, ensure};
use warren_test::fleet::{Fleet, SOON};
use warren_test::{testbed, wait};

use super::project::Project;
use super::{docker, fleet_with};
use crate::node::tasks;

/// No service has `restart`. `setup` is done after one run, and the jobs never finish by
/// themselves.
const PROJECT: &str = "
name: blog
services:
  db: {image: 'redis:7'}
  setup: {image: 'redis:7', entrypoint: [redis-cli, --version]}
  once: {image: 'redis:7', x-warren: {schedule: '0 0 29 2 *'}}
";
const RETRIED_JOB: &str = "{name: retried, image: 'redis:7', mode: job, retries: 1}";

#[derive(Clone, Copy, Debug)]
enum Interruption {
    DockerRestart,
    /// In systemd's order: the node stops first, and starts last.
    Reboot,
    DockerStop,
}

#[tokio::test]
async fn services_restart_and_jobs_fail() {
    let test = concat!(module_path!(), "::services_restart_and_jobs_fail");
    testbed::or_skip(test, Box::pin(run()).await);
}

async fn run() -> anyhow::Result<()> {
    let mut fleet = fleet_with(1, &["redis:7"]).await?;
    let project = Project::new(&fleet, &[("compose.yaml", PROJECT), ("job.yaml", RETRIED_JOB)])?;
    project.expect(0, "warren deploy").await?;
    project.expect(0, "warren apply -f job.yaml").await?;

    for how in [Interruption::DockerRestart, Interruption::Reboot, Interruption::DockerStop] {
        for job in ["blog-once", "retried"] {
            project.expect(0, &format!("warren job run {job} --detach")).await?;
        }
        let containers = responding_containers(&fleet, 3).await?;

        interrupt(&mut fleet, how, &containers).await?;

        last_runs_are(&project, "blog-once", &["failed"]).await?;
        last_runs_are(&project, "retried", &["failed", "running"]).await?;
        project.expect(0, "warren job stop retried").await?;
        last_runs_are(&project, "retried", &["stopped"]).await?;

        responding_containers(&fleet, 1).await?;
        let db = tasks(fleet.node(0), "blog-db").await?;
        ensure!(db.len() == 1 && db[0]["phase"] == "running", "after {how:?}: {db:?}");
        let setup = project.expect(0, "warren service logs blog-setup").await?;
        ensure!(setup.matches("redis-cli").count() == 1, "after {how:?}: {setup}");
    }
    Ok(())
}

async fn interrupt(
    fleet: &mut Fleet,
    how: Interruption,
    containers: &[String],
) -> anyhow::Result<()> {
    match how {
        Interruption::DockerRestart => restart_engine(fleet).await?,
        Interruption::Reboot => {
            fleet.node_mut(0).stop().await?;
            restart_engine(fleet).await?;
            fleet.node_mut(0).resume().await?;
        }
        Interruption::DockerStop => {
            for container in containers {
                docker(fleet, 0, &["stop", container])?;
            }
        }
    }
    Ok(())
}

async fn restart_engine(fleet: &mut Fleet) -> anyhow::Result<()> {
    let engine = fleet.bed_mut().engine(0);
    engine.stop().await?;
    engine.resume().await
}

/// Waits until this many containers run, and Redis responds in each. By then it handles SIGTERM.
async fn responding_containers(fleet: &Fleet, count: usize) -> anyhow::Result<Vec<String>> {
    wait::until(&format!("Redis responds in {count} containers"), SOON, async || {
        let listed = docker(fleet, 0, &["ps", "--quiet"])?;
        let containers: Vec<_> = listed.lines().map(str::to_owned).collect();
        ensure!(containers.len() == count, "{containers:?}");

        for container in &containers {
            docker(fleet, 0, &["exec", container, "redis-cli", "ping"])?;
        }
        Ok(containers)
    })
    .await
}

async fn last_runs_are(project: &Project, job: &str, expected: &[&str]) -> anyhow::Result<()> {
    wait::until(&format!("the last runs of {job} are {expected:?}"), SOON, async || {
        let runs = project.json(&format!("warren job runs {job}")).await?;
        let mut runs = runs.as_array().context("a list of runs")?.clone();
        runs.sort_by_key(|run| run["number"].as_u64());

        let statuses: Vec<_> = runs.iter().filter_map(|run| run["status"].as_str()).collect();
        ensure!(statuses.ends_with(expected), "{statuses:?}");
        Ok(())
    })
    .await
}
