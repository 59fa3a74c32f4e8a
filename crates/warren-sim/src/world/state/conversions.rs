//! What images have done to the data in volumes, and which hazards users have accepted.

use std::collections::{BTreeMap, BTreeSet};
use warren_core::assignment::Assignment;
use warren_core::hazard::Consent;
use warren_core::id::{CopyId, ServiceId, TaskId};
use warren_core::spec::{Image, ServiceName, VolumeName};

/// The true format of each volume, whatever Warren has recorded.
#[derive(Clone, Debug, Default)]
pub(crate) struct Conversions {
    pub(in crate::world) writes: BTreeMap<ServiceId, u64>,
    /// The image that converted each volume last.
    pub(in crate::world) format: BTreeMap<VolumeName, Image>,
    /// What `format` was when each copy was made.
    pub(in crate::world) saved: BTreeMap<CopyId, BTreeMap<VolumeName, Image>>,
    /// The tasks whose latest start found another format. They're migrating until they are ready.
    pub(in crate::world) migrations: BTreeSet<TaskId>,
    /// What users have accepted for each service, since it last had nothing in progress.
    pub(in crate::world) accepted: BTreeMap<ServiceName, Consent>,
    /// All that they have ever accepted. A retry repeats an earlier change, with the consent that
    /// this had.
    pub(in crate::world) ever_accepted: Consent,
}

impl Conversions {
    /// Lets a container convert its mounts, if it does so at this `moment`.
    pub(crate) fn convert(&mut self, assignment: &Assignment, moment: &str) {
        self.migrations.remove(&assignment.task);
        let template = &assignment.template;
        if template.env.get("CONVERTS_AT").is_none_or(|when| when != moment) {
            return;
        }

        *self.writes.entry(assignment.service).or_default() += 1;
        for volume in template.volumes(assignment.slot) {
            let found = self.format.insert(volume, template.image.clone());
            if moment == "start" && found.is_some_and(|found| found != template.image) {
                self.migrations.insert(assignment.task);
            }
        }
    }

    /// Whether `volume` has the format of a later version than `image`.
    pub(crate) fn is_too_new_for(&self, volume: &VolumeName, image: &Image) -> bool {
        self.format.get(volume).is_some_and(|format| version(format) > version(image))
    }
}

/// Simulated images are numbered in the order of their age.
fn version(image: &Image) -> Option<u32> {
    image.as_str().rsplit_once(':')?.1.parse().ok()
}
