//! Volumes and their backups.

use super::Sources;
use crate::v1;
use warren_core::BackupStatus;
use warren_core::State;
use warren_core::objects::backup::Backup;
use warren_core::objects::volume::{self, Volume};
use warren_core::spec::VolumeName;
use warren_core::time::{WallTime, millis};

impl Sources<'_> {
    /// Renders a volume.
    #[must_use]
    pub fn volume(&self, volume: &Volume, now: WallTime) -> v1::Volume {
        let node = volume.node.and_then(|node| self.state.node(node));
        let tasks = self.state.users(volume).into_iter().filter_map(|task| {
            let service = self.state.service(task.service)?;
            Some(format!("{}.{}", service.spec.name, task.slot))
        });
        let size = volume.size;
        let app = self.state.app_of(volume);

        v1::Volume {
            name: volume.name.to_string(),
            node_id: volume.node.map(|node| node.to_string()).unwrap_or_default(),
            node: node.map(|node| node.facts.hostname.to_string()).unwrap_or_default(),
            service: volume.service.as_ref().map(ToString::to_string).unwrap_or_default(),
            tasks: tasks.collect(),
            created_unix_ms: volume.created.0,
            used_unix_ms: volume.used.map_or(0, |at| at.0),
            problem: match node {
                Some(node) if self.state.is_missing(volume) => {
                    volume::restore_advice(&volume.location(), node.facts.hostname.as_str())
                }
                Some(_) | None => String::new(),
            },
            size_bytes: size.map(|measured| measured.size.bytes.0),
            size_partial: size.is_some_and(|measured| measured.size.is_partial),
            size_unix_ms: size.map_or(0, |measured| measured.at.0),
            docker_volume: if volume.path().is_some() {
                String::new()
            } else {
                volume.location().to_string()
            },
            path: volume.path().unwrap_or_default().to_owned(),
            restored_with_others: self.state.is_restored_with_others(volume),
            backup: Some(self.state.backup_status(volume, now).into()),
            app: app.map(ToString::to_string).unwrap_or_default(),
            transfer: self
                .state
                .any_transfer_of(&volume.name)
                .map(|transfer| self.transfer(transfer)),
        }
    }
}

impl From<BackupStatus> for v1::BackupStatus {
    fn from(status: BackupStatus) -> Self {
        Self {
            last_unix_ms: status.last.map(|time| time.0),
            next_unix_ms: status.next.map(|time| time.0),
            exclusion: status.exclusion.unwrap_or_default().to_owned(),
            frequency: status.frequency,
            damaged: status.is_damaged,
            problem: status.problem.unwrap_or_default(),
        }
    }
}

impl v1::VolumeCopy {
    /// Renders a backup as a copy without a node.
    #[must_use]
    pub fn of_backup(state: &State, volume: &VolumeName, backup: &Backup) -> Self {
        let latest = state.backups_of(volume).last().unwrap_or(backup);
        // A restore defaults to the newest copy, which one with a wrong date must not pass for.
        let is_misdated = backup.taken > latest.taken;

        Self {
            volume: volume.to_string(),
            id: backup.id.to_string(),
            cause: v1::CopyCause::Backup.into(),
            available: backup.repository_id == latest.repository_id,
            taken_unix_ms: if is_misdated { 0 } else { backup.taken.0 },
            size_bytes: Some(backup.size.0),
            pause_ms: backup.pause.map(millis),
            release: backup.release.map(|release| release.number),
            restic_snapshot: backup.snapshot.as_str().to_owned(),
            ..Self::default()
        }
    }
}
