//! Extra backups, which volumes without a schedule get between the nightly ones: every hour while
//! that's cheap, and after a migration. Visitors must not notice them, so only the nightly ones are
//! guaranteed.

use crate::objects::backup::{Catalog, Repository};
use crate::objects::transfer::{Transfer, TransferPhase};
use crate::objects::volume::Volume;
use crate::spec::VolumeName;
use crate::state::State;
use crate::time::WallTime;
use crate::units::Bytes;
use std::time::Duration;

const INTERVAL: Duration = Duration::from_hours(1);
/// How long after a migration its data is backed up. Until then, somebody may well roll it back.
const MIGRATION_DELAY: Duration = Duration::from_mins(15);
/// The pause from which on a backup isn't cheap.
const CHEAP_PAUSE: Duration = Duration::from_secs(1);
/// The largest cheap backup. Each writes a full copy to the node's disk, so this is 12 GiB a day.
const CHEAP_SIZE_MAX: Bytes = Bytes::from_mib(512);
/// How many extra backups may give up before the next nightly one. A single one may only have met a
/// reboot.
const GIVE_UPS_MAX: usize = 2;

impl State {
    /// When a volume's next extra backup is due, if it gets one before its next scheduled one.
    pub(super) fn extra_backup_due(&self, volume: &Volume) -> Option<WallTime> {
        self.backup_settings(volume).ok()?;
        let catalog = self.catalog(&Repository::Volume(volume.name.clone()));
        let has_given_up = catalog.give_ups.len() >= GIVE_UPS_MAX;
        // After a failure, there are retries. After damage, each backup reads the whole repository.
        let is_impaired = catalog.failure.is_some() || catalog.damage.is_some();
        if self.is_bound_to_schedule(&volume.name) || is_impaired || has_given_up {
            return None;
        }

        // What the first one costs is unknown, so it's tried.
        let due = match self.last_backup(volume) {
            None => volume.created.max(self.stored.backups.since).after(INTERVAL),
            Some(last) => {
                let hourly = catalog.is_cheap.then(|| last.taken.after(INTERVAL));
                let migrated = self.last_migration(volume).filter(|ended| *ended > last.taken);
                let after_migration = migrated.map(|ended| ended.after(MIGRATION_DELAY));
                hourly.into_iter().chain(after_migration).min()?
            }
        };

        let retry = catalog.give_ups.last().map(|gave_up| gave_up.after(INTERVAL));
        Some(due.max(retry.unwrap_or(due)))
    }

    /// How often a volume is backed up and why, as a phrase for users.
    pub(super) fn backup_frequency(&self, volume: &Volume, now: WallTime) -> String {
        if let Some(schedule) = self.volume_settings(&volume.name).backup.schedule {
            return schedule;
        }

        let catalog = self.catalog(&Repository::Volume(volume.name.clone()));
        if self.is_bound_to_schedule(&volume.name) {
            "nightly, and with the other volumes of its tasks".to_owned()
        } else if catalog.give_ups.len() >= GIVE_UPS_MAX {
            "nightly: hourly backups have given up, see `warren events`".to_owned()
        } else if catalog.damage.is_some() {
            "nightly, until its backups pass a check".to_owned()
        } else if let Some(why) = self.obstacle_to_extra(volume, now) {
            format!("nightly for now, because {why}")
        } else if self.last_backup(volume).is_none() {
            "hourly, if it's small enough".to_owned()
        } else if catalog.is_cheap {
            "hourly".to_owned()
        } else {
            "nightly: too large or busy for hourly".to_owned()
        }
    }

    /// Whether a user has chosen when a volume's writers may be paused: it has a schedule, or one
    /// that tasks mount with it has.
    pub(in crate::state) fn is_bound_to_schedule(&self, name: &VolumeName) -> bool {
        let linked = self.linked_volumes(name);
        linked.iter().any(|volume| self.volume_settings(&volume.name).backup.schedule.is_some())
    }

    /// Whether a transfer is an extra backup that a release or a rollout would have to wait for.
    pub(crate) fn must_yield(&self, transfer: &Transfer) -> bool {
        transfer.is_extra
            && transfer.phase != TransferPhase::Uploading
            && self.is_rolling_out(transfer)
    }

    /// What a volume's extra backup is waiting for, if it's an hour late.
    fn obstacle_to_extra(&self, volume: &Volume, now: WallTime) -> Option<String> {
        self.extra_backup_due(volume).filter(|due| due.after(INTERVAL) <= now)?;
        self.check_turn(volume, now, now).err()
    }

    /// When the last release that may have migrated a volume has succeeded. Such a release has
    /// saved it first, or has run a job on it although it's too large for that.
    fn last_migration(&self, volume: &Volume) -> Option<WallTime> {
        let app = self.app(self.app_of(volume)?).ok()?;
        let migration = app.succeeded().find(|release| {
            let step = release.data.get(&volume.name);
            let has_run_job = release.steps.iter().any(|step| step.run.is_some());
            release.restores.is_none()
                && step.is_some_and(|step| step.snapshot.is_some() || has_run_job)
        })?;
        migration.end.map(|(_, ended)| ended)
    }
}

impl Catalog {
    /// Records what `backup` has cost, which has just added to this catalog.
    pub(in crate::state) fn record_cost(&mut self, backup: &Transfer) {
        let mut size = Bytes(0);
        for (index, item) in backup.items.iter().enumerate() {
            // Live items are only measured once they're uploaded.
            let item_size = backup.report.sizes.get(index).copied().or(item.size);
            size.0 = size.0.saturating_add(item_size.unwrap_or_default().0);
        }

        let pause = backup.report.pause.unwrap_or_default();
        self.is_cheap = size <= CHEAP_SIZE_MAX && pause < CHEAP_PAUSE;
        self.give_ups.clear();
    }
}
