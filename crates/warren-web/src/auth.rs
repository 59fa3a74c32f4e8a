//! Authentication and CSRF middleware. Page handlers only see requests that have passed it.

use crate::api::{Api, Transport};
use crate::assets;
use crate::connection_limiter::ConnectionLimiter;
use crate::failure::Failure;
use crate::frame;
use crate::sessions::{NewSession, SESSION_LIFETIME, Session, Sessions, Visitor};
use crate::visit::{CSRF_FIELD, Fields, Visit};
use axum::Router;
use axum::body::{Body, to_bytes};
use axum::http::request::Parts;
use axum::http::uri::PathAndQuery;
use axum::http::{HeaderMap, HeaderValue, Method, Request, StatusCode, Uri, header};
use axum::response::{IntoResponse, Redirect, Response};
use maud::html;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, timeout};
use tokio_util::sync::CancellationToken;
use tower::ServiceExt;
use warren_wire::cookie_values;
use warren_wire::pki::{AccessToken, TokenSecret};

/// Maximum form size. Users type a few sentences, and percent-encoding triples each non-ASCII byte.
const FORM_BYTES_MAX: usize = 64 * 1024;
/// Timeout for reading a form's body, which the browser sends in one go.
const FORM_TIMEOUT: Duration = Duration::from_secs(10);
/// Maximum size of an unauthenticated form, which holds only an access token and a return URL.
const LOGIN_BYTES_MAX: usize = 8 * 1024;
/// Maximum login forms being read concurrently; beyond that, the oldest is evicted. Browsers send a
/// form in one go, so only an attacker needs more.
const LOGINS_MAX: usize = 64;
/// The page that asks for an access token.
const LOGIN: &str = "/login";
/// The page that ends a session.
const LOGOUT: &str = "logout";
/// The field with the access token.
const TOKEN: &str = "token";
/// The field with the URL to return to after login.
const TO: &str = "to";
/// The query parameter with the last index the script saw. Automatic reconnects send
/// `Last-Event-ID` instead.
const SEEN: &str = "seen";

/// Security headers, set on every response. The CSP allows only our own stylesheet and script, and
/// nothing inline, so even an injected script (XSS) wouldn't run.
const HEADERS: [(&str, &str); 6] = [
    (
        "content-security-policy",
        "default-src 'none'; style-src 'self'; script-src 'self'; img-src 'self'; connect-src 'self'; \
         form-action 'self'; base-uri 'self'; frame-ancestors 'none'",
    ),
    ("x-frame-options", "DENY"),
    ("x-content-type-options", "nosniff"),
    ("referrer-policy", "same-origin"),
    ("cross-origin-opener-policy", "same-origin"),
    ("cache-control", "no-store"),
];

/// How visitors authenticate.
#[derive(Clone, Debug)]
pub(crate) enum AuthMode {
    /// With a link issued by this process.
    Links,
    /// With an access token, which the cluster checks. Only over HTTPS.
    Tokens(Transport),
}

/// The middleware in front of the pages.
pub(crate) struct Auth {
    mode: AuthMode,
    sessions: Sessions,
    /// Caps the login forms being read concurrently.
    logins: Arc<ConnectionLimiter>,
    pages: Router,
}

impl Auth {
    /// Guards `pages`.
    pub(crate) fn new(mode: AuthMode, pages: Router) -> Self {
        let is_shared = matches!(mode, AuthMode::Tokens(_));
        let sessions = Sessions::new(is_shared);
        let logins = ConnectionLimiter::new(LOGINS_MAX);
        Self { mode, sessions, logins, pages }
    }

    /// The sessions and links.
    pub(crate) fn sessions(&self) -> &Sessions {
        &self.sessions
    }

    /// Handles a request.
    pub(crate) async fn respond(&self, request: Request<Body>) -> Response {
        let result = Box::pin(self.authenticate(request)).await;
        let mut response = result.unwrap_or_else(|failure| frame::public_failure(&failure));
        for (name, value) in HEADERS {
            response.headers_mut().entry(name).or_insert(HeaderValue::from_static(value));
        }
        if matches!(self.mode, AuthMode::Tokens(_)) {
            // HSTS for a year. Not on localhost, where it would apply to every other local server
            // too.
            let hsts = HeaderValue::from_static("max-age=31536000");
            response.headers_mut().insert("strict-transport-security", hsts);
        }
        response
    }

    async fn authenticate(&self, request: Request<Body>) -> Result<Response, Failure> {
        let (parts, body) = request.into_parts();
        let path = parts.uri.path();
        if let Some(name) = path.strip_prefix(assets::PATH) {
            return Ok(assets::respond(name));
        }

        self.check_host_and_scheme(&parts.headers)?;
        let is_post = parts.method == Method::POST;
        if is_post && is_cross_origin(&parts.headers) {
            return Err(csrf_failure());
        }

        let query = || Fields::parse(parts.uri.query().unwrap_or_default().as_bytes());
        if let (AuthMode::Tokens(transport), LOGIN) = (&self.mode, path) {
            if !is_post {
                return Ok(login(query().get(TO), None));
            }
            let fields = self.login_form(body).await?;
            return self.log_in(transport.clone(), &fields).await;
        }
        if let (AuthMode::Links, Some(code)) = (&self.mode, path.strip_prefix("/open/")) {
            return self.open_link(&parts, code);
        }

        // Check the session before reading the body, so that unauthenticated clients can't make us
        // buffer one.
        let Some(session) = self.session(&parts.headers) else {
            return self.handle_unauthenticated(&parts);
        };
        let fields = if is_post { form(body, FORM_BYTES_MAX).await? } else { query() };
        self.forward(session, parts, fields).await
    }

    /// Reads an unauthenticated form, unless a newer one evicts it first.
    async fn login_form(&self, body: Body) -> Result<Fields, Failure> {
        let evicted = CancellationToken::new();
        let _permit = self.logins.acquire(&evicted);
        tokio::select! {
            // Prefer a complete form over eviction.
            biased;
            fields = form(body, LOGIN_BYTES_MAX) => fields,
            () = evicted.cancelled() => {
                let why = "too many people are logging in at the same time";
                Err(Failure::new(StatusCode::TOO_MANY_REQUESTS, why).hint("try again"))
            }
        }
    }

    /// Rejects a foreign `Host` on a personal dashboard, and plain HTTP on a shared one.
    fn check_host_and_scheme(&self, headers: &HeaderMap) -> Result<(), Failure> {
        let (why, hint) = match &self.mode {
            AuthMode::Links if !has_loopback_host(headers) => (
                "this dashboard only responds at 127.0.0.1 and localhost",
                "open the link that `warren dashboard` has printed",
            ),
            AuthMode::Tokens(_) if !is_https(headers) => (
                "this dashboard is only available over HTTPS",
                "wait until its route has a certificate: see `warren certificate ls`",
            ),
            AuthMode::Links | AuthMode::Tokens(_) => return Ok(()),
        };
        Err(Failure::new(StatusCode::FORBIDDEN, why).hint(hint))
    }

    /// Passes an authenticated request on to the pages.
    async fn forward(
        &self,
        session: Arc<Session>,
        mut parts: Parts,
        fields: Fields,
    ) -> Result<Response, Failure> {
        let Some(here) = parts.uri.path().strip_prefix(&session.base) else {
            return Ok(Redirect::to(&session.base).into_response());
        };
        // An extra leading slash would turn the page's links to itself into protocol-relative URLs.
        let here = strip_leading_slashes(here).to_owned();

        if parts.method == Method::POST {
            if !session.has_csrf_token(fields.get(CSRF_FIELD)) {
                return Err(csrf_failure());
            }
            if here == LOGOUT {
                return Ok(self.log_out(&session));
            }
        }

        // The router's paths are relative to the session's base.
        let query = parts.uri.query().map(|query| format!("?{query}")).unwrap_or_default();
        let address = PathAndQuery::try_from(format!("/{here}{query}"));
        parts.uri = Uri::from(address.unwrap_or_else(|_| PathAndQuery::from_static("/")));

        let last_event_id = parts.headers.get("last-event-id").and_then(|id| id.to_str().ok());
        let seen_index = last_event_id.unwrap_or_else(|| fields.get(SEEN)).parse().ok();
        let is_event_stream = accepts_events(&parts.headers);
        let visit = Visit { session, here, query, fields, is_event_stream, seen_index };
        parts.extensions.insert(visit.clone());

        let request = Request::from_parts(parts, Body::empty());
        let Ok(response) = self.pages.clone().oneshot(request).await;

        let is_unauthorized = response.status() == StatusCode::UNAUTHORIZED;
        if is_unauthorized && matches!(self.mode, AuthMode::Tokens(_)) {
            self.sessions.end(&visit.session);
            let why = "the access token of your session has expired, or somebody has revoked it";
            let problem = Failure::new(StatusCode::UNAUTHORIZED, why);
            return Ok(login(&visit.address(), Some(&problem)));
        }
        Ok(response)
    }

    /// Responds to an unauthenticated request.
    fn handle_unauthenticated(&self, parts: &Parts) -> Result<Response, Failure> {
        let is_page = parts.method == Method::GET && !accepts_events(&parts.headers);
        // The cookie is `SameSite=Strict`, so a cross-site navigation arrives without it. Reload
        // from our own origin.
        if is_page && is_external_navigation(&parts.headers) {
            return Ok(frame::reload());
        }

        match &self.mode {
            AuthMode::Tokens(_) if accepts_events(&parts.headers) => {
                Err(Failure::new(StatusCode::UNAUTHORIZED, "your session has ended"))
            }
            AuthMode::Tokens(_) => {
                let here = parts.uri.path_and_query().map_or("/", PathAndQuery::as_str);
                // Don't return to the logout address after logging in.
                let return_to = if here.trim_start_matches('/') == LOGOUT { "/" } else { here };
                if is_page {
                    return Ok(login(return_to, None));
                }

                let why = "your session has ended, and nothing was changed";
                let failure = Failure::new(StatusCode::UNAUTHORIZED, why);
                Ok(login(return_to, Some(&failure)))
            }
            AuthMode::Links => {
                let why = "this dashboard belongs to the person who has started it";
                Err(Failure::new(StatusCode::FORBIDDEN, why)
                    .hint("to open one of your own, run `warren dashboard`"))
            }
        }
    }

    /// Starts a session from the code in a link.
    fn open_link(&self, parts: &Parts, code: &str) -> Result<Response, Failure> {
        // Don't let a browser prefetch or a link checker consume a single-use link.
        if parts.method != Method::GET || parts.headers.contains_key("sec-purpose") {
            return Err(Failure::new(StatusCode::SERVICE_UNAVAILABLE, "open the link yourself"));
        }

        let no_code = || Failure::new(StatusCode::NOT_FOUND, "this link is not complete");
        let code = TokenSecret::parse(code).ok_or_else(no_code)?;
        let started = self.sessions.open(&code, Instant::now())?;
        Ok(self.redirect_with_cookie(&started, &started.session.base))
    }

    /// Starts a session with the submitted access token, or shows the login form again with the
    /// error.
    async fn log_in(&self, transport: Transport, fields: &Fields) -> Result<Response, Failure> {
        let to = fields.get(TO);
        let secret = match fields.get(TOKEN).parse::<AccessToken>() {
            Ok(token) => token.secret,
            Err(error) => {
                let failure = Failure::new(StatusCode::BAD_REQUEST, error.to_string());
                return Ok(login(to, Some(&failure)));
            }
        };

        let api = Api::with_token(transport, &secret);
        let caller = match api.caller().await {
            Ok(caller) => caller,
            Err(failure) => return Ok(login(to, Some(&failure))),
        };

        let until = Instant::now() + SESSION_LIFETIME;
        let visitor = Visitor { api, caller, until };
        let started = self.sessions.start(visitor, Instant::now())?;
        Ok(self.redirect_with_cookie(&started, &local_redirect_target(to)))
    }

    fn log_out(&self, session: &Session) -> Response {
        self.sessions.end(session);
        let content = match &self.mode {
            AuthMode::Links => html! {
                p { "To return, run " code { "warren dashboard" } " again." }
            },
            AuthMode::Tokens(_) => html! {
                p { a href="/" { "Log in again" } }
            },
        };
        let mut response = frame::public_page(StatusCode::OK, "You have logged out", &content);
        self.set_cookie(&mut response, "", &session.base, 0);
        response
    }

    /// Sets the new session's cookie and redirects to `to`.
    fn redirect_with_cookie(&self, started: &NewSession, to: &str) -> Response {
        let mut response = Redirect::to(to).into_response();
        let left = started.session.visitor.until.saturating_duration_since(Instant::now());
        let secret = started.secret.to_text();
        let base = &started.session.base;
        self.set_cookie(&mut response, &secret, base, left.as_secs());
        response
    }

    fn set_cookie(&self, response: &mut Response, value: &str, path: &str, seconds: u64) {
        let name = self.cookie_name();
        let secure = if matches!(self.mode, AuthMode::Tokens(_)) { "; Secure" } else { "" };
        let cookie = format!(
            "{name}={value}; Path={path}; Max-Age={seconds}; HttpOnly; SameSite=Strict{secure}"
        );
        if let Ok(cookie) = HeaderValue::try_from(cookie) {
            response.headers_mut().insert(header::SET_COOKIE, cookie);
        }
    }

    /// The cookie's name. The `__Host-` prefix makes browsers reject a cookie set by another host
    /// or over plain HTTP.
    fn cookie_name(&self) -> &'static str {
        match self.mode {
            AuthMode::Links => "warren",
            AuthMode::Tokens(_) => "__Host-warren",
        }
    }

    /// The session whose cookie the browser has sent.
    pub(crate) fn session(&self, headers: &HeaderMap) -> Option<Arc<Session>> {
        let all = headers.get_all(header::COOKIE).iter().filter_map(|value| value.to_str().ok());
        all.flat_map(|header| cookie_values(header, self.cookie_name()))
            .find_map(|value| self.sessions.find(&TokenSecret::parse(value)?, Instant::now()))
    }
}

/// Reads a form of at most `max_bytes` bytes.
async fn form(body: Body, max_bytes: usize) -> Result<Fields, Failure> {
    let bytes = timeout(FORM_TIMEOUT, to_bytes(body, max_bytes)).await.map_err(|_| {
        let why = format!("the form has not arrived within {}s", FORM_TIMEOUT.as_secs());
        Failure::new(StatusCode::REQUEST_TIMEOUT, why).hint("nothing was changed: try again")
    })?;
    let bytes = bytes.map_err(|_| {
        let why = format!("the form has more than {max_bytes} bytes, or was interrupted");
        Failure::new(StatusCode::PAYLOAD_TOO_LARGE, why)
    })?;
    Ok(Fields::parse(&bytes))
}

fn csrf_failure() -> Failure {
    let why = "this form does not come from your dashboard, or it is from an earlier session. Nothing was changed";
    Failure::new(StatusCode::FORBIDDEN, why).hint("open the page again, and repeat it there")
}

/// The login page. `to` is where to redirect afterwards.
fn login(to: &str, problem: Option<&Failure>) -> Response {
    let content = html! {
        @if let Some(problem) = problem { (frame::error_message(problem)) }
        form method="post" action=(LOGIN) {
            input type="hidden" name=(TO) value=(to);
            label for=(TOKEN) { "Access token" }
            input #(TOKEN) name=(TOKEN) type="password" autocomplete="current-password"
                required autofocus;
            p.actions { button.primary type="submit" { "Log in" } }
        }
        p { "An administrator creates one with " code { "warren token create" } "." }
    };
    let status = problem.map_or(StatusCode::OK, |problem| problem.status);
    frame::public_page(status, "Log in", &content)
}

/// Sanitizes the post-login redirect target, which whoever sent the login link may have chosen, to
/// prevent an open redirect. Note that browsers ignore tabs in URLs.
fn local_redirect_target(to: &str) -> String {
    let address = PathAndQuery::try_from(format!("/{}", strip_leading_slashes(to)));
    address.map_or_else(|_| "/".to_owned(), |address| address.to_string())
}

/// Strips leading slashes, since two of them make a URL protocol-relative. Browsers treat
/// backslashes as slashes.
fn strip_leading_slashes(address: &str) -> &str {
    address.trim_start_matches(['/', '\\'])
}

/// Whether `Sec-Fetch-Site` or `Origin` marks the request as cross-origin.
fn is_cross_origin(headers: &HeaderMap) -> bool {
    let text = |name: &str| headers.get(name).and_then(|value| value.to_str().ok());
    match (text("sec-fetch-site"), text("origin")) {
        (Some(site), _) => !["same-origin", "none"].contains(&site),
        (None, Some(origin)) => {
            origin.split_once("://").map(|(_, authority)| authority) != host(headers)
        }
        // Not a browser.
        (None, None) => false,
    }
}

/// Whether `Host` is a loopback address or `localhost`. This defends against DNS rebinding, where a
/// site resolves its own name to 127.0.0.1 so that its scripts can read our responses.
fn has_loopback_host(headers: &HeaderMap) -> bool {
    let Some(host) = headers.get(header::HOST) else { return true };
    let host = host.to_str().unwrap_or_default();
    let name = host.rsplit_once(':').map_or(host, |(name, _)| name);
    let is_loopback = name.parse::<IpAddr>().is_ok_and(|address| address.is_loopback());
    is_loopback || name.eq_ignore_ascii_case("localhost")
}

/// The host the browser requested, including any non-default port.
fn host(headers: &HeaderMap) -> Option<&str> {
    let text = |name: &str| headers.get(name).and_then(|value| value.to_str().ok());
    text("x-forwarded-host").or_else(|| text("host"))
}

/// Whether the navigation came from another site or application.
fn is_external_navigation(headers: &HeaderMap) -> bool {
    let site = headers.get("sec-fetch-site").and_then(|site| site.to_str().ok());
    site.is_some_and(|site| !["same-origin", "none"].contains(&site))
}

fn accepts_events(headers: &HeaderMap) -> bool {
    headers.get(header::ACCEPT).is_some_and(|accepts| accepts.as_bytes().starts_with(b"text/event"))
}

/// Whether the request arrived over HTTPS. The node's data plane sets this header and strips any
/// that the client sent.
fn is_https(headers: &HeaderMap) -> bool {
    headers.get("x-forwarded-proto").is_some_and(|scheme| scheme == "https")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::sessions::tests::{silent_transport, visitor};
    use axum::Extension;
    use axum::routing::get;
    use futures::FutureExt;

    const HOUR: Duration = Duration::from_secs(3_600);

    async fn page(Extension(visit): Extension<Visit>) -> String {
        format!("{} at {}", visit.caller().name(), visit.here)
    }

    fn auth() -> Auth {
        Auth::new(AuthMode::Links, Router::new().route("/web", get(page).post(page)))
    }

    /// A request with the cookie of a session and these headers.
    fn request(
        method: &str,
        path: &str,
        cookie: &str,
        body: &str,
        headers: &[(&str, &str)],
    ) -> Request<Body> {
        let mut request = Request::builder().method(method).uri(path).header("cookie", cookie);
        for (name, value) in headers {
            request = request.header(*name, *value);
        }
        request.body(Body::from(body.to_owned())).unwrap()
    }

    /// Opens a link for `visitor`. Returns the cookie and the redirect target.
    async fn enter(auth: &Auth, visitor: Visitor) -> (String, String) {
        let link = auth.sessions.link(visitor).unwrap();
        let opened = auth.respond(request("GET", &link, "", "", &[])).await;
        assert_eq!(opened.status(), StatusCode::SEE_OTHER);
        let value = |name: &str| opened.headers()[name].to_str().unwrap().to_owned();
        let cookie = value("set-cookie");
        for part in ["HttpOnly", "SameSite=Strict", "Max-Age=3", "Path=/s/"] {
            assert!(cookie.contains(part), "{cookie}");
        }
        (cookie.split(';').next().unwrap().to_owned(), value("location"))
    }

    /// The CSRF token field for the session with this cookie.
    fn proof(auth: &Auth, cookie: &str) -> String {
        let session = auth.session(request("GET", "/", cookie, "", &[]).headers()).unwrap();
        format!("{CSRF_FIELD}={}", session.csrf_token)
    }

    async fn status(auth: &Auth, request: Request<Body>) -> StatusCode {
        let response = auth.respond(request).await;
        assert!(response.headers().contains_key("content-security-policy"));
        response.status()
    }

    async fn text(auth: &Auth, request: Request<Body>) -> String {
        let body = to_bytes(auth.respond(request).await.into_body(), 100_000).await.unwrap();
        String::from_utf8(body.to_vec()).unwrap()
    }

    /// The header that the data plane adds to HTTPS requests.
    const HTTPS: (&str, &str) = ("x-forwarded-proto", "https");

    /// A shared dashboard. Its `refused` page acts as if the cluster had rejected the access token.
    fn shared_auth() -> Auth {
        let pages = Router::new().route("/web", get(page).post(page));
        let pages = pages.route("/refused", get(|| async { StatusCode::UNAUTHORIZED }));
        Auth::new(AuthMode::Tokens(silent_transport()), pages)
    }

    /// A logged-in session and its cookie.
    fn member(auth: &Auth) -> (Arc<Session>, String) {
        let started = auth.sessions.start(visitor(&["deploy"], HOUR), Instant::now()).unwrap();
        (started.session, format!("{}={}", auth.cookie_name(), *started.secret.to_text()))
    }

    #[tokio::test]
    async fn pages_require_a_valid_session_cookie() {
        let auth = auth();
        let (cookie, base) = enter(&auth, visitor(&["deploy"], HOUR)).await;
        let path = format!("{base}web");
        let get = |cookie: &str| request("GET", &path, cookie, "", &[]);
        assert_eq!(status(&auth, get(&cookie)).await, StatusCode::OK);
        for wrong in ["", "warren=", "warren=0123456789abcdef0123456789abcdef"] {
            assert_eq!(status(&auth, get(wrong)).await, StatusCode::FORBIDDEN, "{wrong}");
        }
        let (_, other) = enter(&auth, visitor(&["deploy"], HOUR)).await;
        let elsewhere = request("GET", &format!("{other}web"), &cookie, "", &[]);
        assert_eq!(status(&auth, elsewhere).await, StatusCode::SEE_OTHER, "back to its own pages");

        let logout = format!("{base}{LOGOUT}");
        let leave = request("POST", &logout, &cookie, &proof(&auth, &cookie), &[]);
        assert_eq!(status(&auth, leave).await, StatusCode::OK);
        assert_eq!(status(&auth, get(&cookie)).await, StatusCode::FORBIDDEN, "after logout");
    }

    #[tokio::test]
    async fn forged_posts_are_rejected() {
        let auth = auth();
        let (cookie, base) = enter(&auth, visitor(&["deploy"], HOUR)).await;
        let path = format!("{base}web");
        let right = proof(&auth, &cookie);
        let post = |body: &str, headers: &[_]| request("POST", &path, &cookie, body, headers);
        assert_eq!(status(&auth, post(&right, &[])).await, StatusCode::OK);
        let own = [("host", "127.0.0.1:7"), ("origin", "http://127.0.0.1:7")];
        assert_eq!(status(&auth, post(&right, &own)).await, StatusCode::OK);
        let other_port = [("host", "127.0.0.1:7"), ("origin", "http://127.0.0.1:8")];
        let forged = [
            post("", &[]),
            post("csrf_token=", &[]),
            post("csrf_token=0123456789abcdef0123456789abcdef", &[]),
            post(&right, &[("sec-fetch-site", "cross-site")]),
            post(&right, &[("sec-fetch-site", "same-site")]),
            post(&right, &other_port),
        ];
        for forged in forged {
            assert_eq!(status(&auth, forged).await, StatusCode::FORBIDDEN);
        }
        let large = post(&"x".repeat(FORM_BYTES_MAX + 1), &[]);
        assert_eq!(status(&auth, large).await, StatusCode::PAYLOAD_TOO_LARGE);
    }

    #[tokio::test]
    async fn foreign_host_header_is_rejected() {
        let auth = auth();
        let (cookie, base) = enter(&auth, visitor(&["deploy"], HOUR)).await;
        let path = format!("{base}web");
        let at = |host: &str| request("GET", &path, &cookie, "", &[("host", host)]);
        for own in ["127.0.0.1:41237", "localhost:8080", "LOCALHOST", "127.0.0.1"] {
            assert_eq!(status(&auth, at(own)).await, StatusCode::OK, "{own}");
        }
        for other in ["evil.example:41237", "127.0.0.1.evil.example", "192.0.2.1:80", ""] {
            assert_eq!(status(&auth, at(other)).await, StatusCode::FORBIDDEN, "{other}");
        }
    }

    #[tokio::test]
    async fn prefetch_and_head_do_not_consume_a_link() {
        let auth = auth();
        let link = auth.sessions.link(visitor(&["deploy"], HOUR)).unwrap();
        let prefetch = request("GET", &link, "", "", &[("sec-purpose", "prefetch")]);
        for check in [request("HEAD", &link, "", "", &[]), prefetch] {
            assert_eq!(status(&auth, check).await, StatusCode::SERVICE_UNAVAILABLE);
        }
        let opened = status(&auth, request("GET", &link, "", "", &[])).await;
        assert_eq!(opened, StatusCode::SEE_OTHER);
    }

    #[tokio::test(start_paused = true)]
    async fn stalled_forms_time_out_and_unauthenticated_ones_are_not_read() {
        let auth = shared_auth();
        let (_, cookie) = member(&auth);
        let endless = |path: &str, cookie: &str| {
            let body = futures::stream::pending::<Result<Vec<u8>, std::io::Error>>();
            request("POST", path, cookie, "", &[HTTPS]).map(|_| Body::from_stream(body))
        };
        for (path, cookie) in [("/web", cookie.as_str()), (LOGIN, "")] {
            let cut_off = status(&auth, endless(path, cookie)).await;
            assert_eq!(cut_off, StatusCode::REQUEST_TIMEOUT, "{path}");
        }
        assert_eq!(status(&auth, endless("/web", "")).await, StatusCode::UNAUTHORIZED);
    }

    #[tokio::test(start_paused = true)]
    async fn stalled_logins_do_not_lock_others_out() {
        let auth = shared_auth();
        let log_in = |body| status(&auth, request("POST", LOGIN, "", "", &[HTTPS]).map(|_| body));
        let endless = futures::stream::pending::<Result<Vec<u8>, std::io::Error>>;
        let unfinished = (0..LOGINS_MAX).map(|_| Box::pin(log_in(Body::from_stream(endless()))));
        let mut unfinished: Vec<_> = unfinished.collect();
        for login in &mut unfinished {
            assert!(login.as_mut().now_or_never().is_none());
        }
        assert_eq!(log_in(Body::from("token=wrong")).await, StatusCode::BAD_REQUEST, "it was read");
        let ended = futures::future::join_all(unfinished).await;
        assert_eq!(ended[0], StatusCode::TOO_MANY_REQUESTS, "the oldest is evicted");
        assert!(ended[1..].iter().all(|status| *status == StatusCode::REQUEST_TIMEOUT));
    }

    #[tokio::test]
    async fn self_links_are_never_protocol_relative() {
        let auth = Auth::new(AuthMode::Tokens(silent_transport()), crate::pages::all());
        let (_, cookie) = member(&auth);
        for path in ["//evil.example/login", "///evil.example/login", "/\\evil.example/login"] {
            let page = text(&auth, request("GET", path, &cookie, "", &[HTTPS])).await;
            assert!(page.contains(r#"<a href="/evil.example/login">Try again"#), "{path}: {page}");
            assert!(page.contains(r##"href="/evil.example/login#main""##), "{path}: {page}");
        }
    }

    #[test]
    fn login_is_not_an_open_redirect() {
        assert_eq!(local_redirect_target("/audit?name=ann"), "/audit?name=ann");
        for to in ["//evil.example", "/\\/evil.example", "evil.example"] {
            assert_eq!(local_redirect_target(to), "/evil.example");
        }
        for to in ["", "/\t/evil.example", "/\n/evil.example"] {
            assert_eq!(local_redirect_target(to), "/", "{to:?}");
        }
    }

    #[tokio::test]
    async fn cross_site_navigation_reloads_before_asking_for_login() {
        let from = |site: &str| {
            let headers = [("sec-fetch-site", site), ("x-forwarded-proto", "https")];
            request("GET", "/rollouts/web", "", "", &headers)
        };
        let auth = shared_auth();
        assert!(text(&auth, from("cross-site")).await.contains(r#"http-equiv="refresh""#));
        let login = text(&auth, from("same-origin")).await;
        assert!(login.contains(r#"name="to" value="/rollouts/web""#), "{login}");
        let plain = request("GET", "/", "", "", &[]);
        assert_eq!(status(&auth, plain).await, StatusCode::FORBIDDEN, "without HTTPS");
    }

    #[tokio::test]
    async fn link_starts_no_session_on_a_shared_dashboard() {
        let auth = shared_auth();
        let link = auth.sessions.link(visitor(&["deploy"], HOUR)).unwrap();
        let opened = auth.respond(request("GET", &link, "", "", &[HTTPS])).await;
        assert!(!opened.headers().contains_key("set-cookie"));
    }

    #[tokio::test]
    async fn ended_session_shows_login_with_a_return_url() {
        let auth = shared_auth();
        let (session, cookie) = member(&auth);
        let revoked = request("GET", "/refused?service=web", &cookie, "", &[HTTPS]);
        let revoked = text(&auth, revoked).await;
        assert!(revoked.contains(r#"name="to" value="/refused?service=web""#), "{revoked}");
        assert!(revoked.contains("revoked"), "{revoked}");
        assert!(session.ended.is_cancelled());

        let proof = format!("{CSRF_FIELD}={}", session.csrf_token);
        let late = text(&auth, request("POST", "/web", &cookie, &proof, &[HTTPS])).await;
        assert!(late.contains(r#"name="to" value="/web""#), "{late}");
        assert!(late.contains("nothing was changed"), "{late}");
    }
}
