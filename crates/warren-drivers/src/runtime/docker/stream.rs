//! Reads container logs and engine events.

use crate::runtime::docker::client::{Client, READ_TIMEOUT, scope_filter};
use crate::runtime::docker::read;
use crate::runtime::{
    BoxStream, ContainerKey, LOG_LINE_BYTES_MAX, LogLine, LogOptions, OutputStream, RuntimeError,
    Scope,
};
use bollard::container::LogOutput;
use bollard::query_parameters::{EventsOptionsBuilder, LogsOptionsBuilder};
use bytes::Bytes;
use futures::{StreamExt, TryStreamExt, future, stream};
use std::time::SystemTime;

pub(super) async fn logs(
    client: &Client,
    id: &ContainerKey,
    options: &LogOptions,
) -> Result<BoxStream<LogLine>, RuntimeError> {
    let what = format!("container {id}");
    // A stream sends its request only when it is first read. So check now whether the container exists.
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
    fn an_empty_line_is_a_line() {
        let message = Bytes::from_static(b"2026-11-21T05:00:00Z \n");
        assert!(Partial::default().join(Some(LogOutput::StdOut { message }))[0].bytes.is_empty());
        assert_eq!(
            parse_record(LogOutput::StdOut { message: Bytes::from_static(b"no-time") }),
            None
        );
    }
}
