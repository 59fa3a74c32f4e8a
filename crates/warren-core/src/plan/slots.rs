//! Plans the slots of one service: fills empty ones, replaces old tasks and removes surplus ones,
//! until every wanted slot runs one revision.

use super::Planner;
use super::task_view::TaskView;
use super::wanted_slots::WantedSlots;
use crate::command::Command;
use crate::evacuation;
use crate::id::{RevisionNumber, Slot, TaskId};
use crate::objects::service::Service;
use crate::objects::task::{StopReason, Task, TaskPhase};
use crate::report::{ServiceReport, Wait, WaitReason};
use crate::rollout::rolling::ReplacementCounts;
use crate::rollout::{ReplacementLimits, Trigger};
use crate::spec::{Mode, Order, RestartCondition, UpdateSettings};
use crate::time::ClusterTime;
use crate::units::Weight;
use std::collections::BTreeMap;
use std::time::Duration;

/// The tasks in one wanted slot.
#[derive(Clone, Copy)]
pub(super) struct SlotTasks<'a> {
    pub(super) slot: Slot,
    /// The wanted task of the current revision and round, if it may stay on its node.
    pub(super) new: Option<TaskView<'a>>,
    /// The wanted task that must be replaced.
    pub(super) old: Option<TaskView<'a>>,
    /// The task that exited last.
    pub(super) ended: Option<TaskView<'a>>,
}

/// A task that no slot needs.
struct Surplus<'a> {
    task: TaskView<'a>,
    reason: StopReason,
}

/// What the slots of a service should run.
#[derive(Clone, Copy)]
pub(super) struct Goal<'a> {
    /// The revision that every slot must run.
    pub(super) revision: RevisionNumber,
    /// The update settings, which contain the limits.
    pub(super) settings: &'a UpdateSettings,
    /// How long a task must have been ready before it counts.
    pub(super) min_ready: Duration,
    /// Whether `max_surge` and `max_unavailable` are the only limits. A rollback may exceed the
    /// surge as well.
    pub(super) fast: bool,
    /// Since when this goal exists.
    pub(super) since: ClusterTime,
    /// The number of slots, from the first one on, whose task must have been created since then.
    pub(super) fresh: u32,
    /// How many more tasks of the service may start, of any revision.
    pub(super) room: u32,
    /// How much of `max_unavailable` the slots of another revision have left for these.
    pub(super) unavailable_max: u32,
}

/// Plans the slots of one service. It's created afresh for each round of planning.
pub(super) struct SlotPlanner<'p, 'a> {
    pub(super) planner: &'p mut Planner<'a>,
    pub(super) service: &'a Service,
    pub(super) goal: Goal<'a>,
    pub(super) tasks: &'p [TaskView<'a>],
    pub(super) slots: Vec<SlotTasks<'a>>,
    pub(super) limits: ReplacementLimits,
    pub(super) counts: ReplacementCounts,
    /// How many serving tasks may still be drained in this round. At least the wanted number minus
    /// `max_unavailable` must remain.
    pub(super) spare: u32,
    /// The slots that need a new task.
    pub(super) place: Vec<Slot>,
    /// The tasks to drain.
    drain: BTreeMap<StopReason, Vec<TaskId>>,
    pub(super) report: ServiceReport,
}

impl<'p, 'a> SlotPlanner<'p, 'a> {
    pub(super) fn new(
        planner: &'p mut Planner<'a>,
        service: &'a Service,
        mut goal: Goal<'a>,
        tasks: &'p [TaskView<'a>],
        report: ServiceReport,
    ) -> Self {
        // A shutdown doesn't wait long, and the stable revision has nothing to prove.
        let must_leave = |task: &TaskView<'_>| {
            task.is_wanted() && evacuation::must_leave(planner.observed, service, task)
        };
        if Some(goal.revision) == service.stable && tasks.iter().any(must_leave) {
            goal.min_ready = Duration::ZERO;
        }

        let limits = limits(service, &goal, 0);
        Self {
            planner,
            service,
            goal,
            tasks,
            slots: Vec::new(),
            limits,
            counts: ReplacementCounts::default(),
            spare: 0,
            place: Vec::new(),
            drain: BTreeMap::new(),
            report,
        }
    }

    /// Proposes commands that bring the wanted slots closer to the goal.
    pub(super) fn reconcile(&mut self, wanted: &WantedSlots) {
        let surplus = self.take_inventory(wanted);
        self.finish_replacements();
        for Surplus { task, reason } in surplus {
            self.drain_task(&task, reason);
        }
        self.fill_empty();
        self.replace_old();
        self.report_unready();
        self.propose();
    }

    /// Removes surplus tasks. It neither starts nor replaces any.
    pub(super) fn trim(&mut self, wanted: &WantedSlots) {
        for Surplus { task, reason } in self.take_inventory(wanted) {
            self.drain_task(&task, reason);
        }
        self.propose();
    }

    /// Counts the existing tasks. Returns the surplus ones.
    fn take_inventory(&mut self, wanted: &WantedSlots) -> Vec<Surplus<'a>> {
        let replicas = wanted.count();
        self.limits = limits(self.service, &self.goal, replicas);
        let surplus = self.fill_slots(wanted);
        self.counts = self.count();

        let unavailable = self.limits.unavailable.min(self.goal.unavailable_max);
        self.spare = self.counts.ready.saturating_sub(replicas.saturating_sub(unavailable));
        surplus
    }

    /// Sorts the tasks into the wanted slots. Tasks outside of a wanted slot, or a second one in a
    /// slot, are surplus.
    fn fill_slots(&mut self, wanted: &WantedSlots) -> Vec<Surplus<'a>> {
        let empty = |slot| SlotTasks { slot, new: None, old: None, ended: None };
        self.slots = wanted.slots().into_iter().map(empty).collect();

        let mut surplus = Vec::new();
        let mut forget = Vec::new();
        for task in self.tasks {
            let Some(index) = wanted.index(task.slot) else {
                if !task.is_live() {
                    if !self.is_done_on_absent_node(task) {
                        forget.push(task.id);
                    }
                } else if task.is_wanted() {
                    let stays = self.is_on_open_node(task);
                    let reason = if stays { StopReason::ScaledIn } else { StopReason::Moved };
                    surplus.push(Surplus { task: *task, reason });
                }
                continue;
            };

            let is_up_to_date = self.is_up_to_date(task);
            let slot_tasks = &mut self.slots[index];
            if !task.is_live() {
                let is_older =
                    |ended: TaskView<'_>| (ended.changed, ended.id) < (task.changed, task.id);
                if slot_tasks.ended.is_none_or(is_older) {
                    slot_tasks.ended = Some(*task);
                }
            } else if task.is_wanted() {
                let occupant =
                    if is_up_to_date { &mut slot_tasks.new } else { &mut slot_tasks.old };
                if let Some(duplicate) = keep_best(occupant, *task) {
                    surplus.push(Surplus { task: duplicate, reason: StopReason::Replaced });
                }
            }
        }

        if !forget.is_empty() {
            self.planner.plan.commands.push(Command::ForgetTasks { tasks: forget });
        }
        surplus
    }

    /// Whether a task meets the goal, and needs no replacement for now.
    fn is_up_to_date(&self, task: &Task) -> bool {
        task.revision == self.goal.revision
            && task.round == self.service.round
            && (task.slot.0 > self.goal.fresh || task.created >= self.goal.since)
            && (self.is_in_place(task) || self.is_cut_off(task))
    }

    pub(super) fn is_on_open_node(&self, task: &Task) -> bool {
        self.planner.node(task.node).is_some_and(|node| node.is_open())
    }

    /// Whether a task may stay on its node: the node accepts tasks, and no move to another node was
    /// requested.
    pub(super) fn is_in_place(&self, task: &Task) -> bool {
        self.is_on_open_node(task) && self.service.moving(task.slot, task.id).is_none()
    }

    /// Whether a task's node is down but may still run it. It is not replaced until it must have
    /// fenced itself.
    pub(super) fn is_cut_off(&self, task: &Task) -> bool {
        task.is_live() && self.planner.node(task.node).is_some_and(|node| !node.up)
    }

    /// The reason why an old task stops.
    pub(super) fn why_replaced(&self, task: &Task) -> StopReason {
        if self.is_in_place(task) { StopReason::Replaced } else { StopReason::Moved }
    }

    fn count(&self) -> ReplacementCounts {
        let in_flight = self.slots.iter().filter(|slot| match (slot.new, slot.old) {
            (Some(new), _) => !self.is_available(&new),
            (None, Some(_)) => false,
            (None, None) => !self.is_done(slot.ended),
        });
        let old = self.slots.iter().filter(|slot| slot.new.is_none() && slot.old.is_some());
        let replicas = to_u32(self.slots.len());

        // A rollback does not wait for tasks that have left traffic, however long they take to
        // stop.
        let live = if self.goal.fast && self.limits.order == Order::StartFirst {
            count(self.tasks, |task| task.is_wanted())
        } else {
            self.planner.occupied(self.tasks, &self.limits, replicas)
        };

        ReplacementCounts {
            replicas,
            live,
            ready: count(self.tasks, |task| self.has_traffic(task)),
            in_flight: to_u32(in_flight.count()),
            old: to_u32(old.count()),
        }
    }

    /// When a task will have been ready for `min_ready`. Absent while it is not ready.
    pub(super) fn available_at(&self, task: &TaskView<'_>) -> Option<ClusterTime> {
        let since = task.proven_since()?;
        (task.phase == TaskPhase::Running).then(|| since.after(self.goal.min_ready))
    }

    pub(super) fn is_available(&self, task: &TaskView<'_>) -> bool {
        self.available_at(task).is_some_and(|at| at <= self.planner.now)
    }

    /// Whether a slot's task exited and must not be started again.
    pub(super) fn is_done(&self, ended: Option<TaskView<'_>>) -> bool {
        ended.is_some_and(|task| is_done(self.service, self.goal.revision, &task))
    }

    /// Whether a task of a global service has completed its work on a node that is down or
    /// draining. It must not run again when the node is back.
    fn is_done_on_absent_node(&self, task: &TaskView<'_>) -> bool {
        let known = self.planner.node(task.node).is_some();
        self.service.spec.mode == Mode::Global && known && self.is_done(Some(*task))
    }

    /// Whether a task has traffic that other tasks would have to take over.
    pub(super) fn has_traffic(&self, task: &TaskView<'_>) -> bool {
        let share = self.service.split.weight_of(task.revision);
        task.is_serving() && share != Some(Weight::ZERO)
    }

    /// Drains a task, so that it stops later. A serving task is only drained while enough others
    /// serve.
    pub(super) fn drain_task(&mut self, task: &TaskView<'_>, reason: StopReason) {
        if self.has_traffic(task) {
            let Some(left) = self.spare.checked_sub(1) else {
                // A node's drain deadline evicts the task in any case.
                let until = if reason == StopReason::Moved {
                    self.planner.node(task.node).and_then(|node| node.drain_until)
                } else {
                    None
                };
                let reason = WaitReason::Held { task: task.id, reason };
                self.wait(Some(task.slot), reason, None, until);
                return;
            };
            self.spare = left;
        }
        self.drain.entry(reason).or_default().push(task.id);
    }

    pub(super) fn wait(
        &mut self,
        slot: Option<Slot>,
        reason: WaitReason,
        since: Option<ClusterTime>,
        until: Option<ClusterTime>,
    ) {
        if let Some(until) = until {
            self.planner.wake(until);
        }
        self.report.wait(Wait { slot, reason, since, until });
    }

    fn report_unready(&mut self) {
        let is_settled = self.service.stable == Some(self.goal.revision)
            && self.slots.iter().all(|slot| slot.old.is_none());

        for index in 0..self.slots.len() {
            let slot_tasks = self.slots[index];
            let Some(view) = slot_tasks.new.or(slot_tasks.old) else { continue };
            let slot = Some(slot_tasks.slot);
            let task = view.id;
            let since = Some(view.changed);

            if self.is_cut_off(&view) {
                let ends_at = self
                    .planner
                    .node(view.node)
                    .map(|node| super::ends_at(self.planner.state, node, &view));
                let node = self.planner.state.host(view.node);
                self.wait(slot, WaitReason::CutOff { task, node }, None, ends_at);
            } else if view.phase < TaskPhase::Running {
                let phase = view.status.map_or(view.phase, |status| status.phase.max(view.phase));
                let node = self.planner.state.host(view.node);
                let detail = view.detail();
                let reason = WaitReason::Starting { task, node, phase, detail };
                self.wait(slot, reason, since, None);
            } else if view.proven_since().is_none() {
                let restarts = view.restarts();
                let detail = view.detail();
                self.wait(slot, WaitReason::NotReady { task, restarts, detail }, since, None);
            } else if !is_settled
                && let Some(due) = self.available_at(&view).filter(|at| *at > self.planner.now)
            {
                self.wait(slot, WaitReason::MinReady { task }, None, Some(due));
            }
        }
    }

    fn propose(&mut self) {
        for (reason, tasks) in std::mem::take(&mut self.drain) {
            self.planner.drain(self.service, tasks, reason);
        }
        self.propose_placements();
    }

    /// Makes the current revision the stable one, if every slot has run it for `min_ready`. Later
    /// rollbacks return to it.
    pub(super) fn accept(&mut self) {
        let service = self.service;
        let settled = self.slots.iter().all(|slot| {
            slot.old.is_none()
                && (self.is_done(slot.ended)
                    || slot.new.is_some_and(|task| self.is_available(&task)))
        });
        let works = self.report.failed == 0;
        // A first version that a hook has refused keeps its tasks, but only `retry` asks that hook
        // again.
        let failure = service.latest_rollout().and_then(|rollout| rollout.failure);
        let is_refused = service.stable.is_none() && failure == Some(Trigger::Hook);
        if settled && works && !is_refused && service.stable != Some(service.current) {
            self.planner.plan.commands.push(Command::AcceptRevision {
                service: service.id,
                expect: service.generation,
                revision: service.current,
            });
        }
    }
}

fn limits(service: &Service, goal: &Goal<'_>, replicas: u32) -> ReplacementLimits {
    let template = match service.revisions.get(&goal.revision) {
        Some(revision) => &revision.template,
        None => &service.spec.template,
    };
    let limits = ReplacementLimits::new(goal.settings, template, replicas);
    if !goal.fast {
        return limits;
    }

    let is_back = service.rollout.as_ref().is_some_and(|rollout| rollout.is_rollback());
    // Users are getting the bad version, so all replacements start at once, as far as the nodes
    // have room.
    let surge = if is_back && limits.order == Order::StartFirst {
        limits.surge.max(replicas)
    } else {
        limits.surge
    };
    ReplacementLimits { parallelism: u32::MAX, surge, ..limits }
}

/// Whether an exited task has completed the work of its slot and must not be started again.
pub(crate) fn is_done(service: &Service, revision: RevisionNumber, task: &Task) -> bool {
    if task.revision != revision || task.round != service.round {
        return false;
    }
    match service.spec.restart.condition {
        RestartCondition::Any => false,
        RestartCondition::OnFailure => task.phase == TaskPhase::Completed,
        RestartCondition::Never => matches!(task.phase, TaskPhase::Completed | TaskPhase::Failed),
    }
}

/// Keeps one of two tasks in the same place: the one that serves, otherwise the older one. Returns
/// the other.
fn keep_best<'a>(place: &mut Option<TaskView<'a>>, task: TaskView<'a>) -> Option<TaskView<'a>> {
    let Some(held) = *place else {
        *place = Some(task);
        return None;
    };
    if held.is_ready() || !task.is_ready() {
        return Some(task);
    }
    place.replace(task)
}

/// The number of tasks for which `which` is true.
pub(super) fn count<'a>(tasks: &[TaskView<'a>], which: impl Fn(&TaskView<'a>) -> bool) -> u32 {
    to_u32(tasks.iter().filter(|task| which(task)).count())
}

pub(super) fn to_u32(count: usize) -> u32 {
    u32::try_from(count).unwrap_or(u32::MAX)
}

#[cfg(test)]
mod tests {
    use crate::command::{Command, TaskEdge};
    use crate::objects::service::Actor;
    use crate::objects::task::{TaskEnd, TaskPhase};
    use crate::plan::tests::{Op, World, perform};
    use crate::spec::tests::service;
    use crate::spec::{Mode, RestartCondition};
    use crate::units::Bytes;

    #[test]
    fn new_global_services_share_a_nodes_room() {
        let mut world = World::with_nodes(&["a"]);
        let memory = world.feed.state.nodes().next().unwrap().facts.memory;
        for name in ["logs", "metrics"] {
            let mut spec = service(name, 1);
            spec.mode = Mode::Global;
            spec.template.resources.reserve_memory = Some(Bytes(memory.0 / 5 * 3));
            world.apply(Command::CreateService { spec: Box::new(spec), by: Actor::named("test") });
        }

        for _ in 0..10 {
            world.round();
        }
        assert_eq!(world.feed.state.tasks().count(), 1);
    }

    #[test]
    fn completed_work_is_not_repeated_when_its_node_is_back() {
        let mut world = World::with_nodes(&["a", "b"]);
        let mut spec = service("job", 1);
        spec.mode = Mode::Global;
        spec.restart.condition = RestartCondition::Never;
        world.apply(Command::CreateService { spec: Box::new(spec), by: Actor::named("test") });
        world.settle();
        let job = world.feed.state.services().next().unwrap().id;
        let tasks: Vec<_> =
            world.feed.state.tasks_of(job).map(|task| (task.node, task.id)).collect();
        for (node, task) in &tasks {
            let end = Some(TaskEnd::default());
            let edges = vec![TaskEdge { task: *task, phase: TaskPhase::Completed, end }];
            world.apply(Command::ReportTasks { node: *node, edges });
        }
        for op in [Op::Down(0), Op::Up(0)] {
            perform(&mut world, job, &op);
            world.settle();
        }
        let after = world.feed.state.tasks_of(job).map(|task| (task.node, task.id));
        assert_eq!(after.collect::<Vec<_>>(), tasks);
    }
}
