//! Checks of tasks: I2, I3, I6 and I9.

use crate::world::World;
use crate::world::state::{Checked, ensure};
use std::sync::Arc;
use std::time::Duration;
use warren_core::State;
use warren_core::command::Command;
use warren_core::id::{RevisionNumber, ServiceId, TaskId};
use warren_core::objects::service::Service;
use warren_core::objects::task::{Desired, StopReason, Task};
use warren_core::rollout::{Phase, ReplacementLimits};
use warren_core::spec::{Mode, Order, Strategy};
use warren_core::time::millis;
use warren_core::traffic::{SilenceDeadlines, TRAFFIC_LATE, TRAFFIC_LEASE, TTL_SLACK};
use warren_core::units::Weight;

impl World {
    pub(super) fn check_tasks(&self, before: &State, command: &Command) -> Checked {
        match command {
            // A replayed command must keep the state valid, but its plan is outdated, so these
            // checks do not apply.
            _ if self.outdated => Ok(()),
            Command::PlaceTasks { service, .. } => self.check_surge(*service),
            Command::DrainTasks { service, tasks, reason, .. } => {
                self.check_drain(before, *service, tasks, *reason)
            }
            Command::StopTasks { tasks, .. } => self.check_stop(before, tasks),
            Command::InitCluster { .. }
            | Command::Checkpoint
            | Command::CreateService { .. }
            | Command::UpdateService { .. }
            | Command::ScaleService { .. }
            | Command::RestartService { .. }
            | Command::RestartClient { .. }
            | Command::MoveTasks { .. }
            | Command::DeleteService { .. }
            | Command::AcceptRevision { .. }
            | Command::ChangeBaseline { .. }
            | Command::ForgetService { .. }
            | Command::LoseTasks { .. }
            | Command::ForgetTasks { .. }
            | Command::ReportTasks { .. }
            | Command::NoteIncidents { .. }
            | Command::RegisterNode { .. }
            | Command::SetTrust { .. }
            | Command::ResealSecrets { .. }
            | Command::AddJoinToken { .. }
            | Command::RevokeJoinTokens { .. }
            | Command::AddAccessToken { .. }
            | Command::RevokeAccessToken { .. }
            | Command::JoinNode { .. }
            | Command::SetRole { .. }
            | Command::RemoveNode { .. }
            | Command::RaiseLevel { .. }
            | Command::UpdateCluster { .. }
            | Command::Once { .. }
            | Command::Accepting { .. }
            | Command::BeginEpoch { .. }
            | Command::CreateFile { .. }
            | Command::UpdateFile { .. }
            | Command::RemoveFile { .. }
            | Command::ChangeVolume { .. }
            | Command::ChangeCopy { .. }
            | Command::ChangeBackups { .. }
            | Command::ChangeNotifications { .. }
            | Command::ChangeTransfer { .. }
            | Command::ChangeRuns { .. }
            | Command::ChangeApp { .. }
            | Command::PushImage(_)
            | Command::RecordPlatforms { .. }
            | Command::RemoveImage { .. }
            | Command::ChangeLogin { .. }
            | Command::ChangePolicy(_)
            | Command::ChangeSource { .. }
            | Command::Autoscale { .. }
            | Command::ChangeCertificate(_)
            | Command::ChangeAnalysisTemplate { .. }
            | Command::SetNodeUp { .. }
            | Command::SetAvailability { .. }
            | Command::LabelNode { .. }
            | Command::Witness { .. }
            | Command::MoveRollout { .. }
            | Command::SteerRollout { .. }
            | Command::RollbackService { .. }
            | Command::StartQueued { .. }
            | Command::SetFreeze { .. }
            | Command::SettleHookCalls { .. } => Ok(()),
        }
    }

    fn check_drain(
        &self,
        before: &State,
        service: ServiceId,
        tasks: &[TaskId],
        reason: StopReason,
    ) -> Checked {
        let Some(found) = before.service(service) else { return Ok(()) };
        if found.deleting || found.stopped {
            return Ok(());
        }
        if !matches!(reason, StopReason::Overdue | StopReason::VolumeStays) {
            self.check_serving(before, found)?;
        }
        self.check_target(before, found, tasks, reason)
    }

    /// I3: there are never more tasks than the wanted number plus the surge. With two revisions
    /// side by side, in a pause and in a rollback, the wanted number counts twice. Tasks that have
    /// left traffic only count if the old task has to stop first.
    fn check_surge(&self, id: ServiceId) -> Checked {
        if self.is_last_plan_unknown {
            return Ok(());
        }

        let Some(service) = self.state.service(id) else { return Ok(()) };
        let Mode::Replicated { replicas } = service.spec.mode else { return Ok(()) };
        let limits = limits_of(service, replicas);
        let rollout = service.active_rollout();

        let beside =
            rollout.is_some_and(|rollout| rollout.is_beside()) || !service.split.weights.is_empty();
        let is_back = rollout.is_some_and(|rollout| rollout.is_rollback());
        let is_paused = rollout.is_some_and(|rollout| !rollout.pauses.is_empty());
        let wanted = if beside || ((is_back || is_paused) && limits.order == Order::StartFirst) {
            replicas.saturating_mul(2)
        } else {
            replicas
        };
        let max = wanted.saturating_add(limits.surge);

        let counts = |task: &&Arc<Task>| match limits.order {
            Order::StartFirst => task.is_wanted(),
            Order::StopFirst => task.is_live(),
        };
        // The tasks of a superseded revision may be all that serves.
        let predecessor = rollout.and_then(|rollout| rollout.predecessor);
        let tasks = self.state.tasks_of(id).filter(counts);
        let count = tasks
            .filter(|task| predecessor.is_none_or(|old| old.revision != task.revision))
            .count();
        let about = || format!("{count} tasks, {max} at most");
        ensure(count <= max as usize, "I3: no more tasks than surge allows", about)
    }

    /// I2: a planned stop leaves enough ready tasks, except for a drain past its deadline or of a
    /// shared volume's node. With a traffic split, each revision keeps enough for its weight.
    fn check_serving(&self, before: &State, service: &Service) -> Checked {
        let Mode::Replicated { replicas } = service.spec.mode else { return Ok(()) };
        let rollout = service.active_rollout();
        if rollout.is_some_and(|rollout| rollout.strategy == Strategy::Recreate) {
            return Ok(());
        }
        let limits = limits_of(service, replicas);

        let shares: Vec<(Option<RevisionNumber>, u32)> = if service.split.weights.is_empty() {
            vec![(None, replicas)]
        } else {
            let shares = service.split.weights.iter().filter(|(_, weight)| *weight > Weight::ZERO);
            shares.map(|(revision, weight)| (Some(*revision), weight.ceil_of(replicas))).collect()
        };

        for (revision, needed_count) in shares {
            let old_count = self.serving(before, service.id, revision);
            let new_count = self.serving(&self.state, service.id, revision);
            // A rollback doesn't wait for one sick task.
            let spared =
                u32::from(rollout.is_some_and(|rollout| rollout.is_rollback()) && replicas > 1);
            let min = needed_count.saturating_sub(limits.unavailable + spared).min(old_count);
            let which = revision.map_or_else(|| "all".to_owned(), |revision| revision.to_string());
            let about = || format!("{old_count} of {which} served, {new_count} do, {min} must");
            ensure(new_count >= min, "I2: enough tasks stay ready", about)?;
        }
        Ok(())
    }

    fn serving(&self, state: &State, id: ServiceId, revision: Option<RevisionNumber>) -> u32 {
        let serves = |task: &&Arc<Task>| {
            let up = state.node(task.node).is_some_and(|node| node.up);
            let is_of_revision = revision.is_none_or(|revision| task.revision == revision);
            is_of_revision && up && task.is_routable() && self.leader.observed.is_ready(task.id)
        };
        u32::try_from(state.tasks_of(id).filter(serves).count()).unwrap_or(u32::MAX)
    }

    /// I9: a ready task of the target revision stays, except after a scale-in or on a drained node.
    fn check_target(
        &self,
        before: &State,
        service: &Service,
        tasks: &[TaskId],
        reason: StopReason,
    ) -> Checked {
        // Before a rollout starts, all tasks return to the stable revision.
        let has_started =
            service.active_rollout().is_none_or(|rollout| rollout.phase > Phase::Preparing);
        if reason != StopReason::Replaced || !has_started {
            return Ok(());
        }

        for task in tasks.iter().filter_map(|id| before.task(*id)) {
            let slot_tasks = before.tasks_of(service.id).filter(|other| {
                other.is_wanted() && other.slot == task.slot && other.revision == task.revision
            });
            let is_alone = slot_tasks.count() == 1;
            let is_node_open = before.node(task.node).is_some_and(|node| node.is_open());
            let is_target = task.revision == service.current && task.round == service.round;
            let must_stay =
                is_target && is_alone && is_node_open && self.leader.observed.is_ready(task.id);
            let about = || format!("{} of {}", task.id, task.revision);
            ensure(!must_stay, "I9: a ready task of the target revision stays", about)?;
        }
        Ok(())
    }

    /// I6: no task stops while a DNS server or a cache may still return it.
    fn check_stop(&self, before: &State, tasks: &[TaskId]) -> Checked {
        for task in tasks.iter().filter_map(|id| before.task(*id)) {
            if !task.is_live() || matches!(task.desired, Desired::Stop { .. }) {
                continue;
            }
            let runs = self.containers.get(&task.id).is_some_and(|container| container.ready);
            let observed = self.leader.observed.tasks.get(&task.id);
            if !runs || observed.is_some_and(|observed| observed.ready_since.is_none()) {
                continue;
            }

            // The leader waits for a silent DNS server until its node is down. By then its traffic
            // lease has long expired.
            let deadlines = SilenceDeadlines::of(&self.state);
            self.check_forgotten(task.id, deadlines.given_up - TRAFFIC_LATE)?;
        }
        Ok(())
    }

    /// I6, for a container that the cluster has given up on: it kept running until no client could
    /// reach it any more. DNS servers whose traffic lease has expired do not count.
    pub(in crate::world) fn check_left(&self, task: TaskId) -> Checked {
        self.check_forgotten(task, TRAFFIC_LEASE)
    }

    /// Checks that no DNS server or cache returns a task any more. DNS servers without contact to a
    /// leader for `silence` do not count.
    fn check_forgotten(&self, task: TaskId, silence: Duration) -> Checked {
        for node in self.nodes.values().filter(|node| node.up) {
            let resolver = &node.resolver;
            if resolver.is_cut_off(silence, self.now) {
                continue;
            }

            let is_answered = resolver.answers.tasks.contains_key(&task);
            let about = || format!("{task} is still answered by {}", node.name);
            ensure(!is_answered, "I6: no task stops before it is out of traffic", about)?;

            let expires = resolver.expires.get(&task).copied().unwrap_or(0);
            let late = if expires == 0 { 0 } else { expires + millis(TTL_SLACK) };
            let left = late.saturating_sub(self.now);
            let about = || format!("{task} is cached for another {left}ms from {}", node.name);
            ensure(left == 0, "I6: no task stops before caches let go", about)?;
        }
        Ok(())
    }
}

fn limits_of(service: &Service, replicas: u32) -> ReplacementLimits {
    let rollout = service.active_rollout();
    let settings = rollout.map_or(&service.spec.update, |rollout| &rollout.settings);
    ReplacementLimits::new(settings, &service.spec.template, replicas)
}
