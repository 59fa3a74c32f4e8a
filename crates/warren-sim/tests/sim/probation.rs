//! Ordinary apps at every request rate: how soon a release ends, and what happens to it afterwards.

use crate::history::secs;
use crate::releases::{change, deploy, finish, last, member};
use serde_json::{Value, json};
use std::time::Duration;
use warren_core::command::Command;
use warren_core::id::RevisionNumber;
use warren_core::node_problem::NodeProblemKind::{DiskFull, DiskLow, NoMasquerading};
use warren_core::objects::app::{AppChange, Condition, Member, Outcome};
use warren_core::objects::service::{Actor, Service};
use warren_core::paths::Paths;
use warren_core::problems::degradation;
use warren_core::rollout::Back;
use warren_sim::{Behaviour, Cluster, Fault};

const RATES: [f64; 4] = [0.0, 0.1, 1.0, 20.0];
const V1: RevisionNumber = RevisionNumber(1);
const V2: RevisionNumber = RevisionNumber(2);
const CRASHES: Behaviour = Behaviour::Crash { after: Duration::from_secs(20) };

fn web() -> Value {
    json!({ "name": "web", "image": "shop", "publish": [{ "port": "8000", "to": "80" }] })
}

fn worker() -> Value {
    json!({ "name": "worker", "image": "shop" })
}

fn with_volume(mut manifest: Value, converts_at: &str) -> Value {
    manifest["mounts"] = json!([{ "volume": manifest["name"], "target": "/data" }]);
    manifest["env"] = json!({ "CONVERTS_AT": converts_at });
    manifest
}

/// Only the image `shop` has versions.
fn members(tag: u32, manifests: &[Value]) -> Vec<Member> {
    let tag_of = |manifest: &Value| if manifest["image"] == "shop" { tag } else { 1 };
    manifests.iter().map(|manifest| member(manifest.clone(), tag_of(manifest), &[])).collect()
}

/// An app that has been live for a minute.
struct App {
    cluster: Cluster,
    manifests: Vec<Value>,
    rate: f64,
    released_at: Duration,
}

impl App {
    fn new(manifests: &[Value], rate: f64, seed: u64) -> Self {
        let mut cluster = Cluster::with_managers(3, 3, seed);
        cluster.set_requests(rate);
        cluster.remember_requests();
        cluster.request(deploy(members(1, manifests))).unwrap();
        assert_eq!(finish(&mut cluster), Outcome::Succeeded);
        cluster.advance(secs(60));
        Self { cluster, manifests: manifests.to_vec(), rate, released_at: Duration::ZERO }
    }

    fn begin_release(&mut self, tag: u32) {
        self.released_at = self.cluster.elapsed();
        let members = members(tag, &self.manifests);
        let release = AppChange::Release {
            git_remote: String::new(),
            expect: None,
            members,
            node: None,
            prune: true,
            reason: String::new(),
        };
        self.cluster.request(change(release)).unwrap();
    }

    #[track_caller]
    fn release(&mut self, tag: u32) {
        self.begin_release(tag);
        assert_eq!(finish(&mut self.cluster), Outcome::Succeeded, "{}", self.story());
    }

    fn fault(&mut self, faults: &str) {
        for fault in faults.split(' ') {
            self.cluster.disturb(&fault.parse().unwrap()).unwrap();
        }
    }

    fn service(&self, name: &str) -> &Service {
        self.cluster.state().service_named(&name.parse().unwrap()).unwrap()
    }

    /// Checks that `seconds` after the release began, only old tasks are wanted, and that it fails
    /// for this reason.
    #[track_caller]
    fn is_rolled_back_within(&mut self, seconds: u64, reason: &str) {
        self.cluster.advance(self.released_at + secs(seconds) - self.cluster.elapsed());
        let is_back = self.cluster.state().services().all(|service| service.current == V1);
        assert!(is_back, "{}", self.story());

        assert_eq!(finish(&mut self.cluster), Outcome::RolledBack, "{}", self.story());
        assert!(last(&self.cluster).failure.unwrap().1.contains(reason), "{}", self.story());
    }

    /// Checks that the release stays, and that nothing is left of its probation.
    #[track_caller]
    fn stays(&mut self) {
        self.cluster.advance(secs(600));
        assert_eq!(finish(&mut self.cluster), Outcome::Succeeded, "{}", self.story());
        for service in self.cluster.state().services() {
            assert!(service.rollout.is_none() && service.baseline.is_none(), "{}", self.story());
        }
    }

    fn story(&self) -> String {
        let mut story = format!("{}/s, {:?}", self.rate, last(&self.cluster).failure);
        for rollout in
            self.cluster.state().services().filter_map(|service| service.latest_rollout())
        {
            for entry in &rollout.timeline {
                story += &format!(
                    "\n{:?} {}",
                    entry.at.since(rollout.started),
                    entry.what.text(rollout.from, rollout.to)
                );
            }
        }
        story
    }
}

#[test]
fn healthy_release_ends_soon() {
    for (seed, rate) in (0..12).zip(RATES.into_iter().cycle()) {
        for web in [web(), with_volume(web(), "start")] {
            let mut app = App::new(&[web, worker()], rate, seed);
            app.release(2);

            let limit = if rate > 1.0 { 120 } else { 30 };
            assert!(app.cluster.elapsed() - app.released_at <= secs(limit), "{}", app.story());
            app.stays();
        }
    }
}

#[test]
fn crashes_are_rolled_back_within_two_minutes() {
    for (seed, rate) in (0..).zip(RATES) {
        for manifests in [&[web()][..], &[worker()], &[with_volume(web(), "never"), worker()]] {
            let mut app = App::new(manifests, rate, seed);
            app.cluster.set_behaviour(V2, CRASHES);
            app.begin_release(2);
            app.is_rolled_back_within(120, "exited");
        }
    }
}

#[test]
fn verdict_survives_the_leader() {
    for seed in 0..12 {
        let mut app = App::new(&[web(), worker()], 1.0, seed);
        app.fault(if seed % 2 == 0 { "crash:v2@30s" } else { "errors:v2=40%" });
        app.release(2);
        app.cluster.disturb(&Fault::LeaderChange { at: secs(seed * 10) }).unwrap();
        app.is_rolled_back_within(320, "on probation");
    }
}

#[test]
fn failing_pages_are_rolled_back_within_three_minutes() {
    for (seed, rate) in (0..12).zip([1.0, 3.0, 20.0].into_iter().cycle()) {
        let mut app = App::new(&[web()], rate, seed);
        app.fault("errors:v2:/products/42=30% errors:v2:/search=30% errors:v2:/checkout=30%");
        app.begin_release(2);
        app.is_rolled_back_within(180, "failed");
    }
}

#[test]
fn stop_first_service_without_a_history_is_rolled_back_too() {
    for seed in 0..12 {
        let mut web = with_volume(web(), "never");
        // The errors have to show before the acceptance.
        web["update"] = json!({ "min_ready": "20s" });
        let mut app = App::new(&[web], 0.0, seed);
        app.cluster.set_requests(1.0);
        app.cluster.advance(secs(seed));
        app.fault("errors:v2=25%");
        app.begin_release(2);
        app.is_rolled_back_within(200, "failed");
    }
}

#[test]
fn failure_under_the_full_load_is_rolled_back() {
    let mut app = App::new(&[web()], 10.0, 1);
    app.release(2);
    app.fault("errors:v2=20%");
    app.is_rolled_back_within(240, "requests to web failed");
}

#[test]
fn version_that_breaks_the_old_one_too_is_never_live() {
    for seed in 0..4 {
        let mut app = App::new(&[web()], 10.0, seed);
        app.begin_release(2);
        app.cluster.advance(secs(5 + 10 * seed));
        app.fault("errors:v1=45% errors:v2=45%");
        assert_eq!(finish(&mut app.cluster), Outcome::RolledBack, "{}", app.story());
    }
}

fn site_with_backend(rate: f64) -> App {
    let mut caddy = web();
    caddy["image"] = "caddy".into();
    let mut app = App::new(&[caddy, worker()], rate, 1);
    app.manifests[1]["env"] = json!({ "BACKEND_STATUS": "500" });
    app
}

#[test]
fn broken_backend_fails_its_release() {
    for rate in RATES {
        let mut app = site_with_backend(rate);
        app.begin_release(2);
        assert_eq!(finish(&mut app.cluster), Outcome::RolledBack, "{}", app.story());
        assert!(app.cluster.elapsed() - app.released_at <= secs(100), "{}", app.story());
        assert_eq!(last(&app.cluster).failure.unwrap().0.as_str(), "worker");
    }
}

#[test]
fn slow_backend_fails_its_release() {
    let mut app = site_with_backend(0.0);
    app.manifests[1]["env"] = json!({ "BACKEND_STATUS": "slow" });
    app.begin_release(2);
    app.is_rolled_back_within(100, "takes over 2s");
}

#[test]
fn broken_backend_fails_its_update() {
    let mut app = site_with_backend(0.0);
    let backend = app.service("worker");
    let update = Command::UpdateService {
        service: backend.id,
        expect: backend.generation,
        spec: Box::new(member(app.manifests[1].clone(), 2, &[]).spec),
        by: Actor::named("ann"),
        cause: String::new(),
    };
    app.cluster.request(update).unwrap();
    app.cluster.advance(secs(90));
    assert_eq!(app.service("worker").current, V1, "{}", app.story());
}

#[test]
fn outage_of_a_minute_is_not_blamed_on_the_release() {
    for (seed, rate) in (0..8).zip(RATES.into_iter().cycle()) {
        let mut app = App::new(&[web()], rate, seed);
        app.release(2);
        app.cluster.advance(secs(seed * 20));
        app.fault("errors:v2=100%");
        app.cluster.advance(secs(60));
        app.fault("errors:v2=0%");
        app.stays();
    }
}

#[test]
fn nothing_counts_while_the_database_is_down() {
    let db = with_volume(json!({ "name": "db", "image": "pg" }), "never");
    let mut app = App::new(&[web(), worker(), db], 1.0, 1);
    app.release(2);

    app.cluster.set_behaviour(V1, Behaviour::NeverReady);
    app.cluster.set_behaviour(V2, Behaviour::Crash { after: secs(5) });
    app.cluster.advance(secs(200));
    app.cluster.set_behaviour(V1, Behaviour::Healthy);
    app.cluster.set_behaviour(V2, Behaviour::Healthy);
    app.stays();
}

#[test]
fn lost_node_is_not_blamed_on_the_release() {
    for node in 1..=3 {
        let mut app = App::new(&[with_volume(web(), "never"), worker()], 1.0, 1);
        app.release(2);
        app.fault(&format!("node-loss:node-{node}"));
        app.cluster.advance(secs(120));
        app.cluster.heal_nodes();
        app.stays();
    }
}

#[test]
fn full_disk_excuses_crashes_but_other_problems_of_a_node_do_not() {
    for (problem, is_excused) in [(DiskFull, true), (DiskLow, false)] {
        let mut app = App::new(&[web(), worker()], 1.0, 1);
        app.release(2);

        app.cluster.report_node_problems(&[problem]);
        app.cluster.set_behaviour(V2, Behaviour::Crash { after: secs(5) });
        app.cluster.advance(secs(200));
        app.cluster.report_node_problems(&[]);
        app.cluster.set_behaviour(V2, Behaviour::Healthy);

        app.cluster.advance(secs(600));
        assert_eq!(finish(&mut app.cluster) == Outcome::Succeeded, is_excused, "{}", app.story());
    }
}

#[test]
fn outage_soon_after_a_release_raises_no_alert() {
    let db = with_volume(json!({ "name": "db", "image": "pg" }), "never");

    // During the probation, and after it.
    for delay in [30, 400] {
        let mut app = App::new(&[web(), worker(), db.clone()], 1.0, 1);
        app.release(2);
        app.cluster.advance(secs(delay));

        app.cluster.set_behaviour(V1, Behaviour::NeverReady);
        app.cluster.set_behaviour(V2, Behaviour::Crash { after: secs(5) });
        app.cluster.advance(secs(100));
        app.cluster.set_behaviour(V1, Behaviour::Healthy);
        app.cluster.set_behaviour(V2, Behaviour::Healthy);

        app.stays();
        for name in ["web", "worker"] {
            assert_eq!(app.service(name).latest_rollout().unwrap().alert, None, "{}", app.story());
        }
    }
}

#[test]
fn network_that_breaks_after_a_release_is_not_blamed_on_it() {
    let without_dns = Paths { local: Some("DNS doesn't answer".into()), ..Paths::default() };
    let faults = [(vec![NoMasquerading], Paths::default()), (Vec::new(), without_dns)];

    for (problems, paths) in faults {
        // During the probation, and after it.
        for delay in [30, 400] {
            let mut app = App::new(&[web(), worker()], 1.0, 1);
            app.release(2);
            app.cluster.advance(secs(delay));

            // Nodes notice the fault after the app does.
            app.cluster.set_behaviour(V2, Behaviour::Crash { after: secs(5) });
            app.cluster.advance(secs(10));
            app.cluster.report_node_problems(&problems);
            app.cluster.report_paths(&paths);
            app.cluster.advance(secs(100));

            app.cluster.report_node_problems(&[]);
            app.cluster.report_paths(&Paths::default());
            app.cluster.set_behaviour(V2, Behaviour::Healthy);

            app.stays();
            let alert = app.service("worker").latest_rollout().unwrap().alert.clone();
            assert_eq!(alert, None, "{}", app.story());
        }
    }
}

#[test]
fn network_fault_from_before_a_release_does_not_excuse_it() {
    let mut app = App::new(&[web(), worker()], 1.0, 1);
    app.cluster.report_node_problems(&[NoMasquerading]);
    app.release(2);

    app.cluster.set_behaviour(V2, Behaviour::Crash { after: secs(5) });
    app.cluster.advance(secs(600));
    assert_eq!(finish(&mut app.cluster), Outcome::RolledBack, "{}", app.story());
}

#[test]
fn old_network_fault_does_not_look_new_to_the_next_leader() {
    let problems = [NoMasquerading];
    let mut app = App::new(&[web(), worker()], 1.0, 1);
    app.cluster.report_node_problems(&problems);
    app.release(2);

    app.cluster.disturb(&Fault::LeaderChange { at: secs(0) }).unwrap();
    app.cluster.advance(secs(10));
    app.cluster.report_node_problems(&problems);

    app.cluster.set_behaviour(V2, Behaviour::Crash { after: secs(5) });
    app.cluster.advance(secs(600));
    assert_eq!(finish(&mut app.cluster), Outcome::RolledBack, "{}", app.story());
}

#[test]
fn one_client_neither_causes_nor_prevents_a_rollback() {
    const BROKEN: &str = "errors:v1:/?page=x=100% errors:v2:/?page=x=100%";
    for rate in RATES {
        let mut app = App::new(&[web()], rate, 1);
        app.fault(BROKEN);
        app.release(2);
        app.cluster.set_client("/?page=x", 30.0);
        app.stays();
    }

    for rate in [1.0, 20.0] {
        let mut app = App::new(&[web()], rate, 1);
        app.fault(&format!("{BROKEN} errors:v2=20%"));
        app.cluster.set_client("/?page=x", 30.0);
        app.cluster.advance(secs(60));
        app.begin_release(2);
        app.is_rolled_back_within(300, "failed");
    }
}

#[test]
fn old_version_that_crashed_too_does_not_return() {
    let mut app = App::new(&[worker()], 0.0, 1);
    app.cluster.set_behaviour(V1, CRASHES);
    app.cluster.set_behaviour(V2, CRASHES);
    app.cluster.advance(secs(60));
    app.release(2);
    app.stays();

    let worker = app.service("worker");
    let ended = worker.latest_rollout().unwrap().end.as_ref().unwrap().at;
    assert!(degradation(worker, ended.after(secs(1_800))).is_some(), "{}", app.story());
    assert_eq!(degradation(worker, ended.after(secs(7_200))), None);
}

#[test]
fn changed_data_stays_until_a_fix_is_deployed() {
    for converts_at in ["start", "stop"] {
        let mut app = App::new(&[with_volume(web(), converts_at)], 1.0, 1);
        app.release(2);
        app.fault("errors:v2=50%");
        app.cluster.advance(secs(600));
        assert!(app.service("web").latest_rollout().unwrap().is_held_for_data(), "{}", app.story());

        app.release(3);
        app.stays();
    }
}

#[test]
fn users_rollback_clears_the_alert_of_a_failed_probation() {
    let mut app = App::new(&[with_volume(web(), "start")], 1.0, 1);
    app.release(2);
    app.fault("errors:v2=50%");
    app.cluster.advance(secs(600));
    assert!(app.service("web").latest_rollout().unwrap().alert.is_some(), "{}", app.story());

    let rollback = Command::RollbackService {
        service: app.service("web").id,
        rollout: None,
        to: None,
        back: Back::Immediate,
        by: Actor::named("ann".to_owned()),
        reason: String::new(),
    };
    app.cluster.request(crate::releases::accepting("older-image", rollback)).unwrap();
    assert_eq!(app.service("web").latest_rollout().unwrap().alert, None, "{}", app.story());
}

#[test]
fn rollback_restores_a_pruned_service() {
    let mut app = App::new(&[web(), worker()], 0.0, 1);
    app.manifests.pop();
    app.fault("crash:v2@30s");
    app.release(2);
    app.is_rolled_back_within(200, "exited");
    assert!(app.service("worker").is_settled());
}

#[test]
fn probation_holds_nothing_up() {
    let mut app = App::new(&[web()], 0.0, 1);
    app.release(2);

    let service = app.service("web").id;
    let by = Actor::named("ann");
    app.cluster.request(Command::RestartService { service, by: by.clone() }).unwrap();
    app.cluster.request(Command::ScaleService { service, expect: None, replicas: 3, by }).unwrap();
    app.cluster.advance(secs(40));
    assert_eq!(app.cluster.report().services[&service].ready, 3);
    assert!(app.service("web").on_probation().is_some());

    app.release(3);
    assert!(app.cluster.elapsed() - app.released_at <= secs(60), "{}", app.story());
}

#[test]
fn repeating_a_failed_release_does_not_make_it_live() {
    let mut app = site_with_backend(0.0);
    app.manifests[1]["update"] = json!({ "failure_action": "pause" });
    for _ in 0..2 {
        app.begin_release(2);
        assert_eq!(finish(&mut app.cluster), Outcome::Failed, "{}", app.story());
    }

    app.manifests[1] = worker();
    app.release(3);
    app.stays();
}

/// The next release of this app gives the port of `web` to a new service.
fn site_with_new_front(name: &str, keeps_web: bool) -> App {
    let mut app = App::new(&[web(), worker()], 0.0, 1);
    app.manifests[0]["name"] = name.into();
    if keeps_web {
        app.manifests.push(json!({ "name": "web", "image": "shop" }));
    }
    app
}

/// The names sort before and after `web`, which decides whose step comes first.
const HANDOVERS: [(&str, bool); 3] = [("front", true), ("www", true), ("www", false)];

#[test]
fn port_moves_to_another_service_and_back() {
    for (name, keeps_web) in HANDOVERS {
        let mut app = site_with_new_front(name, keeps_web);
        app.release(2);
        app.stays();
        assert_eq!(app.service(name).spec.publish.len(), 1);

        app.cluster
            .request(change(AppChange::Rollback { expect: None, to: None, with_data: false }))
            .unwrap();
        assert_eq!(finish(&mut app.cluster), Outcome::Succeeded, "{}", app.story());
        assert_eq!(app.service("web").spec.publish.len(), 1);
    }
}

#[test]
fn port_does_not_leave_a_frozen_service() {
    let mut app = site_with_new_front("www", false);
    let service = Some(app.service("web").id);
    let reason = Some("sale".to_owned());
    let freeze = Command::SetFreeze { service, reason, by: Actor::named("ann"), seen: None };
    app.cluster.request(freeze).unwrap();

    let refused = app.cluster.request(deploy(members(1, &app.manifests))).unwrap_err();
    assert!(refused.to_string().contains("from web, which is frozen"), "{refused}");
}

#[test]
fn failed_release_returns_a_port_that_has_moved() {
    for (name, keeps_web) in HANDOVERS {
        for fails_on_probation in [false, true] {
            let mut app = site_with_new_front(name, keeps_web);
            if fails_on_probation {
                app.fault("crash:v2@30s");
                app.release(2);
            } else {
                app.manifests[0]["env"] = json!({ "FRONT_PAGE_STATUS": "500" });
                app.begin_release(2);
            }

            app.cluster.advance(secs(600));
            assert_eq!(finish(&mut app.cluster), Outcome::RolledBack, "{}", app.story());
            assert_eq!(app.service("web").spec.publish.len(), 1, "{}", app.story());
        }
    }
}

#[test]
fn moved_port_returns_although_its_release_was_replaced() {
    let mut app = site_with_new_front("www", false);
    app.manifests[0]["env"] = json!({ "FRONT_PAGE_STATUS": "500" });
    app.begin_release(2);
    app.cluster.advance(secs(30));
    assert_eq!(app.service("web").spec.publish, []);

    app.manifests[0]["name"] = "web".into();
    app.begin_release(3);
    assert_eq!(finish(&mut app.cluster), Outcome::RolledBack, "{}", app.story());
    assert_eq!(app.service("web").spec.publish.len(), 1);
}

#[test]
fn moved_port_returns_from_a_service_that_was_left_behind() {
    let mut app = site_with_new_front("www", false);
    app.manifests[0]["env"] = json!({ "FRONT_PAGE_STATUS": "500" });
    app.begin_release(2);
    app.cluster.advance(secs(30));

    let failing = json!({ "name": "migrate", "image": "shop", "mode": "job", "args": ["false"] });
    let mut members = members(3, &[failing, worker()]);
    members.push(member(web(), 3, &[("migrate", Condition::Completed)]));
    let release = AppChange::Release {
        git_remote: String::new(),
        expect: None,
        members,
        node: None,
        prune: true,
        reason: String::new(),
    };
    app.cluster.request(change(release)).unwrap();

    assert_eq!(finish(&mut app.cluster), Outcome::RolledBack, "{}", app.story());
    assert_eq!(app.service("web").spec.publish.len(), 1);
}

#[test]
fn new_front_stays_with_a_backend_that_has_changed_its_data() {
    let mut app = App::new(&[with_volume(web(), "start")], 0.0, 1);
    app.manifests[0]["publish"] = json!([]);
    app.manifests.push(json!({ "name": "front", "image": "nginx", "publish": web()["publish"] }));

    let mut members = members(2, &app.manifests);
    let failing = json!({
        "name": "extra",
        "image": "other",
        "publish": [{ "port": "9000", "to": "80" }],
        "env": { "FRONT_PAGE_STATUS": "500" },
    });
    members.push(member(failing, 1, &[]));
    app.cluster.request(deploy(members)).unwrap();

    assert_eq!(finish(&mut app.cluster), Outcome::PartlyRolledBack, "{}", app.story());
    assert!(!app.service("front").deleting && app.service("web").spec.publish.is_empty());
}
