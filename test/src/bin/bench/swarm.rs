//! Docker's Swarm mode for comparison: one node on the same engine.

use std::process::Stdio;
use std::time::{Duration, Instant};

use anyhow::{Context as _, ensure};
use tokio::process::Command;
use warren_test::load::{Load, Resolver};
use warren_test::wait;

/// The name of the service. With a suffix, it is also the name of its network and its client.
const NAME: &str = "warren-bench";
const TIME_MAX: Duration = Duration::from_secs(180);
/// The network that Docker creates for a swarm and does not remove.
const GATEWAY: &str = "docker_gwbridge";

/// A swarm on this machine. Dropping the value removes it completely.
pub(crate) struct Swarm {
    had_gateway: bool,
}

impl Swarm {
    /// Creates a swarm. Returns `None` if the engine already belongs to another one.
    pub(crate) async fn make() -> anyhow::Result<Option<Self>> {
        let state = docker("info --format {{.Swarm.LocalNodeState}}").await?;
        if state != "inactive" {
            return Ok(None);
        }
        let networks = docker("network ls --format {{.Name}}").await?;
        let had_gateway = networks.lines().any(|name| name == GATEWAY);
        // The value must exist before the swarm does, so that an interrupted benchmark leaves
        // nothing behind.
        let swarm = Self { had_gateway };
        docker("swarm init --advertise-addr 127.0.0.1 --listen-addr 127.0.0.1").await?;
        docker(&format!("network create --driver overlay --attachable {NAME}-net")).await?;
        Ok(Some(swarm))
    }

    /// Creates a service with `replicas` tasks that all pass their health checks, and clients in a
    /// container next to it.
    pub(crate) async fn create(&self, image: &str, replicas: usize) -> anyhow::Result<Load> {
        let image = id_of(image).await?;
        docker(&format!(
            "service create --detach --no-resolve-image --name {NAME} --endpoint-mode dnsrr \
             --network {NAME}-net --replicas {replicas} {image}"
        ))
        .await?;
        self.all_run(&image, replicas).await?;
        let client = format!("{NAME}-client");
        docker(&format!("run --detach --network {NAME}-net --name {client} {image} sleep")).await?;
        let process = docker(&format!("inspect --format {{{{.State.Pid}}}} {client}")).await?;
        Load::start_from(&Resolver::Container(process.parse()?), "", &[NAME]).await
    }

    /// Updates the service to another image. Returns the time until every task runs the new image
    /// and no old task is left.
    pub(crate) async fn update(
        &self,
        image: &str,
        replicas: usize,
        parallelism: u32,
    ) -> anyhow::Result<f64> {
        let image = id_of(image).await?;
        let start = Instant::now();
        docker(&format!(
            "service update --detach --no-resolve-image --update-order start-first \
             --update-parallelism {parallelism} --update-delay 0s --update-monitor 1ms --image {image} {NAME}"
        ))
        .await?;
        self.all_run(&image, replicas).await?;
        Ok(start.elapsed().as_secs_f64())
    }

    /// The name under which the requests of its clients are counted.
    pub(crate) fn name(&self) -> &'static str {
        NAME
    }

    async fn all_run(&self, image: &str, replicas: usize) -> anyhow::Result<()> {
        let list = format!(
            "ps --no-trunc --filter label=com.docker.swarm.service.name={NAME} \
             --format {{{{.Image}}}};{{{{.Status}}}}"
        );
        wait::until("all tasks of the swarm's service run", TIME_MAX, async || {
            let shown = docker(&list).await?;
            let good = |line: &&str| line.starts_with(image) && line.contains("(healthy)");
            let (all, new) = (shown.lines().count(), shown.lines().filter(good).count());
            ensure!((all, new) == (replicas, replicas), "{new} of {all} tasks are new");
            Ok(())
        })
        .await
    }
}

impl Drop for Swarm {
    fn drop(&mut self) {
        let (client, service) = (format!("rm --force {NAME}-client"), format!("service rm {NAME}"));
        let network = format!("network rm {NAME}-net");
        let gateway = format!("network rm {GATEWAY}");
        let mut steps = vec![&*client, &*service, &*network, "swarm leave --force"];
        if !self.had_gateway {
            steps.push(&gateway);
        }
        for step in steps {
            let mut command = std::process::Command::new("docker");
            command.args(step.split_whitespace()).stdout(Stdio::null()).stderr(Stdio::null());
            let _ = command.status();
        }
    }
}

/// An image's ID. Given only a name, Docker queries a registry before starting each task, which
/// dominates the time when no registry is reachable.
async fn id_of(image: &str) -> anyhow::Result<String> {
    docker(&format!("image inspect --format {{{{.Id}}}} {image}")).await
}

async fn docker(words: &str) -> anyhow::Result<String> {
    let output = Command::new("docker").args(words.split_whitespace()).output().await?;
    let talk = String::from_utf8_lossy(&output.stderr);
    ensure!(output.status.success(), "docker {words}: {talk}");
    Ok(String::from_utf8(output.stdout).context("docker speaks UTF-8")?.trim().to_owned())
}
