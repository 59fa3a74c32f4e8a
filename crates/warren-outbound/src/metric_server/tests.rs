//! Contract tests for the real and fake metric servers, plus tests that only apply to the real
//! ones.

use super::fake::{FakeMetricServers, vector};
use super::*;
use crate::hook::Targets;
use crate::hook::fake::{Receiver, Script, ScriptedResponse};
use warren_core::analysis::checks::Track;
use warren_core::id::{RevisionNumber, RolloutId};
use warren_core::spec::ServiceName;
use warren_core::units::Weight;

fn question(source: &str, query: &str) -> MetricQuery {
    MetricQuery {
        rollout: RolloutId(7),
        service: ServiceName::parse("web").unwrap(),
        revision: RevisionNumber(2),
        track: Track::Canary,
        weight: Weight::from_per_mille(125).unwrap(),
        source: source.parse().unwrap(),
        query: query.to_owned(),
        secret: None,
        window: Duration::from_secs(60),
    }
}

fn page(status: u16, body: &str) -> ScriptedResponse {
    ScriptedResponse::Status(status, body.to_owned())
}

/// Allows everything, because the test servers run on this machine.
fn anywhere() -> Targets {
    "0.0.0.0/0,::/0".parse().unwrap()
}

/// An implementation, and the base URL of its script.
struct Stage<'a> {
    servers: &'a dyn MetricServers,
    /// The same, with a short timeout.
    hasty: &'a dyn MetricServers,
    script: &'a Script,
    base: String,
}

impl Stage<'_> {
    /// Queries a Prometheus server that gives this response.
    async fn prometheus(&self, response: ScriptedResponse) -> Sample {
        self.script.respond("/p/api/v1/query", [response]);
        self.ask(&format!("prometheus={}/p/", self.base), "up").await
    }

    /// Queries a webhook that gives this response.
    async fn webhook(&self, response: ScriptedResponse) -> Sample {
        self.script.respond("/score", [response]);
        let source = format!("webhook={}/score", self.base);
        self.ask(&source, "/{{track}}/score").await
    }

    async fn ask(&self, source: &str, query: &str) -> Sample {
        self.servers.query(&question(source, query), None).await.sample
    }

    /// The contract that every implementation must satisfy.
    async fn keeps_the_contract(&self) {
        self.reads_numbers().await;
        self.refuses_everything_else().await;
        self.sends_the_question().await;
        self.hides_server_messages_from_viewers().await;
    }

    async fn reads_numbers(&self) {
        assert_eq!(self.prometheus(vector(&["0.25"])).await, Sample::Value(0.25));
        let scalar = r#"{"data":{"resultType":"scalar","result":[1.5,"3"]}}"#;
        assert_eq!(self.prometheus(page(200, scalar)).await, Sample::Value(3.0));
        let score = |score: &str| page(200, &format!(r#"{{"canary":{{"score":{score}}}}}"#));
        assert_eq!(self.webhook(score("0.97")).await, Sample::Value(0.97));
        for nothing in [
            self.prometheus(vector(&[])).await,
            self.prometheus(vector(&["NaN"])).await,
            self.prometheus(vector(&["+Inf"])).await,
            self.webhook(score("null")).await,
        ] {
            assert!(matches!(nothing, Sample::NoData(_)), "{nothing:?}");
        }
    }

    async fn refuses_everything_else(&self) {
        let refused = r#"{"status":"error","errorType":"bad_data","error":"1:3: parse\n error"}"#;
        for (response, says) in [
            (vector(&["1", "2", "3"]), "3 series instead of one"),
            (vector(&["much"]), "no number"),
            (page(400, refused), "returned 400 Bad Request"),
            (page(200, r#"{"data":{"resultType":"matrix","result":[]}}"#), "a matrix"),
        ] {
            says_why(self.prometheus(response).await, says);
        }
        says_why(self.webhook(page(200, r#"{"canary":{}}"#)).await, "without a number");
        says_why(self.webhook(page(200, r#"{"canary":{"score":"1"}}"#)).await, "at /canary/score");
        for (response, says) in [
            (page(200, "<html>Log in</html>"), "does not respond "),
            (page(503, "<html>Later</html>"), "503 Service Unavailable"),
            (ScriptedResponse::Redirect, "does not follow redirects"),
            (ScriptedResponse::Close, "cannot reach"),
            (ScriptedResponse::Half, "cannot reach"),
            (ScriptedResponse::Flood(100 << 20), "more than 1 MiB"),
        ] {
            says_why(self.prometheus(response.clone()).await, says);
            says_why(self.webhook(response).await, says);
        }
        for response in [ScriptedResponse::Hang, ScriptedResponse::HangInBody] {
            self.script.respond("/hangs/api/v1/query", [response]);
            let source = format!("prometheus={}/hangs", self.base);
            let answered = self.hasty.query(&question(&source, "up"), None).await;
            says_why(answered.sample, "did not respond within");
        }
        says_why(self.ask("prometheus", "up").await, "set `prometheus`");
    }

    async fn hides_server_messages_from_viewers(&self) {
        let why = "no such tenant\n for Bearer hunter2";
        let refused = serde_json::json!({ "errorType": "x", "error": why }).to_string();
        let kind = serde_json::json!({ "data": { "resultType": why, "result": [] } }).to_string();
        for (status, body, said) in [
            (400, refused.as_str(), "no such tenant for ***"),
            (401, why, "no such tenant for ***"),
            (200, refused.as_str(), ""),
            (200, kind.as_str(), ""),
        ] {
            for (source, path) in [("prometheus", "/x/api/v1/query"), ("webhook", "/x")] {
                self.script.respond(path, [page(status, body)]);
                let question = question(&format!("{source}={}/x", self.base), "/score");
                let answered = self.servers.query(&question, Some("Bearer hunter2")).await;
                let Sample::Error(shown) = &answered.sample else { panic!("{answered:?}") };
                assert!(!shown.contains("tenant") && !shown.contains("hunter2"), "{shown}");
                assert_eq!(answered.server_message, said, "{source}");
                let Sample::Error(into_detailed_sample) = answered.into_detailed_sample() else {
                    panic!("{source}")
                };
                assert!(into_detailed_sample.ends_with(said), "{into_detailed_sample}");
            }
        }
    }

    async fn sends_the_question(&self) {
        let source = format!("prometheus={}/p?tenant=7", self.base);
        let query = "rate(errors{version=\"{{version}}\"}[{{window}}])";
        self.servers.query(&question(&source, query), Some("Bearer canary")).await;
        // A query that timed out earlier may be recorded after this one.
        let calls = self.script.heard().borrow().clone();
        let (path, message) = calls.into_iter().rfind(|(path, _)| path.starts_with("/p/")).unwrap();
        assert_eq!(path, "/p/api/v1/query?tenant=7");
        let form = String::from_utf8(message.body).unwrap();
        assert_eq!(form, "query=rate%28errors%7Bversion%3D%22v2%22%7D%5B60s%5D%29");
        assert!(message.headers.contains(&("authorization", "Bearer canary".to_owned())));

        self.webhook(ScriptedResponse::yes()).await;
        let (_, message) = self.script.heard().borrow().last().cloned().unwrap();
        let document: Value = serde_json::from_slice(&message.body).unwrap();
        let wanted = serde_json::json!({
            "service": "web", "rollout": "r7", "version": "v2", "track": "canary",
            "weight": 12.5, "window_seconds": 60,
        });
        assert_eq!(document, wanted);
    }
}

#[track_caller]
fn says_why(response: Sample, says: &str) {
    let Sample::Error(why) = response else { panic!("{says}: {response:?}") };
    assert!(why.contains(says) && !why.contains("html") && why.len() < 300, "{says}: {why}");
}

#[tokio::test]
async fn real_servers_keep_the_contract() {
    let receiver = Receiver::start(Script::default()).await.unwrap();
    let with = |timeout| {
        let mut servers = HttpMetricServers::new(anywhere(), None);
        servers.timeout = timeout;
        servers
    };
    let (servers, hasty) = (with(Duration::from_secs(60)), with(Duration::from_millis(80)));
    let (base, script) = (receiver.url(""), &receiver.script);
    Stage { servers: &servers, hasty: &hasty, script, base }.keeps_the_contract().await;
    let asked = receiver.script.heard().borrow().iter().any(|(path, _)| path == "/elsewhere");
    assert!(!asked, "a redirect was followed");
}

#[tokio::test(start_paused = true)]
async fn fake_servers_keep_the_contract() {
    let servers = FakeMetricServers::default();
    let (base, script) = ("http://127.0.0.1:1".to_owned(), &servers.script);
    Stage { servers: &servers, hasty: &servers, script, base }.keeps_the_contract().await;
}

#[tokio::test]
async fn only_the_configured_server_is_exempt_from_hook_targets() {
    let receiver = Receiver::start(Script::default()).await.unwrap();
    receiver.script.respond("/p/api/v1/query", [vector(&["7"])]);
    let own = HookUrl::parse(&receiver.url("/p")).unwrap();
    let servers = HttpMetricServers::new(Targets::default(), Some(own));
    for source in ["prometheus", "webhook"] {
        let source = format!("{source}={}", receiver.url("/p"));
        let answered = servers.query(&question(&source, "/x"), None).await;
        says_why(answered.sample, "`hook_targets`");
    }
    assert!(receiver.script.heard().borrow().is_empty());
    let answered = servers.query(&question("prometheus", "up"), None).await;
    assert_eq!(answered.sample, Sample::Value(7.0));
}
