//! The layout shared by every page: head, menu and help dialog.

use crate::assets;
use crate::failure::Failure;
use crate::page::View;
use crate::visit::{CSRF_FIELD, Visit};
use axum::http::StatusCode;
use axum::response::{self, IntoResponse, Response};
use maud::{DOCTYPE, Html, html};
use warren_view::format;
use warren_wire::safe_text;

/// The menu entries: each page's path, its title, and the shortcut key that follows `g`.
const MENU: [(&str, &str, &str); 10] = [
    ("", "Overview", "a"),
    ("apps", "Apps", "p"),
    ("services", "Services", "s"),
    ("rollouts", "Rollouts", "r"),
    ("jobs", "Jobs", "b"),
    ("routes", "Routes", "o"),
    ("data", "Data", "d"),
    ("nodes", "Nodes", "n"),
    ("events", "Events", "e"),
    ("audit", "Audit log", "u"),
];

/// The keys that work on every page, besides those of the menu.
const KEYS: [(&str, &str); 5] = [
    ("/", "search"),
    ("j", "next row"),
    ("k", "previous row"),
    ("Enter", "open the row"),
    ("?", "this help"),
];

/// Renders a live-updating page.
pub(crate) fn page(visit: &Visit, view: &View) -> Response {
    let content = html! {
        h1 #title { (view.title) }
        (view.fixed)
        @for part in &view.parts {
            section #(part.id) hidden[part.body.clone().into_string().is_empty()] { (part.body) }
        }
    };
    html_response(StatusCode::OK, layout(visit, &view.title, true, &content))
}

/// Renders a static page.
pub(crate) fn static_page(
    visit: &Visit,
    status: StatusCode,
    title: &str,
    content: &Html,
) -> Response {
    let content = html! { h1 { (title) } (content) };
    html_response(status, layout(visit, title, false, &content))
}

/// Renders an error page. If the error is temporary, the script retries.
pub(crate) fn failure(visit: &Visit, failure: &Failure) -> Response {
    let title = title_of(failure);
    let content = html! {
        h1 { (title) }
        (error_message(failure))
        p { a href=(visit.address()) { "Try again" } }
    };
    html_response(failure.status, layout(visit, title, failure.is_transient(), &content))
}

/// Renders a page for an unauthenticated visitor.
pub(crate) fn public_page(status: StatusCode, title: &str, content: &Html) -> Response {
    let page = html! {
        (DOCTYPE)
        html lang="en" {
            (head(title, "/", &html! {}))
            body { main #main { h1 { (title) } (content) } }
        }
    };
    html_response(status, page)
}

/// Renders an error page for an unauthenticated visitor.
pub(crate) fn public_failure(failure: &Failure) -> Response {
    public_page(failure.status, title_of(failure), &error_message(failure))
}

/// Reloads the page. Browsers withhold a `SameSite=Strict` cookie on cross-site navigation, but
/// send it on the reload.
pub(crate) fn reload() -> Response {
    let page = html! {
        (DOCTYPE)
        html lang="en" {
            head { title { "Warren" } meta http-equiv="refresh" content="0"; }
            body {}
        }
    };
    response::Html(page.into_string()).into_response()
}

/// Serializes markup. Names, messages and log lines can contain invisible or bidi control
/// characters, which are shown as escapes such as `\u{202e}`.
pub(crate) fn text(content: Html) -> String {
    safe_text::lines(&crate::code_spans::convert(&content.into_string())).into_owned()
}

fn html_response(status: StatusCode, page: Html) -> Response {
    (status, response::Html(text(page))).into_response()
}

/// What went wrong, and what to do.
pub(crate) fn error_message(failure: &Failure) -> Html {
    html! {
        p.problem role="alert" { (failure.message) }
        @if !failure.hint.is_empty() { p { (failure.hint) } }
    }
}

fn title_of(failure: &Failure) -> &'static str {
    match failure.status {
        StatusCode::NOT_FOUND => "This does not exist",
        StatusCode::FORBIDDEN | StatusCode::UNAUTHORIZED => "You do not have access",
        StatusCode::SERVICE_UNAVAILABLE => "The cluster does not respond",
        _ => "Something went wrong",
    }
}

fn head(title: &str, base: &str, more: &Html) -> Html {
    html! {
        head {
            meta charset="utf-8";
            meta name="viewport" content="width=device-width, initial-scale=1";
            meta name="color-scheme" content="light dark";
            title { (title) " · Warren" }
            base href=(base);
            link rel="stylesheet" href=(assets::url(assets::STYLE));
            link rel="icon" href=(assets::url(assets::ICON));
            (more)
        }
    }
}

/// The layout for an authenticated visitor. If `is_live`, the script subscribes to updates.
fn layout(visit: &Visit, title: &str, is_live: bool, content: &Html) -> Html {
    let script = html! { script src=(assets::url(assets::SCRIPT)) defer {} };
    html! {
        (DOCTYPE)
        html lang="en" {
            (head(title, &visit.session.base, &script))
            body data-live[is_live] {
                a.skip href={ (visit.address()) "#main" } { "Skip to the content" }
                header {
                    p.brand { "Warren" }
                    p.cluster { small { "Cluster" } " " (visit.caller().0.cluster) }
                    (menu(visit))
                    p #fresh { "As of " (crate::markup::clock(format::now_unix_ms())) }
                    (account_menu(visit))
                }
                p #said role="status" {}
                main #main tabindex="-1" { (content) }
                noscript {
                    p { a href=(visit.address()) { "Refresh" } " to see what has changed." }
                }
                (help())
            }
        }
    }
}

fn menu(visit: &Visit) -> Html {
    let section = visit.here.split('/').next().unwrap_or_default();
    html! {
        nav aria-label="Pages" {
            @for (address, name, key) in MENU {
                @let current = (address == section).then_some("page");
                a href={ "./" (address) } aria-current=[current] data-key=(key) { (name) }
            }
        }
    }
}

/// The visitor's name and the logout button.
fn account_menu(visit: &Visit) -> Html {
    html! {
        form method="post" action="logout" {
            input type="hidden" name=(CSRF_FIELD) value=(visit.session.csrf_token);
            span { (visit.caller().name()) }
            " "
            button type="submit" { "Log out" }
        }
    }
}

fn help() -> Html {
    html! {
        dialog #help aria-labelledby="help-title" {
            h2 #help-title { "Keyboard" }
            dl {
                @for (_, name, key) in MENU { dt { kbd { "g" } " " kbd { (key) } } dd { (name) } }
                @for (key, effect) in KEYS { dt { kbd { (key) } } dd { (effect) } }
            }
            form method="dialog" { button { "Close" } }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::page::Part;
    use crate::visit::tests::visit;
    use axum::body::to_bytes;

    async fn text(response: Response) -> String {
        let body = to_bytes(response.into_body(), 100_000).await.unwrap();
        String::from_utf8(body.to_vec()).unwrap()
    }

    #[tokio::test]
    async fn names_and_messages_are_escaped() {
        let evil = "</title><script>alert(1)</script>\u{202e}<img src=x onerror=\"alert(2)\">";
        let part = Part::new("now", html! { p title=(evil) { (evil) } });
        let view = View { title: evil.to_owned(), parts: vec![part], ..View::default() };
        let failed = Failure::new(StatusCode::NOT_FOUND, evil).hint(evil);
        let visit = visit(evil, &["view"]);
        for response in [page(&visit, &view), failure(&visit, &failed), public_failure(&failed)] {
            let text = text(response).await;
            assert!(!text.contains("<script>") && !text.contains("<img"), "{text}");
            assert!(!text.contains("onerror=\""), "{text}");
            assert!(text.contains("\\u{202e}") && !text.contains('\u{202e}'), "{text}");
        }
    }

    #[tokio::test]
    async fn page_marks_its_menu_entry_and_hides_empty_parts() {
        let parts = vec![Part::new("now", html! { p { "fine" } }), Part::new("none", html! {})];
        let view = View { title: "web".to_owned(), parts, ..View::default() };
        let text = text(page(&visit("rollouts/web", &["view"]), &view)).await;
        let place = r#"<a href="./rollouts" aria-current="page" data-key="r">"#;
        assert!(text.contains(place), "{text}");
        assert!(text.contains(r#"<section id="now"><p>fine</p></section>"#), "{text}");
        assert!(text.contains(r#"<section id="none" hidden></section>"#), "{text}");
        assert!(text.contains(r##"href="/rollouts/web#main""##), "{text}");
        assert!(text.len() < 4_000, "{} bytes", text.len());
    }
}
