//! Load from `wrk`, a third-party client. It never retries a request, and counts the failures.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

use anyhow::{Context as _, ensure};
use nix::sys::signal::Signal;

use crate::program::Program;

/// Makes each connection wait 100ms before a request. At full speed, `wrk` would take a whole core
/// from Warren on a small machine.
const SCRIPT: &str = "function delay() return 100 end\n";
/// The request timeout matches the other clients'. The load runs until the test stops it.
const OPTIONS: [&str; 4] = ["--threads=1", "--connections=16", "--timeout=10s", "--duration=1h"];
/// The minimum number of responses per second; about 150 is normal. `wrk` doesn't report requests
/// that never get a response, so this is the only sign of stuck connections.
const RATE_MIN: u64 = 16;
/// The timeout for the result. It takes a tenth of a second.
const RESULT_TIME_MAX: Duration = Duration::from_secs(10);

/// A running `wrk`. Dropping the value stops it.
pub struct Wrk {
    program: Program,
    log: PathBuf,
    started: Instant,
}

impl Wrk {
    /// Starts requesting `/` from an address. `wrk`'s files go in `dir`.
    ///
    /// # Errors
    /// `wrk` is not installed, or the directory cannot be created.
    pub fn start(address: SocketAddr, dir: &Path) -> anyhow::Result<Self> {
        std::fs::create_dir_all(dir)?;
        let (script, log) = (dir.join("delay.lua"), dir.join("log"));
        std::fs::write(&script, SCRIPT)?;
        let mut wrk = Command::new("wrk");
        wrk.args(OPTIONS).arg("--script").arg(&script).arg(format!("http://{address}/"));
        let program = Program::start(&mut wrk, &log).context("wrk starts")?;
        Ok(Self { program, log, started: Instant::now() })
    }

    /// Stops the load, and checks that no request has failed.
    ///
    /// # Errors
    /// Requests have failed, or timed out. The message contains what `wrk` says about them.
    pub async fn end(mut self) -> anyhow::Result<()> {
        let least = self.started.elapsed().as_secs() * RATE_MIN;
        // With any other signal, it prints no results.
        let status = self.program.stop_by(Signal::SIGINT, "wrk ends", RESULT_TIME_MAX).await?;
        let text = std::fs::read_to_string(&self.log)?;
        crate::say(&text);
        // These lines are only there if something has failed.
        let has_failed = ["Socket errors", "Non-2xx"].iter().any(|words| text.contains(words));
        ensure!(status.success() && !has_failed, "wrk: {status}: {text}");
        let mut lines = text.lines().filter_map(|line| line.trim().split_once(" requests in "));
        let (requests, _) = lines.next().with_context(|| format!("wrk has no result: {text}"))?;
        let requests: u64 = requests.parse()?;
        ensure!(requests >= least, "wrk got only {requests} responses instead of {least}: {text}");
        Ok(())
    }
}
