//! Reads what `restic --json` prints. See "Scripting" in its manual.

use crate::runtime::{OutputChunk, OutputStream};
use serde::de::DeserializeOwned;
use serde_json::Value;
use std::time::Duration;
use warren_core::units::Span;

/// The limit for a line, and for a command's result.
const BYTES_MAX: usize = 256 << 10;

/// What a command has printed so far.
#[derive(Default)]
pub(super) struct Output {
    pub(super) exit: Exit,
    /// How much a backup has read, or a restore has written.
    pub(super) bytes_done: u64,
    pub(super) files_done: u64,
    /// Its standard output, without the progress.
    result: String,
    /// The first error, which tends to be the cause of the others.
    first_error: Option<String>,
    /// The last line of standard error that wasn't JSON, such as the reason for a retry.
    last_warning: Option<String>,
    stdout_line: Vec<u8>,
    stderr_line: Vec<u8>,
}

/// How a command has ended.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(super) enum Exit {
    Success,
    Failure,
    /// A backup couldn't read some files.
    Incomplete,
    NoRepository,
    Locked,
    WrongPassword,
    Timeout(Duration),
    /// A signal has ended it, or its container.
    #[default]
    Killed,
}

impl Output {
    pub(super) fn push(&mut self, chunk: &OutputChunk) {
        let is_stdout = chunk.stream == OutputStream::Stdout;
        for part in chunk.bytes.split_inclusive(|byte| *byte == b'\n') {
            let pending = if is_stdout { &mut self.stdout_line } else { &mut self.stderr_line };
            pending.extend(part);
            pending.truncate(BYTES_MAX);
            if !part.ends_with(b"\n") {
                continue;
            }

            let line = String::from_utf8_lossy(&std::mem::take(pending)).into_owned();
            if is_stdout {
                self.read_stdout(line.trim());
            } else {
                self.read_stderr(line.trim());
            }
        }
    }

    pub(super) fn json<T: DeserializeOwned>(&self) -> serde_json::Result<T> {
        serde_json::from_str(&self.result)
    }

    /// Whether the result is complete, and doesn't contain `text`.
    pub(super) fn lacks(&self, text: &str) -> bool {
        self.result.len() < BYTES_MAX && !self.result.contains(text)
    }

    /// Why the command has failed, for a user.
    pub(super) fn problem(&self) -> String {
        let detail = self.first_error.as_ref().or(self.last_warning.as_ref());
        let detail = detail.map_or("restic didn't say why", String::as_str);

        match self.exit {
            Exit::Success | Exit::Failure => detail.to_owned(),
            Exit::Incomplete => format!("some files can't be read: {detail}"),
            Exit::NoRepository => "these backups aren't there: check the path".to_owned(),
            Exit::Locked => {
                "another run of restic has locked it. If that was killed, the lock expires in 30m"
                    .to_owned()
            }
            Exit::WrongPassword => {
                "its backups have another key: `warren cluster restore` needs that in --key-file, and new backups \
                 need another path"
                    .to_owned()
            }
            Exit::Timeout(limit) => format!("gave up after {}: {detail}", Span(limit)),
            Exit::Killed => {
                "restic was killed: is the node out of memory, or did Docker stop?".to_owned()
            }
        }
    }

    fn read_stdout(&mut self, line: &str) {
        // A file's name can't forge this, because JSON escapes line breaks.
        if let Some(code) = line.strip_prefix("exit ") {
            self.exit = match code.parse::<u8>() {
                Ok(0) => Exit::Success,
                Ok(3) => Exit::Incomplete,
                Ok(10) => Exit::NoRepository,
                Ok(11) => Exit::Locked,
                Ok(12) => Exit::WrongPassword,
                Ok(128..) => Exit::Killed,
                _ => Exit::Failure,
            };
            return;
        }

        let message: Value = serde_json::from_str(line).unwrap_or_default();
        if message["message_type"] == "status" {
            let bytes =
                message["bytes_done"].as_u64().or_else(|| message["bytes_restored"].as_u64());
            self.bytes_done = bytes.unwrap_or(self.bytes_done);
            self.files_done = message["files_done"].as_u64().unwrap_or_default();
        } else if message["message_type"] == "summary" {
            line.clone_into(&mut self.result);
        } else if self.result.len() < BYTES_MAX {
            self.result += line;
        }
    }

    fn read_stderr(&mut self, line: &str) {
        let message: Value = serde_json::from_str(line).unwrap_or_default();
        if let Some(text) =
            message["message"].as_str().or_else(|| message["error"]["message"].as_str())
        {
            let first_line = text.trim().trim_start_matches("Fatal: ").lines().next();
            self.first_error = self.first_error.take().or_else(|| first_line.map(shorten));
        } else if !line.is_empty() {
            // As in "Stat(<config/>) returned error, retrying after 2s: CAUSE".
            let retry =
                line.split_once("retrying after").and_then(|(_, rest)| rest.split_once(": "));
            self.last_warning = Some(retry.map_or(line, |(_, cause)| cause).to_owned());
        }
    }
}

/// Drops the repeated addresses before the cause of an error, and the list of blobs after that of a
/// check.
fn shorten(error: &str) -> String {
    let located = error.rsplit_once("repository at ").and_then(|(_, rest)| rest.split_once(": "));
    let cause = located.map_or(error, |(_, cause)| cause);
    cause.split(": [blob").next().unwrap_or(cause).to_owned()
}
