//! Finds and kills a testbed's processes, by their namespace, their arguments or its engines'
//! cgroup.

use std::collections::BTreeSet;
use std::fs;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use anyhow::ensure;
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

use super::namespace;
use crate::sweep;

/// The host's cgroup directory, for both v1 and v2.
const GROUPS: &str = "/sys/fs/cgroup";

/// The timeout for suspending a thread. It stops when the kernel next schedules it, or after it has
/// finished writing to a slow disk.
const STOP_TIME_MAX: Duration = Duration::from_secs(10);

/// Identifies a process by its PID and start time, to guard against PID reuse.
pub(super) fn life_of(pid: u32) -> String {
    let stat = stat(&PathBuf::from(format!("/proc/{pid}")));
    let began = stat.split_whitespace().nth(19).unwrap_or_default();
    format!("{pid} {began}")
}

/// Whether the process that [`life_of`] identified still exists.
pub(super) fn lives(life: &str) -> bool {
    let pid = life.split(' ').next().and_then(|pid| pid.parse().ok());
    pid.is_some_and(|pid| life_of(pid) == life && !has_ended(pid))
}

/// The parent cgroup for the containers of a testbed's engines.
pub(super) fn group(dir: &Path) -> String {
    let name = dir.file_name().unwrap_or_default();
    format!("/{}", name.to_string_lossy())
}

/// The sockets of an engine's shims, which are outside the engine's directories.
pub(super) fn shim_sockets(namespace: &str) -> Vec<PathBuf> {
    const SOCKETS: &str = "/run/containerd/s/";
    let listed = namespace::open(namespace).and_then(|namespace| {
        let _inside = namespace.enter()?;
        Ok(fs::read_to_string("/proc/thread-self/net/unix")?)
    });
    let listed = listed.unwrap_or_default();
    let paths = listed.lines().filter_map(|line| line.split_whitespace().nth(7));
    paths.filter(|path| path.starts_with(SOCKETS)).map(PathBuf::from).collect()
}

/// Kills all processes of the testbed in `dir`. Returns how many there were.
pub(super) fn kill_all(dir: &Path, namespaces: &[String]) -> usize {
    let networks: BTreeSet<u64> = namespaces
        .iter()
        .filter_map(|name| Some(fs::metadata(namespace::path(name)).ok()?.ino()))
        .collect();
    let group = format!("{}/", group(dir));
    let words = format!("{}/", dir.display());
    let belongs = |process: &Path| {
        let network = fs::metadata(process.join("ns/net")).map(|file| file.ino());
        let groups = fs::read_to_string(process.join("cgroup")).unwrap_or_default();
        network.is_ok_and(|network| networks.contains(&network))
            || sweep::arguments(process).contains(&words)
            || groups.contains(&group)
    };
    let mut found = sweep::processes(|process| belongs(process) && !is_dead(process));
    found.retain(|pid| *pid != Pid::this());
    for pid in &found {
        let _ = kill(*pid, Signal::SIGKILL);
    }
    found.len()
}

/// Kills these processes and waits for all of them to exit.
pub(crate) fn kill_these(these: &[u32]) {
    for pid in these.iter().filter_map(|pid| i32::try_from(*pid).ok()) {
        let _ = kill(Pid::from_raw(pid), Signal::SIGKILL);
    }
    let start = Instant::now();
    while !these.iter().all(|pid| has_ended(*pid)) && start.elapsed() < STOP_TIME_MAX {
        std::thread::yield_now();
    }
}

/// Suspends all threads of a process and waits until none is running, or resumes them.
pub(crate) fn hang(pid: u32, hangs: bool) -> anyhow::Result<()> {
    let process = Pid::from_raw(i32::try_from(pid)?);
    if !hangs {
        return Ok(kill(process, Signal::SIGCONT)?);
    }
    kill(process, Signal::SIGSTOP)?;
    let start = Instant::now();
    let threads = PathBuf::from(format!("/proc/{pid}/task"));
    let runs = |thread: &Path| !stat(thread).starts_with(['T', 'Z', 'X']);
    while fs::read_dir(&threads)?.flatten().any(|thread| runs(&thread.path())) {
        ensure!(start.elapsed() < STOP_TIME_MAX, "process {pid} does not stand still");
        std::thread::yield_now();
    }
    Ok(())
}

/// The state of a process or thread, and the fields after it. If it no longer exists, the state is
/// dead.
fn stat(process: &Path) -> String {
    let stat = fs::read_to_string(process.join("stat")).unwrap_or_else(|_| ") X".into());
    // The name can contain anything, including spaces. It ends at the last parenthesis.
    stat.rsplit(')').next().unwrap_or_default().trim_start().to_owned()
}

/// The processes of the demo workload in a machine's network, including those that Warren no longer
/// knows.
pub(crate) fn serving_in(machine: &namespace::Namespace) -> anyhow::Result<Vec<u32>> {
    let network = machine.inode()?;
    let serves = |process: &Path| {
        let its = fs::metadata(process.join("ns/net")).map(|file| file.ino());
        let line = fs::read(process.join("cmdline")).unwrap_or_default();
        let name = line.split(|byte| *byte == 0).next().unwrap_or_default();
        its.is_ok_and(|its| its == network) && name.ends_with(b"/web") && !is_dead(process)
    };
    Ok(sweep::processes(serves).iter().map(|pid| pid.as_raw().cast_unsigned()).collect())
}

/// Whether a process has exited. It may still be a zombie.
pub(crate) fn has_ended(pid: u32) -> bool {
    is_dead(&PathBuf::from(format!("/proc/{pid}")))
}

fn is_dead(process: &Path) -> bool {
    stat(process).starts_with(['Z', 'X'])
}

/// Removes the cgroups of the testbed in `dir`, innermost first.
pub(super) fn remove_groups(dir: &Path) {
    let name = group(dir);
    let name = name.trim_start_matches('/');
    let trees = fs::read_dir(GROUPS).into_iter().flatten().flatten().map(|entry| entry.path());
    for tree in trees.chain([PathBuf::from(GROUPS)]) {
        remove_group(&tree.join(name));
    }
}

fn remove_group(group: &Path) {
    for entry in fs::read_dir(group).into_iter().flatten().flatten() {
        if entry.file_type().is_ok_and(|kind| kind.is_dir()) {
            remove_group(&entry.path());
        }
    }
    // A missing group needs no removal.
    let _ = fs::remove_dir(group);
}
