//! Finds, measures and kills processes through `/proc`.

use crate::runtime::process::user::UserIds;
use nix::sys::signal::kill;
use nix::unistd::{Gid, Uid, setgroups, setresgid, setresuid};
use rustix::io::Errno;
use rustix::process::{Pid, PidfdFlags, Signal, pidfd_open, pidfd_send_signal};
use serde::{Deserialize, Serialize};
use std::io;
use std::os::fd::OwnedFd;
use std::process::{Command, Stdio};
use std::time::Duration;

/// The helper's first argument, which makes it kill all processes of a task's user.
pub(super) const KILL: &str = "kill";

/// Maximum number of processes counted per task. Any more are ignored.
const DESCENDANTS_MAX: usize = 10_000;

/// How many times Warren tries to kill processes or polls for their exit, and the pause in between.
/// A task's processes may kill the helper first, and a process inside the kernel takes longer to
/// exit.
const KILL_ROUNDS: u32 = 1_000;
const KILL_PAUSE: Duration = Duration::from_millis(5);

/// A process, identified by its PID and start time. The pair is unique within one boot of the
/// machine: the kernel reuses a PID only after all others, which takes far longer than one clock
/// tick.
#[derive(Serialize, Deserialize, Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct Process {
    pub(super) pid: u32,
    /// When it started, in clock ticks since boot.
    pub(super) start: u64,
}

/// The content of `/proc/PID/stat`.
#[derive(Clone, Copy, Debug)]
pub(super) struct Stat {
    pub(super) start: u64,
    pub(super) cpu: Duration,
    pub(super) resident: u64,
    is_dead: bool,
}

/// The machine's current boot ID.
pub(super) fn boot() -> io::Result<String> {
    std::fs::read_to_string("/proc/sys/kernel/random/boot_id").map(|id| id.trim().to_owned())
}

impl Process {
    /// The process that currently has this PID.
    pub(super) fn of(pid: u32) -> io::Result<Self> {
        Ok(Self { pid, start: stat(pid)?.start })
    }

    /// Whether the process is running. A zombie is not.
    pub(super) fn is_alive(self) -> bool {
        stat(self.pid).is_ok_and(|stat| stat.start == self.start && !stat.is_dead)
    }

    /// Opens a pidfd, which refers to this process even if its PID is reused. Returns `None` if the
    /// process is gone.
    pub(super) fn handle(self) -> io::Result<Option<OwnedFd>> {
        let pid = i32::try_from(self.pid).ok().and_then(Pid::from_raw);
        let Some(pid) = pid else { return Ok(None) };
        match pidfd_open(pid, PidfdFlags::NONBLOCK) {
            // Only this check proves that the handle refers to this process, and not to a later one
            // with its PID.
            Ok(handle) => Ok(self.is_alive().then_some(handle)),
            Err(Errno::SRCH) => Ok(None),
            Err(error) => Err(error.into()),
        }
    }

    /// Sends a signal to the process. Does nothing if the process is gone.
    pub(super) fn signal(self, signal: Signal) -> io::Result<()> {
        let Some(handle) = self.handle()? else { return Ok(()) };
        match pidfd_send_signal(handle, signal) {
            Ok(()) | Err(Errno::SRCH) => Ok(()),
            Err(error) => Err(error.into()),
        }
    }

    /// Kills the process and waits for it to exit.
    pub(super) fn end(self) -> io::Result<()> {
        self.signal(Signal::KILL)?;
        for _ in 0..KILL_ROUNDS {
            if !self.is_alive() {
                return Ok(());
            }
            std::thread::park_timeout(KILL_PAUSE);
        }
        Err(io::Error::other(format!("process {} does not exit", self.pid)))
    }

    /// Kills the process, all its descendants, and all members of the process group that it leads.
    pub(super) fn kill_all(self) -> io::Result<()> {
        for pid in self.process_tree() {
            if let Ok(process) = Self::of(pid) {
                process.signal(Signal::KILL)?;
            }
        }

        // A process group keeps its ID as long as it has members. So if a later process has this
        // PID, the group is gone.
        match stat(self.pid) {
            Ok(stat) if stat.start != self.start => Ok(()),
            Ok(_) | Err(_) => kill_group(self.pid),
        }
    }

    /// The PIDs of the process and all its descendants. Empty if the process is gone.
    pub(super) fn process_tree(self) -> Vec<u32> {
        let mut pids = if self.is_alive() { vec![self.pid] } else { Vec::new() };
        let mut next = 0;
        while next < pids.len() && pids.len() < DESCENDANTS_MAX {
            pids.extend(children(pids[next]));
            next += 1;
        }
        pids
    }
}

/// Kills every process of a group.
pub(super) fn kill_group(leader: u32) -> io::Result<()> {
    let Some(group) = i32::try_from(leader).ok().and_then(Pid::from_raw) else { return Ok(()) };
    match rustix::process::kill_process_group(group, Signal::KILL) {
        Ok(()) | Err(Errno::SRCH) => Ok(()),
        Err(error) => Err(error.into()),
    }
}

/// Kills every process of a task's user. `helper` is the command that calls [`kill_as`].
pub(super) fn kill_user(uid: u32, mut helper: Command) -> io::Result<()> {
    helper.args([KILL, &uid.to_string()]);
    helper.env_clear().stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null());
    for _ in 0..KILL_ROUNDS {
        helper.status()?;
        if !has_processes(uid)? {
            return Ok(());
        }
        std::thread::park_timeout(KILL_PAUSE);
    }
    Err(io::Error::other(format!("processes of user {uid} do not exit")))
}

/// Switches to a task's user and kills every other process of that user. `kill(-1)` signals them
/// all at once; if they were killed one by one, a process that keeps respawning could escape.
pub(super) fn kill_as(uid: u32) -> io::Result<()> {
    if !UserIds::is_of_task(uid) {
        return Err(io::Error::other(format!("{uid} is not the user of a task")));
    }

    let user = Uid::from_raw(uid);
    let group = Gid::from_raw(uid);
    setgroups(&[])?;
    setresgid(group, group, group)?;
    setresuid(user, user, user)?;

    match kill(nix::unistd::Pid::from_raw(-1), nix::sys::signal::Signal::SIGKILL) {
        // There may be no such process.
        Ok(()) | Err(nix::errno::Errno::ESRCH | nix::errno::Errno::EPERM) => Ok(()),
        Err(error) => Err(error.into()),
    }
}

/// Whether this user has any running processes.
pub(super) fn has_processes(uid: u32) -> io::Result<bool> {
    let uid = uid.to_string();
    for entry in std::fs::read_dir("/proc")? {
        let name = entry?.file_name();
        let Some(pid) = name.to_str().and_then(|name| name.parse().ok()) else { continue };
        // The process may have exited in the meantime.
        let Ok(process) = Process::of(pid) else { continue };
        let status = std::fs::read_to_string(format!("/proc/{pid}/status")).unwrap_or_default();
        let ids = status.lines().find_map(|line| line.strip_prefix("Uid:")).unwrap_or_default();
        if ids.split_whitespace().any(|id| id == uid) && process.is_alive() {
            return Ok(true);
        }
    }
    Ok(false)
}

fn children(pid: u32) -> Vec<u32> {
    let Ok(threads) = std::fs::read_dir(format!("/proc/{pid}/task")) else { return Vec::new() };
    let files = threads.flatten().map(|thread| thread.path().join("children"));
    let texts = files.filter_map(|file| std::fs::read_to_string(file).ok());
    texts.flat_map(|text| numbers(&text)).collect()
}

fn numbers(text: &str) -> Vec<u32> {
    text.split_whitespace().filter_map(|pid| pid.parse().ok()).collect()
}

pub(super) fn stat(pid: u32) -> io::Result<Stat> {
    let text = std::fs::read_to_string(format!("/proc/{pid}/stat"))?;
    parse_stat(&text).ok_or_else(|| io::Error::other(format!("/proc/{pid}/stat cannot be read")))
}

/// Parses `/proc/PID/stat`. The command name is in parentheses and may contain anything, so the
/// fields are counted from the last parenthesis.
fn parse_stat(text: &str) -> Option<Stat> {
    let (_, rest) = text.rsplit_once(')')?;
    let fields: Vec<&str> = rest.split_whitespace().collect();
    // The fields are numbered as in proc(5), where the state is field 3.
    let number = |field: usize| fields.get(field - 3)?.parse::<u64>().ok();
    let ticks = number(14)?.saturating_add(number(15)?);
    let page = u64::try_from(rustix::param::page_size()).unwrap_or(4096);
    Some(Stat {
        start: number(22)?,
        cpu: Duration::from_millis(ticks * 1000 / rustix::param::clock_ticks_per_second().max(1)),
        resident: number(24)?.saturating_mul(page),
        is_dead: matches!(fields.first(), Some(&("Z" | "X" | "x"))),
    })
}

/// The total proportional set size (PSS) of these processes, which splits shared pages evenly among
/// their users.
pub(super) fn memory(pids: &[u32]) -> u64 {
    pids.iter().filter_map(|pid| proportional(*pid)).sum()
}

fn proportional(pid: u32) -> Option<u64> {
    let text = std::fs::read_to_string(format!("/proc/{pid}/smaps_rollup")).ok()?;
    let line = text.lines().find_map(|line| line.strip_prefix("Pss:"))?;
    let kib: u64 = line.trim().strip_suffix("kB")?.trim().parse().ok()?;
    Some(kib * 1024)
}

/// The total RSS of these processes. It's cheap to read, and never lower than [`memory`].
pub(super) fn resident(pids: &[u32]) -> u64 {
    pids.iter().filter_map(|pid| stat(*pid).ok()).map(|stat| stat.resident).sum()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_with_spaces_and_parentheses_does_not_shift_the_fields() {
        let text = "7 (a) Z (b c) S 1 7 7 0 -1 0 1 2 3 4 100 50 0 0 20 0 3 0 4242 9 25 0";
        let stat = parse_stat(text).unwrap();
        assert_eq!((stat.start, stat.is_dead), (4242, false));
        assert!(stat.cpu > Duration::ZERO && stat.resident >= 25 * 4096);
        assert!(parse_stat("7 (a) Z 1").is_none());
    }

    #[test]
    fn process_identity_includes_the_start_time() {
        let this = Process::of(std::process::id()).unwrap();
        assert!(this.is_alive() && this.handle().unwrap().is_some());
        let earlier = Process { start: this.start.wrapping_sub(1), ..this };
        assert!(!earlier.is_alive() && earlier.handle().unwrap().is_none());
        assert!(earlier.process_tree().is_empty());
        assert!(this.process_tree().contains(&this.pid));
        assert!(memory(&[this.pid]) > 0 && resident(&[this.pid]) > 0);
    }

    #[test]
    fn the_group_of_a_later_process_with_the_same_pid_is_left_alone() {
        use std::os::unix::process::{CommandExt, ExitStatusExt};
        let mut innocent = Command::new("sleep").arg("1000").process_group(0).spawn().unwrap();
        let now = Process::of(innocent.id()).unwrap();
        let earlier = Process { start: now.start - 1, ..now };
        earlier.kill_all().unwrap();
        // If it had already been killed, it wouldn't die from this signal.
        now.signal(Signal::TERM).unwrap();
        assert_eq!(innocent.wait().unwrap().signal(), Some(Signal::TERM.as_raw()));
    }
}
