//! The options of routes and published ports.

use super::https::{certificate, trusting};
use super::routes::get;
use super::*;
use base64::prelude::{BASE64_STANDARD, Engine as _};
use std::io::Write as _;
use warren_core::spec::ClusterProxies;
use warren_wire::internal;

/// Responds with the head of the request.
async fn echo_head(mut stream: impl AsyncRead + AsyncWriteExt + Unpin) {
    let head = read_until(&mut stream, "\r\n\r\n").await;
    let response = format!("HTTP/1.1 200 OK\r\nserver: app\r\nconnection: close\r\n\r\n{head}");
    let _ = stream.write_all(response.as_bytes()).await;
}

async fn echoing(routes: &[&str], proxies: ClusterProxies) -> Engine {
    let mut engine = Engine::serve_routes(SocketUse::IngressHttp, routes);
    engine.proxies = Arc::new(proxies);
    engine.route_to(&[(1, task(echo_head).await)], &[]);
    engine
}

fn behind_localhost(proxy_protocol: bool) -> ClusterProxies {
    ClusterProxies { trusted: vec!["127.0.0.0/8".parse().unwrap()], proxy_protocol }
}

/// Checks that the response to each request, given as host, path and header, contains a text.
async fn expect(engine: &Engine, cases: &[(&str, &str, &str, &str)]) {
    for (host, path, header, text) in cases {
        let response = engine.ask(get(host, path, header)).await;
        assert!(response.contains(text), "{host}{path} {header}lacks {text:?}: {response}");
    }
}

#[tokio::test]
async fn redirects_strip_and_the_catch_all() {
    let routes =
        ["www.a.test,redirect=a.test", "a.test/api/v1,strip", "*.b.test,redirect=www.b.test", "*"];
    let cases = [
        ("www.a.test", "/x?y=%20", "", "location: http://a.test/x?y=%20\r\n"),
        ("www.a.test", "/café", "", "location: http://a.test/café\r\n"),
        ("a.test", "/api/v1/x/?y", "", "GET /x/?y HTTP"),
        ("a.test", "/%61pi/v1", "", "GET / HTTP"),
        ("a.test", "/api/v1//evil.test", "", "GET /evil.test HTTP"),
        (
            "a.test",
            "/api/v1/a%2Fb",
            "x-forwarded-prefix: /evil\r\n",
            "x-forwarded-prefix: /api/v1\r\n",
        ),
        ("a.test", "/api/v1/%2e./v1/x", "", "400 Bad Request"),
        ("a.test", "/other", "", "no-route"),
        ("www.b.test", "/", "", "508 Loop Detected"),
        ("unknown.test", "/x", "", "GET /x HTTP"),
        ("[::1]:8080", "/", "", "x-forwarded-port: 8080\r\n"),
        ("10.0.0.1", "/", "x-forwarded-port: 1\r\n", "x-forwarded-port: 80\r\n"),
    ];
    expect(&echoing(&routes, ClusterProxies::default()).await, &cases).await;
}

#[tokio::test]
async fn allow_and_real_ip_use_the_address_behind_trusted_proxies() {
    let routes = ["a.test,allow=192.0.2.0/24", "b.test"];
    let (inside, spoofed) =
        ("x-forwarded-for: 192.0.2.7\r\n", "x-forwarded-for: 192.0.2.7, 198.51.100.1\r\n");
    let direct = [
        ("a.test", "/", inside, "403 Forbidden"),
        ("b.test", "/", "x-real-ip: 1.1.1.1\r\n", "x-real-ip: 127.0.0.1"),
    ];
    expect(&echoing(&routes, ClusterProxies::default()).await, &direct).await;
    let cases = [
        ("a.test", "/", inside, "x-real-ip: 192.0.2.7\r\n"),
        ("a.test", "/", spoofed, "403 Forbidden"),
        ("b.test", "/", "x-real-ip: 1.1.1.1\r\n", "x-real-ip: 127.0.0.1"),
        ("b.test", "/", "x-forwarded-proto: https\r\n", "x-forwarded-port: 443\r\n"),
    ];
    let engine = echoing(&routes, behind_localhost(false)).await;
    expect(&engine, &cases).await;
    let hidden = "forwarded: for=192.0.2.7\r\nx-forwarded-for: é, 198.51.100.1\r\n";
    expect(&engine, &[("a.test", "/", hidden, "403 Forbidden")]).await;

    let engine = echoing(&routes, behind_localhost(true)).await;
    let from = async |client| {
        engine
            .ask(format!("PROXY TCP4 {client} 10.0.0.1 1 80\r\n{}", get("a.test", "/", inside)))
            .await
    };
    assert!(from("192.0.2.9").await.contains("x-real-ip: 192.0.2.9\r\n"));
    assert!(from("198.51.100.1").await.contains("403 Forbidden"));
    assert_eq!(engine.ask(get("b.test", "/", "")).await, "", "the header is required");
}

#[tokio::test]
async fn allow_also_guards_plain_tcp() {
    for (network, passes) in [("127.0.0.1", true), ("192.0.2.0/24", false)] {
        let engine = Engine::start(&format!("tcp,allow={network}"), &patient_limits());
        engine.route_to(&[(1, task(echo_head).await)], &[]);
        assert_eq!(engine.ask(GET).await.contains("200 OK"), passes);
    }
}

#[tokio::test]
async fn fixed_headers_replace_the_tasks_and_hsts_needs_https() {
    let engine = echoing(
        &["a.test,hsts,header=Server:,header=X-Frame-Options:DENY"],
        behind_localhost(false),
    )
    .await;
    let plain = engine.ask(get("a.test", "/", "")).await;
    assert!(
        plain.contains("x-frame-options: DENY")
            && !plain.contains("server:")
            && !plain.contains("strict-"),
        "{plain}"
    );
    let hsts = "strict-transport-security: max-age=31536000\r\n";
    expect(&engine, &[("a.test", "/", "x-forwarded-proto: https\r\n", hsts)]).await;
    engine.route_to(&[(1, refusing())], &[]);
    expect(&engine, &[("a.test", "/", "x-forwarded-proto: https\r\n", hsts)]).await;
}

#[tokio::test]
async fn timeout_replaces_the_default() {
    let slow = task(|stream| async move {
        tokio::time::sleep(SHORT * 3).await;
        echo_head(stream).await;
    });
    // A task that's merely slow could respond before a stalled proxy notices the timeout.
    let silent = task(|mut stream| async move {
        rest(&mut stream).await;
    });

    let limits = Limits { response: SHORT, ..patient_limits() };
    let cases = [("http", silent.await, "504"), ("http,timeout=10m", slow.await, "200")];
    for (settings, at, status) in cases {
        let engine = Engine::start(settings, &limits);
        engine.route_to(&[(1, at)], &[]);
        assert!(engine.ask(GET).await.starts_with(&format!("HTTP/1.1 {status}")), "{settings}");
    }
}

#[tokio::test]
async fn affinity_follows_the_cookie_only_to_tasks_with_traffic() {
    let engine = Engine::start("http,affinity", &patient_limits());
    let tasks = [
        (1, task(|stream| reply(stream, "old")).await),
        (2, task(|stream| reply(stream, "new")).await),
    ];
    let ask = async |task: &str| {
        engine.ask(get("shop", "/", &format!("cookie: a=b; warren_task_shop={task}\r\n"))).await
    };
    engine.route_to(&tasks, &[(1, 900), (2, 100)]);
    let mut new = 0;
    for _ in 0..100 {
        let pinned = ask("t2").await;
        assert!(pinned.ends_with("new") && !pinned.contains("set-cookie"), "{pinned}");
        let fresh = ask("forged").await;
        assert_eq!(
            fresh.ends_with("new"),
            fresh.contains("set-cookie: warren_task_shop=t2;"),
            "{fresh}"
        );
        new += u32::from(fresh.ends_with("new"));
    }
    assert_eq!(new, 10, "pinned clients don't skew the split of new ones");
    // After a rollback, when the task drains, and when it's dead.
    for (tasks, weights) in [
        (&tasks[..], &[(1, 1000), (2, 0)][..]),
        (&tasks[..1], &[]),
        (&[tasks[0], (2, refusing())], &[]),
    ] {
        engine.route_to(tasks, weights);
        let moved = ask("t2").await;
        assert!(moved.ends_with("old") && moved.contains("warren_task_shop=t1;"), "{moved}");
    }
}

#[tokio::test]
async fn compression_never_holds_back_a_chunk() {
    let engine = Engine::start("http,compress", &patient_limits());
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    engine.route_to(&[(1, listener.local_addr().unwrap())], &[]);
    let mut client = engine.connect().await;
    // Over HTTP/1.0, the body arrives without chunk framing.
    client.write_all(b"GET / HTTP/1.0\r\naccept-encoding: br, gzip;q=0.5\r\n\r\n").await.unwrap();
    let mut task = soon(listener.accept()).await.unwrap().0;
    read_until(&mut task, "\r\n\r\n").await;
    task.write_all(
        b"HTTP/1.1 200 OK\r\ncontent-type: text/html\r\netag: \"1\"\r\nconnection: close\r\n\r\n",
    )
    .await
    .unwrap();
    let head = read_until(&mut client, "\r\n\r\n").await;
    for line in ["content-encoding: gzip", "vary: Accept-Encoding", "etag: W/\"1\""] {
        assert!(head.contains(line), "{head}");
    }
    let (mut decoder, mut buffer) = (flate2::write::GzDecoder::new(Vec::new()), [0; 256]);
    for word in ["one", "two"] {
        task.write_all(word.as_bytes()).await.unwrap();
        while !decoder.get_ref().ends_with(word.as_bytes()) {
            let count = soon(client.read(&mut buffer)).await.unwrap();
            decoder.write_all(&buffer[..count]).and_then(|()| decoder.flush()).unwrap();
        }
    }
    drop(task);
    let mut end = Vec::new();
    soon(client.read_to_end(&mut end)).await.unwrap();
    decoder.write_all(&end).unwrap();
    assert_eq!(decoder.finish().unwrap(), b"onetwo");
}

#[tokio::test]
async fn compression_leaves_unsuitable_responses_alone() {
    let engine = Engine::start("http,compress", &patient_limits());
    for (accepted, header) in [
        ("gzip;q=0", "content-type: text/html"),
        ("gzip", "content-type: image/png"),
        ("gzip", "content-type: text/event-stream"),
        ("gzip", "content-type: text/html\r\ncontent-length: 5"),
        ("gzip", "content-type: text/html\r\ncontent-encoding: br"),
        ("gzip", "content-type: text/html\r\ncontent-range: bytes 0-4/9"),
        ("gzip", "content-type: text/html\r\ncache-control: public, no-transform"),
    ] {
        let task = task(move |mut stream| async move {
            read_until(&mut stream, "\r\n\r\n").await;
            stream
                .write_all(format!("HTTP/1.1 200 OK\r\n{header}\r\n\r\nplain").as_bytes())
                .await
                .unwrap();
        });
        engine.route_to(&[(1, task.await)], &[]);
        let response =
            engine.ask(get("shop", "/", &format!("accept-encoding: {accepted}\r\n"))).await;
        assert!(response.contains("plain") && !response.contains("gzip"), "{response}");
    }
}

#[tokio::test]
async fn default_certificate_and_a_task_that_speaks_https() {
    let default = internal::Certificate { hosts: vec!["*".into()], ..certificate("origin.test") };
    let engine = Engine::serve_routes(SocketUse::IngressHttps, &["*,tls=origin,upstream-tls"]);
    engine.certificates.replace(internal::Certificates {
        certificates: vec![default.clone()],
        ..Default::default()
    });
    let acceptor = certificates::acceptor(&engine.certificates).unwrap();
    let task = task(move |stream| {
        let accepted = acceptor.accept(stream);
        async move { echo_head(accepted.await.unwrap()).await }
    });
    engine.route_to(&[(1, task.await)], &[]);
    let mut client =
        engine.connect_to("origin.test", &trusting(&default, b"http/1.1")).await.unwrap();
    client.write_all(get("any.test", "/", "").as_bytes()).await.unwrap();
    let response = rest(&mut client).await;
    assert!(
        response.contains("x-forwarded-port: 443") && response.ends_with("\r\n0\r\n\r\n"),
        "{response}"
    );
}

/// Tests that need a machine that keeps up with the real clock.
mod real_time {
    use super::*;

    /// The login races with the queue of guesses, which keeps moving if the client stalls.
    #[tokio::test]
    async fn basic_auth_fails_closed_and_survives_a_flood() {
        let engine = Arc::new(echoing(&["a.test,basic-auth=staff"], behind_localhost(false)).await);
        let login =
            |text: &str| format!("authorization: Basic {}\r\n", BASE64_STANDARD.encode(text));
        let (right, wrong) = (login("ann:a:b"), login("ann:guess"));
        expect(&engine, &[("a.test", "/", &right, "no-users")]).await;
        let set = |password: &str| {
            let hash = bcrypt::hash_with_salt(password, 8, [7; 16])
                .unwrap()
                .format_for_version(bcrypt::Version::TwoY);
            let passwords = vec![internal::Passwords {
                secret: "staff".into(),
                hashes: [("ann".into(), hash)].into(),
            }];
            engine.certificates.replace(internal::Certificates { passwords, ..Default::default() });
        };
        set("a:b");
        let mut flood = tokio::task::JoinSet::new();
        for _ in 0..200 {
            let (engine, request) = (
                Arc::clone(&engine),
                get("a.test", "/", &format!("{wrong}x-forwarded-for: 192.0.2.1\r\n")),
            );
            flood.spawn(async move { engine.ask(request).await });
        }
        assert!(flood.join_next().await.unwrap().unwrap().contains("401"));
        expect(&engine, &[("a.test", "/", &right, "200 OK")]).await;
        let answered = std::iter::from_fn(|| flood.try_join_next()).count();
        assert!(answered < 150, "the login waited for {answered} guesses");
        flood.shutdown().await;
        let cases = [
            ("a.test", "/", "", "www-authenticate: Basic realm"),
            ("a.test", "/", &wrong, "401"),
            ("a.test", "/", &login("bob:a:b"), "401"),
            ("a.test", "/", &format!("{right}{}", login("admin:")), "401"),
            ("a.test", "/", &right, "200 OK"),
        ];
        expect(&engine, &cases).await;
        set("new");
        expect(
            &engine,
            &[("a.test", "/", &right, "401"), ("a.test", "/", &login("ann:new"), "200 OK")],
        )
        .await;
    }
}
