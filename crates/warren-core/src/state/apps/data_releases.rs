//! Tracks which release an app's data is from. A restore changes no spec, so nothing else shows
//! that the running code expects a migration, or a password, that the data doesn't have.

use super::snapshots::writes_to;
use crate::objects::app::{App, Release};
use crate::objects::transfer::{Transfer, TransferKind};
use crate::objects::volume_copy::{CopyCause, DataRelease};
use crate::spec::{AppName, Mode, ServiceSpec, VolumeName};
use crate::state::State;
use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;

/// Volumes that a restore gives the data of an earlier release than the one that's running. It
/// prints as a warning.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct OutdatedData {
    app: AppName,
    volumes: Vec<VolumeName>,
    /// The number of the data's release.
    release: u32,
    /// Whether the app still has that release, and can roll back to it.
    is_kept: bool,
    /// Whether a release is in progress, whose jobs may have run already.
    is_releasing: bool,
    /// Whether a deploy would run any job.
    has_jobs: bool,
    /// Whether any service has `pre_start` steps, which only run once for each version.
    has_pre_start: bool,
}

impl State {
    /// What a user should know about a restore that they have asked for. Empty for other transfers.
    #[must_use]
    pub fn outdated_data(&self, transfer: &Transfer) -> Vec<OutdatedData> {
        if transfer.kind != TransferKind::Restore || transfer.parent.is_some() {
            return Vec::new();
        }

        let mut by_release = BTreeMap::new();
        for item in &transfer.items {
            let Some(release) = item.release else { continue };
            let Some(app) = self.app_writing_to(&item.volume) else { continue };
            let is_releasing = app.active_release().is_some_and(|active| active.restores.is_none());
            if !is_releasing && !app.is_ahead_of(release) {
                continue;
            }

            let outdated =
                by_release.entry((&app.name, release.number)).or_insert_with(|| OutdatedData {
                    app: app.name.clone(),
                    volumes: Vec::new(),
                    release: release.number,
                    is_kept: app.has_release(release),
                    is_releasing,
                    has_jobs: app.running_specs().any(is_unscheduled_job),
                    has_pre_start: app
                        .running_specs()
                        .any(|spec| !spec.template.pre_start.is_empty()),
                });
            outdated.volumes.push(item.volume.clone());
        }
        by_release.into_values().collect()
    }

    /// Whether any volume of an app has data from before its running release.
    pub(super) fn has_outdated_data(&self, name: &AppName) -> bool {
        let Ok(app) = self.app(name) else { return false };
        self.volumes_written_by(app).iter().any(|name| {
            let release = self.volume(name).and_then(|volume| volume.release);
            release.is_some_and(|release| app.is_ahead_of(release))
        })
    }

    /// Records an app's last release, which has just succeeded, in the volumes that it writes to.
    pub(super) fn record_data_release(&mut self, name: &AppName) {
        let Ok(app) = self.app(name) else { return };
        let Some(last) = app.releases.last().filter(|last| last.restores.is_none()) else { return };
        let Some((_, ended)) = last.end else { return };
        let release = last.data_release();

        // Data that was restored in the middle of the release has missed the jobs before that.
        let mut migrated = self.volumes_written_by(app);
        migrated.retain(|name| {
            let mut copies = self.copies_of(name).iter();
            !copies.any(|copy| {
                copy.cause == CopyCause::Replaced && (last.started..=ended).contains(&copy.taken)
            })
        });

        for name in migrated {
            if let Some(volume) = self.stored.volumes.get_mut(&name) {
                Arc::make_mut(volume).release = Some(release);
            }
        }
    }

    fn volumes_written_by(&self, app: &App) -> Vec<VolumeName> {
        let mut names = Vec::new();
        for volume in self.volumes() {
            if app.writes_to(&volume.name) && self.app_of(volume) == Some(&app.name) {
                names.push(volume.name.clone());
            }
        }
        names
    }

    fn app_writing_to(&self, volume: &VolumeName) -> Option<&Arc<App>> {
        let app = self.app(self.app_of(self.volume(volume)?)?).ok()?;
        app.writes_to(volume).then_some(app)
    }
}

impl App {
    /// Whether the running code may expect something that data from `release` lacks.
    fn is_ahead_of(&self, release: DataRelease) -> bool {
        let Some(running) = self.succeeded().next() else { return false };
        release.number < running.restores.unwrap_or(running.number) || !self.has_release(release)
    }

    fn has_release(&self, release: DataRelease) -> bool {
        self.succeeded().any(|kept| kept.data_release() == release)
    }

    fn writes_to(&self, volume: &VolumeName) -> bool {
        let running = self.succeeded().next();
        running.is_some_and(|running| running.steps.iter().any(|step| writes_to(step, volume)))
    }

    fn running_specs(&self) -> impl Iterator<Item = &ServiceSpec> {
        let running = self.succeeded().next().into_iter();
        running.flat_map(|release| &release.steps).map(|step| &step.member.spec)
    }
}

impl Release {
    const fn data_release(&self) -> DataRelease {
        DataRelease { number: self.number, started: self.started }
    }
}

impl fmt::Display for OutdatedData {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { app, release, .. } = self;
        let volumes: Vec<_> = self.volumes.iter().map(VolumeName::as_str).collect();
        write!(
            f,
            "the data of {} is from release {release}, and lacks any migration or new password that {app} has had since",
            volumes.join(", ")
        )?;

        if self.has_jobs {
            let when = if self.is_releasing { " once the current release has ended" } else { "" };
            write!(f, ". To run the app's jobs on it, run `warren deploy`{when}")?;
        }
        if self.has_pre_start {
            write!(f, ". `pre_start` steps don't run again, so repeat them with `warren run`")?;
        }
        if self.is_kept {
            write!(
                f,
                ". To return to that release, run `warren app rollback {app} --to {release}`"
            )?;
        }
        Ok(())
    }
}

fn is_unscheduled_job(spec: &ServiceSpec) -> bool {
    spec.mode == Mode::Job && spec.job.schedule.is_none()
}
