//! The history on the pages of apps, services and nodes: an hour, a day or a week of charts, and
//! what happened then.

use crate::api::{Api, read};
use crate::chart;
use crate::markup::{badge, local_time};
use crate::visit::Visit;
use futures::future::try_join_all;
use maud::{Html, html};
use std::time::Duration;
use tokio::sync::Mutex;
use tokio::time::{Instant, timeout};
use tonic::Status;
use warren_view::requests;
use warren_wire::convert::history::SUBJECTS_MAX;
use warren_wire::status::ApiError;
use warren_wire::v1::{self, MarkKind, Period};

/// The field with the period.
const PERIOD: &str = "period";
const PERIODS: [Period; 3] = [Period::Hour, Period::Day, Period::Week];
const HOUR_MS: u64 = 3_600_000;
/// How many services the overview checks for crashes, and how many of those it lists.
const SERVICES_SCANNED: usize = 4 * SUBJECTS_MAX;
const CRASHES_SHOWN: usize = 5;
/// For how many of its services an app's page has charts.
const SERVICES_SHOWN: usize = 8;
/// How many slow and failed requests a service's page lists.
const REQUESTS_SHOWN: u32 = 20;
/// How long a node may take to send those, so that one that hangs doesn't hold up the page.
const NODE_TIMEOUT: Duration = Duration::from_secs(2);
/// How long a page keeps its history. Reading it asks every node, and pages reload after each
/// event.
const CACHE_TTL: Duration = Duration::from_secs(15);

/// Reads and caches the history of one page. If that fails, the page says so, and still shows
/// everything else.
#[derive(Default)]
pub(super) struct Trends(Mutex<Option<Cached>>);

struct Cached {
    read_at: Instant,
    body: Html,
}

/// What a page shows the history of. Services and nodes are given by their names.
pub(super) enum Subject {
    /// The services of a cluster, of which it only lists the crashes.
    Cluster(Vec<String>),
    App(Vec<String>),
    Service(String),
    Node(String),
}

impl Trends {
    /// The history of `subject`. Empty if that has no services.
    pub(super) async fn show(&self, visit: &Visit, subject: Subject) -> Html {
        let mut cache = self.0.lock().await;
        if let Some(cached) = cache.as_ref().filter(|cached| cached.read_at.elapsed() < CACHE_TTL) {
            return cached.body.clone();
        }

        let body = Box::pin(render(visit, &subject)).await.unwrap_or_else(|status| {
            html! { p.problem { "The history can't be read: " (ApiError::from(status).message) } }
        });
        *cache = Some(Cached { read_at: Instant::now(), body: body.clone() });
        body
    }
}

async fn render(visit: &Visit, subject: &Subject) -> Result<Html, Status> {
    let api = visit.api();
    let chosen = PERIODS.into_iter().find(|period| period.to_string() == visit.fields.get(PERIOD));

    // By default it includes last night, unless there was none yet.
    let mut period = chosen.unwrap_or(Period::Day);
    let mut histories = read_histories(api, subject, period).await?;
    if histories.is_empty() {
        return Ok(Html::default());
    }
    if chosen.is_none() && !matches!(subject, Subject::Cluster(_)) && histories.iter().all(is_young)
    {
        period = Period::Hour;
        histories = read_histories(api, subject, period).await?;
    }

    let link =
        |name: &str| html! { a href={ "services/" (name) "?" (PERIOD) "=" (period) } { (name) } };
    let body = match subject {
        Subject::Cluster(services) => return Ok(crashes(&histories, services.len())),
        Subject::App(services) => html! {
            @for history in &histories { h3 { (link(&history.name)) } (summary(history)) }
            @if services.len() > SERVICES_SHOWN {
                p {
                    "These have their charts on their own pages:"
                    @for name in &services[SERVICES_SHOWN..] { " " (link(name)) }
                }
            }
        },
        Subject::Service(name) => {
            let logged = read_requests(api, name, &histories[0]).await;
            html! { (summary(&histories[0])) (request_list(name, &logged)) }
        }
        Subject::Node(_) => summary(&histories[0]),
    };
    Ok(html! { (heading(visit, period)) (body) })
}

/// Whether all of it is from the last hour.
fn is_young(history: &v1::History) -> bool {
    let an_hour_ago = history.end_unix_ms.saturating_sub(HOUR_MS);
    let mut earlier = history.points.iter().filter(|point| point.start_unix_ms < an_hour_ago);
    earlier.all(chart::is_empty) && history.marks.iter().all(|mark| mark.at_unix_ms >= an_hour_ago)
}

fn heading(visit: &Visit, shown: Period) -> Html {
    html! {
        div.periods {
            h2 { "The last " (shown) }
            nav aria-label="Period" {
                @for period in PERIODS {
                    @let current = (period == shown).then_some("true");
                    a href={ (visit.here) "?" (PERIOD) "=" (period) } aria-current=[current] { (period) }
                }
            }
        }
    }
}

/// The last day's crashes. Once a task is back they're no problem, but they're what somebody comes
/// to look for.
fn crashes(histories: &[v1::History], service_count: usize) -> Html {
    let marks = histories.iter().flat_map(|history| &history.marks);
    let is_crash =
        |mark: &&v1::HistoryMark| matches!(mark.kind(), MarkKind::Crash | MarkKind::OutOfMemory);
    let mut marks: Vec<_> = marks.filter(is_crash).collect();

    // Every service has the marks of nodes.
    marks.sort_by_key(|mark| (mark.at_unix_ms, &mark.text));
    marks.dedup();
    html! {
        @if !marks.is_empty() {
            h2 { "Crashes in the last day" }
            (mark_list(&marks[marks.len().saturating_sub(CRASHES_SHOWN)..]))
            @if service_count > histories.len() { p { small { "This only covers " (histories.len()) " services." } } }
        }
    }
}

async fn read_histories(
    api: &Api,
    subject: &Subject,
    period: Period,
) -> Result<Vec<v1::History>, Status> {
    let first = |services: &[String], count| services.iter().take(count).cloned().collect();
    let services: Vec<String> = match subject {
        Subject::Cluster(services) => first(services, SERVICES_SCANNED),
        Subject::App(services) => first(services, SERVICES_SHOWN),
        Subject::Service(name) => vec![name.clone()],
        Subject::Node(node) => {
            let request =
                v1::GetNodeHistoryRequest { node_id: node.clone(), period: period.into() };
            let response = api.nodes().get_node_history(read(request)).await?;
            return Ok(response.into_inner().history.into_iter().collect());
        }
    };

    let calls = services.chunks(SUBJECTS_MAX).map(|part| read_services(api, part.to_vec(), period));
    Ok(try_join_all(calls).await?.concat())
}

async fn read_services(
    api: &Api,
    service_ids: Vec<String>,
    period: Period,
) -> Result<Vec<v1::History>, Status> {
    let request = v1::GetServiceHistoryRequest { service_ids, period: period.into() };
    Ok(api.services().get_service_history(read(request)).await?.into_inner().histories)
}

/// Slow and failed requests.
#[derive(Default)]
struct Logged {
    /// Newest first.
    requests: Vec<v1::LoggedRequest>,
    /// Why some may be missing. Empty if none are.
    problem: String,
}

/// The last ones in the period of `history`.
async fn read_requests(api: &Api, service: &str, history: &v1::History) -> Logged {
    let request = v1::LogsRequest {
        service_id: service.to_owned(),
        requests: true,
        tail: Some(REQUESTS_SHOWN),
        since_unix_ms: history.points.first().map_or(0, |point| point.start_unix_ms),
        node_timeout_ms: u32::try_from(NODE_TIMEOUT.as_millis()).unwrap_or_default(),
        ..Default::default()
    };

    let mut logged = Logged::default();
    let read_all = async {
        let mut lines = api.tasks().logs(request).await?.into_inner();
        while let Some(line) = lines.message().await? {
            if let Some(request) = line.request {
                logged.requests.insert(0, *request);
                logged.requests.truncate(REQUESTS_SHOWN as usize);
            } else if !line.problem.is_empty() {
                let source = if line.node.is_empty() { &line.task } else { &line.node };
                logged.problem = format!("{source}: {}", line.problem);
            }
        }
        Ok::<_, Status>(())
    };

    // A node could keep sending.
    match timeout(NODE_TIMEOUT * 2, read_all).await {
        Ok(Ok(())) => {}
        Ok(Err(status)) => logged.problem = ApiError::from(status).message,
        Err(_) => "reading them took too long".clone_into(&mut logged.problem),
    }
    logged
}

/// The charts of a history, what's missing in them, and its marks in words, newest first.
fn summary(history: &v1::History) -> Html {
    let charts = chart::history(history);
    html! {
        @if charts.is_empty() {
            p { "Nothing was measured in this period." }
        } @else {
            div.charts { @for chart in charts { (chart) } }
        }
        @for why in &history.missing { p { small { (why) } } }
        @if !history.missing.is_empty() { p { small { "Dashed lines are missing a node's data, so they may be too low." } } }
        @if !history.marks.is_empty() { (mark_list(&history.marks.iter().collect::<Vec<_>>())) }
    }
}

/// Lists marks, the last one first.
fn mark_list(marks: &[&v1::HistoryMark]) -> Html {
    html! {
        ul.marks {
            @for mark in marks.iter().rev() {
                li {
                    (local_time(mark.at_unix_ms)) " " (mark_badge(mark.kind())) " "
                    @if !mark.service.is_empty() { a href={ "services/" (mark.service) } { (mark.service) } ": " }
                    (mark.text)
                }
            }
        }
    }
}

fn mark_badge(kind: MarkKind) -> Html {
    match kind {
        MarkKind::Release => badge("Release", "running"),
        MarkKind::Restart | MarkKind::Unspecified => badge("Restart", "ended"),
        MarkKind::Crash => badge("Crash", "failed"),
        MarkKind::OutOfMemory => badge("Out of memory (OOM)", "failed"),
    }
}

fn request_list(service: &str, logged: &Logged) -> Html {
    html! {
        @if !logged.requests.is_empty() || !logged.problem.is_empty() {
            h3 { "Latest slow and failed requests" }
            ol.log {
                @for request in &logged.requests {
                    li { span { (local_time(request.at_unix_ms)) " " (request.node) } " " (requests::describe(request)) }
                }
            }
            @if !logged.problem.is_empty() { p { small { "Some may be missing (" (logged.problem) ")." } } }
            p { small { code { "warren service logs " (service) " --requests" } " shows all of them." } }
        }
    }
}
