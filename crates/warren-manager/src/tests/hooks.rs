//! Webhooks that accept, reject, hang or flood, and leader changes during a call.
//!
//! These use the real clock, because a paused one would jump to a timeout while a TCP segment is in
//! flight.

use super::agent::Attached;
use super::site::{Home, OPTIONS, Site, with_node};
use super::soon;
use std::collections::BTreeSet;
use std::time::Duration;
use warren_core::State;
use warren_core::id::{RevisionNumber, ServiceId};
use warren_core::rollout::{Outcome, Phase, Rollout, RolloutEvent};
use warren_core::spec::{Hook, HookKey, HookPoint, HookUrl};
use warren_outbound::hook::fake::{Receiver, Script, ScriptedResponse};

/// Starts a running service and a webhook receiver.
async fn start() -> (Home, Site, Attached, ServiceId, Receiver) {
    let (home, site, mut node) = with_node("a").await;
    let web = site.create("web", 1).await;
    let up = site.until("it is accepted", |state| ended(state, web, 1).is_some());
    node.during("it is accepted", up).await;
    let receiver = Receiver::start(Script::default()).await.unwrap();
    (home, site, node, web, receiver)
}

/// A hook whose timeout outlasts any test.
fn hook(receiver: &Receiver, on: HookPoint, path: &str) -> Hook {
    let mut hook = Hook::new(on, HookUrl::parse(&receiver.url(path)).unwrap());
    hook.timeout = Duration::from_secs(600);
    hook
}

/// The latest rollout, once `count` of them have ended.
fn ended(state: &State, service: ServiceId, count: usize) -> Option<&Rollout> {
    let past = &state.service(service)?.past;
    (past.len() >= count).then(|| past.last().unwrap().as_ref())
}

/// How the second rollout ended, and why.
async fn end(site: &Site, node: &mut Attached, web: ServiceId) -> (Outcome, String) {
    let done = site.until("the rollout ends", |state| ended(state, web, 2).is_some());
    let state = node.during("the rollout ends", done).await;
    let end = ended(&state, web, 2).unwrap().end.clone().unwrap();
    (end.outcome, end.reason)
}

fn status(code: u16, body: &str) -> ScriptedResponse {
    ScriptedResponse::Status(code, body.to_owned())
}

// req: D25
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn rejecting_gate_fails_the_rollout_and_its_body_is_stored_separately() {
    let (_home, site, mut node, web, receiver) = start().await;
    receiver.script.respond("/gate", [status(403, "the error budget is spent")]);
    let gate = hook(&receiver, HookPoint::PreRollout, "/gate");
    site.update(web, "web:v2", |update| update.hooks = vec![gate]).await;
    let (outcome, reason) = end(&site, &mut node, web).await;
    assert_eq!(outcome, Outcome::Failed);
    assert!(reason.ends_with("returned 403 Forbidden"), "{reason}");
    assert_eq!(receiver.script.heard().borrow().len(), 1, "a 403 is not retried");
    let state = site.state();
    let told = ended(&state, web, 2).unwrap().timeline.iter().any(|moment| {
        matches!(&moment.what, RolloutEvent::HookFailed { why, .. } if why.contains("403 Forbidden"))
    });
    assert!(told, "it is not in the timeline");
    let responses = &ended(&state, web, 2).unwrap().hook_responses;
    assert_eq!(*responses, ["127.0.0.1: the error budget is spent"]);
    site.stop().await;
}

// req: D1
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn nothing_changes_until_every_gate_passes() {
    let (_home, site, mut node, web, receiver) = start().await;
    receiver.script.respond("/tests", [ScriptedResponse::yes()]);
    receiver.script.respond("/scan", [status(403, "a critical vulnerability")]);
    let gates = ["/tests", "/scan"].map(|path| hook(&receiver, HookPoint::PreRollout, path));
    site.update(web, "web:v2", |update| update.hooks = gates.into()).await;
    assert_eq!(end(&site, &mut node, web).await.0, Outcome::Failed);
    let state = site.state();
    assert_eq!(ended(&state, web, 2).unwrap().phase, Phase::Preparing);
    assert!(state.tasks_of(web).all(|task| task.revision == RevisionNumber(1)));
    site.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn gate_is_retried_after_transient_errors() {
    let (_home, site, mut node, web, receiver) = start().await;
    receiver.script.respond(
        "/gate",
        [status(500, "later"), ScriptedResponse::Close, ScriptedResponse::Flood(10 << 20)],
    );
    let mut gate = hook(&receiver, HookPoint::PreRollout, "/gate");
    gate.key = Some(HookKey("a key".to_owned()));
    site.update(web, "web:v2", |update| update.hooks = vec![gate]).await;
    assert_eq!(end(&site, &mut node, web).await.0, Outcome::Completed);
    let heard = receiver.script.heard().borrow().clone();
    assert_eq!(heard.len(), 3);
    assert!(heard.iter().all(|call| *call == heard[0]), "a retry differs");
    assert!(heard[0].1.headers.iter().any(|(name, _)| *name == "x-warren-signature"));
    site.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_gate_that_stays_down_fails_after_all_attempts() {
    let (_home, site, mut node, web, receiver) = start().await;
    receiver.script.respond("/gate", [status(503, "")]);
    let gate = hook(&receiver, HookPoint::PreRollout, "/gate");
    site.update(web, "web:v2", |update| update.hooks = vec![gate]).await;
    let (outcome, reason) = end(&site, &mut node, web).await;
    assert_eq!(outcome, Outcome::Failed);
    assert!(reason.contains("503 Service Unavailable (3 attempts)"), "{reason}");
    assert_eq!(receiver.script.heard().borrow().len(), OPTIONS.hook_back_off.len() + 1);
    site.stop().await;
}

// req: D26 D42
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn hung_or_failing_event_hooks_do_not_block_a_rollout() {
    let (_home, site, mut node, web, receiver) = start().await;
    receiver.script.respond("/hangs", [ScriptedResponse::Hang]);
    receiver.script.respond("/fails", [status(404, "nobody here")]);
    let hangs = hook(&receiver, HookPoint::Event, "/hangs");
    let hooks = vec![
        hangs,
        hook(&receiver, HookPoint::Event, "/fails"),
        hook(&receiver, HookPoint::Event, "/told"),
        hook(&receiver, HookPoint::PreRollout, "/gate"),
    ];
    site.update(web, "web:v2", |update| update.hooks = hooks).await;
    assert_eq!(end(&site, &mut node, web).await.0, Outcome::Completed);

    let mut heard = receiver.script.heard();
    let last = |(path, message): &(String, warren_outbound::hook::Message)| {
        let body = String::from_utf8_lossy(&message.body).into_owned();
        path == "/told" && body.contains(r#""action":"completed""#)
    };
    let told = heard.wait_for(|heard| heard.iter().any(last));
    let told = node.during("the end is told", told).await.unwrap().clone();
    let ids = told.iter().filter(|(path, _)| path == "/told").map(|(_, message)| {
        let id = message.headers.iter().find(|(name, _)| *name == "idempotency-key").unwrap();
        id.1[1..].parse::<u64>().unwrap()
    });
    let ids: Vec<u64> = ids.collect();
    assert!(ids.is_sorted(), "delivered out of order: {ids:?}");
    let hanging = told.iter().filter(|(path, _)| path == "/hangs").count();
    assert_eq!(hanging, 1, "one call at a time goes to one address");
    let left = site.until("only the hanging ones are left", |state| {
        state.hook_calls().all(|hook_call| hook_call.hook.url.as_str().ends_with("/hangs"))
    });
    node.during("only the hanging ones are left", left).await;
    site.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn new_leader_repeats_an_unfinished_call() {
    let (home, site, mut node, web, receiver) = start().await;
    receiver.script.respond("/gate", [ScriptedResponse::Hang]);
    let gate = hook(&receiver, HookPoint::PreRollout, "/gate");
    site.update(web, "web:v2", |update| update.hooks = vec![gate]).await;
    let mut heard = receiver.script.heard();
    let asked = heard.wait_for(|heard| heard.len() == 1);
    node.during("the gate is asked", asked).await.unwrap();
    let agent = node.cut();
    site.stop().await;

    receiver.script.respond("/gate", [ScriptedResponse::yes()]);
    let site = home.start(OPTIONS).await;
    let mut node = agent.attach(&site).await;
    assert_eq!(end(&site, &mut node, web).await.0, Outcome::Completed);
    let heard = receiver.script.heard().borrow().clone();
    let ids: BTreeSet<_> = heard.iter().map(|(_, message)| message.headers.clone()).collect();
    assert_eq!((heard.len(), ids.len()), (2, 1), "the same call twice: {heard:?}");
    soon("it stops", site.stop()).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn superseded_rollout_gives_up_its_hanging_call() {
    let (_home, site, mut node, web, receiver) = start().await;
    receiver.script.respond("/gate", [ScriptedResponse::Hang, status(200, "")]);
    let gate = hook(&receiver, HookPoint::PreRollout, "/gate");
    site.update(web, "web:v2", |update| update.hooks = vec![gate]).await;
    let mut heard = receiver.script.heard();
    let called = async { heard.wait_for(|calls| !calls.is_empty()).await.map(drop).unwrap() };
    node.during("the hook is called", called).await;

    site.update(web, "web:v3", |_| {}).await;
    let done = site.until("v3 is accepted", |state| ended(state, web, 3).is_some());
    let state = node.during("v3 is accepted", done).await;
    assert_eq!(state.service(web).unwrap().stable, Some(RevisionNumber(3)));
    assert_eq!(receiver.script.heard().borrow().len(), 2);
    site.stop().await;
}
