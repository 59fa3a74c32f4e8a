//! Contract tests for the real and fake hooks, plus tests that only apply to the real ones.

use super::fake::{FakeHooks, Receiver, Script, ScriptedResponse, serve};
use super::*;
use crate::own_addresses;
use rustls::pki_types::{PrivateKeyDer, PrivatePkcs8KeyDer};
use std::net::SocketAddr;
use std::sync::Arc;
use tokio::net::{TcpListener, TcpSocket};
use tokio::task::JoinSet;
use tokio_rustls::TlsAcceptor;
use warren_core::id::{HookCallId, RevisionNumber, RolloutId, ServiceId};
use warren_core::objects::service::Actor;
use warren_core::rollout::{Back, Phase, RolloutEvent, TimelineEntry, Trigger};
use warren_core::spec::{
    Hook, HookFormat, HookKey, HookPoint, HookUrl, Image, PinnedImage, ServiceName, Strategy,
};
use warren_core::time::{ClusterTime, WallTime};
use warren_core::units::Weight;

fn hook_call(url: &str) -> HookCall {
    let mut hook = Hook::new(HookPoint::Rollback, HookUrl::parse(url).unwrap());
    hook.timeout = Duration::from_secs(60);
    let reason = "2 of 3 tasks <ended>".to_owned();
    let what =
        RolloutEvent::Aborted { trigger: Trigger::HealthCheck, reason, back: Back::Immediate };
    HookCall {
        id: HookCallId(9),
        hook,
        service: ServiceId(3),
        name: ServiceName::parse("web").unwrap(),
        rollout: RolloutId(7),
        attempt: 2,
        strategy: Strategy::Canary,
        phase: Phase::Holding,
        step: 1,
        weight: Weight::from_per_mille(125).unwrap(),
        from: Some(RevisionNumber(1)),
        to: RevisionNumber(2),
        image: Image::parse("web:v2").unwrap(),
        pinned: Some(PinnedImage("web@sha256:00".to_owned())),
        moment: TimelineEntry {
            at: ClusterTime::START,
            wall: WallTime(1_500),
            by: Actor::named("mira".to_owned()),
            what,
        },
    }
}

/// Allows everything, because test receivers run on this machine.
fn anywhere() -> Targets {
    "0.0.0.0/0,::/0".parse().unwrap()
}

/// A hooks implementation, and the base URL of its script.
struct Stage<'a> {
    hooks: &'a dyn Hooks,
    script: &'a Script,
    base: String,
}

impl Stage<'_> {
    async fn call(
        &self,
        path: &str,
        response: ScriptedResponse,
        timeout: Duration,
    ) -> Result<(), HookError> {
        self.script.respond(path, [response]);
        let mut hook_call = hook_call(&format!("{}{path}", self.base));
        hook_call.hook.timeout = timeout;
        self.hooks.call(&hook_call).await
    }

    /// The contract that every implementation must satisfy.
    async fn keeps_the_contract(&self) {
        let long = Duration::from_secs(60);
        let status = |code, body: &str| ScriptedResponse::Status(code, body.to_owned());
        for yes in [ScriptedResponse::yes(), status(204, ""), ScriptedResponse::Flood(10 << 20)] {
            assert_eq!(self.call("/yes", yes.clone(), long).await, Ok(()), "{yes:?}");
        }
        for (response, says, may_pass) in [
            (status(500, "no\n  disk\u{7}"), "500 Internal Server Error", true),
            (status(429, ""), "429 Too Many Requests", true),
            (status(403, "load test: p99 is 2s"), "403 Forbidden", false),
            (ScriptedResponse::Redirect, "does not follow redirects", false),
            (ScriptedResponse::Close, "cannot reach", true),
        ] {
            let error = self.call("/no", response.clone(), long).await.unwrap_err();
            assert!(error.to_string().contains(says), "{response:?}: {error}");
            assert_eq!(error.is_transient(), may_pass, "{response:?}");
            let text = error.to_string();
            assert!(!text.contains("disk") && !text.contains("p99"), "everybody reads {text}");
        }
        let said =
            self.call("/no", status(403, "no\n  disk\u{7}"), long).await.unwrap_err().response();
        assert!(said.is_some_and(|said| said.ends_with(": no disk")));
        let long_words = self.call("/no", status(400, &"ä".repeat(9_000)), long).await.unwrap_err();
        assert!(long_words.response().unwrap().len() < 2 * REASON_BYTES_MAX, "{long_words:?}");
        for hangs in [ScriptedResponse::Hang, ScriptedResponse::HangInBody] {
            let short = Duration::from_millis(80);
            let error = self.call("/hangs", hangs, short).await.unwrap_err();
            assert!(error.to_string().contains("did not respond within 80ms"), "{error}");
            assert!(error.is_transient());
        }
        self.sends_the_message().await;
    }

    async fn sends_the_message(&self) {
        let mut signed = hook_call(&format!("{}/signed?channel=releases", self.base));
        signed.hook.key = Some(HookKey("Jefe".to_owned()));
        self.hooks.call(&signed).await.unwrap();
        // A call that timed out earlier may be recorded after this one.
        let calls = self.script.heard().borrow().clone();
        let heard = calls.into_iter().rfind(|(path, _)| path.starts_with("/signed")).unwrap();
        assert_eq!(heard, ("/signed?channel=releases".to_owned(), Message::of(&signed)));

        let refusal = ScriptedResponse::Status(403, "not signed with Jefe".to_owned());
        self.script.respond("/signed?channel=releases", [refusal]);
        let said = self.hooks.call(&signed).await.unwrap_err().response();
        assert!(said.is_some_and(|said| said.ends_with(": not signed with ***")));
    }
}

// req: D25
#[tokio::test]
async fn real_hooks_keep_the_contract() {
    let receiver = Receiver::start(Script::default()).await.unwrap();
    let hooks = HttpHooks::trusting(Vec::new(), anywhere());
    let (base, script) = (receiver.url(""), &receiver.script);
    Stage { hooks: &hooks, script, base }.keeps_the_contract().await;
    let asked = receiver.script.heard().borrow().iter().any(|(path, _)| path == "/elsewhere");
    assert!(!asked, "a redirect was followed");
}

#[tokio::test(start_paused = true)]
async fn fake_hooks_keep_the_contract() {
    let hooks = FakeHooks::default();
    let (base, script) = ("http://127.0.0.1:1".to_owned(), &hooks.script);
    Stage { hooks: &hooks, script, base }.keeps_the_contract().await;
}

// req: D25 D26
#[test]
fn payload_has_every_field() {
    let mut call = hook_call("http://a");
    call.moment.by = Actor::warren();
    let message = Message::of(&call);
    let said: serde_json::Value = serde_json::from_slice(&message.body).unwrap();
    let wanted = serde_json::json!({
        "id": "h9", "event": "rollback", "rollout": "r7", "attempt": 2,
        "service": "web", "service_id": "svc_3", "from_version": "v1", "to_version": "v2",
        "image": "web:v2", "digest": "web@sha256:00",
        "strategy": "canary", "phase": "holding", "step": 1, "weight": 12.5,
        "action": "aborted",
        "text": "rolls back at once: 2 of 3 tasks <ended>",
        "title": "web v2: aborted", "severity": "critical",
        "trigger": "health_check", "reason": "2 of 3 tasks <ended>", "actor": "warren",
        "at": "1970-01-01T00:00:01.500Z", "at_unix_ms": 1500,
    });
    assert_eq!(said, wanted);
    let header = |name: &str| message.headers.iter().find(|(is, _)| *is == name);
    assert_eq!(header("x-warren-event").unwrap().1, "rollback");
    assert_eq!(header("idempotency-key").unwrap().1, "h9");
    assert_eq!(header("x-warren-signature"), None, "it has no key");

    let refused = RolloutEvent::HookFailed { on: HookPoint::PerStep, why: "no".to_owned() };
    for (by, what, severity) in [
        (Actor::named("mira"), call.moment.what.clone(), "info"),
        (Actor::warren(), refused, "warning"),
        (Actor::warren(), RolloutEvent::Accepted, "info"),
    ] {
        (call.moment.by, call.moment.what) = (by, what);
        let said: serde_json::Value = serde_json::from_slice(&Message::of(&call).body).unwrap();
        assert_eq!(said["severity"], severity, "{said}");
    }
}

// req: D26 D42
#[test]
fn slack_message_has_version_and_reason_on_one_line() {
    let mut hook_call = hook_call("http://a");
    hook_call.hook.format = HookFormat::Slack;
    let said: serde_json::Value = serde_json::from_slice(&Message::of(&hook_call).body).unwrap();
    let text = "web v1 → v2 (web:v2, canary, r7, by mira): \
                rolls back at once: 2 of 3 tasks &lt;ended&gt;";
    assert_eq!(said, serde_json::json!({ "text": text }));
}

#[tokio::test]
async fn https_hooks_are_called_where_the_certificate_is_trusted() {
    let made = rcgen::generate_simple_self_signed(vec!["localhost".to_owned()]).unwrap();
    let certificate = made.cert.der().clone();
    let key = PrivateKeyDer::from(PrivatePkcs8KeyDer::from(made.signing_key.serialize_der()));
    let provider = crate::https::provider();
    let config = rustls::ServerConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()
        .unwrap()
        .with_no_client_auth()
        .with_single_cert(vec![certificate.clone()], key)
        .unwrap();
    let acceptor = TlsAcceptor::from(Arc::new(config));
    let listener = TcpListener::bind(("127.0.0.1", 0)).await.unwrap();
    let port = listener.local_addr().unwrap().port();
    let script = Script::default();
    let responses = script.clone();
    let mut server = JoinSet::new();
    server.spawn(async move {
        loop {
            let (stream, _) = listener.accept().await.unwrap();
            if let Ok(stream) = acceptor.accept(stream).await {
                let _ = serve(stream, &responses).await;
            }
        }
    });
    let hook_call = hook_call(&format!("https://localhost:{port}/x"));
    HttpHooks::trusting(vec![certificate], anywhere()).call(&hook_call).await.unwrap();
    assert_eq!(script.heard().borrow().len(), 1);
    let refused = HttpHooks::trusting(Vec::new(), anywhere()).call(&hook_call).await.unwrap_err();
    assert!(refused.to_string().contains("certificate"), "{refused}");
    assert_eq!(script.heard().borrow().len(), 1, "an untrusted server was called");
}

#[tokio::test]
async fn connection_error_names_only_the_host() {
    // A socket that doesn't listen refuses connections, and keeps other tests off its port.
    let socket = TcpSocket::new_v4().unwrap();
    socket.bind(([127, 0, 0, 1], 0).into()).unwrap();
    let port = socket.local_addr().unwrap().port();

    let hook_call = hook_call(&format!("http://127.0.0.1:{port}/secret-path"));
    let error = HttpHooks::trusting(Vec::new(), anywhere()).call(&hook_call).await.unwrap_err();
    assert!(error.is_transient());
    assert!(error.to_string().starts_with("cannot reach 127.0.0.1: "), "{error}");
    assert!(!error.to_string().contains("secret-path"), "{error}");
}

#[tokio::test]
async fn a_hook_to_this_machine_is_not_called_by_address_or_by_name() {
    let receiver = Receiver::start(Script::default()).await.unwrap();
    let hooks = HttpHooks::trusting(Vec::new(), Targets::default());
    let by_address = receiver.url("/internal");
    let all = own_addresses::of_interfaces().unwrap();
    let others = all.map(|ip| format!("http://{}/internal", SocketAddr::new(ip, 80)));
    let local = [by_address.clone(), by_address.replace("127.0.0.1", "localhost")];
    for url in others.chain(local) {
        let error = hooks.call(&hook_call(&url)).await.unwrap_err();
        assert!(error.to_string().contains("`hook_targets`"), "{url}: {error}");
        assert!(!error.is_transient());
    }
    assert!(receiver.script.heard().borrow().is_empty());
}
