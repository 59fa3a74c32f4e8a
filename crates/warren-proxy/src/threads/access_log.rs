//! The access log. Errors and slow requests are always logged; the rest are sampled at one in a
//! thousand.

use super::reason::Reason;
use hyper::header::HeaderValue;
use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::time::{Duration, SystemTime, UNIX_EPOCH};
use tokio::time::Instant;
use warren_core::client_network::client_network;
use warren_core::spec::ServiceName;
use warren_core::time::millis;
use warren_core::traffic::route::Backend;
use warren_wire::convert::history::sanitize_request;
use warren_wire::internal::ServiceActivity;
use warren_wire::v1;

/// The threshold for a slow request.
const SLOW: Duration = Duration::from_secs(1);
/// One in this many ordinary requests is logged. A busy thread handles 50,000 per second, which
/// makes 50 lines.
const SAMPLED: u32 = 1000;
/// Rate limit for errors and slow requests, in lines per second, so that a broken service or an
/// attacker can't fill the disk.
const LINES_MAX: u32 = 100;
/// Maximum length of a logged path, in characters. Paths can be up to 64 KiB.
const PATH_MAX: usize = 500;

/// How many of a service's slow and failed requests a thread keeps between two reports, and how
/// many client errors.
const KEPT_MAX: usize = 20;
const CLIENT_ERRORS_KEPT_MAX: usize = 3;
/// How many of them may be from one client, so that its flood leaves room for what happens to
/// others.
const KEPT_OF_CLIENT_MAX: usize = 5;

/// The slow and failed requests on their way to the node's history. Each service has a limit of its
/// own, so that a flood at one doesn't hide another's failures, as it can in the access log.
#[derive(Default)]
pub(crate) struct Logged {
    pub(crate) services: BTreeMap<ServiceName, ServiceActivity>,
    /// How many of a service's kept requests are from each client.
    senders: BTreeMap<ServiceName, BTreeMap<IpAddr, usize>>,
}

impl Logged {
    pub(super) fn add(&mut self, service: &ServiceName, entry: &Entry<'_>) {
        let activity = self.services.entry(service.clone()).or_default();
        let is_client_error = entry.is_client_error();
        let limit = if is_client_error { CLIENT_ERRORS_KEPT_MAX } else { KEPT_MAX };
        let kept =
            activity.logged.iter().filter(|request| request.refused == is_client_error).count();

        let client = client_network(entry.client);
        let senders = self.senders.entry(service.clone()).or_default();
        if kept < limit && senders.get(&client).is_none_or(|count| *count < KEPT_OF_CLIENT_MAX) {
            activity.logged.push(entry.to_message());
            *senders.entry(client).or_default() += 1;
        } else {
            activity.omitted = activity.omitted.saturating_add(1);
        }
    }

    /// Adds those of another thread.
    pub(super) fn merge(&mut self, other: Self) {
        for (service, more) in other.services {
            let activity = self.services.entry(service).or_default();
            activity.logged.extend(more.logged);
            activity.omitted = activity.omitted.saturating_add(more.omitted);
        }
    }
}

/// A finished request or connection.
pub(super) struct Entry<'e> {
    pub(super) client: IpAddr,
    /// The method of an HTTP request.
    pub(super) method: &'e str,
    /// The path of an HTTP request, without its query.
    pub(super) path: &'e str,
    /// The response status, if there was a response.
    pub(super) status: Option<u16>,
    /// Why Warren responded instead of a task.
    pub(super) reason: Option<Reason>,
    /// The last task that was tried.
    pub(super) backend: Option<Backend>,
    /// How many tasks were tried.
    pub(super) attempts: u32,
    /// Time to first byte.
    pub(super) time: Duration,
    pub(super) id: Option<&'e HeaderValue>,
}

impl Entry<'_> {
    /// An entry for a connection that Warren closes without responding.
    pub(super) fn closed(client: SocketAddr, reason: Reason) -> Self {
        Self {
            client: client.ip().to_canonical(),
            method: "",
            path: "",
            status: None,
            reason: Some(reason),
            backend: None,
            attempts: 0,
            time: Duration::ZERO,
            id: None,
        }
    }

    pub(super) fn is_notable(&self) -> bool {
        let has_failed = self.status.is_some_and(|status| status >= 500);
        has_failed || self.reason.is_some() || self.time >= SLOW
    }

    /// Whether Warren itself has responded with a 4xx, which any client can cause.
    fn is_client_error(&self) -> bool {
        self.reason.is_some_and(|reason| reason.status().is_client_error())
    }

    /// What the node keeps of it.
    fn to_message(&self) -> v1::LoggedRequest {
        let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
        let id = self.id.and_then(|id| id.to_str().ok());
        sanitize_request(&v1::LoggedRequest {
            at_unix_ms: millis(now),
            client: self.client.to_string(),
            method: self.method.to_owned(),
            path: for_history(self.path),
            status: self.status.map(u32::from),
            reason: self.reason.map_or("", Reason::code).to_owned(),
            duration_ms: millis(self.time),
            task_id: self.backend.map(|backend| backend.task.to_string()).unwrap_or_default(),
            version: self.backend.map_or(0, |backend| backend.revision.0),
            request_id: id.unwrap_or_default().to_owned(),
            refused: self.is_client_error(),
            ..v1::LoggedRequest::default()
        })
    }

    /// Writes the line.
    pub(super) fn write(&self, service: Option<&ServiceName>) {
        tracing::info!(
            target: "warren_proxy::access",
            client = %self.client,
            method = self.method,
            path = %clean(self.path),
            status = self.status,
            reason = self.reason.map(Reason::code),
            service = service.map(ServiceName::as_str),
            version = self.backend.map(|backend| tracing::field::display(backend.revision)),
            task = self.backend.map(|backend| tracing::field::display(backend.task)),
            attempt = self.attempts,
            ms = u64::try_from(self.time.as_millis()).unwrap_or(u64::MAX),
            request_id = self.id.and_then(|id| id.to_str().ok()),
            "request"
        );
    }
}

/// Makes a path safe to print by replacing control characters, which a terminal would interpret.
fn clean(path: &str) -> String {
    let shown = path.chars().map(|c| if c.is_control() { '?' } else { c });
    shown.take(PATH_MAX).collect()
}

/// A path without its parameters, such as `;jsessionid=`. Anything but visible ASCII is
/// percent-encoded, so that a client can't pass a part of it off as another field.
fn for_history(path: &str) -> String {
    let mut encoded = String::new();
    for byte in path.bytes().take_while(|byte| *byte != b';').take(PATH_MAX) {
        if byte.is_ascii_graphic() {
            encoded.push(byte.into());
        } else {
            encoded += &format!("%{byte:02X}");
        }
    }
    encoded
}

/// Per-thread sampling and rate limiting for the access log.
pub(super) struct Sampler {
    ordinary: u32,
    /// The start of the window in which `lines` is counted.
    since: Instant,
    lines: u32,
}

impl Sampler {
    pub(super) fn new(now: Instant) -> Self {
        Self { ordinary: 0, since: now, lines: 0 }
    }

    /// Whether to log a request.
    pub(super) fn admits(&mut self, entry: &Entry<'_>) -> bool {
        if entry.is_notable() {
            return self.admits_notable(Instant::now());
        }
        self.ordinary = (self.ordinary + 1) % SAMPLED;
        self.ordinary == 0
    }

    fn admits_notable(&mut self, now: Instant) -> bool {
        if now.duration_since(self.since) >= Duration::from_secs(1) {
            self.since = now;
            self.lines = 0;
        }
        self.lines = self.lines.saturating_add(1);
        self.lines <= LINES_MAX
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn entry(status: u16, ms: u64) -> Entry<'static> {
        let time = Duration::from_millis(ms);
        let closed = Entry::closed(([192, 0, 2, 1], 4711).into(), Reason::Reset);
        Entry { status: Some(status), time, reason: None, ..closed }
    }

    #[test]
    fn errors_and_slow_requests_are_logged_and_the_rest_sampled() {
        let mut sampler = Sampler::new(Instant::now());
        let mut logged = |entry: &Entry<'_>| (0..10).filter(|_| sampler.admits(entry)).count();
        assert_eq!(logged(&entry(500, 1)), 10);
        assert_eq!(logged(&entry(200, 1000)), 10);
        assert_eq!(logged(&Entry { reason: Some(Reason::BadRequest), ..entry(400, 1) }), 10);
        assert_eq!(logged(&entry(404, 1)), 0);
        let others = (0..10_000).filter(|_| sampler.admits(&entry(200, 999)));
        assert_eq!(others.count(), 10);
    }

    #[test]
    fn error_lines_are_rate_limited() {
        let mut now = Instant::now();
        let mut sampler = Sampler::new(now);
        for _ in 0..3 {
            assert_eq!((0..1000).filter(|_| sampler.admits_notable(now)).count(), 100);
            now += Duration::from_secs(1);
        }
    }

    #[test]
    fn flood_from_one_client_leaves_room_for_another() {
        let web = ServiceName::parse("web").unwrap();
        let mut logged = Logged::default();
        for _ in 0..500 {
            logged.add(&web, &entry(500, 1));
        }
        logged.add(
            &web,
            &Entry { client: [192, 0, 2, 7].into(), path: "/a\u{a0}b;id=1", ..entry(500, 1) },
        );

        let activity = &logged.services[&web];
        assert_eq!((&*activity.logged.last().unwrap().path, activity.omitted), ("/a%C2%A0b", 495));
    }

    #[test]
    fn control_characters_do_not_reach_a_terminal() {
        assert_eq!(clean("/a\u{1b}[2J\u{7f}b"), "/a?[2J?b");
        assert_eq!(clean(&"x".repeat(9000)).chars().count(), PATH_MAX);
    }
}
