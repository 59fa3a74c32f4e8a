//! The volumes of simulated nodes. Their data outlives containers and power failures, but not the loss of a disk.

use super::World;
use super::state::{Checked, DataState, ensure};
use std::sync::Arc;
use warren_core::assignment::Assignment;
use warren_core::command::Command;
use warren_core::converge::{Failure, FailureKind};
use warren_core::id::{NodeId, TaskId};
use warren_core::objects::volume::{VolumeChange, missing_message};
use warren_core::spec::VolumeName;

impl World {
    /// Like a real runtime, refuses to create a volume that had data.
    pub(super) fn find_volumes(&self, id: NodeId, assignment: &Assignment) -> Result<(), Failure> {
        let is_there = |name: &VolumeName| {
            let held = self.data.get(name).and_then(|data| data.get(&id));
            held.is_some_and(|held| *held != DataState::Lost)
        };
        match assignment.existing.iter().find(|name| !is_there(name)) {
            None => Ok(()),
            Some(name) => Err(Failure {
                kind: FailureKind::VolumeMissing(name.clone()),
                message: missing_message(name),
            }),
        }
    }

    /// Checks what a container finds in its volumes when it starts. From then on, they have data.
    pub(super) fn mount_volumes(&mut self, task: TaskId) -> Checked {
        let Some(container) = self.containers.get(&task) else { return Ok(()) };
        let node = container.node;
        let mounted = container.mounted.clone();
        for name in mounted.names {
            let others = self.containers.iter().filter(|(other, found)| {
                **other != task && found.node == node && found.run().is_some()
            });
            let writers = others.filter(|(_, found)| found.mounted.names.contains(&name)).count();
            let about = || format!("{task} starts beside another container with {name}");
            let alone = writers == 0 || !mounted.exclusive;
            ensure(alone, "no two tasks write to the volume of one task", about)?;

            let data = self.data.entry(name.clone()).or_default();
            let found = match data.get(&node) {
                Some(held) => *held != DataState::Lost,
                None => data.values().all(|held| *held == DataState::GivenUp),
            };
            let about = || format!("{task} starts on {node}, and {name} is {data:?}");
            ensure(found, "no task starts without the data of its volumes", about)?;
            data.entry(node).or_insert(DataState::Needed);
        }
        Ok(())
    }

    /// Data that an operator has given up need not be found any more.
    pub(super) fn forget_data(&mut self, command: &Command) {
        if let Command::ChangeVolume { name, change: VolumeChange::Forgotten, .. } = command
            && let Some(data) = self.data.get_mut(name)
        {
            data.retain(|_, held| *held != DataState::Lost);
            for held in data.values_mut() {
                *held = DataState::GivenUp;
            }
        }
    }

    /// Empties the disks of a node without power. Data that the cluster does not know of yet need not be found.
    pub(crate) fn lose_disks(&mut self, id: NodeId) {
        let state = &self.state;
        for (name, data) in &mut self.data {
            let held = data.remove(&id).filter(|held| *held != DataState::GivenUp);
            let is_known = state.volume(name).is_some_and(|volume| volume.used.is_some());
            if held.is_some() && is_known {
                data.insert(id, DataState::Lost);
            }
        }
        if let Some(node) = self.nodes.get_mut(&id) {
            node.worker.assignments = Arc::default();
        }
    }
}
