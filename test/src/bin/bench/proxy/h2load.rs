//! Load from `h2load`, a client that speaks HTTP/1 and HTTP/2, with and without TLS.

use std::net::SocketAddr;

use anyhow::{Context as _, ensure};
use tokio::process::Command;

use super::HOST;

/// What a client sends. Each is a scheme with more options of `h2load`.
pub(super) type Kind = (&'static str, &'static [&'static str]);

/// HTTP/1 over TLS.
pub(super) const HTTP1: Kind = ("https", &["--h1"]);
/// HTTP/2 over TLS, with ten requests at a time on each connection.
pub(super) const HTTP2: Kind = ("https", &["--max-concurrent-streams=10"]);
/// gRPC calls without a message, over HTTP/2 without TLS, also ten at a time.
pub(super) const GRPC: Kind = (
    "http",
    &[
        "--max-concurrent-streams=10",
        "--header=:method: POST",
        "--header=content-type: application/grpc",
        "--header=te: trailers",
    ],
);

/// Sends as many requests as possible for five seconds, on 64 connections.
pub(super) const FIVE_SECONDS: &[&str] = &["--duration=5", "--clients=64"];
/// Sends one request on each of 4,000 new connections, which is as many as a port's listen backlog
/// holds.
pub(super) const NEW_CONNECTIONS: &[&str] = &["--requests=4000", "--clients=4000"];
/// Sends a single request.
pub(super) const ONCE: &[&str] = &["--requests=1", "--clients=1", "--threads=1"];

/// The result of a run.
#[derive(Debug)]
pub(super) struct Load {
    pub(super) per_second: f64,
    /// How the requests ended, if some have failed.
    pub(super) trouble: Option<String>,
}

/// Sends requests to `address`. It uses half of the cores, so that the others have some left.
pub(super) async fn run(
    address: SocketAddr,
    (scheme, options): Kind,
    extent: &[&str],
) -> anyhow::Result<Load> {
    let threads = (super::cores() / 2).clamp(1, 64);
    let mut h2load = Command::new("h2load");
    h2load.arg(format!("--threads={threads}")).args(extent).args(options);
    h2load.arg(format!("--connect-to={address}")).arg(format!("{scheme}://{HOST}/"));
    let output = h2load.kill_on_drop(true).output().await.context("h2load starts")?;
    let text = String::from_utf8_lossy(&output.stdout);
    ensure!(output.status.success(), "h2load: {text}{}", String::from_utf8_lossy(&output.stderr));
    let load = read(&text).with_context(|| format!("h2load has another output: {text}"))?;
    ensure!(load.per_second > 0.0, "no request got a response: {text}");
    Ok(load)
}

fn read(text: &str) -> Option<Load> {
    let after = |begin: &str| text.lines().find_map(|line| line.strip_prefix(begin));
    let (_, rate) = after("finished in ")?.split_once(", ")?;
    let (requests, codes) = (after("requests: ")?, after("status codes: ")?);
    let is_good = requests.contains(" 0 failed, 0 errored, 0 timeout")
        && codes.contains(" 0 3xx, 0 4xx, 0 5xx");
    Some(Load {
        per_second: rate.split_once(" req/s")?.0.parse().ok()?,
        trouble: (!is_good).then(|| format!("{requests}; {codes}")),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_output_of_h2load_is_read() {
        let text = "\
starting benchmark...
TLS Protocol: TLSv1.3
Application protocol: h2

finished in 5.00s, 64990.52 req/s, 10.00MB/s
requests: 324953 total, 325017 started, 324953 done, 324953 succeeded, 0 failed, 0 errored, 0 timeout
status codes: 324953 2xx, 0 3xx, 0 4xx, 0 5xx
traffic: 50.00MB (52428800) total, 10.00MB (10485760) headers (space savings 30.00%), 1.00MB (1048576) data
";
        let load = read(text).unwrap();
        assert_eq!((format!("{:.2}", load.per_second).as_str(), load.trouble), ("64990.52", None));
        let failed = read(&text.replace(" 0 5xx", " 7 5xx")).unwrap().trouble.unwrap();
        assert!(failed.ends_with("0 4xx, 7 5xx"), "{failed}");
    }
}
