//! Creates, updates and rolls back 12 tasks with Warren, Swarm and Nomad, each on a fresh machine with its own Docker
//! engine. All three check health every second, replace four tasks at a time, and watch each new one for a second.
//! There's no traffic, so Warren has no requests to judge. A step lasts until the tool's own CLI returns.

use std::process::Command;
use std::time::{Duration, Instant};

use anyhow::{Context as _, ensure};
use warren_test::program::Program;
use warren_test::testbed::{Engines, Machine, Plan, Testbed, or_skip};
use warren_test::{binary, wait};

use crate::{Figure, Unit, row, say};

const STEPS: [&str; 3] = ["create 12 tasks", "update them, 4 at a time", "roll them back"];

/// Builds `web:v1` and `web:v2`, and variants with a `HEALTHCHECK`, which is Swarm's only kind of health check.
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

/// Without this, Nomad would probe for clouds and Consul, and refuse to place 12 tasks on a small machine.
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

/// The seconds of each step, and the memory that the orchestrator adds to the engine, with 12 tasks.
struct Measured {
    seconds: [f64; 3],
    mib: f64,
}

pub(crate) async fn run() -> anyhow::Result<()> {
    let Some(bed) = or_skip("bench orchestrators", fresh().await) else { return Ok(()) };
    sh(bed.machine(0), "$WARREN up --detach")?;
    let ours = measure(bed.machine(0), WARREN, "warren", 0.0)?;
    drop(bed);
    // The aims are Warren's time as a multiple of the peer's before 0.1.0. It may take 15% longer.
    report(&ours, "Swarm", &swarm(fresh().await?.machine(0))?, [1.06, 0.92, 0.6]);
    if Command::new("nomad").arg("version").output().is_err() {
        say("| (nomad is not installed: conda-forge has it) | | | | |");
        return Ok(());
    }
    report(&ours, "Nomad", &nomad(fresh().await?.machine(0)).await?, [0.7, 0.46, 0.3]);
    Ok(())
}

async fn fresh() -> anyhow::Result<Testbed> {
    let bed = Testbed::build(Plan { engines: Engines::Plain, ..Plan::machines(1) }).await?;
    sh(bed.machine(0), IMAGES)?;
    Ok(bed)
}

/// Swarm is part of `dockerd`, so its memory is what that has grown by. This includes the engine's own share of 12
/// containers.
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

fn report(ours: &Measured, peer: &str, theirs: &Measured, aims: [f64; 3]) {
    for (index, step) in STEPS.iter().enumerate() {
        let time = |of: &Measured| Figure { value: of.seconds[index], unit: Unit::Seconds };
        let aim = format!("≥ {:.2}×", 1.0 / (aims[index] * 1.15));
        row(step, time(ours), Some((peer, time(theirs))), &aim);
    }
    let memory = |of: &Measured| Figure { value: of.mib, unit: Unit::Mebibytes };
    row("memory with 12 tasks (PSS)", memory(ours), Some((peer, memory(theirs))), "–");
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
