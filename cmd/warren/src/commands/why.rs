//! `warren why`

use crate::client::{ClientArgs, StaleArgs, request, service_error};
use crate::commands::Run;
use crate::error::{Error, Exit, Result};
use crate::output::{self, Format, OutputArgs};
use crate::{problems, rollout};
use clap::Args;
use std::time::Duration;
use warren_wire::v1::{self, ProblemKind, ServiceStatus};

/// Explain what an app, a service or a task is waiting for
#[derive(Args, Debug)]
#[command(after_help = examples!("warren why web", "warren why web.3"))]
pub struct Why {
    /// App, service, or one task, as in web.3 [default: everything]
    name: Option<String>,
    #[command(flatten)]
    stale: StaleArgs,
    #[command(flatten)]
    output: OutputArgs,
}

impl Run for Why {
    async fn run(self, client: &ClientArgs) -> Result {
        let client = self.stale.connect(client).await?;
        let name = self.name.as_deref().unwrap_or_default();
        let waits = match name.split_once('.') {
            Some((service, slot)) => of_slot(client.service(service).await?, slot)?,
            None => {
                let message = v1::ExplainServiceRequest { service_id: name.to_owned() };
                let response = client.services().explain_service(request(message)).await;
                response.map_err(service_error)?.into_inner().waits
            }
        };

        let is_service = !name.is_empty() && !name.contains('.');
        let service = if is_service && self.output.output == Format::Table {
            // It may be an app, or a service that its release hasn't created yet.
            client.service(name).await.ok().and_then(|details| details.service)
        } else {
            None
        };

        let mut found = Vec::new();
        if !name.contains('.') && self.output.output == Format::Table {
            let listed = match (name.is_empty(), &service) {
                (true, _) => problems::read(&client).await,
                (false, Some(_)) => {
                    problems::read_for(&client, problems::Subject::Service(name)).await
                }
                (false, None) => problems::read_for(&client, problems::Subject::App(name)).await,
            };
            found = listed.unwrap_or_default();
        }
        output::print(self.output.output, &waits, |waits| {
            explanation(name, waits, service) + &problem_lines(&found, waits)
        })
    }
}

fn explanation(name: &str, waits: &[v1::Wait], service: Option<v1::Service>) -> String {
    let status = service.as_ref().map(v1::Service::status).unwrap_or_default();
    let summary = match (waits, name, status) {
        ([], "", _) => "nothing is waiting\n".into(),
        // The leader hasn't planned the latest change yet, or is between two steps.
        ([], _, ServiceStatus::Updating | ServiceStatus::Pending) => {
            format!("{name} is {status}; ask again in a moment\n")
        }
        ([], ..) => format!("{name} is not waiting for anything\n"),
        _ => lines(waits),
    };

    let Some(service) = service else { return summary };
    summary + &without_tasks(name, &service) + &autoscaling(name, &service) + &requests(service)
}

/// Explains why clients get no response from a service that waits for nothing.
fn without_tasks(name: &str, service: &v1::Service) -> String {
    match service.desired {
        0 => format!("  {name}: it should run 0 tasks, so nothing serves its clients\n"),
        _ => String::new(),
    }
}

fn autoscaling(name: &str, service: &v1::Service) -> String {
    match service.autoscaling.as_str() {
        "" => String::new(),
        summary => format!("  {name}: has {} tasks, and {summary}\n", service.desired),
    }
}

/// The section with the problems that `waits` don't describe in more detail.
fn problem_lines(found: &[v1::Problem], waits: &[v1::Wait]) -> String {
    let is_covered = |problem: &v1::Problem| match problem.kind() {
        ProblemKind::TasksMissing | ProblemKind::RolloutWaits | ProblemKind::Incomplete => true,
        ProblemKind::Certificate
        | ProblemKind::JobFailed
        | ProblemKind::NodeSilent
        | ProblemKind::NodeReported => waits.iter().any(|wait| wait.subject == problem.subject),
        _ => false,
    };

    let mut lines = String::new();
    for problem in found.iter().filter(|problem| !is_covered(problem)) {
        lines += &format!("  {}\n", problems::line(problem));
    }
    if lines.is_empty() { lines } else { format!("problems:\n{lines}") }
}

/// The request analysis of a rollout in progress.
fn requests(service: v1::Service) -> String {
    let name = service.spec.unwrap_or_default().name;
    let Some(current) = &service.rollout else { return String::new() };
    let lines = rollout::requests(current, output::is_verbose());
    lines.iter().map(|line| format!("  {name}: requests: {line}\n")).collect()
}

/// What one task of a service is waiting for. While it does not exist yet, that is what the whole
/// service is waiting for.
fn of_slot(details: v1::GetServiceResponse, slot: &str) -> Result<Vec<v1::Wait>> {
    let service = details.service.unwrap_or_default();
    let name = service.spec.unwrap_or_default().name;
    let subject = format!("{name}.{slot}");
    let number: u32 = slot.parse().unwrap_or(0);

    let has_task = details.tasks.iter().any(|task| task.slot == number && !task.has_ended());
    let (own, others): (Vec<_>, Vec<_>) =
        details.waits.into_iter().partition(|wait| wait.subject == subject);
    if has_task || !own.is_empty() {
        return Ok(own);
    }
    if (1..=service.desired).contains(&number) {
        return Ok(others.into_iter().filter(|wait| wait.subject == name).collect());
    }

    Err(Error::new(Exit::NotFound, format!("service {name} has no task {slot}"))
        .hint(format!("`warren service ps {name}` shows those it has")))
}

/// Formats each wait as one line.
pub fn lines(waits: &[v1::Wait]) -> String {
    waits
        .iter()
        .map(|wait| format!("  {}: {}{}\n", wait.subject, wait.reason, times(wait)))
        .collect()
}

fn times(wait: &v1::Wait) -> String {
    let time = |ms| output::duration(Duration::from_millis(ms));
    match (wait.waited_ms, wait.due_ms) {
        (0, None) => String::new(),
        (0, Some(due)) => format!(" (continues in {})", time(due)),
        (waited, None) => format!(" (for {})", time(waited)),
        (waited, Some(due)) => format!(" (for {}, continues in {})", time(waited), time(due)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use warren_wire::v1::TaskPhase;

    fn seen(desired: u32, waits: &[&str]) -> v1::GetServiceResponse {
        let spec = v1::ServiceSpec { name: "web".into(), ..Default::default() };
        let wait = |subject: &&str| v1::Wait { subject: (*subject).into(), ..Default::default() };
        let task =
            |slot, phase: TaskPhase| v1::Task { slot, phase: phase.into(), ..Default::default() };
        v1::GetServiceResponse {
            service: Some(v1::Service { spec: Some(spec), desired, ..Default::default() }),
            tasks: vec![task(1, TaskPhase::Running), task(2, TaskPhase::Failed)],
            waits: waits.iter().map(wait).collect(),
        }
    }

    #[test]
    fn service_explanation_includes_request_analysis() {
        let analysis = v1::RequestAnalysis { new_requests: 9, new_errors: 3, ..Default::default() };
        let rollout = v1::Rollout { analysis: Some(analysis), ..Default::default() };
        let service = v1::Service { rollout: Some(rollout), ..seen(2, &[]).service.unwrap() };
        assert_eq!(requests(service), "  web: requests: 3 of 9 to the new version failed\n");
        assert_eq!(requests(seen(2, &[]).service.unwrap()), "");
    }

    #[test]
    fn unsettled_service_is_not_reported_as_idle() {
        let of = |status: ServiceStatus| {
            let service = v1::Service { status: status.into(), ..seen(2, &[]).service.unwrap() };
            explanation("web", &[], Some(service))
        };
        assert_eq!(of(ServiceStatus::Updating), "web is updating; ask again in a moment\n");
        assert_eq!(of(ServiceStatus::Running), "web is not waiting for anything\n");
    }

    #[test]
    fn task_shows_its_own_wait_or_the_services_or_is_not_found() {
        let of = |seen, slot| {
            let waits = of_slot(seen, slot).map_err(|failure| failure.exit)?;
            Ok::<_, u8>(waits.into_iter().map(|wait| wait.subject).collect::<Vec<_>>())
        };
        let waits = ["web", "web.1", "web.3"];
        assert_eq!(of(seen(2, &waits), "1").unwrap(), ["web.1"]);
        assert_eq!(of(seen(2, &[]), "1").unwrap(), [""; 0]);
        assert_eq!(of(seen(2, &waits), "2").unwrap(), ["web"], "it has no task now");
        assert_eq!(of(seen(2, &waits), "3").unwrap(), ["web.3"], "it is leaving");
        for none in ["0", "4", "x", ""] {
            assert_eq!(of(seen(2, &waits), none), Err(Exit::NotFound as u8), "{none}");
        }
    }
}
