//! Execs a helper process into a command in a task, with the task's user, working directory and
//! environment.
//!
//! If Warren runs as root, so does the helper. It therefore gets the task's variables under
//! prefixed names; otherwise the loader would honor an `LD_PRELOAD` and run the task's code as
//! root.

use crate::runtime::process::user::UserIds;
use nix::sys::stat::{Mode, umask};
use std::collections::BTreeMap;
use std::ffi::{OsStr, OsString};
use std::fs::File;
use std::io;
use std::os::fd::RawFd;
use std::os::unix::ffi::{OsStrExt, OsStringExt};
use std::os::unix::fs::fchown;
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::{Command, Stdio};

/// The helper's first argument, which makes it exec a command in a task.
pub(super) const COMMAND: &str = "command";

/// The prefix of the task's variables in the helper's environment.
const VARIABLE: &str = "task:";

/// The arguments that turn a helper into `command`. Without a terminal, the command keeps the
/// helper's input and output.
pub(super) fn arguments(
    terminal: Option<&OsStr>,
    user: Option<UserIds>,
    dir: &Path,
    command: &[String],
) -> Vec<OsString> {
    let user = user.map_or_else(String::new, |ids| format!("{}:{}", ids.uid, ids.gid));
    let first = [COMMAND.into(), terminal.unwrap_or_default().into(), user.into()];
    let command = command.iter().map(OsString::from);
    first.into_iter().chain([dir.into()]).chain(command).collect()
}

/// A command's variables, prefixed for its helper.
pub(super) fn variables(env: BTreeMap<String, String>) -> impl Iterator<Item = (String, String)> {
    env.into_iter().map(|(name, value)| (format!("{VARIABLE}{name}"), value))
}

fn own_variables() -> impl Iterator<Item = (OsString, OsString)> {
    std::env::vars_os().filter_map(|(name, value)| {
        let name = name.as_bytes().strip_prefix(VARIABLE.as_bytes())?;
        Some((OsString::from_vec(name.to_vec()), value))
    })
}

/// Closes all file descriptors except stdin, stdout and stderr. Whatever started Warren may have
/// left others open, and tasks would inherit them. Call this before the process opens files of its
/// own.
pub(super) fn close_inherited() {
    let open = std::fs::read_dir("/proc/self/fd").into_iter().flatten().flatten();
    let fds = open.filter_map(|entry| entry.file_name().to_str()?.parse::<RawFd>().ok());
    let inherited: Vec<RawFd> = fds.filter(|fd| *fd > 2).collect();
    for fd in inherited {
        // One of these descriptors was for the directory listing, and is already closed.
        let _ = nix::unistd::close(fd);
    }
}

/// Sets `no_new_privs`, so that child processes can't gain privileges, for example through `sudo`.
/// Also resets the umask to the usual one: with Warren's own, a task's helpers might not be able to
/// read its files. And it gives up the node's priority.
pub(super) fn restrict() -> io::Result<()> {
    crate::priority::lower_to_task()?;
    umask(Mode::from_bits_truncate(0o022));
    Ok(nix::sys::prctl::set_no_new_privs()?)
}

/// Replaces this process with the command of [`arguments`]. Returns only if that fails.
pub(super) fn exec_command(mut args: impl Iterator<Item = OsString>) -> io::Result<()> {
    let mut next_arg =
        || args.next().ok_or_else(|| io::Error::other("only Warren itself runs this command"));
    let terminal_path = next_arg()?;
    let user = next_arg()?;
    let dir = next_arg()?;
    let program = next_arg()?;

    let mut command = Command::new(&program);
    // The process changes directory as the task's user.
    command.args(args).env_clear().envs(own_variables()).current_dir(dir);
    let ids = parse_user(&user)?;
    if let Some(UserIds { uid, gid }) = ids {
        command.uid(uid).gid(gid);
    }

    let terminal =
        if terminal_path.is_empty() { None } else { Some(acquire_terminal(&terminal_path)?) };
    if let Some(terminal) = &terminal {
        if let Some(UserIds { uid, gid }) = ids {
            fchown(terminal, Some(uid), Some(gid))?;
        }
        let stdio = || terminal.try_clone().map(Stdio::from);
        command.stdin(stdio()?).stdout(stdio()?).stderr(stdio()?);
    }

    restrict()?;
    let error = command.exec();
    let text = format!("{}: {error}", program.to_string_lossy());
    if let Some(terminal) = &terminal {
        // The caller reads the error from the terminal.
        rustix::io::write(terminal, format!("{text}\r\n").as_bytes())?;
    }
    Err(io::Error::new(error.kind(), text))
}

/// Parses the `uid:gid` argument, which is empty if the command keeps the helper's user.
fn parse_user(argument: &OsStr) -> io::Result<Option<UserIds>> {
    let Some((uid, gid)) = argument.to_str().and_then(|text| text.split_once(':')) else {
        return Ok(None);
    };
    let number = |text: &str| text.parse::<u32>().map_err(io::Error::other);
    Ok(Some(UserIds { uid: number(uid)?, gid: number(gid)? }))
}

/// Starts a new session with this controlling terminal.
fn acquire_terminal(terminal: &OsStr) -> io::Result<File> {
    rustix::process::setsid()?;
    // The first terminal that the leader of a new session opens becomes its controlling terminal.
    File::options().read(true).write(true).open(terminal)
}
