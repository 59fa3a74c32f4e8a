//! The files of the archive. Each has consecutive lines of one task, and its name says all that's
//! needed to select it.
//!
//! A line is stored as `<nanoseconds since 1970> <o or e> <text>`.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::SystemTime;
use warren_core::id::{RevisionNumber, Slot, TaskId};
use warren_drivers::runtime::{LogLine, OutputStream, unix_nanos};

/// The least that a file takes on disk.
const BLOCK_BYTES: u64 = 4096;

/// Why lines were archived. The archive gives up [`Reason::Removed`] first.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) enum Reason {
    /// Their container was removed.
    Removed,
    /// They lead up to the first crash of a loop.
    FirstFailure,
}

impl Reason {
    const fn extension(self) -> &'static str {
        match self {
            Self::Removed => "log",
            Self::FirstFailure => "crash",
        }
    }
}

/// What a file's name says.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Name {
    pub(crate) task: TaskId,
    pub(crate) slot: Slot,
    pub(crate) revision: RevisionNumber,
    /// The time of its first line, in nanoseconds since 1970.
    pub(crate) first: u64,
    /// The time of its last line.
    pub(crate) last: u64,
    pub(crate) lines: u64,
    pub(crate) reason: Reason,
}

impl Name {
    pub(super) fn render(&self) -> String {
        let Self { task, slot, revision, first, last, lines, reason } = self;
        format!("{task}-{}-{}-{first}-{last}-{lines}.{}", slot.0, revision.0, reason.extension())
    }

    fn parse(text: &str) -> Option<Self> {
        let (stem, extension) = text.split_once('.')?;
        let reasons = [Reason::Removed, Reason::FirstFailure];
        let reason = reasons.into_iter().find(|reason| reason.extension() == extension)?;

        let mut fields = stem.split('-');
        Some(Self {
            task: fields.next()?.parse().ok()?,
            slot: Slot(fields.next()?.parse().ok()?),
            revision: RevisionNumber(fields.next()?.parse().ok()?),
            first: fields.next()?.parse().ok()?,
            last: fields.next()?.parse().ok()?,
            lines: fields.next()?.parse().ok()?,
            reason,
        })
    }
}

/// A file of the archive.
#[derive(Clone, Debug)]
pub(crate) struct Segment {
    pub(crate) path: PathBuf,
    pub(crate) name: Name,
    /// Its size on disk.
    pub(super) bytes: u64,
    pub(super) archived: SystemTime,
}

/// The segments in a service's directory. It blocks. Files that vanish meanwhile are left out.
pub(super) fn list(directory: &Path) -> Vec<Segment> {
    let read = |entry: fs::DirEntry| {
        let name = Name::parse(entry.file_name().to_str()?)?;
        let metadata = entry.metadata().ok()?;
        let bytes = metadata.len().max(1).next_multiple_of(BLOCK_BYTES);
        Some(Segment { path: entry.path(), name, bytes, archived: metadata.modified().ok()? })
    };
    fs::read_dir(directory).into_iter().flatten().flatten().filter_map(read).collect()
}

/// Appends a line to the content of a segment.
pub(super) fn encode(line: &LogLine, content: &mut Vec<u8>) {
    let stream = if line.stream == OutputStream::Stderr { 'e' } else { 'o' };
    content.extend(format!("{} {stream} ", unix_nanos(line.at)).bytes());
    // Runtimes split at line breaks. If one got through, the task could forge a record.
    content.extend(line.bytes.iter().filter(|byte| **byte != b'\n'));
    content.push(b'\n');
}

/// A stored line.
pub(crate) struct Record {
    /// In nanoseconds since 1970.
    pub(crate) at: u64,
    pub(crate) is_stderr: bool,
    pub(crate) text: Vec<u8>,
}

/// Reads a line with its line break. `None` if it's damaged, for example by a power cut.
pub(super) fn decode(line: &[u8]) -> Option<Record> {
    let mut fields = line.strip_suffix(b"\n")?.splitn(3, |byte| *byte == b' ');
    let at = str::from_utf8(fields.next()?).ok()?.parse().ok()?;
    let is_stderr = fields.next()? == b"e";
    Some(Record { at, is_stderr, text: fields.next()?.to_vec() })
}
