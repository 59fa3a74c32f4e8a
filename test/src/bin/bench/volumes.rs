//! Copies volumes between the two followers of three managers, and compares that with rsync over
//! SSH.

use crate::process::{peak_mib, pid, resident_mib};
use crate::{Figure, Unit, row};
use anyhow::Context as _;
use std::process::Command;
use std::time::{Duration, Instant};
use warren_test::fleet::Fleet;
use warren_test::images::Image;
use warren_test::program::Program;
use warren_test::testbed::{self, Engines, Plan};

/// The machine that has the data at first.
const SOURCE: usize = 1;
/// The machine that gets the copies.
const TARGET: usize = 2;
/// Longer than the time for which the copier distrusts a file's timestamps.
const SETTLE_TIME: Duration = Duration::from_secs(3);

/// Its task notes the time 20 times a second, so the longest gap is a move's downtime.
const MANIFEST: &str = "
name: writer
image: musl:1
command: [sh, -c, 'trap exit TERM; while true; do cat /proc/uptime >>/data/times; echo >>/data/hot; sleep 0.05; done']
mounts: [{volume: VOLUME, target: /data}]
";

struct Case {
    title: &'static str,
    volume: &'static str,
    /// The command that creates the files.
    fill: &'static str,
}

const CASES: [Case; 3] = [
    Case { title: "2 GiB", volume: "large", fill: "head -c 2G /dev/urandom | split -b 256M" },
    Case {
        title: "2 GiB in one changing file",
        volume: "hot",
        fill: "head -c 2G /dev/urandom >>hot",
    },
    Case {
        title: "100,000 files of 2 KiB",
        volume: "small",
        fill: "for d in $(seq 100); do mkdir $d; head -c 2000K /dev/urandom | split -a 3 -b 2K - $d/; done",
    },
];

pub(crate) async fn run() -> anyhow::Result<()> {
    let image = Image::build("musl:1").await?;
    let plan = Plan { engines: Engines::Plain, ..Plan::machines(3) };
    let fleet = Fleet::build(plan, 3, &[]).await?;
    for machine in fleet.bed().machines() {
        image.load(&machine.engine.as_ref().context("an engine")?.client()?).await?;
    }
    let _sshd = start_sshd(&fleet)?;

    let first_term = fleet.node(0).metric("warren_raft_term", &[]).await?;
    let mut idle_mib = Vec::new();
    for node in fleet.nodes() {
        idle_mib.push(resident_mib(&pid(node)?)?);
    }

    for case in &CASES {
        measure(&fleet, case).await.context(case.title)?;
    }

    for ((node, idle), role) in
        fleet.nodes().iter().zip(idle_mib).zip(["leader", "sender", "receiver"])
    {
        let more = Figure { value: peak_mib(&pid(node)?)? - idle, unit: Unit::Mebibytes };
        row(&format!("copies: the {role}'s peak memory above idle"), more, None, "≤ 100 MiB");
    }
    let elections = fleet.node(0).metric("warren_raft_term", &[]).await? - first_term;
    row("copies: elections", Figure { value: elections, unit: Unit::Count }, None, "0");
    Ok(())
}

async fn measure(fleet: &Fleet, case: &Case) -> anyhow::Result<()> {
    let Case { title, volume, fill } = *case;
    let node = fleet.node(0);
    let seconds = |value| Figure { value, unit: Unit::Seconds };

    let manifest = node.scratch("writer.yaml");
    std::fs::write(&manifest, MANIFEST.replace("VOLUME", volume))?;
    node.ok(&["volume", "create", volume, "--node=m2"]).await?;
    node.ok(&["apply", "-f", &manifest.display().to_string()]).await?;
    let source = directory(fleet, SOURCE, volume).await?;
    testbed::run("sh", &["-ec", &format!("cd {source}; {fill}; sync")], "")?;
    tokio::time::sleep(SETTLE_TIME).await;

    let began = Instant::now();
    let snapshot =
        node.json(&["volume", "snapshot", volume, "--node=m3", "--max-pause=2m"]).await?;
    let ours = seconds(began.elapsed().as_secs_f64());
    let peer = seconds(rsync(fleet, &source, volume)?.as_secs_f64());
    let aim = if volume == "hot" { "–" } else { "≥ 0.8×" };
    row(
        &format!("{title}: all three passes to another node"),
        ours,
        Some(("rsync, once", peer)),
        aim,
    );

    let pause = Figure {
        value: snapshot["pause_ms"].as_f64().context("a pause")?,
        unit: Unit::Milliseconds,
    };
    row(&format!("{title}: pause"), pause, None, "–");

    std::fs::write(format!("{source}/times"), "")?;
    node.ok(&["volume", "move", volume, "--to=m3"]).await?;
    let times = format!("{}/times", directory(fleet, TARGET, volume).await?);
    node.ok(&["service", "rm", "writer", "--yes"]).await?;
    row(
        &format!("{title}: downtime of a move"),
        seconds(longest_gap(&std::fs::read_to_string(times)?)),
        None,
        "≤ 10 s",
    );
    Ok(())
}

async fn directory(fleet: &Fleet, machine: usize, volume: &str) -> anyhow::Result<String> {
    let details = fleet.node(0).json(&["volume", "inspect", volume]).await?;
    let docker = fleet.bed().machine(machine).engine.as_ref().context("an engine")?.client()?;
    Ok(docker
        .inspect_volume(details["docker_volume"].as_str().context("a name")?)
        .await?
        .mountpoint)
}

fn longest_gap(uptimes: &str) -> f64 {
    let times: Vec<f64> =
        uptimes.lines().filter_map(|line| line.split(' ').next()?.parse().ok()).collect();
    times.windows(2).map(|pair| pair[1] - pair[0]).fold(0.0, f64::max)
}

/// It only listens inside the testbed. One key serves as both the host's and the client's.
fn start_sshd(fleet: &Fleet) -> anyhow::Result<Program> {
    let key = fleet.node(0).scratch("ssh-key").display().to_string();
    testbed::run("ssh-keygen", &["-q", "-t", "ed25519", "-N", "", "-f", &key], "")?;
    std::fs::create_dir_all("/run/sshd")?;

    let _inside = fleet.bed().machine(TARGET).namespace.enter()?;
    let mut sshd = Command::new("/usr/sbin/sshd");
    sshd.args([
        "-De",
        "-f",
        "/dev/null",
        "-h",
        &key,
        "-oStrictModes=no",
        "-oPidFile=none",
        "-oUsePAM=yes",
    ]);
    sshd.arg(format!("-oAuthorizedKeysFile={key}.pub"));
    Ok(Program::start(&mut sshd, &fleet.node(0).scratch("sshd.log"))?)
}

/// Like Warren's, its copy only counts once it's on the disk.
fn rsync(fleet: &Fleet, source: &str, name: &str) -> anyhow::Result<Duration> {
    let key = fleet.node(0).scratch("ssh-key");
    let ssh = format!(
        "--rsh=ssh -i {} -oStrictHostKeyChecking=no -oUserKnownHostsFile=/dev/null",
        key.display()
    );
    let machine = fleet.bed().machine(TARGET);
    let target = machine.directory().join(name).display().to_string();

    let began = Instant::now();
    let arguments = ["-aHAX", &ssh, source, &format!("{}:{target}", machine.address)];
    fleet.bed().machine(SOURCE).namespace.run("rsync", &arguments, "")?;
    testbed::run("sync", &["--file-system", &target], "")?;
    Ok(began.elapsed())
}
