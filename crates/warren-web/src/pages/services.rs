//! All services, and whether they work.

use super::search;
use crate::api::{Api, read};
use crate::failure::Failure;
use crate::live;
use crate::markup::{TRAFFIC, badge, traffic, usage_cells, usage_head};
use crate::page::{Page, Part, Signal, View};
use crate::visit::Visit;
use axum::Extension;
use axum::response::Response;
use maud::{Html, html};
use warren_view::format::{counted, image_of, images, version_change};
use warren_wire::v1::{self, ProblemKind, ProblemUrgency, ServiceStatus};

/// The field with a part of the name.
const NAME: &str = "name";

struct Services;

/// How a service is doing.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct ServiceState {
    /// The state in one or two words.
    pub(super) label: String,
    /// Its CSS class.
    pub(super) class: &'static str,
    /// How many of its tasks are ready.
    pub(super) tasks: String,
}

/// Shows the page.
pub(super) async fn show(Extension(visit): Extension<Visit>) -> Response {
    live::respond(visit, Services).await
}

impl Page for Services {
    async fn load(&self, visit: &Visit) -> Result<View, Failure> {
        let request = read(v1::ListServicesRequest::default());
        let mut shown =
            visit.api().services().list_all_services(request).await?.into_inner().services;
        let problems = problems(visit.api()).await?;
        let part = visit.fields.get(NAME).to_lowercase();
        shown.retain(|service| name_of(service).contains(&part));
        shown.sort_by(|one, other| one.app.cmp(&other.app));
        Ok(View {
            title: "Services".to_owned(),
            fixed: search::field(visit, NAME, "Name"),
            parts: vec![Part::new("services", table(&shown, &problems))],
        })
    }

    fn signals(&self) -> Vec<Signal> {
        vec![Signal::Events]
    }
}

/// The name of a service.
pub(super) fn name_of(service: &v1::Service) -> &str {
    service.spec.as_ref().map_or("", |spec| spec.name.as_str())
}

/// Everything that needs attention and that the visitor may see.
pub(super) async fn problems(api: &Api) -> Result<Vec<v1::Problem>, Failure> {
    let request = read(v1::ListProblemsRequest::default());
    Ok(api.clusters().list_problems(request).await?.into_inner().problems)
}

/// How a service is doing. `problems` may include those of others.
pub(super) fn state(service: &v1::Service, problems: &[v1::Problem]) -> ServiceState {
    let is_own = |problem: &&v1::Problem| {
        problem.urgency() != ProblemUrgency::Resolved
            && problem.services.iter().any(|name| name == name_of(service))
    };
    let kinds: Vec<_> = problems.iter().filter(is_own).map(v1::Problem::kind).collect();

    let (label, class) = match service.status() {
        ServiceStatus::Running if kinds.contains(&ProblemKind::FailingRequests) => {
            ("Failing requests", "failed")
        }
        ServiceStatus::Running if !kinds.is_empty() => ("Problem", "suspicious"),
        ServiceStatus::Running => ("Running", "fine"),
        ServiceStatus::Completed => ("Completed", "fine"),
        ServiceStatus::Stopped => ("Stopped", "ended"),
        ServiceStatus::Idle => ("Idle", "ended"),
        ServiceStatus::Updating => ("Updating", "running"),
        ServiceStatus::Deleting => ("Deleting", "running"),
        ServiceStatus::Pending => ("Pending", "suspicious"),
        ServiceStatus::CrashLooping => ("Crash looping", "failed"),
        ServiceStatus::Failed => ("Failed", "failed"),
        // The response is stale, or from a newer manager.
        ServiceStatus::Unspecified => ("", "running"),
    };
    let tasks = counted(service.desired as usize, "task");
    let tasks = format!("{} of {tasks} ready", service.ready().min(service.desired));
    ServiceState { label: label.to_owned(), class, tasks }
}

/// Services with their state, traffic and resource use, one row each. Sort them by app first: each
/// gets a heading.
pub(super) fn table(services: &[v1::Service], problems: &[v1::Problem]) -> Html {
    if services.is_empty() {
        return html! { p { "There are no services here." } };
    }

    html! {
        table {
            thead {
                tr {
                    th { "Service" } th { "State" } th.wide { "Version" } th { "Ready" }
                    @for name in TRAFFIC { th.number.wide { (name) } }
                    (usage_head())
                }
            }
            @for group in services.chunk_by(|one, next| one.app == next.app) { tbody {
                @if group.len() < services.len() && !group[0].app.is_empty() {
                    tr.group { th colspan="9" scope="rowgroup" { a href={ "apps/" (group[0].app) } { (group[0].app) } } }
                }
                @for service in group {
                    (service_row(service, problems))
                }
            } }
        }
    }
}

fn service_row(service: &v1::Service, problems: &[v1::Problem]) -> Html {
    let name = name_of(service);
    let state = state(service, problems);
    let (version, image) = match (&service.rollout, &service.spec) {
        (Some(rollout), _) => {
            (version_change(rollout), images(&rollout.from_image, &rollout.to_image))
        }
        (None, Some(spec)) => (format!("v{}", service.version), images("", &image_of(spec))),
        (None, None) => Default::default(),
    };

    html! {
        tr {
            td { a href={ "services/" (name) } data-row { (name) } }
            td { (badge(&state.label, state.class)) }
            td.wide { (version) " " code { (image) } }
            td {
                (service.ready().min(service.desired)) "/" (service.desired)
                small { (service.autoscaling) }
            }
            @for value in traffic(service.traffic) { td.number.wide { (value) } }
            (usage_cells(service.usage))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_service_is_a_row_with_its_state() {
        let spec = Some(v1::ServiceSpec {
            name: "web".into(),
            image: "web:v3".into(),
            ..Default::default()
        });
        let service = v1::Service {
            spec,
            version: 3,
            desired: 4,
            ready: Some(1),
            status: ServiceStatus::CrashLooping.into(),
            ..Default::default()
        };
        let text = table(&[service], &[]).into_string();
        for part in [
            r#"<a href="services/web" data-row>web</a>"#,
            r#"<td><span class="mark failed">Crash looping</span></td>"#,
            ">v3 <code>web:v3</code></td><td>1/4",
        ] {
            assert!(text.contains(part), "{part}: {text}");
        }
        assert!(table(&[], &[]).into_string().contains("There are no services here."));
    }

    #[test]
    fn running_service_with_a_problem_is_not_green() {
        let web = crate::tests::service(None, ServiceStatus::Running);
        let class = |kind: ProblemKind, urgency: ProblemUrgency, name: &str| {
            let problem = v1::Problem {
                kind: kind.into(),
                urgency: urgency.into(),
                services: vec![name.to_owned()],
                ..Default::default()
            };
            state(&web, &[problem]).class
        };

        assert_eq!(class(ProblemKind::FailingRequests, ProblemUrgency::High, "web"), "failed");
        assert_eq!(class(ProblemKind::Certificate, ProblemUrgency::Low, "web"), "suspicious");
        assert_eq!(class(ProblemKind::RolledBack, ProblemUrgency::Resolved, "web"), "fine");
        assert_eq!(class(ProblemKind::FailingRequests, ProblemUrgency::High, "db"), "fine");
    }
}
