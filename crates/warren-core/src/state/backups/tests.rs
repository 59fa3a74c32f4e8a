//! Tests of when backups are made, and what is reported about them.

use super::*;
use crate::command::{Command, Placing, TaskEdge};
use crate::id::{Generation, NodeId, RevisionNumber, ServiceId, Slot};
use crate::leader::schedules;
use crate::leader::transfers::advance;
use crate::objects::backup::ResticId;
use crate::objects::notification::{Channel, ChannelKind};
use crate::objects::run::RunOutcome;
use crate::objects::secret::StoredContent;
use crate::objects::service::Service;
use crate::objects::task::TaskPhase;
use crate::objects::transfer::{CopyReport, TransferChange, TransferRequest, TransferStep};
use crate::objects::volume::VolumeChange;
use crate::observed::Observed;
use crate::plan::plan;
use crate::spec::{Mode, Mount, MountKind, VolumeSettings};
use crate::state::Doubt;
use crate::state::tests::Feed;
use crate::units::Bytes;

const HOUR: u64 = 60;
const DAY: u64 = 24 * HOUR;

/// The time that's this many minutes after a midnight.
fn minute(minutes: u64) -> WallTime {
    WallTime((20_000 * DAY + minutes) * 60_000)
}

fn data() -> VolumeName {
    VolumeName::parse("data").unwrap()
}

fn restic_id() -> ResticId {
    "0".repeat(64).try_into().unwrap()
}

/// A node with a volume that has data, and is backed up at 03:00.
struct Site {
    feed: Feed,
    node: NodeId,
}

impl Site {
    fn created_at(wall: WallTime) -> Self {
        let mut feed = Feed::cluster();
        feed.wall = wall;
        let node = feed.node("m1");
        let service = feed.create_with(MountKind::Volume(data()), "db", 1);

        let placements = vec![Placing { slot: Slot(1), revision: RevisionNumber(1), node }];
        feed.apply(Command::PlaceTasks { service, expect: Generation(1), placements }).unwrap();
        feed.state.service_mut(service).unwrap().rollout = None;

        let target = BackupTarget {
            bucket: "/backups".parse().unwrap(),
            id: restic_id(),
            image: "restic".parse().unwrap(),
            secrets: StoredContent(Vec::new()),
        };
        let change = Box::new(BackupChange::SetUp(target));
        feed.apply(Command::ChangeBackups { change, by: Actor::warren() }).unwrap();

        let mut site = Self { feed, node };
        site.complete_task(service);
        site
    }

    /// Adds a job that writes to the volume at 03:00.
    fn add_job(&mut self) -> ServiceId {
        let mut spec = crate::spec::tests::service("dump", 1);
        spec.mode = Mode::Job;
        spec.job.schedule = serde_json::from_str(r#"{"cron": "0 3 * * *"}"#).unwrap();
        spec.template.mounts = vec![Mount::new(MountKind::Volume(data()), "/dumps")];

        let job = self.feed.create_from(spec);
        self.feed.state.service_mut(job).unwrap().rollout = None;
        job
    }

    fn db(&mut self) -> &mut Service {
        let id = self.feed.state.service_named(&"db".parse().unwrap()).unwrap().id;
        self.feed.state.service_mut(id).unwrap()
    }

    fn complete_task(&mut self, service: ServiceId) {
        let task = self.feed.state.all_tasks_of(service).last().unwrap().id;
        let edges = vec![TaskEdge { task, phase: TaskPhase::Completed, end: None }];
        self.feed.apply(Command::ReportTasks { node: self.node, edges }).unwrap();
    }

    /// Does what the leader does about the schedules of jobs at `wall`.
    fn schedule_runs(&mut self, wall: WallTime) {
        self.feed.wall = wall;
        for command in schedules::due(&self.feed.state, wall) {
            self.feed.apply(command).unwrap();
        }
    }

    /// Applies the plan's commands for runs, and returns whether it has placed one.
    fn place_runs(&mut self) -> bool {
        let state = &self.feed.state;
        let mut observed = Observed::default();
        observed.nodes.entry(self.node).or_default().connected = true;
        let mut commands = plan(state, &observed, state.time()).commands;

        commands.retain(|command| matches!(command, Command::ChangeRuns { .. }));
        let has_placed = !commands.is_empty();
        for command in commands {
            self.feed.apply(command).unwrap();
        }
        has_placed
    }

    fn is_backup_due(&self, wall: WallTime) -> bool {
        self.feed.state.next_backup(wall) == Some(TransferRequest::Backup(data()))
    }

    fn is_extra_due(&self, wall: WallTime) -> bool {
        self.feed.state.next_backup(wall) == Some(TransferRequest::ExtraBackup(data()))
    }

    fn begin_backup(&mut self, wall: WallTime) -> CopyId {
        self.begin(wall, TransferRequest::Backup(data()))
    }

    fn begin_extra(&mut self, wall: WallTime) -> CopyId {
        assert!(self.is_extra_due(wall));
        self.begin(wall, TransferRequest::ExtraBackup(data()))
    }

    fn begin(&mut self, wall: WallTime, request: TransferRequest) -> CopyId {
        self.feed.wall = wall;
        let change = TransferChange::Start(request);
        let started = self.feed.apply(Command::ChangeTransfer { change, by: Actor::warren() });
        let Ok(Applied::Transfer(id)) = started else { panic!("{started:?}") };

        self.step(id, TransferStep::Begin);
        id
    }

    fn back_up(&mut self, wall: WallTime) {
        let id = self.begin_backup(wall);
        self.complete_backup(id, CopyReport::default());
    }

    fn complete_backup(&mut self, id: CopyId, report: CopyReport) {
        self.step(id, TransferStep::Copied(report));
        self.upload(id, Bytes(1));
    }

    fn upload(&mut self, id: CopyId, size: Bytes) {
        let upload = Upload {
            previous_writer: None,
            missing: None,
            repository_id: restic_id(),
            snapshot: format!("{:064x}", id.0).try_into().unwrap(),
            size,
            check: None,
            cleanup: Ok(0),
        };
        self.step(id, TransferStep::Uploaded(Ok(Box::new(upload))));
    }

    fn step(&mut self, id: CopyId, step: TransferStep) {
        let phase = self.feed.state.transfer(id).unwrap().phase;
        self.feed.apply(advance(id, phase, step)).unwrap();
    }

    /// The volume's problem at `wall`, or an empty text.
    fn problem(&self, wall: WallTime) -> String {
        let state = &self.feed.state;
        state.backup_status(state.volume(&data()).unwrap(), wall).problem.unwrap_or_default()
    }
}

#[test]
fn backups_go_on_after_the_clock_has_been_ahead() {
    let ahead = minute(9 * DAY);
    for created in [minute(0), ahead] {
        let mut site = Site::created_at(created);
        site.back_up(ahead);

        assert!(site.problem(minute(DAY)).contains("clock"));
        assert!(site.is_backup_due(minute(DAY)));
        site.back_up(minute(DAY));
        assert!(site.problem(minute(DAY)).contains("clock"));

        assert!(!site.is_backup_due(minute(DAY + 2 * HOUR)));
        assert!(site.is_backup_due(minute(DAY + 3 * HOUR)));
        site.back_up(minute(DAY + 3 * HOUR));
        assert_eq!(site.problem(minute(DAY + 3 * HOUR)), "");
    }
}

#[test]
fn failed_backup_is_retried_after_the_clock_has_been_ahead() {
    let mut site = Site::created_at(minute(0));
    let id = site.begin_backup(minute(9 * DAY));
    site.step(id, TransferStep::Fail("the request is too far in the future".to_owned()));

    assert!(!site.is_backup_due(minute(9 * DAY - 30)), "clocks may differ that much");
    assert!(site.is_backup_due(minute(DAY)));
}

#[test]
fn job_resumes_at_its_next_time_after_the_clock_has_been_ahead() {
    let mut site = Site::created_at(minute(9 * DAY));
    let job = site.add_job();
    let outcomes = |site: &Site| -> Vec<_> {
        let runs = &site.feed.state.service(job).unwrap().runs;
        runs.kept.iter().map(|run| run.outcome()).collect()
    };

    site.schedule_runs(minute(9 * DAY - 30));
    assert_eq!(outcomes(&site), []);

    site.schedule_runs(minute(HOUR));
    site.schedule_runs(minute(2 * HOUR));
    assert_eq!(outcomes(&site), [Some(RunOutcome::Missed)]);

    site.schedule_runs(minute(3 * HOUR));
    assert_eq!(outcomes(&site), [Some(RunOutcome::Missed), None]);
}

#[test]
fn backup_waits_for_a_job_with_the_same_schedule() {
    let mut site = Site::created_at(minute(0));
    let job = site.add_job();
    assert!(!site.is_backup_due(minute(3 * HOUR)), "the job is due");

    site.schedule_runs(minute(3 * HOUR));
    assert!(site.place_runs());
    assert!(!site.is_backup_due(minute(3 * HOUR + 1)), "the job is running");

    site.complete_task(job);
    assert!(site.is_backup_due(minute(3 * HOUR + 2)));
    site.back_up(minute(3 * HOUR + 2));
    assert_eq!(site.problem(minute(3 * HOUR + 2)), "");
}

#[test]
fn backup_waits_for_one_period_and_then_reports_the_job() {
    let mut site = Site::created_at(minute(0));
    site.add_job();
    site.schedule_runs(minute(3 * HOUR));
    assert!(site.place_runs());

    assert!(!site.is_backup_due(minute(DAY)));
    assert!(site.problem(minute(DAY)).contains("waiting for the job dump"));

    let following = minute(DAY + 3 * HOUR);
    assert!(site.is_backup_due(following));
    site.back_up(following);
    assert!(site.problem(following).contains("the job dump was writing"));
}

#[test]
fn job_waits_until_a_backup_has_its_copy() {
    let mut site = Site::created_at(minute(0));
    site.add_job();
    let id = site.begin_backup(minute(3 * HOUR - 1));

    site.schedule_runs(minute(3 * HOUR));
    assert!(!site.place_runs());

    // Even its timeout doesn't end that wait.
    site.feed.clock = Some(site.feed.state.time().after(Duration::from_hours(2)));
    site.feed.node("m2");
    assert!(!site.place_runs());

    site.step(id, TransferStep::Copied(CopyReport::default()));
    assert!(site.place_runs());
}

#[test]
fn only_cheap_backups_are_repeated_every_hour() {
    for (mebibytes, pause_ms, is_hourly) in [(512, 999, true), (513, 10, false), (1, 1_000, false)]
    {
        let mut site = Site::created_at(minute(4 * HOUR));
        assert!(!site.is_extra_due(minute(5 * HOUR - 1)));

        let id = site.begin_extra(minute(5 * HOUR));
        assert_eq!(site.feed.state.transfer(id).unwrap().limit, Duration::from_secs(2));
        let pause = Some(Duration::from_millis(pause_ms));
        site.complete_backup(id, CopyReport { sizes: vec![Bytes::from_mib(mebibytes)], pause });

        assert!(!site.is_extra_due(minute(6 * HOUR - 1)));
        assert_eq!(site.is_extra_due(minute(6 * HOUR)), is_hourly);
        assert!(site.is_backup_due(minute(DAY + 3 * HOUR)));
    }
}

#[test]
fn own_schedule_turns_hourly_backups_off() {
    let mut site = Site::created_at(minute(4 * HOUR));
    site.back_up(minute(4 * HOUR));

    let mut settings = VolumeSettings::new(data());
    settings.backup.schedule = Some("0 3 * * *".to_owned());
    site.db().spec.volume_settings.push(settings);
    assert!(!site.is_extra_due(minute(DAY)));
}

#[test]
fn hourly_backups_that_give_up_twice_wait_for_the_night() {
    let mut site = Site::created_at(minute(4 * HOUR));
    for hour in [5, 6] {
        assert!(!site.is_extra_due(minute(hour * HOUR - 1)));
        let id = site.begin_extra(minute(hour * HOUR));
        site.step(id, TransferStep::Fail("the pause would be too long".to_owned()));
    }
    assert_eq!(site.feed.state.next_backup(minute(DAY)), None);
    assert_eq!(site.problem(minute(DAY)), "");

    assert!(site.is_backup_due(minute(DAY + 3 * HOUR)));
    site.back_up(minute(DAY + 3 * HOUR));
    assert!(site.is_extra_due(minute(DAY + 4 * HOUR)));
}

#[test]
fn hourly_backup_reports_a_bucket_that_refuses_it() {
    let why = || "access denied".to_owned();
    let before_copy = vec![TransferStep::Unreachable(why())];
    let after_copy =
        vec![TransferStep::Copied(CopyReport::default()), TransferStep::Uploaded(Err(why()))];

    for steps in [before_copy, after_copy] {
        let mut site = Site::created_at(minute(4 * HOUR));
        let id = site.begin_extra(minute(5 * HOUR));
        for step in steps {
            site.step(id, step);
        }
        assert!(site.problem(minute(5 * HOUR)).contains("access denied"));
    }
}

#[test]
fn hourly_backup_yields_to_a_restore() {
    for is_uploading in [false, true] {
        let mut site = Site::created_at(minute(4 * HOUR));
        site.back_up(minute(4 * HOUR));
        let extra = site.begin_extra(minute(5 * HOUR));
        if is_uploading {
            site.step(extra, TransferStep::Copied(CopyReport::default()));
        }

        let request = TransferRequest::Restore {
            copies: [(data(), site.feed.state.backups_of(&data())[0].id)].into(),
            new_name: None,
            to: None,
            accepts_loss: false,
        };
        let change = TransferChange::Start(request);
        site.feed.apply(Command::ChangeTransfer { change, by: Actor::named("ada") }).unwrap();

        assert!(!site.feed.state.transfer(extra).unwrap().is_active());
        assert_eq!(site.feed.state.next_backup(minute(5 * HOUR)), None);
        assert_eq!(site.problem(minute(5 * HOUR)), "");
    }
}

#[test]
fn status_says_what_holds_up_the_hourly_backups() {
    let mut site = Site::created_at(minute(0));
    site.add_job();
    site.back_up(minute(3 * HOUR));
    site.schedule_runs(minute(3 * HOUR));
    assert!(site.place_runs());

    let state = &site.feed.state;
    let status = state.backup_status(state.volume(&data()).unwrap(), minute(6 * HOUR));
    assert!(status.frequency.contains("waiting for the job dump"), "{status:?}");
}

#[test]
fn job_that_starts_during_a_live_upload_is_reported() {
    let mut site = Site::created_at(minute(0));
    let mut settings = VolumeSettings::new(data());
    settings.backup.live = true;
    site.db().spec.volume_settings = vec![settings];
    let job = site.add_job();

    let id = site.begin_backup(minute(3 * HOUR - 1));
    site.step(id, TransferStep::Copied(CopyReport::default()));
    site.schedule_runs(minute(3 * HOUR));
    assert!(site.place_runs());
    site.complete_task(job);
    site.upload(id, Bytes(1));

    assert!(site.problem(minute(3 * HOUR)).contains("the job dump was writing"));
}

impl Site {
    fn back_up_with_size(&mut self, wall: WallTime, mib: u64) -> CopyId {
        let id = self.begin_backup(wall);
        self.step(id, TransferStep::Copied(CopyReport::default()));
        self.upload(id, Bytes::from_mib(mib));
        id
    }

    fn restore(&mut self, wall: WallTime, copy: CopyId) {
        let copies = [(data(), copy)].into();
        let request =
            TransferRequest::Restore { copies, new_name: None, to: None, accepts_loss: false };
        let id = self.begin(wall, request);
        self.step(id, TransferStep::Copied(CopyReport::default()));
        self.step(id, TransferStep::Stopped);
    }

    /// What a recovery would restore, and why it passes over newer copies.
    fn recovery(&self) -> (Option<CopyId>, Vec<Doubt>) {
        let groups = self.feed.state.plan_recovery(&[data()].into(), &[], None, self.feed.wall);
        let volume = &groups[0].volumes[0];
        (volume.copy, volume.passed_over.iter().map(|copy| copy.doubt).collect())
    }
}

#[test]
fn recovery_takes_the_newest_copy_that_there_is_no_reason_to_doubt() {
    let mut site = Site::created_at(minute(0));
    assert_eq!(site.recovery(), (None, vec![]));

    site.back_up_with_size(minute(HOUR), 100);
    let good = site.back_up_with_size(minute(2 * HOUR), 100);
    assert_eq!(site.recovery(), (Some(good), vec![]));

    let unwanted = site.back_up_with_size(minute(3 * HOUR), 100);
    site.restore(minute(4 * HOUR), good);
    assert_eq!(site.recovery(), (Some(good), vec![Doubt::Displaced, Doubt::Diverged]));

    // Undoing the restore makes that backup a part of the data's past again.
    let replaced =
        site.feed.state.copies_of(&data()).iter().rfind(|copy| copy.is_kept()).unwrap().id;
    site.restore(minute(5 * HOUR), replaced);
    assert_eq!(site.recovery().0, Some(unwanted));

    let latest = site.back_up_with_size(minute(6 * HOUR), 100);
    site.back_up_with_size(minute(7 * HOUR), 1);
    assert_eq!(site.recovery(), (Some(latest), vec![Doubt::Shrunk]));
}

#[test]
fn recovery_takes_linked_volumes_from_one_pause() {
    let mut site = Site::created_at(minute(0));
    let wal = VolumeName::parse("wal").unwrap();
    let change = VolumeChange::Adopted(site.node);
    site.feed
        .apply(Command::ChangeVolume { name: wal.clone(), change, by: Actor::warren() })
        .unwrap();
    site.db().spec.template.mounts.push(Mount::new(MountKind::Volume(wal.clone()), "/wal"));

    let complete = site.back_up_with_size(minute(HOUR), 1);
    site.upload(complete, Bytes::from_mib(1));
    let partial = site.back_up_with_size(minute(2 * HOUR), 1);
    site.step(partial, TransferStep::Uploaded(Err("timeout".to_owned())));

    let groups = site.feed.state.plan_recovery(&[data(), wal].into(), &[], None, site.feed.wall);
    let chosen: Vec<_> = groups[0].volumes.iter().map(|volume| volume.copy).collect();
    assert_eq!(chosen, [Some(complete); 2]);
    assert_eq!(groups[0].volumes[0].passed_over[0].doubt, Doubt::Incomplete);
}

#[test]
fn drill_does_not_notify_the_channels_of_the_real_cluster() {
    let mut site = Site::created_at(minute(0));
    let channel = Channel {
        kind: ChannelKind::Ntfy,
        host: "ntfy.example".to_owned(),
        destination: StoredContent(Vec::new()),
        delivered: None,
        failure: None,
    };
    site.feed.state.stored.notifications.channels.insert("phone".parse().unwrap(), channel);

    let change = Box::new(BackupChange::BeginDrill);
    site.feed.apply(Command::ChangeBackups { change, by: Actor::warren() }).unwrap();
    assert!(site.feed.state.stored.notifications.channels.is_empty());
}
