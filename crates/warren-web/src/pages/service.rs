//! One service: whether it works, what it waits for, its tasks and its history.

use super::service_actions;
use super::services::{ServiceState, name_of, problems, state};
use super::trends::{Subject, Trends};
use crate::api::read;
use crate::failure::Failure;
use crate::live;
use crate::markup::{countdown, traffic_facts, usage_cells, usage_head};
use crate::page::{Page, Part, Signal, View};
use crate::visit::Visit;
use axum::Extension;
use axum::extract::Path;
use axum::response::Response;
use maud::{Html, html};
use std::time::Duration;
use warren_view::format::{counted, duration, image_of, task_state, usage, version_change};
use warren_view::summary::Summary;
use warren_wire::v1;

/// Maximum tasks shown. Those that aren't ready come first.
const TASKS_SHOWN: usize = 50;

struct ServicePage {
    service: String,
    trends: Trends,
}

/// Shows the page.
pub(super) async fn show(
    Extension(visit): Extension<Visit>,
    Path(service): Path<String>,
) -> Response {
    live::respond(visit, ServicePage { service, trends: Trends::default() }).await
}

impl Page for ServicePage {
    async fn load(&self, visit: &Visit) -> Result<View, Failure> {
        let mut service_client = visit.api().services();
        let mut waits_client = visit.api().services();
        let service_request = v1::GetServiceRequest { service_id: self.service.clone() };
        let waits_request = v1::ExplainServiceRequest { service_id: self.service.clone() };
        let (response, waits) = tokio::try_join!(
            service_client.get_service(read(service_request)),
            waits_client.explain_service(read(waits_request)),
        )?;

        let v1::GetServiceResponse { service, tasks, .. } = response.into_inner();
        let service = service.unwrap_or_default();
        let problems = problems(visit.api()).await?;

        let parts = vec![
            Part::new("now", headline(visit, &service, &problems)),
            Part::new("why", why(&waits.into_inner().waits)),
            Part::new("tasks", table(&tasks)),
            Part::new(
                "trends",
                self.trends.show(visit, Subject::Service(name_of(&service).to_owned())).await,
            ),
        ];
        Ok(View { title: name_of(&service).to_owned(), parts, ..View::default() })
    }

    fn signals(&self) -> Vec<Signal> {
        vec![Signal::Rollout(self.service.clone()), Signal::Counting(self.service.clone())]
    }
}

fn headline(visit: &Visit, service: &v1::Service, problems: &[v1::Problem]) -> Html {
    let name = name_of(service);
    let ServiceState { label, class, tasks } = state(service, problems);
    let spec = service.spec.as_ref();
    let [cpu, memory] = usage(service.usage);

    html! {
        p.state.(class) data-say={ (label) ": " (tasks) } { strong { (label) } " " (tasks) "." }
        dl.facts {
            div {
                dt { "Version" }
                dd { "v" (service.version) ", changed by " (service.changed_by) }
            }
            @if let Some(spec) = spec {
                div { dt { "Image" } dd { code { (image_of(spec)) } } }
            }
            (traffic_facts(service.traffic))
            div { dt { "CPU, in cores" } dd { (cpu) } }
            div { dt { "Memory" } dd { (memory) } }
            @if let Some(rollout) = &service.rollout {
                div {
                    dt { "Rollout " (version_change(rollout)) }
                    dd { (Summary::of(rollout).health) }
                }
            }
        }
        p {
            a href={ "rollouts/" (name) } data-row { "Rollout" }
            " · "
            a href={ "history/" (name) } data-row { "History and versions" }
            " · "
            a href={ "logs/" (name) } data-row { "Logs" }
        }
        p.actions { (service_actions::buttons(visit, service)) }
    }
}

/// What the service waits for. The part is empty if there is nothing.
fn why(waits: &[v1::Wait]) -> Html {
    html! {
        @if !waits.is_empty() {
            h2 { "Waiting for" }
            ul {
                @for wait in waits {
                    li {
                        strong { (wait.subject) } ": " (wait.reason)
                        @if wait.waited_ms > 0 {
                            ", for " (duration(Duration::from_millis(wait.waited_ms)))
                        }
                        @if let Some(due) = wait.due_ms { ", continues in " (countdown(due)) }
                    }
                }
            }
        }
    }
}

/// The live tasks, plus each slot's latest one. `all` is sorted by slot, newest task first.
fn current(all: &[v1::Task]) -> Vec<&v1::Task> {
    let slots = all.chunk_by(|one, next| one.slot == next.slot);
    let of_slot = slots.flat_map(|slot| {
        let newest = slot.iter().take(1);
        newest.chain(slot.iter().skip(1).filter(|task| !task.has_ended()))
    });
    let mut tasks: Vec<&v1::Task> = of_slot.collect();
    tasks.sort_by_key(|task| task.ready());
    tasks
}

fn table(all_tasks: &[v1::Task]) -> Html {
    let tasks = current(all_tasks);
    let hidden_count = tasks.len().saturating_sub(TASKS_SHOWN);

    html! {
        h2 { "Tasks" }
        @if tasks.is_empty() {
            p { "There are no tasks." }
        } @else {
            table {
                thead { tr { th { "Task" } th { "Version" } th { "Node" } th { "State" } (usage_head()) } }
                tbody {
                    @for task in tasks.into_iter().take(TASKS_SHOWN) {
                        tr {
                            td {
                                a href={ "logs/" (task.service) "?task=" (task.id) } data-row {
                                    (task.service) "." (task.slot)
                                }
                            }
                            td { "v" (task.version) }
                            td { a href={ "nodes/" (task.node_id) } { (task.node) } }
                            td { (task_state(task)) small { (task.detail) } }
                            (usage_cells(task.usage))
                        }
                    }
                }
            }
        }
        @if hidden_count > 0 { p { (counted(hidden_count, "more task")) "." } }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::visit::tests::visit;
    use warren_wire::v1::{DesiredState, ServiceStatus, TaskPhase};

    fn task(id: &str, slot: u32, phase: TaskPhase) -> v1::Task {
        v1::Task {
            id: id.into(),
            service: "web".into(),
            slot,
            phase: phase.into(),
            desired: DesiredState::Run.into(),
            ready: Some(phase == TaskPhase::Running),
            ..Default::default()
        }
    }

    #[test]
    fn tasks_with_problems_come_first_and_replaced_ones_are_left_out() {
        let all = [
            task("t9", 1, TaskPhase::Running),
            task("t1", 1, TaskPhase::Stopped),
            task("t8", 2, TaskPhase::Failed),
            task("t2", 2, TaskPhase::Failed),
            task("t7", 3, TaskPhase::Starting),
            task("t3", 3, TaskPhase::Running),
        ];
        let ids: Vec<&str> = current(&all).into_iter().map(|task| task.id.as_str()).collect();
        assert_eq!(ids, ["t8", "t7", "t9", "t3"]);
        let many: Vec<v1::Task> =
            (0..60).map(|slot| task("t1", slot, TaskPhase::Running)).collect();
        assert!(table(&many).into_string().contains("<p>10 more tasks.</p>"));
    }

    #[test]
    fn the_page_says_what_the_service_waits_for() {
        let wait = |due_ms| v1::Wait {
            subject: "web.3".into(),
            reason: "no node has 4Gi of memory left".into(),
            waited_ms: 72_000,
            due_ms,
            ..Default::default()
        };
        let text = why(&[wait(None), wait(Some(5_000))]).into_string();
        let reason = "<strong>web.3</strong>: no node has 4Gi of memory left, for 1m12s";
        assert!(text.contains(&format!("{reason}</li>")), "{text}");
        assert!(text.contains(&format!("{reason}, continues in <span data-left")), "{text}");
        assert_eq!(why(&[]).into_string(), "");
    }

    #[test]
    fn service_page_links_to_related_pages() {
        let spec = Some(v1::ServiceSpec { name: "web".into(), ..Default::default() });
        let (status, ready) = (ServiceStatus::Running.into(), Some(2));
        let service = v1::Service { spec, status, ready, desired: 2, ..Default::default() };
        let text = headline(&visit("services/web", &["deploy"]), &service, &[]).into_string();
        for part in [
            r#"<p class="state fine""#,
            "<strong>Running</strong> 2 of 2 tasks ready.",
            r#"href="rollouts/web""#,
            r#"href="history/web""#,
            r#"href="logs/web""#,
            r#"href="services/web/restart""#,
        ] {
            assert!(text.contains(part), "{part}: {text}");
        }
    }
}
