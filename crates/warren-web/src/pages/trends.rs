//! The history on the pages of apps, services and nodes: an hour, a day or a week of charts, and what happened then.

use crate::api::{Api, read};
use crate::chart;
use crate::markup::{badge, local_time};
use crate::visit::Visit;
use maud::{Html, html};
use std::time::Duration;
use tokio::sync::Mutex;
use tokio::time::{Instant, timeout};
use tonic::Status;
use warren_view::requests;
use warren_wire::status::ApiError;
use warren_wire::v1::{self, MarkKind, Period};

/// The field with the period.
const PERIOD: &str = "period";
/// The periods, each with its value in that field.
const PERIODS: [(Period, &str); 3] =
    [(Period::Hour, "hour"), (Period::Day, "day"), (Period::Week, "week")];
/// For how many of its services an app's page has charts.
const SERVICES_SHOWN: usize = 8;
/// How many slow and failed requests a service's page lists.
const REQUESTS_SHOWN: u32 = 20;
/// How long a node may take to send those, so that one that hangs doesn't hold up the page.
const NODE_TIMEOUT: Duration = Duration::from_secs(2);
/// How long a page keeps its history. Reading it asks every node, and pages reload after each event.
const CACHE_TTL: Duration = Duration::from_secs(15);

/// Reads and caches the history of one page. If that fails, the page says so, and still shows everything else.
#[derive(Default)]
pub(super) struct Trends(Mutex<Option<Cached>>);

struct Cached {
    read_at: Instant,
    body: Html,
}

impl Trends {
    /// The history of an app's services.
    pub(super) async fn of_app(&self, visit: &Visit, mut services: Vec<String>) -> Html {
        if services.is_empty() {
            return Html::default();
        }
        let others = services.split_off(services.len().min(SERVICES_SHOWN));
        let (period, word) = period(visit);
        let link =
            |name: &str| html! { a href={ "services/" (name) "?" (PERIOD) "=" (word) } { (name) } };

        let render = async {
            let histories = read_services(visit.api(), services, period).await?;
            Ok(html! {
                @for history in &histories { h3 { (link(&history.name)) } (summary(history)) }
                @if !others.is_empty() {
                    p { "These have their charts on their own pages:" @for name in &others { " " (link(name)) } }
                }
            })
        };
        self.cached(visit, render).await
    }

    /// The history of one service, with its slow and failed requests.
    pub(super) async fn of_service(&self, visit: &Visit, name: &str) -> Html {
        let render = async {
            let histories =
                read_services(visit.api(), vec![name.to_owned()], period(visit).0).await?;
            let history = histories.into_iter().next().unwrap_or_default();
            let logged = read_requests(visit.api(), name, &history).await;
            Ok(html! { (summary(&history)) (request_list(name, &logged)) })
        };
        self.cached(visit, render).await
    }

    /// The history of a node.
    pub(super) async fn of_node(&self, visit: &Visit, node: &str) -> Html {
        let render = async {
            let period = period(visit).0.into();
            let request = v1::GetNodeHistoryRequest { node_id: node.to_owned(), period };
            let response = visit.api().nodes().get_node_history(read(request)).await?;
            Ok(summary(&response.into_inner().history.unwrap_or_default()))
        };
        self.cached(visit, render).await
    }

    async fn cached(
        &self,
        visit: &Visit,
        render: impl Future<Output = Result<Html, Status>>,
    ) -> Html {
        let mut cache = self.0.lock().await;
        let body = match cache.as_ref().filter(|cached| cached.read_at.elapsed() < CACHE_TTL) {
            Some(cached) => cached.body.clone(),
            None => {
                let body = Box::pin(render).await.unwrap_or_else(|status| {
                    html! { p.problem { "The history can't be read: " (ApiError::from(status).message) } }
                });
                *cache = Some(Cached { read_at: Instant::now(), body: body.clone() });
                body
            }
        };
        html! { (heading(visit)) (body) }
    }
}

/// The period that the visitor has chosen. By default it includes last night.
fn period(visit: &Visit) -> (Period, &'static str) {
    let chosen = PERIODS.into_iter().find(|(_, word)| *word == visit.fields.get(PERIOD));
    chosen.unwrap_or(PERIODS[1])
}

fn heading(visit: &Visit) -> Html {
    let (chosen, chosen_word) = period(visit);
    html! {
        div.periods {
            h2 { "The last " (chosen_word) }
            nav aria-label="Period" {
                @for (period, word) in PERIODS {
                    @let current = (period == chosen).then_some("true");
                    a href={ (visit.here) "?" (PERIOD) "=" (word) } aria-current=[current] { (word) }
                }
            }
        }
    }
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
                logged.problem = format!("{}: {}", line.node, line.problem);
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
        @if !history.missing.is_empty() { p { small { "Dashed lines lack such data, so they may be too low." } } }
        @if !history.marks.is_empty() {
            ul.marks {
                @for mark in history.marks.iter().rev() {
                    li { (local_time(mark.at_unix_ms)) " " (mark_badge(mark.kind())) " " (mark.text) }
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
        MarkKind::OutOfMemory => badge("Out of memory", "failed"),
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
