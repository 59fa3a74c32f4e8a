//! Loads a page of a task as a browser would, for [`warren_core::smoke`].
//!
//! The task is untrusted. Whatever it responds, connections only go to its own address and port,
//! and the number of requests, their bytes and their time are bounded.

mod client;
mod html;
mod placeholder;

use client::{Failure, Response, get};
use html::Document;
use std::net::{Ipv4Addr, SocketAddr};
use std::time::Duration;
use tokio::time::{Instant, timeout, timeout_at};
use url::{Host, Url};
use warren_core::smoke::{BrokenScript, Loaded, Outcome, Page};

/// How long a page may take with its redirects. The first request often fills caches or compiles
/// templates.
const PAGE_TIMEOUT: Duration = Duration::from_secs(10);
/// How long its scripts and style sheets may take together.
const ASSETS_TIMEOUT: Duration = Duration::from_secs(5);
/// The number of redirects that count as a loop.
const REDIRECTS_MAX: u8 = 10;

/// Requests `page` from the task at `address`, and then the scripts and style sheets of its own
/// site.
pub async fn load(address: Ipv4Addr, page: &Page) -> Outcome {
    let task = SocketAddr::from((address, page.port));
    let Ok(url) = Url::parse(&format!("{}{}", page.origin, page.path)) else {
        return Outcome::NotHttp;
    };

    let began = Instant::now();
    let response = match timeout(PAGE_TIMEOUT, follow(task, url)).await {
        Ok(Ok(response)) => response,
        Ok(Err(outcome)) => return outcome,
        Err(_) => return Outcome::Timeout,
    };
    let speed = response.arrived.duration_since(began).into();

    if response.body.trim_ascii().is_empty() {
        return Outcome::Empty;
    }
    if placeholder::is_php_error(&response.body) {
        return Outcome::PhpError;
    }

    let document = parse(&response).await;
    let mut loaded = Loaded {
        status: response.status.as_u16(),
        redirects: response.redirects,
        placeholder: placeholder::recognise(&page.path, &response, &document),
        is_cut_off: placeholder::is_cut_off(&response),
        speed,
        ..Loaded::default()
    };
    load_assets(task, document, &mut loaded).await;
    Outcome::Loaded(loaded)
}

/// Anything but HTML is an empty document.
async fn parse(response: &Response) -> Document {
    if !response.is_html {
        return Document::default();
    }

    // Tokenizing takes milliseconds, which the agent's other work shouldn't wait for.
    let url = response.url.clone();
    let body = response.body.clone();
    tokio::task::spawn_blocking(move || html::parse(&url, &body)).await.unwrap_or_default()
}

/// Whatever hasn't responded by the deadline counts as neither loaded nor broken.
async fn load_assets(task: SocketAddr, document: Document, loaded: &mut Loaded) {
    let deadline = Instant::now() + ASSETS_TIMEOUT;

    for url in document.scripts {
        let path = url.path().to_owned();
        let Ok(result) = timeout_at(deadline, follow(task, url)).await else { return };
        let status = match result {
            // Count HTML as a broken script: single-page apps return their front page for every
            // missing file.
            Ok(response) if response.is_html && response.body.trim_ascii().starts_with(b"<") => {
                Some(response.status.as_u16())
            }
            Ok(_) => {
                loaded.scripts += 1;
                continue;
            }
            Err(Outcome::Elsewhere) => continue,
            Err(Outcome::Status(status)) => Some(status),
            Err(_) => None,
        };
        loaded.broken.get_or_insert(BrokenScript { path, status });
    }

    for url in document.styles {
        let Ok(result) = timeout_at(deadline, follow(task, url)).await else { return };
        loaded.lacks_style |= matches!(result, Err(Outcome::Status(_)));
    }
}

/// Follows redirects within the origin of `url`, up to a 2xx. Any other end is the error.
async fn follow(task: SocketAddr, mut url: Url) -> Result<Response, Outcome> {
    for redirects in 0..REDIRECTS_MAX {
        let response = get(task, &url).await.map_err(|failure| match failure {
            Failure::Connect => Outcome::Closed,
            Failure::Protocol => Outcome::NotHttp,
        })?;
        if response.status.is_success() {
            return Ok(Response { redirects, ..response });
        }

        let next = match response.location {
            Some(next) if response.status.is_redirection() => next,
            Some(_) | None => return Err(Outcome::Status(response.status.as_u16())),
        };
        // WordPress keeps the visitor's hostname, but takes the port of a base URL such as
        // `http://localhost:8080`.
        let is_other_port =
            next.host() == url.host() && next.scheme() == url.scheme() && next.port() != url.port();
        if (is_local(&next, task) || is_other_port) && !is_local(&url, task) {
            return Err(Outcome::Localhost);
        }
        if next.origin() != url.origin() {
            return Err(Outcome::Elsewhere);
        }
        url = next;
    }
    Err(Outcome::RedirectLoop)
}

/// Whether only the task itself could open `url`.
fn is_local(url: &Url, task: SocketAddr) -> bool {
    match url.host() {
        Some(Host::Domain(name)) => name == "localhost",
        Some(Host::Ipv4(address)) => {
            address.is_loopback() || address.is_unspecified() || task.ip() == address
        }
        Some(Host::Ipv6(address)) => address.is_loopback() || address.is_unspecified(),
        None => false,
    }
}

#[cfg(test)]
mod tests;
