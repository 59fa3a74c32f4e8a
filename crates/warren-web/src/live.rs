//! Live page updates over server-sent events (SSE).
//!
//! The script requests the page's own URL as an event stream, which carries the parts that changed,
//! the time of the latest data, and any error. The page is reloaded after every change in the
//! cluster, and every few seconds regardless, so nothing has to remember what a browser is showing.

use crate::failure::Failure;
use crate::frame;
use crate::page::{Page, View};
use crate::signals::{self, Signals};
use crate::visit::Visit;
use axum::http::StatusCode;
use axum::response::sse::{Event, Sse};
use axum::response::{IntoResponse, Response};
use futures::FutureExt;
use futures::stream::{self, StreamExt};
use maud::html;
use std::collections::{BTreeMap, VecDeque};
use std::convert::Infallible;
use std::time::Duration;
use tokio::time::{Instant, sleep_until, timeout};
use warren_view::format;
use warren_wire::pki::sha256;
use warren_wire::safe_text;

/// Maximum interval between reloads. The script marks a page stale after 12s without an event.
const RELOAD_INTERVAL_MAX: Duration = Duration::from_secs(5);
/// Minimum interval between reloads. Nobody reads faster than this, and changes come in bursts.
const RELOAD_INTERVAL_MIN: Duration = Duration::from_secs(1);
/// Timeout for loading a page. Each call has its own, but some pages make several.
const LOAD_TIMEOUT: Duration = Duration::from_secs(15);
/// The ID of the heading, which changes like a part.
const TITLE: &str = "title";

/// Responds with the page, or with its event stream.
pub(crate) async fn respond<P: Page>(visit: Visit, page: P) -> Response {
    if visit.is_event_stream {
        let stream = stream::unfold(Live::new(visit, page), |mut live| async move {
            let event = Box::pin(live.next()).await?;
            Some((Ok::<Event, Infallible>(event), live))
        });
        // Stop nginx from buffering the events.
        return ([("x-accel-buffering", "no")], Sse::new(stream)).into_response();
    }

    match Box::pin(load(&page, &visit)).await {
        Ok(view) => frame::page(&visit, &view),
        Err(failure) => frame::failure(&visit, &failure),
    }
}

/// Loads a page with a timeout.
async fn load<P: Page>(page: &P, visit: &Visit) -> Result<View, Failure> {
    timeout(LOAD_TIMEOUT, page.load(visit)).await.unwrap_or_else(|_| {
        let why = format!("the cluster has not responded within {}s", LOAD_TIMEOUT.as_secs());
        Err(Failure::new(StatusCode::SERVICE_UNAVAILABLE, why))
    })
}

/// The state of one open page's event stream.
struct Live<P> {
    page: P,
    visit: Visit,
    signals: Signals,
    /// The cluster state's index at the last change.
    index: Option<u64>,
    /// Hashes of the parts the browser has. Keeping the parts themselves would take far more memory
    /// with hundreds of open pages.
    shown: BTreeMap<&'static str, [u8; 32]>,
    events: VecDeque<Event>,
    /// When the page was last loaded. `None` before the first load.
    loaded_at: Option<Instant>,
    has_ended: bool,
}

impl<P: Page> Live<P> {
    fn new(visit: Visit, page: P) -> Self {
        let signals = signals::follow(visit.api(), page.signals(), visit.seen_index);
        Self {
            page,
            signals,
            index: visit.seen_index,
            visit,
            shown: BTreeMap::new(),
            events: VecDeque::new(),
            loaded_at: None,
            has_ended: false,
        }
    }

    /// The next event. `None` after the end of the page or of the session.
    async fn next(&mut self) -> Option<Event> {
        loop {
            if let Some(event) = self.events.pop_front() {
                return Some(event);
            }
            if self.has_ended {
                return None;
            }

            self.wait().await;
            if !self.visit.session.is_open(Instant::now()) {
                self.end();
                continue;
            }

            let loaded = load(&self.page, &self.visit).await;
            self.loaded_at = Some(Instant::now());
            match loaded {
                Ok(view) => self.show(&view),
                Err(failure) if failure.is_transient() => self.events.push_back(lost(&failure)),
                Err(_) => self.end(),
            }
        }
    }

    /// Waits until the next reload is due.
    async fn wait(&mut self) {
        let Some(loaded_at) = self.loaded_at else { return };
        let ended = self.visit.session.ended.clone();
        let refresh = if P::CHANGES_ALWAYS { RELOAD_INTERVAL_MIN } else { RELOAD_INTERVAL_MAX };
        tokio::select! {
            () = ended.cancelled() => return,
            () = sleep_until(loaded_at + refresh) => {}
            Some(index) = self.signals.next() => {
                self.index = Some(index);
                sleep_until(loaded_at + RELOAD_INTERVAL_MIN).await;
            }
        }

        // Coalesce pending signals, since one reload covers them all.
        while let Some(Some(index)) = self.signals.next().now_or_never() {
            self.index = Some(index);
        }
    }

    /// Sends the parts that changed, followed by a timestamp that marks the page as current.
    fn show(&mut self, view: &View) {
        let title = (TITLE, html! { (view.title) });
        let parts = view.parts.iter().map(|part| (part.id, part.body.clone()));
        for (id, body) in std::iter::once(title).chain(parts) {
            let text = frame::text(body);
            let hash = sha256(text.as_bytes());
            if self.shown.insert(id, hash) != Some(hash) {
                self.events.push_back(Event::default().event("part").data(format!("{id}\n{text}")));
            }
        }

        let mut now = Event::default().event("now").data(format::now_unix_ms().to_string());
        if let Some(index) = self.index {
            now = now.id(index.to_string());
        }
        self.events.push_back(now);
    }

    /// Tells the script to reload the page, which then shows why the stream ended.
    fn end(&mut self) {
        self.events.push_back(Event::default().event("over").data("over"));
        self.has_ended = true;
    }
}

/// Tells the script why the page is stale.
fn lost(failure: &Failure) -> Event {
    Event::default().event("lost").data(safe_text::line(&failure.message))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::page::{Part, Signal};
    use crate::sessions::Visitor;
    use crate::sessions::tests::visitor;
    use crate::tests::fake_cluster;
    use crate::visit::tests::{visit, visit_of};
    use axum::body::to_bytes;
    use std::sync::Mutex;
    use std::sync::atomic::{AtomicUsize, Ordering};
    use warren_wire::request::Message;
    use warren_wire::v1;

    /// A page that returns these results in order.
    struct ScriptedPage(Mutex<VecDeque<Result<&'static str, StatusCode>>>);

    impl ScriptedPage {
        fn new(results: &[Result<&'static str, StatusCode>]) -> Self {
            Self(Mutex::new(results.iter().copied().collect()))
        }
    }

    impl Page for ScriptedPage {
        async fn load(&self, _: &Visit) -> Result<View, Failure> {
            let next = self.0.lock().unwrap().pop_front().unwrap_or(Err(StatusCode::NOT_FOUND));
            let text = next.map_err(|status| Failure::new(status, "nobody answers"))?;
            let (same, new) = (html! { "same" }, html! { (text) });
            let parts = vec![Part::new("same", same), Part::new("new", new)];
            Ok(View { title: "web".to_owned(), parts, ..View::default() })
        }

        fn signals(&self) -> Vec<Signal> {
            Vec::new()
        }
    }

    async fn stream(visit: Visit, page: ScriptedPage) -> Vec<String> {
        let response = respond(Visit { is_event_stream: true, ..visit }, page).await;
        let body = to_bytes(response.into_body(), 100_000).await.unwrap();
        let text = String::from_utf8(body.to_vec()).unwrap();
        let events = text.split("\n\n").filter(|event| !event.is_empty());
        // The timestamp differs between runs.
        let timeless = events.map(|event| event.split("data: 1").next().unwrap());
        timeless.map(|event| event.replace(['\n', '\r'], "|")).collect()
    }

    #[tokio::test(start_paused = true)]
    async fn only_parts_that_have_changed_are_sent_again() {
        let lost = Err(StatusCode::SERVICE_UNAVAILABLE);
        let page = ScriptedPage::new(&[Ok("a"), Ok("a"), lost, Ok("b\r<b>")]);
        let begun = Instant::now();
        let events = stream(visit("", &["view"]), page).await;
        let part = |id: &str, text: &str| format!("event: part|data: {id}|data: {text}");
        let expected = [
            part("title", "web"),
            part("same", "same"),
            part("new", "a"),
            "event: now|".to_owned(),
            "event: now|".to_owned(),
            "event: lost|data: nobody answers".to_owned(),
            part("new", "b\\r&lt;b&gt;"),
            "event: now|".to_owned(),
            "event: over|data: over".to_owned(),
        ];
        assert_eq!(events, expected);
        assert_eq!(begun.elapsed(), RELOAD_INTERVAL_MAX * 4);
    }

    #[tokio::test(start_paused = true)]
    async fn stream_ends_with_its_session() {
        let visit = visit("", &["view"]);
        visit.session.ended.cancel();
        let events = stream(visit, ScriptedPage::new(&[Ok("secret")])).await;
        assert_eq!(events, ["event: over|data: over"]);
    }

    #[tokio::test]
    async fn event_stream_disables_proxy_buffering() {
        let visit = Visit { is_event_stream: true, ..visit("", &["view"]) };
        let response = respond(visit, ScriptedPage::new(&[])).await;
        assert_eq!(response.headers()["content-type"], "text/event-stream");
        assert_eq!(response.headers()["x-accel-buffering"], "no");
    }

    #[tokio::test]
    async fn page_renders_without_the_script() {
        let page = respond(visit("", &["view"]), ScriptedPage::new(&[Ok("a")])).await;
        assert_eq!(page.status(), StatusCode::OK);
        let none = respond(visit("", &["view"]), ScriptedPage::new(&[])).await;
        assert_eq!(none.status(), StatusCode::NOT_FOUND);
    }

    /// A page that counts its loads.
    #[derive(Default)]
    struct Counted(AtomicUsize);

    impl Page for Counted {
        async fn load(&self, _: &Visit) -> Result<View, Failure> {
            self.0.fetch_add(1, Ordering::Relaxed);
            Ok(View::default())
        }

        fn signals(&self) -> Vec<Signal> {
            vec![Signal::Events]
        }
    }

    #[tokio::test(start_paused = true)]
    async fn burst_of_changes_causes_one_reload() {
        let api = fake_cluster::api(|call, request| {
            assert_eq!(call, "WatchEvents");
            let asked = v1::WatchEventsRequest::decode(request).unwrap();
            let new = asked.after_index() + 1..=200;
            let messages = new.map(|index| v1::WatchEventsResponse { index, events: vec![] });
            Ok(messages.map(|message| message.encode_to_vec()).collect())
        });
        let ann = Visitor { api, ..visitor(&["view"], Duration::from_secs(60)) };
        let visit = Visit { seen_index: Some(0), ..visit_of(ann, "") };

        let begun = Instant::now();
        let mut live = Live::new(visit, Counted::default());
        while live.page.0.load(Ordering::Relaxed) < 3 {
            let _ = live.next().await.unwrap();
        }
        assert_eq!(begun.elapsed(), RELOAD_INTERVAL_MIN + RELOAD_INTERVAL_MAX);
    }

    /// A page that never finishes loading.
    struct Silent;

    impl Page for Silent {
        async fn load(&self, _: &Visit) -> Result<View, Failure> {
            std::future::pending().await
        }

        fn signals(&self) -> Vec<Signal> {
            Vec::new()
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_cluster_that_hangs_does_not_hang_the_page() {
        let page = respond(visit("", &["view"]), Silent).await;
        assert_eq!(page.status(), StatusCode::SERVICE_UNAVAILABLE);
    }
}
