//! Adds up the disk space that a recovery needs.

use crate::id::NodeId;
use crate::objects::directory::Room;
use crate::units::Bytes;
use std::collections::BTreeMap;

/// The bytes that a recovery needs so far, by node and device.
#[derive(Debug, Default)]
pub struct SpaceDemand(BTreeMap<(NodeId, u64), u64>);

impl SpaceDemand {
    /// Adds a copy that would be restored to the filesystem of `room`.
    ///
    /// # Errors
    /// It doesn't fit beside the others. The text continues a sentence that starts with the node.
    pub fn add(&mut self, node: NodeId, room: Room, size: Bytes) -> Result<(), String> {
        let needed = self.0.entry((node, room.device)).or_default();
        *needed = needed.saturating_add(size.0);

        if *needed <= room.bytes.0 {
            return Ok(());
        }
        Err(format!(
            "has too little space: the data needs {} MiB, and {} MiB are free beyond a reserve",
            needed.div_ceil(1 << 20),
            room.bytes.0 >> 20
        ))
    }
}
