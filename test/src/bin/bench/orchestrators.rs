//! Creates, updates and rolls back 12 tasks with Warren, Swarm and Nomad, each on a fresh machine
//! with its own Docker engine. All three check health every second, replace four tasks at a time,
//! and watch each new one for a second. There's no traffic, so Warren has no requests to judge. A
//! step lasts until the tool's own CLI returns.

use std::process::Command;
use std::time::{Duration, Instant};

use anyhow::{Context as _, ensure};
use warren_test::program::Program;
use warren_test::testbed::{Engines, Machine, Plan, Testbed, or_skip};
use warren_test::{binary, wait};

use crate::{Figure, Unit, median, row, say};

const STEPS: [&str; 3] = ["create 12 tasks", "update them, 4 at a time", "roll them back"];
/// Warren's time for each step before 0.1.0, as a multiple of the peer's.
const SWARM_BASELINE: [f64; 3] = [1.06, 0.92, 0.6];
const NOMAD_BASELINE: [f64; 3] = [0.7, 0.46, 0.3];
/// The factor by which a step may exceed its baseline.
const TOLERANCE: f64 = 1.15;
/// Single runs vary by as much as the tolerance, so medians are compared.
const RUNS: usize = 3;

/// Builds `web:v1` and `web:v2`, and variants with a `HEALTHCHECK`, which is Swarm's only kind of
/// health check.
const IMAGES: &str = r#"for v in v1 v2; do
    tar -c -C "${WEB%/*}" --transform 's/.*/web/' "${WEB##*/}" |
        docker import -c 'ENTRYPOINT ["/web"]' -c "ENV VERSION=$v" - web:$v
    printf 'FROM web:%s\nHEALTHCHECK --interval=1s CMD ["/web","get","http://127.0.0.1:8080/health"]' $v |
        DOCKER_BUILDKIT=0 docker build --quiet - >$v.id
done"#;

const WARREN: [&str; 3] = [
    "$WARREN service create web --image web:v1 --replicas 12 --port http=8080 --health-http 8080/health \
     --health-interval 1s --min-ready 1s",
    "$WARREN service update web --image web:v2 --parallelism 4 --max-surge 4",
    "$WARREN service rollback web",
];

/// Images are given by ID, or Swarm would wait for a registry before each task.
const SWARM: [&str; 3] = [
    "docker service create --quiet --no-resolve-image --name web --replicas 12 --update-monitor 1s \
     --update-parallelism 4 --update-order start-first --rollback-monitor 1s --rollback-parallelism 4 \
     --rollback-order start-first $(cat v1.id)",
    "docker service update --quiet --no-resolve-image --image $(cat v2.id) web",
    "docker service rollback --quiet web",
];

const NOMAD: [&str; 3] = [
    "nomad job run -var image=web:v1 web.hcl",
    "nomad job run -var image=web:v2 web.hcl",
    "nomad job revert web 0",
];

/// Without this, Nomad would probe for clouds and Consul, and refuse to place 12 tasks on a small
/// machine.
const NOMAD_AGENT: &str = r#"disable_update_check = true
client {
  cpu_total_compute = 8000
  options = { "fingerprint.denylist" = "env_aws,env_azure,env_digitalocean,env_gce,consul,vault" }
}
consul {
  auto_advertise = false
  client_auto_join = false
  server_auto_join = false
}
plugin "docker" {
  config {
    gc { image = false }
  }
}"#;

const NOMAD_JOB: &str = r#"variable "image" {}
job "web" {
  group "web" {
    count = 12
    update {
      max_parallel = 4
      min_healthy_time = "1s"
    }
    network {
      port "http" { to = 8080 }
    }
    service {
      provider = "nomad"
      port = "http"
      check {
        type = "http"
        path = "/health"
        interval = "1s"
        timeout = "1s"
      }
    }
    task "web" {
      driver = "docker"
      config {
        image = var.image
        ports = ["http"]
      }
    }
  }
}"#;

/// The seconds of each step, and the memory that the orchestrator adds to the engine, with 12
/// tasks.
struct Measured {
    seconds: [f64; 3],
    mib: f64,
}

impl Measured {
    fn median(runs: &[Self]) -> Self {
        let step = |index: usize| median(runs.iter().map(|run| run.seconds[index]).collect());
        let mib = median(runs.iter().map(|run| run.mib).collect());
        Self { seconds: std::array::from_fn(step), mib }
    }
}

/// Fails if a step has regressed against either peer. Ratios from one run carry over between
/// machines far better than times do.
pub(crate) async fn run() -> anyhow::Result<()> {
    let has_nomad = Command::new("nomad").arg("version").output().is_ok();
    let (mut warrens, mut swarms, mut nomads) = (Vec::new(), Vec::new(), Vec::new());
    // The tools take turns, so that a slow minute of the machine doesn't hit only one of them.
    for _ in 0..RUNS {
        let Some(bed) = or_skip("bench orchestrators", fresh().await) else { return Ok(()) };
        sh(bed.machine(0), "$WARREN up --detach")?;
        warrens.push(measure(bed.machine(0), WARREN, "warren", 0.0)?);
        drop(bed);
        swarms.push(swarm(fresh().await?.machine(0))?);
        if has_nomad {
            nomads.push(nomad(fresh().await?.machine(0)).await?);
        }
    }
    let ours = Measured::median(&warrens);
    let mut regressions = compare(&ours, "Swarm", &Measured::median(&swarms), SWARM_BASELINE);
    if has_nomad {
        regressions.extend(compare(&ours, "Nomad", &Measured::median(&nomads), NOMAD_BASELINE));
    } else {
        say("| (nomad is not installed: conda-forge has it) | | | | |");
    }
    ensure!(regressions.is_empty(), "Warren has become slower: {}", regressions.join("; "));
    Ok(())
}

async fn fresh() -> anyhow::Result<Testbed> {
    let bed = Testbed::build(Plan { engines: Engines::Installed, ..Plan::machines(1) }).await?;
    sh(bed.machine(0), IMAGES)?;
    Ok(bed)
}

/// Swarm is part of `dockerd`, so its memory is what that has grown by. This includes the engine's
/// own share of 12 containers.
fn swarm(machine: &Machine) -> anyhow::Result<Measured> {
    let before = proportional_mib(machine, "dockerd")?;
    sh(machine, &format!("docker swarm init --advertise-addr {}", machine.address))?;
    measure(machine, SWARM, "dockerd", before)
}

async fn nomad(machine: &Machine) -> anyhow::Result<Measured> {
    std::fs::write(machine.directory().join("agent.hcl"), NOMAD_AGENT)?;
    std::fs::write(machine.directory().join("web.hcl"), NOMAD_JOB)?;
    let _agent = {
        let _inside = machine.namespace.enter()?;
        let line = "exec nomad agent -dev -config agent.hcl -data-dir $PWD/nomad";
        Program::start(&mut shell(machine, line)?, &machine.directory().join("nomad.log"))?
    };
    let is_ready = "nomad node status -self | grep 'Driver Status.*docker'";
    wait::until("Nomad is ready", Duration::from_secs(60), async || sh(machine, is_ready)).await?;
    let measured = measure(machine, NOMAD, "nomad", 0.0);
    // A development agent unmounts its tasks' directories only if it stops them itself.
    sh(
        machine,
        "nomad job stop -purge web; while docker ps --quiet | grep .; do sleep 1; done; nomad system gc",
    )?;
    measured
}

fn measure(
    machine: &Machine,
    steps: [&str; 3],
    process: &str,
    before: f64,
) -> anyhow::Result<Measured> {
    let timed = |step| {
        let start = Instant::now();
        sh(machine, step).map(|()| start.elapsed().as_secs_f64())
    };
    let created = timed(steps[0])?;
    let mib = proportional_mib(machine, process)? - before;
    Ok(Measured { seconds: [created, timed(steps[1])?, timed(steps[2])?], mib })
}

/// Prints the rows for one peer, and describes each step that exceeds its baseline by more than
/// [`TOLERANCE`].
fn compare(ours: &Measured, peer: &str, theirs: &Measured, baseline: [f64; 3]) -> Vec<String> {
    let mut regressions = Vec::new();
    for (index, step) in STEPS.iter().enumerate() {
        let time = |of: &Measured| Figure { value: of.seconds[index], unit: Unit::Seconds };
        let ratio = ours.seconds[index] / theirs.seconds[index];
        let limit = baseline[index] * TOLERANCE;
        row(step, time(ours), Some((peer, time(theirs))), &format!("≥ {:.2}×", 1.0 / limit));
        if ratio > limit {
            regressions.push(format!("{step}: {ratio:.2}× {peer}'s time, limit {limit:.2}×"));
        }
    }
    let memory = |of: &Measured| Figure { value: of.mib, unit: Unit::Mebibytes };
    row("memory with 12 tasks (PSS)", memory(ours), Some((peer, memory(theirs))), "–");
    regressions
}

/// The proportional set size of the machine's processes whose name starts with `name`.
fn proportional_mib(machine: &Machine, name: &str) -> anyhow::Result<f64> {
    let pids = warren_test::testbed::run("ip", &["netns", "pids", machine.namespace.name()], "")?;
    let read =
        |pid, file| std::fs::read_to_string(format!("/proc/{pid}/{file}")).unwrap_or_default();
    let sizes = pids.lines().filter(|pid| read(*pid, "comm").starts_with(name)).filter_map(|pid| {
        let sizes = read(pid, "smaps_rollup");
        let size = sizes.lines().find_map(|line| line.strip_prefix("Pss:"))?;
        size.trim().trim_end_matches(" kB").parse::<f64>().ok()
    });
    Ok(sizes.sum::<f64>() / 1024.0)
}

fn shell(machine: &Machine, line: &str) -> anyhow::Result<Command> {
    let socket = machine.engine.as_ref().context("an engine")?.socket();
    let mut shell = Command::new("sh");
    shell.args(["-ec", line]).current_dir(machine.directory());
    shell.env("WARREN", binary::warren()?).env("WEB", binary::web()?);
    shell.env("WARREN_DATA_DIR", machine.directory().join("warren"));
    shell
        .env("DOCKER_HOST", format!("unix://{}", socket.display()))
        .env("WARREN_DOCKER_SOCKET", socket);
    Ok(shell)
}

/// Runs a line of shell on the machine, for at most five minutes.
fn sh(machine: &Machine, line: &str) -> anyhow::Result<()> {
    let _inside = machine.namespace.enter()?;
    let output = shell(machine, "timeout 300 sh -ec \"$LINE\"")?.env("LINE", line).output()?;
    ensure!(output.status.success(), "{line}: {output:?}");
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    // req: B38
    #[test]
    fn benchmark_fails_on_a_slower_median_but_not_on_one_slow_run() {
        let run = |update| Measured { seconds: [10.0, update, 10.0], mib: 1.0 };
        let regressions = |updates: [f64; 3]| {
            compare(&Measured::median(&updates.map(run)), "Swarm", &run(10.0), [1.0; 3])
        };
        assert_eq!(regressions([30.0, 11.4, 9.0]), [""; 0]);
        let slower = "update them, 4 at a time: 1.16× Swarm's time, limit 1.15×";
        assert_eq!(regressions([30.0, 11.6, 9.0]), [slower]);
    }
}
