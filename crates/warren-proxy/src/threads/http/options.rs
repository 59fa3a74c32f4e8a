//! The options of routes and published ports that change a request or its response.

use super::{compress, headers};
use crate::threads::reason::Reason;
use hyper::header::{self, HeaderMap, HeaderName, HeaderValue};
use hyper::{Request, Uri};
use std::sync::Arc;
use warren_core::id::TaskId;
use warren_core::spec::PublishedPort;
use warren_core::traffic::route::Route;

static FORWARDED_PREFIX: HeaderName = HeaderName::from_static("x-forwarded-prefix");

/// What is done to the response to one request.
pub(super) struct ResponseOptions {
    port: Arc<PublishedPort>,
    /// Whether the client used HTTPS, to Warren or to a trusted proxy.
    is_https: bool,
    accepts_gzip: bool,
    /// The name of the affinity cookie.
    cookie: Option<String>,
}

impl ResponseOptions {
    /// `None` for a route without such options, which then costs nothing.
    pub(super) fn of(
        route: &Route,
        request: &HeaderMap,
        is_https: impl FnOnce() -> bool,
    ) -> Option<Box<Self>> {
        let options = &route.port.options;
        let changes_response = options.affinity
            || options.compress
            || options.hsts.is_some()
            || !options.headers.is_empty();
        if !changes_response {
            return None;
        }

        Some(Box::new(Self {
            port: Arc::clone(&route.port),
            accepts_gzip: compress::is_accepted(request),
            is_https: is_https(),
            cookie: route.affinity_cookie(),
        }))
    }

    /// Sets the fixed headers. Warren's own responses get them too.
    pub(super) fn set_headers(&self, headers: &mut HeaderMap) {
        let options = &self.port.options;
        // RFC 6797, section 7.2, forbids HSTS over plain HTTP.
        if self.is_https
            && let Some(age) = options.hsts
        {
            set_header(headers, "strict-transport-security", &format!("max-age={}", age.as_secs()));
        }
        for (name, value) in &options.headers {
            set_header(headers, name, value);
        }
    }

    /// Pins the client to `task`, unless a shared cache would hand the cookie to everyone.
    pub(super) fn pin(&self, headers: &mut HeaderMap, task: TaskId) {
        let Some(name) = &self.cookie else { return };
        if headers::is_publicly_cacheable(headers) {
            return;
        }

        // The cookie grants nothing, and a Socket.IO client on another site needs it too. Browsers
        // only allow that with TLS.
        let scope = if self.is_https { "SameSite=None; Secure" } else { "SameSite=Lax" };
        if let Ok(cookie) =
            HeaderValue::try_from(format!("{name}={task}; Path=/; HttpOnly; {scope}"))
        {
            headers.append(header::SET_COOKIE, cookie);
        }
    }

    /// Whether to compress a response with a body. Its headers are adapted.
    pub(super) fn compresses(&self, headers: &mut HeaderMap) -> bool {
        self.port.options.compress && compress::negotiate(headers, self.accepts_gzip)
    }
}

/// Sets a header, or removes it if `value` is empty.
fn set_header(headers: &mut HeaderMap, name: &str, value: &str) {
    // The spec was validated, so both parse.
    let Ok(name) = HeaderName::try_from(name) else { return };
    let Ok(value) = HeaderValue::try_from(value) else { return };

    if value.is_empty() {
        headers.remove(name);
    } else {
        headers.insert(name, value);
    }
}

/// Removes a route's path prefix from an origin-form request, and passes it on in
/// `X-Forwarded-Prefix`.
pub(super) fn strip<B>(request: &mut Request<B>, prefix: &str) -> Result<(), Reason> {
    if prefix == "/" {
        return Ok(());
    }

    // The request may encode the prefix differently, but it has as many segments.
    let segments = prefix.split('/').count();
    let rest = request.uri().path().splitn(segments + 1, '/').nth(segments);
    // A task that redirects to its own path would otherwise send the client from
    // `/api//evil.example` to that host.
    let rest = rest.unwrap_or_default().trim_start_matches(['/', '\\']);

    // `/api/../api/x` belongs to the route, but without its prefix it would climb out of the task's
    // root.
    let decoded =
        rest.to_ascii_lowercase().replace("%2e", ".").replace("%2f", "/").replace("%5c", "/");
    if decoded.split(['/', '\\', ';']).any(|segment| segment == "..") {
        return Err(Reason::AmbiguousPath);
    }

    let query = request.uri().query().map(|query| format!("?{query}")).unwrap_or_default();
    *request.uri_mut() = Uri::try_from(format!("/{rest}{query}")).map_err(|_| Reason::BadUrl)?;
    let prefix = HeaderValue::try_from(prefix).map_err(|_| Reason::BadUrl)?;
    request.headers_mut().insert(&FORWARDED_PREFIX, prefix);
    Ok(())
}
