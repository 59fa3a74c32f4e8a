//! How sessions start, diverge, end and reconnect.

use super::agent::{Agent, Attached, status};
use super::site::{Home, OPTIONS, with_node};
use super::soon;
use std::time::Duration;
use tonic::Code;
use warren_core::id::NodeId;
use warren_core::objects::task::TaskPhase;
use warren_wire::internal;
use warren_wire::internal::agent_message::Message as FromAgent;
use warren_wire::internal::manager_message::Message as ToAgent;
use warren_wire::v1;

#[tokio::test(start_paused = true)]
async fn incompatible_node_is_rejected_with_a_reason() {
    let home = Home::new();
    let site = home.start(OPTIONS).await;
    let refused = async |change: fn(&mut internal::Hello)| {
        let mut agent = Agent::new("a");
        change(&mut agent.hello);
        agent.attach_silently(&site).await.err().expect("it is refused")
    };
    let other = refused(|hello| hello.cluster_id = 8).await;
    assert_eq!(other.code(), Code::FailedPrecondition);
    assert!(other.message().contains("belongs to cluster 0000000000000008"), "{other}");
    let newer = refused(|hello| hello.protocol_min = 2).await;
    assert!(newer.message().contains("upgrade the older"), "{newer}");
    let nameless = refused(|hello| hello.hostname.clear()).await;
    assert_eq!(nameless.code(), Code::InvalidArgument);
    assert!(nameless.message().contains("hostname"), "{nameless}");
    let subnet = refused(|hello| hello.subnet = "10.0.0.0/33".to_owned()).await;
    assert!(subnet.message().contains("subnet"), "{subnet}");
    assert_eq!(site.state().nodes().len(), 0, "nothing was written for them");
    site.stop().await;
}

#[tokio::test(start_paused = true)]
async fn node_that_arrives_right_after_the_election_gets_a_session() {
    let mut home = Home::new();
    home.takeover_delay = Some(Duration::from_millis(900));
    let site = home.start(OPTIONS).await;
    assert!(site.handle.term.borrow().is_none(), "the leader's loops haven't started");
    Agent::new("a").attach_silently(&site).await.expect("it isn't turned away");
    site.stop().await;
}

#[tokio::test(start_paused = true)]
async fn there_are_no_sessions_before_there_is_a_cluster() {
    let home = Home::new();
    let site = home.start_bare(OPTIONS).await;
    let refused = Agent::new("a").attach_silently(&site).await.err().unwrap();
    assert_eq!(refused.code(), Code::FailedPrecondition);
    site.stop().await;
}

#[tokio::test(start_paused = true)]
async fn reconnecting_node_keeps_its_id_and_tasks_without_a_write() {
    let (_home, site, mut node) = with_node("a").await;
    let web = site.create("web", 2).await;
    let at_rest = site.until("accepted", |state| {
        state.service(web).is_some_and(|service| service.stable.is_some())
    });
    node.during("the revision is accepted", at_rest).await;
    node.until_accepted().await;
    let (id, applied) = (node.welcome.node_id.clone(), site.state().applied());

    let mut node = node.cut().attach(&site).await;
    assert_eq!(node.welcome.node_id, id);
    let seq = node.agent.seq;
    node.until("what it said is acknowledged", |agent| agent.acked >= seq).await;
    assert!(node.agent.snapshots.is_empty(), "it holds what it should");
    assert_eq!(site.state().applied(), applied);

    // The same machine reboots with a new version: it's recognized, and the change is written.
    let mut agent = node.cut();
    agent.hello.boot = 2;
    agent.hello.version = "0.2.0".to_owned();
    let node = agent.attach(&site).await;
    assert_eq!(node.welcome.node_id, id);
    assert_eq!(site.state().nodes().next().unwrap().facts.version, "0.2.0");
    assert_eq!(site.state().nodes().len(), 1);
    site.stop().await;
}

#[tokio::test(start_paused = true)]
async fn diverged_node_gets_a_full_snapshot() {
    let (_home, site, mut node) = with_node("a").await;
    let web = site.create("web", 2).await;
    let up = site.until("both run", |state| {
        state.tasks_of(web).filter(|task| task.is_routable()).count() == 2
    });
    node.during("both run", up).await;
    node.until_accepted().await;

    let lost = *node.agent.assignments.keys().next().unwrap();
    node.agent.assignments.remove(&lost);
    node.until("a snapshot came", |agent| agent.snapshots.len() == 1).await;
    let snapshot = &node.agent.snapshots[0];
    assert_eq!(snapshot.stop_allowance, None, "the guard holds");
    assert!(node.agent.assignments.contains_key(&lost));
    site.stop().await;
}

/// Sends a heartbeat, and returns whether a snapshot came before its acknowledgment. Applies no
/// message.
async fn heartbeat_brings_snapshot(node: &mut Attached) -> bool {
    node.beat().await;
    loop {
        match node.message().await.unwrap() {
            ToAgent::AssignmentSnapshot(_) => return true,
            ToAgent::HeartbeatAck(_) => return false,
            _ => {}
        }
    }
}

#[tokio::test(start_paused = true)]
async fn lagging_node_gets_no_snapshot_until_it_rejects_a_delta() {
    let (_home, site, mut node) = with_node("a").await;
    site.create("web", 1).await;
    site.until("it is assigned", |state| state.tasks().count() == 1).await;

    for second in 0..10 {
        assert!(!heartbeat_brings_snapshot(&mut node).await, "after {second}s");
        tokio::time::sleep(Duration::from_secs(1)).await;
    }

    let digest = node.agent.hello.digest.clone();
    let rejection = internal::Assigned { digest, rejected: true, ..Default::default() };
    node.send(FromAgent::Applied(rejection)).await;
    assert!(heartbeat_brings_snapshot(&mut node).await);
    site.stop().await;
}

#[tokio::test(start_paused = true)]
async fn tasks_keep_running_across_a_manager_restart() {
    let (home, site, mut node) = with_node("a").await;
    let web = site.create("web", 2).await;
    let at_rest = site.until("accepted", |state| {
        state.service(web).is_some_and(|service| service.stable.is_some())
    });
    node.during("the revision is accepted", at_rest).await;
    node.until_accepted().await;
    node.until("both are in traffic", |agent| ready(agent) == 2).await;
    let tasks: Vec<_> = node.agent.assignments.keys().copied().collect();
    site.stop().await;
    let mut agent = node.cut();
    agent.view.epoch = 0;

    let site = home.start(OPTIONS).await;
    let applied = site.state().applied();
    let mut node = agent.attach(&site).await;
    // The new leader's first view has both tasks ready, because it waited for the node's report.
    node.until("the new leader tells traffic", |agent| agent.view.epoch > 0).await;
    assert_eq!(ready(&node.agent), 2);
    assert!(node.agent.snapshots.is_empty());
    assert_eq!(node.agent.assignments.keys().copied().collect::<Vec<_>>(), tasks);
    assert_eq!(site.state().applied(), applied, "taking over writes nothing");
    let published = site.published("the plan knows", |now| {
        now.report.services.get(&web).is_some_and(|service| service.ready == 2)
    });
    node.during("the plan knows", published).await;
    site.stop().await;
}

fn ready(agent: &Agent) -> usize {
    let endpoints = agent.view.services.values().flat_map(|service| &service.endpoints);
    endpoints.filter(|endpoint| endpoint.ready).count()
}

#[tokio::test(start_paused = true)]
async fn the_newer_session_of_a_node_wins() {
    let (_home, site, mut old) = with_node("a").await;
    let mut new = Agent::new("a").attach(&site).await;
    assert_eq!(old.welcome.node_id, new.welcome.node_id);
    soon("the old one ends", async { while old.step().await.is_ok() {} }).await;
    site.create("web", 1).await;
    new.until("the new one works", |agent| agent.assignments.len() == 1).await;
    site.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_change_of_traffic_without_a_leader_is_audited_once() {
    let (_home, site, mut node) = with_node("a").await;
    let weights = vec![v1::VersionWeight { version: 2, per_mille: 1_000 }];
    let change = internal::TrafficChange { service: "web".into(), weights, user: "ann".into() };
    let report = internal::ReportTrafficChangeRequest {
        id: "0123456789abcdef0123456789abcdef".to_owned(),
        change: Some(change),
        begun_unix_ms: 1_000,
        ended_unix_ms: 61_500,
    };
    for _ in 0..2 {
        node.leader.report_traffic_change(report.clone()).await.unwrap();
    }
    let mut long = internal::ReportTrafficChangeRequest { id: "f".repeat(32), ..report };
    let weights = vec![v1::VersionWeight::default(); 10_000];
    long.change.get_or_insert_default().weights = weights;
    let refused = node.leader.report_traffic_change(long).await.unwrap_err();
    assert_eq!(refused.code(), Code::InvalidArgument, "a node cannot fill the log: {refused}");
    let state = site.state();
    let entries = state.audit().entries().filter(|entry| entry.action == "traffic set");
    let shown: Vec<_> = entries.map(|entry| (&entry.target[..], &entry.detail[..])).collect();
    assert_eq!(shown, [("web", "100% to v2 for 60s, by ann, while no leader responded")]);
    site.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_second_hello_ends_the_session() {
    let (_home, site, mut node) = with_node("a").await;
    node.send(FromAgent::Hello(node.agent.hello.clone())).await;
    soon("the session ends", async { while node.step().await.is_ok() {} }).await;
    site.stop().await;
}

// On the real clock, because the rate limiter can round its wait down to zero, and would then spin
// on a paused one.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn agent_that_stops_reading_loses_only_its_own_session() {
    let (_home, site, mut good) = with_node("good").await;
    let mut agent = Agent::new("stuck");
    // Heartbeats are rate-limited, so their acknowledgements would take over 30s to fill the usual
    // window.
    agent.window_bytes = Some(1024);
    agent.obeys = false;
    let stuck = agent.attach_silently(&site).await.unwrap();
    let id: NodeId = stuck.welcome.node_id.parse().unwrap();
    let connected =
        |now: &crate::Published| now.observed.nodes.get(&id).is_some_and(|node| node.connected);
    good.during("it is connected", site.published("", connected)).await;
    // It never reads: acknowledgements fill the stream's window, then its queue.
    let cut = async {
        while site.handle.published.borrow().as_ref().is_some_and(|now| connected(now)) {
            for _ in 0..1_000 {
                stuck.send(FromAgent::Heartbeat(internal::Heartbeat::default())).await;
            }
            // Once the session has ended, sending never waits, and would keep this thread from its
            // other tasks.
            tokio::task::yield_now().await;
        }
    };
    good.during("the stuck session is closed", Box::pin(cut)).await;
    site.create("web", 1).await;
    good.until("the other one works", |agent| agent.assignments.len() == 1).await;
    drop(stuck);
    site.stop().await;
}

#[tokio::test(start_paused = true)]
async fn node_cannot_report_another_nodes_tasks() {
    let home = Home::new();
    let site = home.start(OPTIONS).await;
    let mut owner = Agent::new("owner");
    owner.obeys = false;
    let mut owner = owner.attach(&site).await;
    site.create("web", 1).await;
    owner.until("it is assigned", |agent| agent.assignments.len() == 1).await;
    let task = *owner.agent.assignments.keys().next().unwrap();
    let mut liar = Agent::new("liar").attach(&site).await;
    liar.say(task, status(TaskPhase::Failed, false)).await;
    soon("its session ends", async { while liar.step().await.is_ok() {} }).await;
    assert_eq!(site.state().task(task).unwrap().phase, TaskPhase::Assigned);
    site.stop().await;
}
