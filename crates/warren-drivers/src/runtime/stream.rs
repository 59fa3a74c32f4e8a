//! Container streams: logs, exec and events.

use crate::runtime::RuntimeError;
use async_trait::async_trait;
use bytes::Bytes;
use futures::Stream;
use std::collections::BTreeMap;
use std::fmt;
use std::pin::Pin;
use std::time::SystemTime;
use tokio::io::AsyncWrite;

/// A stream from a runtime. It ends after the first error.
pub type BoxStream<T> = Pin<Box<dyn Stream<Item = Result<T, RuntimeError>> + Send>>;

/// The longest log line that stays in one piece. Longer lines are split, so that a task can't make
/// a node buffer without bound.
pub const LOG_LINE_BYTES_MAX: usize = 64 * 1024;

/// The stream that output came from.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum OutputStream {
    /// Standard output. All output of a terminal counts as this.
    Stdout,
    /// Standard error.
    Stderr,
}

/// The part of a log to read.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct LogOptions {
    /// Whether to wait for more output until the container exits.
    pub follow: bool,
    /// The number of lines to read from the end. If absent, all lines are read.
    pub tail: Option<u32>,
    /// The time of the oldest line to read.
    pub since: Option<SystemTime>,
}

/// One line of output.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct LogLine {
    /// When the line was written, by the machine's wall clock.
    pub at: SystemTime,
    /// The stream that it came from.
    pub stream: OutputStream,
    /// The line without its line break, at most [`LOG_LINE_BYTES_MAX`] long. It may not be valid
    /// UTF-8.
    pub bytes: Bytes,
}

/// The size of a terminal in characters.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct TtySize {
    /// The number of lines.
    pub rows: u16,
    /// The number of characters per line.
    pub columns: u16,
}

/// A command to run inside a container.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct ExecSpec {
    /// The executable and its arguments. Must not be empty.
    pub command: Vec<String>,
    /// Environment variables in addition to those of the container.
    pub env: BTreeMap<String, String>,
    /// The user to run as. Defaults to the container's.
    pub user: Option<String>,
    /// The size of its terminal. If absent, the command gets none.
    pub tty: Option<TtySize>,
    /// Whether the command gets input. Otherwise, its input is empty.
    pub stdin: bool,
}

/// A chunk of a command's output.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct OutputChunk {
    /// The stream that it came from.
    pub stream: OutputStream,
    /// The bytes, unchanged.
    pub bytes: Bytes,
}

/// A command that runs inside a container. Dropping the session closes the command's input and
/// terminal. It also kills the command if the runtime can do that; Docker cannot.
pub struct ExecSession {
    /// The command's input, if it was requested. Shutting it down ends the input.
    pub stdin: Option<Pin<Box<dyn AsyncWrite + Send>>>,
    /// The command's output. The stream ends when the command closes it.
    pub output: BoxStream<OutputChunk>,
    /// Resizes the terminal and waits for the exit code.
    pub control: Box<dyn ExecControl>,
}

impl fmt::Debug for ExecSession {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ExecSession").field("stdin", &self.stdin.is_some()).finish_non_exhaustive()
    }
}

/// The handle of a command that runs inside a container.
#[async_trait]
pub trait ExecControl: Send + Sync {
    /// Changes the size of the command's terminal.
    ///
    /// # Errors
    /// [`RuntimeError::Refused`] if the command has no terminal.
    async fn resize(&self, size: TtySize) -> Result<(), RuntimeError>;

    /// Waits for the command to exit and returns its exit code, which is 128 plus the signal number
    /// if a signal killed it. Read all output first, since a command may block until it's read.
    ///
    /// # Errors
    /// [`RuntimeError::Unavailable`] if the runtime disappears meanwhile.
    async fn wait(&self) -> Result<i32, RuntimeError>;

    /// Tries to kill the command. Only a runtime whose commands outlive their handles has to do
    /// anything.
    async fn kill(&self) {}
}
