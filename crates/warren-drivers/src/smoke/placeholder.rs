//! Recognises pages that have a good status, although the site behind them is missing or broken.
//!
//! The signs are narrow on purpose. A real page that's mistaken for one of these blocks a healthy
//! release.

use super::client::Response;
use super::html::Document;
use warren_core::smoke::Placeholder;

/// The titles of the pages that web servers ship with.
const DEFAULT_TITLES: [&str; 6] = [
    "Welcome to nginx!",
    "Welcome to OpenResty!",
    "Caddy works!",
    "It works! Apache httpd",
    "Apache2 Debian Default Page: It works",
    "Apache2 Ubuntu Default Page: It works",
];

/// What the `response` to the path `requested` shows instead of a site, if anything.
pub(super) fn recognise(
    requested: &str,
    response: &Response,
    document: &Document,
) -> Option<Placeholder> {
    let title = document.title.as_deref().unwrap_or_default();
    if response.body.trim_ascii().starts_with(b"<?php") {
        return Some(Placeholder::SourceCode);
    }
    if DEFAULT_TITLES.contains(&title) {
        return Some(Placeholder::DefaultPage);
    }
    if title.starts_with("Index of /") {
        return Some(Placeholder::DirectoryListing);
    }

    // WordPress redirects to its installer, and Gitea serves it at `/`. A manual has such a title,
    // but no such form.
    let is_redirected = is_setup_path(response.url.path()) && !is_setup_path(requested);
    let is_setup_form = document.has_password_field && is_setup_title(title);
    (is_redirected || is_setup_form).then_some(Placeholder::Installer)
}

/// Whether PHP has printed an error that ended the script, with `html_errors` on or off.
pub(super) fn is_php_error(body: &[u8]) -> bool {
    let body = String::from_utf8_lossy(body);

    // A page may quote a plain error, but doesn't end with one.
    let ends_with_location = body
        .trim_end()
        .rsplit_once(" on line ")
        .is_some_and(|(_, line)| line.parse::<u32>().is_ok());

    ["Fatal error", "Parse error"].iter().any(|kind| {
        // PHP's HTML format has two spaces after the colon.
        body.contains(&format!("<br />\n<b>{kind}</b>:  "))
            || (ends_with_location && body.contains(&format!("\n{kind}: ")))
    })
}

/// Whether a page ends in the middle. Minifiers may drop `</html>`, but never the end of a `<div>`.
pub(super) fn is_cut_off(response: &Response) -> bool {
    if !response.is_html || response.body.len() >= super::client::BODY_BYTES_MAX {
        return false;
    }

    let body = String::from_utf8_lossy(&response.body).to_ascii_lowercase();
    body.contains("<html")
        && !body.contains("</html>")
        && body.matches("<div").count() > body.matches("</div").count()
}

/// Whether a path looks like `/setup/account` or `/wp-admin/install.php`, but not like
/// `/docs/install`.
fn is_setup_path(path: &str) -> bool {
    let directory = path.split('/').nth(1);
    let script = path.rsplit('/').next().and_then(|file| file.strip_suffix(".php"));
    let is_setup = |name| matches!(name, Some("install" | "installer" | "setup"));
    is_setup(directory) || is_setup(script) || path == "/installation/index.php"
}

/// Whether a title looks like `Installation - Gitea`, but not like `Acme Solar Installation`.
fn is_setup_title(title: &str) -> bool {
    title
        .to_lowercase()
        .split(['-', '–', '|', '›', '·', ':'])
        .any(|part| matches!(part.trim(), "install" | "installer" | "installation" | "setup"))
}
