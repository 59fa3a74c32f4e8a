//! The data in volumes, and the volumes of a container.

use std::collections::BTreeMap;
use warren_core::assignment::Assignment;
use warren_core::id::{CopyId, NodeId};
use warren_core::spec::VolumeName;

/// The copies of each volume that tasks have mounted, or are about to.
pub(crate) type VolumeData = BTreeMap<VolumeName, BTreeMap<Place, DataState>>;

/// Where a copy is.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) struct Place {
    pub(in crate::world) node: NodeId,
    /// Absent if it has the volume's own name.
    pub(in crate::world) copy: Option<CopyId>,
}

/// The data in one copy.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum DataState {
    /// The next task needs it.
    Needed,
    /// An operator has given it up or replaced it.
    GivenUp,
    /// The next task needs it, but the disk is lost.
    Lost,
}

/// The volumes of a container.
#[derive(Clone, Debug)]
pub(crate) struct Mounted {
    pub(in crate::world) names: Vec<VolumeName>,
    pub(in crate::world) copies: BTreeMap<VolumeName, CopyId>,
    /// Whether each of them is for one task at a time. Tasks of a service may share other volumes.
    pub(in crate::world) exclusive: bool,
}

impl Mounted {
    pub(crate) fn of(assignment: &Assignment) -> Self {
        let template = &assignment.template;
        let exclusive = template.exclusive_volume(u32::MAX).is_some();
        Self {
            names: template.volumes(assignment.slot).collect(),
            copies: assignment.copies.clone(),
            exclusive,
        }
    }
}
