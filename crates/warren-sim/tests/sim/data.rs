//! Releases of images that convert data. The simulator itself checks that no older image gets that
//! data (I22).

use crate::history::{by, secs};
use crate::managers::draw_plain;
use crate::releases::{accepting, change, deploy, finish, last, member, refused_hazards, rollback};
use crate::volumes::{set_up_backups, uploaded};
use serde_json::{Value, json};
use warren_core::command::Command;
use warren_core::id::{CopyId, RevisionNumber};
use warren_core::leader::transfers::advance;
use warren_core::objects::app::{AppChange, Condition, Member, Outcome};
use warren_core::objects::data_step::DataProgress;
use warren_core::objects::service::Service;
use warren_core::objects::transfer::{
    CopyReport, TransferChange, TransferPhase, TransferRequest, TransferStep,
};
use warren_core::objects::volume_copy::CopyCause;
use warren_core::problems::{Facts, Impact, ProblemKind};
use warren_core::split_mix::SplitMix;
use warren_core::units::Bytes;
use warren_sim::{Behaviour, Cluster};

const V2: RevisionNumber = RevisionNumber(2);

/// A site that Warren never restores by itself.
fn web(converts_at: &str) -> Value {
    json!({
        "update": { "on_changed_data": "pause" },
        "name": "web",
        "image": "shop",
        "env": { "CONVERTS_AT": converts_at },
        "publish": [{ "port": "8000", "to": "80" }],
        "mounts": [{ "volume": "data", "target": "/data" }],
    })
}

fn release(tag: u32, manifests: &[Value]) -> Command {
    deploy(manifests.iter().map(|manifest| member(manifest.clone(), tag, &[])).collect())
}

/// Releases version 1 of the manifests, and then starts to release a version 2 that behaves like
/// this.
fn updating(manifests: &[Value], how: Behaviour, seed: u64) -> Cluster {
    let mut cluster = Cluster::with_managers(3, 4, seed);
    cluster.request(release(1, manifests)).unwrap();
    assert_eq!(finish(&mut cluster), Outcome::Succeeded);
    cluster.set_behaviour(V2, how);
    cluster.request(release(2, manifests)).unwrap();
    cluster
}

fn service(cluster: &Cluster) -> &Service {
    cluster.state().service_named(&"web".parse().unwrap()).unwrap()
}

fn is_held(cluster: &Cluster) -> bool {
    service(cluster).rollout.as_ref().is_some_and(|live| live.is_held_for_data())
}

#[test]
fn long_migration_is_left_to_finish() {
    let with_database = json!({ "name": "web", "image": "shop", "env": { "DB_HOST": "db" } });
    let mut by_default = web("start");
    by_default["update"] = json!({});

    for manifest in [web("start"), by_default, with_database] {
        let mut cluster = updating(&[manifest], Behaviour::Slow { by: secs(900) }, 1);
        cluster.advance(secs(400));
        assert!(is_held(&cluster) && cluster.state().may_be_migrating(service(&cluster)));

        cluster.disturb(&"leader-change@1s".parse().unwrap()).unwrap();
        assert_eq!(finish(&mut cluster), Outcome::Succeeded);
        assert_eq!(cluster.state().tasks().filter(|task| task.revision == V2).count(), 1);
    }
}

#[test]
fn failure_rolls_back_if_the_data_is_unchanged_or_the_user_allows_it() {
    let mut allowed = web("start");
    allowed["update"] = json!({ "on_changed_data": "rollback" });
    let crash = Behaviour::Crash { after: secs(1) };
    for (manifest, how) in [
        (web("never"), crash),
        (web("never"), Behaviour::NeverReady),
        (web("start"), Behaviour::NoImage),
        (allowed, crash),
    ] {
        assert_eq!(finish(&mut updating(&[manifest], how, 1)), Outcome::RolledBack, "{how:?}");
    }
}

#[test]
fn changed_data_only_goes_back_on_request() {
    for (moment, how) in
        [("start", Behaviour::Crash { after: secs(1) }), ("stop", Behaviour::NeverReady)]
    {
        let mut cluster = updating(&[web(moment)], how, 1);
        cluster.advance(secs(1_000));
        assert!(is_held(&cluster), "{moment}");
        cluster.request(release(1, &[web(moment)])).unwrap_err();

        assert_eq!(refused_hazards(&mut cluster, rollback()), "older-image:web");
        cluster.request(accepting("older-image:web", rollback())).unwrap();
        assert_eq!(finish(&mut cluster), Outcome::Succeeded, "{moment}");
    }
}

#[test]
fn broken_version_that_serves_for_lack_of_another_does_not_count_as_working() {
    let mut cluster = Cluster::with_managers(3, 4, 1);
    cluster.request(release(1, &[web("start")])).unwrap();
    assert_eq!(finish(&mut cluster), Outcome::Succeeded);
    assert_eq!(impact_of_pages(&cluster), None);

    let mut broken = web("start");
    broken["env"]["FRONT_PAGE_STATUS"] = json!("500");
    cluster.request(release(2, &[broken])).unwrap();
    cluster.advance(secs(300));
    let id = service(&cluster).id;
    assert!(is_held(&cluster) && !cluster.serving(id).is_empty());
    assert_eq!(impact_of_pages(&cluster), Some(Impact::Broken));

    // When it starts again, there must be no moment in which it seems to work.
    let task = cluster.state().tasks_of(id).find(|task| task.is_live()).unwrap().id;
    cluster.kill(task);
    for _ in 0..240 {
        cluster.advance(secs(1) / 2);
        let is_ready = cluster.report_now().services[&id].ready > 0;
        assert!(!is_ready || impact_of_pages(&cluster).is_some(), "{:?}", cluster.elapsed());
    }
    assert_eq!(impact_of_pages(&cluster), Some(Impact::Broken));

    cluster.request(accepting("older-image:web", rollback())).unwrap();
    assert_eq!(finish(&mut cluster), Outcome::Succeeded);
    assert_eq!(impact_of_pages(&cluster), None);
}

/// What the cluster says about the pages of `web` to a command that waits for it.
fn impact_of_pages(cluster: &Cluster) -> Option<Impact> {
    let facts = Facts {
        state: cluster.state(),
        observed: cluster.observed(),
        report: &cluster.report_now(),
        is_leader: true,
        now: cluster.now(),
        wall: cluster.wall(),
        certificates: &[],
    };
    let problems = facts.problems_of(&[service(cluster)]);
    let about_pages = problems.iter().find(|problem| problem.kind == ProblemKind::FailingPages);
    about_pages.map(|problem| problem.impact)
}

#[test]
fn good_version_ends_up_serving_from_any_state() {
    let behaviours = [
        Behaviour::Healthy,
        Behaviour::Crash { after: secs(1) },
        Behaviour::Crash { after: secs(6) },
        Behaviour::NeverReady,
        Behaviour::Slow { by: secs(400) },
    ];
    let worker = json!({ "name": "worker", "image": "shop" });

    for seed in 1..=120 {
        let mut rng = SplitMix::new(seed);
        let moment = pick(&mut rng, &["start", "stop", "never"]);
        let manifests = [if seed <= 60 { web(moment) } else { restoring(moment) }, worker.clone()];
        let mut cluster = updating(&manifests, pick(&mut rng, &behaviours), seed);
        cluster.set_behaviour(RevisionNumber(3), pick(&mut rng, &behaviours));
        for round in 0..6 {
            cluster.advance(secs(pick(&mut rng, &[2, 10, 30, 200])));
            if round == 2 {
                cluster.submit(accepting("interrupts-migration", release(3, &manifests)));
            } else if rng.between(0, 2) == 0 {
                cluster.inject(&draw_plain(&mut rng));
            }
        }

        cluster.heal();
        cluster.heal_nodes();
        cluster.advance(secs(60));
        // Its revision's number depends on how far the other releases got.
        for number in cluster
            .state()
            .services()
            .map(|service| service.revisions.len() + 1)
            .collect::<Vec<_>>()
        {
            cluster.disturb(&format!("healthy:v{number}").parse().unwrap()).unwrap();
        }
        cluster.request(accepting("interrupts-migration", release(4, &manifests))).unwrap();

        assert_eq!(
            finish(&mut cluster),
            Outcome::Succeeded,
            "seed {seed}: {:?}",
            last(&cluster).failure
        );
        assert_eq!(cluster.report().services[&service(&cluster).id].ready, 1, "seed {seed}");
    }
}

fn pick<T: Copy>(rng: &mut SplitMix, choices: &[T]) -> T {
    choices[usize::try_from(rng.between(0, choices.len() as u64 - 1)).unwrap()]
}

/// A release whose job gets the volume while `web` is stopped. The job of version 13 fails.
fn with_job(tag: u32, converts_at: &str) -> Command {
    deploy(members_with_job(tag, converts_at))
}

fn members_with_job(tag: u32, converts_at: &str) -> Vec<Member> {
    let mut server = web("never");
    server["update"] = json!({ "order": "stop-first", "max_surge": "0", "max_unavailable": "1" });
    let job = json!({
        "name": "migrate",
        "image": "shop",
        "mode": "job",
        "args": [(tag != 13).to_string()],
        "env": { "CONVERTS_AT": converts_at },
        "mounts": server["mounts"],
    });
    vec![member(server, tag, &[("migrate", Condition::Completed)]), member(job, tag, &[])]
}

fn updating_with_job(tag: u32, converts_at: &str) -> Cluster {
    let mut cluster = Cluster::with_managers(3, 3, 1);
    cluster.request(with_job(1, converts_at)).unwrap();
    assert_eq!(finish(&mut cluster), Outcome::Succeeded);
    cluster.request(with_job(tag, converts_at)).unwrap();
    cluster
}

#[test]
fn old_image_does_not_start_on_what_a_failed_job_has_changed() {
    assert_eq!(finish(&mut updating_with_job(13, "never")), Outcome::RolledBack);

    for way_out in [with_job(14, "start"), accepting("older-image", rollback())] {
        let mut cluster = updating_with_job(13, "start");
        assert_eq!(finish(&mut cluster), Outcome::Failed);
        assert_eq!(service(&cluster).spec.mode.replicas(), Some(0));
        cluster.request(with_job(1, "start")).unwrap_err();
        assert_eq!(refused_hazards(&mut cluster, rollback()), "older-image:web");

        cluster.request(way_out).unwrap();
        assert_eq!(finish(&mut cluster), Outcome::Succeeded);
        cluster.advance(secs(30));
        assert_eq!(cluster.report().services[&service(&cluster).id].ready, 1);
    }
}

#[test]
fn service_does_not_stop_for_a_job_without_its_new_image() {
    let mut cluster = updating_with_job(2, "start");
    let serving = cluster.serving(service(&cluster).id);
    cluster.set_behaviour(V2, Behaviour::NoImage);

    assert_eq!(finish(&mut cluster), Outcome::RolledBack);
    assert_eq!(cluster.serving(service(&cluster).id), serving);
}

#[test]
fn stopped_service_returns_after_the_new_image_has_left_their_volume() {
    let with_worker = |tag| {
        let mut worker = web("never");
        worker["name"] = json!("worker");
        worker["publish"] = json!([]);
        let mut members = members_with_job(tag, "never");
        members.push(member(worker, tag, &[]));
        deploy(members)
    };

    let mut has_overlapped = false;
    for seed in 1..=10 {
        let mut cluster = Cluster::with_managers(3, 3, seed);
        cluster.request(with_worker(1)).unwrap();
        assert_eq!(finish(&mut cluster), Outcome::Succeeded);
        cluster.request(with_worker(13)).unwrap();

        while last(&cluster).outcome().is_none() {
            cluster.advance(std::time::Duration::from_millis(10));
            let state = cluster.state();
            let worker = state.service_named(&"worker".parse().unwrap()).unwrap();
            let is_new_worker_live =
                state.tasks_of(worker.id).any(|task| task.revision == V2 && task.is_live());

            if last(&cluster).failure.is_some() && is_new_worker_live {
                has_overlapped = true;
                assert_eq!(service(&cluster).spec.mode.replicas(), Some(0), "seed {seed}");
            }
        }
        assert_eq!(finish(&mut cluster), Outcome::RolledBack, "seed {seed}");
    }
    assert!(has_overlapped, "the worker's new image never ran when the job failed");
}

#[test]
fn version_that_fails_after_its_job_has_converted_the_data_is_held() {
    let mut cluster = updating_with_job(2, "start");
    while service(&cluster).current != V2 {
        cluster.advance(secs(1));
    }
    cluster.set_behaviour(V2, Behaviour::Crash { after: secs(1) });
    cluster.advance(secs(100));
    assert!(is_held(&cluster));
}

#[test]
fn job_that_changes_nothing_does_not_prevent_a_rollback() {
    let mut cluster = updating_with_job(2, "never");
    while service(&cluster).current != V2 {
        cluster.advance(secs(1));
    }
    cluster.set_behaviour(V2, Behaviour::Crash { after: secs(1) });
    assert_eq!(finish(&mut cluster), Outcome::RolledBack);
}

fn rollback_with_data() -> Command {
    accepting(
        "interrupts-migration",
        change(AppChange::Rollback { expect: None, to: None, with_data: true }),
    )
}

fn serves_first_version(cluster: &Cluster) -> bool {
    service(cluster).current == RevisionNumber(1)
        && cluster.report().services[&service(cluster).id].ready == 1
}

#[test]
fn rollback_with_data_undoes_a_conversion_whatever_fails() {
    let behaviours =
        [Behaviour::Healthy, Behaviour::Crash { after: secs(1) }, Behaviour::NeverReady];
    let worker = json!({ "name": "worker", "image": "shop" });

    for seed in 1..=60 {
        let mut rng = SplitMix::new(seed);
        let manifests = [web(pick(&mut rng, &["start", "stop"])), worker.clone()];
        let mut cluster = updating(&manifests, pick(&mut rng, &behaviours), seed);
        cluster.advance(secs(pick(&mut rng, &[20, 60, 1_000])));

        cluster.request(rollback_with_data()).unwrap();
        cluster.advance(rng.span(0, 2_000));
        cluster.inject(&draw_plain(&mut rng));
        cluster.advance(secs(30));
        cluster.heal();
        cluster.heal_nodes();
        cluster.advance(secs(60));

        if finish(&mut cluster) != Outcome::Succeeded {
            cluster.request(rollback_with_data()).unwrap();
            assert_eq!(finish(&mut cluster), Outcome::Succeeded, "seed {seed}");
        }
        assert!(serves_first_version(&cluster), "seed {seed}");
        assert_eq!(cluster.broken(), None, "seed {seed}");
    }
}

#[test]
fn failed_fixes_do_not_displace_the_last_good_snapshot() {
    let crash = Behaviour::Crash { after: secs(1) };
    let mut cluster = updating(&[web("start")], crash, 1);
    for tag in 3..=6 {
        cluster.advance(secs(60));
        cluster.set_behaviour(RevisionNumber(tag), crash);
        cluster.request(release(tag, &[web("start")])).unwrap();
    }
    cluster.advance(secs(60));
    assert_eq!(cluster.state().copies().filter(|copy| copy.is_kept()).count(), 3);

    cluster.request(rollback_with_data()).unwrap();
    assert_eq!(finish(&mut cluster), Outcome::Succeeded);
    assert!(serves_first_version(&cluster));
}

#[test]
fn rollback_with_data_restarts_what_a_failed_job_has_stranded() {
    let mut cluster = updating_with_job(13, "start");
    assert_eq!(finish(&mut cluster), Outcome::Failed);

    cluster.request(rollback_with_data()).unwrap();
    assert_eq!(finish(&mut cluster), Outcome::Succeeded);
    cluster.advance(secs(30));
    assert!(serves_first_version(&cluster));
}

#[test]
fn failed_snapshot_only_stops_a_release_that_requires_it() {
    for (when, outcome) in [("auto", Outcome::Succeeded), ("always", Outcome::RolledBack)] {
        let mut manifest = web("start");
        manifest["mounts"][0]["volume"] = json!("huge");
        manifest["volume_settings"] = json!([{ "volume": "huge", "before_release": when }]);

        let mut cluster = updating(&[manifest], Behaviour::Healthy, 1);
        assert_eq!(finish(&mut cluster), outcome);
        assert!(
            last(&cluster)
                .data
                .values()
                .any(|step| matches!(step.progress, DataProgress::Skipped(_)))
        );
        cluster.request(rollback_with_data()).unwrap_err();
    }
}

fn restoring(converts_at: &str) -> Value {
    let mut manifest = web(converts_at);
    manifest["update"] = json!({ "on_changed_data": "restore" });
    manifest
}

#[test]
fn version_that_never_serves_is_undone_with_its_data() {
    let early_crash = Behaviour::Crash { after: std::time::Duration::from_millis(1) };
    for (moment, how) in [("start", early_crash), ("stop", Behaviour::NeverReady)] {
        let mut cluster = updating(&[restoring(moment)], how, 1);
        assert_eq!(finish(&mut cluster), Outcome::RolledBack, "{moment}");
        assert!(serves_first_version(&cluster), "{moment}");
        assert!(cluster.state().copies().any(|copy| copy.cause == CopyCause::Replaced), "{moment}");
    }
}

#[test]
fn version_that_has_served_keeps_its_data() {
    let mut cluster = updating(&[restoring("start")], Behaviour::Crash { after: secs(6) }, 1);
    cluster.advance(secs(300));
    assert!(is_held(&cluster));
    assert!(cluster.state().copies().all(|copy| copy.cause != CopyCause::Replaced));
}

#[test]
fn new_image_does_not_start_without_the_snapshot_that_would_undo_it() {
    let mut manifest = restoring("start");
    manifest["mounts"][0]["volume"] = json!("huge");

    let mut cluster = updating(&[manifest], Behaviour::Healthy, 1);
    assert_eq!(finish(&mut cluster), Outcome::RolledBack);
    assert!(serves_first_version(&cluster));
}

#[test]
fn data_can_follow_a_plain_rollback_to_the_same_release() {
    let mut cluster = updating(&[web("start")], Behaviour::Healthy, 1);
    assert_eq!(finish(&mut cluster), Outcome::Succeeded);

    let plain = accepting("older-image", rollback());
    for command in [release(3, &[web("start")]), plain, rollback_with_data()] {
        cluster.request(command).unwrap();
        assert_eq!(finish(&mut cluster), Outcome::Succeeded);
    }
    assert_eq!(last(&cluster).restores, Some(2));
}

#[test]
fn rollback_with_data_keeps_what_was_written_after_a_harmless_failure() {
    let mut cluster = updating(&[web("never")], Behaviour::Crash { after: secs(1) }, 1);
    assert_eq!(finish(&mut cluster), Outcome::RolledBack);
    cluster.advance(secs(60));
    cluster.request(release(3, &[web("start")])).unwrap();
    assert_eq!(finish(&mut cluster), Outcome::Succeeded);

    let snapshots = |cluster: &Cluster| -> Vec<_> {
        last(cluster).data.values().map(|step| step.snapshot.unwrap()).collect()
    };
    let latest = snapshots(&cluster);
    cluster.request(rollback_with_data()).unwrap();
    assert_eq!((latest.len(), snapshots(&cluster)), (1, latest));
}

/// Restores the volume's oldest snapshot, and returns the warnings about that.
fn restore_first_snapshot(cluster: &mut Cluster) -> String {
    let copy = cluster.state().copies().next().unwrap();
    let request = TransferRequest::Restore {
        copies: [(copy.location.volume.clone(), copy.id)].into(),
        new_name: None,
        to: None,
        accepts_loss: false,
    };
    let change = TransferChange::Start(request);
    cluster.request(Command::ChangeTransfer { change, by: by() }).unwrap();

    let restore = cluster.state().active_transfers().next().unwrap().id;
    let copied = TransferStep::Copied(CopyReport::default());
    cluster.request(advance(restore, TransferPhase::Queued, TransferStep::Begin)).unwrap();
    cluster.request(advance(restore, TransferPhase::Copying, copied)).unwrap();
    cluster.advance(secs(120));

    let restore = cluster.state().transfer(restore).unwrap();
    assert_eq!(restore.phase, TransferPhase::Succeeded);
    cluster.state().outdated_data(restore).iter().map(ToString::to_string).collect()
}

/// Deploys a version, and returns whether that has run its job.
fn runs_job(cluster: &mut Cluster, tag: u32) -> bool {
    let before = last(cluster).number;
    cluster.request(with_job(tag, "never")).unwrap();
    assert_eq!(finish(cluster), Outcome::Succeeded);

    let release = last(cluster);
    release.number > before && release.steps.iter().any(|step| step.run.is_some())
}

#[test]
fn deploy_migrates_restored_data_once() {
    let mut cluster = updating_with_job(2, "never");
    assert_eq!(finish(&mut cluster), Outcome::Succeeded);
    assert!(!runs_job(&mut cluster, 2));

    let warning = restore_first_snapshot(&mut cluster);
    assert!(warning.contains("`warren deploy`") && warning.contains("--to 1`"), "{warning}");
    assert!(runs_job(&mut cluster, 2));
    assert!(!runs_job(&mut cluster, 2));
}

#[test]
fn deploy_migrates_data_that_was_restored_during_the_last_release() {
    let mut cluster = updating_with_job(2, "never");
    cluster.set_behaviour(V2, Behaviour::Slow { by: secs(20) });
    while service(&cluster).current != V2 {
        cluster.advance(secs(1));
    }

    restore_first_snapshot(&mut cluster);
    assert_eq!(finish(&mut cluster), Outcome::Succeeded);
    assert!(runs_job(&mut cluster, 2));
    assert!(!runs_job(&mut cluster, 2));
}

#[test]
fn data_of_the_release_that_a_rollback_has_returned_to_is_not_outdated() {
    let mut cluster = updating_with_job(2, "never");
    assert_eq!(finish(&mut cluster), Outcome::Succeeded);
    cluster.request(accepting("older-image", rollback())).unwrap();
    assert_eq!(finish(&mut cluster), Outcome::Succeeded);

    assert_eq!(restore_first_snapshot(&mut cluster), "");
}

/// An app with backups, and the ID of an extra backup that has begun to copy.
fn during_extra_backup() -> (Cluster, CopyId) {
    let mut cluster = Cluster::with_managers(3, 3, 1);
    cluster.request(with_job(1, "never")).unwrap();
    assert_eq!(finish(&mut cluster), Outcome::Succeeded);
    cluster.request(set_up_backups()).unwrap();
    cluster.advance(secs(600));

    let change = TransferChange::Start(TransferRequest::ExtraBackup("data".parse().unwrap()));
    cluster.request(Command::ChangeTransfer { change, by: by() }).unwrap();
    let backup = cluster.state().active_transfers().next().unwrap().id;
    cluster.request(advance(backup, TransferPhase::Queued, TransferStep::Begin)).unwrap();
    (cluster, backup)
}

#[test]
fn release_does_not_wait_for_an_hourly_backup() {
    let (mut cluster, backup) = during_extra_backup();
    cluster.request(with_job(2, "never")).unwrap();

    assert_eq!(finish(&mut cluster), Outcome::Succeeded);
    assert!(last(&cluster).data.values().any(|step| step.snapshot.is_some()));
    assert_eq!(cluster.state().transfer(backup).unwrap().phase, TransferPhase::Failed);
}

#[test]
fn large_volume_is_backed_up_after_a_migration() {
    let (mut cluster, backup) = during_extra_backup();
    let large = CopyReport { sizes: vec![Bytes::from_mib(1024)], pause: None };
    cluster.request(advance(backup, TransferPhase::Copying, TransferStep::Copied(large))).unwrap();
    cluster.request(advance(backup, TransferPhase::Uploading, uploaded())).unwrap();

    let is_extra_due = |cluster: &Cluster| {
        let (_, ended) = last(cluster).end.unwrap();
        let next = cluster.state().next_backup(ended.after(secs(2 * 3600)));
        matches!(next, Some(TransferRequest::ExtraBackup(_)))
    };
    assert!(!is_extra_due(&cluster));

    cluster.request(with_job(2, "never")).unwrap();
    assert_eq!(finish(&mut cluster), Outcome::Succeeded);
    cluster.advance(secs(600));
    assert!(is_extra_due(&cluster));
}

/// Gives the service another image with `service update`.
fn update_image(cluster: &mut Cluster, image: &str) {
    let web = service(cluster);
    let mut spec = Box::new(web.spec.clone());
    spec.template.image = image.parse().unwrap();
    let update = Command::UpdateService {
        service: web.id,
        expect: web.generation,
        spec,
        by: by(),
        cause: String::new(),
    };
    cluster.request(accepting("interrupts-migration", update)).unwrap();
}

#[test]
fn rollback_with_data_does_not_pass_over_a_later_update_unasked() {
    let mut cluster = updating(&[web("start")], Behaviour::Healthy, 1);
    assert_eq!(finish(&mut cluster), Outcome::Succeeded);
    cluster.advance(secs(600));
    update_image(&mut cluster, "shop:3");
    cluster.advance(secs(600));

    let refusal = cluster.request(rollback_with_data()).unwrap_err().to_string();
    assert!(refusal.contains("web was updated after release 2"), "{refusal}");

    // A rollback without the data doesn't make the old snapshot any newer.
    let plain = change(AppChange::Rollback { expect: None, to: None, with_data: false });
    cluster.request(accepting("older-image", plain)).unwrap();
    finish(&mut cluster);
    let refusal = cluster.request(rollback_with_data()).unwrap_err().to_string();
    assert!(refusal.contains("web was updated after release 2"), "{refusal}");

    let named = change(AppChange::Rollback { expect: None, to: Some(1), with_data: true });
    cluster.request(named).unwrap();
    assert_eq!(finish(&mut cluster), Outcome::Succeeded);
    assert!(serves_first_version(&cluster));
}

#[test]
fn update_takes_its_snapshot_during_a_release_of_another_service() {
    let worker = json!({ "name": "worker", "image": "mailer" });
    let with_worker =
        |tag| deploy(vec![member(web("start"), 1, &[]), member(worker.clone(), tag, &[])]);
    let mut cluster = Cluster::with_managers(3, 4, 1);
    cluster.request(with_worker(1)).unwrap();
    assert_eq!(finish(&mut cluster), Outcome::Succeeded);

    cluster.request(with_worker(2)).unwrap();
    update_image(&mut cluster, "shop:2");
    assert_eq!(last(&cluster).outcome(), None);
    cluster.advance(secs(600));

    let update = service(&cluster).latest_rollout().unwrap();
    let progress: Vec<_> = update.snapshots.values().map(|step| &step.progress).collect();
    assert_eq!((progress, cluster.broken()), (vec![&DataProgress::Done], None));
}
