//! Routes requests on the shared ingress ports. Warren responds itself to ACME challenges, to
//! requests that must be redirected, and to requests that match no route.

use super::exchange::Exchange;
use super::headers;
use super::options::ResponseOptions;
use crate::threads::reason::Reason;
use http_body_util::Full;
use hyper::body::Bytes;
use hyper::header::{self, HeaderValue};
use hyper::http::uri::PathAndQuery;
use hyper::{Request, Response, StatusCode};
use std::rc::Rc;
use warren_wire::internal::SocketUse;

/// The path prefix for ACME HTTP-01 challenges (RFC 8555, section 8.3).
const CHALLENGES: &str = "/.well-known/acme-challenge/";
/// The response body, for clients that don't follow the redirect.
const USE_HTTPS: &str =
    "Use HTTPS. If a load balancer in front of Warren does, add it to trusted_proxies.\n";

/// Records the request's route in `exchange`, or returns Warren's own response.
pub(super) fn find_route<B>(
    exchange: &mut Exchange,
    request: &Request<B>,
) -> Option<Response<Full<Bytes>>> {
    let client = Rc::clone(&exchange.client);
    let certificates = &client.worker.shared.certificates;
    let host = headers::host(request);
    let path = request.uri().path();

    let challenge = path.strip_prefix(CHALLENGES);
    if let Some(key_authorization) = challenge.and_then(|token| certificates.challenge(token)) {
        return Some(exchange.respond(StatusCode::OK, key_authorization));
    }

    let routes = client.worker.routes();
    if routes.is_ambiguous(&host, path) {
        return Some(exchange.refuse(Reason::AmbiguousPath));
    }
    let route = routes.find_host(&host, path);
    let Some((route, ingress)) = route.and_then(|route| Some((route, route.ingress.as_ref()?)))
    else {
        let is_known = routes.knows_host(&host);
        return Some(exchange.refuse(if is_known { Reason::NoRoute } else { Reason::UnknownHost }));
    };
    exchange.port = client.worker.port_of_route(client.port.address, ingress);

    let is_https = client.socket_use == SocketUse::IngressHttps
        || (route.trusts(client.address.ip()) && headers::is_forwarded_https(request.headers()));
    let needs_https = !is_https && routes.tls(&host, ingress).is_some();
    let (scheme, target, text) = match &ingress.rules.redirect {
        None if !needs_https => return None,
        // Falling back to plain HTTP would expose the passwords and cookies of a site that asked
        // for TLS.
        None if !certificates.covers(if ingress.host.is_catch_all() { "" } else { &host }) => {
            return Some(exchange.refuse(Reason::NoCertificate));
        }
        None if host.is_empty() => return Some(exchange.refuse(Reason::UnknownHost)),
        None => ("https", host.as_str(), USE_HTTPS),
        Some(target) if target.as_str() == host => {
            return Some(exchange.refuse(Reason::RedirectLoop));
        }
        Some(target) => {
            let destination =
                routes.find_host(target.as_str(), path).and_then(|route| route.ingress.as_ref());
            let has_tls = destination
                .is_some_and(|destination| routes.tls(target.as_str(), destination).is_some());
            let scheme = if is_https || needs_https || has_tls { "https" } else { "http" };
            (scheme, target.as_str(), "")
        }
    };

    // Redirect `OPTIONS *`, which has no path, to `/`.
    let rest = request.uri().path_and_query().map(PathAndQuery::as_str);
    let rest = rest.filter(|rest| rest.starts_with(['/', '?'])).unwrap_or("/");
    // As bytes, because a string would have to be ASCII, and some clients don't encode their paths.
    let location = format!("{scheme}://{target}{rest}").into_bytes();
    let Ok(location) = HeaderValue::try_from(location) else {
        return Some(exchange.refuse(Reason::BadUrl));
    };

    exchange.response_options = ResponseOptions::of(route, request.headers(), || is_https);
    let mut response = exchange.respond(StatusCode::PERMANENT_REDIRECT, text);
    response.headers_mut().insert(header::LOCATION, location);
    Some(response)
}
