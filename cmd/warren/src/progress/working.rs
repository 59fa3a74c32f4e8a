//! Holds back a command's success while the cluster says that its services don't work.
//!
//! The cluster decides what each problem means for that. This only decides how long to wait for it
//! to clear.

use super::args::{MissingCertificate, WaitArgs};
use crate::client::{Client, failover_request};
use crate::error::{Error, Exit, Result};
use crate::output;
use crate::problems::{self, Subject};
use std::collections::BTreeMap;
use std::time::{Duration, Instant};
use warren_wire::v1::{self, NodeProblemKind, ProblemImpact, ProblemKind, ProblemUrgency};

/// Shorter than the default restart delay, so that no crash is missed.
const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// By then, the default restart policy has forgotten a task's crashes.
const RECOVERY_TIMEOUT: Duration = Duration::from_secs(300);
/// A service without a ready task may only be restarting, but mustn't keep a pipeline waiting for
/// long.
const RESTART_TIMEOUT: Duration = Duration::from_secs(60);
/// An order for a certificate takes a few seconds.
const ORDER_TIMEOUT: Duration = Duration::from_secs(60);
/// Firewalls and hostnames are checked every 10s, so a problem may be from before the user fixed
/// it.
const RECHECK_TIMEOUT: Duration = Duration::from_secs(15);
/// How many problems are shown.
const SHOWN: usize = 6;

/// Checks an app or a service that a command leaves unchanged, so that repeating a failed CI job
/// doesn't make it pass.
///
/// # Errors
/// It doesn't work or is replaced meanwhile, and the command isn't detached.
pub async fn check_unchanged(client: &Client, subject: Subject<'_>, wait: &WaitArgs) -> Result {
    if wait.detach {
        return Ok(());
    }
    let (Subject::App(name) | Subject::Service(name)) = subject;
    let opening = format!("{name} is unchanged, and doesn't work");
    check(client, subject, &opening, &wait.awaiting_certificates()).await
}

/// Checks a service before a command says that it's up or live.
///
/// # Errors
/// It doesn't work, or is replaced meanwhile.
pub async fn check_working(client: &Client, name: &str, wait: &WaitArgs) -> Result {
    let opening = format!("the change is complete, but {name} doesn't work");
    check(client, Subject::Service(name), &opening, wait).await
}

/// Checks an app whose services have all been started or restarted.
///
/// # Errors
/// It doesn't work, or is replaced meanwhile.
pub async fn check_app(client: &Client, name: &str, wait: &WaitArgs) -> Result {
    let opening = format!("all services have started, but {name} doesn't work");
    check(client, Subject::App(name), &opening, wait).await
}

/// Waits until `subject` works with the versions that it has now.
async fn check(client: &Client, subject: Subject<'_>, opening: &str, wait: &WaitArgs) -> Result {
    let before = versions(client, subject).await?;
    let read = async || problems::read_for(client, subject).await;
    let mut blocking = Box::pin(read()).await?;
    blocking.retain(|problem| blocks(problem, wait));
    await_working(read, opening, wait).await?;
    if blocking.is_empty() {
        return Ok(());
    }

    // A rollback clears a problem too, but then it's another version that works.
    let after = versions(client, subject).await?;
    for name in blocking.iter().flat_map(|problem| &problem.services) {
        if let Some(version) = before.get(name)
            && after.get(name) != Some(version)
        {
            let why = format!("v{version} of {name} didn't work, and was rolled back or replaced");
            let hint = format!("see `warren rollout status {name}`");
            return Err(Error::new(Exit::Failed, why).hint(hint));
        }
    }
    Ok(())
}

/// The version that each service of `subject` should run, by the service's name.
async fn versions(client: &Client, subject: Subject<'_>) -> Result<BTreeMap<String, u32>> {
    let names = match subject {
        Subject::App(app) => {
            let request = failover_request(v1::GetAppRequest { app: app.to_owned() });
            client.apps().get_app(request).await?.into_inner().app.unwrap_or_default().services
        }
        Subject::Service(name) => vec![name.to_owned()],
    };

    let mut versions = BTreeMap::new();
    for name in names {
        let request = failover_request(v1::GetServiceRequest { service_id: name.clone() });
        let service = match client.services().get_service(request).await {
            Ok(response) => response.into_inner().service.unwrap_or_default(),
            // An app still lists the services that are being deleted.
            Err(status) if status.code() == tonic::Code::NotFound => continue,
            Err(status) => return Err(status.into()),
        };
        versions.insert(name, service.version);
    }
    Ok(versions)
}

/// Waits until `read` returns no problem that stands in the way of success. Warns of the others,
/// and returns them.
///
/// # Errors
/// One hasn't cleared in its time, or the user has stopped waiting. The message starts with
/// `opening`.
pub async fn await_working(
    read: impl AsyncFn() -> Result<Vec<v1::Problem>>,
    opening: &str,
    wait: &WaitArgs,
) -> Result<Vec<v1::Problem>> {
    let wait = wait.with_shared_timeout();
    let began = Instant::now();
    let mut has_announced = false;
    loop {
        let (blocking, others): (Vec<_>, Vec<_>) =
            Box::pin(read()).await?.into_iter().partition(|problem| blocks(problem, &wait));
        let Some(first) = blocking.first() else {
            warn_of(&others);
            return Ok(others);
        };

        if let Some(lasting) = blocking.iter().find(|problem| began.elapsed() >= timeout(problem)) {
            return Err(describe(Exit::Failed, opening, &blocking).hint(hint(lasting)));
        }
        if !has_announced && first.impact() == ProblemImpact::Unsettled {
            output::say(announcement(first));
            has_announced = true;
        }

        tokio::select! {
            () = tokio::time::sleep(POLL_INTERVAL) => {}
            () = wait.interruption() => {
                let error = describe(Exit::Unfinished, &format!("{opening} yet"), &blocking);
                return Err(error.hint(hint(first)));
            }
        }
    }
}

/// Prints the problems that are news to whoever has just made a change.
pub fn warn_of(found: &[v1::Problem]) {
    let is_news = |problem: &&v1::Problem| {
        matches!(problem.urgency(), ProblemUrgency::High | ProblemUrgency::Low)
            || problem.kind() == ProblemKind::ReleaseDegraded
    };
    for problem in found.iter().filter(is_news).take(SHOWN) {
        output::say(format_args!("warning: {}", problems::line(problem)));
    }
}

fn blocks(problem: &v1::Problem, wait: &WaitArgs) -> bool {
    let is_tolerated = problem.kind() == ProblemKind::Certificate
        && wait.missing_certificate == MissingCertificate::Warn;
    problem.impact() != ProblemImpact::Warning && !is_tolerated
}

fn timeout(problem: &v1::Problem) -> Duration {
    match (problem.impact(), problem.kind()) {
        (ProblemImpact::Unsettled, ProblemKind::Certificate) => ORDER_TIMEOUT,
        (ProblemImpact::Unsettled, ProblemKind::TasksMissing) => RESTART_TIMEOUT,
        (ProblemImpact::Unsettled, _) => RECOVERY_TIMEOUT,
        (_, ProblemKind::Certificate) => RECHECK_TIMEOUT,
        _ if is_firewalled(problem) => RECHECK_TIMEOUT,
        _ => Duration::ZERO,
    }
}

fn is_firewalled(problem: &v1::Problem) -> bool {
    let reported = problem.node_problem.as_ref();
    reported.is_some_and(|reported| reported.kind() == NodeProblemKind::PortFirewalled)
}

fn announcement(problem: &v1::Problem) -> String {
    let name = &problem.name;
    match problem.kind() {
        ProblemKind::Certificate => format!("{name}: waiting for its certificate"),
        ProblemKind::CrashLooping => {
            format!("{name} has crashed recently; waiting to see whether it stays up")
        }
        ProblemKind::FailingPages if problem.urgency() == ProblemUrgency::Resolved => {
            format!("{name}: checking the pages that have worked before")
        }
        ProblemKind::Incomplete => "waiting until the leader has heard from all nodes".to_owned(),
        _ => format!("{} Waiting to see whether it recovers.", problems::line(problem)),
    }
}

fn describe(exit: Exit, opening: &str, found: &[v1::Problem]) -> Error {
    let lines: Vec<_> = found.iter().take(SHOWN).map(problems::line).collect();
    Error::new(exit, format!("{opening}:\n  {}", lines.join("\n  ")))
}

fn hint(problem: &v1::Problem) -> String {
    let name = &problem.name;
    match problem.kind() {
        ProblemKind::CrashLooping | ProblemKind::FailingPages => {
            format!("see `warren service logs {name}`")
        }
        ProblemKind::TasksFailed => failure_hint(name),
        ProblemKind::Certificate => {
            "Warren keeps trying, so you needn't deploy again; see `warren certificate ls`"
                .to_owned()
        }
        _ if is_firewalled(problem) => {
            "it's reachable once the port is open; `warren status` lists all closed ports"
                .to_owned()
        }
        ProblemKind::NodeReported => {
            "free the port or publish another one; Warren keeps trying to open it".to_owned()
        }
        _ => format!("see `{}`", problem.command),
    }
}

/// The hint for a task that has failed, and isn't restarted.
pub(super) fn failure_hint(name: &str) -> String {
    format!("`warren service logs {name}` shows why; `warren service restart {name}` runs it again")
}
