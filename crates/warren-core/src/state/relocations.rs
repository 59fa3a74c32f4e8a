//! Requests to move tasks to other nodes.

use super::service_edit::busy;
use super::{Now, State};
use crate::command::{Applied, Rejection};
use crate::id::{Generation, NodeId, ServiceId, Slot, TaskId};
use crate::objects::event::ServiceChange;
use crate::objects::service::{Actor, TaskMove};
use std::collections::BTreeMap;

impl State {
    pub(super) fn move_tasks(
        &mut self,
        now: Now,
        id: ServiceId,
        expect: Generation,
        moves: &BTreeMap<TaskId, NodeId>,
        by: Actor,
    ) -> Result<Applied, Rejection> {
        let service = self.service_for_plan(id, expect)?;
        if service.deleting {
            return Err(Rejection::Deleting(service.spec.name.clone()));
        }
        if let Some(rollout) = service.active_rollout().cloned() {
            return Err(busy(
                service,
                &rollout,
                "its rollout moves its tasks: try again when it has finished",
            ));
        }

        let mut by_slot = BTreeMap::new();
        for (task, to) in moves {
            let record = self.task(*task).filter(|task| task.service == id && task.is_wanted());
            let record = record.ok_or_else(|| Rejection::Stale(format!("{task} is gone")))?;
            if !self.node(*to).is_some_and(|node| node.is_open()) {
                return Err(Rejection::Stale(format!("{to} takes no tasks")));
            }
            by_slot.insert(record.slot, TaskMove { task: *task, to: *to });
        }

        self.service_for_plan(id, expect)?.moves.extend(by_slot);
        let count = u32::try_from(moves.len()).unwrap_or(u32::MAX);
        self.record_service(now, id, by, ServiceChange::Moved(count));
        Ok(Applied::Done)
    }

    /// Drops the moves of a service that are finished, or that have become impossible because the
    /// node accepts no tasks.
    pub(super) fn settle_moves(&mut self, id: ServiceId) {
        let Some(service) = self.service(id).filter(|service| !service.moves.is_empty()) else {
            return;
        };

        let is_over = |slot: Slot, moving: TaskMove| {
            let wanted = || self.tasks_of(id).filter(|task| task.slot == slot && task.is_wanted());
            let has_original = wanted().any(|task| task.id == moving.task);
            let has_replacement = wanted().any(|task| task.id != moving.task);
            let is_open = self.node(moving.to).is_some_and(|node| node.is_open());
            !is_open || (!has_original && has_replacement)
        };
        let moves = service.moves.iter().filter(|(slot, moving)| is_over(**slot, **moving));
        let finished: Vec<Slot> = moves.map(|(slot, _)| *slot).collect();

        let Ok(service) = self.service_mut(id) else { return };
        for slot in finished {
            service.moves.remove(&slot);
        }
    }

    /// Does the same for all services, after a node may have stopped accepting tasks.
    pub(super) fn settle_all_moves(&mut self) {
        let moving = self.services().filter(|service| !service.moves.is_empty());
        let moving: Vec<_> = moving.map(|service| service.id).collect();
        for service in moving {
            self.settle_moves(service);
        }
    }
}
