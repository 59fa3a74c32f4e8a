//! One request/response exchange with a client, from the request head to the end of the response.

use super::client_stream::Signals;
use super::headers::REQUEST_ID;
use super::outcome;
use super::pool::Exclusive;
use super::upload::Progress;
use crate::threads::access_log::Entry;
use crate::threads::clients::ConnectionSlot;
use crate::threads::port::Port;
use crate::threads::reason::{Reason, UNAVAILABLE_PAGE};
use crate::threads::task::Attempt;
use crate::threads::worker::Worker;
use http_body_util::Full;
use hyper::body::{Body, Bytes, Incoming};
use hyper::header::{self, HeaderName, HeaderValue};
use hyper::{HeaderMap, Method, Request, Response, StatusCode, Uri, Version};
use std::cell::Cell;
use std::net::{IpAddr, SocketAddr};
use std::rc::Rc;
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;
use tokio::time::Instant;
use warren_core::analysis::request_counts::{self, RequestOutcome};
use warren_core::traffic::route::Backend;
use warren_wire::internal::SocketUse;

/// Says why Warren responded instead of a task.
static REASON: HeaderName = HeaderName::from_static("x-warren-reason");
/// How many requests a client may cancel before it's treated as an attacker. Envoy uses the same
/// limit.
const CANCELED_MAX: u32 = 500;

/// The state of one HTTP client connection.
pub(super) struct Client {
    pub(super) worker: Rc<Worker>,
    pub(super) slot: Rc<ConnectionSlot>,
    /// The port that the client connected to.
    pub(super) port: Rc<Port>,
    /// What kind of port that is.
    pub(super) socket_use: SocketUse,
    /// The peer address.
    pub(super) address: SocketAddr,
    /// The peer's IP address as a header value.
    pub(super) name: HeaderValue,
    /// Shared with every in-flight request.
    pub(super) signals: Arc<Signals>,
    /// The upstream connection that this client has logged in on, and its task. See
    /// [`Exclusive::is_logged_in`].
    pub(super) logged_in: Cell<Option<(Backend, Exclusive)>>,
    requests: Cell<u32>,
    canceled: Cell<u32>,
    /// Whether the connection's port no longer routes anywhere.
    is_dismissed: Cell<bool>,
}

impl Client {
    pub(super) fn new(
        worker: Rc<Worker>,
        slot: Rc<ConnectionSlot>,
        port: Rc<Port>,
        address: SocketAddr,
        socket_use: SocketUse,
    ) -> Self {
        let name = HeaderValue::try_from(address.ip().to_canonical().to_string());
        Self {
            name: name.unwrap_or_else(|_| HeaderValue::from_static("unknown")),
            worker,
            slot,
            port,
            socket_use,
            address,
            signals: Arc::default(),
            logged_in: Cell::default(),
            requests: Cell::default(),
            canceled: Cell::default(),
            is_dismissed: Cell::default(),
        }
    }

    /// Whether the client starts requests only to cancel them, which costs the tasks more than the
    /// client (HTTP/2 rapid reset).
    fn is_attacker(&self) -> bool {
        self.canceled.get() >= CANCELED_MAX && self.canceled.get() > self.requests.get() / 2
    }

    /// Counts another request. Returns false if there's no room for it, not even at the expense of
    /// a greedier client.
    fn admit(&self) -> bool {
        let Worker { clients, limits, .. } = &*self.worker;
        let is_admitted = self.slot.has_room(limits.requests)
            || clients.make_room(self.slot.address(), self.slot.requests(), limits.long_wait);
        self.slot.begin_request();
        is_admitted
    }

    /// Records that the connection's port no longer routes anywhere. By reconnecting, the client
    /// reaches whatever owns the port then.
    pub(super) fn dismiss(&self) {
        self.is_dismissed.set(true);
    }

    /// Ready once [`Self::dismiss`] has been called. No waker is registered, because sending the
    /// response wakes the connection anyway.
    pub(super) fn poll_dismissed(&self) -> Poll<()> {
        if self.is_dismissed.get() { Poll::Ready(()) } else { Poll::Pending }
    }

    /// Whether the client should reconnect for its next request, because this connection no longer
    /// routes anywhere or this process is retiring.
    pub(super) fn should_reconnect(&self) -> bool {
        let retires = || self.signals.is_ending() && self.worker.closing.is_cancelled();
        self.is_dismissed.get() || retires()
    }
}

/// One request and its response. Logged on drop.
pub(super) struct Exchange {
    pub(super) client: Rc<Client>,
    /// The published port or the route that the request belongs to.
    pub(super) port: Rc<Port>,
    /// The real client address, behind any trusted proxies.
    pub(super) address: IpAddr,
    pub(super) id: HeaderValue,
    /// The progress of the request body.
    pub(super) progress: Rc<Progress>,
    /// The last task that was tried.
    pub(super) attempt: Option<Attempt>,
    /// Whether the client already had too many requests in flight when it sent this one.
    pub(super) is_surplus: bool,
    /// What the route's options do to the response, if anything.
    pub(super) response_options: Option<Box<super::options::ResponseOptions>>,
    /// Whether a browser that was loading a page has found no ready task.
    pub(super) wants_page: bool,
    attempts: u32,
    method: Method,
    uri: Uri,
    started: Instant,
    /// Time to first byte.
    time: Option<Duration>,
    status: Option<StatusCode>,
    reason: Option<Reason>,
    /// Marks a request as in flight on the connection.
    _is_open: Arc<Signals>,
}

impl Exchange {
    pub(super) fn new(client: Rc<Client>, request: &Request<Incoming>) -> Self {
        client.requests.set(client.requests.get().saturating_add(1));
        client.signals.record_request();
        // An HTTP/2 client always counts as sending, because it also sends frames while it waits.
        let is_http2 = request.version() == Version::HTTP_2;
        client.signals.set_sending(is_http2 || !request.body().is_end_stream());

        Self {
            port: Rc::clone(&client.port),
            address: client.address.ip().to_canonical(),
            id: HeaderValue::from(client.worker.random()),
            progress: Rc::new(Progress::new()),
            attempt: None,
            is_surplus: !client.admit(),
            response_options: None,
            wants_page: false,
            attempts: 0,
            method: request.method().clone(),
            uri: request.uri().clone(),
            started: Instant::now(),
            time: None,
            status: None,
            reason: None,
            _is_open: Arc::clone(&client.signals),
            client,
        }
    }

    /// Records an attempt to send the request to a task.
    pub(super) fn begin_attempt(&mut self, attempt: Attempt) -> &mut Attempt {
        self.attempts += 1;
        self.attempt.insert(attempt)
    }

    /// Records the task's response head. Returns whether it determines the outcome.
    pub(super) fn record_response(&mut self, status: StatusCode, headers: &HeaderMap) -> bool {
        self.status = Some(status);
        self.time = Some(self.started.elapsed());
        let outcome = outcome::of_head(status, headers);
        if let Some(attempt) = &mut self.attempt {
            // A gRPC call that never gets a status was canceled by the client.
            let outcome = outcome.unwrap_or(RequestOutcome::Canceled);
            attempt.record_response(outcome, Some(status), self.progress.uploaded());
        }
        outcome.is_some()
    }

    /// Builds the error response that tells the client why no task responded.
    pub(super) fn refuse(&mut self, reason: Reason) -> Response<Full<Bytes>> {
        self.reason = Some(reason);
        if self.attempt.is_none() && reason.status().is_server_error() {
            self.client.worker.count_refusal(&self.port, reason);
        }

        let body = if self.wants_page { UNAVAILABLE_PAGE } else { reason.text() };
        let mut response = self.respond(reason.status(), body);
        let headers = response.headers_mut();
        if self.wants_page {
            headers.insert(header::CONTENT_TYPE, HeaderValue::from_static("text/html"));
        }
        headers.insert(&REASON, HeaderValue::from_static(reason.code()));
        if reason.status() == StatusCode::SERVICE_UNAVAILABLE {
            headers.insert(header::RETRY_AFTER, HeaderValue::from_static("1"));
        } else if reason == Reason::Unauthorized {
            headers.insert(
                header::WWW_AUTHENTICATE,
                HeaderValue::from_static("Basic realm=\"Restricted\", charset=\"UTF-8\""),
            );
        }
        response
    }

    /// Builds a response of Warren's own, without involving a task.
    pub(super) fn respond(
        &mut self,
        status: StatusCode,
        text: impl Into<Bytes>,
    ) -> Response<Full<Bytes>> {
        self.status = Some(status);
        self.time = Some(self.started.elapsed());

        // Over HTTP/2, hyper would send the body even for a `HEAD` request.
        let text = if self.method == Method::HEAD { Bytes::new() } else { text.into() };
        let mut response = Response::new(Full::new(text));
        *response.status_mut() = status;

        let headers = response.headers_mut();
        headers.insert(header::CONTENT_TYPE, HeaderValue::from_static("text/plain"));
        headers.insert(&REQUEST_ID, self.id.clone());
        if let Some(response_options) = &self.response_options {
            response_options.set_headers(headers);
        }
        if self.client.signals.is_sending() {
            // The rest of the request won't be read, so the connection can't be reused.
            headers.insert(header::CONNECTION, HeaderValue::from_static("close"));
        }
        response
    }

    /// Counts `sent` response bytes, plus any request bytes received since the last call.
    pub(super) fn record_bytes(&self, sent: u64) {
        if let Some(attempt) = &self.attempt {
            attempt.record_bytes(self.progress.take_received(), sent);
        }
    }

    /// Records that the task aborted its response.
    pub(super) fn record_abort(&mut self, reason: Reason) {
        self.reason = Some(reason);
        if let Some(attempt) = &mut self.attempt {
            attempt.set_outcome(reason.outcome());
        }
    }

    /// Records that the client gave up before the response head.
    fn record_cancellation(&mut self) {
        let client = &*self.client;
        client.canceled.set(client.canceled.get().saturating_add(1));
        if client.is_attacker() {
            client.signals.ban();
        }

        // The task isn't to blame if it was waiting for the client.
        let Some(attempt) = &mut self.attempt else { return };
        if !self.progress.is_with_task() {
            return;
        }

        // Beyond the silence threshold, the wait has already counted against the task.
        let worker = &client.worker;
        let waited = attempt.started.elapsed();
        if waited >= worker.limits.long_wait
            && worker.silence_threshold(attempt).is_none_or(|threshold| waited < threshold)
        {
            worker.record_silence(attempt);
        }
        attempt.record_client_hangup(
            &worker.limits,
            |attempt| worker.slow_threshold(attempt),
            self.progress.uploaded(),
        );
    }
}

impl Drop for Exchange {
    fn drop(&mut self) {
        // Count the request bytes that have arrived since the last response frame.
        self.record_bytes(0);
        self.client.slot.end_request();
        if self.status.is_none() {
            self.record_cancellation();
        }

        let client = &*self.client;
        if let Some(attempt) = &self.attempt {
            let request = request_counts::Request {
                client: self.address,
                method: self.method.as_str(),
                target: self.uri.path_and_query().map_or("", |target| target.as_str()),
            };
            client.worker.count_endpoint(attempt, &request);
        }

        let entry = Entry {
            client: self.address,
            method: self.method.as_str(),
            path: self.uri.path(),
            status: self.status.map(|status| status.as_u16()),
            reason: self.reason,
            backend: self.attempt.as_ref().map(|attempt| attempt.backend),
            attempts: self.attempts,
            time: self.time.unwrap_or_else(|| self.started.elapsed()),
            id: Some(&self.id),
        };
        client.worker.log(&self.port, &entry);
    }
}
