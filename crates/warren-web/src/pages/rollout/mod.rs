//! The rollout of a service: how much traffic each version gets, whether the new one is healthy,
//! what happens next, and whether anybody has to act.

mod compare;
mod endpoints;
mod tasks;
pub(super) mod verdicts;

use super::{actions, last_lines, version_diff};
use crate::api::read;
use crate::chart;
use crate::failure::Failure;
use crate::live;
use crate::markup::{countdown, moment};
use crate::page::{Page, Part, Signal, View};
use crate::visit::Visit;
use axum::Extension;
use axum::extract::Path;
use axum::response::Response;
use maud::{Html, html};
use std::time::Duration;
use warren_view::comparison::traffic;
use warren_view::diff::DiffLine;
use warren_view::format::{duration, image, share, step, version_change};
use warren_view::summary::{RolloutState, Summary};
use warren_wire::v1;

/// How many of the last events the page shows.
const MOMENTS_SHOWN: usize = 6;
/// The phases that every step goes through, and what the headline repeats. They're only on the page
/// with all events.
const ROUTINE: [&str; 6] = ["scaling", "promoting", "shifting", "holding", "gating", "rolled-back"];

struct RolloutPage {
    service: String,
    last_lines: last_lines::Reader,
}

/// What the cluster knows about a rollout.
#[derive(Clone, Debug, Default)]
struct Data {
    rollout: v1::Rollout,
    /// The traffic of the last half hour, oldest first.
    samples: Vec<v1::TrafficSample>,
    /// The tasks of the service, by slot, newest first within one.
    tasks: Vec<v1::Task>,
    last_lines: last_lines::LinesByTask,
    /// The settings that differ between the two versions.
    changes: Vec<DiffLine>,
}

/// Shows the page.
pub(super) async fn show(
    Extension(visit): Extension<Visit>,
    Path(service): Path<String>,
) -> Response {
    live::respond(visit, RolloutPage { service, last_lines: last_lines::Reader::default() }).await
}

impl Page for RolloutPage {
    async fn load(&self, visit: &Visit) -> Result<View, Failure> {
        let api = visit.api();
        let mut rollouts_client = api.rollouts();
        let mut services_client = api.services();
        let mut tasks_client = api.tasks();
        let rollout_request =
            v1::GetRolloutRequest { service_id: self.service.clone(), ..Default::default() };
        let history_request = v1::GetTrafficHistoryRequest { service_id: self.service.clone() };
        let tasks_request =
            v1::ListTasksRequest { service_id: self.service.clone(), ..Default::default() };
        let (rollout, history, tasks) = tokio::try_join!(
            rollouts_client.get_rollout(read(rollout_request)),
            services_client.get_traffic_history(read(history_request)),
            tasks_client.list_all_tasks(read(tasks_request)),
        )?;

        let rollout = rollout.into_inner().rollout.unwrap_or_default();
        let samples = history.into_inner().samples;
        let mut tasks = tasks.into_inner().tasks;
        // Leave out the tasks that had exited before this rollout began.
        tasks.retain(|task| !task.has_ended() || task.phase_age_ms <= chart::age_ms(&rollout));

        let last_lines = self.last_lines.read(api, &tasks::dead(&tasks, &rollout)).await;
        let changes = version_diff::of_rollout(visit, &rollout).await.unwrap_or_default();
        let data = Data { rollout, samples, tasks, last_lines, changes };
        let title = format!("{} {}", data.rollout.service, version_change(&data.rollout));
        Ok(View { title, parts: parts(visit, &data), ..View::default() })
    }

    fn signals(&self) -> Vec<Signal> {
        vec![Signal::Rollout(self.service.clone()), Signal::Counting(self.service.clone())]
    }
}

fn parts(visit: &Visit, data: &Data) -> Vec<Part> {
    let rollout = &data.rollout;
    let has_warnings =
        rollout.analysis.as_ref().is_some_and(|analysis| !analysis.warnings.is_empty());
    let has_details = has_warnings || !rollout.metrics.is_empty();
    vec![
        Part::new("now", headline(visit, data)),
        Part::new("steps", steps(rollout)),
        Part::new("charts", chart::traffic(&data.samples, rollout)),
        Part::new("tasks", tasks::table(&data.tasks, rollout, &data.last_lines)),
        Part::new("compare", compare::table(data)),
        Part::new("about", about(rollout, &data.changes)),
        Part::new("endpoints", endpoints::table(rollout)),
        // Without thresholds or flags, it would only repeat the headline.
        Part::new("verdicts", html! { @if has_details { (verdicts::table(rollout)) } }),
    ]
}

/// The headline summary: health, traffic, next step and required action.
fn headline(visit: &Visit, data: &Data) -> Html {
    let rollout = &data.rollout;
    let summary = Summary::of(rollout);
    let class = class(summary.state);
    // Without the health: it has counts, and a screen reader would read them aloud every ten
    // seconds.
    let announcement = [summary.state.label(), &summary.next, &summary.to_do].join(" ");

    html! {
        p.state.(class) data-say=(announcement) {
            strong { (summary.state.label()) } " " (summary.health)
        }
        (bar(rollout))
        dl.facts {
            div { dt { "Traffic" } dd { (traffic(rollout, &data.samples)) } }
            @if !summary.next.is_empty() {
                div {
                    dt { "Next" }
                    dd {
                        (summary.next)
                        @if let Some(left) = summary.next_in_ms { " in " (countdown(left)) }
                    }
                }
            }
            @if !rollout.has_ended() {
                div {
                    dt { "To do" }
                    dd {
                        @if summary.to_do.is_empty() { "No action needed." }
                        @else { strong { (summary.to_do) } }
                    }
                }
            } @else {
                // Link to the service, because it can break long after a good rollout.
                div {
                    dt { "Now" }
                    dd { a href={ "services/" (rollout.service) } data-row { "See the service" } }
                }
            }
        }
        p.actions { (actions::buttons(visit, rollout)) }
    }
}

/// A state's CSS class.
pub(super) const fn class(state: RolloutState) -> &'static str {
    match state {
        RolloutState::Fine => "running",
        RolloutState::Suspicious => "suspicious",
        RolloutState::Waiting => "waiting",
        RolloutState::Failed => "failed",
        RolloutState::RolledBack | RolloutState::Dropped => "returned",
        RolloutState::Completed => "fine",
    }
}

/// The traffic split as a bar, with the weights below it.
pub(super) fn bar(rollout: &v1::Rollout) -> Html {
    let new = rollout.weight_per_mille().min(1_000);
    let old = 1_000 - new;
    let width = |per_mille: u32| format!("{}.{}%", per_mille / 10, per_mille % 10);
    html! {
        div.split {
            svg aria-hidden="true" {
                rect.old width=(width(old)) height="100%" {}
                rect.new x=(width(old)) width=(width(new)) height="100%" {}
            }
            @if rollout.from_version != 0 {
                span { "v" (rollout.from_version) " " (share(old)) " " code title=(rollout.from_image) { (image(&rollout.from_image)) } }
            }
            span { code title=(rollout.to_image) { (image(&rollout.to_image)) } " v" (rollout.to_version) " " strong { (share(new)) } }
        }
    }
}

/// The steps of the plan, with the current one marked.
fn steps(rollout: &v1::Rollout) -> Html {
    let current_step = usize::try_from(rollout.step).unwrap_or(usize::MAX);
    let has_ended = rollout.has_ended();
    let class_of = |number: usize| {
        if number < current_step {
            Some("done")
        } else if number == current_step && rollout.has_trigger() {
            Some("failed")
        } else {
            None
        }
    };

    html! {
        @if !rollout.plan.is_empty() {
            h2 { "Steps" }
            ol.steps {
                @for (index, plan_step) in rollout.plan.iter().enumerate() {
                    @let is_current = index + 1 == current_step && !has_ended;
                    li class=[class_of(index + 1)] aria-current=[is_current.then_some("step")] {
                        (step(plan_step))
                        @if is_current && rollout.hold_ms > 0 {
                            progress max=(rollout.hold_ms) value=(rollout.held_ms)
                                aria-label="How much of the time has passed" {}
                        }
                    }
                }
            }
        }
    }
}

/// What the rollout changes, who started it and why, and what has happened since.
fn about(rollout: &v1::Rollout, changes: &[DiffLine]) -> Html {
    let events = rollout.timeline.iter().rev().filter(|event| !ROUTINE.contains(&&*event.action));
    html! {
        @if !changes.is_empty() { h2 { "What changed" } (version_diff::diff(changes)) }
        h2 { "Timeline" }
        p {
            (rollout.started_by) " started it " (moment(rollout.started_unix_ms))
            @if !rollout.cause.is_empty() { ": " (rollout.cause) }
        }
        ol.moments {
            @for event in events.take(MOMENTS_SHOWN) {
                li {
                    span.after { "+" (duration(Duration::from_millis(event.after_ms))) }
                    " " (event.text)
                    @if !["", "warren"].contains(&event.by.as_str()) { " (" (event.by) ")" }
                }
            }
        }
        @let history = format!("history/{}", rollout.service);
        p {
            a href={ "services/" (rollout.service) } data-row { "Service" }
            " · "
            a href={ (history) "/" (rollout.id) } data-row { "All events" }
            " · "
            a href=(history) data-row { "History" }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixture::canary;
    use crate::fixture::samples;
    use crate::visit::tests::visit;
    use warren_wire::v1::{ActionNeeded, RolloutOutcome};

    fn text(data: &Data) -> String {
        let parts = parts(&visit("rollouts/web", &["deploy"]), data);
        parts.into_iter().map(|part| part.body.into_string()).collect()
    }

    // req: D32
    #[test]
    fn page_shows_traffic_split_next_step_and_required_action() {
        let samples = samples();
        let data = Data { rollout: canary(), samples, ..Data::default() };
        let text = text(&data);
        for part in [
            "v2 shows no regression so far: 2 of 2 tasks ready, 1 of 52 requests failed.",
            "<span>v1 75% <code",
            "</code> v2 <strong>25%</strong></span>",
            "All nodes use these weights. v2 got 24.8% of the last requests.",
            r#"v2 gets 50% of the traffic in <span data-left="228000">3m48s</span>"#,
            "No action needed.",
            r#"<li aria-current="step">25% for 5m<progress max="300000" value="72000""#,
            r#"<li class="done">10% for 5m</li>"#,
        ] {
            assert!(text.contains(part), "{part}: {text}");
        }
    }

    #[test]
    fn a_rollout_that_is_over_says_nothing_about_the_present() {
        let rollout = v1::Rollout { outcome: RolloutOutcome::Completed.into(), ..canary() };
        let text = text(&Data { rollout, ..Data::default() });
        assert!(!text.contains("No action needed."), "{text}");
        assert!(text.contains(r#"<a href="services/web" data-row>See the service</a>"#), "{text}");
    }

    #[test]
    fn a_slow_node_and_a_missing_approval_are_named() {
        let rule = v1::ApprovalRule { roles: vec!["approver".into()], min: Some(1) };
        let mut rollout = v1::Rollout {
            nodes_behind: vec!["n3".into()],
            action_needed: ActionNeeded::Approve.into(),
            approval_wanted: "step 2 needs 1 approval by approver, and has 0".into(),
            ..canary()
        };
        rollout.plan[1].approve = Some(rule);
        let text = text(&Data { rollout, ..Data::default() });
        assert!(text.contains("1 node still to change: n3."), "{text}");
        assert!(text.contains("25% for 5m, then 1 approval by approver"), "{text}");
        assert!(text.contains("<strong>Approve or roll back: step 2 needs"), "{text}");
    }
}
