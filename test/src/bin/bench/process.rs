//! Measures the cost of a process, and describes the machine that runs the benchmark.

use std::path::Path;
use std::process::Command;

use anyhow::{Context as _, ensure};
use warren_test::cluster::Node;

/// The unit of CPU time in `/proc`. Practically every Linux machine uses hundredths of a second.
const TICKS_PER_SECOND: f64 = 100.0;

/// A node's PID, as a name in `/proc`.
pub(crate) fn pid(node: &Node) -> anyhow::Result<String> {
    Ok(node.run()?["pid"].to_string())
}

/// The PIDs of `pid`'s children.
pub(crate) fn children(pid: &str) -> anyhow::Result<Vec<String>> {
    let parent = format!("PPid:\t{pid}");
    let is_child = |pid: &String| {
        let status = std::fs::read_to_string(format!("/proc/{pid}/status"));
        status.is_ok_and(|status| status.lines().any(|line| line == parent))
    };
    let all = std::fs::read_dir("/proc")?.flatten();
    Ok(all.filter_map(|entry| entry.file_name().into_string().ok()).filter(is_child).collect())
}

/// The CPU time that a process has used, in seconds.
pub(crate) fn cpu_seconds(pid: &str) -> anyhow::Result<f64> {
    let stat = std::fs::read_to_string(format!("/proc/{pid}/stat"))?;
    // The name in parentheses can contain anything. The third field follows it.
    let fields = stat.rsplit(')').next().context("fields")?;
    let ticks = fields.split_whitespace().skip(11).take(2).map(str::parse::<f64>);
    Ok(ticks.sum::<Result<f64, _>>()? / TICKS_PER_SECOND)
}

/// Gives all threads of this process, and those that they start, the priority of another process.
pub(crate) fn match_priority(pid: &str) -> anyhow::Result<()> {
    let other = rustix::process::Pid::from_raw(pid.parse()?).context("a process ID")?;
    let nice = rustix::process::getpriority_process(Some(other))?;

    let threads = std::fs::read_dir("/proc/self/task")?;
    let threads = threads.map(|thread| Ok(thread?.file_name())).collect::<anyhow::Result<Vec<_>>>();
    let mut renice = Command::new("renice");
    renice.args(["--priority", &nice.to_string(), "--pid"]).args(threads?);
    let done = renice.output().context("renice (package util-linux or bsdutils)")?;
    ensure!(done.status.success(), "{}", String::from_utf8_lossy(&done.stderr));
    Ok(())
}

/// The current memory use of a process.
pub(crate) fn resident_mib(pid: &str) -> anyhow::Result<f64> {
    status_mib(pid, "VmRSS:")
}

/// The peak memory use of a process.
pub(crate) fn peak_mib(pid: &str) -> anyhow::Result<f64> {
    status_mib(pid, "VmHWM:")
}

fn status_mib(pid: &str, field: &str) -> anyhow::Result<f64> {
    let status = std::fs::read_to_string(format!("/proc/{pid}/status"))?;
    let line = status.lines().find_map(|line| line.strip_prefix(field)).context("a size")?;
    let kib: f64 = line.trim().trim_end_matches(" kB").parse()?;
    Ok(kib / 1024.0)
}

/// One line that describes the machine on which the following figures were measured.
pub(crate) fn conditions() -> String {
    let cores = std::thread::available_parallelism().map_or(0, std::num::NonZero::get);
    let profile = std::env::current_exe().unwrap_or_default();
    let profile = profile.iter().nth_back(1).unwrap_or_default().display();
    let load = std::fs::read_to_string("/proc/loadavg").unwrap_or_default();
    let load: Vec<&str> = load.split_whitespace().take(3).collect();
    let dir = std::env::temp_dir();
    format!(
        "conditions: {cores} cores, {profile} build, store redb on {} ({}), load {} at the start",
        dir.display(),
        file_system(&dir),
        load.join(" ")
    )
}

/// The type of the file system that contains `dir`. Results from an in-memory file system are
/// meaningless.
fn file_system(dir: &Path) -> String {
    let mounts = std::fs::read_to_string("/proc/mounts").unwrap_or_default();
    let mounts = mounts.lines().filter_map(|line| {
        let mut words = line.split_whitespace().skip(1);
        Some((words.next()?, words.next()?))
    });
    let holding = mounts.filter(|(at, _)| dir.starts_with(at));
    let nearest = holding.max_by_key(|(at, _)| at.len());
    nearest.map_or("unknown", |(_, kind)| kind).to_owned()
}
