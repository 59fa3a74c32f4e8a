//! A task's log, written by its supervisor and read by Warren.
//!
//! A record is `<nanoseconds since 1970> <o or e> <line>` and a newline. When `log` is full, it's
//! rotated to `log.1`, so a reader at EOF has to check whether `log` is now a different file.

use crate::runtime::process::files::{Root, TaskDir, private, read_task, unavailable};
use crate::runtime::{
    BoxStream, ContainerKey, LOG_LINE_BYTES_MAX, LogLine, LogOptions, OutputStream, RuntimeError,
};
use bytes::Bytes;
use futures::{StreamExt, TryStreamExt, stream};
use std::collections::VecDeque;
use std::fs::File;
use std::io::{self, Read, Write};
use std::os::unix::fs::MetadataExt;
use std::path::PathBuf;
use std::time::{Duration, SystemTime};

/// How often a reader with `follow` polls for new lines.
const FOLLOW_INTERVAL: Duration = Duration::from_millis(100);

/// The size of one read.
const CHUNK_BYTES: usize = 1 << 16;

/// Maximum record size: a line with its timestamp and stream.
const RECORD_BYTES_MAX: usize = LOG_LINE_BYTES_MAX + 32;

/// Appends lines to the log and keeps the files within their maximum size.
pub(super) struct Writer {
    dir: TaskDir,
    file: File,
    size: u64,
    file_bytes_max: u64,
}

impl Writer {
    pub(super) fn open(dir: &TaskDir, log_bytes_max: u64) -> io::Result<Self> {
        let file = append(dir)?;
        let size = file.metadata()?.len();
        Ok(Self { dir: dir.clone(), file, size, file_bytes_max: log_bytes_max / 2 })
    }

    /// Appends one line. `line` has no line break.
    pub(super) fn write(&mut self, from: OutputStream, line: &[u8]) -> io::Result<()> {
        let since = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default();
        let mark = match from {
            OutputStream::Stdout => 'o',
            OutputStream::Stderr => 'e',
        };
        let mut record = format!("{} {mark} ", since.as_nanos()).into_bytes();
        record.extend_from_slice(line);
        record.push(b'\n');

        let length = u64::try_from(record.len()).unwrap_or(u64::MAX);
        if self.size > 0 && self.size + length > self.file_bytes_max {
            std::fs::rename(self.dir.file("log"), self.dir.file("log.1"))?;
            self.file = append(&self.dir)?;
            self.size = 0;
        }

        // The whole record is written at once, so that a reader never waits long for the rest of a
        // line.
        self.file.write_all(&record)?;
        self.size += length;
        Ok(())
    }
}

fn append(dir: &TaskDir) -> io::Result<File> {
    private().append(true).open(dir.file("log"))
}

pub(super) async fn read(
    root: &Root,
    id: &ContainerKey,
    options: LogOptions,
) -> Result<BoxStream<LogLine>, RuntimeError> {
    let LogOptions { follow, tail, since } = options;
    let open = read_task(root, id, move |dir, _| {
        let mut reader = Reader::open(dir)?;
        // Without `tail`, nothing is read in advance.
        let tail_lines = match tail {
            Some(count) => reader.last(count)?,
            None => VecDeque::new(),
        };
        Ok((reader, tail_lines))
    });
    let (reader, tail_lines) = open.await?;

    let root = root.clone();
    let batches = stream::try_unfold(reader, move |reader| {
        let root = root.clone();
        async move { reader.next(follow).await.map_err(|error| unavailable(&root, &error)) }
    });
    let later_lines = batches.map_ok(|lines| stream::iter(lines.into_iter().map(Ok))).try_flatten();

    let lines = stream::iter(tail_lines.into_iter().map(Ok)).chain(later_lines);
    let recent_lines = lines
        .try_filter(move |line| futures::future::ready(since.is_none_or(|since| line.at >= since)));
    Ok(recent_lines.boxed())
}

/// A position in a log.
struct Reader {
    dir: TaskDir,
    /// The files to read next, oldest first.
    next: VecDeque<PathBuf>,
    file: Option<File>,
    partial: Vec<u8>,
}

impl Reader {
    fn open(dir: TaskDir) -> io::Result<Self> {
        let next = ["log.1", "log"].map(|name| dir.file(name)).into();
        let mut reader = Self { dir, next, file: None, partial: Vec::new() };
        reader.advance()?;
        Ok(reader)
    }

    /// Reads to the end of the log and returns the last `n` lines.
    fn last(&mut self, n: u32) -> io::Result<VecDeque<LogLine>> {
        let wanted = usize::try_from(n).unwrap_or(usize::MAX);
        let mut last = VecDeque::new();
        while let Some(lines) = self.read()? {
            for line in lines {
                last.push_back(line);
                if last.len() > wanted {
                    last.pop_front();
                }
            }
        }
        Ok(last)
    }

    /// Returns the next lines, and the reader after them. The log has ended only if a read finds
    /// nothing and the task had already exited before it.
    async fn next(mut self, follow: bool) -> io::Result<Option<(Vec<LogLine>, Self)>> {
        loop {
            let poll = move || -> io::Result<_> {
                let live = follow && self.dir.live()?.is_some();
                let lines = self.read()?;
                Ok((self, lines, live))
            };
            let polled = tokio::task::spawn_blocking(poll).await.map_err(io::Error::other)??;
            let (reader, lines, live) = polled;
            self = reader;
            match lines {
                Some(lines) => return Ok(Some((lines, self))),
                None if live => tokio::time::sleep(FOLLOW_INTERVAL).await,
                None => return Ok(None),
            }
        }
    }

    /// Reads once. Returns `None` at the end of all files.
    fn read(&mut self) -> io::Result<Option<Vec<LogLine>>> {
        let mut chunk = vec![0; CHUNK_BYTES];
        loop {
            // Checked before the read: lines that are appended just before a rotation would be lost
            // otherwise.
            if self.next.is_empty() && self.is_rotated()? {
                self.next.push_back(self.dir.file("log"));
            }
            if let Some(file) = &mut self.file {
                let read = file.read(&mut chunk)?;
                if read > 0 {
                    self.partial.extend_from_slice(&chunk[..read]);
                    return Ok(Some(self.whole_lines()));
                }
            }
            if !self.advance()? {
                return Ok(None);
            }
        }
    }

    /// Continues with the next file, if there is one.
    fn advance(&mut self) -> io::Result<bool> {
        while let Some(path) = self.next.pop_front() {
            match File::open(&path) {
                Ok(file) => {
                    self.file = Some(file);
                    return Ok(true);
                }
                Err(error) if error.kind() == io::ErrorKind::NotFound => {}
                Err(error) => return Err(error),
            }
        }
        Ok(false)
    }

    /// Whether `log` is a different file from the current one.
    fn is_rotated(&self) -> io::Result<bool> {
        let newest = match std::fs::metadata(self.dir.file("log")) {
            Ok(newest) => newest,
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(false),
            Err(error) => return Err(error),
        };
        let Some(file) = &self.file else { return Ok(true) };
        Ok(file.metadata()?.ino() != newest.ino())
    }

    fn whole_lines(&mut self) -> Vec<LogLine> {
        let Some(end) = self.partial.iter().rposition(|byte| *byte == b'\n') else {
            if self.partial.len() > RECORD_BYTES_MAX {
                self.partial.clear();
            }
            return Vec::new();
        };

        let rest = self.partial.split_off(end + 1);
        let whole = Bytes::from(std::mem::replace(&mut self.partial, rest));
        let records = whole[..end].split(|byte| *byte == b'\n');
        records.filter_map(|record| parse(&whole.slice_ref(record))).collect()
    }
}

/// Parses a record, or returns `None` if a machine crash corrupted it.
fn parse(record: &Bytes) -> Option<LogLine> {
    let mut parts = record.splitn(3, |byte| *byte == b' ');
    let nanos: u64 = std::str::from_utf8(parts.next()?).ok()?.parse().ok()?;
    let stream = match parts.next()? {
        b"o" => OutputStream::Stdout,
        b"e" => OutputStream::Stderr,
        _ => return None,
    };
    let at = SystemTime::UNIX_EPOCH + Duration::from_nanos(nanos);
    Some(LogLine { at, stream, bytes: record.slice_ref(parts.next()?) })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn lines(reader: &mut Reader) -> Vec<String> {
        let mut lines = Vec::new();
        while let Some(read) = reader.read().unwrap() {
            lines.extend(read.iter().map(|line| String::from_utf8_lossy(&line.bytes).into_owned()));
        }
        lines
    }

    #[test]
    fn log_size_is_bounded_and_readers_follow_rotation() {
        let path = tempfile::tempdir().unwrap();
        let dir = TaskDir { path: path.path().to_owned() };
        let mut reader = Reader::open(dir.clone()).unwrap();
        assert!(lines(&mut reader).is_empty());
        let mut writer = Writer::open(&dir, 2_000).unwrap();
        let mut seen = Vec::new();
        for i in 0..300 {
            writer.write(OutputStream::Stdout, format!("line {i}").as_bytes()).unwrap();
            seen.extend(lines(&mut reader));
        }
        assert_eq!(seen, (0..300).map(|i| format!("line {i}")).collect::<Vec<_>>());
        let size: u64 = ["log", "log.1"]
            .map(|name| std::fs::metadata(dir.file(name)).unwrap().len())
            .iter()
            .sum();
        assert!((1_000..=2_000).contains(&size), "{size}");
        let kept = lines(&mut Reader::open(dir).unwrap());
        assert_eq!(kept.last().unwrap(), "line 299");
        assert!(kept.len() > 30 && kept.len() < 100, "{}", kept.len());
    }

    #[test]
    fn arbitrary_bytes_round_trip_and_torn_records_are_skipped() {
        let path = tempfile::tempdir().unwrap();
        let dir = TaskDir { path: path.path().to_owned() };
        let mut writer = Writer::open(&dir, 1 << 20).unwrap();
        writer.write(OutputStream::Stderr, b"\xff\r \x00").unwrap();
        writer.write(OutputStream::Stdout, b"").unwrap();
        drop(writer);
        append(&dir).unwrap().write_all(b"17 x torn\nno\n1 o whole\n1 o half").unwrap();
        let mut reader = Reader::open(dir).unwrap();
        let read: Vec<LogLine> = reader.last(10).unwrap().into();
        let bytes: Vec<&[u8]> = read.iter().map(|line| &line.bytes[..]).collect();
        assert_eq!(bytes, [b"\xff\r \x00", &b""[..], b"whole"]);
        assert_eq!(read[0].stream, OutputStream::Stderr);
        assert_eq!(Reader::open(reader.dir).unwrap().last(1).unwrap()[0].bytes, "whole");
    }
}
