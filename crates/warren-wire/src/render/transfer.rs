//! Copies of volumes, and the transfers that make them.

use super::Sources;
use crate::v1;
use warren_core::objects::transfer::Transfer;
use warren_core::objects::volume_copy::{CopyCause, Retention, VolumeCopy};
use warren_core::time::millis;

impl Sources<'_> {
    /// Renders a kept copy.
    #[must_use]
    pub fn volume_copy(&self, copy: &VolumeCopy) -> v1::VolumeCopy {
        let node = self.state.node(copy.node);
        let cause = match copy.cause {
            CopyCause::Snapshot => v1::CopyCause::Snapshot,
            CopyCause::Release => v1::CopyCause::Release,
            CopyCause::Replaced => v1::CopyCause::Replaced,
            CopyCause::Moved => v1::CopyCause::Moved,
            CopyCause::Forgotten => v1::CopyCause::Forgotten,
            // These are never kept.
            CopyCause::Incomplete => v1::CopyCause::Unspecified,
        };

        v1::VolumeCopy {
            volume: copy.location.volume.to_string(),
            id: copy.id.to_string(),
            cause: cause.into(),
            node_id: copy.node.to_string(),
            node: node.map(|node| node.facts.hostname.to_string()).unwrap_or_default(),
            available: copy.exists() && self.state.is_up(copy.node),
            vanished: !copy.exists(),
            docker_volume: if copy.path().is_some() {
                String::new()
            } else {
                copy.location.to_string()
            },
            path: copy.path().unwrap_or_default().to_owned(),
            taken_unix_ms: copy.taken.0,
            size_bytes: copy.size.map(|size| size.0),
            pause_ms: copy.pause.map(millis),
            restic_snapshot: String::new(),
            release: copy.release.map(|release| release.number),
            expires_unix_ms: match copy.retention {
                Retention::Until(end) => Some(end.0),
                Retention::Indefinite | Retention::Vanished | Retention::Deleting => None,
            },
        }
    }

    /// Renders a transfer, without its progress.
    #[must_use]
    pub fn transfer(&self, transfer: &Transfer) -> v1::Transfer {
        v1::Transfer {
            id: transfer.id.to_string(),
            kind: v1::TransferKind::from(transfer.kind).into(),
            phase: v1::TransferPhase::from(transfer.phase).into(),
            volumes: transfer.volumes().map(ToString::to_string).collect(),
            from_node: self.state.host(transfer.from),
            to_node: self.state.host(transfer.to),
            size_bytes: total_bytes(transfer),
            copied_bytes: None,
            from_bucket: transfer.downloads(),
            pause_ms: transfer.report.pause.map(millis),
            services: transfer.services.iter().map(ToString::to_string).collect(),
            failure: transfer.failure.clone(),
            warnings: self.state.outdated_data(transfer).iter().map(ToString::to_string).collect(),
            replaced_ids: transfer
                .replaced
                .iter()
                .map(|(name, id)| (name.to_string(), id.to_string()))
                .collect(),
        }
    }
}

/// `None` if the size of any item is unknown.
fn total_bytes(transfer: &Transfer) -> Option<u64> {
    let mut total = 0_u64;
    for (index, item) in transfer.items.iter().enumerate() {
        let size = transfer.report.sizes.get(index).copied().or(item.size)?;
        total = total.saturating_add(size.0);
    }
    Some(total)
}
