//! Draining: how a task loses its traffic before it stops. It stops when every node has reported
//! that no client uses it any longer. Otherwise, it stops when no DNS server returns it, all cached
//! answers with it have expired, and its drain time has passed.

use super::slots::count;
use super::task_view::TaskView;
use super::{Planner, template_of};
use crate::command::Command;
use crate::id::{ServiceId, TaskId};
use crate::objects::service::Service;
use crate::objects::task::{Desired, StopReason, TaskPhase};
use crate::report::{ServiceReport, Wait, WaitReason};
use crate::rollout::ReplacementLimits;
use crate::rollout::rolling::leaving_max;
use crate::spec::Order;
use crate::time::ClusterTime;
use crate::traffic::{self, SilenceDeadlines, TTL_LIVE, TTL_SLACK};
use std::time::Duration;

impl Planner<'_> {
    /// Takes `tasks` of `service` out of the traffic. They stop later.
    pub(super) fn drain(&mut self, service: &Service, tasks: Vec<TaskId>, reason: StopReason) {
        if !tasks.is_empty() {
            self.plan.commands.push(Command::DrainTasks {
                service: service.id,
                expect: service.generation,
                tasks,
                reason,
            });
        }
    }

    /// Stops the tasks that are fully drained. The others appear in the report, and the planner
    /// wakes up when they are due.
    pub(super) fn stop_drained(&mut self, tasks: &[TaskView<'_>], report: &mut ServiceReport) {
        let mut stop = Vec::new();
        for task in tasks.iter().filter(|task| task.is_live()) {
            match task.desired {
                Desired::Run => {}
                Desired::Stop { reason } => {
                    let node = self.state.host(task.node);
                    let reason = WaitReason::Stopping { task: task.id, node, reason };
                    report.wait(Wait { slot: Some(task.slot), reason, since: None, until: None });
                }
                Desired::Drain { reason, .. } => match self.stops_at(task) {
                    Some(at) if at > self.now => {
                        self.wake(at);
                        let reason = WaitReason::Draining { task: task.id, reason };
                        report.wait(Wait {
                            slot: Some(task.slot),
                            reason,
                            since: None,
                            until: Some(at),
                        });
                    }
                    Some(_) | None => stop.push(task.id),
                },
            }
        }

        if !stop.is_empty() {
            let reason = StopReason::Replaced;
            self.plan.commands.push(Command::StopTasks { tasks: stop, reason });
        }
    }

    /// The number of `tasks` that count towards the surge of a service.
    pub(super) fn occupied(
        &self,
        tasks: &[TaskView<'_>],
        limits: &ReplacementLimits,
        replicas: u32,
    ) -> u32 {
        let live_count = count(tasks, |task| task.is_live());
        if limits.order == Order::StopFirst {
            return live_count;
        }

        let wanted = count(tasks, |task| task.is_wanted());
        let allowance = leaving_max(replicas);
        if live_count - wanted <= allowance {
            return wanted;
        }

        // A task expires from caches within seconds. Its drain and its stop may take much longer.
        let still_cached =
            |task: &TaskView<'_>| self.leaves_dns_at(task).is_some_and(|at| at > self.now);
        let cached = count(tasks, |task| task.is_live() && still_cached(task));
        wanted + (live_count - wanted - cached).saturating_sub(allowance)
    }

    /// When a draining task may stop at the latest. `None` if it may stop now, because no client
    /// uses it.
    fn stops_at(&self, task: &TaskView<'_>) -> Option<ClusterTime> {
        if self.has_no_clients(task) {
            return None;
        }
        Some(self.leaves_dns_at(task)?.after(self.drain_of(task.service)))
    }

    /// Whether every node has reported that no client uses the task any longer. Nodes do not see
    /// the clients of host ports.
    fn has_no_clients(&self, task: &TaskView<'_>) -> bool {
        let drained = self.drained.get_or_init(|| traffic::drained(self.state, self.observed));
        let service = self.state.service(task.service);
        let template = service.and_then(|service| template_of(service, task.revision));
        drained.contains(&task.id)
            && template
                .is_some_and(|template| template.ports.iter().all(|port| port.host.is_none()))
    }

    /// When no DNS answer contains a draining task any more, not even a cached one. `None` if none
    /// ever did.
    fn leaves_dns_at(&self, task: &TaskView<'_>) -> Option<ClusterTime> {
        let Desired::Drain { since, epoch, .. } = task.desired else { return None };
        // A task without a report to the new leader may still have had traffic.
        let known_unready = task.status.is_some() && !task.is_ready();
        if task.phase < TaskPhase::Running || known_unready {
            return None;
        }

        let settled = self.settled_at(epoch, since);
        Some(self.caches_expired_at(task.service, settled).after(TTL_SLACK))
    }

    /// When every DNS server serves `epoch`, which was created at `since`. This depends on every
    /// node, so the planner computes it once, and not for each task or service.
    pub(super) fn settled_at(&self, epoch: u64, since: ClusterTime) -> ClusterTime {
        let compute = || traffic::settled_at(self.state, self.observed, epoch, since);
        *self.settled.borrow_mut().entry((epoch, since)).or_insert_with(compute)
    }

    /// When all cached answers from before `settled` have expired. During a rollout, except in a
    /// first deployment, answers have a short TTL. Answers from before the rollout still have the
    /// long one, and DNS servers may learn of the rollout only from a new leader.
    fn caches_expired_at(&self, service: ServiceId, settled: ClusterTime) -> ClusterTime {
        let ttl = self.state.timings().ttl;
        let at_rest = settled.after(ttl);

        let rollout = self.state.service(service).and_then(|service| service.active_rollout());
        let rollout = rollout.filter(|rollout| rollout.from.is_some());
        let Some(rollout) = rollout else { return at_rest };

        // During a probation, answers have the long TTL again.
        let short_ttl_since =
            rollout.revoked.unwrap_or(rollout.started).max(self.observed.publishes_from);
        let cut_off = SilenceDeadlines::of(self.state).cut_off;
        let long_ttl_expired = short_ttl_since.after(cut_off + ttl);
        at_rest.min(long_ttl_expired.max(settled.after(TTL_LIVE)))
    }

    /// How long the tasks of a service keep running after they've left all DNS answers.
    fn drain_of(&self, service: ServiceId) -> Duration {
        self.state.service(service).map_or(Duration::ZERO, |service| service.spec.update.drain)
    }
}
