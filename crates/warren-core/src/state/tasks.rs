//! How tasks are placed, change phase and exit.

use super::{Now, State};
use crate::command::{Applied, Placing, Rejection, TaskEdge};
use crate::id::{Generation, NodeId, ServiceId, Slot, TaskId};
use crate::objects::event::{EventKind, TaskChange};
use crate::objects::service::{Service, SlotFailures};
use crate::objects::task::{
    Desired, END_MESSAGE_BYTES_MAX, Incident, StopReason, Task, TaskEnd, TaskPhase,
};
use crate::spec::Baseline;
use crate::time::ClusterTime;
use std::collections::{BTreeMap, BTreeSet};
use std::net::Ipv4Addr;
use std::sync::Arc;
use std::time::Duration;

/// If a task ran this long before it failed, the count of consecutive failures resets.
const FAILURES_FORGOTTEN_AFTER: Duration = Duration::from_secs(600);

impl State {
    pub(super) fn place_tasks(
        &mut self,
        now: Now,
        service: ServiceId,
        expect: Generation,
        placements: &[Placing],
    ) -> Result<Applied, Rejection> {
        self.check_placements(service, expect, placements)?;
        let found = Arc::clone(self.service(service).ok_or(Rejection::NoService(service))?);
        let ids = self.add_tasks(now, &found, placements)?;

        let revisions: BTreeSet<_> = placements.iter().map(|placing| placing.revision).collect();
        for revision in revisions {
            self.record_unwatched_writer(&found, revision);
        }
        if let Some(rollout) = &found.rollout
            && !rollout.has_placed_task
            && placements.iter().any(|placing| placing.revision == rollout.to)
        {
            self.edit_rollout(service, |rollout| rollout.has_placed_task = true);
        }
        Ok(Applied::Tasks(ids))
    }

    /// Creates a task for each placement, or none.
    pub(super) fn add_tasks(
        &mut self,
        now: Now,
        service: &Service,
        placements: &[Placing],
    ) -> Result<Vec<TaskId>, Rejection> {
        self.check_homes(service, placements)?;
        let addresses = self.allocate(placements)?;

        self.prune_exited_tasks(service.id, placements);
        if service.spec.network.is_scoped() {
            // Bump the epoch, because the node only starts a task with a scoped network once it has
            // acknowledged a traffic view with the task's address.
            self.stored.traffic_epoch += 1;
        }

        let mut ids = Vec::with_capacity(placements.len());
        for (placing, address) in placements.iter().zip(addresses) {
            let id = TaskId(self.next_id());
            let task = Task {
                id,
                service: service.id,
                revision: placing.revision,
                slot: placing.slot,
                node: placing.node,
                address,
                round: service.round,
                phase: TaskPhase::Assigned,
                desired: Desired::Run,
                created: now.at,
                changed: now.at,
                end: None,
            };
            self.index_task(&task);
            self.record_task(now, &task, TaskChange::Placed);
            self.stored.tasks.insert(id, Arc::new(task));
            self.add_new_volumes(now, service, placing);
            ids.push(id);
        }

        self.settle_moves(service.id);
        Ok(ids)
    }

    fn check_placements(
        &mut self,
        id: ServiceId,
        expect: Generation,
        placements: &[Placing],
    ) -> Result<(), Rejection> {
        let service = self.service_for_plan(id, expect)?;
        if service.deleting {
            return Err(Rejection::Stale(format!("{id} is being deleted")));
        }

        if let Some(unknown) =
            placements.iter().find(|placing| !service.revisions.contains_key(&placing.revision))
        {
            return Err(Rejection::Stale(format!("{id} has no {}", unknown.revision)));
        }

        let round = service.round;
        let moves = service.moves.clone();
        let rollout = service.active_rollout().cloned();

        let is_open = |node| self.node(node).is_some_and(|node| node.is_open());
        // With a fresh baseline, a new task of the old revision starts beside one that predates the
        // rollout.
        let needs_fresh_baseline = |task: &Task| {
            rollout.as_ref().is_some_and(|rollout| {
                let is_fresh = rollout.settings.analysis.metrics.baseline == Baseline::Fresh;
                is_fresh && rollout.from == Some(task.revision) && task.created < rollout.started
            })
        };

        // A task that is about to be replaced doesn't fill its slot.
        let mut filled: BTreeSet<_> = self
            .tasks_of(id)
            .filter(|task| task.is_wanted() && task.round == round && is_open(task.node))
            .filter(|task| !needs_fresh_baseline(task))
            .filter(|task| moves.get(&task.slot).is_none_or(|moving| moving.task != task.id))
            .map(|task| (task.slot, task.revision))
            .collect();

        for placing in placements {
            if !is_open(placing.node) {
                return Err(Rejection::Stale(format!("{} takes no tasks", placing.node)));
            }
            if !filled.insert((placing.slot, placing.revision)) {
                return Err(Rejection::Stale(format!("slot {} is filled", placing.slot)));
            }
        }
        Ok(())
    }

    /// Assigns an address to each placement, or to none.
    fn allocate(&mut self, placements: &[Placing]) -> Result<Vec<Ipv4Addr>, Rejection> {
        let mut cursors = BTreeMap::new();
        let mut allocated = BTreeSet::new();
        let mut addresses = Vec::with_capacity(placements.len());
        for &Placing { node: id, .. } in placements {
            let node = self.node(id).ok_or(Rejection::NoNode(id))?;
            let cursor = cursors.entry(id).or_insert(node.cursor);
            let is_used =
                |address| allocated.contains(&(id, address)) || self.is_in_use(id, address);
            let full = || Rejection::Stale(format!("the subnet of {id} is full"));
            let (address, offset) = node.next_address(*cursor, is_used).ok_or_else(full)?;

            *cursor = offset;
            allocated.insert((id, address));
            addresses.push(address);
        }

        // The cursors only move once every placement has an address.
        for (id, cursor) in cursors {
            self.node_mut(id)?.cursor = cursor;
        }
        Ok(addresses)
    }

    /// Whether a live task on `node` has `address`.
    fn is_in_use(&self, node: NodeId, address: Ipv4Addr) -> bool {
        let mut tasks = self.by_node.get(&node).into_iter().flatten();
        tasks.any(|(id, assigned)| {
            *assigned == address && self.task(*id).is_some_and(|task| task.is_live())
        })
    }

    pub(super) fn drain_tasks(
        &mut self,
        now: Now,
        service: ServiceId,
        expect: Generation,
        tasks: &[TaskId],
        reason: StopReason,
    ) -> Result<Applied, Rejection> {
        self.service_for_plan(service, expect)?;
        self.stored.traffic_epoch += 1;
        let epoch = self.stored.traffic_epoch;

        for id in tasks {
            let Some(task) = self.task_mut(*id) else { continue };
            if task.service != service || !task.is_wanted() {
                continue;
            }
            task.desired = Desired::Drain { since: now.at, epoch, reason };
            let task = task.clone();
            self.record_task(now, &task, TaskChange::Draining(reason));
        }

        let is_gap = !self.tasks_of(service).any(|task| task.is_wanted());
        let rollout = self.service(service).and_then(|service| service.active_rollout());
        if is_gap && rollout.is_some_and(|live| !live.has_placed_task && live.stopped_at.is_none())
        {
            self.edit_rollout(service, |rollout| rollout.stopped_at = Some(now.at));
        }

        self.settle_moves(service);
        Ok(Applied::Done)
    }

    pub(super) fn stop_tasks(&mut self, now: Now, tasks: &[TaskId], reason: StopReason) -> Applied {
        for id in tasks {
            let Some(task) = self.task_mut(*id) else { continue };
            let reason = match task.desired {
                Desired::Run => reason,
                Desired::Drain { reason, .. } => reason,
                Desired::Stop { .. } => continue,
            };
            if !task.is_live() {
                continue;
            }

            let was_routable = task.is_routable();
            task.desired = Desired::Stop { reason };
            let task = task.clone();
            if was_routable {
                self.stored.traffic_epoch += 1;
            }
            self.settle_moves(task.service);
            self.record_task(now, &task, TaskChange::Stopping(reason));
        }
        Applied::Done
    }

    pub(super) fn lose_tasks(
        &mut self,
        now: Now,
        node: NodeId,
        runtime_down: bool,
        tasks: &[TaskId],
    ) -> Result<Applied, Rejection> {
        let known = self.node(node).ok_or(Rejection::NoNode(node))?;
        if known.up && !runtime_down {
            return Err(Rejection::Stale(format!("{node} is up again")));
        }

        let what = if runtime_down { "the container runtime of" } else { "node" };
        // In the past tense, because the task keeps this message after the node is back.
        let message = format!("{what} {} went down", self.host(node));
        for id in tasks {
            let end = TaskEnd { message: message.clone(), ..TaskEnd::default() };
            self.advance_task(
                now,
                node,
                TaskEdge { task: *id, phase: TaskPhase::Lost, end: Some(end) },
            );
        }
        Ok(Applied::Done)
    }

    /// Records that the clients of a service with data may have to start again.
    pub(super) fn note_reset(&mut self, now: Now, id: ServiceId) {
        if let Ok(service) = self.service_mut(id)
            && service.spec.template.writes_data()
        {
            service.reset_at = Some(now.at);
        }
    }

    pub(super) fn forget_tasks(&mut self, tasks: &[TaskId]) -> Applied {
        for id in tasks {
            if self.task(*id).is_some_and(|task| !task.is_live()) {
                self.drop_task(*id);
            }
        }
        Applied::Done
    }

    pub(super) fn report_tasks(&mut self, now: Now, node: NodeId, edges: Vec<TaskEdge>) -> Applied {
        for edge in edges {
            self.advance_task(now, node, edge);
        }
        Applied::Done
    }

    pub(super) fn note_incidents(
        &mut self,
        now: Now,
        incidents: Vec<(TaskId, Incident)>,
    ) -> Applied {
        for (id, incident) in incidents {
            if let Some(task) = self.task(id).cloned() {
                self.record_task(now, &task, TaskChange::Incident(incident));
            }
        }
        Applied::Done
    }

    /// Moves a task to a later phase. A late or duplicate report, or one about another node's task,
    /// changes nothing.
    pub(super) fn advance_task(&mut self, now: Now, node: NodeId, edge: TaskEdge) {
        let Some(task) = self.task_mut(edge.task) else { return };
        if task.node != node || task.phase.is_final() || edge.phase <= task.phase {
            return;
        }

        let running_since = (task.phase == TaskPhase::Running).then_some(task.changed);
        task.phase = edge.phase;
        task.changed = now.at;
        task.end = edge.phase.is_final().then(|| truncate_message(edge.end.unwrap_or_default()));
        let task = task.clone();

        let has_failed = matches!(edge.phase, TaskPhase::Failed | TaskPhase::Rejected);
        let is_run = task.slot.is_run();
        if edge.phase == TaskPhase::Lost && !is_run {
            self.note_reset(now, task.service);
        }
        // Don't count a missing volume as a failure: no other task starts anyway before an operator
        // has decided.
        if has_failed
            && !is_run
            && task.desired == Desired::Run
            && !self.ended_without_volume(&task)
        {
            self.count_failure(&task, running_since, now.at);
        }

        if matches!(edge.phase, TaskPhase::Running | TaskPhase::Completed | TaskPhase::Failed) {
            self.mark_volumes_used(now, &task);
        }
        if matches!(edge.phase, TaskPhase::Running | TaskPhase::Completed) {
            self.record_image_use(now, &task);
        }
        if edge.phase >= TaskPhase::Running && !is_run {
            self.stored.traffic_epoch += 1;
        }
        if task.phase.is_final() {
            self.settle_moves(task.service);
            self.check_mounts_after(&task);
        }

        let message = task.end.as_ref().map(|end| end.message.clone()).unwrap_or_default();
        self.record_task(now, &task, TaskChange::Reached(edge.phase, message));
        if is_run {
            self.end_run_of_task(now, &task);
        }
    }

    fn count_failure(&mut self, task: &Task, started: Option<ClusterTime>, at: ClusterTime) {
        let Ok(service) = self.service_mut(task.service) else { return };
        let ran_long = started.is_some_and(|since| at.since(since) >= FAILURES_FORGOTTEN_AFTER);
        let failures = service.failures.entry((task.revision, task.slot));
        let failures = failures.or_insert(SlotFailures { count: 0, last: at });
        failures.count = if ran_long { 1 } else { failures.count.saturating_add(1) };
        failures.last = at;
    }

    /// Drops the older exited tasks of the slots. Only the last one stays, next to the new task.
    fn prune_exited_tasks(&mut self, service: ServiceId, placements: &[Placing]) {
        let slots: BTreeSet<_> = placements.iter().map(|placing| placing.slot).collect();
        let mut ended: BTreeMap<Slot, Vec<(ClusterTime, TaskId)>> = BTreeMap::new();
        for task in self.tasks_of(service) {
            if !task.is_live() && slots.contains(&task.slot) {
                ended.entry(task.slot).or_default().push((task.changed, task.id));
            }
        }

        for mut tasks in ended.into_values() {
            tasks.sort_unstable();
            tasks.pop();
            for (_, id) in tasks {
                self.drop_task(id);
            }
        }
    }

    fn task_mut(&mut self, id: TaskId) -> Option<&mut Task> {
        self.stored.tasks.get_mut(&id).map(Arc::make_mut)
    }

    fn record_task(&mut self, now: Now, task: &Task, change: TaskChange) {
        // A run has events of its own. One that is due every minute would otherwise push all others
        // out.
        if task.slot.is_run() {
            return;
        }

        let Some(service) = self.service(task.service) else { return };
        let kind = EventKind::Task {
            id: task.id,
            service: task.service,
            name: service.spec.name.clone(),
            slot: task.slot,
            revision: task.revision,
            node: task.node,
            change,
        };
        self.record(now, kind);
    }
}

fn truncate_message(mut end: TaskEnd) -> TaskEnd {
    end.message.truncate(end.message.floor_char_boundary(END_MESSAGE_BYTES_MAX));
    end
}
