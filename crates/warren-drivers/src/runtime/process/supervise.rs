//! A task's supervisor: a separate process that keeps running when Warren stops.
//!
//! The supervisor starts the task and reports the result on stdout. It writes the task's output to
//! the log and watches its memory. When the task exits, the supervisor kills the rest of its
//! process group and records the exit status.

use crate::runtime::LOG_LINE_BYTES_MAX;
use crate::runtime::OutputStream;
use crate::runtime::process::files::{
    ExitRecord, RunRecord, TaskDir, TaskRecord, now_ms, private, write_json,
};
use crate::runtime::process::logs::Writer;
use crate::runtime::process::{command, proc, store, user};
use nix::fcntl::{Flock, FlockArg};
use nix::mount::{MsFlags, mount};
use nix::sched::{CloneFlags, unshare};
use nix::sys::stat::{Mode, umask};
use std::ffi::OsString;
use std::io::{self, Read, Write};
use std::os::unix::process::{CommandExt, ExitStatusExt};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitCode, ExitStatus, Stdio};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{Receiver, RecvTimeoutError, Sender, channel};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

/// The first argument of a process that supervises a task.
pub(super) const RUN: &str = "run";

/// The supervisor's reply once the task is running.
pub(super) const STARTED: &str = "started";
/// The supervisor's reply if the task already has a supervisor.
pub(super) const BUSY: &str = "busy";

/// How often the supervisor checks the task's memory.
const MEMORY_CHECK_INTERVAL: Duration = Duration::from_millis(250);

/// How long the supervisor waits for remaining output after the task has exited. A daemon that the
/// task left behind may keep the pipe open.
const OUTPUT_TIMEOUT: Duration = Duration::from_secs(1);

/// How many times a start is retried on `ETXTBSY`, and the pause in between. A process that's just
/// being forked may still have the binary open for writing.
const BUSY_TRIES: u32 = 20;
const BUSY_PAUSE: Duration = Duration::from_millis(25);

/// The main function of a supervisor. The binary calls it with the arguments that follow those of
/// [`supervisor`](super::ProcessOptions::supervisor). It returns when the task has exited.
pub fn supervise_main(args: impl IntoIterator<Item = OsString>) -> ExitCode {
    // Warren's own files are private, but tasks' files get the usual permissions.
    umask(Mode::from_bits_truncate(0o022));
    let mut args = args.into_iter();
    command::close_inherited();

    let result = match args.next().as_ref().and_then(|arg| arg.to_str()) {
        Some(RUN) => args.next().ok_or_else(|| io::Error::other("no directory")).and_then(run),
        Some(command::COMMAND) => command::exec_command(args),
        Some(proc::KILL) => {
            let user = args.next().and_then(|arg| arg.to_str()?.parse().ok());
            user.ok_or_else(|| io::Error::other("no user")).and_then(proc::kill_as)
        }
        Some(_) | None => Err(io::Error::other("only Warren itself runs this command")),
    };

    match result {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            let _ = writeln!(io::stderr(), "{error}");
            ExitCode::from(127)
        }
    }
}

fn run(dir: OsString) -> io::Result<()> {
    let dir = TaskDir { path: PathBuf::from(dir) };
    // In its own session, the supervisor has no terminal and gets no signals that are meant for
    // Warren's process group.
    rustix::process::setsid()?;
    let lock = private().append(true).open(dir.file("lock"))?;
    let Ok(_lock) = Flock::lock(lock, FlockArg::LockExclusiveNonblock) else {
        return reply(BUSY);
    };

    let Some(record) = dir.record()? else { return reply("there is no such task") };
    let number = dir.run()?.map_or(1, |run| run.number.saturating_add(1));
    let log = Writer::open(&dir, record.log_bytes_max)?;

    // An earlier task with the same user may have left processes, if its supervisor was killed.
    if let Some(uid) = own_user(&record)
        && proc::has_processes(uid)?
    {
        kill_user_processes(&record)?;
    }

    command::restrict()?;
    let mut child = match spawn(&record) {
        Ok(child) => child,
        Err(error) => return reply(&format!("{}: {error}", record.name)),
    };

    let run = RunRecord {
        number,
        boot: proc::boot()?,
        supervisor: proc::Process::of(std::process::id())?,
        task: proc::Process::of(child.id())?,
        since_ms: now_ms(),
    };
    if let Err(error) = write_json(&dir.file("run.json"), &run) {
        // Without this record, Warren could not find the task again, so the task must not run.
        run.task.kill_all()?;
        child.wait()?;
        return Err(error);
    }
    let _ = notify_listeners(&dir);
    let _ = reply(STARTED);

    let (status, oom) = wait_for_exit(&mut child, run.task, log, &record)?;
    write_json(&dir.file("exit.json"), &exit(number, status, oom))?;
    notify_listeners(&dir)
}

fn reply(message: &str) -> io::Result<()> {
    let mut out = io::stdout();
    writeln!(out, "{message}")?;
    out.flush()
}

/// Notifies event listeners that something has changed.
fn notify_listeners(dir: &TaskDir) -> io::Result<()> {
    let tasks = dir.path.parent();
    let Some(root) = tasks.and_then(|tasks| tasks.parent()) else { return Ok(()) };
    std::fs::write(root.join("changed"), now_ms().to_string())
}

/// Starts the task. It runs the stored copy of its binary, but under the original's path where
/// possible, because executables such as `java` find their libraries relative to `/proc/self/exe`.
fn spawn(record: &TaskRecord) -> io::Result<Child> {
    // The mount must stay on a thread of its own. The service chooses the path, and the supervisor
    // runs as root.
    std::thread::scope(|threads| {
        let spawned = threads.spawn(|| {
            let in_place = in_place(record);
            spawn_at(in_place.as_deref().unwrap_or(&record.program), record)
        });
        spawned.join().unwrap_or_else(|_| Err(io::Error::other("starting the task panicked")))
    })
}

/// Bind-mounts the copy over the original in a new mount namespace of this thread, and returns the
/// original's real path. Without the privilege to do that, the original will do as long as it's
/// unchanged.
fn in_place(record: &TaskRecord) -> Option<PathBuf> {
    let original = user::as_nobody(|| record.original.canonicalize()).ok();
    let original = original.filter(|path| record.original.is_absolute() && path.is_file())?;

    let mount =
        |from: &Path, to: &Path, flags| mount(Some(from), to, None::<&str>, flags, None::<&str>);
    let root = Path::new("/");
    let mounted = unshare(CloneFlags::CLONE_NEWNS)
        .and_then(|()| mount(root, root, MsFlags::MS_REC | MsFlags::MS_SLAVE))
        .and_then(|()| mount(&record.program, &original, MsFlags::MS_BIND));

    let is_same = || store::digest_of(&original).is_ok_and(|hex| record.program.ends_with(hex));
    (mounted.is_ok() || is_same()).then_some(original)
}

fn spawn_at(program: &Path, record: &TaskRecord) -> io::Result<Child> {
    let mut command = Command::new(program);
    command
        .arg0(&record.name)
        .args(&record.args)
        .env_clear()
        .envs(&record.env)
        .current_dir(&record.working_dir)
        .process_group(0)
        .stdin(Stdio::null())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped());
    if let Some(user) = record.user {
        command.uid(user.uid).gid(user.gid);
    }

    for _ in 0..BUSY_TRIES {
        match command.spawn() {
            Err(error) if error.kind() == io::ErrorKind::ExecutableFileBusy => {
                std::thread::park_timeout(BUSY_PAUSE);
            }
            spawned => return spawned,
        }
    }
    command.spawn()
}

/// Kills all processes of the task's user, if no other task has that user. This includes processes
/// that left the task's process group.
fn kill_user_processes(record: &TaskRecord) -> io::Result<()> {
    let Some(uid) = own_user(record) else { return Ok(()) };
    // The helper is this same binary with the same arguments, up to the one that selects its mode.
    let mut helper = Command::new("/proc/self/exe");
    helper.args(std::env::args_os().skip(1).take_while(|arg| arg != RUN));
    proc::kill_user(uid, helper)
}

/// The task's user, if no other task has it.
fn own_user(record: &TaskRecord) -> Option<u32> {
    record.user.filter(|user| user.is_own(record.address)).map(|user| user.uid)
}

/// Supervises the task until it exits. Returns its exit status, and whether it was killed for
/// exceeding its memory limit.
fn wait_for_exit(
    child: &mut Child,
    task: proc::Process,
    log: Writer,
    record: &TaskRecord,
) -> io::Result<(ExitStatus, bool)> {
    let log = Arc::new(Mutex::new(log));
    let (pump_guard, pumps_done) = channel();
    if let Some(out) = child.stdout.take() {
        pump(out, OutputStream::Stdout, Arc::clone(&log), pump_guard.clone());
    }
    if let Some(err) = child.stderr.take() {
        pump(err, OutputStream::Stderr, log, pump_guard.clone());
    }
    drop(pump_guard);

    let oom = Arc::new(AtomicBool::new(false));
    let (stop_watching, stop_signal) = channel();
    if let Some(limit) = record.memory_limit {
        let oom = Arc::clone(&oom);
        std::thread::spawn(move || watch_memory(task, limit, &stop_signal, &oom));
    }

    let status = child.wait()?;
    drop(stop_watching);
    proc::kill_group(task.pid)?;
    if let Err(error) = kill_user_processes(record) {
        // The task has exited regardless. The next task with this user tries again before it
        // starts.
        let _ = writeln!(io::stderr(), "{error}");
    }

    // This returns once both output threads have finished, or after the timeout.
    let _ = pumps_done.recv_timeout(OUTPUT_TIMEOUT);
    Ok((status, oom.load(Ordering::SeqCst)))
}

/// Copies output to the log on a new thread, which exits at EOF and then drops `done`.
fn pump(
    mut from: impl Read + Send + 'static,
    stream: OutputStream,
    log: Arc<Mutex<Writer>>,
    done: Sender<()>,
) {
    std::thread::spawn(move || {
        let _done = done;
        let mut lines = Lines::default();
        let mut chunk = vec![0; LOG_LINE_BYTES_MAX];

        loop {
            let read = match from.read(&mut chunk) {
                Ok(0) => break,
                Ok(read) => read,
                Err(error) if error.kind() == io::ErrorKind::Interrupted => continue,
                Err(_) => break,
            };

            let mut log = log.lock().unwrap_or_else(PoisonError::into_inner);
            // If the disk is full, log lines are lost, but the task continues.
            lines.add(&chunk[..read], |line| drop(log.write(stream, line)));
        }

        let mut log = log.lock().unwrap_or_else(PoisonError::into_inner);
        lines.end(|line| drop(log.write(stream, line)));
    });
}

/// Splits output into lines of limited length.
#[derive(Default)]
struct Lines {
    pending: Vec<u8>,
}

impl Lines {
    fn add(&mut self, mut bytes: &[u8], mut line: impl FnMut(&[u8])) {
        while !bytes.is_empty() {
            let room = LOG_LINE_BYTES_MAX - self.pending.len();
            let window = &bytes[..bytes.len().min(room + 1)];
            if let Some(end) = window.iter().position(|byte| *byte == b'\n') {
                self.pending.extend_from_slice(&bytes[..end]);
                bytes = &bytes[end + 1..];
            } else if bytes.len() > room {
                self.pending.extend_from_slice(&bytes[..room]);
                bytes = &bytes[room..];
            } else {
                self.pending.extend_from_slice(bytes);
                return;
            }

            let whole = self.pending.strip_suffix(b"\r").unwrap_or(&self.pending);
            line(whole);
            self.pending.clear();
        }
    }

    fn end(&mut self, mut line: impl FnMut(&[u8])) {
        if !self.pending.is_empty() {
            line(&self.pending);
        }
    }
}

/// Watches the task's memory until `stopped` is closed, and kills the task if it uses more than
/// `limit`.
fn watch_memory(task: proc::Process, limit: u64, stopped: &Receiver<()>, oom: &AtomicBool) {
    while stopped.recv_timeout(MEMORY_CHECK_INTERVAL) == Err(RecvTimeoutError::Timeout) {
        let pids = task.process_tree();
        // PSS is expensive to read, so only read it if RSS, which is never lower, is over the
        // limit.
        if proc::resident(&pids) > limit && proc::memory(&pids) > limit {
            oom.store(true, Ordering::SeqCst);
            let _ = task.kill_all();
        }
    }
}

fn exit(number: u32, status: ExitStatus, oom: bool) -> ExitRecord {
    let code = status.code().or_else(|| status.signal().map(|signal| 128 + signal)).unwrap_or(-1);
    ExitRecord { number, code, oom, at_ms: now_ms() }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn line_splitting_is_independent_of_chunking() {
        let long = "x".repeat(2 * LOG_LINE_BYTES_MAX + 5);
        let exact = "y".repeat(LOG_LINE_BYTES_MAX);
        let text = format!("one\r\n\ntwo\n{long}\n{exact}\nlast");
        let wanted = ["one", "", "two", &long[..LOG_LINE_BYTES_MAX], &long[..LOG_LINE_BYTES_MAX]];
        for size in [1, 2, 3, 7, 1000, text.len()] {
            let (mut lines, mut seen) = (Lines::default(), Vec::new());
            for piece in text.as_bytes().chunks(size) {
                lines.add(piece, |line| seen.push(String::from_utf8_lossy(line).into_owned()));
            }
            lines.end(|line| seen.push(String::from_utf8_lossy(line).into_owned()));
            assert_eq!(seen[..5], wanted, "in pieces of {size}");
            assert_eq!(seen[5..], ["xxxxx", &exact, "last"], "in pieces of {size}");
        }
    }
}
