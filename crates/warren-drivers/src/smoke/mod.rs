//! Loads a page of a task as a browser would, for [`warren_core::smoke`].
//!
//! The task is untrusted. Whatever it responds, connections only go to its own address and port, and the number of
//! requests, their bytes and their time are bounded.

mod client;
mod html;

use client::{Failure, Response, get};
use std::net::{Ipv4Addr, SocketAddr};
use std::time::Duration;
use tokio::time::{Instant, timeout, timeout_at};
use url::Url;
use warren_core::smoke::{BrokenScript, Loaded, Outcome, Page};

/// How long a page may take with its redirects. The first request often fills caches or compiles templates.
const PAGE_TIMEOUT: Duration = Duration::from_secs(10);
/// How long its scripts and style sheets may take together.
const ASSETS_TIMEOUT: Duration = Duration::from_secs(5);
/// The number of redirects that count as a loop.
const REDIRECTS_MAX: u8 = 10;

/// Requests `page` from the task at `address`, and then the scripts and style sheets of its own site.
pub async fn load(address: Ipv4Addr, page: &Page) -> Outcome {
    let task = SocketAddr::from((address, page.port));
    let Ok(url) = Url::parse(&format!("{}{}", page.origin, page.path)) else {
        return Outcome::NotHttp;
    };

    let response = match timeout(PAGE_TIMEOUT, follow(task, url)).await {
        Ok(Ok(response)) => response,
        Ok(Err(outcome)) => return outcome,
        Err(_) => return Outcome::Timeout,
    };
    if response.redirects > 0 && is_installer(response.url.path()) && !is_installer(&page.path) {
        return Outcome::Installer;
    }
    if response.body.trim_ascii().is_empty() {
        return Outcome::Empty;
    }

    let mut loaded = Loaded {
        status: response.status.as_u16(),
        redirects: response.redirects,
        ..Loaded::default()
    };
    if response.is_html {
        // Tokenizing takes milliseconds, which the agent's other work shouldn't wait for.
        let assets =
            tokio::task::spawn_blocking(move || html::assets(&response.url, &response.body));
        load_assets(task, assets.await.unwrap_or_default(), &mut loaded).await;
    }
    Outcome::Loaded(loaded)
}

/// Whether a path looks like `/setup/account` or `/wp-admin/install.php`, but not like `/docs/install`.
fn is_installer(path: &str) -> bool {
    let is_setup = |name: &str| matches!(name, "install" | "installer" | "setup");
    let directory = path.split('/').nth(1);
    let script = path.rsplit('/').next().and_then(|file| file.strip_suffix(".php"));
    directory.is_some_and(is_setup) || script.is_some_and(is_setup)
}

/// Whatever hasn't responded by the deadline counts as neither loaded nor broken.
async fn load_assets(task: SocketAddr, assets: html::Assets, loaded: &mut Loaded) {
    let deadline = Instant::now() + ASSETS_TIMEOUT;

    for url in assets.scripts {
        let path = url.path().to_owned();
        let Ok(result) = timeout_at(deadline, follow(task, url)).await else { return };
        let status = match result {
            // Single-page apps return their front page for every file that's missing.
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

    for url in assets.styles {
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
        if next.origin() != url.origin() {
            return Err(Outcome::Elsewhere);
        }
        url = next;
    }
    Err(Outcome::RedirectLoop)
}

#[cfg(test)]
mod tests;
