//! Chooses the copies for a recovery: the newest set from one pause in which there's no reason to
//! doubt any.

use super::LostVolume;
use crate::id::CopyId;
use crate::objects::app::Release;
use crate::objects::backup::{Backup, Repository};
use crate::objects::volume::Volume;
use crate::objects::volume_copy::{CopyCause, VolumeCopy};
use crate::spec::VolumeName;
use crate::state::State;
use crate::time::WallTime;
use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

/// How far a volume goes back in order to match another of its app that its own tasks don't mount.
/// If their backups haven't succeeded together since the last night, a mismatch is the lesser harm.
const MATCH_WITHIN: Duration = Duration::from_hours(25);
/// How many of a volume's newer copies are named.
const PASSED_OVER_MAX: usize = 3;

/// A copy that a recovery doesn't use, although it's newer than the one that it does.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct PassedOver {
    /// Its ID.
    pub id: CopyId,
    /// Why not.
    pub doubt: Doubt,
}

/// Why a copy isn't restored unless a user names it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Doubt {
    /// Somebody has replaced this data, or given it up.
    Displaced,
    /// It has writes that a restore has discarded, or is from an earlier volume of the same name.
    Diverged,
    /// A release may have been halfway through converting it.
    Migrating,
    /// It's much smaller than the backup before it.
    Shrunk,
    /// Its node has found another repository since.
    OtherRepository,
    /// The volumes that belong with it have no usable copy from the same pause.
    Incomplete,
}

/// A backup, or a copy on a node that's up.
#[derive(Clone, Copy)]
struct Candidate {
    id: CopyId,
    pause: Pause,
    taken: WallTime,
    doubt: Option<Doubt>,
}

/// Identifies the copies that are from one instant.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Pause {
    /// Those of one snapshot or backup share its ID.
    Transfer(CopyId),
    /// What a move leaves behind has IDs of its own, but the time of the switch.
    Move(WallTime),
}

/// A volume with its candidates, newest first.
struct Choices<'s> {
    volume: &'s Volume,
    candidates: Vec<Candidate>,
}

impl State {
    pub(super) fn choose_copies(&self, volumes: &[&Volume]) -> Vec<LostVolume> {
        let all: Vec<_> = volumes
            .iter()
            .map(|volume| Choices { volume, candidates: self.candidates(volume) })
            .collect();
        let mut newest_first: Vec<_> = all.iter().flat_map(Choices::usable).collect();
        newest_first.sort_by_key(|candidate| Reverse(candidate.taken));

        let mut chosen: BTreeMap<&VolumeName, CopyId> = BTreeMap::new();
        for &Candidate { pause, .. } in newest_first {
            let open = all.iter().filter(|choices| !chosen.contains_key(&choices.volume.name));
            let (mut present, mut absent): (Vec<_>, Vec<_>) =
                open.partition(|choices| choices.copy_of(pause).is_some());

            // Whatever has to match a volume that's absent from this pause can't use it either.
            while let Some(index) = present
                .iter()
                .position(|one| absent.iter().any(|other| self.must_match(one, other)))
            {
                absent.push(present.remove(index));
            }
            for choices in present {
                chosen.extend(choices.copy_of(pause).map(|id| (&choices.volume.name, id)));
            }
        }

        let mut lost = Vec::new();
        for choices in &all {
            let name = &choices.volume.name;
            let copy = chosen.get(name).copied().or_else(|| Some(choices.usable().next()?.id));
            let newer =
                choices.candidates.iter().take_while(|candidate| Some(candidate.id) != copy);
            let passed_over = newer.take(PASSED_OVER_MAX).map(|candidate| PassedOver {
                id: candidate.id,
                doubt: candidate.doubt.unwrap_or(Doubt::Incomplete),
            });

            let is_dispensable = choices.volume.used.is_none()
                || self.volume_settings(name).backup.disable
                || self.services_with(name).next().is_none();
            lost.push(LostVolume {
                name: name.clone(),
                copy,
                is_dispensable,
                passed_over: passed_over.collect(),
            });
        }
        lost
    }

    /// Whether two volumes have to be from the same pause, and can be.
    fn must_match(&self, one: &Choices<'_>, other: &Choices<'_>) -> bool {
        // One that has opted out would hold the other at its last backup.
        let takes_part = |volume: &Volume| {
            self.is_restored_with_others(volume)
                && !self.volume_settings(&volume.name).backup.disable
        };
        let Some(shared) = one.usable().find(|candidate| other.copy_of(candidate.pause).is_some())
        else {
            return false;
        };
        if !takes_part(one.volume) || !takes_part(other.volume) {
            return false;
        }

        let is_linked = self.linked_volumes(&one.volume.name).contains(&other.volume);
        let newest = one.usable().chain(other.usable()).map(|candidate| candidate.taken).max();
        is_linked || newest <= Some(shared.taken.after(MATCH_WITHIN))
    }

    fn candidates(&self, volume: &Volume) -> Vec<Candidate> {
        let backups = self.backups_of(&volume.name);
        let mut candidates = Vec::new();
        for backup in backups {
            // One with a wrong date must not pass for the newest.
            if backups.last().is_some_and(|latest| backup.taken <= latest.taken) {
                let doubt = self.doubt_about_backup(volume, backup);
                candidates.push(Candidate {
                    id: backup.id,
                    pause: Pause::Transfer(backup.id),
                    taken: backup.taken,
                    doubt,
                });
            }
        }

        for copy in self.copies_of(&volume.name) {
            // A restored manager has the old one's ID, but whatever is at that path now isn't this
            // copy.
            let is_on_old_disk = copy.path().is_some() && copy.taken < self.stored.backups.restored;
            if copy.exists() && self.is_up(copy.node) && !is_on_old_disk {
                let is_moved = copy.cause == CopyCause::Moved;
                candidates.push(Candidate {
                    id: copy.id,
                    pause: if is_moved {
                        Pause::Move(copy.taken)
                    } else {
                        Pause::Transfer(copy.id)
                    },
                    taken: copy.taken,
                    doubt: self.doubt_about_copy(volume, copy),
                });
            }
        }

        // Of two with the same time, the one that was recorded later is the newer.
        candidates.reverse();
        candidates.sort_by_key(|candidate| Reverse(candidate.taken));
        candidates
    }

    fn doubt_about_backup(&self, volume: &Volume, backup: &Backup) -> Option<Doubt> {
        let catalog = self.catalog(&Repository::Volume(volume.name.clone()));
        if catalog.backups.last()?.repository_id != backup.repository_id {
            return Some(Doubt::OtherRepository);
        }

        let has_dropped = catalog.last_full_backup().is_some_and(|full| full.taken < backup.taken);
        let had_data = |earlier: &Backup| {
            (volume.created..backup.taken).contains(&earlier.taken) && earlier.size.0 > 0
        };
        let has_emptied = backup.size.0 == 0 && catalog.backups.iter().any(had_data);
        if has_dropped || has_emptied {
            return Some(Doubt::Shrunk);
        }
        self.doubt_about_time(volume, backup.taken)
    }

    fn doubt_about_copy(&self, volume: &Volume, copy: &VolumeCopy) -> Option<Doubt> {
        match copy.cause {
            CopyCause::Replaced | CopyCause::Forgotten | CopyCause::Incomplete => {
                Some(Doubt::Displaced)
            }
            // A release takes its snapshots before it migrates anything.
            CopyCause::Release => has_diverged(volume, copy.taken).then_some(Doubt::Diverged),
            CopyCause::Snapshot | CopyCause::Moved => self.doubt_about_time(volume, copy.taken),
        }
    }

    fn doubt_about_time(&self, volume: &Volume, taken: WallTime) -> Option<Doubt> {
        if has_diverged(volume, taken) {
            return Some(Doubt::Diverged);
        }

        let was_migrating = |release: &Arc<Release>| {
            let was_running =
                release.started < taken && release.end.is_none_or(|(_, ended)| taken < ended);
            was_running && release.restores.is_none() && release.data.contains_key(&volume.name)
        };
        let app = self.app(self.app_of(volume)?).ok()?;
        app.releases.iter().any(was_migrating).then_some(Doubt::Migrating)
    }
}

impl Choices<'_> {
    fn usable(&self) -> impl Iterator<Item = &Candidate> {
        self.candidates.iter().filter(|candidate| candidate.doubt.is_none())
    }

    fn copy_of(&self, pause: Pause) -> Option<CopyId> {
        Some(self.usable().find(|candidate| candidate.pause == pause)?.id)
    }
}

fn has_diverged(volume: &Volume, taken: WallTime) -> bool {
    // A restore creates a volume that was deleted, and the copy that it has used still counts.
    let is_foreign =
        taken < volume.created && volume.discarded.iter().all(|period| period.after != taken);
    is_foreign
        || volume.discarded.iter().any(|period| period.after < taken && taken < period.before)
}

/// The end of a sentence that starts with "It isn't used, because".
impl fmt::Display for Doubt {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Displaced => "it has data that was replaced or given up",
            Self::Diverged => "the volume's data has been replaced since",
            Self::Migrating => "a release may have been migrating it",
            Self::Shrunk => "it's much smaller than the backup before it",
            Self::OtherRepository => "it's no longer found in the bucket",
            Self::Incomplete => "the app's other data has no usable copy from the same instant",
        })
    }
}
