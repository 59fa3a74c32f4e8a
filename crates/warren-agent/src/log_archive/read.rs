//! Reads archived lines in the order of their times.

use super::segment::{self, Name, Reason, Record, Segment};
use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::io;
use tokio::fs::File;
use tokio::io::{AsyncBufReadExt as _, BufReader};
use warren_core::id::TaskId;

/// Each read is a trip to the blocking pool.
const BUFFER_BYTES: usize = 32 * 1024;

/// Which lines of the selected segments are wanted. Times are in nanoseconds since 1970.
#[derive(Debug, Default)]
pub(crate) struct Window {
    pub(crate) since: u64,
    /// The number of lines from the end of each task's output.
    pub(crate) tail: Option<u32>,
    /// For tasks that still have a container: the time of the first line that it has. The rest
    /// would be duplicates.
    pub(crate) until: BTreeMap<TaskId, u64>,
}

/// A k-way merge of segments. Each is only opened when its first line is due.
pub(crate) struct Reader {
    since: u64,
    /// The last one is due first.
    unopened: Vec<Part>,
    open: Vec<Cursor>,
}

/// A part of a segment.
struct Part {
    segment: Segment,
    /// The number of lines to skip.
    skip: u64,
    until: u64,
}

/// An open segment, and its next line.
struct Cursor {
    part: Part,
    file: BufReader<File>,
    head: Record,
}

impl Reader {
    pub(crate) fn new(mut segments: Vec<Segment>, window: &Window) -> Self {
        // A first failure is archived again with the rest of its container's lines, unless they've
        // been rotated away.
        let mut log_starts: BTreeMap<TaskId, u64> = BTreeMap::new();
        for Segment { name, .. } in &segments {
            if name.reason == Reason::Removed {
                let start = log_starts.entry(name.task).or_insert(name.first);
                *start = name.first.min(*start);
            }
        }

        segments.sort_by_key(|segment| Reverse(segment.name.first));
        let tail = window.tail.map_or(u64::MAX, u64::from);
        let mut lines_left: BTreeMap<TaskId, u64> = BTreeMap::new();
        let mut unopened = Vec::new();
        for segment in segments {
            let name = segment.name;
            let mut until = window.until.get(&name.task).copied().unwrap_or(u64::MAX);
            if name.reason == Reason::FirstFailure {
                until = until.min(log_starts.get(&name.task).copied().unwrap_or(u64::MAX));
            }
            if name.first >= until || name.last < window.since {
                continue;
            }

            let left = lines_left.entry(name.task).or_insert(tail);
            let wanted = name.lines.min(*left);
            *left -= wanted;
            if wanted > 0 {
                unopened.push(Part { segment, skip: name.lines - wanted, until });
            }
        }
        Self { since: window.since, unopened, open: Vec::new() }
    }

    /// The next line, with the name of its segment.
    ///
    /// # Errors
    /// A segment can't be read. One that was deleted meanwhile is skipped.
    pub(crate) async fn next(&mut self) -> io::Result<Option<(Name, Record)>> {
        while let Some(part) = self
            .unopened
            .pop_if(|part| self.open.iter().all(|cursor| part.segment.name.first < cursor.head.at))
        {
            match File::open(&part.segment.path).await {
                Ok(file) => {
                    let file = BufReader::with_capacity(BUFFER_BYTES, file);
                    self.open.extend(Cursor::at_next_line(part, file, self.since).await?);
                }
                Err(error) if error.kind() == io::ErrorKind::NotFound => {}
                Err(error) => return Err(error),
            }
        }

        let earliest = (0..self.open.len()).min_by_key(|index| self.open[*index].head.at);
        let Some(index) = earliest else { return Ok(None) };
        let Cursor { part, file, head } = self.open.remove(index);
        let name = part.segment.name;

        // It keeps its place, so that lines with the same time stay in order.
        if let Some(cursor) = Cursor::at_next_line(part, file, self.since).await? {
            self.open.insert(index, cursor);
        }
        Ok(Some((name, head)))
    }
}

impl Cursor {
    /// `None` if the part has no more lines.
    async fn at_next_line(
        mut part: Part,
        mut file: BufReader<File>,
        since: u64,
    ) -> io::Result<Option<Self>> {
        let mut line = Vec::new();
        while file.read_until(b'\n', &mut line).await? > 0 {
            let record = segment::decode(&line);
            line.clear();

            if part.skip > 0 {
                part.skip -= 1;
            } else if let Some(head) = record
                && (since..part.until).contains(&head.at)
            {
                return Ok(Some(Self { part, file, head }));
            }
        }
        Ok(None)
    }
}
