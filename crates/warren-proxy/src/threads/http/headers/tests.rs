//! Tests for header validation and rewriting.

use super::*;
use hyper::http::request::Builder;

fn headers(pairs: &[(&'static str, &'static str)]) -> HeaderMap {
    let header = |&(name, value)| (HeaderName::from_static(name), HeaderValue::from_static(value));
    pairs.iter().map(header).collect()
}

/// The headers as text, in alphabetical order.
fn text(headers: &HeaderMap) -> Vec<String> {
    let lines = headers.iter().map(|(name, value)| format!("{name}: {}", value.to_str().unwrap()));
    let mut lines: Vec<String> = lines.collect();
    lines.sort();
    lines
}

fn trusting(proxies: &[&str]) -> impl Fn(IpAddr) -> bool + Copy {
    move |address| proxies.contains(&&*address.to_canonical().to_string())
}

#[test]
fn ambiguous_requests_are_refused() {
    let get = || Request::builder().uri("/").header("host", "a");
    let chunked = || get().header("transfer-encoding", "Chunked");
    let cases: [(Builder, bool); 9] = [
        (get(), true),
        (chunked(), true),
        (get().header("transfer-encoding", "gzip, chunked"), false),
        (chunked().header("transfer-encoding", "chunked"), false),
        (get().header("host", "b"), false),
        (Request::builder().uri("/"), false),
        (Request::builder().uri("/").version(Version::HTTP_10), true),
        (Request::builder().uri("http://a/"), true),
        (get().method(Method::CONNECT), false),
    ];
    for (request, expected) in cases {
        let request = request.body(()).unwrap();
        assert_eq!(is_unambiguous(&request), expected, "{request:?}");
    }
}

#[test]
fn host_must_be_a_name_and_a_port() {
    let accepts = |target: &str, host| {
        is_unambiguous(&Request::builder().uri(target).header("host", host).body(()).unwrap())
    };
    for host in ["", "shop.example.", "my_app:8080", "shop:", "192.0.2.1:80", "[2001:db8::1]:443"] {
        assert!(accepts("/", host), "{host}");
    }
    for host in ["shop:80@evil", "shop:x/evil", "shop:80, evil", "evil/.shop", "[::1]evil", "[::1"]
    {
        assert!(!accepts("/", host), "{host}");
    }
    assert!(!accepts("http://shop:80,evil/", "shop"));
}

#[test]
fn upstream_gets_origin_form_and_one_host() {
    let arrived = "192.0.2.1:80".parse().unwrap();
    for (address, host, path, told) in [
        ("/a?b", Some("x"), "/a?b", "x"),
        ("http://y:81/a?b", Some("x"), "/a?b", "y:81"),
        ("http://me@y", None, "/", "y"),
        ("/", None, "/", "192.0.2.1:80"),
    ] {
        let mut request = Request::builder().uri(address).body(()).unwrap();
        if let Some(host) = host {
            request.headers_mut().insert(header::HOST, HeaderValue::from_static(host));
        }
        to_origin_form(&mut request, arrived);
        assert_eq!(request.uri().to_string(), path);
        assert_eq!(request.headers()[header::HOST], told);
    }
}

#[test]
fn http2_upstream_gets_the_host_as_authority() {
    let arrived = "192.0.2.1:80".parse().unwrap();
    for (address, host, told) in [
        ("/a?b", Some("x:81"), "http://x:81/a?b"),
        ("https://y/a", None, "http://y/a"),
        ("https://y/", Some("x"), "http://y/"),
    ] {
        let mut request = Request::builder().uri(address).body(()).unwrap();
        let host = host.map(HeaderValue::from_static);
        request.headers_mut().extend(host.map(|host| (header::HOST, host)));
        to_origin_form(&mut request, arrived);
        to_http2_form(&mut request, false).unwrap();
        assert_eq!(request.uri().to_string(), told);
        assert!(request.headers().is_empty());
    }
}

#[test]
fn host_is_normalized() {
    for (address, header, expected) in [
        ("https://Shop.example:1/", "x", "shop.example"),
        ("/", "Shop.Example.:80", "shop.example"),
        ("/", "shop.example", "shop.example"),
        ("/", "evil/.shop.example", ""),
        ("/", "[::1]:80", ""),
    ] {
        let request = Request::builder().uri(address).header("host", header).body(()).unwrap();
        assert_eq!(host(&request), expected);
    }
}

#[test]
fn cookies_of_http_2_clients_become_one_header() {
    let mut split = headers(&[]);
    for cookie in ["a=1", "b=2; c=3"] {
        split.append(header::COOKIE, HeaderValue::from_static(cookie));
    }
    join_cookies(&mut split);
    assert_eq!(text(&split), ["cookie: a=1; b=2; c=3"]);
}

#[test]
fn publicly_cacheable_responses_get_no_sticky_cookie() {
    for (policy, is_set) in [
        ("public, max-age=0", true),
        ("private, Max-Age=60", true),
        ("Max-Age=60", false),
        ("max-age=0, s-maxage=60", false),
    ] {
        let mut response = headers(&[("cache-control", policy)]);
        set_user(&mut response, "7");
        assert_eq!(response.contains_key(header::SET_COOKIE), is_set, "{policy}");
    }
}

#[test]
fn hop_by_hop_headers_are_removed() {
    let mut request = headers(&[
        ("accept", "*/*"),
        ("connection", "close, X-Secret"),
        ("keep-alive", "timeout=5"),
        ("te", "trailers"),
        ("x-secret", "1"),
    ]);
    remove_hop_by_hop(&mut request, true);
    assert_eq!(text(&request), ["accept: */*"]);
}

#[test]
fn upgrades_are_forwarded_except_to_h2c() {
    let options = ("connection", "Keep-Alive, Upgrade");
    let switch = |protocol| headers(&[options, ("upgrade", protocol)]);
    let mut request = switch("websocket");
    remove_hop_by_hop(&mut request, true);
    assert_eq!(text(&request), ["connection: upgrade", "upgrade: websocket"]);
    remove_hop_by_hop(&mut request, false);
    assert!(request.is_empty());
    for protocols in ["h2c", "websocket, H2C"] {
        let mut request = switch(protocols);
        remove_hop_by_hop(&mut request, true);
        assert!(request.is_empty(), "{protocols}");
    }
}

#[test]
fn only_trusted_proxies_can_set_forwarding_headers() {
    let sent = [
        ("x-forwarded-for", "203.0.113.9, 198.51.100.1"),
        ("x-forwarded-proto", "https"),
        ("x-forwarded-port", "443"),
        ("forwarded", "for=203.0.113.9"),
        ("x-real-ip", "203.0.113.9"),
        ("x_forwarded_for", "203.0.113.9"),
        ("x-warren-mirror", "1"),
    ];
    let client = HeaderValue::from_static("192.0.2.1");
    let host = || Some(HeaderValue::from_static("shop"));
    let mut untrusted = headers(&sent);
    forward(&mut untrusted, &client, "http", host(), false);
    assert_eq!(
        text(&untrusted),
        ["x-forwarded-for: 192.0.2.1", "x-forwarded-host: shop", "x-forwarded-proto: http"]
    );
    let mut trusted = headers(&sent);
    forward(&mut trusted, &client, "http", host(), true);
    let told = &trusted["x-forwarded-for"];
    assert_eq!(told, "203.0.113.9, 198.51.100.1, 192.0.2.1");
    assert_eq!(trusted["x-forwarded-proto"], "https");
    assert!(!trusted.contains_key("x_forwarded_for"));
}

#[test]
fn trailers_cannot_override_headers() {
    let sent = [
        ("connection", "close"),
        ("content-length", "7"),
        ("cookie", "a=1"),
        ("forwarded", "for=6.6.6.6"),
        ("grpc-status", "0"),
        ("host", "other"),
        ("x-forwarded-for", "6.6.6.6"),
        ("x-request-id", "7"),
        ("x_real_ip", "6.6.6.6"),
    ];
    let mut request = headers(&sent);
    clean_request_trailers(&mut request);
    assert_eq!(text(&request), ["grpc-status: 0"]);
    let mut response = headers(&sent);
    clean_response_trailers(&mut response);
    assert_eq!(response.len(), sent.len() - 2);
    assert!(!response.contains_key("connection") && !response.contains_key("content-length"));
}

#[test]
fn client_is_the_rightmost_untrusted_address() {
    let trusted = trusting(&["10.0.0.7", "10.0.0.8", "2001:db8::7"]);
    let lists = [
        ("x-forwarded-for", "1.1.1.1, 203.0.113.9, 10.0.0.7"),
        ("forwarded", "for=1.1.1.1, for=203.0.113.9;proto=https, For=\"[2001:db8::7]:4711\""),
    ];
    for list in lists {
        let behind = |peer: &str| client_behind(trusted, peer.parse().unwrap(), &headers(&[list]));
        assert_eq!(behind("10.0.0.8").to_string(), "203.0.113.9", "{list:?}");
        assert_eq!(behind("::ffff:10.0.0.8").to_string(), "203.0.113.9");
        assert_eq!(behind("192.0.2.1").to_string(), "192.0.2.1", "an untrusted peer");
    }
    let nobody = client_behind(trusted, [10, 0, 0, 8].into(), &HeaderMap::new());
    assert_eq!(nobody.to_string(), "10.0.0.8");
}

#[test]
fn malformed_request_ids_are_ignored() {
    let known = |id| known_id(&headers(&[("x-request-id", id)])).is_some();
    assert!(known("7b1c-42"));
    assert!(!known("") && !known("a b") && !known("a\tb"));
    assert!(known_id(&HeaderMap::new()).is_none());
}

/// A request from a target on the first line and `name:value` on the others, unless `http` rejects
/// one of them.
fn fuzzed_request(input: &[u8]) -> Option<Request<()>> {
    let mut lines = input.split(|byte| *byte == b'\n');
    let mut request = Request::builder().uri(lines.next()?);
    for line in lines {
        let (name, value) = line.split_at(line.iter().position(|byte| *byte == b':')?);
        request = request.header(name, &value[1..]);
    }
    request.body(()).ok().filter(is_unambiguous)
}

#[test]
fn fuzz_request_head() {
    let trusted = trusting(&["10.0.0.1", "10.0.0.7"]);
    let peer = HeaderValue::from_static("192.0.2.1");
    warren_fuzz::check("request_head", |input| {
        let Some(mut request) = fuzzed_request(input) else { return false };
        // The hostname ends up in redirects, so it must not be able to carry a path or credentials.
        let routed = host(&request);
        assert!(!routed.contains(['/', '\\', '@', ':', '?', '#']), "{routed}");
        let untrusted = "192.0.2.1".parse().unwrap();
        assert_eq!(client_behind(trusted, untrusted, request.headers()), untrusted);
        client_behind(trusted, "10.0.0.1".parse().unwrap(), request.headers());
        known_id(request.headers());
        is_publicly_cacheable(request.headers());

        to_origin_form(&mut request, "192.0.2.2:80".parse().unwrap());
        assert_eq!(host(&request), routed, "the upstream sees another host than the router");
        let headers = request.headers_mut();
        let forwarded = headers[header::HOST].to_str().unwrap();
        assert!(!forwarded.contains(['/', '\\', '@', '?', '#', ',', ' ']), "{forwarded}");
        join_cookies(headers);
        assert!(headers.get_all(header::COOKIE).iter().count() <= 1);
        remove_hop_by_hop(headers, false);
        assert!(!HOP_BY_HOP.iter().any(|name| headers.contains_key(name)));
        forward(headers, &peer, "http", None, false);
        assert!(headers.get_all(&FORWARDED_FOR).iter().eq([&peer]), "a spoofed client address");
        assert!(!is_forwarded_https(headers));
        let _ = to_http2_form(&mut request, false);
        true
    });
}
