//! `warren service logs`

use super::inspect::version;
use crate::client::{Client, ClientArgs, read_spec, request, service_error};
use crate::commands::Run;
use crate::error::{Error, Exit, Result};
use crate::flags::parse;
use crate::output::{self, Format};
use crate::task_output::write_line;
use clap::Args;
use jiff::civil::{DateTime, Time};
use jiff::{Timestamp, ZonedDateTime};
use std::cell::Cell;
use std::time::{Duration, SystemTime};
use warren_view::requests;
use warren_wire::v1;

/// Show the logs of a service
///
/// With --since, this includes tasks that were removed in the last seven days, and the first
/// failure of a crash loop. Their lines are marked with their node, as in `db.1@m1`. The logs of a
/// recently deleted service can be read too.
///
/// With --requests, it shows the requests of the last seven days that failed or took over a second,
/// from the proxies of all nodes. Query strings aren't kept. --node and --tail then apply to those
/// proxies.
#[derive(Args, Debug)]
#[command(after_help = examples!(
    "warren service logs web --tail 100 --follow",
    "warren service logs web.3 --since 10m",
    "warren service logs web --requests --since 12h"
))]
pub struct Logs {
    /// Service, or one task, as in web.3
    name: String,
    /// Keep showing new lines
    #[arg(long, short)]
    follow: bool,
    /// Number of lines to show from the end of each task's log
    #[arg(long, short = 'n', value_name = "LINES")]
    tail: Option<u32>,
    /// Show only lines since this time, as in 10m, 14:30, 2026-01-31 or 2026-01-31T12:00:00Z
    #[arg(long, value_name = "TIME", value_parser = since)]
    since: Option<u64>,
    /// Show only tasks on this node
    #[arg(long, value_name = "NODE")]
    node: Option<String>,
    /// Show only tasks that run this version, as in 3 or v3
    #[arg(long, value_name = "VERSION", value_parser = version)]
    version: Option<u32>,
    /// Show the time of each line
    #[arg(long, short)]
    timestamps: bool,
    /// Print the lines unchanged, without task names and without escaping control characters
    #[arg(long)]
    raw: bool,
    /// Show slow and failed requests instead of the tasks' output
    #[arg(long, conflicts_with = "raw")]
    requests: bool,
    /// Output format of --requests [default: table]
    #[arg(long, short, value_enum, value_name = "FORMAT", requires = "requests")]
    output: Option<Format>,
}

/// Reads a duration or a time as milliseconds since the Unix epoch.
pub fn since(text: &str) -> Result<u64, String> {
    let moment = parse_moment(text, &ZonedDateTime::now()).ok_or_else(|| {
        format!("{text:?} is not a time: write 10m, 14:30, 2026-01-31 or 2026-01-31T12:00:00Z")
    })?;
    u64::try_from(moment.as_millisecond()).map_err(|_| format!("{text:?} is before 1970"))
}

/// As in `docker logs` and `journalctl`, a time without an offset is local, here in the zone of
/// `now`.
fn parse_moment(text: &str, now: &ZonedDateTime) -> Option<Timestamp> {
    if let Ok(length) = parse::duration(text) {
        return now.timestamp().checked_sub(length).ok();
    }
    if let Ok(moment) = text.parse::<Timestamp>() {
        return Some(moment);
    }

    let local = match text.parse::<DateTime>() {
        Ok(local) => local,
        // ISO 8601 would take `10` for ten o'clock, but that's more likely a duration without its
        // unit.
        Err(_) if text.contains(':') => {
            let time: Time = text.parse().ok()?;
            let date = if time > now.time() { now.date().yesterday().ok()? } else { now.date() };
            date.to_datetime(time)
        }
        Err(_) => return None,
    };
    now.time_zone().to_timestamp(local).ok()
}

impl Run for Logs {
    async fn run(self, client: &ClientArgs) -> Result {
        if self.requests
            && let Some((service, _)) = self.name.split_once('.')
        {
            return Err(Error::usage("requests are logged for a whole service, not for one task")
                .hint(format!("name {service} instead")));
        }

        let client = client.connect().await?;
        if !self.requests {
            return show(&client, self.request(), |log| self.print(log)).await;
        }

        let is_empty = Cell::new(true);
        let print = |log: &v1::LogsResponse| {
            is_empty.set(false);
            log.request.as_deref().map_or(Ok(()), |request| self.print_request(request))
        };
        show(&client, self.request(), print).await?;
        if is_empty.get() {
            self.explain_no_requests(&client).await?;
        }
        self.warn_of_gaps(&client).await
    }
}

/// Prints the lines that `request` selects. If some can't be read, it says so and carries on with
/// the others.
///
/// # Errors
/// The request is refused, or the logs were incomplete.
pub async fn show(
    client: &Client,
    request: v1::LogsRequest,
    print: impl Fn(&v1::LogsResponse) -> Result,
) -> Result {
    let mut stream = client.tasks().logs(request).await.map_err(service_error)?.into_inner();

    let mut is_complete = true;
    while let Some(log) = output::while_read(stream.message()).await?? {
        if log.problem.is_empty() {
            print(&log)?;
        } else {
            is_complete = false;
            output::say(format_args!("{}: {}", writer(&log), log.problem));
        }
    }

    if is_complete { Ok(()) } else { Err(Error::new(Exit::Failed, "the logs are incomplete")) }
}

impl Logs {
    fn request(&self) -> v1::LogsRequest {
        let is_task = self.name.contains('.');
        v1::LogsRequest {
            service_id: if is_task { String::new() } else { self.name.clone() },
            task_id: if is_task { self.name.clone() } else { String::new() },
            follow: self.follow,
            tail: self.tail,
            since_unix_ms: self.since.unwrap_or_default(),
            archived: self.since.is_some(),
            requests: self.requests,
            node_id: self.node.clone().unwrap_or_default(),
            version: self.version.unwrap_or_default(),
            ..Default::default()
        }
    }

    fn print(&self, log: &v1::LogsResponse) -> Result {
        let mut line = Vec::with_capacity(log.line.len() + 64);
        if self.timestamps {
            line.extend(moment(log.at_unix_ns).bytes().chain(*b" "));
        }
        if !self.raw {
            line.extend(writer(log).bytes().chain(*b" | "));
        }
        write_line(line, log, self.raw)
    }

    fn print_request(&self, request: &v1::LoggedRequest) -> Result {
        match self.output.unwrap_or_default() {
            Format::Table => {
                let at = output::moment(request.at_unix_ms);
                output::line(format_args!(
                    "{at} {} | {}",
                    request.node,
                    requests::describe(request)
                ))
            }
            // One object per line, because a reader can't wait for the end of an endless stream.
            Format::Json => output::line(output::json_line(request)?),
            Format::Yaml => output::raw(format!("---\n{}", output::yaml(request)?)),
        }
    }

    /// Says so if a node wasn't recording for a part of the time, as after a power cut or a damaged
    /// file.
    async fn warn_of_gaps(&self, client: &Client) -> Result {
        // A short gap only shows in the finer periods.
        for period in [v1::Period::Week, v1::Period::Day, v1::Period::Hour] {
            let message = v1::GetServiceHistoryRequest {
                service_ids: vec![self.name.clone()],
                period: period.into(),
            };
            let response = client.services().get_service_history(request(message)).await?;
            let history = response.into_inner().histories.pop().unwrap_or_default();

            let since = self.since.unwrap_or_default();
            let is_gap = |point: &v1::HistoryPoint| point.partial && point.start_unix_ms >= since;
            if let Some(why) = history.missing.first()
                && history.points.iter().any(is_gap)
            {
                output::say(format_args!("warning: some requests may be missing. {why}"));
                break;
            }
        }
        Ok(())
    }

    /// An empty list is only good news if Warren sees the service's requests.
    async fn explain_no_requests(&self, client: &Client) -> Result {
        let service = client.service(&self.name).await?.service.unwrap_or_default();
        let name = &self.name;
        if !read_spec(service.spec)?.is_proxied() {
            output::say(format_args!(
                "{name} has no route or published port, so Warren may not see its requests"
            ));
        } else if service.ready == Some(0) {
            output::say(format_args!(
                "nothing was logged, but {name} has no ready task, and closed ports aren't logged"
            ));
        } else if let Some(version) = self.version {
            output::say(format_args!("no slow or failed requests to v{version} were logged"));
        } else {
            output::say("no slow or failed requests were logged");
        }
        Ok(())
    }
}

/// The source of a line or a problem: a task, or a node's archive or request log. A task's version
/// and its id tell those of a slot apart.
fn writer(log: &v1::LogsResponse) -> String {
    let v1::LogsResponse { task, version, task_id, node, .. } = log;
    if task_id.is_empty() && node.is_empty() {
        return task.clone();
    }
    match (log.archived, task_id.is_empty()) {
        (false, false) => format!("{task} v{version} {task_id}"),
        (false, true) => format!("requests to {task} on {node}"),
        // `service ps` no longer says where it ran.
        (true, false) => format!("{task} v{version} {task_id}@{node}"),
        (true, true) => format!("removed tasks of {task} on {node}, if any"),
    }
}

fn moment(unix_ns: u64) -> String {
    let moment = SystemTime::UNIX_EPOCH + Duration::from_nanos(unix_ns);
    humantime::format_rfc3339_millis(moment).to_string()
}

#[cfg(test)]
mod tests {
    use super::*;
    use clap::{Command, FromArgMatches};

    #[test]
    fn logs_can_be_filtered_by_version_and_node() {
        let words = ["logs", "web", "--node", "worker-2", "--version", "v3"];
        let matches = Logs::augment_args(Command::new("logs")).get_matches_from(words);
        let asked = Logs::from_arg_matches(&matches).unwrap().request();
        let (service_id, node_id) = ("web".to_owned(), "worker-2".to_owned());
        let expected = v1::LogsRequest { service_id, node_id, version: 3, ..Default::default() };
        assert_eq!(asked, expected);
    }

    #[test]
    fn since_takes_a_bare_date_or_time_as_local() {
        let now: ZonedDateTime = "2026-01-31T09:00:00+01:00[Europe/Berlin]".parse().unwrap();
        for (text, expected) in [
            ("10m", "2026-01-31T07:50:00Z"),
            ("08:30", "2026-01-31T07:30:00Z"),
            ("23:15:20", "2026-01-30T22:15:20Z"),
            ("2025-07-01", "2025-06-30T22:00:00Z"),
            ("2026-01-30 12:00", "2026-01-30T11:00:00Z"),
            ("2026-01-30T12:00:00Z", "2026-01-30T12:00:00Z"),
            ("2026-01-30T12:00:00-05:00", "2026-01-30T17:00:00Z"),
        ] {
            assert_eq!(parse_moment(text, &now), expected.parse().ok(), "{text}");
        }
        assert_eq!([parse_moment("10", &now), parse_moment("25:00", &now)], [None; 2]);
    }

    #[test]
    fn tasks_in_the_same_slot_are_distinguishable() {
        let log = |id: &str, version| v1::LogsResponse {
            task: "web.1".to_owned(),
            task_id: id.to_owned(),
            version,
            ..Default::default()
        };
        assert_eq!(writer(&log("t7", 2)), "web.1 v2 t7");
        assert_ne!(writer(&log("t7", 2)), writer(&log("t9", 2)));
    }
}
