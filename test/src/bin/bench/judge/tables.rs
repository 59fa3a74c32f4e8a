//! `bench judge-tables` repeats the measurements from the judge's design with the shipped judge,
//! and marks the rows where it does worse.

use std::io::{BufRead as _, BufReader, Read};
use std::num::NonZero;
use std::process::{Command, Stdio};
use std::sync::mpsc::{self, Sender};
use std::thread;

use anyhow::{Context as _, anyhow, ensure};
use serde::Deserialize;
use warren_core::analysis::judge::{CELL, Metric};
use warren_test::tree;

use super::replay::{STABLE, Service, width};
use super::summary::{Decisions, Summary};
use crate::say;

/// The first argument.
pub(crate) const NAME: &str = "judge-tables";
const USAGE: &str = "\
usage: bench judge-tables TABLE [ROLLOUTS [HISTORY]]
  TABLE     false-alarms, errors, latency, or own: traffic that the design did not know
  ROLLOUTS  the number of rollouts in each row; default 300
  HISTORY   for how many seconds nodes have counted before; default 1800, 10 for a new service";

/// The cells of a rollout, which takes 30 minutes.
const CELLS: usize = 900;
/// How many other tools decide about the same rollouts.
const OTHERS: usize = 3;
/// The highest percentage of good versions that may be rolled back.
const FALSE_ALARMS: f64 = 1.0;
/// The same if the new task runs on a bad node.
const FALSE_ALARMS_ON_BAD_NODE: f64 = 2.0;

/// The arguments.
#[derive(Clone, Copy)]
struct Wanted<'a> {
    table: &'a str,
    rollouts: usize,
    /// For how many seconds nodes have counted before the rollout.
    history: usize,
}

/// What `traffic.py` says about a row.
#[derive(Deserialize)]
struct Row {
    metric: Metric,
    traffic: String,
    /// The percentage of errors of the new version, or how many times slower it is. Absent for a
    /// good version.
    fault: Option<f64>,
    /// The new version's traffic weight, in percent.
    share: u16,
    /// The requests per second.
    rate: u32,
    new_tasks: usize,
    /// The numbers of a task that count bad requests: the first one, and the one after the last.
    bad: (usize, usize),
    /// Absent if the design has no such row.
    design: Option<Summary>,
}

/// Prints a table.
pub(crate) fn run(arguments: &[String]) -> anyhow::Result<()> {
    let (table, numbers) = arguments.split_first().context(USAGE)?;
    let number =
        |at: usize, default: usize| numbers.get(at).map_or(Ok(default), |word| word.parse());
    let (rollouts, history) = (number(0, 300).context(USAGE)?, number(1, 1800).context(USAGE)?);
    ensure!(rollouts > 0 && (10..=1800).contains(&history) && numbers.len() <= 2, USAGE);
    let wanted = Wanted { table, rollouts, history };
    say(&format!("{rollouts} rollouts in each row, {history} s of history\n"));
    say("| traffic | fault | share | requests/s | Flagger | Argo | Kayenta | design | Warren | |");
    say("|---|---|---|---|---|---|---|---|---|---|");
    let parts = thread::available_parallelism().map_or(1, NonZero::get);
    let (rows, marked) = thread::scope(|scope| {
        let (mut workers, mut results) = (Vec::new(), Vec::new());
        for part in 0..parts {
            let (sender, receiver) = mpsc::channel();
            workers.push(scope.spawn(move || judge_part(wanted, (part, parts), &sender)));
            results.push(receiver);
        }
        let (mut rows, mut marked) = (0, 0);
        // The rows are dealt to the workers round-robin.
        while let Ok((row, is_marked)) = results[rows % parts].recv() {
            say(&row);
            rows += 1;
            marked += usize::from(is_marked);
        }
        // If a worker has failed, the others notice that nobody waits for their rows.
        drop(results);
        for worker in workers {
            worker.join().map_err(|_| anyhow!("a thread has panicked"))??;
        }
        anyhow::Ok((rows, marked))
    })?;
    ensure!(rows > 0, "there is no table {table}\n{USAGE}");
    say(&format!("\n{marked} of {rows} rows are marked"));
    Ok(())
}

/// Simulates and judges every `parts`-th row, from `part` on.
fn judge_part(
    wanted: Wanted<'_>,
    (part, parts): (usize, usize),
    results: &Sender<(String, bool)>,
) -> anyhow::Result<()> {
    let python = std::env::var_os("PYTHON").unwrap_or_else(|| "python3".into());
    let numbers = [wanted.rollouts, wanted.history, part, parts].map(|number| number.to_string());
    let mut simulation = Command::new(python);
    simulation
        .arg(tree::root().join("test/suites/judge/traffic.py"))
        .arg(wanted.table)
        .args(numbers);
    let mut simulation = simulation.stdout(Stdio::piped()).spawn().context("python3 starts")?;
    let mut stream = BufReader::new(simulation.stdout.take().context("it has an output")?);
    let mut head = String::new();
    while stream.read_line(&mut head)? > 0 {
        let row: Row = serde_json::from_str(&head)?;
        if results.send(row.judge(wanted, &mut stream)?).is_err() {
            // Another worker has failed, and says why.
            return Ok(());
        }
        head.clear();
    }
    let needs = "traffic.py needs numpy and scipy: apt-get install python3-scipy, or set PYTHON";
    ensure!(simulation.wait()?.success(), needs);
    Ok(())
}

impl Row {
    /// Judges the rollouts of this row. Returns its text, and whether it is marked.
    fn judge(&self, wanted: Wanted<'_>, stream: &mut impl Read) -> anyhow::Result<(String, bool)> {
        let (first, end) = self.bad;
        let mut service = Service::new(self.metric, self.new_tasks, self.share, first..end)?;
        let cell = CELL.as_secs_f64();
        let before = wanted.history / 2 * STABLE * width(self.metric);
        let during = CELLS * (STABLE + self.new_tasks) * width(self.metric);
        let mut bytes = vec![0; 2 * (OTHERS + before + during)];
        let mut decisions: [Decisions; OTHERS + 1] = Default::default();
        for _ in 0..wanted.rollouts {
            stream.read_exact(&mut bytes).context("traffic.py ended too early")?;
            let numbers = bytes.as_chunks().0.iter().map(|pair| u16::from_le_bytes(*pair));
            let numbers: Vec<u16> = numbers.collect();
            let (others, requests) = numbers.split_at(OTHERS);
            let (before, requests) = requests.split_at(before);
            let others = others.iter().map(|seconds| usize::from(*seconds) / 2);
            let others = others.map(|cells| (cells > 0).then_some(cells));
            let ours = service.judge(before, requests);
            for (decisions, cells) in decisions.iter_mut().zip(others.chain([ours])) {
                let bad = service.bad(requests, cells.unwrap_or(CELLS));
                decisions.add(cells.map(|cells| cells as f64 * cell), bad);
            }
        }
        Ok(self.text(&decisions))
    }

    fn text(&self, decisions: &[Decisions; OTHERS + 1]) -> (String, bool) {
        let summaries = decisions.each_ref().map(Decisions::summary);
        let [others @ .., ours] = &summaries;
        let is_bad_node = self.traffic == "bad-node";
        let most = if is_bad_node { FALSE_ALARMS_ON_BAD_NODE } else { FALSE_ALARMS };
        let is_worse = self.design.as_ref().is_some_and(|design| match self.fault {
            Some(_) => decisions[OTHERS].is_slower(design),
            None => ours.finds_more(design),
        });
        let mark = match self.fault {
            None if ours.found > most => format!("more than {most} %"),
            _ if is_worse => "worse".to_owned(),
            _ => String::new(),
        };
        let fault = match (self.metric, self.fault) {
            (_, None) => "–".to_owned(),
            (Metric::Errors | Metric::Stalls | Metric::Unsuccessful, Some(percent)) => {
                format!("0.1 → {percent} %")
            }
            (Metric::Latency, Some(times)) => format!("×{times}"),
        };
        let text = |summary: &Summary| summary.text(self.fault.is_some());
        let design = self.design.as_ref().map_or_else(|| "–".to_owned(), text);
        let (others, ours) = (others.each_ref().map(text).join(" | "), text(ours));
        let Self { metric, traffic, share, rate, .. } = self;
        let what = format!("{metric}, {traffic} | {fault} | {share} % | {rate}");
        (format!("| {what} | {others} | {design} | {ours} | {mark} |"), !mark.is_empty())
    }
}
