//! Load from `wrk`, a client that sends as many requests as it can.

use std::net::SocketAddr;

use anyhow::{Context as _, ensure};
use tokio::process::Command;

/// What [`run`] does.
pub(super) const DESCRIPTION: &str = "wrk with 64 connections for 5 s";

/// The result of a run.
#[derive(Debug)]
pub(super) struct Load {
    pub(super) requests: f64,
    pub(super) per_second: f64,
    pub(super) p50_ms: f64,
    pub(super) p99_ms: f64,
    /// The failed requests, as `wrk` describes them.
    pub(super) trouble: Option<String>,
}

/// Sends requests to `address`, with additional `options` of `wrk`. It uses half of the cores, so
/// that the others have some left.
pub(super) async fn run(address: SocketAddr, options: &[&str]) -> anyhow::Result<Load> {
    let threads = (super::cores() / 2).clamp(1, 64).to_string();
    let mut wrk = Command::new("wrk");
    wrk.args(["--threads", &threads, "--connections", "64", "--duration", "5s", "--latency"]);
    wrk.args(options).arg(format!("http://{address}/")).kill_on_drop(true);
    let output = wrk.output().await.context("wrk starts")?;
    let text = String::from_utf8_lossy(&output.stdout);
    ensure!(output.status.success(), "wrk: {text}{}", String::from_utf8_lossy(&output.stderr));
    read(&text).with_context(|| format!("wrk has another output: {text}"))
}

fn read(text: &str) -> Option<Load> {
    let lines = || text.lines().map(str::trim);
    let after = |begin: &str| lines().find_map(|line| line.strip_prefix(begin)).map(str::trim);
    let (requests, _) = lines().find_map(|line| line.split_once(" requests in "))?;
    let is_trouble = |line: &&str| line.starts_with("Socket errors") || line.starts_with("Non-2xx");
    Some(Load {
        requests: requests.parse().ok()?,
        per_second: after("Requests/sec:")?.parse().ok()?,
        p50_ms: milliseconds(after("50%")?)?,
        p99_ms: milliseconds(after("99%")?)?,
        trouble: lines()
            .filter(is_trouble)
            .map(str::to_owned)
            .reduce(|all, line| all + "; " + &line),
    })
}

fn milliseconds(text: &str) -> Option<f64> {
    let (number, unit) = text.split_at(text.find(|c: char| c.is_ascii_alphabetic())?);
    let factor = match unit {
        "us" => 0.001,
        "ms" => 1.0,
        "s" => 1000.0,
        _ => return None,
    };
    Some(number.parse::<f64>().ok()? * factor)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_output_of_wrk_is_read() {
        let text = "\
Running 5s test @ http://127.0.0.1:8080/
  1 threads and 64 connections
  Thread Stats   Avg      Stdev     Max   +/- Stdev
    Latency     1.02ms    1.21ms  50.11ms   99.00%
    Req/Sec    65.10k     3.20k   70.00k    50.00%
  Latency Distribution
     50%  750.00us
     75%    1.10ms
     90%    1.90ms
     99%    4.50ms
  325541 requests in 5.01s, 50.12MB read
  Socket errors: connect 0, read 3, write 0, timeout 0
  Non-2xx or 3xx responses: 7
Requests/sec:  64990.52
Transfer/sec:     10.00MB
";
        let load = read(text).unwrap();
        let figures = [load.requests, load.per_second, load.p50_ms, load.p99_ms];
        assert_eq!(format!("{figures:.2?}"), "[325541.00, 64990.52, 0.75, 4.50]");
        let trouble = load.trouble.unwrap();
        assert!(trouble.ends_with("timeout 0; Non-2xx or 3xx responses: 7"), "{trouble}");
    }
}
