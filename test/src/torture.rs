//! Repeatedly kills a manager that's writing, and checks that no acknowledged write is lost.
//!
//! A child process writes under load and reports each acknowledged write to its parent through a
//! pipe. The parent kills it with SIGKILL at a random point: during the start, or after a random
//! number of acknowledgements. Then the parent opens the directory and checks it. Each writer
//! writes increasing numbers. The stored number must be the last acknowledged one, or the next one,
//! which was in progress.

use std::collections::BTreeMap;
use std::io::{BufRead as _, BufReader, Write as _};
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::sync::mpsc::{self, Receiver, RecvTimeoutError};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context as _, bail, ensure};
use tokio::runtime::Runtime;
use tokio::task::JoinSet;
use warren_core::split_mix::SplitMix;
use warren_raft::StoreKind;

use crate::store::{Lone, write_surely};

/// The number of parallel writers. With so many, entries contain several writes, and kills can hit
/// between them.
const WRITERS: usize = 8;

/// The number of entries between snapshots. It's small so that kills also hit snapshots and log
/// truncation.
const SNAPSHOT_ENTRIES: u64 = 100;

/// The maximum number of acknowledgements before a kill.
const ACKS_MAX: usize = 400;

/// The latest moment of a kill during the start, in milliseconds.
const START_MS_MAX: usize = 60;

/// The timeout for a message from the child, after which it's considered hung.
const PATIENCE: Duration = Duration::from_secs(180);

/// The result of a run.
#[derive(Clone, Copy, Debug, Default)]
pub struct Report {
    /// The number of kills.
    pub cycles: u32,
    /// The number of acknowledged writes. All of them were found.
    pub acknowledged: u64,
}

/// Runs `program` as a child and kills it `cycles` times, always with the same directory.
///
/// # Errors
/// An acknowledged write is missing, the manager refuses the directory, or the child fails by
/// itself.
pub fn run(program: &Path, store: &StoreKind, cycles: u32, seed: u64) -> anyhow::Result<Report> {
    let dir = tempfile::tempdir()?;
    let mut chance = SplitMix::new(seed);
    let mut acknowledged = BTreeMap::new();
    let mut report = Report::default();
    for cycle in 0..cycles {
        let context = || format!("{store}, cycle {cycle} of seed {seed}");
        let mut child = Command::new(program)
            .args(["write", store.name()])
            .arg(dir.path())
            .stdin(Stdio::null())
            .stdout(Stdio::piped())
            .spawn()
            .context("the child starts")?;
        let done = watch(&mut child, &mut chance, &mut acknowledged).with_context(context);
        // Kill the child even after an error, so that nothing keeps running.
        child.kill().and_then(|()| child.wait())?;
        report.acknowledged += done?;
        report.cycles += 1;
        look(dir.path(), store, &mut acknowledged).with_context(context)?;
    }
    Ok(report)
}

/// Reads the reports of a child until it is time to kill it, and kills it. Returns the number of
/// acknowledgements.
fn watch(
    child: &mut Child,
    chance: &mut SplitMix,
    acknowledged: &mut BTreeMap<String, u64>,
) -> anyhow::Result<u64> {
    let output = child.stdout.take().context("it is piped")?;
    let (sender, lines) = mpsc::channel();
    let reader = thread::spawn(move || {
        for line in BufReader::new(output).lines().map_while(Result::ok) {
            if sender.send(line).is_err() {
                break;
            }
        }
    });
    let mut count = 0;
    let mut note = |line: String| -> anyhow::Result<()> {
        let (writer, number) = line.split_once(' ').with_context(|| format!("{line:?}"))?;
        acknowledged.insert(writer.to_owned(), number.parse()?);
        count += 1;
        Ok(())
    };
    if chance.below(4) == 0 {
        let deadline = Instant::now() + Duration::from_millis(chance.below(START_MS_MAX) as u64);
        while let Some(line) = line_until(&lines, deadline)? {
            note(line)?;
        }
    } else {
        for _ in 0..=chance.below(ACKS_MAX) {
            let line = line_until(&lines, Instant::now() + PATIENCE)?;
            note(line.context("the child says nothing")?)?;
        }
    }
    child.kill()?;
    child.wait()?;
    // Acknowledgements that the child reported before it died also count.
    for line in lines {
        note(line)?;
    }
    reader.join().map_err(|_| anyhow::anyhow!("the reader failed"))?;
    Ok(count)
}

fn line_until(lines: &Receiver<String>, deadline: Instant) -> anyhow::Result<Option<String>> {
    match lines.recv_timeout(deadline.saturating_duration_since(Instant::now())) {
        Ok(line) => Ok(Some(line)),
        Err(RecvTimeoutError::Timeout) => Ok(None),
        Err(RecvTimeoutError::Disconnected) => bail!("the child ended by itself"),
    }
}

/// Opens the directory and checks it for the acknowledged writes.
fn look(
    dir: &Path,
    store: &StoreKind,
    acknowledged: &mut BTreeMap<String, u64>,
) -> anyhow::Result<()> {
    Runtime::new()?.block_on(async {
        let lone = Lone::open(dir, store.clone(), SNAPSHOT_ENTRIES).await?;
        for (writer, number) in acknowledged {
            let found = lone.find(writer).with_context(|| format!("{writer} is gone"))?;
            let found: u64 = found.parse()?;
            ensure!(
                found == *number || found == *number + 1,
                "{writer}: {number} was acknowledged, {found} was found"
            );
            *number = found;
        }
        lone.close().await
    })
}

/// Runs the child process, which writes until it is killed.
///
/// # Errors
/// The manager refuses a write, or the parent has ended.
pub fn child(dir: &Path, store: StoreKind) -> anyhow::Result<()> {
    Runtime::new()?.block_on(async {
        let lone = Lone::open(dir, store, SNAPSHOT_ENTRIES).await?;
        let mut writers = JoinSet::new();
        for writer in 0..WRITERS {
            let key = format!("w{writer}");
            let mut number: u64 = lone.find(&key).map_or(Ok(0), |found| found.parse())?;
            let raft = lone.raft.clone();
            writers.spawn(async move {
                loop {
                    number += 1;
                    write_surely(&raft, &key, &number.to_string()).await?;
                    std::io::stdout().write_all(format!("{key} {number}\n").as_bytes())?;
                }
            });
        }
        let failed: Option<Result<anyhow::Result<()>, _>> = writers.join_next().await;
        failed.context("there are writers")???;
        lone.close().await
    })
}
