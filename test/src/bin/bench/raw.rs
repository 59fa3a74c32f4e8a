//! Measures the disk alone: appends to a preallocated file, each flushed before the next. No store
//! can be faster.

use std::fs::File;
use std::os::unix::fs::FileExt as _;
use std::path::Path;
use std::time::{Duration, Instant};

/// The size of a record. An API command takes about this much space in the log.
const RECORD: usize = 256;
/// The size of the file. It is filled with zeros first, so that a write does not change metadata.
const SEGMENT: u64 = 64 << 20;

/// Measures durable records per second, with `batch` records per flush.
pub(crate) fn writes_per_second(dir: &Path, batch: u32, time: Duration) -> anyhow::Result<f64> {
    let path = dir.join("raw-log");
    let file = File::create(&path)?;
    let zeros = vec![0_u8; 1 << 20];
    for at in (0..SEGMENT).step_by(zeros.len()) {
        file.write_all_at(&zeros, at)?;
    }
    file.sync_all()?;
    let block = vec![1_u8; RECORD * usize::try_from(batch)?];
    let (start, mut at, mut records) = (Instant::now(), 0, 0_u32);
    while start.elapsed() < time {
        file.write_all_at(&block, at)?;
        file.sync_data()?;
        at = (at + u64::try_from(block.len())?) % (SEGMENT - u64::try_from(block.len())?);
        records += batch;
    }
    let rate = f64::from(records) / start.elapsed().as_secs_f64();
    std::fs::remove_file(path)?;
    Ok(rate)
}
