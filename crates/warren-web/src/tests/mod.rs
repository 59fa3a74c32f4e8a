//! Tests of all pages against a small shop's cluster: golden HTML, link targets and escaping.

pub(crate) mod fake_cluster;
mod history;
mod shop;

use crate::auth::{Auth, AuthMode};
use crate::pages;
use crate::sessions::{SESSION_LIFETIME, Visitor};
use axum::body::{Body, to_bytes};
use axum::http::{Request, StatusCode};
use expect_test::expect_file;
use fake_cluster::Answer;
use shop::Shop;
use std::collections::BTreeSet;
use tokio::time::Instant;
use tonic::Status;
use warren_wire::v1::{self, ServiceStatus};

/// The service `web`.
pub(crate) fn service(rollout: Option<v1::Rollout>, status: ServiceStatus) -> v1::Service {
    let spec = Some(v1::ServiceSpec { name: "web".into(), ..Default::default() });
    v1::Service { spec, rollout, status: status.into(), ..Default::default() }
}

/// The pages with golden files in `tests/golden`, so that every change gets reviewed.
/// `UPDATE_EXPECT=1` regenerates them.
const PAGES: [(&str, &str); 24] = [
    ("attention", ""),
    ("apps", "apps"),
    ("app", "apps/shop"),
    ("app-rollback", "apps/shop/rollback"),
    ("jobs", "jobs"),
    ("job", "jobs/backup"),
    ("rollouts", "rollouts"),
    ("rollout", "rollouts/web"),
    ("rollout-promote", "rollouts/web/promote"),
    ("rollout-rollback", "rollouts/web/rollback"),
    ("services", "services"),
    ("service", "services/web"),
    ("service-delete", "services/web/delete"),
    ("history", "history/web"),
    ("past-rollout", "history/web/r6"),
    ("version-diff", "history/web/diff?from=1&to=2"),
    ("logs", "logs/web"),
    ("nodes", "nodes?service=web"),
    ("node", "nodes/n1"),
    ("node-drain", "nodes/n1/drain"),
    ("routes", "routes?address=https://shop.example/"),
    ("data", "data"),
    ("events", "events"),
    ("audit", "audit"),
];
/// Where the page-specific content starts.
const MAIN: &str = r#"<main id="main" tabindex="-1">"#;
/// Size budget for a page with its stylesheet and script: about a second on a slow mobile
/// connection.
const PAGE_BYTES_MAX: usize = 100_000;

/// A test client with a session.
struct Browser {
    auth: Auth,
    cookie: String,
    /// The session's base path.
    base: String,
}

impl Browser {
    async fn of(shop: Shop) -> Self {
        Self::enter(move |call| shop.handle(call)).await
    }

    /// Opens the dashboard of a cluster that returns these responses.
    async fn enter(handle: impl Fn(&str) -> Answer + Clone + Send + Sync + 'static) -> Self {
        let api = fake_cluster::api(move |call, _| handle(call));
        let caller = api.caller().await.unwrap();
        let visitor = Visitor { api, caller, until: Instant::now() + SESSION_LIFETIME };

        let auth = Auth::new(AuthMode::Links, pages::all());
        let link = auth.sessions().link(visitor).unwrap();
        let opened = auth.respond(Request::get(link).body(Body::empty()).unwrap()).await;
        let header = |name: &str| opened.headers()[name].to_str().unwrap().to_owned();
        let cookie = header("set-cookie").split(';').next().unwrap().to_owned();
        Self { base: header("location"), cookie, auth }
    }

    /// Opens a page, whose address is relative to the dashboard.
    async fn get(&self, page: &str) -> (StatusCode, String) {
        self.load(&format!("{}{page}", self.base)).await
    }

    async fn load(&self, path: &str) -> (StatusCode, String) {
        let request = Request::get(path).header("cookie", &self.cookie);
        let handle = self.auth.respond(request.body(Body::empty()).unwrap()).await;
        let status = handle.status();
        let body = to_bytes(handle.into_body(), 1_000_000).await.unwrap();
        (status, String::from_utf8(body.to_vec()).unwrap())
    }

    /// A page's link targets, relative to the dashboard.
    fn links(&self, text: &str) -> Vec<String> {
        let tags = text.split("<a ").skip(1).filter_map(|rest| rest.split('>').next());
        let links = tags.filter_map(|tag| tag.split("href=\"").nth(1)?.split('"').next());
        let own = links.filter(|link| !link.starts_with("http"));
        let relative = own.map(|link| {
            let link = link.strip_prefix(&*self.base).unwrap_or(link);
            let page = link.trim_start_matches("./").split('#').next();
            page.unwrap_or_default().replace("&amp;", "&")
        });
        relative.collect()
    }

    /// Normalizes HTML for golden files: one element per line, with per-session values removed.
    fn steady(&self, text: &str) -> String {
        let text = text.replace(&self.base, "/s/…/");
        let changing = [r#"name="csrf_token" value=""#, r#"name="request" value=""#, "?v="];
        let steady = changing.iter().fold(text, |text, begin| without_value(&text, begin));
        steady.replace("><", ">\n<")
    }
}

/// Removes the text between each `begin` and the next quote.
fn without_value(text: &str, begin: &str) -> String {
    let mut parts = text.split(begin);
    let first = parts.next().unwrap_or_default().to_owned();
    parts.fold(first, |text, part| text + begin + part.trim_start_matches(|c| c != '"'))
}

/// The text between two others.
fn between<'a>(text: &'a str, begin: &str, end: &str) -> &'a str {
    let (_, rest) = text.split_once(begin).expect(begin);
    rest.split(end).next().unwrap_or_default()
}

// req: D32, E22
#[tokio::test(start_paused = true)]
async fn pages_match_their_golden_files() {
    let viewer = Shop { granted: &["view"], ..Shop::OPEN };
    let closed = Shop { is_open: false, ..Shop::OPEN };
    let browsers = [
        ("an administrator", Browser::of(Shop::OPEN).await),
        ("a viewer", Browser::of(viewer).await),
        ("an empty cluster", Browser::of(closed).await),
    ];
    for (name, page) in PAGES {
        let (mut written, mut known) = (String::new(), BTreeSet::new());
        for (who, browser) in &browsers {
            let (status, text) = browser.get(page).await;
            let content = browser.steady(between(&text, MAIN, "</main>"));
            let is_known = known.contains(&content);
            let shown = if is_known { "The same as above." } else { content.as_str() };
            written.push_str(&format!("<!-- {who}: {status} -->\n{shown}\n\n"));
            known.insert(content);
        }
        expect_file![format!("../../tests/golden/{name}.html")].assert_eq(&written);
    }
}

#[tokio::test(start_paused = true)]
async fn cluster_errors_use_the_normal_layout() {
    let refused = Status::permission_denied("ann may not view services");
    let silent = Status::unavailable("there is no leader, and 2 of 3 managers are down");
    let mut written = String::new();
    for status in [refused, silent] {
        let browser = Browser::enter(move |call| match call {
            "GetCaller" => Shop::OPEN.handle(call),
            _ => Err(status.clone()),
        });
        let browser = browser.await;
        let (status, text) = browser.get("rollouts/web").await;
        let time = between(&text, "<p id=\"fresh\">", "</p>");
        let page = browser.steady(&text.replace(time, "As of …"));
        written.push_str(&format!("<!-- {status} -->\n{page}\n\n"));
    }
    expect_file!["../../tests/golden/failures.html"].assert_eq(&written);
}

#[tokio::test(start_paused = true)]
async fn token_for_some_apps_sees_the_overview() {
    let browser = Browser::enter(|call| match call {
        "ListNodes" | "ListCertificates" | "ListSources" | "GetBackups" => {
            Err(Status::permission_denied("the token is limited to shop"))
        }
        _ => Shop::OPEN.handle(call),
    });
    let browser = browser.await;
    assert!(browser.get("data").await.1.contains("Volumes"));
    for page in ["", "apps"] {
        let (status, text) = browser.get(page).await;
        assert!(status == StatusCode::OK && text.contains("shop"), "{page}: {text}");
        assert!(!text.contains("Nodes up"), "{page}: {text}");
    }
}

#[tokio::test(start_paused = true)]
async fn no_link_is_broken() {
    let browser = Browser::of(Shop::OPEN).await;
    let mut known = BTreeSet::from([String::new()]);
    let mut next = vec![String::new()];
    while let Some(page) = next.pop() {
        let (status, text) = browser.get(&page).await;
        assert_eq!(status, StatusCode::OK, "{page}: {text}");
        next.extend(browser.links(&text).into_iter().filter(|link| known.insert(link.clone())));
    }
    let places: BTreeSet<&str> = known.iter().filter_map(|page| page.split('?').next()).collect();
    for (_, page) in PAGES {
        let place = page.split('?').next().unwrap();
        assert!(places.contains(place), "no link points to {place}");
    }
}

#[tokio::test(start_paused = true)]
async fn text_from_the_cluster_is_escaped() {
    let mark = "\u{202e}\"'><img src=x onerror=alert(1)>\u{1b}[2J";
    let browser = Browser::of(Shop { mark, ..Shop::OPEN }).await;
    for (name, page) in PAGES {
        let (_, text) = browser.get(page).await;
        assert!(text.contains("\\u{202e}&quot;'&gt;&lt;img src=x"), "{name}: {text}");
        assert!(!text.contains("<img"), "{name}: {text}");
        assert!(!text.contains(['\u{202e}', '\u{1b}']), "{name}: {text}");
    }
}

#[tokio::test(start_paused = true)]
async fn the_largest_page_is_small() {
    // The half hour that the cluster remembers.
    let browser = Browser::of(Shop { samples: 180, ..Shop::OPEN }).await;
    let (_, text) = browser.get("rollouts/web").await;
    let mut bytes = text.len();
    for file in text.split('"').filter(|part| part.starts_with("/assets/")) {
        bytes += browser.load(file).await.1.len();
    }
    assert!(bytes < PAGE_BYTES_MAX, "{bytes} bytes");
}
