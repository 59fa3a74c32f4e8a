//! Reads container logs and engine events.

use crate::runtime::docker::client::{Client, READ_TIMEOUT, scope_filter};
use crate::runtime::docker::read;
use crate::runtime::{
    BoxStream, ContainerKey, LOG_LINE_BYTES_MAX, LogLine, LogOptions, OutputStream, RuntimeError,
    Scope,
};
use bollard::container::LogOutput;
use bollard::query_parameters::{EventsOptionsBuilder, LogsOptionsBuilder};
use bytes::{Bytes, BytesMut};
use futures::{StreamExt, TryStreamExt, future, stream};
use std::time::SystemTime;

pub(super) async fn logs(
    client: &Client,
    id: &ContainerKey,
    options: &LogOptions,
) -> Result<BoxStream<LogLine>, RuntimeError> {
    let what = format!("container {id}");
    // A stream sends its request only when it is first read. So check now whether the container
    // exists.
    client.call(&what, READ_TIMEOUT, client.docker.inspect_container(&id.0, None)).await?;

    let mut query =
        LogsOptionsBuilder::new().stdout(true).stderr(true).timestamps(true).follow(options.follow);
    if let Some(tail) = options.tail {
        query = query.tail(&tail.to_string());
    }
    if let Some(since) = options.since {
        query = query.since(seconds(since));
    }
    let translate = client.translator(what);
    let records =
        client.docker.logs(&id.0, Some(query.build())).map_err(move |error| translate(&error));

    // A final `None` flushes the unfinished lines.
    let records = records.map_ok(Some).chain(stream::iter([Ok(None)]));
    let mut terminal = TerminalRecords::default();
    let records =
        records.map_ok(move |chunk| stream::iter(terminal.split(chunk)).map(Ok)).try_flatten();
    let mut partial = Partial::default();
    let lines =
        records.map_ok(move |record| stream::iter(partial.join(record)).map(Ok)).try_flatten();

    // The engine filters only by whole seconds.
    let since = options.since;
    let lines =
        lines.try_filter(move |line| future::ready(since.is_none_or(|since| line.at >= since)));
    Ok(lines.boxed())
}

fn seconds(time: SystemTime) -> i32 {
    let since = time.duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default();
    i32::try_from(since.as_secs()).unwrap_or(i32::MAX)
}

/// The engine's limit for the text of one record.
const RECORD_BYTES: usize = 16 * 1024;

/// Finds the records in the log of a container with a terminal. That has no frames, so its chunks
/// end anywhere.
#[derive(Default)]
struct TerminalRecords {
    unread: BytesMut,
}

impl TerminalRecords {
    /// Adds a chunk, and returns the records that are complete. `None` ends the log. It's passed
    /// on, as is a frame.
    fn split(&mut self, chunk: Option<LogOutput>) -> Vec<Option<LogOutput>> {
        let record = |bytes: BytesMut| Some(LogOutput::Console { message: bytes.freeze() });
        match chunk {
            Some(LogOutput::Console { message }) => self.unread.extend_from_slice(&message),
            None if !self.unread.is_empty() => return vec![record(self.unread.split()), None],
            other => return vec![other],
        }

        let mut records = Vec::new();
        while let Some(length) = record_length(&self.unread) {
            records.push(record(self.unread.split_to(length)));
        }
        records
    }
}

/// The length of the first record in `log`, if that's complete.
fn record_length(log: &[u8]) -> Option<usize> {
    let line_end = log.iter().position(|byte| *byte == b'\n').map(|newline| newline + 1);
    let line = &log[..line_end.unwrap_or(log.len())];
    if line.len() <= RECORD_BYTES {
        return line_end;
    }

    // The records of a long line all start with the same timestamp.
    let timestamp = line.split_inclusive(|byte| *byte == b' ').next()?;
    let next = line[RECORD_BYTES..].windows(timestamp.len()).position(|bytes| bytes == timestamp);

    // An engine that doesn't repeat it mustn't fill this process's memory.
    let is_overlong = line.len() > 4 * RECORD_BYTES;
    next.map(|at| RECORD_BYTES + at).or(line_end).or_else(|| is_overlong.then_some(line.len()))
}

/// The unfinished line of each stream. The engine stores a long line as records of 16 KiB.
#[derive(Default)]
struct Partial {
    stdout: Option<LogLine>,
    stderr: Option<LogLine>,
}

impl Partial {
    /// Adds a record and returns the lines that are complete. `None` ends the log.
    fn join(&mut self, record: Option<LogOutput>) -> Vec<LogLine> {
        let Some(record) = record else {
            return [self.stdout.take(), self.stderr.take()].into_iter().flatten().collect();
        };

        let Some(mut fragment) = parse_record(record) else { return Vec::new() };
        let ends_line = fragment.bytes.ends_with(b"\n");
        if ends_line {
            fragment.bytes = trim_newline(fragment.bytes);
        }

        let pending = match fragment.stream {
            OutputStream::Stdout => &mut self.stdout,
            OutputStream::Stderr => &mut self.stderr,
        };
        let mut lines = Vec::new();
        match pending.take() {
            Some(line) if line.bytes.len() + fragment.bytes.len() > LOG_LINE_BYTES_MAX => {
                lines.push(line)
            }
            Some(line) => {
                fragment = LogLine { bytes: [line.bytes, fragment.bytes].concat().into(), ..line }
            }
            None => {}
        }

        if ends_line {
            lines.push(fragment)
        } else {
            *pending = Some(fragment)
        }
        lines
    }
}

/// Parses an engine log record: a timestamp, a space, and a line or part of a long one.
fn parse_record(record: LogOutput) -> Option<LogLine> {
    let (stream, message) = match record {
        LogOutput::StdErr { message } => (OutputStream::Stderr, message),
        LogOutput::StdOut { message } | LogOutput::Console { message } => {
            (OutputStream::Stdout, message)
        }
        LogOutput::StdIn { .. } => return None,
    };
    let space = message.iter().position(|byte| *byte == b' ')?;
    let at = read::time(std::str::from_utf8(&message[..space]).ok());
    Some(LogLine { at, stream, bytes: message.slice(space + 1..) })
}

fn trim_newline(line: Bytes) -> Bytes {
    let mut end = line.len();
    for byte in *b"\n\r" {
        if line[..end].last() == Some(&byte) {
            end -= 1;
        }
    }
    line.slice(..end)
}

pub(super) fn events(client: &Client, scope: &Scope) -> BoxStream<()> {
    let mut filters = scope_filter(scope);
    let wanted = |values: &[&str]| values.iter().map(|value| (*value).to_owned()).collect();
    filters.insert("type".to_owned(), wanted(&["container"]));
    filters.insert("event".to_owned(), wanted(&["start", "die", "oom"]));
    let query = EventsOptionsBuilder::new().filters(&filters).build();
    let translate = client.translator("events".to_owned());
    let events = client.docker.events(Some(query));
    events.map_ok(drop).map_err(move |error| translate(&error)).boxed()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_record_is_a_time_and_a_line() {
        let message = Bytes::from_static(b"2026-11-21T05:00:00.5Z hello there\r\n");
        let line = Partial::default().join(Some(LogOutput::StdErr { message })).remove(0);
        assert_eq!(line.bytes, &b"hello there"[..]);
        assert_eq!(line.stream, OutputStream::Stderr);
        let since = line.at.duration_since(SystemTime::UNIX_EPOCH).unwrap();
        assert_eq!(since.subsec_millis(), 500);
    }

    #[test]
    fn log_of_a_terminal_may_be_cut_anywhere() {
        const TIME: &str = "2026-11-21T05:00:00.5Z";
        let long = "x".repeat(RECORD_BYTES);
        let log = format!("{TIME} one two\r\n{TIME} {long}{TIME} end\r\n{TIME} unfinished");

        for size in [7, 4096, log.len()] {
            let mut terminal = TerminalRecords::default();
            let mut partial = Partial::default();
            let chunks = log.as_bytes().chunks(size).map(Bytes::copy_from_slice);
            let chunks = chunks.map(|message| Some(LogOutput::Console { message })).chain([None]);

            let records = chunks.flat_map(|chunk| terminal.split(chunk));
            let lines = records.flat_map(|record| partial.join(record)).map(|line| line.bytes);
            let expected = ["one two".to_owned(), format!("{long}end"), "unfinished".to_owned()];
            assert_eq!(lines.collect::<Vec<_>>(), expected, "{size}");
        }
    }

    #[test]
    fn an_empty_line_is_a_line() {
        let message = Bytes::from_static(b"2026-11-21T05:00:00Z \n");
        assert!(Partial::default().join(Some(LogOutput::StdOut { message }))[0].bytes.is_empty());
        assert_eq!(
            parse_record(LogOutput::StdOut { message: Bytes::from_static(b"no-time") }),
            None
        );
    }
}
