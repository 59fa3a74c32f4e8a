//! Tests of what transfers keep and refuse. The simulator interrupts them at random.

use super::*;
use crate::command::{Command, Placing, TaskEdge};
use crate::host_access::{protected_mounts, volumes};
use crate::id::{Generation, NodeId, RevisionNumber, ServiceId};
use crate::leader::transfers::advance;
use crate::objects::credentials::TokenScope;
use crate::objects::service::Revision;
use crate::objects::task::TaskPhase;
use crate::objects::transfer::{CopyReport, TransferRequest};
use crate::objects::volume::VolumeChange;
use crate::objects::volume_copy::CopyChange;
use crate::spec::tests::service;
use crate::spec::{Mount, MountKind};
use crate::state::tests::Feed;
use crate::time::WallTime;

fn data() -> VolumeName {
    VolumeName::parse("data").unwrap()
}

fn by() -> Actor {
    Actor::named("ann")
}

/// Two nodes, and a database that has run on the first.
struct Site {
    feed: Feed,
    db: ServiceId,
    old: NodeId,
    new: NodeId,
}

impl Site {
    fn new() -> Self {
        let mut feed = Feed::cluster();
        let old = feed.node("old");
        let new = feed.node("new");
        let db = feed.create_with(MountKind::Volume(data()), "db", 1);
        let mut site = Self { feed, db, old, new };
        site.run_task(old).unwrap();
        site
    }

    fn run_task(&mut self, node: NodeId) -> Result<Applied, Rejection> {
        let placements = vec![Placing { slot: Slot(1), revision: RevisionNumber(1), node }];
        self.feed.apply(Command::PlaceTasks {
            service: self.db,
            expect: Generation(1),
            placements,
        })?;

        // The first rollout would exclude transfers.
        self.feed.state.service_mut(self.db)?.rollout = None;
        let task = self.feed.state.tasks_of(self.db).last().unwrap().id;
        let edges = vec![TaskEdge { task, phase: TaskPhase::Completed, end: None }];
        self.feed.apply(Command::ReportTasks { node, edges })
    }

    fn start(&mut self, request: TransferRequest) -> Result<CopyId, Rejection> {
        let started = self
            .feed
            .apply(Command::ChangeTransfer { change: TransferChange::Start(request), by: by() })?;
        let Applied::Transfer(id) = started else { panic!("{started:?}") };
        self.step(id, TransferStep::Begin);
        Ok(id)
    }

    fn step(&mut self, id: CopyId, step: TransferStep) -> TransferPhase {
        let phase = self.feed.state.transfer(id).unwrap().phase;
        self.feed.apply(advance(id, phase, step)).unwrap();
        self.feed.state.transfer(id).unwrap().phase
    }

    fn start_move(&mut self) -> CopyId {
        self.start(TransferRequest::Move {
            volume: data(),
            to: self.new,
            max_downtime: Duration::from_secs(60),
        })
        .unwrap()
    }

    fn finish_move(&mut self, id: CopyId) {
        self.step(id, TransferStep::CaughtUp);
        assert!(self.run_task(self.old).is_err(), "nothing may write during the last pass");
        self.step(id, TransferStep::Stopped);
        assert_eq!(
            self.step(id, TransferStep::Copied(CopyReport::default())),
            TransferPhase::Succeeded
        );
    }

    fn change(&mut self, change: VolumeChange) -> Result<Applied, Rejection> {
        self.feed.apply(Command::ChangeVolume { name: data(), change, by: by() })
    }

    fn first_copy(&self) -> &VolumeCopy {
        &self.feed.state.copies_of(&data())[0]
    }

    fn would_expire(&self) -> bool {
        self.feed.state.has_expired(self.first_copy(), WallTime(u64::MAX))
    }
}

#[test]
fn old_data_of_a_move_stays_while_it_may_be_the_only_copy() {
    let mut site = Site::new();
    let id = site.start_move();
    site.finish_move(id);
    assert!(!site.would_expire(), "no task has started on the new copy");

    // The feed's wall clock stands still, so a real start wouldn't be any later than the move.
    Arc::make_mut(site.feed.state.stored.volumes.get_mut(&data()).unwrap()).used =
        Some(WallTime(1));
    assert!(site.would_expire());
    assert!(!site.feed.state.has_expired(site.first_copy(), WallTime(2)));

    site.feed.apply(Command::SetNodeUp { node: site.new, up: false }).unwrap();
    assert!(!site.would_expire());
    site.change(VolumeChange::Forgotten).unwrap();
    assert!(!site.would_expire());
}

#[test]
fn move_never_switches_without_its_last_pass() {
    let mut site = Site::new();
    let id = site.start_move();
    assert_eq!(site.step(id, TransferStep::Copied(CopyReport::default())), TransferPhase::Failed);
    assert_eq!(site.feed.state.volume(&data()).unwrap().node, Some(site.old));
}

#[test]
fn move_takes_the_other_volumes_of_its_tasks_along() {
    let mut site = Site::new();
    let dumps = VolumeName::parse("dumps").unwrap();
    for name in [dumps.clone(), VolumeName::parse("unrelated").unwrap()] {
        let change = VolumeChange::Created(Some(site.old));
        site.feed.apply(Command::ChangeVolume { name, change, by: by() }).unwrap();
    }
    let db = site.feed.state.service_mut(site.db).unwrap();
    db.spec.template.mounts.push(Mount::new(MountKind::Volume(dumps.clone()), "/dumps"));

    let linked: Vec<_> =
        site.feed.state.linked_volumes(&dumps).iter().map(|volume| volume.name.clone()).collect();
    assert_eq!(linked, [data(), dumps]);
}

#[test]
fn move_of_a_shared_volume_takes_every_per_task_volume_along() {
    let mut site = Site::new();
    for name in ["cache-1", "cache-3", "cache-12", "cache-2024", "cache-old", "caches-2"] {
        let change = VolumeChange::Created(Some(site.old));
        let name = name.parse().unwrap();
        site.feed.apply(Command::ChangeVolume { name, change, by: by() }).unwrap();
    }
    let cache = MountKind::VolumePerTask("cache".parse().unwrap());
    let db = site.feed.state.service_mut(site.db).unwrap();
    db.spec.template.mounts.push(Mount::new(cache, "/cache"));
    db.set_replicas(3);

    // The service has once had more replicas.
    let scaled_away: VolumeName = "cache-12".parse().unwrap();
    let volume = site.feed.state.stored.volumes.get_mut(&scaled_away).unwrap();
    Arc::make_mut(volume).service = Some("db".parse().unwrap());

    let linked = site.feed.state.volumes_moving_with(&data());
    let names: Vec<_> = linked.iter().map(|volume| volume.name.as_str()).collect();
    assert_eq!(names, ["cache-1", "cache-12", "cache-3", "data"]);
}

#[test]
fn restore_of_a_dead_nodes_volume_needs_consent_and_protects_its_source() {
    let mut site = Site::new();
    let id = site.start_move();
    site.finish_move(id);
    site.feed.apply(Command::SetNodeUp { node: site.new, up: false }).unwrap();

    let copy = site.first_copy().id;
    let restore = |accepts_loss| TransferRequest::Restore {
        copies: [(data(), copy)].into(),
        new_name: None,
        to: None,
        accepts_loss,
    };
    assert!(site.start(restore(false)).unwrap_err().to_string().contains("--accept-loss"));
    site.start(restore(true)).unwrap();

    let remove =
        Command::ChangeCopy { volume: data(), id: copy, change: CopyChange::Remove, by: by() };
    assert!(site.feed.apply(remove).is_err());
    assert!(site.change(VolumeChange::Forgotten).is_err());
}

#[test]
fn forgotten_data_only_returns_by_adoption() {
    let mut site = Site::new();
    let current = |site: &Site| site.feed.state.volume(&data()).unwrap().current.clone();
    site.change(VolumeChange::Forgotten).unwrap();
    site.run_task(site.old).unwrap();
    assert!(matches!(current(&site), Storage::Copy(_)));

    site.change(VolumeChange::Deleted).unwrap();
    site.change(VolumeChange::Created(Some(site.old))).unwrap();
    assert!(matches!(current(&site), Storage::Copy(_)));

    site.change(VolumeChange::Deleted).unwrap();
    site.change(VolumeChange::Adopted(site.old)).unwrap();
    assert_eq!(current(&site), Storage::Adopted);
    assert_eq!(
        site.feed.state.copies().count(),
        0,
        "removing that record would delete the volume's data"
    );
}

#[test]
fn restored_cluster_deletes_no_copy_that_may_have_become_current() {
    let mut site = Site::new();
    site.start_move();
    let state = &mut site.feed.state;
    state.keep_all_copies(Now { index: state.applied(), at: state.time(), wall: WallTime(0) });
    assert_eq!(site.feed.state.active_transfers().count(), 0);
    assert_eq!(site.feed.state.copies().count(), 0);
}

#[test]
fn copies_are_out_of_reach_for_mounts_and_other_apps() {
    let mut site = Site::new();
    let id = site.start_move();
    site.finish_move(id);
    let location = site.feed.state.volume(&data()).unwrap().location();
    assert!(VolumeName::parse(&location.to_string()).is_err());

    let scope = TokenScope { apps: vec!["data".to_owned()], hosts: [].into() };
    let visible = site.feed.state.restricted(&scope);
    assert!(visible.copies().next().is_none() && visible.transfer(id).is_none());
}

#[test]
fn failed_restore_leaves_waiting_tasks_no_empty_volume() {
    let mut site = Site::new();
    site.change(VolumeChange::Forgotten).unwrap();
    let copy = site.first_copy().id;
    let id = site
        .start(TransferRequest::Restore {
            copies: [(data(), copy)].into(),
            new_name: None,
            to: None,
            accepts_loss: false,
        })
        .unwrap();
    assert!(site.run_task(site.old).is_err());

    site.step(id, TransferStep::Fail("the disk is full".to_owned()));
    let volume = site.feed.state.volume(&data()).unwrap();
    assert!(volume.used.is_some(), "so its node refuses to create it");
    assert!(volume.current.id().is_some_and(|current| current != id));
}

#[test]
fn recovery_takes_the_copy_that_a_move_has_left() {
    let mut site = Site::new();
    let id = site.start_move();
    site.finish_move(id);
    site.feed.state.node_mut(site.new).unwrap().up = false;

    let groups = site.feed.state.plan_recovery(&[data()].into(), &[], None, site.feed.wall);
    assert_eq!(groups[0].volumes[0].copy, Some(site.first_copy().id));
}

/// Forgets the volume, and starts to restore it as `new_name`.
fn restore_as(site: &mut Site, new_name: &str) -> Result<CopyId, Rejection> {
    site.change(VolumeChange::Forgotten).unwrap();
    site.start(TransferRequest::Restore {
        copies: [(data(), site.first_copy().id)].into(),
        new_name: Some(new_name.parse().unwrap()),
        to: None,
        accepts_loss: false,
    })
}

fn finish_restore(site: &mut Site, id: CopyId) {
    site.step(id, TransferStep::Copied(CopyReport::default()));
    assert_eq!(site.step(id, TransferStep::Stopped), TransferPhase::Succeeded);
}

/// A kept version is enough to protect a volume, so the spec stays as it is.
fn make_privileged(site: &mut Site) {
    let db = site.feed.state.service_mut(site.db).unwrap();
    let mut revision = Revision::clone(&db.revisions[&RevisionNumber(1)]);
    revision.template.container.privileged = true;
    db.revisions.insert(RevisionNumber(1), revision.into());
}

#[test]
fn copy_under_a_new_name_is_as_protected_as_its_origin() {
    for is_privileged in [false, true] {
        let mut site = Site::new();
        if is_privileged {
            make_privileged(&mut site);
        }
        let assert_protection = |state: &State| {
            let shared = MountKind::Volume("peek-1".parse().unwrap());
            for kind in [shared, MountKind::VolumePerTask("peek".parse().unwrap())] {
                let mut template = service("thief", 1).template;
                template.mounts.push(Mount::new(kind, "/loot"));
                assert_eq!(!protected_mounts(state, &template).is_empty(), is_privileged);
            }
        };

        let id = restore_as(&mut site, "peek-1").unwrap();
        assert_protection(&site.feed.state);
        finish_restore(&mut site, id);
        assert_protection(&site.feed.state);

        // It stays so if it's forgotten, and restored under its own name.
        let name: VolumeName = "peek-1".parse().unwrap();
        let change = VolumeChange::Forgotten;
        site.feed.apply(Command::ChangeVolume { name: name.clone(), change, by: by() }).unwrap();
        let mut thief = service("thief", 0);
        let per_task = MountKind::VolumePerTask("peek".parse().unwrap());
        thief.template.mounts.push(Mount::new(per_task, "/loot"));
        assert_eq!(!volumes(&site.feed.state, None, &thief).is_empty(), is_privileged);

        let copy = site.feed.state.copies_of(&name)[0].id;
        let copies = [(name, copy)].into();
        let again =
            TransferRequest::Restore { copies, new_name: None, to: None, accepts_loss: false };
        let id = site.start(again).unwrap();
        finish_restore(&mut site, id);
        assert_protection(&site.feed.state);
    }
}

#[test]
fn protected_copy_cannot_take_a_name_that_a_service_waits_for() {
    let mut site = Site::new();
    make_privileged(&mut site);
    site.feed.create_with(MountKind::Volume("peek".parse().unwrap()), "thief", 0);

    let refusal = restore_as(&mut site, "peek").unwrap_err().to_string();
    assert!(refusal.contains("thief already mounts peek"), "{refusal}");
}

#[test]
fn only_release_snapshots_expire_after_their_volume_is_deleted() {
    for cause in [CopyCause::Release, CopyCause::Snapshot, CopyCause::Replaced] {
        let mut site = Site::new();
        let id = site.start_move();
        site.finish_move(id);
        for copy in site.feed.state.copies_mut(&data()) {
            copy.cause = cause;
            copy.retention = Retention::Indefinite;
        }

        site.change(VolumeChange::Deleted).unwrap();
        let next_day = site.feed.wall.after(Duration::from_hours(24));
        assert!(!site.feed.state.has_expired(site.first_copy(), next_day));
        assert_eq!(site.would_expire(), cause == CopyCause::Release, "{cause:?}");
    }
}

#[test]
fn deleted_volume_returns_with_its_protection_and_its_snapshots() {
    let mut site = Site::new();
    make_privileged(&mut site);
    let id = site.start_move();
    site.finish_move(id);
    for copy in site.feed.state.copies_mut(&data()) {
        copy.cause = CopyCause::Release;
        copy.retention = Retention::Indefinite;
    }
    site.change(VolumeChange::Deleted).unwrap();
    site.feed.state.stored.services.remove(&site.db);

    let copies = [(data(), site.first_copy().id)].into();
    let request =
        TransferRequest::Restore { copies, new_name: None, to: None, accepts_loss: false };
    let id = site.start(request).unwrap();
    finish_restore(&mut site, id);

    assert!(crate::host_access::protection(&site.feed.state, &data()).is_some());
    assert_eq!(site.first_copy().retention, Retention::Indefinite);
}

#[test]
fn protected_copy_cannot_return_to_a_name_that_a_service_waits_for() {
    let mut site = Site::new();
    make_privileged(&mut site);
    site.change(VolumeChange::Forgotten).unwrap();
    site.feed.state.stored.services.remove(&site.db);
    site.feed.create_with(MountKind::Volume(data()), "thief", 0);

    let copies = [(data(), site.first_copy().id)].into();
    let request =
        TransferRequest::Restore { copies, new_name: None, to: None, accepts_loss: false };
    let refusal = site.start(request).unwrap_err().to_string();
    assert!(refusal.contains("thief already mounts"), "{refusal}");
}
