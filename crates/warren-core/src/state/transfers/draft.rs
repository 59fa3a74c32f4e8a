//! What the drafts of all kinds of transfers share.

use crate::command::Rejection;
use crate::id::NodeId;
use crate::objects::transfer::{DataSource, TransferItem, TransferKind};
use crate::objects::volume::Volume;
use crate::spec::VolumeName;
use crate::state::State;
use std::time::Duration;

/// How long a restore or an import waits for tasks to exit. Their own stop timeouts normally end
/// that much earlier.
pub(super) const STOP_TIMEOUT: Duration = Duration::from_mins(15);

/// The parts of a transfer that depend on its kind.
pub(super) struct Draft {
    pub(super) kind: TransferKind,
    pub(super) items: Vec<TransferItem>,
    pub(super) from: NodeId,
    pub(super) to: NodeId,
    pub(super) limit: Duration,
}

impl State {
    /// A volume that belongs to one node, with that node.
    pub(super) fn local_volume(&self, name: &VolumeName) -> Result<(&Volume, NodeId), Rejection> {
        let volume = self.volume(name).ok_or_else(|| Rejection::NoVolume(name.clone()))?;
        let Some(home) = volume.node else {
            return Err(Rejection::NotNow(format!(
                "volume {name} is on all nodes, so Warren can't copy it: use the tools of its file server"
            )));
        };
        Ok((volume, home))
    }

    /// The item that copies a volume's current data.
    pub(super) fn item_of(&self, volume: &Volume) -> TransferItem {
        TransferItem {
            source: match volume.used {
                Some(_) => DataSource::Volume(volume.location()),
                None => DataSource::UnusedVolume(volume.location()),
            },
            volume: volume.name.clone(),
            path: None,
            nested: Vec::new(),
            owner: self.data_owner(&volume.name),
            release: volume.release,
            size: volume.size.map(|recorded| recorded.size.bytes),
            is_live: false,
        }
    }
}
