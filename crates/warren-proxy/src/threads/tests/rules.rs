//! Rollout rules beyond the traffic weight: header matches, sticky users and mirroring.

use super::*;
use std::sync::Mutex;
use warren_core::spec::{RuleSource, STICKY_COOKIE, Sticky, TrafficRule};

/// Serves a rollout with these rules, in which the new version's weight is `share` thousandths.
async fn engine(rules: SplitRules, share: u16) -> Engine {
    let mut engine = Engine::start("http", &patient_limits());
    engine.rules = Some(Arc::new(rules));
    let old = task(|stream| reply(stream, "old")).await;
    let new = task(|stream| reply(stream, "new")).await;
    engine.route_to(&[(1, old), (2, new)], &[(1, 1000 - share), (2, share)]);
    engine
}

fn get(header: &str) -> String {
    GET.replace("\r\n\r\n", &format!("\r\n{header}\r\n\r\n"))
}

#[tokio::test]
async fn header_rule_routes_to_the_new_version_at_zero_weight() {
    let rule = TrafficRule {
        source: RuleSource::header("X-Canary").unwrap(),
        value: "yes".parse().unwrap(),
    };
    let engine = engine(SplitRules { match_rules: vec![rule], ..SplitRules::default() }, 0).await;
    for (header, version) in [("x-canary: yes", "new"), ("x-canary: no", "old"), ("x: 1", "old")] {
        for _ in 0..3 {
            let response = engine.ask(get(header)).await;
            assert!(response.ends_with(version), "{header}: {response}");
            let is_private = response.contains("\r\ncache-control: private\r\n");
            assert_eq!(is_private, version == "new", "others must not see it: {response}");
        }
    }
}

#[tokio::test]
async fn a_new_user_gets_a_cookie_and_then_always_the_same_version() {
    let rules = SplitRules { sticky: Sticky::Cookie, ..SplitRules::default() };
    let engine = engine(rules, 500).await;
    for _ in 0..10 {
        let first = engine.ask(GET).await;
        let start = format!("set-cookie: {STICKY_COOKIE}=");
        let line = first.lines().find_map(|line| line.strip_prefix(&start));
        let (id, _) = line.expect("a cookie").split_once(';').unwrap();
        let version = first.rsplit("\r\n").next().unwrap();
        for other in [&b"a=1"[..], "city=Köln".as_bytes(), b"city=K\xf6ln"] {
            let request = get(&format!("cookie: OTHER; {STICKY_COOKIE}={id}"));
            let (before, after) = request.split_once("OTHER").unwrap();
            let again = engine.ask([before.as_bytes(), other, after.as_bytes()].concat()).await;
            assert!(again.ends_with(version) && !again.contains("set-cookie"), "{again}");
        }
    }
    // An invalid byte doesn't start a new cookie.
    let request = get(&format!("cookie: a=OTHER{STICKY_COOKIE}=1"));
    let (before, after) = request.split_once("OTHER").unwrap();
    let response = engine.ask([before.as_bytes(), b"\xe6", after.as_bytes()].concat()).await;
    assert!(response.contains("set-cookie"), "{response}");
}

#[tokio::test]
async fn mirrored_requests_are_counted_separately() {
    let engine = engine(SplitRules { mirror: 100, ..SplitRules::default() }, 0).await;
    let old = task(|stream| reply(stream, "old")).await;
    let copies = Arc::<Mutex<Vec<String>>>::default();
    let seen = Arc::clone(&copies);
    let new = task(move |mut stream| {
        let seen = Arc::clone(&seen);
        async move {
            let head = read_until(&mut stream, "\r\n\r\n").await;
            seen.lock().unwrap().push(head);
            stream.write_all(b"HTTP/1.1 200 OK\r\ncontent-length: 3\r\n\r\nnew").await.unwrap();
        }
    });
    engine.route_to(&[(1, old), (2, new.await)], &[(1, 1000), (2, 0)]);
    let post = GET.replace("GET", "POST");
    for request in [post.as_str(), GET] {
        assert!(engine.ask(request).await.ends_with("old"));
    }
    let answered = async {
        while engine.threads.report().await.mirrored.values().all(|copies| copies.completed == 0) {
            tokio::task::yield_now().await;
        }
    };
    soon(answered).await;
    assert_eq!(engine.counts(2).await, Counts::default());
    let copies = copies.lock().unwrap();
    let [copy] = &copies[..] else { panic!("only the GET request is mirrored: {copies:?}") };
    assert!(copy.starts_with("GET /") && copy.contains("x-warren-mirror: 1\r\n"), "{copy}");
}
