//! The volumes of simulated nodes. Their data outlives containers and power failures, but not the
//! loss of a disk.

use super::World;
use super::state::{Checked, DataState, Place, ensure};
use std::sync::Arc;
use warren_core::assignment::Assignment;
use warren_core::command::Command;
use warren_core::converge::{Failure, FailureKind};
use warren_core::id::{NodeId, TaskId};
use warren_core::objects::transfer::{TransferChange, TransferPhase};
use warren_core::objects::volume::{VolumeChange, missing_message};
use warren_core::spec::VolumeName;

impl World {
    /// Like a real runtime, refuses to create a volume that had data.
    pub(super) fn find_volumes(&self, id: NodeId, assignment: &Assignment) -> Result<(), Failure> {
        let is_there = |name: &VolumeName| {
            let place = Place { node: id, copy: assignment.copies.get(name).copied() };
            let held = self.data.get(name).and_then(|data| data.get(&place));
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
            let place = Place { node, copy: mounted.copies.get(&name).copied() };

            // A node that's cut off may still start a task that the cluster has replaced, on a copy
            // that it has too.
            let is_live = self.state.task(task).is_some_and(|task| task.is_live());
            let is_current = self.state.volume(&name).is_some_and(|volume| {
                volume.node == Some(node) && volume.current.id() == place.copy
            });
            if !is_live && !is_current {
                self.data.entry(name).or_default().entry(place).or_insert(DataState::GivenUp);
                continue;
            }

            let others = self.containers.iter().filter(|(other, found)| {
                **other != task && found.node == node && found.run().is_some()
            });
            let writers = others
                .filter(|(_, found)| {
                    found.mounted.names.contains(&name)
                        && found.mounted.copies.get(&name) == place.copy.as_ref()
                })
                .count();
            let about = || format!("{task} starts beside another container with {name}");
            let alone = writers == 0 || !mounted.exclusive;
            ensure(alone, "no two tasks write to the volume of one task", about)?;

            let data = self.data.entry(name.clone()).or_default();
            let found = match data.get(&place) {
                Some(held) => *held == DataState::Needed,
                None => data.values().all(|held| *held == DataState::GivenUp),
            };
            let about = || format!("{task} starts on {node}, and {name} is {data:?}");
            ensure(found, "no task starts without the current data of its volumes", about)?;
            data.entry(place).or_insert(DataState::Needed);
        }
        Ok(())
    }

    /// Follows what a committed command means for the data, and checks that nothing that's needed
    /// is being deleted.
    pub(super) fn track_data(&mut self, command: &Command) -> Checked {
        if let Command::ChangeVolume { name, change: VolumeChange::Forgotten, .. } = command {
            self.give_up(name);
            self.conversions.format.remove(name);
        }

        if let Command::ChangeTransfer { change: TransferChange::Advance { id, .. }, .. } = command
            && let Some(transfer) = self.state.transfer(*id).cloned()
            && transfer.phase == TransferPhase::Succeeded
        {
            self.transfer_format(&transfer);

            let switched = if transfer.switches() { transfer.items.as_slice() } else { &[] };
            for name in switched.iter().map(|item| &item.volume) {
                self.give_up(name);
                let place = Place { node: transfer.to, copy: Some(*id) };
                self.data.entry(name.clone()).or_default().insert(place, DataState::Needed);
            }
        }

        for copy in self.state.copies().filter(|copy| !copy.is_kept()) {
            let place = Place { node: copy.node, copy: copy.location.storage.id() };
            let held =
                self.data.get_mut(&copy.location.volume).and_then(|data| data.remove(&place));
            let about = || format!("{} on {}", copy.location, copy.node);
            ensure(held != Some(DataState::Needed), "no current copy is deleted", about)?;
        }
        Ok(())
    }

    /// Data that an operator has given up must not be found any more.
    fn give_up(&mut self, name: &VolumeName) {
        if let Some(data) = self.data.get_mut(name) {
            data.retain(|_, held| *held != DataState::Lost);
            for held in data.values_mut() {
                *held = DataState::GivenUp;
            }
        }
    }

    /// Empties the disks of a node without power. Data that the cluster does not know of yet need
    /// not be found.
    pub(crate) fn lose_disks(&mut self, id: NodeId) {
        let state = &self.state;
        for (name, data) in &mut self.data {
            let is_known = state.volume(name).is_some_and(|volume| volume.used.is_some());
            let lost: Vec<_> = data.extract_if(.., |place, _| place.node == id).collect();
            for (place, held) in lost {
                if held != DataState::GivenUp && is_known {
                    data.insert(place, DataState::Lost);
                }
            }
        }

        self.containers.retain(|_, container| container.node != id);
        if let Some(node) = self.nodes.get_mut(&id) {
            node.worker.assignments = Arc::default();
        }
    }
}
