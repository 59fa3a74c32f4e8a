//! `warren service update --dry-run`

use super::diff;
use crate::client::{Client, read_spec, request, service_error};
use crate::commands::accept;
use crate::error::{Error, Exit, Result};
use crate::output::{self, Format};
use crate::rollout::span;
use warren_view::format::images;
use warren_wire::v1::{self, DeploymentStrategy};

/// Prints what `update` would do to `service`.
///
/// # Errors
/// The cluster would refuse the update. [`Exit::Pending`] if it would change something.
pub async fn preview(
    client: &Client,
    service: &v1::Service,
    update: v1::UpdateServiceRequest,
    format: Format,
) -> Result {
    let message = v1::PlanUpdateRequest { update: Some(update) };
    let response = client.services().plan_update(request(message)).await.map_err(service_error)?;
    let plan = response.into_inner();

    let image = service.spec.as_ref().map_or("", |spec| &spec.image);
    let text =
        changed_settings(service, &plan)? + &page(&plan, image) + &accept::describe(&plan.hazards);
    output::ignore_broken_pipe(output::print(format, &plan, |_| text))?;
    if plan.changes || plan.differs { Err(Error::code(Exit::Pending as u8)) } else { Ok(()) }
}

/// A diff of everything but the image, which has its own line on the page.
fn changed_settings(service: &v1::Service, plan: &v1::PlanUpdateResponse) -> Result<String> {
    let old = read_spec(service.spec.clone())?;
    let mut new = read_spec(plan.spec.clone())?;
    new.template.image = old.template.image.clone();

    let lines = diff::changes(Some(&old), &new)?;
    Ok(if lines.is_empty() { String::new() } else { diff::text(&lines) + "\n" })
}

fn page(plan: &v1::PlanUpdateResponse, image: &str) -> String {
    if !plan.changes {
        return "no rollout would start, because the tasks would not change\n".to_owned()
            + &notes(plan);
    }

    let from = format!("v{}", plan.from_version);
    let to = match plan.to_version {
        0 => "a new version".to_owned(),
        number => format!("v{number}"),
    };

    // These strategies only hold to watch requests, so they don't wait if there are none.
    let may_skip =
        matches!(plan.strategy(), DeploymentStrategy::Rolling | DeploymentStrategy::Recreate)
            && read_spec(plan.spec.clone())
                .is_ok_and(|spec| spec.is_analysed() && spec.update.monitor.is_none());
    let caveat = if may_skip { ", unless it gets few requests" } else { "" };
    let mut text = output::pairs(&[
        ("versions", if plan.from_version == 0 { to } else { format!("{from} → {to}") }),
        ("image", images(image, plan.spec.as_ref().map_or(image, |spec| &spec.image))),
        ("strategy", plan.strategy().to_string()),
        ("tasks", format!("{}, up to {} during the rollout", plan.replicas, plan.tasks_max)),
        ("takes", format!("at least {}{caveat}", span(plan.at_least_ms))),
    ]);

    text.push_str("\nsteps:\n");
    for (i, step) in plan.steps.iter().enumerate() {
        let min_duration = match step.at_least_ms {
            0 => String::new(),
            ms => format!(" (at least {})", span(ms)),
        };
        text.push_str(&format!("  {}. {}{min_duration}\n", i + 1, step.text));
    }

    text.push_str(&list("rolls back if", &plan.triggers));
    text + &notes(plan)
}

fn notes(plan: &v1::PlanUpdateResponse) -> String {
    list("note", &plan.notes)
}

fn list(name: &str, lines: &[String]) -> String {
    if lines.is_empty() {
        return String::new();
    }
    let lines: String = lines.iter().map(|line| format!("  - {line}\n")).collect();
    format!("\n{name}:\n{lines}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn plan_shows_steps_duration_and_rollback_conditions() {
        let step = |text: &str, at_least_ms| v1::PlannedStep { text: text.into(), at_least_ms };
        let plan = v1::PlanUpdateResponse {
            changes: true,
            steps: vec![step("10% of the traffic", 310_000), step("stop v1", 0)],
            tasks_max: 6,
            replicas: 3,
            at_least_ms: 310_000,
            triggers: vec!["a task of v2 fails".into()],
            notes: vec!["rollouts are frozen".into()],
            strategy: DeploymentStrategy::Canary.into(),
            from_version: 1,
            to_version: 2,
            spec: Some(v1::ServiceSpec { image: "web:42".into(), ..Default::default() }),
            ..Default::default()
        };
        assert_eq!(
            page(&plan, "web:41"),
            "\
versions: v1 → v2
image:    web:41 → web:42
strategy: canary
tasks:    3, up to 6 during the rollout
takes:    at least 5m10s

steps:
  1. 10% of the traffic (at least 5m10s)
  2. stop v1

rolls back if:
  - a task of v2 fails

note:
  - rollouts are frozen
"
        );
        let same = v1::PlanUpdateResponse::default();
        assert!(page(&same, "").starts_with("no rollout would start"));
    }
}
