//! The hazards of draining or removing a node.

use super::State;
use crate::hazard::Hazard;
use crate::id::NodeId;
use crate::objects::node::Node;
use crate::objects::service::Service;
use crate::objects::task::Task;
use crate::spec::{Mode, MountKind};
use std::collections::BTreeMap;

impl State {
    /// The hazards of draining a node: one for each service with a task there that can't move.
    #[must_use]
    pub fn hazards_of_drain(&self, node: NodeId) -> Vec<Hazard> {
        // If it's drained or down, those tasks have stopped already.
        let Some(node) = self.node(node).filter(|node| node.is_open()) else { return Vec::new() };
        let hostname = &node.facts.hostname;

        let mut hazards = BTreeMap::new();
        for task in self.tasks_on(node.id).filter(|task| task.is_wanted() && !task.slot.is_run()) {
            let Some(service) = self.service(task.service) else { continue };
            let app = service.app.as_ref().and_then(|app| self.app(app).ok());
            let tied_app = app.filter(|app| app.node.as_ref() == Some(hostname));

            // A tied app moves with any of its volumes.
            let of_app = tied_app.and_then(|app| {
                let first = *self.volumes_of_app(&app.name, Some(node.id)).first()?;
                Some(MountKind::Volume(first.name.clone()))
            });
            let data =
                data_directory(service, task).or_else(|| self.volume_on(node, task)).or(of_app);
            if data.is_some() || tied_app.is_some() {
                let name = &service.spec.name;
                let hazard = Hazard::StopsService {
                    service: name.clone(),
                    node: hostname.to_string(),
                    data,
                };
                hazards.entry(name).or_insert(hazard);
            }
        }
        hazards.into_values().collect()
    }

    /// The hazard of removing a node, if it has copies that exist nowhere else.
    #[must_use]
    pub fn lost_copies(&self, node: NodeId) -> Option<Hazard> {
        let count =
            self.copies().filter(|copy| copy.node == node && copy.is_irreplaceable()).count();
        (count > 0).then(|| Hazard::LosesCopies { node: self.host(node), count })
    }

    /// A volume of `task` that only `node` has.
    fn volume_on(&self, node: &Node, task: &Task) -> Option<MountKind> {
        let mut volumes = self.mounted(task).into_iter().filter_map(|name| self.volume(&name));
        let local = volumes.find(|volume| volume.node == Some(node.id))?;
        Some(MountKind::Volume(local.name.clone()))
    }
}

/// A directory of its node in which a task keeps data, and which no volume stands for.
fn data_directory(service: &Service, task: &Task) -> Option<MountKind> {
    // A global service, such as a log shipper, writes to the same directory on every node.
    if service.spec.mode == Mode::Global {
        return None;
    }

    let template = service.template_of(task)?;
    let mount = template
        .mounts
        .iter()
        .find(|mount| mount.as_volume.is_none() && mount.data_path().is_some())?;
    Some(mount.kind.clone())
}
