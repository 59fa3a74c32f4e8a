//! Adds backups to a catalog, and expires those that its policy no longer keeps.

use crate::id::CopyId;
use crate::objects::backup::{Backup, Catalog, CheckDepth, Upload};
use crate::spec::Keep;
use crate::time::WallTime;
use jiff::Timestamp;
use jiff::civil::Date;
use jiff::tz::TimeZone;
use std::collections::BTreeSet;

/// How many expired snapshots are remembered while cleanups fail. Any more stay in the bucket.
const EXPIRED_MAX: usize = 1_000;
/// The maximum number of backups in a catalog, which is twice what any policy keeps.
const BACKUPS_MAX: usize = 1_000;

impl Catalog {
    /// `created` is when the volume was. The backups of an earlier one of its name may be all that's left of it.
    pub(in crate::state) fn add(
        &mut self,
        backup: Backup,
        upload: Upload,
        keep: Keep,
        created: WallTime,
    ) {
        let had_backups = !self.backups.is_empty();

        // If somebody has emptied the bucket, the earlier backups are gone.
        if self.repository_id.as_ref() != Some(&upload.repository_id) {
            *self = Self { repository_id: Some(upload.repository_id), ..Self::default() };
        }
        self.failure = None;
        self.has_lost_history = had_backups && self.backups.is_empty();

        match upload.check {
            Some(Ok(CheckDepth::Full)) => {
                self.checked = Some(backup.taken);
                self.damage = None;
            }
            Some(Ok(CheckDepth::Sample)) => self.checked = Some(backup.taken),
            Some(Ok(CheckDepth::Structure)) | None => {}
            Some(Err(why)) => self.damage = Some(why),
        }

        if let Ok(count) = upload.cleanup {
            self.expired.drain(..count.min(self.expired.len()));
        }
        self.cleanup_failure = upload.cleanup.err();

        // In a damaged repository, an old backup may be the only intact one.
        self.backups.push(backup);
        if self.damage.is_none() {
            self.expire(keep, created);
        }

        // This one is no longer listed, but stays in the bucket.
        if self.backups.len() > BACKUPS_MAX {
            self.backups.remove(0);
        }
    }

    /// Applies the policy to the backups that are like the latest. So an app that takes over a volume's name doesn't
    /// displace the backups of the one before, and empty backups never displace those with data.
    fn expire(&mut self, keep: Keep, created: WallTime) {
        let Some(latest) = self.backups.last().cloned() else { return };
        let is_comparable = |backup: &Backup| {
            backup.taken >= created
                && backup.owner.app == latest.owner.app
                && (latest.size.0 > 0 || backup.size.0 == 0)
        };

        let (empty, filled): (Vec<_>, Vec<_>) = self
            .backups
            .iter()
            .rev()
            .filter(|backup| is_comparable(backup))
            .partition(|backup| backup.size.0 == 0);
        let mut kept = kept_by(keep, &filled);
        kept.extend(empty.first().map(|backup| backup.id));

        let surplus = self
            .backups
            .extract_if(.., |backup| is_comparable(backup) && !kept.contains(&backup.id));
        self.expired.extend(surplus.map(|backup| backup.snapshot));
        self.expired.truncate(EXPIRED_MAX);
    }
}

/// The rules of `restic forget`, in UTC. They count periods that have a backup, so a gap expires nothing.
fn kept_by(keep: Keep, newest_first: &[&Backup]) -> BTreeSet<CopyId> {
    let week = |date: Date| (date.iso_week_date().year(), date.iso_week_date().week());

    let mut kept: BTreeSet<_> =
        newest_first.iter().take(keep.last as usize).map(|backup| backup.id).collect();
    kept.extend(latest_per_period(newest_first, keep.daily, |date| date));
    kept.extend(latest_per_period(newest_first, keep.weekly, week));
    kept.extend(latest_per_period(newest_first, keep.monthly, Date::first_of_month));
    kept
}

fn latest_per_period<P: PartialEq>(
    newest_first: &[&Backup],
    count: u32,
    period_of: impl Fn(Date) -> P,
) -> Vec<CopyId> {
    let mut latest = newest_first.to_vec();
    latest.dedup_by_key(|backup| period_of(date_of(backup.taken)));
    latest.iter().take(count as usize).map(|backup| backup.id).collect()
}

fn date_of(time: WallTime) -> Date {
    let timestamp = Timestamp::from_millisecond(time.0.cast_signed()).unwrap_or_default();
    TimeZone::UTC.to_datetime(timestamp).date()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::objects::backup::ResticId;
    use crate::objects::volume_copy::DataOwner;
    use crate::units::Bytes;
    use proptest::prelude::*;

    fn restic_id(number: u32) -> ResticId {
        format!("{number:064}").try_into().unwrap()
    }

    /// Adds a backup whose ID is its hour since 1970.
    fn add(catalog: &mut Catalog, hour: u32, bytes: u64, app: &str) {
        let backup = Backup {
            id: CopyId(hour),
            snapshot: restic_id(hour),
            taken: WallTime(u64::from(hour) * 3_600_000),
            size: Bytes(bytes),
            pause: None,
            owner: DataOwner { app: Some(app.parse().unwrap()), has_host_access: false },
        };
        let upload = Upload {
            repository_id: restic_id(0),
            snapshot: restic_id(hour),
            size: backup.size,
            check: None,
            cleanup: Ok(0),
        };
        catalog.add(backup, upload, Keep::default(), WallTime(0));
    }

    #[test]
    fn a_year_of_nightly_backups_thins_out() {
        let mut catalog = Catalog::default();
        for day in 0..365 {
            add(&mut catalog, day * 24 + 3, 1, "shop");
        }

        let days: Vec<_> = catalog
            .backups
            .iter()
            .map(|backup| date_of(backup.taken).strftime("%m-%d").to_string())
            .collect();
        assert_eq!(
            days.join(" "),
            "07-31 08-31 09-30 10-31 11-30 12-13 12-20 12-25 12-26 12-27 12-28 12-29 12-30 12-31"
        );
        assert_eq!(catalog.expired.len(), 365 - days.len());
    }

    proptest! {
        #[test]
        fn empty_or_foreign_backups_displace_no_data(
            gaps in prop::collection::vec((1..100_u32, any::<bool>()), 1..200)
        ) {
            let mut catalog = Catalog::default();
            for day in 0..7 {
                add(&mut catalog, day * 24, 1, "shop");
            }
            let original = catalog.backups.clone();

            let mut hour = 6 * 24;
            for (gap, is_empty) in gaps {
                hour += gap;
                if is_empty {
                    add(&mut catalog, hour, 0, "shop");
                } else {
                    add(&mut catalog, hour, 1, "blog");
                }
                prop_assert_eq!(catalog.backups.last().unwrap().id, CopyId(hour));
            }
            prop_assert!(catalog.backups.starts_with(&original));
            prop_assert!(catalog.backups.len() < 30);
        }
    }
}
