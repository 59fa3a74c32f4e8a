//! The checks that ask the cluster's managers, or this machine's running node.

use super::Check;
use super::Status::{self, Failed, Skipped, Warning};
use crate::config::{Join, NodeConfig};
use crate::error::{Error, Kind, Result, failed};
use crate::identity::known_managers::stranded_advice;
use crate::identity::{AUTHORITY, Member, join};
use crate::status::ready::Report;
use crate::storage::data_dir::RunInfo;
use futures::future::join_all;
use ipnet::Ipv4Net;
use jiff::Timestamp;
use std::net::SocketAddr;
use std::time::Duration;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::time::timeout;
use warren_core::objects::credentials::clock_skew_error;
use warren_core::time::WallTime;
use warren_wire::channel::connect_by_ca;
use warren_wire::internal::GetManagersRequest;
use warren_wire::internal::membership_client::MembershipClient;

const TIMEOUT: Duration = Duration::from_secs(5);
/// A smaller difference between two clocks could be the response's delay.
const SKEW_NOTICED: Duration = Duration::from_secs(10);
/// How much of the node's report is read.
const REPORT_BYTES_MAX: u64 = 1 << 20;

/// The results of querying the managers.
pub(super) struct Managers {
    pub(super) checks: Vec<Check>,
    /// The pool of the cluster that this machine has, joins or would create.
    pub(super) pool: Option<Ipv4Net>,
}

struct Response {
    pool: Option<Ipv4Net>,
    clock: Check,
}

pub(super) async fn check_managers(config: &NodeConfig, member: Option<&Member>) -> Managers {
    let mut found = match (member, &config.join) {
        (Some(member), _) => check_as_member(config, member).await,
        (None, Some(join)) => check_before_joining(join).await,
        (None, None) => Managers { checks: Vec::new(), pool: Some(config.pool) },
    };

    if !found.checks.iter().any(|check| check.name == "clock") {
        found.checks.push(Check::new("clock", Skipped, "there's no other manager to compare with"));
    }
    found
}

async fn check_as_member(config: &NodeConfig, member: &Member) -> Managers {
    let authority = std::fs::read_to_string(config.data_dir.join(AUTHORITY)).unwrap_or_default();
    let others: Vec<_> =
        member.managers.iter().filter(|manager| manager.node != member.node).collect();
    let responses =
        join_all(others.iter().map(|manager| query_manager(&manager.address, &authority))).await;

    let mut checks = Vec::new();
    let mut silent = 0;
    for (manager, response) in others.iter().zip(responses) {
        match response {
            Ok(response) => checks.extend([responds(&manager.address), response.clock]),
            Err(error) => {
                checks.push(no_response(&manager.address, Failed, &error));
                silent += 1;
            }
        }
    }

    if silent > others.len() / 2 {
        checks.push(Check::new("managers", Warning, stranded_advice()));
    }
    Managers { checks, pool: Some(member.pool) }
}

async fn check_before_joining(Join { manager, token }: &Join) -> Managers {
    let only = |check| Managers { checks: vec![check], pool: None };

    let Some(token) = token else {
        return only(Check::new("managers", Skipped, "--join needs --token"));
    };
    let authority = match join::authority_of(manager, token).await {
        Ok(authority) => authority,
        Err(error) => return only(Check::new("managers", Failed, error)),
    };

    match query_manager(manager, &authority).await {
        Ok(Response { pool, clock }) => Managers { checks: vec![responds(manager), clock], pool },
        // A join has a longer timeout, and may yet succeed.
        Err(error) => only(no_response(manager, Warning, &error)),
    }
}

fn responds(address: &str) -> Check {
    Check::new("managers", Status::Ok, format!("{address} responds"))
}

fn no_response(address: &str, status: Status, error: &Error) -> Check {
    Check::new("managers", status, format!("{address}: {error}. Run `warren doctor` there"))
}

async fn query_manager(address: &str, authority: &str) -> Result<Response> {
    let call = async {
        let channel = connect_by_ca(address, authority).await.map_err(failed)?;
        Result::<_>::Ok(MembershipClient::new(channel).get_managers(GetManagersRequest {}).await?)
    };
    let response = timeout(TIMEOUT, call)
        .await
        .map_err(|_| Error::new(Kind::Unreachable, "no response"))??;

    let date = response.metadata().get("date").and_then(|date| date.to_str().ok());
    let clock = match date.and_then(|date| jiff::fmt::rfc2822::parse(date).ok()) {
        Some(remote) => compare_clocks(Timestamp::now(), remote.timestamp(), address),
        None => Check::new("clock", Skipped, format!("{address} doesn't tell its time")),
    };
    Ok(Response { pool: response.get_ref().pool.parse().ok(), clock })
}

fn compare_clocks(local: Timestamp, remote: Timestamp, manager: &str) -> Check {
    let wall = |time: Timestamp| WallTime(time.as_millisecond().unsigned_abs());
    if let Some(why) = clock_skew_error(wall(local), wall(remote), |time| time.to_string()) {
        return Check::new("clock", Failed, why);
    }

    let skew = local.duration_since(remote).unsigned_abs();
    if skew < SKEW_NOTICED {
        return Check::new(
            "clock",
            Status::Ok,
            format!("within {}s of {manager}", SKEW_NOTICED.as_secs()),
        );
    }
    let message = format!(
        "the clock differs from that of {manager} by {}s. Run `sudo timedatectl set-ntp true` on both",
        skew.as_secs()
    );
    Check::new("clock", Warning, message)
}

/// The problems that the running node has found, including those of its network probes.
pub(super) async fn check_node(run: Option<RunInfo>, has_containers: bool) -> Vec<Check> {
    let Some(run) = run else {
        return vec![Check::new("paths", Skipped, "they're probed once the node is running")];
    };
    let Some(address) = run.http else {
        return vec![Check::new("paths", Skipped, "the node has --http off: see `warren status`")];
    };
    let Ok(Some(report)) = timeout(TIMEOUT, read_report(address)).await else {
        return vec![Check::new("node", Failed, format!("it doesn't respond at {address}"))];
    };

    let mut checks = Vec::new();
    for problem in report.problems.iter().chain(&report.warnings) {
        checks.push(Check::new("node", Warning, problem));
    }
    if !has_containers {
        return checks;
    }

    match report.broken_paths {
        None => checks.push(Check::new("paths", Skipped, "the node's probes have no results yet")),
        Some(broken) if broken.is_empty() => {
            checks.push(Check::new(
                "paths",
                Status::Ok,
                "probes from the container network get through",
            ));
        }
        Some(broken) => checks.extend(broken.iter().map(|why| Check::new("paths", Failed, why))),
    }
    checks
}

async fn read_report(address: SocketAddr) -> Option<Report> {
    let mut stream = TcpStream::connect(address).await.ok()?;
    stream.write_all(b"GET /readyz HTTP/1.0\r\nHost: localhost\r\n\r\n").await.ok()?;

    let mut response = String::new();
    stream.take(REPORT_BYTES_MAX).read_to_string(&mut response).await.ok()?;
    let (_, body) = response.split_once("\r\n\r\n")?;
    serde_json::from_str(body).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn skew_is_a_warning_before_it_prevents_a_join() {
        let at = |second: i64| Timestamp::from_second(1_800_000_000 + second).unwrap();
        let found = [2, -60, 600].map(|skew| compare_clocks(at(skew), at(0), "m1").status);
        assert_eq!(found, [Status::Ok, Warning, Failed]);
    }
}
