//! Images that convert their mounts. A container does so at its `start` or its `stop`, if `CONVERTS_AT` says so.

use super::World;
use super::state::ensure;
use warren_core::assignment::Assignment;
use warren_core::converge::Fingerprint;
use warren_core::id::NodeId;
use warren_core::objects::transfer::{DataSource, Transfer, TransferKind};
use warren_core::time::Tick;

impl World {
    pub(super) fn scan_mounts(&mut self, id: NodeId, assignment: &Assignment) {
        let writes = self.conversions.writes.get(&assignment.service).copied().unwrap_or_default();
        let memory =
            self.nodes.get_mut(&id).and_then(|node| node.worker.memories.get_mut(&assignment.task));
        if let Some(memory) = memory {
            memory.record_scan(Some(Fingerprint(writes)), Tick::from_ms(self.now));
        }
    }

    /// Follows the format of the data through a transfer that has succeeded.
    pub(super) fn transfer_format(&mut self, transfer: &Transfer) {
        let conversions = &mut self.conversions;
        if transfer.kind == TransferKind::Snapshot {
            conversions.saved.insert(transfer.id, conversions.format.clone());
        }

        for item in &transfer.items {
            let DataSource::Volume(source) = &item.source else { continue };
            let Some(saved) = source.storage.id().and_then(|id| conversions.saved.get(&id)) else {
                continue;
            };

            for service in self.state.services_with(&item.volume) {
                conversions.format.remove(&service.id);
                conversions.format.extend(saved.get_key_value(&service.id));
            }
        }
    }

    /// Checks I22 for a container that starts, and lets it convert its mounts.
    pub(super) fn open_mounts(&mut self, assignment: &Assignment) {
        let Some(service) = self.state.service(assignment.service) else { return };
        let converted_by = self.conversions.format.get(&service.id);
        let format = converted_by.and_then(|number| service.revisions.get(number));
        let is_older = format.is_some_and(|newer| {
            newer.number > assignment.revision && !newer.template.has_image_of(&assignment.template)
        });

        if is_older {
            let is_allowed = self.conversions.is_allowed || !service.spec.guards_mounts();
            let about = || format!("{} starts {}", assignment.task, assignment.revision);
            self.expect(ensure(
                is_allowed,
                "I22: only a user starts an older image on changed data",
                about,
            ));
            self.conversions.format.remove(&assignment.service);
        }
        self.conversions.convert(assignment, "start");
    }
}
