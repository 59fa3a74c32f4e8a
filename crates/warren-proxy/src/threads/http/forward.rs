//! Forwards one request to a task.

use super::download::Download;
use super::exchange::Exchange;
use super::failure::Failure;
use super::headers::{self, REQUEST_ID};
use super::mirror;
use super::outcome;
use super::pool::Connection;
use super::route_lookup::find_route;
use super::upload::{Progress, Upload};
use super::upstream::{self, Target, TaskBody};
use crate::threads::port::is_trusted;
use crate::threads::proxy_protocol;
use crate::threads::reason::Reason;
use crate::threads::relay::relay;
use crate::threads::worker::Choice;
use http_body_util::{Either, Full};
use hyper::body::{Body as _, Bytes};
use hyper::header::{self, HeaderMap, HeaderValue};
use hyper::upgrade::OnUpgrade;
use hyper::{Method, Request, Response, StatusCode, Version};
use hyper_util::rt::TokioIo;
use std::convert::Infallible;
use std::net::{IpAddr, SocketAddrV4};
use std::rc::Rc;
use std::time::Duration;
use warren_core::route::{Backend, Caller};
use warren_core::spec::{AppProtocol, ProxyProtocol, RetryPolicy};
use warren_wire::v1::SocketUse;

/// The body of an answer: text of Warren, or what a task sends.
pub(super) type Body = Either<Full<Bytes>, Download>;

/// How a request is forwarded, according to the settings of the published port or the route.
struct Plan {
    is_http2: bool,
    client: IpAddr,
    /// Whether it does no harm if a task gets the request twice.
    is_safe: bool,
    /// Whether another task may get a request that one has seen.
    retries: bool,
    /// The header of the PROXY protocol, if the task wants one.
    proxy_header: Option<Vec<u8>>,
    /// How long the task has for its answer.
    limit: Duration,
}

impl Plan {
    /// How to reach a task. `is_fresh` is whether the request needs a connection that no other has used.
    fn target(&self, address: SocketAddrV4, is_fresh: bool) -> Target {
        Target {
            address,
            is_http2: self.is_http2,
            client: self.client,
            is_fresh,
            proxy_header: self.proxy_header.clone(),
            limit: self.limit,
        }
    }
}

/// The head of a task's answer, and where the rest comes from.
struct Answer {
    response: Response<TaskBody>,
    connection: Connection,
    /// The client's side of a connection that switches to another protocol.
    switched: Option<OnUpgrade>,
    /// The ID of a new sticky user.
    user: Option<String>,
    /// Whether a match rule has chosen the version.
    is_by_rule: bool,
}

/// Answers a request with the response of a task, or with the reason why there is none.
pub(super) async fn answer(
    mut exchange: Box<Exchange>,
    request: Box<Request<Upload>>,
) -> Result<Response<Body>, Infallible> {
    let client = Rc::clone(&exchange.client);
    let is_shared = client.entrance != SocketUse::Published;
    let mut response = match is_shared.then(|| find_route(&mut exchange, &request)).flatten() {
        Some(own) => own.map(Either::Left),
        None => match forward(&mut exchange, request).await {
            Ok(answer) => finish(exchange, answer),
            Err(reason) => exchange.refuse(reason).map(Either::Left),
        },
    };
    if client.should_leave() && response.status() != StatusCode::SWITCHING_PROTOCOLS {
        response.headers_mut().insert(header::CONNECTION, HeaderValue::from_static("close"));
    }
    Ok(response)
}

/// Checks a request, and changes its head for the task.
fn prepare(exchange: &mut Exchange, request: &mut Request<Upload>) -> Result<Plan, Reason> {
    let client = Rc::clone(&exchange.client);
    let limits = &client.worker.limits;
    if exchange.is_surplus {
        return Err(Reason::Overload);
    }
    let routes = client.worker.routes();
    let Some(route) = exchange.port.route(&routes) else {
        client.dismiss();
        return Err(Reason::NotPublished);
    };
    let is_trusted = is_trusted(&route.port, client.address.ip());
    if is_trusted {
        let headers = request.headers();
        exchange.address = headers::client_behind(&route.port, exchange.address, headers);
        if let Some(id) = headers::known_id(headers) {
            exchange.id = id;
        }
    }
    let (is_http2, from_http2) =
        (route.app == AppProtocol::Http2, request.version() == Version::HTTP_2);
    // Over HTTP/2, clients cannot send such headers, except for `te: trailers`. gRPC needs that on both sides.
    if !is_http2 || !from_http2 {
        headers::remove_hop_by_hop(request.headers_mut(), !is_http2);
    }
    if !headers::is_sound(request) {
        return Err(Reason::BadRequest);
    }
    let body_max = route.port.max_body.map_or(u64::MAX, |most| most.0);
    if request.body().size_hint().lower() > body_max {
        return Err(Reason::TooLarge);
    }
    request.body_mut().limit_to(body_max);
    headers::to_origin_form(request, client.port.address);
    let host = request.headers().get(header::HOST).cloned();
    if is_http2 {
        headers::to_http2_form(request).map_err(|_| Reason::BadRequest)?;
    } else if from_http2 {
        headers::to_http1_form(request);
    }
    let scheme = if client.entrance == SocketUse::IngressHttps { "https" } else { "http" };
    let headers = request.headers_mut();
    headers::forward(headers, &client.name, scheme, host, is_trusted);
    let mut id = exchange.id.clone();
    // Each ID occurs once. So HTTP/2 should not remember it, and forget headers that occur again.
    id.set_sensitive(true);
    headers.insert(&REQUEST_ID, id);
    // hyper tells the client to continue as soon as the task takes the body.
    headers.remove(header::EXPECT);
    // A gRPC server sends its head with its first message, and clients set their own time-outs.
    let limit = if outcome::is_grpc(headers) { limits.idle } else { limits.answer };
    *request.version_mut() = Version::HTTP_11;
    let protocol = route.port.proxy_protocol;
    let sends_header = matches!(protocol, ProxyProtocol::Send | ProxyProtocol::Both);
    Ok(Plan {
        is_http2,
        client: exchange.address,
        is_safe: [Method::GET, Method::HEAD].contains(request.method())
            && request.body().is_end_stream(),
        retries: route.port.retry == RetryPolicy::Idempotent,
        proxy_header: sends_header
            .then(|| proxy_protocol::header(client.address, client.port.address)),
        limit,
    })
}

/// Sends a request to a task. If that fails, other tasks are tried.
async fn forward(
    exchange: &mut Exchange,
    mut request: Box<Request<Upload>>,
) -> Result<Answer, Reason> {
    let plan = prepare(exchange, &mut request)?;
    let (client, progress) = (Rc::clone(&exchange.client), Rc::clone(&exchange.progress));
    let (worker, port) = (&client.worker, Rc::clone(&exchange.port));
    let wants_switch = request.headers().contains_key(header::UPGRADE);
    let switched = wants_switch.then(|| hyper::upgrade::on(&mut *request));
    let mut failed: Vec<Backend> = Vec::new();
    let choice = choose(exchange, request.headers()).await?;
    if let Some(other) = choice.mirror.filter(|_| plan.is_safe && !wants_switch) {
        let copy = repeat(&request, &Rc::new(Progress::new()));
        let service = &choice.attempt.task.service;
        mirror::send(worker, service, plan.target(other.address, false), copy);
    }
    let (user, is_by_rule) = (choice.new_user, choice.is_by_rule);
    let mut attempt = exchange.try_at(choice.attempt);
    let mut is_fresh = false;
    loop {
        let target = plan.target(attempt.backend.address, is_fresh);
        let copy = plan.is_safe.then(|| repeat(&request, &progress));
        let sent = upstream::send(worker, attempt, &target, request, &progress).await;
        let Failure { reason, unsent, is_stale, is_rejected } = match sent {
            Ok((response, connection)) if is_expected(&response, wants_switch) => {
                return Ok(Answer { response, connection, switched, user, is_by_rule });
            }
            Ok(_) => Failure::new(Reason::Reset),
            Err(failure) => failure,
        };
        if is_stale && let Some(copy) = copy {
            // RFC 9112, section 9.3.1, allows this. It counts as an error, because the task may also have crashed.
            attempt.begin_again();
            (request, is_fresh) = (copy, true);
            continue;
        }
        let reason = match progress.blame(reason) {
            Reason::Reset if attempt.task.has_left() => Reason::Drain,
            reason => reason,
        };
        attempt.ends_as(reason.outcome());
        if matches!(reason, Reason::Connect | Reason::Reset) && !is_rejected {
            worker.connection_failed(&port, attempt);
        }
        failed.push(attempt.backend);
        // After a second connection, the request may be what makes tasks crash.
        let unsent = unsent.filter(|_| !is_fresh);
        let again = unsent.or_else(|| copy.filter(|_| plan.retries && port.may_retry()));
        (request, is_fresh) = (again.ok_or(reason)?, false);
        let next = worker.choose_again(&port, &failed).ok_or(reason)?;
        attempt = exchange.try_at(next);
    }
}

/// Chooses the first task for a request. During a rollout, its client or its headers may decide about the revision.
async fn choose(exchange: &Exchange, headers: &HeaderMap) -> Result<Choice, Reason> {
    let worker = &exchange.client.worker;
    let values = |name: &str| -> Vec<_> {
        // One cookie in another encoding must not hide the others, so each is decoded on its own.
        let is_separator = |byte: &u8| name == "cookie" && *byte == b';';
        let values = headers.get_all(name).iter().map(HeaderValue::as_bytes);
        let parts = values.flat_map(|value| value.split(is_separator));
        parts.filter_map(|part| str::from_utf8(part).ok()).collect()
    };
    let (address, new_id) = (exchange.address, Some(worker.random()));
    let caller = Caller { address, headers: &values, new_id };
    worker.choose(&exchange.port, &caller).await.ok_or(Reason::NoReadyTask)
}

/// Copies a request without a body.
fn repeat(request: &Request<Upload>, progress: &Rc<Progress>) -> Box<Request<Upload>> {
    let mut copy = Box::new(Request::new(Upload::empty(Rc::clone(progress))));
    *copy.method_mut() = request.method().clone();
    *copy.uri_mut() = request.uri().clone();
    *copy.headers_mut() = request.headers().clone();
    copy
}

/// Whether a response fits the request: a task may only switch protocols if the client asked for it.
fn is_expected<B>(response: &Response<B>, wants_switch: bool) -> bool {
    wants_switch || response.status() != StatusCode::SWITCHING_PROTOCOLS
}

/// Passes the answer of a task on to the client.
fn finish(mut exchange: Box<Exchange>, answer: Answer) -> Response<Body> {
    let Answer { mut response, connection, switched, user, is_by_rule } = answer;
    let has_status = exchange.answered(response.status(), response.headers());
    *response.version_mut() = Version::HTTP_11;
    let switches = response.status() == StatusCode::SWITCHING_PROTOCOLS;
    headers::remove_hop_by_hop(response.headers_mut(), switches);
    if let Some(user) = user {
        headers::set_user(response.headers_mut(), &user);
    }
    if is_by_rule {
        headers::make_private(response.headers_mut());
    }
    if let Some(client) = switched.filter(|_| switches) {
        let task = hyper::upgrade::on(&mut response);
        let worker = Rc::clone(&exchange.client.worker);
        worker.connections.spawn_local(tunnel(exchange, client, task));
        return response.map(|_| Either::Left(Full::default()));
    }
    response.map(|body| Either::Right(Download::new(body, !has_status, exchange, connection)))
}

/// Carries another protocol, such as WebSocket, on a connection that began with HTTP.
async fn tunnel(exchange: Box<Exchange>, client: OnUpgrade, task: OnUpgrade) {
    let limits = &exchange.client.worker.limits;
    if let Some(attempt) = &exchange.attempt
        && let Ok((client, task)) = tokio::try_join!(client, task)
    {
        relay(TokioIo::new(client), TokioIo::new(task), attempt, limits).await;
    }
}
