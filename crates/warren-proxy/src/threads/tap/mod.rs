//! Counts the HTTP/1 requests on a plain TCP port, so that rollouts can be judged by them.
//!
//! The tap only reads along. It never changes, delays or waits for a byte, and gives up on a
//! connection at the first thing that it doesn't understand.

mod parser;

use super::access_log::Entry;
use super::http::of_status;
use super::port::Port;
use super::reason::{Reason, accepts_page};
use super::task::Attempt;
use super::worker::Worker;
use hyper::{StatusCode, Uri};
use parser::{Framing, NotHttp, Parser, Visitor};
use std::cell::RefCell;
use std::collections::VecDeque;
use std::net::IpAddr;
use tokio::sync::Notify;
use tokio::time::{Instant, sleep};
use warren_core::analysis::request_counts::{Request, RequestOutcome};

/// The maximum number of pipelined requests. Browsers don't pipeline at all.
const PIPELINE_MAX: usize = 16;

/// The sender of some bytes.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Side {
    Client,
    Task,
}

/// Reads both directions of one connection.
pub(super) struct Tap<'c> {
    requests: Parser,
    responses: Parser,
    pipeline: Pipeline<'c>,
    has_stopped: bool,
}

/// Matches responses to requests, and counts them.
struct Pipeline<'c> {
    worker: &'c Worker,
    port: &'c Port,
    connection: &'c Attempt,
    client: IpAddr,
    /// The requests without a complete response, oldest first.
    open: VecDeque<Exchange>,
    /// The status of the response that's arriving.
    status: StatusCode,
    is_reused: bool,
    /// Whether that response has no end in sight.
    is_stream: bool,
}

struct Exchange {
    attempt: Attempt,
    /// The method and the target, as in `GET /cart?item=1`.
    request: String,
    /// Since when the client has waited for the task. Absent while it's still sending.
    waiting_since: Option<Instant>,
    /// How the response's body is delimited, once its head has arrived.
    response: Option<Framing>,
    /// Whether the client has closed its side of the connection.
    is_abandoned: bool,
}

impl<'c> Tap<'c> {
    pub(super) fn new(
        worker: &'c Worker,
        port: &'c Port,
        connection: &'c Attempt,
        client: IpAddr,
    ) -> Self {
        let pipeline = Pipeline {
            worker,
            port,
            connection,
            client,
            open: VecDeque::new(),
            status: StatusCode::OK,
            is_reused: false,
            is_stream: false,
        };
        Self {
            requests: Parser::default(),
            responses: Parser::default(),
            pipeline,
            has_stopped: false,
        }
    }

    /// Reads the bytes that one side has sent. An empty slice means that it has closed or reset the
    /// connection.
    pub(super) fn read(&mut self, side: Side, bytes: &[u8]) {
        if self.has_stopped {
            return;
        }

        let pipeline = &mut self.pipeline;
        self.has_stopped = match side {
            Side::Client if bytes.is_empty() => pipeline.client_closed(),
            Side::Task if bytes.is_empty() => {
                pipeline.task_closed();
                true
            }
            Side::Client => self.requests.feed(bytes, &mut Requests(pipeline)).is_err(),
            Side::Task => {
                let parsed = self.responses.feed(bytes, &mut Responses(pipeline));
                pipeline.note_progress();
                parsed.is_err()
            }
        };

        if self.has_stopped {
            pipeline.finish();
            pipeline.open.clear();
        }
    }

    /// What the connection is being used for now.
    pub(super) fn activity(&self) -> Activity {
        if self.pipeline.is_stream {
            Activity::Stream
        } else if !self.pipeline.open.is_empty() {
            Activity::Request
        } else if self.pipeline.is_reused && !self.has_stopped {
            Activity::Idle
        } else {
            Activity::Unknown
        }
    }
}

/// What a connection is being used for.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Activity {
    /// Nothing: it's between two HTTP requests.
    Idle,
    /// A request that will end by itself.
    Request,
    /// A WebSocket or an event stream, which won't.
    Stream,
    /// There's no telling, as with TLS.
    Unknown,
}

/// What the first bytes from a client are.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Opening {
    /// A browser's request for a page.
    PageLoad,
    /// Any other HTTP/1 request.
    Request,
    /// Nothing yet, or another protocol.
    Other,
}

impl Opening {
    pub(super) fn of(bytes: &[u8]) -> Self {
        let mut lines = bytes.split(|byte| *byte == b'\n').map(<[u8]>::trim_ascii_end);
        let Some(Ok(request)) = lines.next().map(parser::request_line) else { return Self::Other };

        let accept = lines.find_map(|line| parser::header_value(line, b"accept:"));
        if request.starts_with("GET ") && accept.is_some_and(accepts_page) {
            Self::PageLoad
        } else {
            Self::Request
        }
    }
}

/// Notes each request that hangs, so that it counts before its client gives up. `requests` is
/// notified whenever the client has sent something. Never returns.
pub(super) async fn watch_for_stalls(tap: &RefCell<Tap<'_>>, requests: &Notify) {
    let interval = tap.borrow().pipeline.worker.limits.stall / 3;
    loop {
        requests.notified().await;
        while tap.borrow().pipeline.check_for_stall() {
            sleep(interval).await;
        }
    }
}

impl Pipeline<'_> {
    /// Counts the oldest request.
    fn finish(&mut self) {
        let Some(exchange) = self.open.pop_front() else { return };
        let (method, target) = exchange.request.split_once(' ').unwrap_or_default();
        self.worker
            .count_endpoint(&exchange.attempt, &Request { client: self.client, method, target });
        self.is_reused = true;
    }

    /// Logs the oldest request if it's slow or has failed. `status` is that of its response, if it
    /// has one.
    fn log(&self, status: Option<StatusCode>, reason: Option<Reason>) {
        let Some(exchange) = self.open.front() else { return };
        let (method, target) = exchange.request.split_once(' ').unwrap_or_default();
        let entry = Entry {
            client: self.client.to_canonical(),
            method,
            path: "",
            status: status.map(|status| status.as_u16()),
            reason,
            backend: Some(exchange.attempt.backend),
            attempts: 1,
            time: exchange.waiting_since.map(|since| since.elapsed()).unwrap_or_default(),
            id: None,
        };

        // The rest of the target may have secrets.
        if entry.is_notable() {
            let uri = target.parse::<Uri>();
            self.worker
                .log(self.port, &Entry { path: uri.as_ref().map_or("?", Uri::path), ..entry });
        }
    }

    /// Returns whether a request is still waiting for its response.
    fn check_for_stall(&self) -> bool {
        let Some(exchange) = self.open.front() else { return false };

        let waited = exchange.waiting_since.map(|since| since.elapsed()).unwrap_or_default();

        // A download waits for its client just as well, so only the wait for the head counts.
        if exchange.response.is_none()
            && waited >= self.worker.limits.stall
            && self.worker.slow_threshold(&exchange.attempt).is_some_and(|slow| waited >= slow)
        {
            exchange.attempt.note_hanging();
        }
        exchange.response.is_none()
    }

    fn note_progress(&mut self) {
        if let Some(exchange) = self.open.front_mut()
            && exchange.response.is_some()
        {
            exchange.waiting_since = Some(Instant::now());
        }
    }

    /// Returns whether the client has given up. One that half-closes right after its request still
    /// wants the response.
    fn client_closed(&mut self) -> bool {
        let worker = self.worker;
        let Some(exchange) = self.open.front_mut() else { return true };
        let Some(since) = exchange.waiting_since else { return true };

        let threshold = match exchange.response {
            None => worker.limits.give_up,
            Some(Framing::Length(_)) => worker.limits.stall,
            // An event stream may be silent for as long as it likes.
            Some(Framing::Chunked | Framing::UntilClose) => return true,
        };
        if since.elapsed() >= threshold {
            exchange.attempt.record_client_hangup(
                &worker.limits,
                |attempt| worker.slow_threshold(attempt),
                Some(since),
            );
            if exchange.response.is_none() {
                self.log(None, None);
            }
            return true;
        }

        // Many servers abort the request now, which isn't their fault.
        exchange.is_abandoned = true;
        false
    }

    fn task_closed(&mut self) {
        let Some(exchange) = self.open.front_mut() else { return };
        let is_cut_short = match exchange.response {
            Some(framing) => framing != Framing::UntilClose,
            // A server may close an idle connection just as the next request arrives, and clients
            // then retry.
            None => exchange.waiting_since.is_some_and(|since| {
                !self.is_reused || since.elapsed() >= self.worker.limits.give_up
            }),
        };
        if is_cut_short && !exchange.is_abandoned && !exchange.attempt.task.has_left() {
            exchange.attempt.set_outcome(RequestOutcome::Reset);
            self.log(None, Some(Reason::Reset));
        }
    }
}

struct Requests<'p, 'c>(&'p mut Pipeline<'c>);

impl Visitor for Requests<'_, '_> {
    fn start_line(&mut self, line: &[u8]) -> Result<(), NotHttp> {
        let request = parser::request_line(line)?.to_owned();
        if self.0.open.len() == PIPELINE_MAX {
            return Err(NotHttp);
        }

        let attempt = self.0.connection.begin_request();
        self.0.open.push_back(Exchange {
            attempt,
            request,
            waiting_since: None,
            response: None,
            is_abandoned: false,
        });
        Ok(())
    }

    fn head(&mut self, declared: Option<Framing>) -> Result<Framing, NotHttp> {
        Ok(declared.unwrap_or(Framing::Length(0)))
    }

    fn end(&mut self) {
        if let Some(exchange) = self.0.open.back_mut() {
            exchange.waiting_since = Some(Instant::now());
        }
    }
}

struct Responses<'p, 'c>(&'p mut Pipeline<'c>);

impl Visitor for Responses<'_, '_> {
    fn start_line(&mut self, line: &[u8]) -> Result<(), NotHttp> {
        self.0.status = parser::status_line(line)?;
        self.0.is_stream = self.0.status == StatusCode::SWITCHING_PROTOCOLS;
        Ok(())
    }

    fn header(&mut self, line: &[u8]) {
        let content_type = parser::header_value(line, b"content-type:");
        self.0.is_stream |= content_type.is_some_and(|kind| kind.starts_with(b"text/event-stream"));
    }

    fn head(&mut self, declared: Option<Framing>) -> Result<Framing, NotHttp> {
        let status = self.0.status;
        let exchange = self.0.open.front_mut().ok_or(NotHttp)?;
        let is_upgrade = status == StatusCode::SWITCHING_PROTOCOLS;
        if status.is_informational() && !is_upgrade {
            return Ok(Framing::Length(0));
        }

        // A slow upload is the client's doing, so a response that arrives during one took no time.
        let since = exchange.waiting_since.unwrap_or_else(Instant::now);
        exchange.attempt.record_response(of_status(status), Some(status), Some(since));
        if is_upgrade {
            return Err(NotHttp);
        }

        let has_no_body =
            matches!(status.as_u16(), 204 | 304) || exchange.request.starts_with("HEAD ");
        let framing =
            if has_no_body { Framing::Length(0) } else { declared.unwrap_or(Framing::UntilClose) };
        exchange.response = Some(framing);
        self.0.log(Some(status), None);
        Ok(framing)
    }

    fn end(&mut self) {
        if !self.0.status.is_informational() {
            self.0.finish();
        }
    }
}
