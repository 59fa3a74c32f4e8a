//! The history's file. Every call blocks. A damaged file is deleted, because nothing depends on
//! what it had.

pub(super) use redb::Durability;

use super::buffer::{Batch, TASKS};
use redb::{
    Database, ReadableDatabase as _, ReadableTable as _, Table, TableDefinition, TableError,
};
use std::collections::BTreeMap;
use std::fs::{self, OpenOptions};
use std::io::ErrorKind;
use std::os::unix::fs::OpenOptionsExt as _;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::{Path, PathBuf};
use warren_core::history::{Cell, MACHINE, Period};
use warren_core::time::{WallTime, millis};
use warren_drivers::private;
use warren_wire::convert::history::{parse_cell, render_cell};
use warren_wire::request::Message as _;
use warren_wire::{internal, v1};

/// The length of the step and its start, both in milliseconds, and the subject. In this order, a
/// minute's writes touch only a few pages.
type CellKey = (u64, u64, &'static str);
/// The subject, and a sequence number that's shared by all subjects.
type RequestKey = (&'static str, u64);

const CELLS: TableDefinition<'static, CellKey, &[u8]> = TableDefinition::new("cells");
const REQUESTS: TableDefinition<'static, RequestKey, &[u8]> = TableDefinition::new("requests");

/// The mode of the files. They have the addresses of visitors.
const MODE: u32 = 0o600;
/// The longest file that can be a time in milliseconds.
const MARKER_BYTES_MAX: u64 = 20;
/// The size of redb's page cache. The kernel caches the file anyway.
const CACHE_BYTES: usize = 512 << 10;
/// How many logged requests a node keeps. Each takes about 150 bytes, and 550 at most.
const REQUESTS_MAX: usize = 50_000;
/// How many stored requests one page looks at, which bounds a reader's memory.
const PAGE_LEN: usize = 500;

/// Why the file can't be used.
#[derive(Debug, thiserror::Error)]
pub(super) enum StoreError {
    /// It may work later, as on a full disk.
    #[error("{0}")]
    Unavailable(String),
    #[error("its file was damaged: {0}")]
    Damaged(String),
}

impl<E: Into<redb::Error>> From<E> for StoreError {
    fn from(error: E) -> Self {
        let error: redb::Error = error.into();
        let is_transient = match &error {
            redb::Error::Io(io) => {
                !matches!(io.kind(), ErrorKind::InvalidData | ErrorKind::UnexpectedEof)
            }
            redb::Error::PreviousIo | redb::Error::DatabaseAlreadyOpen => true,
            _ => false,
        };
        let text = error.to_string();
        if is_transient { Self::Unavailable(text) } else { Self::Damaged(text) }
    }
}

/// Which logged requests are wanted.
#[derive(Clone, Debug)]
pub(crate) struct Selection {
    pub(crate) subject: String,
    pub(crate) since: WallTime,
    /// `None` for all versions, and for the requests that reached no task.
    pub(crate) version: Option<u32>,
}

impl Selection {
    fn includes(&self, request: &v1::LoggedRequest) -> bool {
        // Any of the omitted requests may have been for that version.
        let is_of_version = |version| request.version == version || request.omitted > 0;
        request.at_unix_ms >= self.since.0 && self.version.is_none_or(is_of_version)
    }
}

/// Where a read of logged requests begins.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Cursor {
    /// At this sequence number.
    From(u64),
    /// This many selected requests before the end.
    Tail(u32),
}

/// Some logged requests, oldest first.
pub(crate) struct Page {
    pub(crate) requests: Vec<v1::LoggedRequest>,
    pub(crate) next: Cursor,
    /// Whether there are no later ones for now.
    pub(crate) is_last: bool,
    /// Why recent ones are missing, if the file can't be written.
    pub(crate) write_error: Option<String>,
}

pub(super) struct Store {
    path: PathBuf,
    /// When this node first ran. A step without data is only a gap if it's from after that.
    since: WallTime,
    /// `None` before the first use, and after an error.
    file: Option<File>,
    /// Why the last write has failed, if it has.
    write_error: Option<String>,
}

struct File {
    db: Database,
    /// The number of logged requests of each subject.
    logged: BTreeMap<String, usize>,
    next_sequence: u64,
}

impl Store {
    pub(super) fn new(path: PathBuf, now: WallTime) -> Self {
        // This has a file of its own, so that the time before a damaged history stays a gap.
        let marker = path.with_extension("since");
        remove_unless_regular(&marker, MARKER_BYTES_MAX);
        let stored = fs::read_to_string(&marker).ok().and_then(|text| text.parse().ok());
        let since = stored.map(WallTime).filter(|since| *since <= now).unwrap_or(now);
        if since == now
            && let Err(error) = private::replace(&marker, now.0.to_string().as_bytes(), MODE)
        {
            tracing::warn!(%error, "cannot write the history");
        }
        Self { path, since, file: None, write_error: None }
    }

    /// Adds a batch, and deletes what's too old or too much.
    pub(super) fn write(
        &mut self,
        batch: &Batch,
        durability: Durability,
    ) -> Result<(), StoreError> {
        let result = self.with_file(|file| {
            let mut transaction = file.db.begin_write()?;
            transaction.set_durability(durability)?;
            write_cells(&mut transaction.open_table(CELLS)?, batch)?;
            file.write_requests(&mut transaction.open_table(REQUESTS)?, batch)?;
            Ok(transaction.commit()?)
        });
        self.write_error = result.as_ref().err().map(ToString::to_string);
        result
    }

    /// See [`History::usage`](super::History::usage).
    pub(super) fn usage(
        &mut self,
        period: Period,
        subjects: &[String],
        now: WallTime,
    ) -> Result<Vec<internal::UsageStep>, StoreError> {
        let first_step = period.step_at(self.since);
        self.with_file(|file| {
            let table = file.db.begin_read()?.open_table(CELLS)?;
            let mut steps = Vec::new();
            for start in period.steps(now).filter(|start| *start >= first_step) {
                let read = |subject: &str| {
                    read_cell(&table, period, start, subject).map(Option::unwrap_or_default)
                };

                // A service's own cell doesn't say how much of the step was recorded.
                let counted = read(MACHINE)?.counted;
                let samples = read(TASKS)?.samples;
                let mut cells = Vec::new();
                for subject in subjects {
                    let own = read(subject)?;
                    let cell =
                        if subject == MACHINE { own } else { Cell { counted, samples, ..own } };
                    cells.push(render_cell(&cell));
                }
                steps.push(internal::UsageStep { start_unix_ms: start.0, cells });
            }
            Ok(steps)
        })
    }

    /// See [`History::requests`](super::History::requests).
    pub(super) fn requests(
        &mut self,
        selection: &Selection,
        cursor: Cursor,
    ) -> Result<Page, StoreError> {
        let write_error = self.write_error.clone();
        self.with_file(|file| {
            let table = file.db.begin_read()?.open_table(REQUESTS)?;
            let mut next = match cursor {
                // A new file starts over.
                Cursor::From(sequence) if sequence > file.next_sequence => 0,
                Cursor::From(sequence) => sequence,
                Cursor::Tail(count) => find_tail(&table, selection, count, file.next_sequence)?,
            };

            let subject = selection.subject.as_str();
            let mut requests = Vec::new();
            let mut read_count = 0;
            for entry in table.range((subject, next)..(subject, u64::MAX))?.take(PAGE_LEN) {
                let (key, value) = entry?;
                let request = decode_request(value.value())?;
                if selection.includes(&request) {
                    requests.push(request);
                }
                next = key.value().1 + 1;
                read_count += 1;
            }
            Ok(Page {
                requests,
                next: Cursor::From(next),
                is_last: read_count < PAGE_LEN,
                write_error: write_error.clone(),
            })
        })
    }

    /// Runs `work`, and runs it again on a new file if this one turns out to be damaged.
    fn with_file<T>(
        &mut self,
        work: impl Fn(&mut File) -> Result<T, StoreError>,
    ) -> Result<T, StoreError> {
        match self.attempt(&work) {
            Err(StoreError::Damaged(why)) => {
                tracing::warn!(why, "the history's file is damaged, starting a new one");
                fs::remove_file(&self.path)?;
                self.attempt(&work)
            }
            result => result,
        }
    }

    /// After an error, the file is closed. redb needs that, and the counts in memory may be ahead
    /// of it.
    fn attempt<T>(
        &mut self,
        work: impl Fn(&mut File) -> Result<T, StoreError>,
    ) -> Result<T, StoreError> {
        let attempt = AssertUnwindSafe(|| {
            let mut file = match self.file.take() {
                Some(file) => file,
                None => File::open(&self.path)?,
            };
            let result = work(&mut file)?;
            self.file = Some(file);
            Ok(result)
        });

        // redb only verifies checksums when it opens a file, and may panic on a page that has
        // changed since.
        catch_unwind(attempt).unwrap_or_else(|_| Err(StoreError::Damaged("redb panicked".into())))
    }
}

impl File {
    fn open(path: &Path) -> Result<Self, StoreError> {
        remove_unless_regular(path, u64::MAX);
        // Create it first for the sake of its mode.
        OpenOptions::new().append(true).create(true).mode(MODE).open(path)?;
        let mut builder = Database::builder();
        let db =
            builder.set_cache_size(CACHE_BYTES).set_check_integrity_on_open(true).create(path)?;

        // Only write if that's necessary, so that the file stays readable on a full disk.
        if matches!(db.begin_read()?.open_table(REQUESTS), Err(TableError::TableDoesNotExist(_))) {
            let transaction = db.begin_write()?;
            transaction.open_table(CELLS)?;
            transaction.open_table(REQUESTS)?;
            transaction.commit()?;
        }

        let mut logged = BTreeMap::new();
        let mut next_sequence = 0;
        let table = db.begin_read()?.open_table(REQUESTS)?;
        for entry in table.iter()? {
            let (key, _) = entry?;
            let (subject, sequence) = key.value();
            *logged.entry(subject.to_owned()).or_default() += 1;
            next_sequence = next_sequence.max(sequence + 1);
        }
        Ok(Self { db, logged, next_sequence })
    }

    fn write_requests(
        &mut self,
        table: &mut Table<'_, RequestKey, &'static [u8]>,
        batch: &Batch,
    ) -> Result<(), StoreError> {
        for (subject, requests) in &batch.requests {
            for request in requests {
                table.insert((subject.as_str(), self.next_sequence), &*request.encode_to_vec())?;
                self.next_sequence += 1;
            }
            *self.logged.entry(subject.clone()).or_default() += requests.len();
        }

        let oldest = Period::Week.first_step(batch.minute);
        for (subject, count) in &mut self.logged {
            while remove_first(table, subject, |at| at <= oldest)? {
                *count -= 1;
            }
        }

        // Take space from the service that has most (longest queue drop), so that a noisy one only
        // loses its own.
        let excess = self.logged.values().sum::<usize>().saturating_sub(REQUESTS_MAX);
        for _ in 0..excess {
            if let Some((subject, count)) = self.logged.iter_mut().max_by_key(|(_, count)| **count)
            {
                remove_first(table, subject, |_| true)?;
                *count -= 1;
            }
        }
        self.logged.retain(|_, count| *count > 0);
        Ok(())
    }
}

/// Clears away whatever can't be one of our files. Opening a FIFO would block forever.
fn remove_unless_regular(path: &Path, bytes_max: u64) {
    if fs::metadata(path).is_ok_and(|found| !found.is_file() || found.len() > bytes_max) {
        // If that fails, so does what comes next, and says why.
        let _ = fs::remove_file(path).or_else(|_| fs::remove_dir(path));
    }
}

fn write_cells(
    table: &mut Table<'_, CellKey, &'static [u8]>,
    batch: &Batch,
) -> Result<(), StoreError> {
    for period in Period::ALL {
        let step = millis(period.step());
        let start = period.step_at(batch.minute);
        for (subject, new) in &batch.cells {
            let mut cell = read_cell(table, period, start, subject)?.unwrap_or_default();
            cell.merge(new);
            table
                .insert((step, start.0, subject.as_str()), &*render_cell(&cell).encode_to_vec())?;
        }

        let oldest = period.first_step(batch.minute);
        table.retain_in((step, 0, MACHINE)..(step, oldest.0, MACHINE), |_, _| false)?;
    }
    Ok(())
}

fn read_cell(
    table: &impl redb::ReadableTable<CellKey, &'static [u8]>,
    period: Period,
    start: WallTime,
    subject: &str,
) -> Result<Option<Cell>, StoreError> {
    let Some(bytes) = table.get((millis(period.step()), start.0, subject))? else {
        return Ok(None);
    };
    let message = internal::UsageCell::decode(bytes.value());
    let message = message.map_err(|error| StoreError::Damaged(error.to_string()))?;
    Ok(Some(parse_cell(&message)))
}

fn decode_request(bytes: &[u8]) -> Result<v1::LoggedRequest, StoreError> {
    v1::LoggedRequest::decode(bytes).map_err(|error| StoreError::Damaged(error.to_string()))
}

/// Deletes a subject's first request if its time `may_go`. Returns whether it did.
fn remove_first(
    table: &mut Table<'_, RequestKey, &'static [u8]>,
    subject: &str,
    may_go: impl Fn(WallTime) -> bool,
) -> Result<bool, StoreError> {
    let sequence = {
        let Some(entry) = table.range((subject, 0)..(subject, u64::MAX))?.next() else {
            return Ok(false);
        };
        let (key, value) = entry?;
        if !may_go(WallTime(decode_request(value.value())?.at_unix_ms)) {
            return Ok(false);
        }
        key.value().1
    };
    table.remove((subject, sequence))?;
    Ok(true)
}

/// The sequence number at which the last `count` selected requests begin, or `end` if there are
/// none.
fn find_tail(
    table: &impl redb::ReadableTable<RequestKey, &'static [u8]>,
    selection: &Selection,
    mut count: u32,
    end: u64,
) -> Result<u64, StoreError> {
    let subject = selection.subject.as_str();
    let mut first = end;
    for entry in table.range((subject, 0)..(subject, u64::MAX))?.rev() {
        let (key, value) = entry?;
        let request = decode_request(value.value())?;
        if count == 0 || request.at_unix_ms < selection.since.0 {
            break;
        }
        if selection.includes(&request) {
            first = key.value().1;
            count -= 1;
        }
    }
    Ok(first)
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;
    use redb::ReadableTableMetadata as _;
    use std::os::unix::fs::MetadataExt as _;
    use std::time::Duration;
    use warren_wire::convert::history::sanitize_request;

    const START: WallTime = WallTime(1_800_000_000_000);

    fn batch(minute: WallTime, subject: &str, logged: usize) -> Batch {
        let machine = Cell { counted: Duration::from_mins(1), ..Cell::default() };
        let own = Cell { requests: 1, ..Cell::default() };
        let request = v1::LoggedRequest { at_unix_ms: minute.0, ..Default::default() };
        Batch {
            minute,
            cells: [(MACHINE.to_owned(), machine), (subject.to_owned(), own)].into(),
            requests: [(subject.to_owned(), vec![request; logged])].into(),
        }
    }

    fn requests_in(store: &mut Store, period: Period, now: WallTime) -> u64 {
        let steps = store.usage(period, &["/web".to_owned()], now).unwrap();
        steps.iter().map(|step| step.cells[0].requests).sum()
    }

    fn logged(store: &mut Store, subject: &str, mut cursor: Cursor) -> usize {
        let selection = Selection { subject: subject.into(), since: WallTime(0), version: None };
        let mut count = 0;
        loop {
            let page = store.requests(&selection, cursor).unwrap();
            count += page.requests.len();
            cursor = page.next;
            if page.is_last {
                return count;
            }
        }
    }

    #[test]
    fn week_survives_a_restart_and_nothing_older_is_kept() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("history");
        let mut store = Store::new(path.clone(), START);
        let last = START.after(Duration::from_hours(9 * 24));
        for hour in 0..9 * 24 {
            let minute = START.after(Duration::from_hours(hour));
            store.write(&batch(minute, "/web", 1), Durability::None).unwrap();
        }
        store.write(&batch(last, "/web", 1), Durability::Immediate).unwrap();
        drop(store);

        let mut store = Store::new(path, START);
        assert_eq!(Period::ALL.map(|period| requests_in(&mut store, period, last)), [2, 25, 169]);
        assert_eq!(logged(&mut store, "/web", Cursor::From(0)), 168);
        assert_eq!(logged(&mut store, "/web", Cursor::Tail(5)), 5);
        assert_eq!(logged(&mut store, "/web", Cursor::Tail(0)), 0);

        let db = &store.file.as_ref().unwrap().db;
        let cells = db.begin_read().unwrap().open_table(CELLS).unwrap().len().unwrap();
        assert_eq!(cells, 2 * (2 + 25 + 169));
    }

    #[test]
    fn noisy_service_only_loses_its_own_requests() {
        let directory = tempfile::tempdir().unwrap();
        let mut store = Store::new(directory.path().join("history"), START);
        store.write(&batch(START, "/quiet", 10), Durability::None).unwrap();
        store.write(&batch(START, "/noisy", REQUESTS_MAX), Durability::None).unwrap();

        assert_eq!(logged(&mut store, "/quiet", Cursor::From(0)), 10);
        assert_eq!(logged(&mut store, "/noisy", Cursor::From(0)), REQUESTS_MAX - 10);
    }

    #[test]
    fn directory_in_place_of_a_file_is_replaced() {
        let directory = tempfile::tempdir().unwrap();
        for name in ["history", "history.since"] {
            fs::create_dir(directory.path().join(name)).unwrap();
        }
        let mut store = Store::new(directory.path().join("history"), START);
        store.write(&batch(START, "/web", 1), Durability::None).unwrap();
        assert!(directory.path().join("history.since").is_file());
    }

    /// The aim is 100 MB. Each service has requests of every duration, and the log is full of the
    /// longest entries.
    #[test]
    fn week_of_a_hundred_busy_services_fits() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("history");
        let mut store = Store::new(path.clone(), START);

        let mut cell = Cell::default();
        for bucket in 70..190 {
            cell.latency.add(bucket, 1_000);
        }
        let word = "x".repeat(999);
        let request = sanitize_request(&v1::LoggedRequest {
            at_unix_ms: u64::MAX,
            client: word.clone(),
            method: word.clone(),
            path: word.clone(),
            request_id: word,
            ..Default::default()
        });

        // Only write as often as it takes to fill every step of every period.
        let minutes =
            (0..8_640).step_by(60).chain((8_640..10_020).step_by(10)).chain(10_020..10_080);
        for (round, minute) in minutes.enumerate() {
            let subjects = (0..100).map(|number| format!("app/app-service-{number}"));
            let noisy = format!("app/app-service-{}", round % 100);
            let batch = Batch {
                minute: START.after(Duration::from_mins(minute)),
                cells: subjects.map(|subject| (subject, cell.clone())).collect(),
                requests: [(noisy, vec![request.clone(); 160])].into(),
            };
            store.write(&batch, Durability::Immediate).unwrap();
        }

        let bytes = fs::metadata(path).unwrap().blocks() * 512;
        assert!(bytes < 100_000_000, "{bytes}");
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(64))]
        #[test]
        fn damaged_file_is_replaced(
            places in prop::collection::vec(any::<prop::sample::Index>(), 1..20),
            length in prop::option::weighted(0.2, any::<prop::sample::Index>()),
        ) {
            let directory = tempfile::tempdir().unwrap();
            let path = directory.path().join("history");
            Store::new(path.clone(), START).write(&batch(START, "/web", 200), Durability::Immediate).unwrap();

            // Most of the file is unused, so aim at the bytes that aren't 0.
            let mut bytes = fs::read(&path).unwrap();
            let used: Vec<usize> = (0..bytes.len()).filter(|at| bytes[*at] != 0).collect();
            for place in places {
                bytes[*place.get(&used)] ^= 0xa5;
            }
            bytes.truncate(length.map_or(usize::MAX, |length| length.index(bytes.len())));
            fs::write(&path, bytes).unwrap();

            let mut store = Store::new(path, START);
            store.write(&batch(START, "/web", 0), Durability::None).unwrap();
            prop_assert!([1, 2].contains(&requests_in(&mut store, Period::Hour, START)));
        }
    }
}
