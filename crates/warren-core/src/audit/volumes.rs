//! What the audit log records about volumes, their copies and backups.

use super::action::{AuditAction, quoted};
use crate::id::CopyId;
use crate::objects::backup::BackupChange;
use crate::objects::service::Actor;
use crate::objects::transfer::{TransferChange, TransferRequest};
use crate::objects::volume::VolumeChange;
use crate::objects::volume_copy::CopyChange;
use crate::spec::VolumeName;

pub(super) fn of_volume(
    name: &VolumeName,
    change: &VolumeChange,
    by: &Actor,
) -> Option<AuditAction> {
    let is_report = matches!(change, VolumeChange::Resolved(_) | VolumeChange::Measured { .. });
    (!is_report).then(|| AuditAction::new(by, format!("volume {}", change.verb()), name))
}

pub(super) fn of_copy(
    volume: &VolumeName,
    id: CopyId,
    change: CopyChange,
    by: &Actor,
) -> Option<AuditAction> {
    matches!(change, CopyChange::Remove | CopyChange::Expire)
        .then(|| AuditAction::new(by, "volume rm", format!("{volume}@{id}")))
}

pub(super) fn of_transfer(change: &TransferChange, by: &Actor) -> Option<AuditAction> {
    let request = match change {
        TransferChange::Start(request) => request,
        TransferChange::Cancel(volume) => {
            return Some(AuditAction::new(by, "volume cancel", volume));
        }
        TransferChange::Advance { .. } => return None,
    };

    Some(match request {
        TransferRequest::Snapshot { volumes, .. } => {
            let names: Vec<_> = volumes.iter().map(VolumeName::as_str).collect();
            AuditAction::new(by, "volume snapshot", names.join(", "))
        }
        // Scheduled backups would crowd out what people have done.
        TransferRequest::Backup(_) if !by.is_person() => return None,
        TransferRequest::ExtraBackup(_) => return None,
        TransferRequest::Backup(volume) => AuditAction::new(by, "backup run", volume),
        TransferRequest::Verification(volume) => AuditAction::new(by, "backup verify", volume),
        TransferRequest::Restore { copies, new_name, .. } => {
            let names: Vec<_> = copies.keys().map(VolumeName::as_str).collect();
            let sources: Vec<_> =
                copies.iter().map(|(volume, id)| format!("{volume}@{id}")).collect();
            let target = new_name.as_ref().map_or_else(|| names.join(", "), ToString::to_string);
            AuditAction::new(by, "volume restore", target)
                .with(format!("from={}", sources.join(",")))
        }
        TransferRequest::Import { volume, from, source, .. } => {
            AuditAction::new(by, "volume import", volume)
                .with(format!("node={from}{}", quoted("from", &source.to_string())))
        }
        TransferRequest::Move { volume, to, .. } => {
            AuditAction::new(by, "volume move", volume).with(format!("to={to}"))
        }
    })
}

pub(super) fn of_backups(change: &BackupChange, by: &Actor) -> Option<AuditAction> {
    Some(match change {
        BackupChange::SetUp(target) => AuditAction::new(by, "backup setup", &target.bucket),
        BackupChange::Pause | BackupChange::Restored(_) | BackupChange::BeginDrill => {
            AuditAction::new(by, "backup pause", "cluster")
        }
        BackupChange::Resume => AuditAction::new(by, "backup resume", "cluster"),
        BackupChange::RequestState { .. } => AuditAction::new(by, "backup run", "cluster"),
        BackupChange::Remove { volume, id } => {
            AuditAction::new(by, "volume rm", format!("{volume}@{id}"))
        }
        BackupChange::Resealed(_) | BackupChange::StateUploaded { .. } => return None,
    })
}
