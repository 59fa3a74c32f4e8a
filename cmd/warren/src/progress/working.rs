//! Holds back a command's success while the cluster says that its services don't work.
//!
//! The cluster decides what each problem means for that. This only decides how long to wait for it to clear.

use super::args::{MissingCertificate, WaitArgs};
use crate::client::Client;
use crate::error::{Error, Exit, Result};
use crate::output;
use crate::problems::{self, Subject};
use std::time::{Duration, Instant};
use warren_wire::v1::{self, NodeProblemKind, ProblemImpact, ProblemKind, ProblemUrgency};

/// Shorter than the default restart delay, so that no crash is missed.
const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// By then, the default restart policy has forgotten a task's crashes.
const RECOVERY_TIMEOUT: Duration = Duration::from_secs(300);
/// An order for a certificate takes a few seconds.
const ORDER_TIMEOUT: Duration = Duration::from_secs(60);
/// Firewalls and hostnames are checked every 10s, so a problem may be from before the user fixed it.
const RECHECK_TIMEOUT: Duration = Duration::from_secs(15);
/// How many problems are shown.
const SHOWN: usize = 6;

/// Checks an app or a service that a command leaves unchanged, so that repeating a failed CI job doesn't make it pass.
///
/// # Errors
/// It doesn't work, and the command isn't detached.
pub async fn check_unchanged(client: &Client, subject: Subject<'_>, wait: &WaitArgs) -> Result {
    if wait.detach {
        return Ok(());
    }
    let read = async || problems::read_for(client, subject).await;
    let (Subject::App(name) | Subject::Service(name)) = subject;
    let opening = format!("{name} is unchanged, and doesn't work");
    await_working(read, &opening, &wait.awaiting_certificates()).await.map(drop)
}

/// Checks a service before a command says that it's up or live.
///
/// # Errors
/// It doesn't work.
pub async fn check_working(client: &Client, name: &str, wait: &WaitArgs) -> Result {
    let read = async || problems::read_for(client, Subject::Service(name)).await;
    let opening = format!("the change is complete, but {name} doesn't work");
    await_working(read, &opening, wait).await.map(drop)
}

/// Waits until `read` returns no problem that stands in the way of success. Warns of the others, and returns them.
///
/// # Errors
/// One hasn't cleared in its time, or the user has stopped waiting. The message starts with `opening`.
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
        _ => "waiting until the leader has heard from all nodes".to_owned(),
    }
}

fn describe(exit: Exit, opening: &str, found: &[v1::Problem]) -> Error {
    let lines: Vec<_> = found.iter().take(SHOWN).map(problems::line).collect();
    Error::new(exit, format!("{opening}:\n  {}", lines.join("\n  ")))
}

fn hint(problem: &v1::Problem) -> String {
    let name = &problem.name;
    match problem.kind() {
        ProblemKind::CrashLooping => format!("see `warren service logs {name}`"),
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
