//! How the data in a service's volumes is protected.

use super::form::{As, is_unset, seconds};
use super::require::{Checked, at_least, at_most, require};
use super::{FieldError, MOUNTS_MAX, Mount, MountKind, ServiceSpec, VolumeName};
use crate::calendar::Calendar;
use crate::units::Span;
use crate::variants::unknown_variant;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::time::Duration;
use strum::{Display, EnumString, VariantNames};

/// Enough for tens of GiB of changing files, and shorter than the timeouts of most clients.
pub const PAUSE_DEFAULT: Duration = seconds::<30>();
/// No task with data starts on a node during a pause, so that can't be arbitrarily long.
pub const PAUSE_MAX: Duration = seconds::<600>();
/// When a volume without a schedule is backed up, whatever that costs.
const NIGHTLY: &str = "0 3 * * *";
/// The days that are always kept, so that whoever may deploy can't erase the recent backups along
/// with the data.
const DAILY_MIN: u32 = 7;
/// The maximum of each count in [`Keep`]. Every backup has a record in the state.
const KEEP_MAX: u32 = 120;

/// How one volume is protected.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct VolumeSettings {
    /// A `volume`, `volume_per_task` or `as_volume` of `mounts`.
    pub volume: VolumeName,
    /// Its backups, once the cluster has a bucket.
    #[serde(default)]
    pub backup: BackupSettings,
    /// How long its writers may be paused for a snapshot or a backup, at most `10m`. Volumes that
    /// share a pause get the shortest that's set, by default `30s`.
    #[serde(default, with = "As::<Option<Span>>", skip_serializing_if = "is_unset")]
    pub max_pause: Option<Duration>,
    /// When a release of its app takes a snapshot of it first: `auto`, `always` or `never`. By
    /// default `auto`.
    #[serde(default, skip_serializing_if = "is_unset")]
    pub before_release: BeforeRelease,
}

/// When a release takes a snapshot of a volume.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
#[derive(Display, EnumString, VariantNames)]
#[strum(serialize_all = "kebab-case", parse_err_ty = String, parse_err_fn = unknown_variant::<Self>)]
pub enum BeforeRelease {
    /// If a migration or a writer's new image puts it at risk, and it's small. A failure is only a
    /// warning.
    #[default]
    Auto,
    /// If the release has any migration or new image. A failure stops the release.
    Always,
    /// It doesn't.
    Never,
}

/// When a volume is backed up, and for how long.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub struct BackupSettings {
    /// Whether it's left out of backups.
    #[serde(skip_serializing_if = "is_unset")]
    pub disable: bool,
    /// Five cron fields, or a word such as `@daily`. Without it, backups are made at 03:00, after
    /// migrations, and every hour while that's cheap.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub schedule: Option<String>,
    /// The IANA time zone of `schedule`, such as `Europe/Berlin`.
    pub time_zone: String,
    /// Whether to upload it without a pause or a local copy. That's only safe for files that are
    /// written once.
    #[serde(skip_serializing_if = "is_unset")]
    pub live: bool,
    /// Which backups stay.
    pub keep: Keep,
}

/// A retention policy, as in `restic forget`. A backup stays if any rule keeps it.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub struct Keep {
    /// This many of the latest.
    pub last: u32,
    /// The latest of this many days that have one. At least 7.
    pub daily: u32,
    /// The latest of this many weeks that have one.
    pub weekly: u32,
    /// The latest of this many months that have one.
    pub monthly: u32,
}

impl Default for BackupSettings {
    fn default() -> Self {
        Self {
            disable: false,
            schedule: None,
            time_zone: "UTC".to_owned(),
            live: false,
            keep: Keep::default(),
        }
    }
}

impl Default for Keep {
    fn default() -> Self {
        Self { last: 3, daily: DAILY_MIN, weekly: 4, monthly: 6 }
    }
}

impl VolumeSettings {
    /// The defaults.
    #[must_use]
    pub fn new(volume: VolumeName) -> Self {
        Self {
            volume,
            backup: BackupSettings::default(),
            max_pause: None,
            before_release: BeforeRelease::Auto,
        }
    }

    fn is_for(&self, mount: &Mount) -> bool {
        let (MountKind::Volume(name) | MountKind::VolumePerTask(name)) = &mount.kind else {
            return mount.as_volume.as_ref() == Some(&self.volume);
        };
        *name == self.volume
    }

    fn check(&self) -> Checked {
        let pause = self.max_pause.unwrap_or(PAUSE_DEFAULT);
        at_least("max_pause", pause, Duration::from_millis(1))?;
        require("max_pause", pause <= PAUSE_MAX, || format!("is longer than {}", Span(PAUSE_MAX)))?;
        self.backup.check().map_err(|error| error.within("backup"))
    }
}

impl BackupSettings {
    pub(crate) fn calendar(&self) -> Result<Calendar, FieldError> {
        let schedule = self.schedule.as_deref().unwrap_or(NIGHTLY);
        let calendar = Calendar::parse(schedule).map_err(|why| FieldError::new("schedule", why))?;
        calendar.in_zone(&self.time_zone).map_err(|why| FieldError::new("time_zone", why))
    }

    fn check(&self) -> Checked {
        self.calendar()?;

        let Keep { last, daily, weekly, monthly } = self.keep;
        require("keep.daily", daily >= DAILY_MIN, || {
            format!("write at least {DAILY_MIN}: a deploy can't erase last week's backups")
        })?;
        let is_bounded = [last, daily, weekly, monthly].iter().all(|count| *count <= KEEP_MAX);
        require("keep", is_bounded, || format!("write at most {KEEP_MAX} for each rule"))
    }
}

impl ServiceSpec {
    /// What it says about a volume that it mounts.
    pub(crate) fn settings_of(&self, volume: &VolumeName) -> Option<&VolumeSettings> {
        let mount = self.template.mounts.iter().find(|mount| mount.may_be(volume))?;
        self.volume_settings.iter().find(|settings| settings.is_for(mount))
    }

    pub(super) fn check_volume_settings(&self) -> Checked {
        at_most("volume_settings", self.volume_settings.len(), MOUNTS_MAX)?;

        for (index, settings) in self.volume_settings.iter().enumerate() {
            let field = format!("volume_settings[{index}]");
            let name = &settings.volume;

            let is_mounted = self.template.mounts.iter().any(|mount| settings.is_for(mount));
            require(&field, is_mounted, || format!("the service doesn't mount {name}"))?;
            let is_first = self.volume_settings[..index].iter().all(|other| other.volume != *name);
            require(&field, is_first, || format!("{name} is listed twice"))?;

            settings.check().map_err(|error| error.within(&field))?;
        }
        Ok(())
    }
}
