//! Releases of an app under leader changes and lost nodes.

use crate::history::secs;
use crate::managers::draw_plain;
use serde_json::{Value, json};
use std::collections::BTreeSet;
use warren_core::command::{Applied, Command, Entry, Guard, Rejection};
use warren_core::hazard::Consent;
use warren_core::id::{LogIndex, RevisionNumber, TaskId};
use warren_core::objects::app::{
    AppChange, Condition, Member, Outcome, Progress, Release, Transition,
};
use warren_core::objects::service::Actor;
use warren_core::objects::volume::VolumeChange;
use warren_core::observed::Observed;
use warren_core::report::ServiceStatus;
use warren_core::rollout::Back;
use warren_core::scheduler::choose_homes;
use warren_core::split_mix::SplitMix;
use warren_core::time::WallTime;
use warren_sim::{Behaviour, Cluster};

pub(crate) fn member(mut manifest: Value, image: u32, after: &[(&str, Condition)]) -> Member {
    manifest["image"] = format!("{}:{image}", manifest["image"].as_str().unwrap()).into();
    let runs = manifest["mode"] == "job";
    let after = after.iter().map(|(name, condition)| (name.parse().unwrap(), *condition)).collect();
    Member {
        after,
        runs,
        keeps_replicas: true,
        ..Member::new(warren_manifest::parse(manifest).unwrap())
    }
}

/// A database, a migration, a web server and a worker, with these image tags. The migration of 13
/// fails.
fn shop(db: u32, app: u32) -> Vec<Member> {
    let stop_first = json!({ "order": "stop-first", "max_surge": "0", "max_unavailable": "1" });
    let migrated = [("migrate", Condition::Completed)];
    vec![
        member(json!({ "name": "web", "image": "shop", "replicas": 2 }), app, &migrated),
        member(json!({ "name": "worker", "image": "shop", "update": stop_first }), app, &migrated),
        member(
            json!({ "name": "migrate", "image": "shop", "mode": "job", "args": [(app != 13).to_string()] }),
            app,
            &[("db", Condition::Ready)],
        ),
        member(
            json!({ "name": "db", "image": "pg", "mounts": [{ "volume": "data", "target": "/data" }] }),
            db,
            &[],
        ),
    ]
}

pub(crate) fn change(change: AppChange) -> Command {
    Command::ChangeApp { name: "shop".parse().unwrap(), change, by: Actor::named("ann") }
}

pub(crate) fn deploy(members: Vec<Member>) -> Command {
    change(AppChange::Release {
        git_remote: String::new(),
        expect: None,
        members,
        node: None,
        prune: false,
        reason: String::new(),
    })
}

pub(crate) fn rollback() -> Command {
    change(AppChange::Rollback { expect: None, to: None, with_data: false })
}

/// `names` is a list as for `--accept`.
pub(crate) fn accepting(names: &str, command: Command) -> Command {
    command.accepting(names.split(',').map(|name| name.parse().unwrap()).collect())
}

/// The hazards for which a command is refused, as a list for `--accept`. Empty if it's applied.
pub(crate) fn refused_hazards(cluster: &mut Cluster, command: Command) -> String {
    match cluster.request(command) {
        Ok(_) => String::new(),
        Err(Rejection::Unaccepted(hazards)) => Consent::to(&hazards).to_string(),
        Err(other) => panic!("{other}"),
    }
}

pub(crate) fn last(cluster: &Cluster) -> Release {
    Release::clone(cluster.state().apps().next().unwrap().releases.last().unwrap())
}

fn images(cluster: &Cluster) -> [String; 3] {
    let service = |name: &str| cluster.state().service_named(&name.parse().unwrap());
    ["db", "web", "worker"]
        .map(|name| service(name).map(|it| it.spec.template.image.to_string()).unwrap_or_default())
}

pub(crate) fn finish(cluster: &mut Cluster) -> Outcome {
    for _ in 0..4_000 {
        assert_eq!(cluster.broken(), None);
        if let Some(outcome) = last(cluster).outcome() {
            return outcome;
        }
        cluster.advance(secs(1));
    }
    panic!("it never ends: {:#?}\n{:#?}", cluster.report(), last(cluster).failure);
}

fn live(seed: u64) -> Cluster {
    let mut cluster = Cluster::with_managers(3, 4, seed);
    cluster.request(deploy(shop(1, 1))).unwrap();
    assert_eq!(finish(&mut cluster), Outcome::Succeeded, "{:?}", last(&cluster).failure);
    cluster
}

#[test]
fn order_holds_and_a_migration_starts_once_whatever_fails() {
    let mut outcomes = BTreeSet::new();
    for seed in 1..=30 {
        let (mut cluster, mut rng) = (live(seed), SplitMix::new(seed));
        cluster.request(deploy(shop(1, if seed % 3 == 0 { 13 } else { 2 }))).unwrap();
        for _ in 0..90 {
            if rng.between(0, 9) == 0 {
                cluster.inject(&draw_plain(&mut rng));
            }
            cluster.advance(secs(1));
            let state = cluster.state();
            let job = state.service_named(&"migrate".parse().unwrap()).unwrap();
            let has_migrated = job.runs.last_success().is_some_and(|run| run.number == 2);
            let has_new = state.tasks().any(|task| !task.slot.is_run() && task.revision.0 == 2);
            assert!(has_migrated || !has_new, "seed {seed}");
            assert!(job.runs.kept.len() <= 2, "seed {seed}: {:#?}", job.runs);
        }
        cluster.heal();
        cluster.heal_nodes();
        let outcome = finish(&mut cluster);
        let app = if outcome == Outcome::Succeeded { "shop:2" } else { "shop:1" };
        assert_eq!(images(&cluster), ["pg:1", app, app], "seed {seed}: {outcome}");
        let replicas =
            cluster.state().services().filter_map(|service| service.spec.mode.replicas());
        assert_eq!(replicas.sum::<u32>(), 4, "seed {seed}: the worker is still stopped");
        outcomes.insert(outcome.to_string());
    }
    assert_eq!(Vec::from_iter(outcomes), ["rolled-back", "succeeded"]);
}

#[test]
fn no_part_of_a_plan_applies_after_an_earlier_plan() {
    let mut cluster = live(1);
    cluster.request(deploy(shop(1, 2))).unwrap();
    let release = last(&cluster);
    let mut state = cluster.state().clone();
    let now = state.time();
    let mut advance = |guard, to| {
        let command = change(AppChange::Advance { release: release.number, guard, to });
        let index = LogIndex(state.applied().0 + 1);
        state.apply(Entry { index, at: now, wall: WallTime(0), command })
    };

    // This plan timed out, but was committed after all.
    advance(Guard::new(release.seq, now), Transition::Fail(0, "it crashed".to_owned())).unwrap();

    let later = now.after(secs(5));
    let first = Guard::new(release.seq, later);
    for guard in [first, Guard::new(first.next, later)] {
        let result = advance(guard, Transition::End(Outcome::Succeeded));
        assert!(matches!(result, Err(Rejection::Stale(_))), "{result:?}");
    }
}

#[test]
fn database_with_a_new_image_stays_when_the_rest_goes_back() {
    let mut cluster = live(1);
    cluster.request(deploy(shop(2, 13))).unwrap();
    assert_eq!(finish(&mut cluster), Outcome::PartlyRolledBack);
    assert_eq!(images(&cluster), ["pg:2", "shop:1", "shop:1"]);
    assert_eq!(refused_hazards(&mut cluster, rollback()), "older-image:db");
    cluster.request(accepting("older-image:db", rollback())).unwrap();
    assert_eq!(finish(&mut cluster), Outcome::Succeeded);
    assert!(last(&cluster).steps.iter().all(|step| step.run.is_none()));
    assert_eq!(images(&cluster), ["pg:1", "shop:1", "shop:1"]);
}

#[test]
fn rollback_keeps_an_approval_that_a_later_release_added() {
    let mut cluster = Cluster::with_managers(1, 1, 1);
    let plain = json!({ "name": "web", "image": "shop" });
    let gated = json!({ "name": "web", "image": "shop", "update": { "approve": { "min": 1 } } });
    for (manifest, tag) in [(plain.clone(), 1), (plain, 2), (gated, 2)] {
        cluster.request(deploy(vec![member(manifest, tag, &[])])).unwrap();
        assert_eq!(finish(&mut cluster), Outcome::Succeeded);
    }

    let rollback = AppChange::Rollback { expect: None, to: Some(1), with_data: false };
    cluster.request(change(rollback)).unwrap();
    assert_eq!(finish(&mut cluster), Outcome::Succeeded);

    let web = cluster.state().service_named(&"web".parse().unwrap()).unwrap();
    assert_eq!(web.spec.template.image.to_string(), "shop:1");
    assert!(web.spec.update.approve.is_some());
}

#[test]
fn failed_hotfix_returns_to_the_last_release_that_succeeded() {
    let mut cluster = live(2);
    let mut members = shop(1, 2);
    members.push(member(json!({ "name": "cache", "image": "redis" }), 1, &[]));
    cluster.request(deploy(members.clone())).unwrap();
    while last(&cluster).step(&"web".parse().unwrap()).unwrap().1.progress != Progress::Updating {
        cluster.advance(secs(1));
    }
    cluster.set_behaviour(RevisionNumber(3), Behaviour::Crash { after: secs(1) });
    members[0] = shop(1, 3).remove(0);
    cluster.request(deploy(members)).unwrap();
    assert_eq!(finish(&mut cluster), Outcome::RolledBack);
    assert_eq!(images(&cluster), ["pg:1", "shop:1", "shop:1"]);
    cluster.advance(secs(60));
    assert_eq!(cluster.state().services().len(), 4, "the new service is gone");
}

#[test]
fn equal_or_refused_release_changes_nothing() {
    let mut cluster = live(3);
    let web = cluster.state().service_named(&"web".parse().unwrap()).unwrap().id;
    cluster
        .request(Command::ScaleService {
            service: web,
            expect: None,
            replicas: 5,
            by: Actor::warren(),
        })
        .unwrap();
    assert_eq!(
        cluster.request(deploy(shop(1, 1))),
        Ok(Applied::Release { number: 1, changed: false })
    );
    let published = |name| {
        member(
            json!({ "name": name, "image": "x", "publish": [{ "port": "80", "to": "80" }] }),
            1,
            &[],
        )
    };
    let looped = member(json!({ "name": "a", "image": "x" }), 1, &[("a", Condition::Started)]);
    for (members, why) in [
        (shop(2, 2).split_off(1), "--prune"),
        ([shop(2, 2), vec![published("a"), published("b")]].concat(), "a and b both publish"),
        ([shop(2, 2), vec![looped]].concat(), "cycle"),
    ] {
        let refused = cluster.request(deploy(members)).unwrap_err().to_string();
        assert!(refused.contains(why), "{refused}");
    }
    let mut members = shop(1, 1);
    members[3].spec.name = "renamed".parse().unwrap();
    members[3].spec.template.pinned = Some(warren_core::spec::PinnedImage("sha256:9".into()));
    members[2].after.clear();
    let rename = AppChange::Release {
        git_remote: String::new(),
        expect: None,
        members,
        node: None,
        prune: true,
        reason: String::new(),
    };
    let refused = cluster.request(change(rename)).unwrap_err().to_string();
    assert!(refused.contains("keep its image"), "{refused}");
    assert_eq!((last(&cluster).number, cluster.state().services().len()), (1, 4));
}

#[test]
fn app_cannot_lie_in_wait_for_the_volume_of_another() {
    let mut cluster = Cluster::with_managers(3, 4, 1);
    let mut release = |app: &str, replicas: u32| {
        let mounts = json!([{ "volume": "shop_admin_data", "target": "/data" }]);
        let manifest =
            json!({ "name": app, "image": "pg", "replicas": replicas, "mounts": mounts });
        let members = vec![member(manifest, 1, &[])];
        let change = AppChange::Release {
            git_remote: String::new(),
            expect: None,
            members,
            node: None,
            prune: false,
            reason: String::new(),
        };
        cluster.request(Command::ChangeApp {
            name: app.parse().unwrap(),
            change,
            by: Actor::named("ann"),
        })
    };
    release("shop", 0).unwrap();
    let refused = release("shop-admin", 1).unwrap_err().to_string();
    assert!(refused.contains("belongs to the app shop"), "{refused}");
}

#[test]
fn second_app_only_writes_to_a_volume_that_it_calls_external() {
    for (read_only, is_external) in [(false, false), (true, false), (false, true)] {
        let mounts = json!([{ "volume": "data", "target": "/data", "read_only": read_only }]);
        let mut db = member(json!({ "name": "other-db", "image": "pg", "mounts": mounts }), 1, &[]);
        if is_external {
            db.external_volumes.push("data".parse().unwrap());
        }

        let mut cluster = live(1);
        let change = AppChange::Release {
            git_remote: String::new(),
            expect: None,
            members: vec![db],
            node: None,
            prune: false,
            reason: String::new(),
        };
        let result = cluster.request(Command::ChangeApp {
            name: "staging".parse().unwrap(),
            change,
            by: Actor::named("ann"),
        });
        assert_eq!(result.is_ok(), read_only || is_external, "{result:?}");
        cluster.request(deploy(shop(1, 2))).unwrap();
    }
}

#[test]
fn external_volume_is_never_created_again_empty() {
    let by = || Actor::named("ann");
    let change = |change| Command::ChangeVolume { name: "data".parse().unwrap(), change, by: by() };
    let mut cluster = Cluster::new(1, 1);
    let node = cluster.state().nodes().next().unwrap().id;
    cluster.request(change(VolumeChange::Created(Some(node)))).unwrap();

    let mounts = json!([{ "volume": "data", "target": "/data" }]);
    let mut db = member(json!({ "name": "db", "image": "pg", "mounts": mounts }), 1, &[]);
    db.external_volumes.push("data".parse().unwrap());
    cluster.request(deploy(vec![db])).unwrap();
    assert_eq!(finish(&mut cluster), Outcome::Succeeded);

    // Scaling up would create it.
    let service = cluster.state().services().next().unwrap().id;
    let scale = |replicas| Command::ScaleService { service, expect: None, replicas, by: by() };
    cluster.request(scale(0)).unwrap();
    cluster.advance(secs(600));
    let refused = cluster.request(change(VolumeChange::Deleted)).unwrap_err().to_string();
    assert!(refused.contains("db needs the external volume data"), "{refused}");
    cluster.request(scale(1)).unwrap();
    cluster.advance(secs(60));

    // So would a rollback.
    let db = member(json!({ "name": "db", "image": "pg" }), 1, &[]);
    cluster.request(accepting("leaves-data", deploy(vec![db]))).unwrap();
    while cluster.state().service(service).unwrap().rollout.is_some()
        || last(&cluster).end.is_none()
    {
        cluster.request(change(VolumeChange::Deleted)).unwrap_err();
        cluster.advance(secs(1));
    }
    assert_eq!(finish(&mut cluster), Outcome::Succeeded);
    cluster.advance(secs(600));
    cluster.request(change(VolumeChange::Deleted)).unwrap();

    let rollback = Command::RollbackService {
        service,
        rollout: None,
        to: None,
        back: Back::Immediate,
        by: by(),
        reason: String::new(),
    };
    let refused = cluster.request(rollback).unwrap_err().to_string();
    assert!(refused.contains("the external volume data doesn't exist"), "{refused}");
}

#[test]
fn release_that_only_scales_up_waits_for_the_new_tasks() {
    let (mut cluster, mut members) = (live(4), shop(1, 1));
    let web = json!({ "name": "web", "image": "shop", "replicas": 9, "placement": { "max_per_node": 1 } });
    members[0] = Member { keeps_replicas: false, ..member(web, 1, &[]) };
    cluster.request(deploy(members)).unwrap();
    assert_eq!(finish(&mut cluster), Outcome::RolledBack);
}

fn with_volume(name: &str, image: &str, tag: u32) -> Member {
    let mounts = json!([{ "volume": name, "target": "/data" }]);
    member(json!({ "name": name, "image": image, "mounts": mounts }), tag, &[])
}

/// The running tasks of a service.
fn running(cluster: &Cluster, name: &str) -> Vec<TaskId> {
    let state = cluster.state();
    let service = state.service_named(&name.parse().unwrap()).unwrap();
    state.tasks_of(service.id).filter(|task| task.is_routable()).map(|task| task.id).collect()
}

#[test]
fn data_stays_together_but_peers_are_spread_and_keep_their_quorum() {
    const PEERS: [&str; 3] = ["etcd1", "etcd2", "etcd3"];
    let mut cluster = Cluster::with_managers(3, 4, 1);
    let release = |cluster: &mut Cluster, tag| {
        let mut members = vec![with_volume("db", "pg", 1), with_volume("web", "shop", 1)];
        members.extend(PEERS.map(|name| with_volume(name, "etcd", tag)));
        choose_homes(cluster.state(), &Observed::default(), &mut members);
        cluster.request(deploy(members)).unwrap();
    };

    release(&mut cluster, 1);
    assert_eq!(finish(&mut cluster), Outcome::Succeeded);
    let home = |name: &str| cluster.state().volume(&name.parse().unwrap()).unwrap().node;
    assert_eq!(home("db"), home("web"));
    assert_eq!(BTreeSet::from(PEERS.map(home)).len(), 3);

    release(&mut cluster, 2);
    for _ in 0..3_000 {
        cluster.advance(secs(1) / 10);
        assert!(PEERS.iter().flat_map(|name| running(&cluster, name)).count() >= 2);
    }
    assert_eq!(finish(&mut cluster), Outcome::Succeeded);
}

#[test]
fn dependent_restarts_with_its_database_only_if_it_asks_to() {
    let members = |tag| {
        let dependent = |name: &str| {
            member(json!({ "name": name, "image": name }), 1, &[("db", Condition::Ready)])
        };
        let web = Member { restarts_with: vec!["db".parse().unwrap()], ..dependent("web") };
        vec![with_volume("db", "pg", tag), web, dependent("worker")]
    };
    let mut cluster = Cluster::with_managers(3, 4, 1);
    let mut tasks_after = |tag| {
        cluster.request(deploy(members(tag))).unwrap();
        assert_eq!(finish(&mut cluster), Outcome::Succeeded);
        ["web", "worker"].map(|name| running(&cluster, name).into_iter().max())
    };

    let [web, worker] = tasks_after(1);
    let updated = tasks_after(2);
    assert!(updated[0] > web && updated[1] == worker);
    assert_eq!(tasks_after(2), updated);
}

#[test]
fn reordering_mounts_and_ports_is_no_change() {
    let mounts =
        json!([{ "volume": "one", "target": "/one" }, { "volume": "two", "target": "/two" }]);
    let ports = json!([{ "container": 1 }, { "container": 2 }]);
    let mut db =
        member(json!({ "name": "db", "image": "pg", "mounts": mounts, "ports": ports }), 1, &[]);
    let mut cluster = Cluster::with_managers(3, 4, 1);
    cluster.request(deploy(vec![db.clone()])).unwrap();
    assert_eq!(finish(&mut cluster), Outcome::Succeeded);

    db.spec.template.mounts.reverse();
    db.spec.template.ports.reverse();
    cluster.request(deploy(vec![db])).unwrap();
    assert_eq!(last(&cluster).number, 1);
}

#[test]
fn stopped_app_has_no_tasks_until_it_is_started_or_released() {
    let services = ["db", "migrate", "web", "worker"];
    let set_stopped = |stopped| {
        let services = services.map(|name| name.parse().unwrap()).into();
        change(AppChange::SetStopped { services, stopped })
    };
    let counts = |cluster: &Cluster| services.map(|name| running(cluster, name).len());

    let mut cluster = live(1);
    for start in [set_stopped(false), deploy(shop(1, 1)), deploy(shop(2, 2)), set_stopped(false)] {
        cluster.request(set_stopped(true)).unwrap();
        cluster.advance(secs(600));
        assert_eq!(cluster.broken(), None);
        assert_eq!(counts(&cluster), [0; 4]);

        cluster.request(start).unwrap();
        assert_eq!(finish(&mut cluster), Outcome::Succeeded);
        cluster.advance(secs(60));
        assert_eq!(counts(&cluster), [1, 0, 2, 1]);
    }
    assert_eq!(images(&cluster), ["pg:2", "shop:2", "shop:2"]);
}

#[test]
fn release_of_a_stopped_app_does_not_start_the_old_version() {
    let publish = json!([{ "port": "80", "to": "80", "protocol": "http" }]);
    let site = |image| {
        deploy(vec![member(
            json!({ "name": "web", "image": "shop", "publish": publish }),
            image,
            &[],
        )])
    };

    let mut cluster = Cluster::with_managers(3, 4, 1);
    cluster.request(site(1)).unwrap();
    finish(&mut cluster);
    let services = vec!["web".parse().unwrap()];
    cluster.request(change(AppChange::SetStopped { services, stopped: true })).unwrap();
    cluster.advance(secs(600));

    cluster.request(site(2)).unwrap();
    for _ in 0..60 {
        cluster.advance(secs(1));
        assert!(cluster.state().tasks().all(|task| task.revision.0 == 2 || !task.is_live()));
    }
    assert_eq!(finish(&mut cluster), Outcome::Succeeded);
}

#[test]
fn slow_crash_loop_never_shows_as_running() {
    let mut cluster = live(1);
    let worker = cluster.state().service_named(&"worker".parse().unwrap()).unwrap().id;
    let status = |cluster: &Cluster| cluster.report().services[&worker].status;

    // The sixth crash replaces the task.
    for crashes in 1..=9 {
        let task = running(&cluster, "worker").into_iter().next().unwrap();
        cluster.kill(task);
        cluster.advance(secs(45));
        assert_eq!(status(&cluster) == ServiceStatus::CrashLooping, crashes > 1, "{crashes}");
        assert_eq!(cluster.report().services[&worker].waits.is_empty(), crashes == 1);
        for wait in &cluster.report().services[&worker].waits {
            assert!(wait.reason.to_string().contains("exit code 1"), "{crashes}: {wait:?}");
        }
    }

    cluster.advance(secs(90));
    assert_eq!(status(&cluster), ServiceStatus::Running);
}

#[test]
fn worker_that_exits_after_each_batch_is_not_crash_looping() {
    let mut cluster = Cluster::new(1, 1);
    let worker = json!({ "name": "worker", "image": "shop", "args": ["sleep"] });
    cluster.request(deploy(vec![member(worker, 1, &[])])).unwrap();
    assert_eq!(finish(&mut cluster), Outcome::Succeeded);

    let mut statuses = Vec::new();
    for _ in 0..900 {
        cluster.advance(secs(1));
        statuses.extend(cluster.report().services.values().map(|service| service.status));
    }
    let restarts: Vec<_> = cluster.observed().tasks.values().map(|task| task.restarts).collect();
    assert_eq!(restarts, [1]);
    assert!(!statuses.contains(&ServiceStatus::CrashLooping));
}

#[test]
fn app_only_has_the_names_that_compose_would_give_it() {
    let may_name = |app: &str, volume: &str| {
        app.parse::<warren_core::spec::AppName>().unwrap().may_name(&volume.parse().unwrap())
    };
    assert!(may_name("shop", "shop_data") && may_name("my-shop", "my_shop_data"));
    assert!(!may_name("shop", "shop-admin_data") && !may_name("shop", "shop"));
}

#[test]
fn migration_that_changed_while_switched_off_runs_once_it_is_on() {
    let mut cluster = live(1);
    let mut switched_off = shop(1, 2);
    for member in &mut switched_off {
        member.runs = false;
        member.after.retain(|(name, _)| name.as_str() != "migrate");
    }
    cluster.request(deploy(switched_off)).unwrap();
    assert_eq!(finish(&mut cluster), Outcome::Succeeded);

    cluster.request(deploy(shop(1, 2))).unwrap();
    assert!(last(&cluster).steps.iter().any(|step| step.member.runs));
}
