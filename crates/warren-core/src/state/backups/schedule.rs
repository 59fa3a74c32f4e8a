//! Decides when backups are due, and says how well each volume is protected.

use crate::id::NodeId;
use crate::leader::transfers::TRANSFERS_PER_NODE;
use crate::objects::backup::{Backup, Catalog, Repository};
use crate::objects::service::Actor;
use crate::objects::transfer::{ITEMS_MAX, Transfer, TransferKind, TransferRequest};
use crate::objects::volume::Volume;
use crate::spec::{BackupSettings, VolumeName};
use crate::state::{Now, State};
use crate::time::WallTime;
use std::time::Duration;

/// The delay after a volume's backup has failed. By then, restic regards the locks of a killed run
/// as stale.
const RETRY_DELAY: Duration = Duration::from_mins(35);
/// The same for the cluster's state, whose backup pauses nothing.
const STATE_RETRY_DELAY: Duration = Duration::from_mins(5);
/// How often the state is uploaded even if nothing calls for it.
const STATE_INTERVAL: Duration = Duration::from_hours(24);
/// How long a backup waits for the end of a rollout, which could be blamed for its pause.
const ROLLOUT_WAIT_MAX: Duration = Duration::from_hours(1);
/// How long an upload may keep the next backup of its node waiting.
const UPLOAD_WAIT_MAX: Duration = Duration::from_hours(1);
/// How long another writer is reported. Each cluster uploads its state at least daily, so this
/// lasts until the next.
const RIVAL_REPORTED_FOR: Duration = Duration::from_hours(26);
/// How late a backup may start before that's reported.
const OVERDUE_AFTER: Duration = Duration::from_hours(2);

/// How well a volume, or the cluster's state, is backed up.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct BackupStatus {
    /// When the data of the latest backup was copied.
    pub last: Option<WallTime>,
    /// When the next one is due, which may be in the past.
    pub next: Option<WallTime>,
    /// How often it's backed up: its cron expression, or a phrase such as `hourly`. Empty if it
    /// gets no backups.
    pub frequency: String,
    /// Why it gets no backups, if it doesn't.
    pub exclusion: Option<&'static str>,
    /// What needs a user's attention.
    pub problem: Option<String>,
    /// Whether its repository has failed a check.
    pub is_damaged: bool,
}

impl State {
    /// The backup that should start at `now`, the leader's wall clock.
    #[must_use]
    pub fn next_backup(&self, now: WallTime) -> Option<TransferRequest> {
        self.check_backups_enabled().ok()?;

        let mut scheduled = Vec::new();
        let mut extra = Vec::new();
        for volume in self.volumes() {
            if !volume.node.is_some_and(|node| self.has_room_for_backup(node, now)) {
                continue;
            }

            if let Some(due) = self.backup_due(volume, now).filter(|due| *due <= now) {
                scheduled.push((due, volume));
            } else if let Some(due) = self.extra_backup_due(volume).filter(|due| *due <= now) {
                extra.push((due, volume));
            }
        }
        scheduled.sort_by_key(|(due, volume)| (*due, &volume.name));
        extra.sort_by_key(|(due, volume)| (*due, &volume.name));

        for (due, volume) in scheduled {
            if self.check_turn(volume, due, now).is_ok() {
                return Some(TransferRequest::Backup(volume.name.clone()));
            }
        }

        // An extra one waits for as long as it takes, so it never counts as late.
        let (_, volume) =
            extra.into_iter().find(|(_, volume)| self.check_turn(volume, now, now).is_ok())?;
        Some(TransferRequest::ExtraBackup(volume.name.clone()))
    }

    /// How well a volume is backed up.
    #[must_use]
    pub fn backup_status(&self, volume: &Volume, now: WallTime) -> BackupStatus {
        let last = self.last_backup(volume).map(|backup| backup.taken);
        if let Err(exclusion) = self.backup_settings(volume) {
            let problem = self.choice_advice(volume);
            return BackupStatus {
                last,
                exclusion: Some(exclusion),
                problem,
                ..BackupStatus::default()
            };
        }

        let name = &volume.name;
        let scheduled = self.backup_due(volume, now);
        let catalog = self.catalog(&Repository::Volume(name.clone()));
        let mut problem = catalog.problem().or_else(|| catalog.suspected_wipe());
        problem = problem.or_else(|| catalog.missing_backups(name));

        // Such a backup is always due just now, so it would never become overdue.
        if let Some(taken) = last.filter(|taken| taken.is_far_ahead_of(now)) {
            problem = Some(format!(
                "the leader's clock is wrong, or has been: its last backup is dated {taken}"
            ));
        }

        let is_running = self.repository_user(name).is_some();
        if !is_running && let Some(due) = scheduled.filter(|due| due.after(OVERDUE_AFTER) <= now) {
            let obstacle = self.check_turn(volume, due, now).err();
            let why = obstacle.unwrap_or_else(|| "its node is busy with other backups".to_owned());
            problem = Some(format!("its backup is overdue, because {why}"));
        }

        BackupStatus {
            last,
            next: scheduled.into_iter().chain(self.extra_backup_due(volume)).min(),
            frequency: self.backup_frequency(volume, now),
            exclusion: None,
            is_damaged: catalog.damage.is_some(),
            problem,
        }
    }

    /// How well the cluster's state is backed up.
    #[must_use]
    pub fn state_backup_status(&self, now: WallTime) -> BackupStatus {
        let catalog = &self.stored.backups.cluster;
        let last = catalog.backups.last().map(|backup| backup.taken);

        let last_attempt = catalog.failure.as_ref().map(|failure| failure.at).or(last);
        let is_misdated = last_attempt.is_some_and(|at| at.is_far_ahead_of(now));

        let next = if self.check_backups_enabled().is_err() {
            None
        } else if self.is_state_backup_requested() || is_misdated {
            Some(now)
        } else if let Some(failure) = &catalog.failure {
            Some(failure.at.after(STATE_RETRY_DELAY))
        } else {
            Some(last.map_or(now, |last| last.after(STATE_INTERVAL)))
        };

        let rival_seen =
            self.stored.backups.rival_seen.filter(|seen| now < seen.after(RIVAL_REPORTED_FOR));
        let rival = rival_seen.map(|seen| {
            format!(
                "a restored copy of this cluster has written to the same bucket before {seen}. The two delete each \
                 other's backups, and a restore would bring back whichever wrote last: shut one of them down"
            )
        });
        BackupStatus {
            last,
            next,
            frequency: "daily, and after releases and backups".to_owned(),
            exclusion: None,
            is_damaged: catalog.damage.is_some(),
            // Its size says nothing, because pushed images come and go.
            problem: rival.or_else(|| catalog.problem()),
        }
    }

    /// Whether the leader has yet to finish an upload of the state that something has called for.
    #[must_use]
    pub const fn is_state_backup_requested(&self) -> bool {
        self.stored.backups.state_request.is_some()
    }

    /// A volume's latest backup. Those of an earlier volume of the same name don't count.
    #[must_use]
    pub fn last_backup(&self, volume: &Volume) -> Option<&Backup> {
        self.backups_of(&volume.name).last().filter(|backup| backup.taken >= volume.created)
    }

    /// An error says why the volume gets no backups.
    pub(in crate::state) fn backup_settings(
        &self,
        volume: &Volume,
    ) -> Result<BackupSettings, &'static str> {
        if self.backup_target().is_none() {
            return Err("backups aren't set up");
        }
        if self.check_no_drill().is_err() {
            return Err("this cluster is a drill");
        }
        self.check_copyable(volume)?;
        if self.needs_choice(volume).is_some() {
            return Err("it waits for your choice");
        }

        let settings = self.volume_settings(&volume.name).backup;
        if settings.disable { Err("it has opted out") } else { Ok(settings) }
    }

    /// The volumes that a backup of `first` includes: those that tasks mount together with it and,
    /// so that a database matches its uploads, the rest of its app on that node. After a failure,
    /// only the former stay together, or one huge volume would leave all others without backups.
    #[must_use]
    pub fn backup_group<'s>(&'s self, first: &'s Volume) -> Vec<&'s Volume> {
        let has_failed = |volume: &Volume| {
            self.catalog(&Repository::Volume(volume.name.clone())).failure.is_some()
        };
        let schedule =
            |volume: &Volume| self.backup_settings(volume).map(|settings| settings.schedule);

        let mut group = self.linked_volumes(&first.name);
        let app = self.app_of(first);
        if app.is_some() && !has_failed(first) {
            for other in self.volumes() {
                let is_sibling = other.node == first.node && self.app_of(other) == app;
                if is_sibling && !has_failed(other) && schedule(other) == schedule(first) {
                    let linked = self.linked_volumes(&other.name);
                    if !group.contains(&&**other) && group.len() + linked.len() <= ITEMS_MAX {
                        group.extend(linked);
                    }
                }
            }
        }

        // A config file that has gone missing must not cost the database its backups.
        let goes_alone =
            |volume: &Volume| has_failed(volume) && !self.is_restored_with_others(volume);
        group.retain(|volume| {
            volume.name == first.name || !(goes_alone(volume) || goes_alone(first))
        });

        group.sort_by_key(|volume| &volume.name);
        group.dedup_by_key(|volume| &volume.name);
        group.retain(|volume| self.backup_settings(volume).is_ok());
        group
    }

    /// The first scheduled time since the last backup, so that a missed one is made up for.
    fn backup_due(&self, volume: &Volume, now: WallTime) -> Option<WallTime> {
        let calendar = self.backup_settings(volume).ok()?.calendar().ok()?;

        let catalog = self.catalog(&Repository::Volume(volume.name.clone()));
        let failed = catalog.failure.as_ref().map(|failure| failure.at);
        let taken = self.last_backup(volume).map(|backup| backup.taken);
        let first_chance = volume.created.max(self.stored.backups.since);
        let last = failed.or(taken).unwrap_or(first_chance);

        // Waiting for the clock to get there would stop the backups for as long as it has been
        // wrong.
        if last.is_far_ahead_of(now) {
            return Some(now);
        }

        let scheduled = calendar.next(last);
        let retry = failed.map(|failed| failed.after(RETRY_DELAY));
        scheduled.into_iter().chain(retry).min()
    }

    /// A node makes one backup at a time, to save disk space, but one huge upload must not hold up
    /// all others.
    fn has_room_for_backup(&self, node: NodeId, now: WallTime) -> bool {
        let running: Vec<_> = self
            .active_transfers()
            .filter(|transfer| transfer.kind == TransferKind::Backup && transfer.from == node)
            .collect();
        running.len() < TRANSFERS_PER_NODE
            && running.iter().all(|backup| {
                backup.copied.is_some_and(|copied| copied.after(UPLOAD_WAIT_MAX) <= now)
            })
    }

    /// Checks that the backup of `volume` that's been `due` can start at `wall`. An error says what
    /// it waits for.
    pub(super) fn check_turn(
        &self,
        volume: &Volume,
        due: WallTime,
        wall: WallTime,
    ) -> Result<(), String> {
        let now = Now { index: self.applied(), at: self.time(), wall };
        let request = TransferRequest::Backup(volume.name.clone());
        let drafted = self.draft_transfer(now, request, Actor::warren(), None);
        let backup = drafted.map_err(|rejection| rejection.to_string())?;

        if self.is_rolling_out(&backup) && wall < due.after(ROLLOUT_WAIT_MAX) {
            return Err("its app is in a rollout".to_owned());
        }

        // A job that never rests costs every second backup. The others are taken anyway, and
        // reported.
        if let Some(job) = self.job_before(&backup, wall)
            && let Ok(calendar) = self.volume_settings(&volume.name).backup.calendar()
            && calendar.next(due).is_some_and(|following| wall < following)
        {
            return Err(format!("it's waiting for the job {job}: see `warren job runs {job}`"));
        }
        Ok(())
    }

    pub(super) fn is_rolling_out(&self, transfer: &Transfer) -> bool {
        self.services_affected_by(transfer).iter().any(|service| {
            let is_releasing =
                self.last_release_of(service).is_some_and(|release| release.end.is_none());
            is_releasing || service.rollout.is_some()
        })
    }
}

impl Catalog {
    fn problem(&self) -> Option<String> {
        if let Some(failure) = &self.failure {
            return Some(format!("its last backup failed: {}", failure.why));
        }
        if let Some(why) = &self.damage {
            return Some(format!("its backups failed a check, and may be damaged: {why}"));
        }
        if let Some(caveat) = &self.caveat {
            return Some(caveat.to_string());
        }
        let why = self.cleanup_failure.as_ref()?;
        Some(format!("its expired backups can't be deleted: {why}"))
    }

    fn missing_backups(&self, volume: &VolumeName) -> Option<String> {
        let missing = self.backups.iter().filter(|backup| self.missing.contains(&backup.snapshot));
        let names: Vec<_> = missing.map(|backup| format!("{volume}@{}", backup.id)).collect();
        if names.is_empty() {
            return None;
        }
        Some(format!(
            "its node says that these backups are no longer in the bucket: {}. If you've deleted them, remove each \
             with `warren volume rm`",
            names.join(", ")
        ))
    }

    fn suspected_wipe(&self) -> Option<String> {
        let (latest, earlier) = self.backups.split_last()?;
        let has_emptied = latest.size.0 == 0 && earlier.iter().any(|backup| backup.size.0 > 0);
        if has_emptied {
            let why = "its last backup is empty, so the earlier ones with data don't expire";
            return Some(why.to_owned());
        }

        let full = self.last_full_backup()?;
        Some(format!(
            "its data has shrunk by more than three quarters since the backup {} of {}, which is kept for a week",
            full.id, full.taken
        ))
    }
}
