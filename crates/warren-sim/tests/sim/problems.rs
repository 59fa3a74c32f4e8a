//! What users are told: the list of problems, and the phase and the verdict of a release.

use crate::history::{by, secs};
use crate::releases::{deploy, finish, last, member};
use serde_json::{Value, json};
use warren_core::command::Command;
use warren_core::id::RevisionNumber;
use warren_core::leader::transfers;
use warren_core::node_problem::{NodeProblem, NodeProblemKind, Subject};
use warren_core::objects::app::{Member, Outcome};
use warren_core::objects::service::Service;
use warren_core::objects::transfer::{
    CopyReport, TransferChange, TransferPhase, TransferRequest, TransferStep,
};
use warren_core::problems::{
    CertificateFacts, Connections, Facts, Impact, Problem, ProblemKind, Urgency,
};
use warren_core::release_phase::{Hold, ReleasePhase, Verdict};
use warren_core::report::Report;
use warren_core::time::WallTime;
use warren_sim::{Behaviour, Cluster};

const V1: RevisionNumber = RevisionNumber(1);
const V2: RevisionNumber = RevisionNumber(2);
const CRASHES: Behaviour = Behaviour::Crash { after: std::time::Duration::from_secs(1) };

fn members(tag: u32, update: &Value) -> Vec<Member> {
    let web = json!({
        "name": "web",
        "image": "shop",
        "publish": [{ "port": "8000", "to": "80" }],
        "update": update,
    });
    vec![member(web, tag, &[]), member(json!({ "name": "cache", "image": "redis" }), 1, &[])]
}

/// A cluster in which the second release of an app has just begun.
fn in_release(update: &Value, behaviour: Behaviour) -> Cluster {
    let mut cluster = Cluster::new(3, 1);
    cluster.set_requests(5.0);
    cluster.request(deploy(members(1, &json!({})))).unwrap();
    assert_eq!(finish(&mut cluster), Outcome::Succeeded);
    cluster.advance(secs(60));

    cluster.set_behaviour(V2, behaviour);
    cluster.request(deploy(members(2, update))).unwrap();
    cluster
}

fn service<'c>(cluster: &'c Cluster, name: &str) -> &'c Service {
    cluster.state().service_named(&name.parse().unwrap()).unwrap()
}

fn facts<'c>(cluster: &'c Cluster, report: &'c Report) -> Facts<'c> {
    Facts {
        state: cluster.state(),
        observed: cluster.observed(),
        report,
        is_leader: true,
        now: cluster.now(),
        wall: cluster.wall(),
        certificates: &[],
    }
}

fn problems_as(cluster: &Cluster, is_leader: bool) -> Vec<Problem> {
    Facts { is_leader, ..facts(cluster, &cluster.report_now()) }.problems(&Connections::default())
}

fn problems(cluster: &Cluster) -> Vec<Problem> {
    problems_as(cluster, true)
}

fn kinds(cluster: &Cluster) -> Vec<ProblemKind> {
    problems(cluster).iter().map(|problem| problem.kind).collect()
}

fn phase(cluster: &Cluster) -> ReleasePhase {
    ReleasePhase::of(cluster.state(), &cluster.report_now(), &last(cluster))
}

/// Waits for the verdict, as `warren deploy` does.
fn verdict(cluster: &mut Cluster) -> Verdict {
    for _ in 0..3_600 {
        cluster.advance(secs(1));
        let verdict = phase(cluster).verdict(&problems(cluster));
        if verdict != Verdict::Open {
            return verdict;
        }
    }
    Verdict::Open
}

fn crash(cluster: &mut Cluster, name: &str, revision: RevisionNumber) {
    cluster.set_behaviour(revision, CRASHES);
    let tasks = cluster.state().tasks_of(service(cluster, name).id);
    for task in tasks.filter(|task| task.is_live()).map(|task| task.id).collect::<Vec<_>>() {
        cluster.kill(task);
    }
}

#[test]
fn healthy_release_passes_its_phases_in_order_without_an_urgent_problem() {
    let mut cluster = in_release(&json!({}), Behaviour::Healthy);

    let mut phases = Vec::new();
    for _ in 0..3_600 {
        phases.push(phase(&cluster));
        assert_eq!(problems(&cluster), [], "in phase {:?}", phases.last());
        cluster.advance(secs(1));
    }

    phases.dedup();
    phases.retain(|phase| *phase != ReleasePhase::Verifying);
    let end = ReleasePhase::Ended(Outcome::Succeeded);
    assert_eq!(phases, [ReleasePhase::Deploying, ReleasePhase::Probation, end]);
}

#[test]
fn verdict_follows_from_what_the_release_has_come_to() {
    let cases = [
        (json!({}), Behaviour::Healthy, Verdict::Live),
        (json!({}), CRASHES, Verdict::RolledBack),
        (json!({ "failure_action": "pause" }), CRASHES, Verdict::Paused),
    ];

    for (update, behaviour, expected) in cases {
        assert_eq!(verdict(&mut in_release(&update, behaviour)), expected, "with {update}");
    }
}

#[test]
fn release_that_waits_for_an_approval_has_no_verdict_and_is_a_problem() {
    let mut cluster = in_release(&json!({ "approve": { "min": 1 } }), Behaviour::Healthy);

    assert_eq!(verdict(&mut cluster), Verdict::Open);
    assert_eq!(phase(&cluster), ReleasePhase::Held("web".parse().unwrap(), Hold::Decision));
    assert_eq!(kinds(&cluster), [ProblemKind::RolloutWaits]);
}

#[test]
fn release_does_not_succeed_beside_a_service_that_keeps_crashing() {
    let mut cluster = in_release(&json!({}), Behaviour::Healthy);
    assert_eq!(verdict(&mut cluster), Verdict::Live);
    cluster.advance(secs(3_600));

    crash(&mut cluster, "cache", V1);
    cluster.advance(secs(120));
    cluster.request(deploy(members(3, &json!({})))).unwrap();
    assert_eq!(verdict(&mut cluster), Verdict::Broken);
}

#[test]
fn automatic_rollback_is_mentioned_for_an_hour_and_pages_nobody() {
    let mut cluster = in_release(&json!({}), CRASHES);
    assert_eq!(verdict(&mut cluster), Verdict::RolledBack);
    cluster.advance(secs(600));

    let found: Vec<_> = problems(&cluster).iter().map(|one| (one.kind, one.urgency)).collect();
    assert_eq!(found, [(ProblemKind::RolledBack, Urgency::Resolved)]);

    cluster.advance(secs(3_600));
    assert_eq!(problems(&cluster), []);
}

#[test]
fn trouble_after_the_probation_names_the_release() {
    let mut cluster = in_release(&json!({}), Behaviour::Healthy);
    while phase(&cluster) != ReleasePhase::Ended(Outcome::Succeeded) {
        cluster.advance(secs(10));
    }

    crash(&mut cluster, "web", V2);
    cluster.advance(secs(120));
    let found = problems(&cluster);
    assert_eq!(found[0].kind, ProblemKind::CrashLooping);
    assert!(found[0].text.contains("v2 (shop:2) was released"), "{}", found[0].text);
    assert_eq!(service(&cluster, "web").current, V2);
}

#[test]
fn rare_crashes_of_a_new_version_are_a_problem() {
    let mut cluster = in_release(&json!({}), Behaviour::Crash { after: secs(540) });
    cluster.advance(secs(900));
    assert_eq!(problems(&cluster), [], "one crash can happen to any version");

    cluster.advance(secs(300));
    let found = problems(&cluster);
    assert_eq!(kinds(&cluster), [ProblemKind::ReleaseDegraded]);
    assert!(found[0].text.contains("exited 2 times. v2 (shop:2)"), "{}", found[0].text);
}

#[test]
fn follower_does_not_claim_that_all_is_well() {
    let cluster = in_release(&json!({}), Behaviour::Healthy);

    let found: Vec<_> = problems_as(&cluster, false).iter().map(|one| one.kind).collect();
    assert_eq!(found, [ProblemKind::Incomplete]);
}

#[test]
fn automatic_rollback_keeps_what_a_user_has_scaled_meanwhile() {
    let mut cluster = in_release(&json!({}), Behaviour::Healthy);
    while phase(&cluster) != ReleasePhase::Probation {
        cluster.advance(secs(1));
    }
    let web = service(&cluster, "web").id;
    let scale = Command::ScaleService { service: web, expect: None, replicas: 3, by: by() };
    cluster.request(scale).unwrap();

    crash(&mut cluster, "web", V2);
    cluster.advance(secs(600));
    let spec = &service(&cluster, "web").spec;
    assert_eq!((spec.template.image.to_string(), spec.mode.replicas()), ("shop:1".into(), Some(3)));
}

fn lose_readiness(cluster: &mut Cluster, name: &str, revision: RevisionNumber) {
    cluster.set_behaviour(revision, Behaviour::NeverReady);
    let tasks = cluster.state().tasks_of(service(cluster, name).id);
    let running = tasks.filter(|task| task.is_live() && task.revision == revision);
    for task in running.map(|task| task.id).collect::<Vec<_>>() {
        cluster.sicken(task, Behaviour::NeverReady);
    }
    cluster.advance(secs(20));
}

#[test]
fn release_is_not_live_while_the_old_version_stands_in() {
    let blue_green = json!({ "strategy": "blue-green", "standby": "1h" });
    let mut cluster = in_release(&blue_green, Behaviour::Healthy);
    assert_eq!(verdict(&mut cluster), Verdict::Live);

    lose_readiness(&mut cluster, "web", V2);
    assert_eq!(cluster.serving(service(&cluster, "web").id), [V1].into());
    assert_eq!(phase(&cluster).verdict(&problems(&cluster)), Verdict::Open);
}

#[test]
fn service_is_broken_if_it_pauses_while_the_old_version_stands_in() {
    let update = json!({ "strategy": "blue-green", "standby": "1h", "failure_action": "pause" });
    let mut cluster = in_release(&update, Behaviour::Healthy);
    assert_eq!(verdict(&mut cluster), Verdict::Live);

    lose_readiness(&mut cluster, "web", V2);
    cluster.advance(secs(600));
    let found = problems(&cluster);
    assert_eq!((found[0].kind, found[0].impact), (ProblemKind::RolloutWaits, Impact::Broken));
}

#[test]
fn release_is_not_live_while_a_service_has_no_ready_task() {
    let mut cluster = in_release(&json!({}), Behaviour::Healthy);
    assert_eq!(verdict(&mut cluster), Verdict::Live);
    cluster.advance(secs(3_600));

    lose_readiness(&mut cluster, "cache", V1);
    assert_eq!(kinds(&cluster), [ProblemKind::TasksMissing]);
    assert_eq!(phase(&cluster).verdict(&problems(&cluster)), Verdict::Open);
}

#[test]
fn release_is_not_live_with_an_expired_certificate() {
    let mut cluster = in_release(&json!({}), Behaviour::Healthy);
    assert_eq!(verdict(&mut cluster), Verdict::Live);

    let web = service(&cluster, "web");
    let certificates = &[CertificateFacts {
        host: "shop.example".parse().unwrap(),
        services: vec![web.spec.name.clone()],
        expires: Some(WallTime(cluster.wall().0 - 1)),
        failure: "its renewal failed".to_owned(),
        is_ordering: false,
    }];

    // A token that's limited to the app only gets the problems of its services.
    let report = cluster.report_now();
    let found = Facts { certificates, ..facts(&cluster, &report) }.problems_of(&[web]);
    assert_eq!(phase(&cluster).verdict(&found), Verdict::Broken);
}

#[test]
fn failing_requests_are_a_problem_of_the_service_and_name_the_host() {
    let mut cluster = in_release(&json!({}), Behaviour::Healthy);
    assert_eq!(verdict(&mut cluster), Verdict::Live);

    let node = cluster.state().nodes().next().unwrap();
    let mut observed = cluster.observed().clone();
    observed.nodes.get_mut(&node.id).unwrap().problems = vec![NodeProblem {
        subject: Subject::Service("web".parse().unwrap()),
        ..NodeProblem::new(NodeProblemKind::FailingRequests, "most requests fail")
    }];

    let report = cluster.report_now();
    let facts = Facts { observed: &observed, ..facts(&cluster, &report) };
    let found = facts.problems(&Connections::default());
    let [problem] = &found[..] else { panic!("{found:?}") };
    assert_eq!(problem.kind, ProblemKind::FailingRequests);
    assert_eq!(problem.text, format!("On {}, most requests fail.", node.facts.hostname));
}

#[test]
fn release_says_that_data_has_no_backups() {
    let app = "shop".parse().unwrap();
    let mut cluster = in_release(&json!({}), Behaviour::Healthy);
    assert_eq!(finish(&mut cluster), Outcome::Succeeded);
    assert!(cluster.state().unprotected_data(&app).is_empty());

    let mounts = json!([{ "volume": "data", "target": "/data" }]);
    let mut with_db = members(2, &json!({}));
    with_db.push(member(json!({ "name": "db", "image": "pg", "mounts": mounts }), 1, &[]));
    cluster.request(deploy(with_db)).unwrap();
    assert!(cluster.state().unprotected_data(&app).concat().contains("warren backup setup"));
}

/// A cluster in which a move has just stopped the database.
fn in_move() -> Cluster {
    let mut cluster = Cluster::new(3, 1);
    let mounts = json!([{ "volume": "data", "target": "/data" }]);
    let db = member(json!({ "name": "db", "image": "pg", "mounts": mounts }), 1, &[]);
    cluster.request(deploy(vec![db])).unwrap();
    assert_eq!(finish(&mut cluster), Outcome::Succeeded);
    cluster.advance(secs(3_600));

    let volume = cluster.state().volumes().next().unwrap().clone();
    let to = cluster.state().nodes().find(|node| Some(node.id) != volume.node).unwrap().id;
    let max_downtime = secs(3_600);
    let request = TransferRequest::Move { volume: volume.name.clone(), to, max_downtime };
    let change = TransferChange::Start(request);
    cluster.request(Command::ChangeTransfer { change, by: by() }).unwrap();

    advance_move(&mut cluster, TransferPhase::Queued, TransferStep::Begin);
    advance_move(&mut cluster, TransferPhase::Copying, TransferStep::CaughtUp);
    cluster.advance(secs(20));
    cluster
}

fn advance_move(cluster: &mut Cluster, from: TransferPhase, step: TransferStep) {
    let id = cluster.state().active_transfers().next().unwrap().id;
    cluster.request(transfers::advance(id, from, step)).unwrap();
}

#[test]
fn downtime_of_a_move_is_only_urgent_once_the_tasks_are_overdue() {
    let urgencies = |cluster: &Cluster| -> Vec<Urgency> {
        problems(cluster).iter().map(|problem| problem.urgency).collect()
    };
    let mut cluster = in_move();
    assert_eq!(urgencies(&cluster), [Urgency::Low]);

    cluster.set_behaviour(V1, Behaviour::NeverReady);
    let copied = TransferStep::Copied(CopyReport::default());
    advance_move(&mut cluster, TransferPhase::Finishing, copied);
    cluster.advance(secs(20));
    assert_eq!(urgencies(&cluster), [Urgency::Low]);

    cluster.advance(secs(45));
    assert_eq!(urgencies(&cluster), [Urgency::High]);
}

#[test]
fn move_that_hangs_in_its_downtime_is_an_outage() {
    let mut cluster = in_move();
    cluster.advance(secs(65));

    assert!(cluster.state().active_transfers().all(|transfer| transfer.is_in_downtime()));
    assert_eq!(cluster.state().active_transfers().count(), 1);
    assert_eq!(problems(&cluster)[0].urgency, Urgency::High);
}
