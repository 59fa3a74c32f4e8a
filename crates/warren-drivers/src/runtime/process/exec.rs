//! Exec for running tasks. Commands run directly on the host, with the task's environment, user and
//! working directory.

use crate::runtime::process::files::{Root, TaskRecord, read_task};
use crate::runtime::process::lifecycle::refuse;
use crate::runtime::process::user::{self, UserIds};
use crate::runtime::process::{ProcessOptions, command, lifecycle, tty};
use crate::runtime::{
    BoxStream, ContainerKey, ExecControl, ExecSession, ExecSpec, OutputChunk, OutputStream,
    RuntimeError, TtySize,
};
use async_trait::async_trait;
use futures::future::ready;
use futures::{StreamExt, TryStreamExt, stream};
use std::ffi::OsStr;
use std::io;
use std::os::fd::OwnedFd;
use std::os::unix::process::ExitStatusExt;
use std::pin::Pin;
use std::process::Stdio;
use std::task::{Context, Poll};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::unix::pipe;
use tokio::process::{Child, Command};
use tokio::sync::Mutex;
use tokio_util::io::ReaderStream;

/// Maximum size of an output chunk.
const CHUNK_BYTES: usize = 8192;

/// The shell exit code for a missing command.
const NOT_FOUND: i32 = 127;

/// The terminal's EOF character (Ctrl-D).
const END_OF_INPUT: u8 = 4;

pub(super) async fn exec(
    root: &Root,
    options: &ProcessOptions,
    id: &ContainerKey,
    spec: ExecSpec,
) -> Result<ExecSession, RuntimeError> {
    let (record, live) = read_task(root, id, |dir, record| Ok((record, dir.live()?))).await?;
    if live.is_none() {
        let why = "it is not running".to_owned();
        return Err(RuntimeError::Conflict { what: format!("container {id}"), why });
    }
    if spec.command.is_empty() {
        return Err(refuse(id, "no command was given"));
    }
    spawn_command(options, id, &spec, &record)
}

fn spawn_command(
    options: &ProcessOptions,
    id: &ContainerKey,
    spec: &ExecSpec,
    record: &TaskRecord,
) -> Result<ExecSession, RuntimeError> {
    let requested = spec.user.as_deref().map(user::named_user).transpose();
    let user = requested.map_err(|why| refuse(id, &why))?.or(record.user);
    let spawned = match spec.tty {
        Some(size) => on_terminal(options, spec, record, user, size),
        None => piped(options, spec, record, user),
    };
    spawned.map_err(|error| refuse(id, &format!("cannot start a command in it: {error}")))
}

/// The helper process that execs the command.
fn helper(
    options: &ProcessOptions,
    spec: &ExecSpec,
    record: &TaskRecord,
    user: Option<UserIds>,
    terminal: Option<&OsStr>,
) -> io::Result<Command> {
    let mut environment = record.env.clone();
    environment.extend(spec.env.clone());
    let mut helper = lifecycle::command(options)?;
    helper.args(command::arguments(terminal, user, &record.working_dir, &spec.command));
    // Kill the command when the session is dropped, since nobody needs it anymore.
    helper.env_clear().envs(command::variables(environment)).current_dir("/").kill_on_drop(true);
    Ok(helper)
}

fn piped(
    options: &ProcessOptions,
    spec: &ExecSpec,
    record: &TaskRecord,
    user: Option<UserIds>,
) -> io::Result<ExecSession> {
    let mut helper = helper(options, spec, record, user, None)?;
    let stdin = if spec.stdin { Stdio::piped() } else { Stdio::null() };
    helper.process_group(0).stdin(stdin).stdout(Stdio::piped()).stderr(Stdio::piped());
    let mut child = helper.spawn()?;

    let stdin = child.stdin.take().map(|stdin| Box::pin(stdin) as Pin<Box<dyn AsyncWrite + Send>>);
    let out = child.stdout.take().map(|out| chunks(out, OutputStream::Stdout));
    let err = child.stderr.take().map(|err| chunks(err, OutputStream::Stderr));
    let output = stream::select_all(out.into_iter().chain(err)).boxed();
    let control = Control { child: Mutex::new(child), terminal: None };
    Ok(ExecSession { stdin, output, control: Box::new(control) })
}

fn on_terminal(
    options: &ProcessOptions,
    spec: &ExecSpec,
    record: &TaskRecord,
    user: Option<UserIds>,
    size: TtySize,
) -> io::Result<ExecSession> {
    let (master, path) = tty::open(size)?;
    let mut helper = helper(options, spec, record, user, Some(&path))?;
    // The helper gives the terminal to the command. Nobody reads the helper's own output.
    let child = helper.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null()).spawn()?;

    // Tokio can treat a terminal like the two ends of a pipe.
    let input = TerminalInput(pipe::Sender::from_owned_fd_unchecked(master.try_clone()?)?);
    let stdin = spec.stdin.then(|| Box::pin(input) as Pin<Box<dyn AsyncWrite + Send>>);
    let reading = pipe::Receiver::from_owned_fd_unchecked(master.try_clone()?)?;
    let output = chunks(reading, OutputStream::Stdout);
    let control = Control { child: Mutex::new(child), terminal: Some(master) };
    Ok(ExecSession { stdin, output, control: Box::new(control) })
}

fn chunks(from: impl AsyncRead + Send + 'static, stream: OutputStream) -> BoxStream<OutputChunk> {
    ReaderStream::with_capacity(from, CHUNK_BYTES)
        // Reading a pty fails with `EIO` instead of EOF once its slave side is closed.
        .take_while(|read| ready(!read.as_ref().is_err_and(is_hung_up)))
        .map_ok(move |bytes| OutputChunk { stream, bytes })
        .map_err(|error| RuntimeError::Unavailable {
            runtime: "the command's output".to_owned(),
            why: error.to_string(),
        })
        .boxed()
}

fn is_hung_up(error: &io::Error) -> bool {
    error.raw_os_error() == Some(rustix::io::Errno::IO.raw_os_error())
}

struct Control {
    child: Mutex<Child>,
    terminal: Option<OwnedFd>,
}

#[async_trait]
impl ExecControl for Control {
    async fn resize(&self, size: TtySize) -> Result<(), RuntimeError> {
        let refuse = |why: String| RuntimeError::Refused { what: "resizing".to_owned(), why };
        let terminal = self.terminal.as_ref();
        let terminal = terminal.ok_or_else(|| refuse("the command has no terminal".to_owned()))?;
        tty::resize(terminal, size).map_err(|error| refuse(error.to_string()))
    }

    async fn wait(&self) -> Result<i32, RuntimeError> {
        let status = self.child.lock().await.wait().await.map_err(|error| {
            RuntimeError::Unavailable { runtime: "the command".to_owned(), why: error.to_string() }
        })?;
        let code = status.code().or_else(|| status.signal().map(|signal| 128 + signal));
        Ok(code.unwrap_or(NOT_FOUND))
    }
}

/// The input side of a pty.
struct TerminalInput(pipe::Sender);

impl AsyncWrite for TerminalInput {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.0).poll_write(context, bytes)
    }

    fn poll_flush(self: Pin<&mut Self>, _context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    /// A terminal can't be half-closed, so send the EOF character instead.
    fn poll_shutdown(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.poll_write(context, &[END_OF_INPUT]).map_ok(drop)
    }
}
