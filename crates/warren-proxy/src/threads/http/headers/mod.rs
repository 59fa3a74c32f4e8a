//! Validates and rewrites request and response headers.

use hyper::body::Body;
use hyper::header::{self, HeaderMap, HeaderName, HeaderValue};
use hyper::http::uri::{Authority, InvalidUri, PathAndQuery, Scheme};
use hyper::{Method, Request, Uri, Version};
use std::net::{IpAddr, SocketAddr};
use warren_core::spec::STICKY_COOKIE;

static FORWARDED_FOR: HeaderName = HeaderName::from_static("x-forwarded-for");
static FORWARDED_HOST: HeaderName = HeaderName::from_static("x-forwarded-host");
static FORWARDED_PORT: HeaderName = HeaderName::from_static("x-forwarded-port");
/// The client's address alone, for applications that were written for nginx.
pub(super) static REAL_IP: HeaderName = HeaderName::from_static("x-real-ip");
static FORWARDED_PROTO: HeaderName = HeaderName::from_static("x-forwarded-proto");
/// Correlates a request across the logs of every hop.
pub(super) static REQUEST_ID: HeaderName = HeaderName::from_static("x-request-id");

/// Hop-by-hop headers, in addition to those listed in `Connection`.
static HOP_BY_HOP: [HeaderName; 5] = [
    header::CONNECTION,
    HeaderName::from_static("keep-alive"),
    HeaderName::from_static("proxy-connection"),
    header::TE,
    header::UPGRADE,
];

/// Message framing headers, which aren't allowed in trailers either.
static FRAMING: [HeaderName; 3] =
    [header::CONTENT_LENGTH, header::TRAILER, header::TRANSFER_ENCODING];

/// Headers that a server needs before it reads the request body: routing, authentication,
/// conditionals and content format. RFC 9110, section 6.5.1, forbids them in trailers.
static BEFORE_BODY: [HeaderName; 17] = [
    header::AUTHORIZATION,
    header::CACHE_CONTROL,
    header::CONTENT_ENCODING,
    header::CONTENT_RANGE,
    header::CONTENT_TYPE,
    header::COOKIE,
    header::EXPECT,
    header::HOST,
    header::IF_MATCH,
    header::IF_MODIFIED_SINCE,
    header::IF_NONE_MATCH,
    header::IF_RANGE,
    header::IF_UNMODIFIED_SINCE,
    header::MAX_FORWARDS,
    header::PRAGMA,
    header::PROXY_AUTHORIZATION,
    header::RANGE,
];

/// Lifetime of the sticky user cookie in seconds: 30 days, which outlasts a rollout.
const USER_SECONDS: u32 = 30 * 24 * 3600;
/// Maximum length of an incoming request ID.
const ID_MAX: usize = 128;

/// Whether a request is unambiguous, so that every hop parses it the same way. Otherwise a client
/// could hide a second request in it (request smuggling). hyper has already rejected invalid
/// lengths, and removed any `Content-Length` sent alongside `Transfer-Encoding`.
pub(super) fn is_unambiguous<B>(request: &Request<B>) -> bool {
    let mut hosts = request.headers().get_all(header::HOST).iter();
    let host = hosts.next();
    let has_host = host.is_some() || request.uri().authority().is_some();
    let mut encodings = request.headers().get_all(header::TRANSFER_ENCODING).iter();
    let is_chunked = |encoding: &HeaderValue| encoding.as_bytes().eq_ignore_ascii_case(b"chunked");
    // Only HTTP/2 can carry a value with leading or trailing whitespace, and it forbids that (RFC
    // 9113, section 8.2.1).
    let is_trimmed = |value: &HeaderValue| value.as_bytes().trim_ascii().len() == value.len();

    *request.method() != Method::CONNECT
        && request.headers().values().all(is_trimmed)
        && (has_host || request.version() < Version::HTTP_11)
        && hosts.next().is_none()
        && host.is_none_or(|host| is_host_and_port(host.as_bytes()))
        && target_host(request).is_none_or(|host| is_host_and_port(host.as_bytes()))
        && encodings.next().is_none_or(is_chunked)
        && encodings.next().is_none()
}

/// Whether `text` is `host[:port]` (RFC 9110, section 7.2). Routing ignores the port, so anything
/// else after the colon would reach the upstream unchecked: it takes `shop.example:80@evil.example`
/// for a link to `evil.example`.
fn is_host_and_port(text: &[u8]) -> bool {
    let (host, port) = match text {
        [b'[', rest @ ..] => match rest.iter().position(|byte| *byte == b']') {
            Some(end) => (&rest[..end], &rest[end + 1..]),
            None => return false,
        },
        _ => text.split_at(text.iter().position(|byte| *byte == b':').unwrap_or(text.len())),
    };

    let is_port = |digits: &[u8]| digits.iter().all(u8::is_ascii_digit);
    host.iter().all(|byte| byte.is_ascii_alphanumeric() || b"-._~%:".contains(byte))
        && (port.is_empty() || port.strip_prefix(b":").is_some_and(is_port))
}

/// The host and port in an absolute request target, without userinfo.
fn target_host<B>(request: &Request<B>) -> Option<&str> {
    request.uri().authority()?.as_str().rsplit('@').next()
}

/// Rewrites the request target to origin form, with exactly one `Host` header.
pub(super) fn to_origin_form<B>(request: &mut Request<B>, local_address: SocketAddr) {
    if let Some(host) = target_host(request).map(str::to_owned) {
        // An absolute-form target overrides `Host` (RFC 9112, section 3.2.2).
        if let Ok(host) = HeaderValue::try_from(host) {
            request.headers_mut().insert(header::HOST, host);
        }
        let path = request.uri().path_and_query().cloned();
        *request.uri_mut() = Uri::from(path.unwrap_or_else(|| PathAndQuery::from_static("/")));
    } else if !request.headers().contains_key(header::HOST)
        && let Ok(host) = HeaderValue::try_from(local_address.to_string())
    {
        request.headers_mut().insert(header::HOST, host);
    }
}

/// Converts an origin-form request for an HTTP/2 upstream, moving `Host` into `:authority`.
///
/// # Errors
/// The host isn't a valid URI authority.
pub(super) fn to_http2_form<B>(request: &mut Request<B>, is_tls: bool) -> Result<(), InvalidUri> {
    request.headers_mut().remove(header::TRANSFER_ENCODING);
    let host = request.headers_mut().remove(header::HOST);
    let authority = host.map(|host| Authority::try_from(host.as_bytes())).transpose()?;

    let mut parts = std::mem::take(request.uri_mut()).into_parts();
    parts.authority = authority;
    parts.scheme =
        parts.authority.is_some().then_some(if is_tls { Scheme::HTTPS } else { Scheme::HTTP });
    *request.uri_mut() = Uri::from_parts(parts).unwrap_or_default();
    Ok(())
}

/// Converts an HTTP/2 request for an HTTP/1 upstream.
pub(super) fn to_http1_form<B: Body>(request: &mut Request<B>) {
    let length = request.body().size_hint().exact();
    let expects_body = [Method::POST, Method::PUT, Method::PATCH].contains(request.method());
    let headers = request.headers_mut();
    if length == Some(0) && expects_body {
        // Without this, some servers respond with 411.
        headers.insert(header::CONTENT_LENGTH, HeaderValue::from_static("0"));
    } else if length.is_none() {
        // HTTP/2 needs no length. Without this header, hyper would send a GET request without its
        // body.
        headers.insert(header::TRANSFER_ENCODING, HeaderValue::from_static("chunked"));
    }
    join_cookies(headers);
}

/// The requested hostname, lowercased and without its port. Empty if it's invalid: `evil/.shop`
/// would turn a redirect into an open redirect.
pub(super) fn host<B>(request: &Request<B>) -> String {
    let named = || request.headers().get(header::HOST)?.to_str().ok()?.split(':').next();
    let host = request.uri().host().or_else(named).unwrap_or_default();
    let is_legal = |byte: u8| byte.is_ascii_alphanumeric() || b"-._".contains(&byte);
    let host = if host.bytes().all(is_legal) { host } else { "" };
    host.strip_suffix('.').unwrap_or(host).to_ascii_lowercase()
}

/// Merges `Cookie` headers, which HTTP/2 clients may split (RFC 9113, section 8.2.3).
fn join_cookies(headers: &mut HeaderMap) {
    let cookies = headers.get_all(header::COOKIE).iter().map(HeaderValue::as_bytes);
    let cookies: Vec<&[u8]> = cookies.collect();
    if cookies.len() > 1
        && let Ok(joined) = HeaderValue::from_bytes(&cookies.join(&b"; "[..]))
    {
        headers.insert(header::COOKIE, joined);
    }
}

/// Removes hop-by-hop headers. If `may_upgrade` is set, a valid protocol upgrade is preserved.
pub(super) fn remove_hop_by_hop(headers: &mut HeaderMap, may_upgrade: bool) {
    let mut protocol = None;
    // Most messages have at most one of these headers, so one pass over all names is faster than a
    // lookup for each.
    let mut named: Vec<HeaderName> =
        headers.keys().filter(|name| HOP_BY_HOP.contains(name)).cloned().collect();
    if named.contains(&header::CONNECTION) {
        if may_upgrade {
            protocol = upgrade_protocols(headers);
        }
        // Nearly all clients send this option, and its header is removed anyway.
        let others = options(headers).filter(|option| !option.eq_ignore_ascii_case("keep-alive"));
        named.extend(others.filter_map(|option| HeaderName::try_from(option).ok()));
    }

    for name in &named {
        headers.remove(name);
    }
    normalize_framing(headers);

    if let Some(protocol) = protocol {
        headers.insert(header::CONNECTION, HeaderValue::from_static("upgrade"));
        headers.insert(header::UPGRADE, protocol);
    }
}

/// Leaves one header that says where the body ends. A framework and its server sometimes both add
/// theirs.
fn normalize_framing(headers: &mut HeaderMap) {
    let mut name = header::CONTENT_LENGTH;
    if headers.contains_key(header::TRANSFER_ENCODING) {
        // `Transfer-Encoding` overrides `Content-Length` (RFC 9112, section 6.3), and hyper won't
        // send a response with both.
        headers.remove(header::CONTENT_LENGTH);
        name = header::TRANSFER_ENCODING;
    }

    if list_items(headers, &name).nth(1).is_none() {
        return;
    }
    let mut items: Vec<_> = list_items(headers, &name).collect();
    items.dedup_by(|one, other| one.eq_ignore_ascii_case(other));
    if let Ok(value) = HeaderValue::from_bytes(&items.join(&b", "[..])) {
        headers.insert(name, value);
    }
}

/// The comma-separated items in all lines of a header.
fn list_items<'h>(headers: &'h HeaderMap, name: &HeaderName) -> impl Iterator<Item = &'h [u8]> {
    let lines = headers.get_all(name).into_iter();
    lines.flat_map(|line| line.as_bytes().split(|byte| *byte == b',')).map(<[u8]>::trim_ascii)
}

/// The protocols requested in `Upgrade`. A list that includes HTTP/2 is ignored, because requests
/// on the upgraded connection would bypass Warren (h2c smuggling).
fn upgrade_protocols(headers: &HeaderMap) -> Option<HeaderValue> {
    let protocols = headers.get(header::UPGRADE)?;
    let mut names = protocols.to_str().ok()?.split(',').map(str::trim);
    let has_http2 = names.any(|name| name.to_ascii_lowercase().starts_with("h2"));
    let is_requested = options(headers).any(|option| option.eq_ignore_ascii_case("upgrade"));
    (is_requested && !has_http2).then(|| protocols.clone())
}

/// The options in `Connection`.
fn options(headers: &HeaderMap) -> impl Iterator<Item = &str> {
    let values = headers.get_all(header::CONNECTION).iter().filter_map(|value| value.to_str().ok());
    values.flat_map(|value| value.split(',')).map(str::trim)
}

/// Sets the `X-Forwarded-*` headers. Existing values are only kept if they come from a trusted
/// proxy. `client` is the peer address, `scheme` is how the client connected, and `host` is the
/// host it requested.
pub(super) fn forward(
    headers: &mut HeaderMap,
    client: &HeaderValue,
    scheme: &'static str,
    host: Option<HeaderValue>,
    is_trusted: bool,
) {
    // Distrust names with underscores even from a trusted proxy, because no load balancer spells
    // them that way.
    let may_be_spoofed = |name: &HeaderName| !is_trusted || name.as_str().contains('_');
    remove(headers, |name| may_be_spoofed(name) && is_about_client(name));

    let mut hops: Vec<&[u8]> =
        headers.get_all(&FORWARDED_FOR).iter().map(HeaderValue::as_bytes).collect();
    let client = if hops.is_empty() {
        client.clone()
    } else {
        hops.push(client.as_bytes());
        HeaderValue::from_bytes(&hops.join(&b", "[..])).unwrap_or_else(|_| client.clone())
    };
    headers.insert(&FORWARDED_FOR, client);

    headers.entry(&FORWARDED_PROTO).or_insert_with(|| HeaderValue::from_static(scheme));
    if let Some(host) = host {
        headers.entry(&FORWARDED_HOST).or_insert(host);
    }
}

/// Sets `X-Forwarded-Port` after [`forward`], unless a trusted proxy has. It's the port in the
/// client's URL, which behind NAT or a load balancer isn't the one that Warren listens on.
pub(super) fn forward_port(headers: &mut HeaderMap) {
    let host = headers.get(&FORWARDED_HOST).map_or(&[][..], HeaderValue::as_bytes);
    let digits = host.iter().rev().take_while(|byte| byte.is_ascii_digit()).count();
    let (name, port) = host.split_at(host.len() - digits);
    let explicit =
        if digits > 0 && name.ends_with(b":") { HeaderValue::from_bytes(port).ok() } else { None };

    let port = explicit.unwrap_or_else(|| {
        HeaderValue::from_static(if is_forwarded_https(headers) { "443" } else { "80" })
    });
    headers.entry(&FORWARDED_PORT).or_insert(port);
}

/// Strips request trailers that only Warren may set or that must precede the body, because some
/// servers treat trailers like headers. Load balancers don't add trailers, so this applies to
/// trusted proxies too.
pub(super) fn clean_request_trailers(trailers: &mut HeaderMap) {
    clean_response_trailers(trailers);
    remove(trailers, |name| {
        is_about_client(name) || *name == REQUEST_ID || BEFORE_BODY.contains(name)
    });
}

/// Strips hop-by-hop and framing fields from response trailers. Everything else stays: the task
/// could just as well have sent it as a header, and gRPC allows it in trailers.
pub(super) fn clean_response_trailers(trailers: &mut HeaderMap) {
    remove(trailers, |name| HOP_BY_HOP.contains(name) || FRAMING.contains(name));
}

/// Whether this is one of the headers in which Warren describes the client or the request to a
/// task. Many servers treat underscores as hyphens.
fn is_about_client(name: &HeaderName) -> bool {
    let normalized = || name.as_str().bytes().map(|byte| if byte == b'_' { b'-' } else { byte });
    normalized().take(12).eq(*b"x-forwarded-")
        || normalized().eq(*b"forwarded")
        || normalized().eq(*b"x-real-ip")
        || normalized().eq(*b"x-warren-mirror")
}

fn remove(headers: &mut HeaderMap, should_remove: impl Fn(&HeaderName) -> bool) {
    let names: Vec<HeaderName> =
        headers.keys().filter(|name| should_remove(name)).cloned().collect();
    for name in &names {
        headers.remove(name);
    }
}

/// Sets the sticky user cookie, unless the response is publicly cacheable: a cache in front of
/// Warren would hand the same ID to everyone.
pub(super) fn set_user(headers: &mut HeaderMap, id: &str) {
    if is_publicly_cacheable(headers) {
        return;
    }
    let settings = format!("Path=/; Max-Age={USER_SECONDS}; HttpOnly; SameSite=Lax");
    if let Ok(cookie) = HeaderValue::try_from(format!("{STICKY_COOKIE}={id}; {settings}")) {
        headers.append(header::SET_COOKIE, cookie);
    }
}

/// Whether shared caches may store the response.
pub(super) fn is_publicly_cacheable(headers: &HeaderMap) -> bool {
    let directives = list(headers, &header::CACHE_CONTROL).map(str::to_ascii_lowercase);
    let directives: Vec<String> = directives.collect();
    let has_lifetime = |directive: &String| {
        let seconds =
            directive.strip_prefix("max-age=").or_else(|| directive.strip_prefix("s-maxage="));
        seconds.is_some_and(|seconds| seconds != "0")
    };
    let is_private = |directive: &String| directive == "private" || directive == "no-store";
    directives.iter().any(has_lifetime) && !directives.iter().any(is_private)
}

/// Sets the session cookie that keeps a browser on one version. On a cacheable response, it would
/// either be handed to everyone or prevent caching.
pub(super) fn set_version(headers: &mut HeaderMap, cookie: &str) {
    if !is_publicly_cacheable(headers)
        && let Ok(cookie) =
            HeaderValue::try_from(format!("{cookie}; Path=/; HttpOnly; SameSite=Lax"))
    {
        headers.append(header::SET_COOKIE, cookie);
    }
}

/// Keeps a response out of shared caches, because other users mustn't see this version yet.
pub(super) fn make_private(headers: &mut HeaderMap) {
    headers.append(header::CACHE_CONTROL, HeaderValue::from_static("private"));
}

/// Whether a request logs in with NTLM or Negotiate (Kerberos), which authenticate the whole
/// connection.
pub(super) fn has_connection_login(headers: &HeaderMap) -> bool {
    let is_login = |value: &HeaderValue| {
        let scheme = value.as_bytes().split(u8::is_ascii_whitespace).next().unwrap_or_default();
        [&b"ntlm"[..], b"negotiate", b"kerberos"]
            .iter()
            .any(|name| scheme.eq_ignore_ascii_case(name))
    };
    let names = [header::AUTHORIZATION, header::PROXY_AUTHORIZATION];
    names.iter().any(|name| headers.get_all(name).iter().any(is_login))
}

/// Whether `X-Forwarded-Proto` says that the client used HTTPS.
pub(super) fn is_forwarded_https(headers: &HeaderMap) -> bool {
    headers.get(&FORWARDED_PROTO).is_some_and(|scheme| scheme == "https")
}

/// The real client address: the rightmost forwarded address that isn't a trusted proxy. Anything
/// further left can be spoofed.
pub(super) fn client_behind(
    is_trusted: impl Fn(IpAddr) -> bool,
    peer: IpAddr,
    headers: &HeaderMap,
) -> IpAddr {
    let mut hops: Vec<&str> = list(headers, &FORWARDED_FOR).collect();
    if hops.is_empty() {
        hops = list(headers, &header::FORWARDED).filter_map(forwarded_for).collect();
    }

    let mut client = peer;
    while is_trusted(client)
        && let Some(next) = hops.pop().and_then(address)
    {
        client = next;
    }
    client
}

/// The elements of a comma-separated list, which may span several header lines.
pub(super) fn list<'h>(
    headers: &'h HeaderMap,
    name: &HeaderName,
) -> impl Iterator<Item = &'h str> + use<'h> {
    // Each element is decoded on its own. Otherwise one stray byte from a client would hide what a
    // proxy has appended.
    let elements =
        headers.get_all(name).iter().flat_map(|value| value.as_bytes().split(|byte| *byte == b','));
    elements.map(|element| str::from_utf8(element).unwrap_or_default().trim())
}

/// The client in one element of a `Forwarded` header, such as
/// `for="[2001:db8::1]:4711";proto=https`.
fn forwarded_for(part: &str) -> Option<&str> {
    let mut pairs = part.split(';').filter_map(|pair| pair.trim().split_once('='));
    let (_, client) = pairs.find(|(key, _)| key.eq_ignore_ascii_case("for"))?;
    Some(client.trim_matches('"'))
}

/// Parses an IP address with an optional port.
fn address(text: &str) -> Option<IpAddr> {
    let bare = text.trim_start_matches('[').trim_end_matches(']');
    let with_port = || text.parse().map(|address: SocketAddr| address.ip());
    bare.parse().or_else(|_| with_port()).ok()
}

/// The request ID assigned by a trusted proxy, if it's well-formed.
pub(super) fn known_id(headers: &HeaderMap) -> Option<HeaderValue> {
    let id = headers.get(&REQUEST_ID)?;
    let is_clean = !id.is_empty() && id.as_bytes().iter().all(u8::is_ascii_graphic);
    (is_clean && id.len() <= ID_MAX).then(|| id.clone())
}

#[cfg(test)]
mod tests;
