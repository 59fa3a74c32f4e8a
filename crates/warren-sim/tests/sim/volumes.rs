//! Random histories of services with volumes: nodes are lost and return, and operators abandon
//! data.

use crate::history::{self, Op, by, one_of, perform, secs};
use std::collections::BTreeSet;
use std::time::Duration;
use warren_core::command::Command;
use warren_core::leader::transfers;
use warren_core::objects::backup::{BackupChange, BackupTarget, ResticId, Upload};
use warren_core::objects::secret::StoredContent;
use warren_core::objects::transfer::{
    CopyReport, TransferChange, TransferKind, TransferPhase, TransferRequest, TransferStep,
};
use warren_core::objects::volume::VolumeChange;
use warren_core::objects::volume_copy::CopyChange;
use warren_core::report::WaitReason;
use warren_core::spec::{Mount, MountKind, Quantity, UpdateSettings, VolumeName};
use warren_core::split_mix::SplitMix;
use warren_core::units::Bytes;
use warren_sim::{Cluster, ClusterFault};

const HISTORIES: u64 = 300;

/// A service whose tasks write to one volume, or to one each.
fn create(rng: &mut SplitMix) -> Command {
    let update =
        UpdateSettings { max_unavailable: Quantity::Count(1), ..UpdateSettings::default() };
    let replicas = u32::try_from(rng.between(1, 3)).unwrap();
    let mut command = history::create(replicas, &update);
    if let Command::CreateService { spec, .. } = &mut command {
        let name = VolumeName::parse("data").unwrap();
        let kinds = [MountKind::Volume(name.clone()), MountKind::VolumePerTask(name)];
        let (kind, target) = (one_of(rng, &kinds), "/data".to_owned());
        spec.template.mounts = vec![Mount::new(kind, target)];
    }
    command
}

fn names(cluster: &Cluster) -> Vec<VolumeName> {
    cluster.state().volumes().map(|volume| volume.name.clone()).collect()
}

fn forget(cluster: &mut Cluster, name: VolumeName) {
    let (change, by) = (VolumeChange::Forgotten, by());
    cluster.submit(Command::ChangeVolume { name, change, by });
}

fn happen(cluster: &mut Cluster, rng: &mut SplitMix) {
    let op = match rng.between(0, 11) {
        0..5 => Op::Inject(ClusterFault::NodeLoss {
            node: usize::try_from(rng.between(0, 2)).unwrap(),
            power: rng.one_in(2),
            length: rng.one_in(2).then(|| secs(rng.between(5, 60))),
        }),
        5 => Op::Return,
        6 => Op::Update { image: rng.between(1, 4), update: None },
        7 => Op::Scale(u32::try_from(rng.between(0, 3)).unwrap()),
        8 => Op::Restart,
        9 => Op::Drain(u32::try_from(rng.between(1, 3)).unwrap(), rng.one_in(2)),
        10 => Op::Inject(ClusterFault::Crash { manager: None, torn: false, back: secs(3) }),
        _ => {
            let names = names(cluster);
            if !names.is_empty() {
                forget(cluster, one_of(rng, &names));
            }
            return;
        }
    };
    perform(cluster, &op);
}

/// Whether a task has to wait for the node of its volume.
fn waits_for_data(cluster: &Cluster) -> bool {
    let mut waits = cluster.report().services.values().flat_map(|report| &report.waits);
    waits.any(|wait| matches!(wait.reason, WaitReason::Volume { .. }))
}

/// Whether a task waits for an operator, because its volume is missing.
fn misses_data(cluster: &Cluster) -> bool {
    let mut waits = cluster.report().services.values().flat_map(|report| &report.waits);
    waits.any(|wait| matches!(wait.reason, WaitReason::MissingVolume { .. }))
}

#[test]
fn no_task_starts_with_an_empty_volume_in_place_of_its_data() {
    let mut missed = 0;
    for seed in 1..=50 {
        let mut rng = SplitMix::new(seed);
        let mut cluster = Cluster::new(3, seed);
        cluster.submit(create(&mut rng));
        cluster.advance(secs(20));
        let node = usize::try_from(rng.between(0, 2)).unwrap();
        cluster.inject(&ClusterFault::DiskLoss { node, back: secs(rng.between(1, 20)) });
        cluster.advance(secs(60));
        assert_eq!(cluster.broken(), None, "in the history of {seed}");
        if misses_data(&cluster) {
            missed += 1;
            // Those that still exist are in use, so the cluster refuses to forget them.
            names(&cluster).into_iter().for_each(|name| forget(&mut cluster, name));
        }
        assert_eq!(history::settle(&mut cluster), Ok(()), "in the history of {seed}");
    }
    assert!(missed > 0, "no history lost the data of a volume");
}

#[test]
fn no_task_starts_without_its_data_unless_it_was_forgotten() {
    let mut waited = 0;
    for seed in 1..=HISTORIES {
        let mut rng = SplitMix::new(seed ^ 0xda7a);
        let managers = one_of(&mut rng, &[1, 3]);
        let mut cluster = Cluster::with_managers(managers, 3, seed);
        cluster.submit(create(&mut rng));
        cluster.advance(secs(20));
        for _ in 0..rng.between(5, 20) {
            happen(&mut cluster, &mut rng);
            cluster.advance(Duration::from_millis(rng.between(50, 30_000)));
            waited += u32::from(waits_for_data(&cluster));
        }
        assert_eq!(cluster.broken(), None, "in the history of {seed}");
        assert_eq!(history::settle(&mut cluster), Ok(()), "in the history of {seed}");
    }
    assert!(waited > 0, "no history lost the node of a volume");
}

fn restic_id() -> ResticId {
    "0".repeat(64).try_into().unwrap()
}

pub(crate) fn set_up_backups() -> Command {
    let target = BackupTarget {
        bucket: "/backups".parse().unwrap(),
        id: restic_id(),
        image: "restic".parse().unwrap(),
        secrets: StoredContent(Vec::new()),
    };
    Command::ChangeBackups { change: Box::new(BackupChange::SetUp(target)), by: by() }
}

pub(crate) fn uploaded() -> TransferStep {
    TransferStep::Uploaded(Ok(Box::new(Upload {
        previous_writer: None,
        missing: None,
        repository_id: restic_id(),
        snapshot: restic_id(),
        size: Bytes(1),
        check: None,
        cleanup: Ok(0),
    })))
}

/// A user starts or cancels a transfer, or removes a copy. Many of these are refused.
fn use_copies(cluster: &mut Cluster, rng: &mut SplitMix) {
    let state = cluster.state();
    let nodes: Vec<_> = state.nodes().map(|node| node.id).collect();
    let copies: Vec<_> = state.copies().cloned().collect();
    let names = names(cluster);
    if names.is_empty() {
        return;
    }

    let volume = one_of(rng, &names);
    let to = one_of(rng, &nodes);
    let copy = (!copies.is_empty()).then(|| one_of(rng, &copies));
    let backup = state.backups_of(&volume).last().map(|backup| backup.id);
    let change = match (rng.between(0, 11), copy) {
        (8, _) => TransferChange::Start(TransferRequest::Backup(volume)),
        (9, _) => TransferChange::Start(TransferRequest::ExtraBackup(volume)),
        (10, _) => TransferChange::Start(TransferRequest::Verification(volume)),
        (11, _) => TransferChange::Start(TransferRequest::Restore {
            copies: backup.map(|id| (volume, id)).into_iter().collect(),
            new_name: None,
            to: None,
            accepts_loss: true,
        }),
        (0, Some(copy)) => {
            let volume = copy.location.volume;
            return cluster.submit(Command::ChangeCopy {
                volume,
                id: copy.id,
                change: CopyChange::Remove,
                by: by(),
            });
        }
        (1 | 2, Some(copy)) => TransferChange::Start(TransferRequest::Restore {
            copies: [(copy.location.volume, copy.id)].into(),
            new_name: None,
            to: None,
            accepts_loss: rng.one_in(2),
        }),
        (3, _) => TransferChange::Cancel(volume),
        (4 | 5, _) => {
            TransferChange::Start(TransferRequest::Move { volume, to, max_downtime: secs(20) })
        }
        _ => TransferChange::Start(TransferRequest::Snapshot {
            volumes: [volume].into(),
            to: Some(to),
            max_pause: secs(30),
        }),
    };
    cluster.submit(Command::ChangeTransfer { change, by: by() });
}

/// Reports the next step of each transfer, as the leader would for its nodes.
fn report_copying(cluster: &mut Cluster, rng: &mut SplitMix) {
    let active: Vec<_> = cluster.state().active_transfers().cloned().collect();
    for transfer in active {
        let step = match transfer.phase {
            _ if rng.one_in(10) => TransferStep::Fail("the disk is full".to_owned()),
            TransferPhase::Queued => TransferStep::Begin,
            TransferPhase::Stopping => continue,
            TransferPhase::Uploading => uploaded(),
            TransferPhase::Copying if transfer.kind == TransferKind::Move => TransferStep::CaughtUp,
            _ => TransferStep::Copied(CopyReport::default()),
        };
        cluster.submit(transfers::advance(transfer.id, transfer.phase, step));
    }
}

#[test]
fn transfers_keep_the_current_data_whatever_fails() {
    let mut outcomes = BTreeSet::new();
    for seed in 1..=HISTORIES {
        let mut rng = SplitMix::new(seed ^ 0xc0b1);
        let mut cluster = Cluster::with_managers(one_of(&mut rng, &[1, 3]), 3, seed);
        cluster.submit(create(&mut rng));
        cluster.advance(secs(20));

        cluster.submit(set_up_backups());

        let mut ids = BTreeSet::new();
        for _ in 0..40 {
            match rng.between(0, 7) {
                0 => happen(&mut cluster, &mut rng),
                1..4 => use_copies(&mut cluster, &mut rng),
                _ => report_copying(&mut cluster, &mut rng),
            }
            cluster.advance(rng.span(10, 4_000));
            ids.extend(cluster.state().active_transfers().map(|transfer| transfer.id));
        }

        // Nobody is copying any longer, so what's left ends as it would under a new leader.
        cluster.heal();
        cluster.advance(secs(30));
        report_copying(&mut cluster, &mut rng);
        cluster.advance(secs(5));
        for command in transfers::fail_orphans(cluster.state(), &BTreeSet::new()) {
            cluster.submit(command);
        }

        // A failed restore of a forgotten volume leaves it missing, until the user gives up again.
        // Such a record has no service. Forgetting the others too would hide a loss of their data.
        cluster.advance(secs(60));
        for name in names(&cluster) {
            if cluster.state().volume(&name).is_some_and(|volume| volume.service.is_none()) {
                forget(&mut cluster, name);
            }
        }
        assert_eq!(history::settle(&mut cluster), Ok(()), "in the history of {seed}");
        assert_eq!(cluster.state().active_transfers().count(), 0, "in the history of {seed}");

        for transfer in ids.into_iter().filter_map(|id| cluster.state().transfer(id)) {
            outcomes.insert(format!("{} {:?}", transfer.kind, transfer.phase));
        }
    }
    assert_eq!(outcomes.len(), 10, "each kind has succeeded and failed: {outcomes:?}");
}
