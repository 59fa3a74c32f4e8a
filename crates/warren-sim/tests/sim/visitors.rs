//! How long visitors suffer from a release, and what's true of the site afterwards (ADR-057).

use crate::history::secs;
use crate::releases::{accepting, deploy, finish, last, member, rollback};
use serde_json::{Value, json};
use std::time::Duration;
use warren_core::command::Command;
use warren_core::id::RevisionNumber;
use warren_core::objects::app::Outcome;
use warren_core::objects::run::RunChange;
use warren_core::objects::service::{Actor, Service};
use warren_core::rollout::{Back, Pause, Undo};
use warren_core::spec::RunSpec;
use warren_sim::{Behaviour, Cluster};

const V1: RevisionNumber = RevisionNumber(1);
const V2: RevisionNumber = RevisionNumber(2);

fn web(env: &Value) -> Value {
    json!({ "name": "web", "image": "shop", "env": env, "publish": [{ "port": "8000", "to": "80" }] })
}

fn with_volume(mut manifest: Value) -> Value {
    manifest["mounts"] = json!([{ "volume": manifest["name"], "target": "/data" }]);
    manifest
}

/// A release in which `web` has this version, beside `others`.
fn release(tag: u32, web: Value, others: &[Value]) -> Command {
    let others = others.iter().map(|manifest| member(manifest.clone(), 1, &[]));
    deploy(others.chain([member(web, tag, &[])]).collect())
}

/// An app that has had a request per second for two minutes.
fn live(web: Value, others: &[Value], seed: u64) -> Cluster {
    let mut cluster = Cluster::with_managers(3, 3, seed);
    cluster.set_requests(1.0);
    cluster.remember_requests();
    cluster.request(release(1, web, others)).unwrap();
    assert_eq!(finish(&mut cluster), Outcome::Succeeded);
    cluster.advance(secs(120));
    cluster
}

fn service<'c>(cluster: &'c Cluster, name: &str) -> &'c Service {
    cluster.state().service_named(&name.parse().unwrap()).unwrap()
}

/// Checks that `condition` comes true within this many seconds.
#[track_caller]
fn within(cluster: &mut Cluster, seconds: u64, condition: impl Fn(&Cluster) -> bool) {
    let deadline = cluster.elapsed() + secs(seconds);
    while !condition(cluster) {
        let rollout = service(cluster, "web").latest_rollout();
        assert!(cluster.elapsed() < deadline, "{:#?}", rollout.map(|rollout| &rollout.timeline));
        cluster.advance(Duration::from_millis(500));
    }
}

fn is_rolled_back(cluster: &Cluster) -> bool {
    service(cluster, "web").current == V1
}

#[test]
fn version_that_fails_while_visitors_wait_gets_a_quick_verdict() {
    // One that has changed its data must also have been idle for a while.
    for (converts_at, seconds) in [("never", 15), ("start", 22)] {
        let mut cluster = live(with_volume(web(&json!({}))), &[], 1);
        let env = json!({ "FRONT_PAGE_STATUS": "500", "CONVERTS_AT": converts_at });
        cluster.request(release(2, with_volume(web(&env)), &[])).unwrap();

        within(&mut cluster, 15, |cluster| {
            cluster.state().tasks().any(|task| task.revision == V2 && task.is_routable())
        });
        within(&mut cluster, seconds, is_rolled_back);
        assert_eq!(finish(&mut cluster), Outcome::RolledBack, "{converts_at}");
    }
}

#[test]
fn pages_that_have_only_failed_need_no_long_probation() {
    for seed in 1..=10 {
        let mut cluster = live(web(&json!({})), &[], seed);
        for page in ["/products/42", "/search", "/checkout"] {
            cluster.disturb(&format!("errors:v2:{page}=100%").parse().unwrap()).unwrap();
        }
        cluster.request(release(2, web(&json!({})), &[])).unwrap();

        within(&mut cluster, 5, |cluster| service(cluster, "web").current == V2);
        within(&mut cluster, 60, is_rolled_back);
    }
}

#[test]
fn old_version_that_a_migration_has_broken_only_returns_on_request() {
    let mut cluster = live(web(&json!({ "DB_HOST": "db" })), &[], 1);
    let migrating = web(&json!({ "DB_HOST": "db", "OLDER_STATUS": "500" }));
    cluster.request(release(2, migrating, &[])).unwrap();
    assert_eq!(finish(&mut cluster), Outcome::Succeeded);

    cluster.request(rollback()).unwrap();
    assert_eq!(finish(&mut cluster), Outcome::RolledBack);
    assert_eq!(service(&cluster, "web").stable, Some(V2));
    assert!(last(&cluster).failure.unwrap().1.contains("--accept older-image"));

    let anyway = Command::RollbackService {
        service: service(&cluster, "web").id,
        rollout: None,
        to: None,
        back: Back::Immediate,
        by: Actor::named("ann"),
        reason: String::new(),
    };
    cluster.request(accepting("older-image", anyway)).unwrap();
    within(&mut cluster, 120, |cluster| service(cluster, "web").rollout.is_none());
    let web = service(&cluster, "web");
    assert_eq!(web.stable, Some(V1));
    assert!(web.past.last().unwrap().end.as_ref().unwrap().reason.contains("the site is down"));
}

#[test]
fn broken_page_keeps_the_new_version_if_the_old_one_has_failed() {
    for seed in 1..=5 {
        let mut cluster = live(web(&json!({ "DB_HOST": "db" })), &[], seed);
        cluster.disturb(&"errors:v2:/search=100%".parse().unwrap()).unwrap();
        let migrating = web(&json!({ "DB_HOST": "db", "OLDER_STATUS": "500" }));
        cluster.request(release(2, migrating, &[])).unwrap();

        within(&mut cluster, 120, |cluster| {
            let rollout = service(cluster, "web").rollout.as_ref();
            rollout.is_some_and(|rollout| rollout.pauses.contains_key(&Pause::OldVersionFails))
        });
        assert_eq!(service(&cluster, "web").current, V2);
    }
}

#[test]
fn rollback_that_leaves_the_site_down_is_no_success() {
    let mut cluster = live(web(&json!({ "DB_HOST": "db" })), &[], 1);
    cluster.set_behaviour(V2, Behaviour::NeverReady);
    cluster.request(release(2, web(&json!({ "OLDER_STATUS": "500" })), &[])).unwrap();

    finish(&mut cluster);
    assert!(last(&cluster).outage.unwrap().contains("returns 500"));
}

#[test]
fn only_clients_that_fail_are_restarted_with_their_database() {
    let db = with_volume(json!({ "name": "db", "image": "postgres" }));
    let worker = json!({ "name": "worker", "image": "jobs", "env": { "URL": "pg://db:5432" } });

    let failing = web(&json!({ "NEVER_RECONNECTS": "1" }));
    let self_contained = with_volume(failing.clone());

    for (manifest, restarts) in [(web(&json!({})), 0), (failing, 1), (self_contained, 0)] {
        let mut cluster = live(manifest, &[db.clone(), worker.clone()], 1);
        let id = service(&cluster, "db").id;
        cluster.request(Command::RestartService { service: id, by: Actor::named("ann") }).unwrap();
        within(&mut cluster, 30, |cluster| service(cluster, "web").round == restarts);

        cluster.disturb(&"leader-change@1s".parse().unwrap()).unwrap();
        cluster.advance(secs(300));
        let rounds = ["web", "worker", "db"].map(|name| service(&cluster, name).round);
        assert_eq!(rounds, [restarts, 0, 1]);

        cluster.advance(secs(3_600));
        assert!(service(&cluster, "web").baseline.is_none());
    }
}

#[test]
fn old_task_serves_until_the_new_image_has_arrived() {
    let mut cluster = live(with_volume(web(&json!({}))), &[], 1);
    let serving = cluster.serving(service(&cluster, "web").id);
    cluster.set_behaviour(V2, Behaviour::NoImage);
    cluster.request(release(2, with_volume(web(&json!({}))), &[])).unwrap();

    assert_eq!(finish(&mut cluster), Outcome::RolledBack);
    assert_eq!(cluster.serving(service(&cluster, "web").id), serving);
}

#[test]
fn only_stateless_tasks_leave_a_machine_that_shuts_down() {
    let db = with_volume(json!({ "name": "db", "image": "postgres" }));
    let mut cluster = live(web(&json!({})), &[db], 1);
    let home = |cluster: &Cluster, name: &str| {
        let mut tasks = cluster.state().tasks_of(service(cluster, name).id);
        tasks.find(|task| task.is_live()).unwrap().node
    };
    let (web_home, db_home) = (home(&cluster, "web"), home(&cluster, "db"));

    cluster.announce_shutdown(web_home);
    cluster.announce_shutdown(db_home);
    within(&mut cluster, 30, |cluster| {
        assert!(!cluster.serving(service(cluster, "web").id).is_empty());
        home(cluster, "web") != web_home
    });
    assert_eq!(home(&cluster, "db"), db_home);
}

#[test]
fn snapshot_that_a_new_leader_interrupts_is_repeated() {
    for seed in 1..=10 {
        let mut cluster = live(with_volume(web(&json!({}))), &[], seed);
        let env = json!({ "FRONT_PAGE_STATUS": "500", "CONVERTS_AT": "start" });
        cluster.request(release(2, with_volume(web(&env)), &[])).unwrap();

        let undo = |cluster: &Cluster| Some(service(cluster, "web").rollout.as_ref()?.data.undo);
        while undo(&cluster) != Some(Undo::Saving) {
            assert!(cluster.elapsed() < secs(600), "seed {seed} takes no snapshot");
            cluster.advance(Duration::from_millis(10));
        }
        cluster.disturb(&"leader-change@0s".parse().unwrap()).unwrap();

        within(&mut cluster, 120, is_rolled_back);
        assert_eq!(finish(&mut cluster), Outcome::RolledBack, "seed {seed}");
    }
}

#[test]
fn update_of_a_client_saves_its_database_first() {
    for (volume, when, is_released) in
        [("data", "auto", true), ("huge", "auto", true), ("huge", "always", false)]
    {
        let db = json!({
            "name": "db",
            "image": "postgres",
            "mounts": [{ "volume": volume, "target": "/data" }],
            "volume_settings": [{ "volume": volume, "before_release": when }],
        });
        let manifest = web(&json!({ "DB_HOST": "db" }));
        let mut cluster = live(manifest.clone(), &[db], 1);

        let current = service(&cluster, "web");
        let update = Command::UpdateService {
            service: current.id,
            expect: current.generation,
            spec: Box::new(member(manifest, 2, &[]).spec),
            by: Actor::named("ann"),
            cause: String::new(),
        };
        cluster.request(update).unwrap();

        let has_new_task =
            |cluster: &Cluster| cluster.state().tasks().any(|task| task.revision == V2);
        within(&mut cluster, 60, |cluster| has_new_task(cluster) || is_rolled_back(cluster));
        assert_eq!(has_new_task(&cluster), is_released, "{volume}, {when}");

        // The simulator fails to copy a volume named `huge`.
        let is_saved = cluster.state().copies().any(|copy| copy.is_kept());
        assert_eq!(is_saved, volume == "data", "{volume}, {when}");
    }
}

/// What `warren run` requests.
fn run_command(cluster: &Cluster) -> Command {
    let web = service(cluster, "web");
    let change = RunChange::Command {
        revision: web.revision_for_runs(),
        spec: Box::new(RunSpec { args: vec!["import".to_owned()], ..RunSpec::default() }),
        attach: None,
        by: Actor::named("ann"),
    };
    Command::ChangeRuns { service: web.id, change }
}

#[test]
fn restore_never_discards_what_a_command_has_written() {
    let env = json!({ "FRONT_PAGE_STATUS": "500", "CONVERTS_AT": "start" });
    let bad_release = || release(2, with_volume(web(&env)), &[]);
    let undo = |cluster: &Cluster| Some(service(cluster, "web").rollout.as_ref()?.data.undo);

    // Whenever it's requested, it's either refused, over before the snapshot, or the end of the
    // snapshot.
    let mut has_refused = false;
    for delay_ms in (0..12_000).step_by(250) {
        let mut cluster = live(with_volume(web(&json!({}))), &[], 1);
        cluster.request(bad_release()).unwrap();
        cluster.advance(Duration::from_millis(delay_ms));
        has_refused |= cluster.request(run_command(&cluster)).is_err();

        for _ in 0..600 {
            let is_running = service(&cluster, "web").runs.live().any(|run| run.task.is_some());
            let can_restore = matches!(undo(&cluster), Some(Undo::Saved(_) | Undo::Restoring(_)));
            assert!(!(is_running && can_restore), "requested after {delay_ms}ms");
            cluster.advance(Duration::from_millis(50));
        }
    }
    assert!(has_refused);
}

#[test]
fn external_volume_is_not_restored_unasked() {
    let mut cluster = live(with_volume(web(&json!({}))), &[], 1);
    let env = json!({ "FRONT_PAGE_STATUS": "500", "CONVERTS_AT": "start" });
    let mut new = member(with_volume(web(&env)), 2, &[]);
    new.external_volumes = ["web".parse().unwrap()].into();
    cluster.request(deploy(vec![new])).unwrap();

    within(&mut cluster, 120, |cluster| {
        service(cluster, "web").rollout.as_ref().is_some_and(|live| live.is_held_for_data())
    });
    assert_eq!(service(&cluster, "web").revision_for_runs(), V2);
}

#[test]
fn rollback_checks_pages_although_the_update_has_skipped_them() {
    let mut cluster = live(with_volume(web(&json!({}))), &[], 1);
    let mut unchecked = with_volume(web(&json!({ "OLDER_STATUS": "500" })));
    unchecked["update"] = json!({ "analysis": "off" });
    cluster.request(release(2, unchecked, &[])).unwrap();
    assert_eq!(finish(&mut cluster), Outcome::Succeeded);

    cluster.request(accepting("older-image", rollback())).unwrap();
    assert_eq!(finish(&mut cluster), Outcome::Failed);
}

#[test]
fn restart_only_succeeds_once_the_pages_work() {
    let db = with_volume(json!({ "name": "db", "image": "postgres" }));
    let failing = with_volume(web(&json!({ "NEVER_RECONNECTS": "1" })));

    for (manifest, works) in [(web(&json!({})), true), (failing, false)] {
        let mut cluster = live(manifest, std::slice::from_ref(&db), 1);
        let id = service(&cluster, "db").id;
        cluster.request(Command::RestartService { service: id, by: Actor::named("ann") }).unwrap();
        assert!(service(&cluster, "db").unchecked_since.is_some());

        let is_checked = |cluster: &Cluster| service(cluster, "db").unchecked_since.is_none();
        let is_down = |cluster: &Cluster| cluster.report().failing_pages.contains_key(&id);
        within(&mut cluster, 60, |cluster| is_checked(cluster) || is_down(cluster));
        assert_eq!(is_checked(&cluster), works);
    }
}

#[test]
fn pages_get_more_time_while_another_restarted_service_is_starting() {
    let stores = ["db", "cache"].map(|name| with_volume(json!({ "name": name, "image": name })));
    let mut cluster = live(with_volume(web(&json!({ "NEVER_RECONNECTS": "1" }))), &stores, 1);
    let restart = |cluster: &mut Cluster, name: &str| {
        let service = service(cluster, name).id;
        cluster.request(Command::RestartService { service, by: Actor::named("ann") }).unwrap();
    };
    let is_down = |cluster: &Cluster| !cluster.report().failing_pages.is_empty();

    restart(&mut cluster, "db");
    within(&mut cluster, 60, is_down);

    cluster.set_behaviour(V1, Behaviour::Slow { by: secs(100) });
    restart(&mut cluster, "cache");
    for _ in 0..11 {
        cluster.advance(secs(10));
        assert!(!is_down(&cluster), "after {:?}", cluster.elapsed());
    }
    within(&mut cluster, 60, is_down);
}

#[test]
fn nodes_that_an_update_may_exclude_get_no_image() {
    for (constraints, is_fetched) in [(json!([]), true), (json!(["node.role==manager"]), false)] {
        let mut manifest = web(&json!({}));
        manifest["update"] = json!({ "strategy": "recreate" });
        let mut cluster = live(manifest.clone(), &[], 1);

        manifest["placement"] = json!({ "constraints": constraints });
        cluster.request(release(2, manifest, &[])).unwrap();

        let mut was_asked = false;
        for _ in 0..2_000 {
            was_asked |= cluster.state().next_image(service(&cluster, "web"), V1).is_some();
            cluster.advance(Duration::from_millis(5));
        }
        assert_eq!(was_asked, is_fetched);
    }
}
