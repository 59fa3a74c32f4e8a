//! Adds backups to a catalog, and expires those that its policy no longer keeps.

use crate::id::CopyId;
use crate::objects::backup::{Backup, Catalog, Caveat, CheckDepth, SizeDrop, Upload};
use crate::spec::Keep;
use crate::time::WallTime;
use crate::units::Bytes;
use jiff::Timestamp;
use jiff::civil::Date;
use jiff::tz::TimeZone;
use std::collections::BTreeSet;
use std::time::Duration;

/// How many expired snapshots are remembered while cleanups fail. Any more stay in the bucket.
const EXPIRED_MAX: usize = 1_000;
/// The maximum number of backups in a catalog, which is twice what any policy keeps.
const BACKUPS_MAX: usize = 1_000;
/// How long every backup stays, so that backups of wiped data don't displace the good one of the
/// same day.
const KEPT_AT_LEAST: Duration = Duration::from_hours(48);
/// By which factor a volume has to shrink for a [`SizeDrop`]. A database that recycles its log can
/// halve.
const DROP_FACTOR: u64 = 4;
/// The size below which a volume may shrink by any factor, as a queue or a directory of sessions
/// does.
const DROP_FROM_MIN: Bytes = Bytes::from_mib(1);
/// How long a [`SizeDrop`] is reported. After that, it was probably meant.
const DROP_REPORTED_FOR: Duration = Duration::from_hours(7 * 24);

impl Catalog {
    /// `created` is when the volume was. The backups of an earlier one of its name may be all
    /// that's left of it.
    pub(in crate::state) fn add(
        &mut self,
        backup: Backup,
        upload: Upload,
        keep: Keep,
        created: WallTime,
    ) {
        self.failure = None;
        self.caveat = None;

        // Somebody may have emptied the bucket. The earlier backups stay listed until they expire,
        // because only a worker says so, and a bucket with versioning can get them back.
        if self.backups.last().is_some_and(|last| last.repository_id != backup.repository_id) {
            let backups = std::mem::take(&mut self.backups);
            *self = Self { backups, caveat: Some(Caveat::NewRepository), ..Self::default() };
        }

        // For the same reasons, a single missing backup is only reported.
        if let Some(missing) = upload.missing {
            self.missing = missing;
        }

        if let Some(last) = self.backups.last()
            && last.taken.is_far_ahead_of(backup.taken)
        {
            self.caveat.get_or_insert(Caveat::WrongClock(last.taken));
        }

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

        self.size_drop = self.size_drop_with(&backup, created);
        self.backups.push(backup);

        // In a damaged repository, an old backup may be the only intact one.
        if self.damage.is_none() {
            self.expire(keep, created);
        }
        if self.backups.len() > BACKUPS_MAX {
            self.make_room(keep, created);
        }
    }

    /// The last backup before a recent sharp drop in size, unless a user has removed it.
    pub(in crate::state) fn last_full_backup(&self) -> Option<&Backup> {
        let id = self.size_drop?.last_full;
        self.backups.iter().find(|backup| backup.id == id)
    }

    /// The drop in size that stands once `new` is added.
    fn size_drop_with(&self, new: &Backup, created: WallTime) -> Option<SizeDrop> {
        let is_much_larger = |old: &Backup| {
            has_same_origin(old, new, created)
                && old.size >= DROP_FROM_MIN
                && old.size.0 / DROP_FACTOR > new.size.0
        };

        if let Some(drop) = self.size_drop
            && new.taken < drop.since.after(DROP_REPORTED_FOR)
            && self.last_full_backup().is_some_and(is_much_larger)
        {
            return Some(drop);
        }

        let previous = self.backups.last().filter(|previous| is_much_larger(previous))?;
        Some(SizeDrop { last_full: previous.id, since: new.taken })
    }

    fn expire(&mut self, keep: Keep, created: WallTime) {
        let Some(latest) = self.backups.last() else { return };

        let mut surplus = self.beyond_policy(keep, created);
        surplus.retain(|backup| backup.taken.after(KEPT_AT_LEAST) <= latest.taken);
        let ids: Vec<_> = surplus.iter().map(|backup| backup.id).collect();
        self.give_up(&ids);
    }

    /// Drops one backup from a full catalog. If the policy can spare any, that's the one that came
    /// soonest after its predecessor, so a flood of backups only displaces its own.
    fn make_room(&mut self, keep: Keep, created: WallTime) {
        let surplus: BTreeSet<_> =
            self.beyond_policy(keep, created).iter().map(|backup| backup.id).collect();
        let pairs = self.backups.windows(2).filter(|pair| surplus.contains(&pair[1].id));
        let closest = pairs.min_by_key(|pair| pair[1].taken.0.abs_diff(pair[0].taken.0));
        let redundant = closest.map(|pair| pair[1].id);

        // Unless it expires, it's only no longer listed, and stays in the bucket.
        match redundant {
            Some(id) if self.damage.is_none() => self.give_up(&[id]),
            Some(id) => self.backups.retain(|backup| backup.id != id),
            None => drop(self.backups.remove(0)),
        }
    }

    /// The backups that the policy doesn't keep. It only applies to those that are like the latest.
    /// So an app that takes over a volume's name doesn't displace the backups of the one before,
    /// and empty backups never displace those with data.
    fn beyond_policy(&self, keep: Keep, created: WallTime) -> Vec<&Backup> {
        let Some(latest) = self.backups.last() else { return Vec::new() };
        let is_comparable = |backup: &&Backup| {
            has_same_origin(backup, latest, created) && (latest.size.0 > 0 || backup.size.0 == 0)
        };
        let mut newest_first: Vec<_> = self.backups.iter().rev().filter(is_comparable).collect();

        let (empty, filled): (Vec<_>, Vec<_>) =
            newest_first.iter().copied().partition(|backup| backup.size.0 == 0);
        let mut kept = kept_by(keep, &filled);
        kept.extend(empty.first().map(|backup| backup.id));
        kept.extend(self.size_drop.map(|drop| drop.last_full));

        newest_first.retain(|backup| !kept.contains(&backup.id));
        newest_first
    }

    /// Stops listing these backups, and has the next upload delete them from the bucket.
    pub(super) fn give_up(&mut self, ids: &[CopyId]) {
        let repository_id = self.backups.last().map(|latest| latest.repository_id.clone());
        for backup in self.backups.extract_if(.., |backup| ids.contains(&backup.id)) {
            if Some(&backup.repository_id) == repository_id.as_ref() {
                self.expired.push(backup.snapshot);
            }
        }
        self.expired.truncate(EXPIRED_MAX);
    }
}

/// Whether `old` is of the same volume and app as `latest`. `created` is when that volume was.
fn has_same_origin(old: &Backup, latest: &Backup, created: WallTime) -> bool {
    old.taken >= created && old.owner.app == latest.owner.app
}

/// The rules of `restic forget`, in UTC. They count periods that have a backup, so a gap expires
/// nothing.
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
    use proptest::prelude::*;

    const HOUR: u32 = 60;
    const DAY: u32 = 24 * HOUR;
    const LARGE: u64 = 5 << 20;

    fn restic_id(number: u32) -> ResticId {
        format!("{number:064}").try_into().unwrap()
    }

    /// Adds a backup whose ID is its minute since 1970.
    fn add(catalog: &mut Catalog, minute: u32, bytes: u64, app: &str) {
        let backup = Backup {
            id: CopyId(minute),
            repository_id: restic_id(0),
            snapshot: restic_id(minute),
            taken: WallTime(u64::from(minute) * 60_000),
            size: Bytes(bytes),
            pause: None,
            owner: DataOwner { app: Some(app.parse().unwrap()), ..DataOwner::default() },
            release: None,
        };
        let upload = Upload {
            previous_writer: None,
            missing: None,
            repository_id: restic_id(0),
            snapshot: restic_id(minute),
            size: backup.size,
            check: None,
            cleanup: Ok(0),
        };
        catalog.add(backup, upload, Keep::default(), WallTime(0));
    }

    #[test]
    fn missing_backup_stays_reported_if_the_next_listing_fails() {
        let mut catalog = Catalog::default();
        add(&mut catalog, HOUR, LARGE, "shop");
        catalog.missing = vec![restic_id(HOUR)];

        // This upload has no listing.
        add(&mut catalog, 2 * HOUR, LARGE, "shop");
        assert_eq!(catalog.missing, [restic_id(HOUR)]);
    }

    #[test]
    fn a_year_of_nightly_backups_thins_out() {
        let mut catalog = Catalog::default();
        for day in 0..365 {
            add(&mut catalog, day * DAY + 3 * HOUR, 1, "shop");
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

    #[test]
    fn flood_of_backups_displaces_no_earlier_one() {
        let mut catalog = Catalog::default();
        for day in 0..100 {
            add(&mut catalog, day * DAY, 100, "shop");
        }
        for hour in 1..6 {
            add(&mut catalog, 99 * DAY + hour * HOUR, 100, "shop");
        }
        let original = catalog.backups.clone();

        for minute in 1..1_050 {
            add(&mut catalog, 99 * DAY + 5 * HOUR + minute, 1, "shop");
        }
        assert!(catalog.backups.starts_with(&original));
        assert_eq!(catalog.backups.len(), BACKUPS_MAX);
    }

    #[test]
    fn last_backup_before_a_wipe_stays_for_a_week() {
        let mut catalog = Catalog::default();
        add(&mut catalog, HOUR, LARGE, "shop");
        let full = catalog.backups[0].clone();

        for hour in 2..2 + 7 * 24 {
            add(&mut catalog, hour * HOUR, u64::from(hour % 2), "shop");
            assert_eq!(catalog.last_full_backup(), Some(&full), "after {hour} hours");
        }

        add(&mut catalog, 8 * DAY, 1, "shop");
        assert_eq!(catalog.last_full_backup(), None);
    }

    #[test]
    fn only_a_sharp_and_lasting_drop_in_size_counts() {
        let cases: [(&[u64], bool); 5] = [
            (&[LARGE, 1], true),
            (&[LARGE, 0, 1, 1], true),
            (&[LARGE, LARGE / 2], false),
            (&[LARGE, 1, LARGE], false),
            (&[100_000, 1], false),
        ];
        for (sizes, is_drop) in cases {
            let mut catalog = Catalog::default();
            for (minute, size) in (0..).zip(sizes) {
                add(&mut catalog, minute, *size, "shop");
            }
            assert_eq!(catalog.last_full_backup().is_some(), is_drop, "{sizes:?}");
        }
    }

    #[test]
    fn worker_that_reports_another_repository_unlists_nothing() {
        let mut catalog = Catalog::default();
        for day in 0..7 {
            add(&mut catalog, day * DAY, 1, "shop");
        }
        for backup in &mut catalog.backups {
            backup.repository_id = restic_id(1);
        }
        let original = catalog.backups.clone();

        add(&mut catalog, 6 * DAY + HOUR, 1, "shop");
        assert!(catalog.backups.starts_with(&original));
        assert_eq!(catalog.caveat, Some(Caveat::NewRepository));

        // restic isn't asked to forget what it can't know.
        add(&mut catalog, 9 * DAY, 1, "shop");
        assert!(!catalog.backups.starts_with(&original));
        assert_eq!(catalog.expired, []);
    }

    proptest! {
        #[test]
        fn empty_or_foreign_backups_displace_no_data(
            gaps in prop::collection::vec((1..100_u32, any::<bool>()), 1..200)
        ) {
            let mut catalog = Catalog::default();
            for day in 0..7 {
                add(&mut catalog, day * DAY, 1, "shop");
            }
            let original = catalog.backups.clone();

            let mut minute = 6 * DAY;
            for (hours, is_empty) in gaps {
                minute += hours * HOUR;
                if is_empty {
                    add(&mut catalog, minute, 0, "shop");
                } else {
                    add(&mut catalog, minute, 1, "blog");
                }
                prop_assert_eq!(catalog.backups.last().unwrap().id, CopyId(minute));
            }
            prop_assert!(catalog.backups.starts_with(&original));
            prop_assert!(catalog.backups.len() < 30 + 48);
        }
    }
}
