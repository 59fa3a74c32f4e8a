//! Apps, with their releases and Git sources.

use super::trends::{Subject, Trends};
use super::{app_rollback, last_lines, services, volumes};
use crate::api::{Api, if_permitted, read};
use crate::failure::Failure;
use crate::live;
use crate::markup::{moment, release_badge, source_badge};
use crate::page::{Page, Part, Signal, View};
use crate::visit::Visit;
use axum::Extension;
use axum::extract::Path;
use axum::response::Response;
use maud::{Html, html};
use std::cmp::Reverse;
use warren_view::format::{counted, images};
use warren_wire::v1::{self, StepProgress};

/// For how many services the page shows log lines. The others only get a link.
const LOGS_SHOWN: usize = 8;

/// The page of one app, or the list of all.
#[derive(Default)]
struct Apps {
    name: Option<String>,
    last_lines: last_lines::Reader,
    trends: Trends,
}

/// Shows all apps.
pub(super) async fn list(Extension(visit): Extension<Visit>) -> Response {
    live::respond(visit, Apps::default()).await
}

/// Shows one app.
pub(super) async fn show(Extension(visit): Extension<Visit>, Path(app): Path<String>) -> Response {
    live::respond(visit, Apps { name: Some(app), ..Apps::default() }).await
}

impl Page for Apps {
    async fn load(&self, visit: &Visit) -> Result<View, Failure> {
        let api = visit.api();
        let sources = api.sources().list_sources(read(v1::ListSourcesRequest {})).await;
        let sources = if_permitted(sources)?.sources;
        match &self.name {
            None => list_view(visit, &sources).await,
            Some(name) => app_view(visit, name, sources, self).await,
        }
    }

    fn signals(&self) -> Vec<Signal> {
        vec![Signal::Events]
    }
}

async fn list_view(visit: &Visit, sources: &[v1::Source]) -> Result<View, Failure> {
    let apps = all(visit.api()).await?;
    let latest = if apps.is_empty() {
        html! {
            p { "There are no apps. " code { "warren deploy" } " runs a compose project as one." }
        }
    } else {
        releases("Latest releases", &apps, usize::MAX)
    };

    let parts = vec![Part::new("releases", latest), Part::new("sources", table(sources))];
    Ok(View { title: "Apps".to_owned(), parts, ..View::default() })
}

async fn app_view(
    visit: &Visit,
    name: &str,
    mut sources: Vec<v1::Source>,
    page: &Apps,
) -> Result<View, Failure> {
    let api = visit.api();
    let app = api.apps().get_app(read(v1::GetAppRequest { app: name.to_owned() })).await?;
    let app = app.into_inner().app.unwrap_or_default();

    let members =
        api.services().list_all_services(read(v1::ListServicesRequest::default())).await?;
    let mut members = members.into_inner().services;
    members.retain(|service| service.app == name);
    sources.retain(|source| source.name == name);

    let volumes = volumes::list(api, Some(name)).await?;
    let problems = services::problems(api).await?;
    let names = members.iter().map(|service| services::name_of(service).to_owned()).collect();
    let (logs, trends) = tokio::join!(
        logs(api, &members, &problems, &page.last_lines),
        page.trends.show(visit, Subject::App(names))
    );

    let releases = releases("Releases", std::slice::from_ref(&app), usize::MAX);
    let parts = vec![
        Part::new("now", headline(&app, &members, &problems)),
        Part::new("services", services::table(&members, &problems)),
        Part::new("trends", trends),
        Part::new("volumes", volumes::table(&volumes)),
        Part::new("logs", logs),
        Part::new("sources", table(&sources)),
        Part::new("releases", html! { (releases) (app_rollback::button(visit, &app)) }),
    ];
    Ok(View { title: app.name, parts, ..View::default() })
}

/// Whether the app works, why not, and where visitors find it.
fn headline(app: &v1::App, members: &[v1::Service], problems: &[v1::Problem]) -> Html {
    // Show the state of the worst service. Stopped and idle ones come last, and "Running" wins over
    // a job's "Completed".
    const WORST_FIRST: [&str; 5] = ["failed", "suspicious", "running", "fine", "ended"];
    let states = members.iter().map(|service| services::state(service, problems));
    let rank = |state: &services::ServiceState| {
        (WORST_FIRST.iter().position(|class| *class == state.class), state.label != "Running")
    };
    let worst = states.min_by_key(rank);
    let is_stopped = !app.stopped.is_empty() && app.stopped.len() == app.services.len();

    let is_own = |problem: &&v1::Problem| {
        problem.urgency() != v1::ProblemUrgency::Resolved
            && problem.services.iter().any(|name| app.services.contains(name))
    };
    let specs = members.iter().filter_map(|service| service.spec.as_ref());
    html! {
        @if is_stopped {
            p.state.ended data-say="Stopped" { strong { "Stopped" } }
        } @else if let Some(worst) = worst {
            p.state.(worst.class) data-say=(worst.label) {
                strong { (worst.label) } " " (counted(members.len(), "service"))
                @if !app.stopped.is_empty() { ", " (app.stopped.len()) " of them stopped" } "."
            }
        }
        @for problem in problems.iter().filter(is_own) { p { strong { (problem.subject) } ": " (problem.text) } }
        @for url in &app.urls { p { a href=[(!url.contains('*')).then_some(url)] { (url) } } }
        @for spec in specs {
            @for published in &spec.publish { p { "Port " code { (published.port) } " of the servers routes to " (spec.name) "." } }
        }
    }
}

/// The last lines of one task of each service. What's failing comes first.
async fn logs(
    api: &Api,
    members: &[v1::Service],
    problems: &[v1::Problem],
    reader: &last_lines::Reader,
) -> Html {
    if members.is_empty() {
        return Html::default();
    }
    let mut members: Vec<_> = members.iter().collect();
    members.sort_by_key(|service| services::state(service, problems).class != "failed");

    let mut tasks = Vec::new();
    for service in members.iter().take(LOGS_SHOWN) {
        let request = v1::ListTasksRequest {
            service_id: services::name_of(service).to_owned(),
            ..Default::default()
        };
        // It may have just been deleted.
        let Ok(listed) = api.tasks().list_all_tasks(read(request)).await else { continue };
        tasks.extend(
            listed
                .into_inner()
                .tasks
                .into_iter()
                .min_by_key(|task| (task.has_ended(), task.ready(), task.phase_age_ms)),
        );
    }
    let lines = reader.read(api, &tasks.iter().collect::<Vec<_>>()).await;

    html! {
        h2 { "Logs" }
        @for name in members.into_iter().map(services::name_of) {
            p { a href={ "logs/" (name) } { "All logs of " (name) } }
            @let task = tasks.iter().find(|task| task.service == name);
            @if let Some(output) = task.and_then(|task| lines.get(&task.id)) {
                @if !output.lines.is_empty() { pre.log { (output.lines.join("\n")) } }
                @if !output.problem.is_empty() { p { small { (output.problem) } } }
            }
        }
    }
}

/// All apps, each with its last release.
pub(super) async fn all(api: &Api) -> Result<Vec<v1::App>, Failure> {
    Ok(api.apps().list_all_apps(read(v1::ListAppsRequest::default())).await?.into_inner().apps)
}

/// The newest `limit` releases of these apps. Empty if there are none.
pub(super) fn releases(title: &str, apps: &[v1::App], limit: usize) -> Html {
    let all = apps.iter().flat_map(|app| app.releases.iter().map(|release| (&app.name, release)));
    let mut all: Vec<_> = all.collect();
    all.sort_by_key(|(_, release)| Reverse(release.started_unix_ms));
    if all.is_empty() {
        return Html::default();
    }

    html! {
        h2 { (title) }
        table {
            thead { tr { th { "Release" } th { "Outcome" } th { "Changes" } th { "Started" } } }
            tbody {
                @for (app, release) in all.into_iter().take(limit) {
                    (release_row(app, release))
                }
            }
        }
    }
}

fn release_row(app: &str, release: &v1::Release) -> Html {
    html! {
        tr {
            td {
                a href={ "apps/" (app) } data-row { (app) " " (release.number) }
                small { (release.reason) }
                @if let Some(old) = release.restores { small { "returns to " (old) } }
            }
            td {
                (release_badge(release.status()))
                @if !release.failure.is_empty() {
                    small { (release.failed_service) ": " (release.failure) }
                    @for job in release.steps.iter().filter(|step| step.run != 0) {
                        small { "What " (job.service) " did to the data was not undone." }
                    }
                }
            }
            td { (changes(release)) }
            td { (moment(release.started_unix_ms)) small { "by " (release.by) } }
        }
    }
}

fn changes(release: &v1::Release) -> Html {
    let changed = release.steps.iter().filter(|step| step.progress() != StepProgress::Unchanged);
    html! {
        @for step in changed {
            div {
                (step.service) " " code { (images(&step.old_image, &step.image)) }
                small { (step.detail) }
            }
        }
        @for service in &release.removed { div { (service) " is removed" } }
    }
}

/// The Git sources.
fn table(sources: &[v1::Source]) -> Html {
    html! {
        @if !sources.is_empty() {
            h2 { "Git sources" }
            table {
                thead { tr { th { "App" } th { "State" } th { "Applied commit" } } }
                tbody {
                    @for source in sources {
                        tr {
                            td { (source.name) }
                            td {
                                (source_badge(source.state()))
                                small { (source.detail) }
                            }
                            td {
                                @let short_hash = source.applied.get(..7).unwrap_or("none");
                                code { (source.branch) "@" (short_hash) }
                                small { (source.url) " " (source.path) }
                            }
                        }
                    }
                }
            }
        }
    }
}
