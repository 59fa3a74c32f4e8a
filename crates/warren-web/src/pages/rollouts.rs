//! All services, with the state of their rollouts.

use super::rollout::{bar, class};
use super::services::{ServiceState, problems, state};
use crate::api::read;
use crate::failure::Failure;
use crate::live;
use crate::markup::badge;
use crate::page::{Page, Part, Signal, View};
use crate::visit::Visit;
use axum::Extension;
use axum::response::Response;
use maud::{Html, html};
use warren_view::format::version_change;
use warren_view::summary::Summary;
use warren_wire::v1;

struct Rollouts;

/// Shows the page.
pub(super) async fn show(Extension(visit): Extension<Visit>) -> Response {
    live::respond(visit, Rollouts).await
}

impl Page for Rollouts {
    async fn load(&self, visit: &Visit) -> Result<View, Failure> {
        let request = read(v1::ListServicesRequest::default());
        let services =
            visit.api().services().list_all_services(request).await?.into_inner().services;
        let problems = problems(visit.api()).await?;
        let (live, idle): (Vec<_>, Vec<_>) =
            services.into_iter().partition(|service| service.rollout.is_some());
        let rollouts: Vec<v1::Rollout> =
            live.into_iter().filter_map(|service| service.rollout).collect();

        let none = html! { p { "No rollout is in progress." } };
        let parts = vec![
            Part::new("live", if rollouts.is_empty() { none } else { table(&rollouts) }),
            Part::new("idle", others(&idle, &problems)),
        ];
        Ok(View { title: "Rollouts".to_owned(), parts, ..View::default() })
    }

    fn signals(&self) -> Vec<Signal> {
        vec![Signal::Events]
    }
}

/// Rollouts in progress, one row each.
pub(super) fn table(rollouts: &[v1::Rollout]) -> Html {
    html! {
        table {
            thead { tr { th { "Service" } th { "Versions" } th { "Traffic" } th { "State" } } }
            tbody {
                @for rollout in rollouts {
                    @let summary = Summary::of(rollout);
                    tr {
                        td {
                            a href={ "rollouts/" (rollout.service) } data-row { (rollout.service) }
                        }
                        td { (version_change(rollout)) }
                        td { (bar(rollout)) }
                        td {
                            (badge(summary.state.label(), class(summary.state)))
                            small { (summary.health) }
                            @if summary.next_in_ms.is_some() { small { "Next: " (summary.next) } }
                        }
                    }
                }
            }
        }
    }
}

fn others(services: &[v1::Service], problems: &[v1::Problem]) -> Html {
    let named = services.iter().filter_map(|service| Some((&service.spec.as_ref()?.name, service)));
    html! {
        @if !services.is_empty() {
            h2 { "Other services" }
            table {
                thead { tr { th { "Service" } th { "Version" } th { "State" } } }
                tbody {
                    @for (name, service) in named {
                        @let ServiceState { label, class, tasks } = state(service, problems);
                        tr {
                            td { a href={ "rollouts/" (name) } data-row { (name) } }
                            td { "v" (service.version) }
                            td { (badge(&label, class)) small { (tasks) } }
                        }
                    }
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixture::canary;

    #[test]
    fn each_rollout_row_links_to_its_page() {
        let text = table(&[canary()]).into_string();
        assert!(text.contains(r#"<a href="rollouts/web" data-row>web</a>"#), "{text}");
        assert!(text.contains("v1 → v2") && text.contains("2 of 2 tasks ready"), "{text}");
        assert!(text.contains("<small>Next: v2 gets 50% of the traffic</small>"), "{text}");
        let spec = Some(v1::ServiceSpec { name: "<b>".into(), ..Default::default() });
        let idle = v1::Service { spec, version: 3, ..Default::default() };
        let text = others(&[idle], &[]).into_string();
        assert!(text.contains("&lt;b&gt;") && text.contains("v3"), "{text}");
    }
}
