//! Ways to a hazard that random histories don't take.

use crate::history::{by, secs};
use crate::releases::{accepting, change, deploy, finish, last, member, refused_hazards, rollback};
use crate::volumes::{set_up_backups, uploaded};
use serde_json::{Value, json};
use warren_core::command::Command;
use warren_core::id::{RevisionNumber, ServiceId};
use warren_core::leader::transfers::advance;
use warren_core::objects::app::{AppChange, Condition, Member, Outcome, Progress};
use warren_core::objects::transfer::{
    CopyReport, TransferChange, TransferPhase, TransferRequest, TransferStep,
};
use warren_core::rollout::Back;
use warren_sim::{Behaviour, Cluster};

fn db(update: &Value) -> Value {
    json!({
        "name": "db",
        "image": "pg",
        "env": { "CONVERTS_AT": "start" },
        "mounts": [{ "volume": "data", "target": "/data" }],
        "update": update,
    })
}

fn release(tag: u32, update: &Value) -> Command {
    deploy(vec![member(db(update), tag, &[])])
}

fn cluster_after(releases: &[Command]) -> Cluster {
    let mut cluster = Cluster::new(1, 1);
    for release in releases {
        cluster.request(release.clone()).unwrap();
        assert_eq!(finish(&mut cluster), Outcome::Succeeded);
        cluster.advance(secs(600));
    }
    cluster
}

fn db_id(cluster: &Cluster) -> ServiceId {
    cluster.state().service_named(&"db".parse().unwrap()).unwrap().id
}

#[test]
fn first_version_of_a_recreated_service_counts_although_it_fails() {
    let mut cluster = cluster_after(&[release(1, &json!({}))]);
    cluster.request(Command::DeleteService { service: db_id(&cluster), by: by() }).unwrap();
    cluster.advance(secs(60));

    cluster.set_behaviour(RevisionNumber(1), Behaviour::Crash { after: secs(1) });
    cluster.request(release(2, &json!({}))).unwrap();
    assert_ne!(finish(&mut cluster), Outcome::Succeeded);

    assert_eq!(refused_hazards(&mut cluster, release(1, &json!({}))), "older-image:db");
}

#[test]
fn old_version_can_not_vouch_for_the_data_of_a_newer_one() {
    let reads_anything = json!({ "on_changed_data": "rollback" });
    let mut cluster = cluster_after(&[release(1, &reads_anything), release(2, &json!({}))]);

    assert_eq!(refused_hazards(&mut cluster, rollback()), "older-image:db");
}

#[test]
fn consent_lapses_with_an_update_that_is_cancelled_before_it_starts() {
    let mut cluster = cluster_after(&[release(1, &json!({})), release(2, &json!({}))]);
    let service = db_id(&cluster);
    let current = std::sync::Arc::clone(cluster.state().service(service).unwrap());
    let mut spec = current.spec.clone();
    spec.template.image = "pg:1".parse().unwrap();
    spec.template.env.insert("SETTING".to_owned(), "new".to_owned());
    spec.update.approve = serde_json::from_value(json!({ "min": 1 })).unwrap();
    let update = Command::UpdateService {
        service,
        expect: current.generation,
        spec: Box::new(spec),
        by: by(),
        cause: String::new(),
    };
    cluster.request(accepting("older-image", update)).unwrap();

    let reason = String::new();
    let cancel = Command::RollbackService {
        service,
        rollout: None,
        to: None,
        back: Back::Immediate,
        by: by(),
        reason,
    };
    cluster.request(cancel).unwrap();
    cluster.advance(secs(60));

    assert_eq!(refused_hazards(&mut cluster, rollback()), "older-image:db");
}

#[test]
fn new_image_may_still_convert_its_data_as_it_stops() {
    let release = |tag, setting: &str| {
        let mut db = db(&json!({}));
        db["env"] = json!({ "CONVERTS_AT": "stop", "SETTING": setting });
        member(db, tag, &[])
    };
    let mut cluster = cluster_after(&[deploy(vec![release(1, "old")])]);
    cluster.set_behaviour(RevisionNumber(2), Behaviour::NeverReady);
    cluster.request(deploy(vec![release(2, "old")])).unwrap();
    cluster.advance(secs(30));

    // This is no rollback, so nothing would watch the new task while it stops.
    let service = db_id(&cluster);
    let current = std::sync::Arc::clone(cluster.state().service(service).unwrap());
    let mut spec = current.spec.clone();
    spec.template = release(1, "other").spec.template;
    let update = Command::UpdateService {
        service,
        expect: current.generation,
        spec: Box::new(spec),
        by: by(),
        cause: String::new(),
    };
    assert_eq!(refused_hazards(&mut cluster, update), "interrupts-migration:db,older-image:db");
}

#[test]
fn database_is_not_restarted_under_a_migration_job() {
    let job = json!({ "name": "migrate", "image": "shop", "mode": "job", "args": ["true"] });
    let members = |tag| {
        vec![member(db(&json!({})), 1, &[]), member(job.clone(), tag, &[("db", Condition::Ready)])]
    };
    let mut cluster = cluster_after(&[deploy(members(1))]);
    cluster.request(deploy(members(2))).unwrap();
    while !last(&cluster).steps.iter().any(|step| step.progress == Progress::Running) {
        assert_eq!(last(&cluster).outcome(), None);
        cluster.advance(std::time::Duration::from_millis(50));
    }

    let restart = Command::RestartService { service: db_id(&cluster), by: by() };
    assert_eq!(refused_hazards(&mut cluster, restart), "interrupts-migration:db");
}

#[test]
fn automatic_rollback_does_not_restart_the_database_under_a_job() {
    let members = |tag: u32, job: &str, worker: &str| {
        let mut db = db(&json!({}));
        db["env"]["SETTING"] = tag.to_string().into();
        let job = json!({ "name": "migrate", "image": "shop", "mode": "job", "args": [job] });
        let worker = json!({ "name": "worker", "image": "shop", "args": [worker] });
        let after = [("db", Condition::Ready)];
        vec![member(db, 1, &[]), member(job, tag, &after), member(worker, tag, &after)]
    };

    for (job, expected) in [("sleep", Outcome::RolledBack), ("hang", Outcome::PartlyRolledBack)] {
        let mut cluster = cluster_after(&[deploy(members(1, "true", "work"))]);
        cluster.request(deploy(members(2, job, "false"))).unwrap();

        let mut has_waited = false;
        while last(&cluster).outcome().is_none() {
            cluster.advance(secs(1));
            let state = cluster.state();
            let migrate = state.service_named(&"migrate".parse().unwrap()).unwrap();
            if migrate.runs.live().next().is_some() {
                assert_eq!(state.service(db_id(&cluster)).unwrap().current, RevisionNumber(2));
                has_waited |= last(&cluster).failure.is_some();
            }
        }
        assert!(has_waited, "the release has to fail while its job runs");
        assert_eq!(finish(&mut cluster), expected, "with {job}");
    }
}

#[test]
fn rollback_of_a_downgrade_is_guarded_like_an_upgrade() {
    let mut older = db(&json!({}));
    older["env"]["SETTING"] = "new".into();
    let downgrade = accepting("older-image", deploy(vec![member(older, 1, &[])]));
    let mut cluster = cluster_after(&[release(1, &json!({})), release(2, &json!({})), downgrade]);

    // The newer image has the lower revision. It converts the data again, and fails.
    let service = db_id(&cluster);
    let to = RevisionNumber(2);
    cluster.set_behaviour(to, Behaviour::Crash { after: secs(1) });
    let reason = String::new();
    let back = Back::Immediate;
    cluster
        .request(Command::RollbackService {
            service,
            rollout: None,
            to: Some(to),
            back,
            by: by(),
            reason,
        })
        .unwrap();
    cluster.advance(secs(900));

    assert_eq!(cluster.broken(), None);
    assert!(!cluster.serving(service).contains(&RevisionNumber(3)));
}

#[test]
fn recreated_service_is_still_too_old_for_its_data() {
    let with = |name: &str, path: &str, update: Value, tag| {
        let mut db = db(&update);
        db["name"] = name.into();
        db["mounts"] = json!([{ "bind": path, "target": "/data" }]);
        deploy(vec![member(db, tag, &[])])
    };
    let first = [with("db", "/srv/db", json!({}), 1), with("db", "/srv/db", json!({}), 2)];
    let mut cluster = cluster_after(&first);
    cluster.request(Command::DeleteService { service: db_id(&cluster), by: by() }).unwrap();
    cluster.advance(secs(60));

    let cases = [
        ("store", "/srv/db", json!({})),
        ("db", "/srv/db/", json!({})),
        ("db", "/srv/db", json!({ "on_changed_data": "rollback" })),
    ];
    for (name, path, update) in cases {
        let refused = refused_hazards(&mut cluster, with(name, path, update, 1));
        assert_eq!(refused, format!("older-image:{name}"), "on {path}");
    }
}

#[test]
fn version_that_never_ran_has_written_nothing() {
    let mut cluster = cluster_after(&[release(1, &json!({}))]);
    let service = db_id(&cluster);
    cluster
        .request(Command::ScaleService { service, expect: None, replicas: 0, by: by() })
        .unwrap();
    cluster.request(release(2, &json!({}))).unwrap();
    assert_eq!(finish(&mut cluster), Outcome::Succeeded);
    cluster.advance(secs(600));

    assert_eq!(refused_hazards(&mut cluster, release(1, &json!({}))), "");
}

fn deploy_and_prune(members: Vec<Member>) -> Command {
    change(AppChange::Release {
        git_remote: String::new(),
        expect: None,
        members,
        node: None,
        prune: true,
        reason: String::new(),
    })
}

#[test]
fn deletion_does_not_interrupt_a_migration() {
    let mut cluster = cluster_after(&[release(1, &json!({}))]);
    cluster.set_behaviour(RevisionNumber(2), Behaviour::Slow { by: secs(200) });
    cluster.request(release(2, &json!({}))).unwrap();
    cluster.advance(secs(60));

    let other = member(json!({ "name": "web", "image": "shop" }), 1, &[]);
    let deletions = [
        Command::DeleteService { service: db_id(&cluster), by: by() },
        change(AppChange::Remove),
        deploy_and_prune(vec![other]),
    ];
    for deletion in deletions {
        assert_eq!(refused_hazards(&mut cluster, deletion), "interrupts-migration:db");
    }
}

#[test]
fn service_does_not_start_empty_after_a_detour() {
    let with = |name: &str, mount: Value, tag| {
        let mut db = db(&json!({}));
        db["name"] = name.into();
        db["mounts"] = json!([mount]);
        deploy_and_prune(vec![member(db, tag, &[])])
    };
    let other_volume = json!({ "volume": "other", "target": "/data" });
    let other_path = json!({ "volume": "data", "target": "/dta" });
    let read_only = json!({ "volume": "data", "target": "/data", "read_only": true });

    let mut cluster = cluster_after(&[release(1, &json!({}))]);
    let renamed = with("store", other_volume.clone(), 1);
    assert_eq!(refused_hazards(&mut cluster, renamed), "leaves-data:store");
    assert_eq!(refused_hazards(&mut cluster, with("db", other_path.clone(), 1)), "leaves-data:db");
    assert_eq!(refused_hazards(&mut cluster, with("db", other_path, 2)), "");

    let mut cluster = cluster_after(&[release(1, &json!({})), with("db", read_only, 1)]);
    assert_eq!(refused_hazards(&mut cluster, with("db", other_volume, 1)), "leaves-data:db");
}

#[test]
fn automatic_rollback_does_not_start_the_old_image_beside_a_job() {
    let members = |tag: u32, job: &str, worker: &str| {
        let mut server =
            db(&json!({ "order": "stop-first", "max_surge": "0", "max_unavailable": "1" }));
        server["env"] = json!({});
        let mut migrate = db(&json!({}));
        migrate["name"] = "migrate".into();
        migrate["mode"] = "job".into();
        migrate["args"] = json!([job]);
        let worker = json!({ "name": "worker", "image": "shop", "args": [worker] });

        let server = member(server, tag, &[("migrate", Condition::Completed)]);
        // Waiting for the cache, the worker only fails once the job has started.
        let cache = member(json!({ "name": "cache", "image": "redis" }), tag, &[]);
        let worker = member(worker, tag, &[("cache", Condition::Ready)]);
        vec![server, member(migrate, tag, &[]), cache, worker]
    };
    let mut cluster = cluster_after(&[deploy(members(1, "true", "work"))]);
    cluster.request(deploy(members(2, "sleep", "false"))).unwrap();

    assert_eq!(finish(&mut cluster), Outcome::Failed);
    assert!(cluster.serving(db_id(&cluster)).is_empty());
}

/// Backs up the database, and returns the command that restores that backup.
fn back_up(cluster: &mut Cluster) -> Command {
    let start =
        |request| Command::ChangeTransfer { change: TransferChange::Start(request), by: by() };
    let volume = cluster.state().volumes().next().unwrap().name.clone();
    cluster.request(set_up_backups()).unwrap();
    cluster.request(start(TransferRequest::Backup(volume.clone()))).unwrap();

    let id = cluster.state().active_transfers().next().unwrap().id;
    let copied = TransferStep::Copied(CopyReport::default());
    cluster.request(advance(id, TransferPhase::Queued, TransferStep::Begin)).unwrap();
    cluster.request(advance(id, TransferPhase::Copying, copied)).unwrap();
    cluster.request(advance(id, TransferPhase::Uploading, uploaded())).unwrap();
    cluster.advance(secs(60));

    let copies = [(volume, id)].into();
    start(TransferRequest::Restore { copies, new_name: None, to: None, accepts_loss: false })
}

fn go_back(cluster: &mut Cluster) {
    cluster.request(accepting("older-image", rollback())).unwrap();
    assert_eq!(finish(cluster), Outcome::Succeeded);
    cluster.advance(secs(600));
}

#[test]
fn backup_from_before_a_rollback_may_have_the_data_of_the_newer_image() {
    let mut cluster = cluster_after(&[release(1, &json!({})), release(2, &json!({}))]);
    let restore = back_up(&mut cluster);
    go_back(&mut cluster);

    assert_eq!(refused_hazards(&mut cluster, restore), "older-image:db");
}

#[test]
fn backup_from_after_a_rollback_is_no_hazard() {
    let mut cluster = cluster_after(&[release(1, &json!({})), release(2, &json!({}))]);
    go_back(&mut cluster);

    let restore = back_up(&mut cluster);
    cluster.request(restore).unwrap();
}

#[test]
fn backup_between_two_rollbacks_may_have_the_data_of_the_newer_image() {
    let mut cluster = cluster_after(&[release(1, &json!({})), release(2, &json!({}))]);
    go_back(&mut cluster);
    cluster.request(release(2, &json!({}))).unwrap();
    assert_eq!(finish(&mut cluster), Outcome::Succeeded);
    cluster.advance(secs(600));

    let restore = back_up(&mut cluster);
    go_back(&mut cluster);
    assert_eq!(refused_hazards(&mut cluster, restore), "older-image:db");
}
