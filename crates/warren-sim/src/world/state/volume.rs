//! The data in volumes, and the volumes of a container.

use std::collections::BTreeMap;
use warren_core::assignment::Assignment;
use warren_core::id::NodeId;
use warren_core::spec::VolumeName;

/// The data of each volume, by node.
pub(crate) type VolumeData = BTreeMap<VolumeName, BTreeMap<NodeId, DataState>>;

/// The data of a volume on one node.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum DataState {
    /// The next task needs it.
    Needed,
    /// An operator has given it up.
    GivenUp,
    /// The next task needs it, but the disk is lost.
    Lost,
}

/// The volumes of a container.
#[derive(Clone, Debug)]
pub(crate) struct Mounted {
    pub(in crate::world) names: Vec<VolumeName>,
    /// Whether each of them is for one task at a time. Tasks of a service may share other volumes.
    pub(in crate::world) exclusive: bool,
}

impl Mounted {
    pub(crate) fn of(assignment: &Assignment) -> Self {
        let template = &assignment.template;
        let exclusive = template.exclusive_volume(u32::MAX).is_some();
        Self { names: template.volumes(assignment.slot).collect(), exclusive }
    }
}
