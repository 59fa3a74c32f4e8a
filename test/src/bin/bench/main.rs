//! `make bench`: compares Warren with similar tools on this machine, in one run. Compare the
//! ratios: the absolute figures depend on the machine.

mod dashboard;
mod etcd;
mod failover;
mod idle;
mod judge;
mod managers;
mod nodes;
mod orchestrators;
mod process;
mod proxy;
mod raw;
mod rollback;
mod rolling;
mod scale;
mod scrape;
mod start;
mod swarm;
mod switch;
mod volumes;
mod wire;
mod writer;
mod writes;

use std::io::Write as _;

/// All parts of the benchmark. `scale-NODES` also works with any other number of nodes.
const ALL: [&str; 20] = [
    "idle",
    "writes",
    "start",
    "switch",
    "rolling",
    "orchestrators",
    "writes-3",
    "failover",
    "nodes",
    "switch-3",
    "wire",
    "volumes",
    "proxy",
    "tap",
    "judge",
    "metrics",
    "dashboard",
    "scrape",
    "scale-1000",
    "scale-5000",
];

/// Without arguments, `bench` runs all parts. `bench switch rolling` runs only these two.
/// `bench judge-tables` is a separate command with its own arguments.
#[tokio::main]
async fn main() -> anyhow::Result<()> {
    let wanted: Vec<String> = std::env::args().skip(1).collect();
    if let [first, arguments @ ..] = wanted.as_slice()
        && first == judge::tables::NAME
    {
        return judge::tables::run(arguments);
    }
    if let Some(unknown) = wanted.iter().find(|word| !is_part(word)) {
        anyhow::bail!("`{unknown}` is no part; there are: {}, scale-NODES", ALL.join(", "));
    }
    let parts = if wanted.is_empty() { ALL.map(str::to_owned).to_vec() } else { wanted };
    say(&process::conditions());
    say("| what | Warren | peer | ratio | aim |\n|---|---|---|---|---|");
    tokio::select! {
        done = measure(&parts) => done,
        // Dropping the work removes everything that it created: nodes, containers and the swarm.
        _ = tokio::signal::ctrl_c() => {
            say("interrupted: what was made for it is being removed");
            anyhow::bail!("interrupted")
        }
    }
}

/// A part that fails doesn't stop the others, whose results take a long time to get.
async fn measure(parts: &[String]) -> anyhow::Result<()> {
    let mut failed = Vec::new();
    for part in parts {
        if let Err(error) = measure_part(part).await {
            say(&format!("FAILED: {part}: {error:#}"));
            failed.push(part.as_str());
        }
    }
    anyhow::ensure!(failed.is_empty(), "these parts failed: {}", failed.join(", "));
    Ok(())
}

async fn measure_part(part: &str) -> anyhow::Result<()> {
    match part {
        "idle" => idle::run().await,
        "writes" => writes::run().await,
        "start" => start::run().await,
        "switch" => switch::run().await,
        "rolling" => rolling::run().await,
        "orchestrators" => orchestrators::run().await,
        "writes-3" => writes::replicated().await,
        "failover" => failover::run().await,
        "nodes" => nodes::run().await,
        "switch-3" => switch::everywhere().await,
        "wire" => wire::run().await,
        "volumes" => Box::pin(volumes::run()).await,
        "proxy" => proxy::run().await,
        "tap" => proxy::tap_cost().await,
        "judge" => judge::run().await,
        "metrics" => scale::rollouts::measured().await,
        "dashboard" => dashboard::run().await,
        "scrape" => scrape::run().await,
        other => match scale_of(other) {
            Some(nodes) => scale::run(nodes).await,
            None => anyhow::bail!("`{other}` is no part"),
        },
    }
}

fn is_part(word: &str) -> bool {
    ALL.contains(&word) || scale_of(word).is_some()
}

/// The number of nodes in `scale-NODES`.
fn scale_of(word: &str) -> Option<usize> {
    word.strip_prefix("scale-")?.parse().ok().filter(|nodes| *nodes > 0)
}

/// Prints a line immediately. A benchmark takes minutes, so it should show progress.
fn say(line: &str) {
    let _ = writeln!(std::io::stdout().lock(), "{line}");
}

/// Prints one line of the table. A ratio above 1 means that Warren is better than the peer.
fn row(what: &str, ours: Figure, peer: Option<(&str, Figure)>, aim: &str) {
    let (shown, ratio) = match peer {
        Some((name, theirs)) => {
            let ratio = match ours.unit {
                Unit::PerSecond | Unit::FewPerSecond | Unit::MebibytesPerSecond => {
                    ours.value / theirs.value
                }
                Unit::Seconds
                | Unit::Milliseconds
                | Unit::Microseconds
                | Unit::Percent
                | Unit::Mebibytes
                | Unit::Bytes
                | Unit::Count => theirs.value / ours.value,
            };
            (format!("{theirs} {name}"), format!("{ratio:.2}×"))
        }
        None => ("–".to_owned(), "–".to_owned()),
    };
    say(&format!("| {what} | {ours} | {shown} | {ratio} | {aim} |"));
}

/// A measured value.
#[derive(Clone, Copy)]
struct Figure {
    value: f64,
    unit: Unit,
}

#[derive(Clone, Copy)]
enum Unit {
    PerSecond,
    FewPerSecond,
    Seconds,
    Milliseconds,
    Microseconds,
    Percent,
    Mebibytes,
    MebibytesPerSecond,
    Bytes,
    Count,
}

impl std::fmt::Display for Figure {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let value = self.value;
        match self.unit {
            Unit::PerSecond => write!(f, "{value:.0}/s"),
            Unit::FewPerSecond => write!(f, "{value:.2}/s"),
            Unit::MebibytesPerSecond => write!(f, "{value:.0} MiB/s"),
            Unit::Bytes => write!(f, "{value:.0} B"),
            Unit::Seconds => write!(f, "{value:.2} s"),
            Unit::Milliseconds if value < 1.0 => write!(f, "{value:.3} ms"),
            Unit::Milliseconds => write!(f, "{value:.1} ms"),
            Unit::Microseconds => write!(f, "{value:.1} µs"),
            Unit::Count => write!(f, "{value:.0}"),
            Unit::Percent => write!(f, "{value:.2} %"),
            Unit::Mebibytes => write!(f, "{value:.1} MiB"),
        }
    }
}

/// The median of several runs. On a busy machine, a single run says little.
fn median(mut runs: Vec<f64>) -> f64 {
    runs.sort_by(f64::total_cmp);
    runs[runs.len() / 2]
}
