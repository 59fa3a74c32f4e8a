//! Checks that a service works before a command reports success, and says what to do if it doesn't.

use super::args::WaitArgs;
use super::https::check_https;
use crate::client::Client;
use crate::error::{Error, Exit, Result};
use crate::output;
use std::time::{Duration, Instant};
use warren_wire::v1::{self, ServiceStatus, TaskPhase};

/// How long a node may take to report that its firewall has changed.
const FIREWALL_WAIT_SECONDS: u32 = 10;
/// By then, the default restart policy has forgotten a task's crashes.
const RECOVERY_TIMEOUT: Duration = Duration::from_secs(300);
/// Shorter than the default restart delay, so that no crash is missed.
const RECOVERY_POLL: Duration = Duration::from_millis(500);

/// Checks a service that a command leaves unchanged, so that repeating a failed CI job doesn't make it pass.
///
/// # Errors
/// It has a [`fault`] or lacks a certificate, and the command isn't detached.
pub async fn check_unchanged(
    client: &Client,
    name: &str,
    service: &v1::Service,
    wait: &WaitArgs,
) -> Result {
    if wait.detach {
        return Ok(());
    }

    // The user may have just opened the port, so give its node time to notice and report that.
    let mut service = service.clone();
    for _ in 0..FIREWALL_WAIT_SECONDS {
        if !is_firewalled(&service) {
            break;
        }
        tokio::time::sleep(Duration::from_secs(1)).await;
        service = client.service(name).await?.service.unwrap_or_default();
    }

    let opening = format!("{name} is unchanged, and");
    check_fault(client, name, &service, &opening, wait).await?;
    check_https(client, &service, &opening, &wait.awaiting_certificates()).await
}

/// Fails if the service has a [`fault`]. `opening` is the start of the error's sentence.
async fn check_fault(
    client: &Client,
    name: &str,
    service: &v1::Service,
    opening: &str,
    wait: &WaitArgs,
) -> Result {
    let service = &tokio::select! {
        // A service that needs no wait passes, even if the time is up.
        biased;
        result = await_recovery(client, name, service.clone()) => result?,
        () = wait.interruption() => {
            let why = format!("{opening} has crashed recently, and may crash again");
            return Err(Error::new(Exit::Unfinished, why).hint(fault_hint(name, service)));
        }
    };
    let Some(fault) = fault(service) else { return Ok(()) };
    let mut message = format!("{opening} {fault}");

    if service.status() == ServiceStatus::Failed
        && let Ok(details) = client.service(name).await
    {
        let is_cause =
            |task: &&v1::Task| task.phase() == TaskPhase::Failed && task.version == service.version;
        if let Some(task) = details.tasks.iter().find(is_cause) {
            message += &format!(": {}", task.detail);
        }
    }
    Err(Error::new(Exit::Failed, message).hint(fault_hint(name, service)))
}

/// Waits until a service that's up again after its crashes has recovered, or has crashed once more.
async fn await_recovery(
    client: &Client,
    name: &str,
    mut service: v1::Service,
) -> Result<v1::Service> {
    let began = Instant::now();
    if may_recover(&service) {
        output::say(format_args!(
            "{name} has crashed recently; waiting to see whether it stays up"
        ));
    }
    while may_recover(&service) && began.elapsed() < RECOVERY_TIMEOUT {
        tokio::time::sleep(RECOVERY_POLL).await;
        service = client.service(name).await?.service.unwrap_or_default();
    }
    Ok(service)
}

/// Tasks that crashed until their database was up may stay ready this time.
pub(super) fn may_recover(service: &v1::Service) -> bool {
    service.status() == ServiceStatus::CrashLooping && service.ready() >= service.desired
}

/// Why a service doesn't work, as the rest of a sentence that begins with its name.
fn fault(service: &v1::Service) -> Option<String> {
    const NODES_SHOWN: usize = 3;

    match service.status() {
        ServiceStatus::CrashLooping => Some("keeps crashing".to_owned()),
        ServiceStatus::Failed => Some("has failed".to_owned()),
        _ if is_firewalled(service) => {
            let shown: Vec<_> =
                service.closed_ports.iter().take(NODES_SHOWN).map(ToString::to_string).collect();
            Some(format!("can't be reached from outside:\n  {}", shown.join("\n  ")))
        }
        _ => service.closed_ports.first().map(|problem| format!("lacks a port: {problem}")),
    }
}

fn is_firewalled(service: &v1::Service) -> bool {
    let first = service.closed_ports.first();
    first.is_some_and(|problem| problem.kind() == v1::NodeProblemKind::PortFirewalled)
}

/// What to do about a [`fault`].
pub(super) fn fault_hint(name: &str, service: &v1::Service) -> String {
    match service.status() {
        _ if is_unprepared(service) => retry_steps(name),
        ServiceStatus::CrashLooping => format!("see `warren service logs {name}`"),
        ServiceStatus::Failed => format!(
            "`warren service logs {name}` shows why; `warren service restart {name}` runs it again"
        ),
        _ if is_firewalled(service) => {
            "it's reachable once the port is open; `warren status` lists all closed ports"
                .to_owned()
        }
        _ => "free the port or publish another one; Warren keeps trying to open it".to_owned(),
    }
}

/// Checks a service before a command says that it's up or live.
///
/// # Errors
/// It has a [`fault`], or lacks a certificate that `wait` asks for.
pub async fn check_working(
    client: &Client,
    name: &str,
    service: &v1::Service,
    wait: &WaitArgs,
) -> Result {
    let opening = format!("the change is complete, but {name}");
    check_fault(client, name, service, &opening, wait).await?;
    check_https(client, service, &opening, wait).await
}

/// Joins the results of checking an app's services, so that the first fault doesn't hide the others.
///
/// # Errors
/// The first error, with the messages of all.
pub fn all_faults(checks: Vec<Result>) -> Result {
    let mut errors = checks.into_iter().filter_map(Result::err);
    let Some(mut first) = errors.next() else { return Ok(()) };

    for other in errors {
        first.message += &format!("\nerror: {}", other.message);
    }
    Err(first)
}

/// Whether a new service has failed in its `pre_start` steps.
pub fn is_unprepared(service: &v1::Service) -> bool {
    let has_steps = service.spec.as_ref().is_some_and(|spec| !spec.pre_start.is_empty());
    has_steps && service.status() == ServiceStatus::Failed && service.stable_version == 0
}

/// The hint for a failed `pre_start` step.
pub fn retry_steps(name: &str) -> String {
    format!("`warren job logs {name}` shows why; `warren rollout retry {name}` runs it again")
}
