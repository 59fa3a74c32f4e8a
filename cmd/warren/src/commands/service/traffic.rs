//! `warren service traffic`

use crate::client::{Client, ClientArgs, Update};
use crate::commands::Run;
use crate::error::Result;
use crate::output::{self, Format, OutputArgs};
use crate::progress::ProgressLines;
use crate::rollout::share;
use clap::Args;
use std::io::IsTerminal;
use warren_core::units::counted;
use warren_view::format::{latency, percent, rate};
use warren_wire::v1;

/// How many messages without requests the command skips at first. Nodes begin to count when
/// somebody watches, and their first reports arrive after the first message.
const SKIPS_MAX: u32 = 2;

/// Show requests, errors and latency of a service by version
///
/// Warren sees the requests that come through a published port, a route or a virtual address.
/// Clients that find tasks by DNS connect to them directly, and are not counted. A connection
/// without HTTP counts as one request.
///
/// On a terminal, the table is updated in place until you press Ctrl-C. Otherwise, each change is a
/// line on standard output. If a manager fails, the command fails over to another one.
#[derive(Args, Debug)]
#[command(after_help = examples!("warren service traffic web"))]
pub struct Traffic {
    /// Name or ID of the service
    name: String,
    /// Print the traffic of the last seconds once, and exit
    #[arg(long)]
    once: bool,
    #[command(flatten)]
    output: OutputArgs,
}

/// What the command has shown last.
struct Screen {
    /// The part of the terminal that is redrawn. Absent if each change is a line.
    live: Option<ProgressLines>,
    last: String,
}

impl Run for Traffic {
    async fn run(self, client: &ClientArgs) -> Result {
        let client = client.connect().await?;
        let is_table = self.output.output == Format::Table && !self.once;
        let is_live = is_table && output::live() && std::io::stdout().is_terminal();
        let mut screen = Screen { live: is_live.then(ProgressLines::new), last: String::new() };
        if let Some(live) = &mut screen.live {
            live.show(vec![format!("{}: counting requests", self.name)]);
        }

        let end = tokio::select! {
            end = self.follow(&client, &mut screen) => end,
            _ = tokio::signal::ctrl_c(), if is_live => Ok(()),
        };

        if let Some(live) = &screen.live {
            // The last table stays on the terminal.
            live.end();
            output::page(&screen.last)?;
        }
        end
    }
}

impl Traffic {
    async fn follow(&self, client: &Client, screen: &mut Screen) -> Result {
        let mut watch = client.watch(v1::WatchTrafficRequest { service_id: self.name.clone() });
        let mut skips_left = SKIPS_MAX;

        loop {
            match watch.next().await? {
                Update::Seen(traffic) if traffic.nodes == 0 && skips_left > 0 => skips_left -= 1,
                Update::Seen(traffic) => {
                    skips_left = 0;
                    self.show(&traffic, screen)?;
                    if self.once {
                        return Ok(());
                    }
                }
                Update::Lost(why) => {
                    skips_left = SKIPS_MAX;
                    let why = format!("{}: {why}", self.name);
                    match &mut screen.live {
                        Some(live) => live.show(vec![why]),
                        None => output::say(why),
                    }
                }
            }
        }
    }

    fn show(&self, traffic: &v1::WatchTrafficResponse, screen: &mut Screen) -> Result {
        let text = match self.output.output {
            Format::Json => return output::line(output::json_line(traffic)?),
            Format::Yaml => return output::raw(format!("---\n{}", output::yaml(traffic)?)),
            Format::Table if self.once || screen.live.is_some() => table(&self.name, traffic),
            Format::Table => line(&self.name, traffic),
        };

        match &mut screen.live {
            Some(live) => live.show(text.lines().map(str::to_owned).collect()),
            None if text == screen.last => {}
            None => output::page(&text)?,
        }
        screen.last = text;
        Ok(())
    }
}

fn table(name: &str, traffic: &v1::WatchTrafficResponse) -> String {
    if traffic.nodes == 0 {
        return no_requests_message(name);
    }

    let rows = traffic.versions.iter().map(|stats| {
        vec![
            format!("v{}", stats.version),
            stats.per_mille.map_or_else(|| "per task".to_owned(), share),
            rate(stats.requests_per_second),
            rate(stats.errors_per_second),
            percent(stats.error_share),
            time(stats.p50_ms),
            time(stats.p95_ms),
            time(stats.p99_ms),
            stats.in_flight.to_string(),
        ]
    });

    let (unit, rate_heading) =
        if are_connections(traffic) { ("connections", "CONN/S") } else { ("requests", "REQ/S") };
    let header =
        ["VERSION", "TRAFFIC", rate_heading, "ERR/S", "ERRORS", "P50", "P95", "P99", "IN FLIGHT"];
    let nodes = counted(traffic.nodes, "node");
    format!("{name}: {unit} through {nodes}\n{}", output::table(&header, rows))
}

/// The traffic in one line, with the most important numbers.
fn line(name: &str, traffic: &v1::WatchTrafficResponse) -> String {
    if traffic.nodes == 0 {
        return no_requests_message(name);
    }
    let unit = if are_connections(traffic) { "conn" } else { "req" };
    let versions = traffic.versions.iter().map(|stats| {
        let requests = rate(stats.requests_per_second);
        let errors = percent(stats.error_share);
        format!(
            "v{} {requests} {unit}/s, {errors} errors, p95 {}",
            stats.version,
            time(stats.p95_ms)
        )
    });
    format!("{name}: {}\n", versions.collect::<Vec<_>>().join("; "))
}

/// Whether the protocol isn't HTTP. Only a connection succeeds without a response time.
fn are_connections(traffic: &v1::WatchTrafficResponse) -> bool {
    traffic.versions.iter().all(|stats| stats.p50_ms.is_none())
        && traffic.versions.iter().any(|stats| stats.requests_per_second > stats.errors_per_second)
}

fn no_requests_message(name: &str) -> String {
    format!("{name}: no requests yet; refused requests and clients that use DNS are not counted\n")
}

fn time(ms: Option<f64>) -> String {
    ms.map_or_else(|| "-".to_owned(), latency)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn canary() -> v1::WatchTrafficResponse {
        let old = v1::VersionTraffic {
            version: 1,
            per_mille: Some(900),
            requests_per_second: 1_234.6,
            errors_per_second: 0.5,
            error_share: 0.0004,
            p50_ms: Some(2.34),
            p95_ms: Some(45.2),
            p99_ms: Some(1_260.0),
            in_flight: 12,
        };
        let new = v1::VersionTraffic { version: 2, per_mille: Some(100), ..Default::default() };
        v1::WatchTrafficResponse { versions: vec![old, new], nodes: 3 }
    }

    #[test]
    fn guide_sample_is_current() {
        let mut seen = canary();
        seen.versions[1] = v1::VersionTraffic {
            version: 2,
            per_mille: Some(100),
            requests_per_second: 137.0,
            errors_per_second: 0.1,
            in_flight: 1,
            ..seen.versions[0]
        };
        crate::tests::sample("traffic.md", "# warren service traffic web", &table("web", &seen));
    }

    // req: C8, D36
    #[test]
    fn each_version_has_its_requests_errors_and_latency() {
        assert_eq!(
            table("web", &canary()),
            "\
web: requests through 3 nodes
VERSION  TRAFFIC  REQ/S  ERR/S  ERRORS  P50    P95   P99   IN FLIGHT
v1       90%      1235   0.5    <0.1%   2.3ms  45ms  1.3s  12
v2       10%      0.0    0.0    0.0%    -      -     -     0
"
        );
        assert_eq!(
            line("web", &canary()),
            "web: v1 1235 req/s, <0.1% errors, p95 45ms; v2 0.0 req/s, 0.0% errors, p95 -\n"
        );
    }

    #[test]
    fn idle_service_explains_which_clients_are_not_counted() {
        let silent = v1::WatchTrafficResponse { nodes: 0, ..canary() };
        for text in [table("web", &silent), line("web", &silent)] {
            assert!(text.contains("no requests") && text.contains("DNS"), "{text}");
        }
    }
}
