//! Starts tasks in empty slots: after their backoff, within the surge limit, and on nodes that fit.

use super::idle::Activity;
use super::slots::{Goal, SlotPlanner, to_u32};
use super::task_view::TaskView;
use super::{PLACEMENTS_PER_COMMAND, Planner};
use crate::command::{Command, Placing};
use crate::id::{NodeId, Slot};
use crate::objects::service::{Revision, Service};
use crate::report::WaitReason;
use crate::scheduler::{self, Explain, Group, ImageFit, Obstacle, Presence};
use crate::spec::{Mode, Mount, Order, Template, VolumeName};
use crate::state::State;
use crate::time::ClusterTime;
use std::collections::BTreeSet;

/// The node that was chosen for a slot's next task.
struct Choice {
    slot: Slot,
    node: NodeId,
}

/// An existing volume, and the node that has it.
#[derive(Clone, Copy)]
struct VolumeHome<'a> {
    name: &'a VolumeName,
    node: NodeId,
}

/// Slots that need a task of a revision without traffic.
pub(super) struct IdleSlots<'a> {
    service: &'a Service,
    goal: Goal<'a>,
    tasks: Vec<TaskView<'a>>,
    pub(super) slots: Vec<Slot>,
}

/// Places the idle tasks of all services in the room that's left.
pub(super) fn place_idle(planner: &mut Planner<'_>) {
    for IdleSlots { service, goal, tasks, slots } in std::mem::take(&mut planner.idle_slots) {
        let report = planner.plan.report.services.remove(&service.id).unwrap_or_default();
        let mut slot_planner = SlotPlanner::new(planner, service, goal, &tasks, report);
        slot_planner.place = slots;
        slot_planner.place_now();

        let report = slot_planner.report;
        planner.plan.report.services.insert(service.id, report);
    }
}

impl SlotPlanner<'_, '_> {
    /// Chooses the empty slots that get a task in this round.
    pub(super) fn fill_empty(&mut self) {
        if self.slots.is_empty() && self.service.spec.mode == Mode::Global {
            self.explain_no_node();
        }

        let surge = match self.limits.order {
            Order::StartFirst => self.limits.surge,
            Order::StopFirst => 0,
        };
        let live_max = self.counts.replicas.saturating_add(surge);
        let mut room = live_max.saturating_sub(self.counts.live).min(self.goal.room);
        let slots_with_writer = self.slots_with_writer();

        for index in 0..self.slots.len() {
            let slot_tasks = self.slots[index];
            if slot_tasks.new.is_some() || slot_tasks.old.is_some() {
                continue;
            }

            if self.is_done(slot_tasks.ended) {
                if slot_tasks.ended.is_some_and(|task| task.end_was_failure()) {
                    self.report.failed += 1;
                } else {
                    self.report.completed += 1;
                }
            } else if let Some(due) = self.backoff_until(slot_tasks.slot) {
                let record = self.service.failures.get(&(self.goal.revision, slot_tasks.slot));
                let failures = record.map_or(0, |record| record.count);
                let reason = WaitReason::BackOff { failures, last: exit_message(slot_tasks.ended) };
                let since = slot_tasks.ended.map(|task| task.changed);
                self.wait(Some(slot_tasks.slot), reason, since, Some(due));
            } else if room > 0 && !slots_with_writer.contains(&slot_tasks.slot) {
                room -= 1;
                self.place.push(slot_tasks.slot);
            }
        }
    }

    /// The slots with a task that may still write to its volume. The next task must not write
    /// concurrently.
    fn slots_with_writer(&self) -> BTreeSet<Slot> {
        let revision = self.service.revisions.get(&self.goal.revision);
        let replicas = self.service.spec.mode.replicas().unwrap_or(self.counts.replicas);
        let template = revision.map(|revision| &revision.template);
        let settings = self.goal.settings;
        if template.and_then(|template| settings.exclusive_volume(template, replicas)).is_none() {
            return BTreeSet::new();
        }

        // This includes revisions that this goal leaves alone.
        let tasks = self.planner.tasks.get(&self.service.id).into_iter().flatten();
        tasks.filter(|task| task.is_live()).map(|task| task.slot).collect()
    }

    /// Explains why no node runs a task of a global service.
    fn explain_no_node(&mut self) {
        let Some(revision) = self.service.revisions.get(&self.goal.revision) else { return };
        let group = group(self.planner.state, self.service, revision);
        let mut presence = Presence::default();
        let (_, explain) = scheduler::place(&group, 0, self.planner.nodes(), &mut presence);
        self.wait(None, WaitReason::NoNode { missing: 1, explain }, None, None);
    }

    /// Until when a slot stays empty after its tasks failed. Absent when the backoff is over.
    pub(super) fn backoff_until(&self, slot: Slot) -> Option<ClusterTime> {
        let failures = self.service.failures.get(&(self.goal.revision, slot))?;
        let wait = self.service.spec.restart.backoff(failures.count.saturating_sub(1));
        let due = failures.last.after(wait);
        (due > self.planner.now).then_some(due)
    }

    pub(super) fn propose_placements(&mut self) {
        if self.place.is_empty() {
            return;
        }
        if self.activity().is_needed(self.goal.revision) {
            return self.place_now();
        }

        self.planner.idle_slots.push(IdleSlots {
            service: self.service,
            goal: self.goal,
            tasks: self.tasks.to_vec(),
            slots: std::mem::take(&mut self.place),
        });
    }

    fn place_now(&mut self) {
        let placements = self.choose_nodes();
        for batch in placements.chunks(PLACEMENTS_PER_COMMAND) {
            self.planner.plan.commands.push(Command::PlaceTasks {
                service: self.service.id,
                expect: self.service.generation,
                placements: batch.to_vec(),
            });
        }
    }

    fn choose_nodes(&mut self) -> Vec<Placing> {
        let Some(revision) = self.service.revisions.get(&self.goal.revision) else {
            return Vec::new();
        };
        let group = Group {
            near: self.nodes_to_compare(),
            ..group(self.planner.state, self.service, revision)
        };

        let state = self.planner.state;
        let node = |id| state.node(id).map(AsRef::as_ref);
        let tasks = self.tasks.iter().map(|view| view.task);
        let mut presence = Presence::of(&group, tasks, node).beside(self.nodes_beside());
        let placing = |slot, node| Placing { slot, revision: revision.number, node };
        let slots = self.without_missing_volumes();

        let mut choices = match self.service.spec.mode {
            Mode::Replicated { .. } | Mode::Job => {
                self.place_replicated(&group, slots, &mut presence)
            }
            Mode::Global => self.place_global(&group, slots, &mut presence),
        };
        if self.makes_shared_volume(group.template) {
            // The first task decides where the volume is. The others follow it in the next round.
            choices.truncate(1);
        }
        choices.into_iter().map(|choice| placing(choice.slot, choice.node)).collect()
    }
}

impl<'a> SlotPlanner<'_, 'a> {
    fn activity(&self) -> Activity<'a> {
        let tasks = self.planner.tasks.get(&self.service.id).map_or(&[][..], Vec::as_slice);
        Activity::of(self.service, tasks)
    }

    /// Preempts idle tasks for slots that found no node. Skips first deployments, idle revisions
    /// and, except in a rollback, slots that still have a serving task.
    fn preempt(
        &mut self,
        group: &Group<'_>,
        slots: &[Slot],
        only: Option<NodeId>,
        presence: &mut Presence<'a>,
    ) {
        if self.service.stable.is_none() || !self.activity().is_needed(self.goal.revision) {
            return;
        }

        // A rollback also needs the room where the failed version still serves.
        let is_back = self.service.rollout.as_ref().is_some_and(|rollout| rollout.is_rollback());
        let serving = self.tasks.iter().filter(|task| task.is_serving() && self.is_in_place(task));
        let served_slots: BTreeSet<_> = serving.map(|task| task.slot).collect();
        for _slot in slots.iter().filter(|slot| is_back || !served_slots.contains(slot)) {
            if !self.planner.preempt(group, only, presence) {
                return;
            }
        }
    }

    /// The nodes that run a stable task, if the requests to the new revision are analysed. If a
    /// node is to blame for errors, both tasks have them.
    fn nodes_to_compare(&self) -> BTreeSet<NodeId> {
        let rollout =
            self.service.analysed_rollout().filter(|rollout| rollout.to == self.goal.revision);
        let Some(from) = rollout.and_then(|rollout| rollout.from) else { return BTreeSet::new() };
        let tasks = self.planner.tasks.get(&self.service.id).into_iter().flatten();
        let tasks = tasks.filter(|task| task.revision == from && task.is_wanted());
        tasks.map(|task| task.node).collect()
    }

    /// The nodes of tasks that run alongside those of this goal, as in a canary. Empty if the
    /// service does not limit its tasks per node. The stable revision does not wait for such tasks,
    /// because a rollback needs it. Nor does a revision with traffic wait for idle ones.
    fn nodes_beside(&self) -> Vec<NodeId> {
        let is_stable = self.service.stable == Some(self.goal.revision);
        if is_stable || self.service.spec.placement.max_per_node.is_none() {
            return Vec::new();
        }

        let own: BTreeSet<_> = self.tasks.iter().map(|task| task.id).collect();
        let tasks = self.planner.tasks.get(&self.service.id).into_iter().flatten();
        let activity = self.activity();
        let is_in_the_way = |task: &&TaskView<'_>| {
            activity.is_needed(task.revision) || !activity.is_needed(self.goal.revision)
        };
        let others =
            tasks.filter(|task| task.is_wanted() && !own.contains(&task.id)).filter(is_in_the_way);

        // This plan may already start other tasks of the service.
        let placed = self.planner.plan.commands.iter().filter_map(|command| {
            let Command::PlaceTasks { service, placements, .. } = command else { return None };
            (*service == self.service.id).then_some(placements)
        });
        let placed = placed.flatten().map(|placing| placing.node);
        others.map(|task| task.node).chain(placed).collect()
    }

    /// The slots that need a new task and have all their volumes. The others wait for a transfer or
    /// an operator.
    fn without_missing_volumes(&mut self) -> Vec<Slot> {
        let state = self.planner.state;
        let mut slots = Vec::new();
        for slot in std::mem::take(&mut self.place) {
            if let Some(reason) =
                super::transfers::awaited_data(state, self.service, self.goal.revision, slot)
            {
                self.wait(Some(slot), reason, None, None);
            } else {
                slots.push(slot);
            }
        }
        slots
    }

    /// Places each task of a global service on the node that its slot stands for.
    fn place_global(
        &mut self,
        group: &Group<'_>,
        slots: Vec<Slot>,
        presence: &mut Presence<'a>,
    ) -> Vec<Choice> {
        let mut choices = Vec::new();
        for slot in slots {
            let node = NodeId(u64::from(slot.0));
            let volumes = self.volumes(group.template, slot);
            let elsewhere = volumes.iter().find(|volume| volume.node != node);
            let fits = match (elsewhere, self.planner.node(node)) {
                (Some(other), _) => Err(Obstacle::Volume(other.name.clone())),
                (None, None) => Err(Obstacle::Removed),
                (None, Some(own)) => {
                    scheduler::place_on(group, own, self.planner.nodes(), presence)
                }
            };

            match fits {
                Ok(()) => choices.push(Choice { slot, node }),
                Err(obstacle @ Obstacle::Volume(_)) => self.report_obstacle(slot, obstacle),
                Err(obstacle) => {
                    self.preempt(group, &[slot], Some(node), presence);
                    self.report_obstacle(slot, obstacle);
                }
            }
        }
        choices
    }

    fn place_replicated(
        &mut self,
        group: &Group<'_>,
        slots: Vec<Slot>,
        presence: &mut Presence<'a>,
    ) -> Vec<Choice> {
        // Tasks that must run on a specific node come first: where their volumes are, or where an
        // operator moves them.
        let mut choices = Vec::new();
        let mut unpinned_slots = Vec::new();
        for slot in slots {
            let volumes = self.volumes(group.template, slot);
            if let Some((first, others)) = volumes.split_first() {
                if let Some(node) = self.place_at_volumes(group, slot, *first, others, presence) {
                    choices.push(Choice { slot, node });
                }
            } else if let Some(moving) = self.service.moves.get(&slot).copied()
                && let Some(node) = self.planner.node(moving.to)
            {
                // The slot only waits for that node while it still has the task that's moving.
                let can_wait = |task: &TaskView<'_>| task.id == moving.task && task.is_wanted();
                match scheduler::place_on(group, node, self.planner.nodes(), presence) {
                    Ok(()) => choices.push(Choice { slot, node: node.id }),
                    Err(obstacle) if self.tasks.iter().any(can_wait) => {
                        self.report_obstacle(slot, obstacle);
                    }
                    Err(_) => unpinned_slots.push(slot),
                }
            } else {
                unpinned_slots.push(slot);
            }
        }

        let wanted_count = to_u32(unpinned_slots.len());
        let (chosen_nodes, explain) =
            scheduler::place(group, wanted_count, self.planner.nodes(), presence);
        let missing = wanted_count - to_u32(chosen_nodes.len());
        if missing > 0 {
            self.preempt(group, &unpinned_slots[chosen_nodes.len()..], None, presence);
            self.wait(None, WaitReason::NoNode { missing, explain }, None, None);
        }

        choices.extend(
            unpinned_slots.into_iter().zip(chosen_nodes).map(|(slot, node)| Choice { slot, node }),
        );
        choices
    }

    /// Reports why the only possible node for `slot` doesn't fit.
    fn report_obstacle(&mut self, slot: Slot, obstacle: Obstacle) {
        let reason = WaitReason::NoNode { missing: 1, explain: Explain::one(obstacle) };
        self.wait(Some(slot), reason, None, None);
    }

    /// Places a task on the node that has its volumes. `None` if that is not possible now.
    fn place_at_volumes(
        &mut self,
        group: &Group<'_>,
        slot: Slot,
        first: VolumeHome<'_>,
        others: &[VolumeHome<'_>],
        presence: &mut Presence<'a>,
    ) -> Option<NodeId> {
        let VolumeHome { name, node: home } = first;
        let elsewhere = others.iter().find(|volume| volume.node != home);
        let node = self.planner.node(home);
        let fits = match (elsewhere, node) {
            (Some(other), _) => Err(Obstacle::Volume(other.name.clone())),
            (None, None) => Err(Obstacle::Removed),
            (None, Some(node)) => scheduler::place_on(group, node, self.planner.nodes(), presence),
        };
        let Err(obstacle) = fits else { return Some(home) };

        if elsewhere.is_none() {
            self.preempt(group, &[slot], Some(home), presence);
        }

        let since = node.filter(|node| !node.up).map(|node| node.since);
        let node = self.planner.state.host(home);
        let reason = WaitReason::Volume { name: name.clone(), node, obstacle };
        self.wait(Some(slot), reason, since, None);
        None
    }

    /// The existing volumes of the task in `slot` that belong to a node.
    fn volumes(&self, template: &Template, slot: Slot) -> Vec<VolumeHome<'a>> {
        let state = self.planner.state;
        let known = template.volumes(slot).filter_map(|name| {
            let volume = state.volume(&name)?;
            Some(VolumeHome { name: &volume.name, node: volume.node? })
        });
        known.collect()
    }

    /// Whether the next task creates a volume that other tasks of the service share.
    fn makes_shared_volume(&self, template: &Template) -> bool {
        let mut shared = template.mounts.iter().filter_map(Mount::shared_volume);
        shared.any(|name| self.planner.state.volume(name).is_none())
    }
}

pub(super) fn group<'s>(state: &State, service: &'s Service, revision: &'s Revision) -> Group<'s> {
    Group {
        service: service.id,
        revision: revision.number,
        template: &revision.template,
        placement: &revision.placement,
        image: ImageFit::of_service(state, service, &revision.template),
        near: BTreeSet::new(),
    }
}

fn exit_message(ended: Option<TaskView<'_>>) -> String {
    ended.and_then(|view| view.task.end.as_ref()).map(|end| end.message.clone()).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use crate::command::Command;
    use crate::paths::Paths;
    use crate::plan::plan;
    use crate::plan::tests::World;
    use crate::spec::Strategy;

    #[test]
    fn node_without_a_runtime_gets_no_new_tasks_and_loses_its_own_later() {
        let mut world = World::with_nodes(&["a", "b"]);
        let (a, b) = (world.nodes[0], world.nodes[1]);
        let counts = |world: &World| {
            [a, b].map(|node| world.feed.state.tasks_on(node).filter(|task| task.is_live()).count())
        };
        world.feed.create("web", 2);
        world.settle();

        world.observed.nodes[&a].runtime_down = true;
        world.observed.nodes[&a].runtime_since = world.now;
        world.feed.create("api", 4);
        for _ in 0..50 {
            world.round();
        }
        assert_eq!(counts(&world), [1, 5]);
        world.settle();
        assert_eq!(counts(&world), [0, 6]);
        world.rebalance();
        assert!(world.feed.state.services().all(|service| service.moves.is_empty()));

        world.observed.nodes[&b].runtime_down = true;
        let db = world.feed.create("db", 1);
        let next = plan(&world.feed.state, &world.observed, world.now);
        let waits = format!("{:?}", next.report.services[&db].waits);
        assert!(waits.contains("(RuntimeDown, 2)"), "{waits}");

        world.observed.nodes[&a].runtime_down = false;
        world.settle();
        assert_eq!(counts(&world), [7, 0]);
    }

    #[test]
    fn node_that_is_cut_off_is_the_last_resort() {
        let mut world = World::with_nodes(&["a", "b"]);
        let [a, b] = world.nodes[..] else { panic!("two nodes") };
        let counts = |world: &World| [a, b].map(|node| world.feed.state.tasks_on(node).count());
        for (node, peer) in [(a, b), (b, a)] {
            let broken = [(peer, String::new())].into();
            world.observed.nodes[&node].paths = Some(Paths { broken, ..Paths::default() });
        }

        world.feed.create("web", 4);
        world.settle();
        assert_eq!(counts(&world), [4, 0]);
        world.rebalance();
        assert!(world.feed.state.services().all(|service| service.moves.is_empty()));

        world.observed.nodes[&a].runtime_down = true;
        world.feed.create("db", 1);
        world.settle();
        assert_eq!(counts(&world)[1], 5);
    }

    #[test]
    fn a_canary_waits_for_a_node_with_room_beside_the_old_task() {
        let mut world = World::with_nodes(&["a"]);
        let web = world.feed.create("web", 1);
        world.change(web, |spec| {
            spec.placement.max_per_node = Some(1);
            spec.update.strategy = Strategy::Canary;
        });
        world.settle();
        world.update(web, "web:v2");
        for _ in 0..10 {
            world.round();
        }
        let next = plan(&world.feed.state, &world.observed, world.now);
        let waits = format!("{:?}", next.report.services[&web].waits);
        assert!(waits.contains("MaxPerNode"), "{waits}");
        world.change(web, |spec| spec.placement.max_per_node = Some(2));
        let next = plan(&world.feed.state, &world.observed, world.now);
        let places = |command: &Command| matches!(command, Command::PlaceTasks { .. });
        assert!(next.commands.iter().any(places), "{next:?}");
    }
}
