//! Finds the changes after which a service would start without its data ([`Hazard::LeavesData`]).

use super::State;
use crate::hazard::Hazard;
use crate::objects::app::Release;
use crate::objects::data_history::DataHistory;
use crate::objects::service::Service;
use crate::spec::{Mount, MountKind, ServiceSpec};

impl State {
    /// The hazards of giving the service `old` a spec with other mounts.
    pub(super) fn data_left_behind(&self, old: &Service, new: &ServiceSpec) -> Vec<Hazard> {
        let current = &old.spec.template;
        // Undoing or correcting an unaccepted update leaves nothing behind, and neither does
        // repeating it.
        let is_established = |mount: &Mount| {
            let stable = old.stable_template().unwrap_or(current);
            stable.mounts_left_behind(&new.template).any(|left| left.kind == mount.kind)
        };

        let mut hazards = Vec::new();
        for mount in current.mounts_left_behind(&new.template) {
            if self.has_data_in(old, mount) && is_established(mount) {
                let successor = new.template.mounts.iter().find(|new| new.target == mount.target);
                hazards.push(Hazard::LeavesData {
                    service: new.name.clone(),
                    source: mount.kind.clone(),
                    target: mount.target.clone(),
                    replacement: successor.map(|successor| successor.kind.clone()),
                });
            }
        }
        hazards
    }

    /// Whether `service` may have written to one of its mounts, even if that's read-only now.
    fn has_data_in(&self, service: &Service, mount: &Mount) -> bool {
        if mount.holds_data() {
            let volumes = self.volumes_of_mount(&mount.kind);
            return matches!(mount.kind, MountKind::Bind(_))
                || volumes.iter().any(|volume| volume.used.is_some());
        }

        let data = self.data_of_mount(&mount.kind);
        let histories = data.iter().filter_map(|data| self.history(data));
        histories.flat_map(DataHistory::services).any(|name| *name == service.spec.name)
    }

    /// The hazards of deleting the service `old` in a release. A new service with an unused mount
    /// at the same path is probably the same one, renamed along with its volume.
    pub(super) fn data_left_by_pruning(&self, release: &Release, old: &Service) -> Vec<Hazard> {
        let mut hazards = Vec::new();
        let specs: Vec<_> = release.steps.iter().map(|step| &step.member.spec).collect();
        let is_kept = |mount: &Mount| {
            specs
                .iter()
                .flat_map(|spec| &spec.template.mounts)
                .any(|own| own.kind.is_same(&mount.kind))
        };
        let is_unused = |mount: &Mount| {
            let volumes = self.volumes_of_mount(&mount.kind);
            mount.holds_data() && volumes.iter().all(|volume| volume.used.is_none())
        };

        for mount in &old.spec.template.mounts {
            if is_kept(mount) || !self.has_data_in(old, mount) {
                continue;
            }
            for new in specs.iter().filter(|spec| !self.has_service_named(&spec.name)) {
                let successor = new.template.mounts.iter().find(|own| own.target == mount.target);
                if let Some(successor) = successor.filter(|successor| is_unused(successor)) {
                    hazards.push(Hazard::LeavesData {
                        service: new.name.clone(),
                        source: mount.kind.clone(),
                        target: mount.target.clone(),
                        replacement: Some(successor.kind.clone()),
                    });
                }
            }
        }
        hazards
    }
}
