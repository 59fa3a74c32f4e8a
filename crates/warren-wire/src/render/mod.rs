//! Builds the API's messages from the replicated state, the observed state and the planner's
//! report.

mod app;
pub mod marks;
mod problem;
mod queued;
mod rollout;
mod thresholds;
mod transfer;
mod volume;

pub use problem::problems;
pub use rollout::freeze;

use crate::convert::node_problem;
use crate::convert::traffic::render_weights;
use crate::convert::{event, labels_text, spec};
use crate::v1::{
    self, DesiredState, NodeAvailability, NodeRole, NodeStatus, RolloutOutcome, RolloutPhase,
    TaskHealth,
};
use warren_core::State;
use warren_core::id::NodeId;
use warren_core::objects::event::Event;
use warren_core::objects::node::Node;
use warren_core::objects::service::{Revision, Service};
use warren_core::objects::task::{Desired, Task, TaskPhase};
use warren_core::observed::Observed;
use warren_core::report::{Report, ServiceReport, ServiceStatus, Wait, WaitReason};
use warren_core::spec::{AddressMode, Image, Mode, PinnedImage, Signal, Template};
use warren_core::time::{ClusterTime, millis};

/// The data that the API's messages are built from.
#[derive(Clone, Copy)]
pub struct Sources<'a> {
    /// The replicated state.
    pub state: &'a State,
    /// What agents reported to the leader.
    pub observed: &'a Observed,
    /// The planner's report, with what each service is waiting for.
    pub report: &'a Report,
    /// The current cluster time, which advances between log entries.
    pub now: ClusterTime,
    /// Whether this manager is the leader. Only the leader knows which tasks are ready.
    pub is_leader: bool,
    /// Whether the caller may deploy. Other callers see neither hooks' URL paths, which may be
    /// secret, nor their responses.
    pub may_deploy: bool,
}

impl Sources<'_> {
    /// Renders a service. If the planner has not seen its last change yet, the status is derived
    /// from its tasks.
    #[must_use]
    pub fn service(&self, service: &Service) -> v1::Service {
        let last_report = self.report.services.get(&service.id);
        let current_report = last_report.filter(|report| report.generation == service.generation);
        let mut report = current_report.cloned().unwrap_or_else(|| self.unplanned(service));
        if last_report.is_some()
            && current_report.is_none()
            && report.status == ServiceStatus::Running
        {
            // Don't claim that it's running yet, because the unplanned change may replace tasks.
            report.status = ServiceStatus::Updating;
        }

        let virtual_address = match service.virtual_address {
            Some(address) if service.spec.address != AddressMode::Tasks => address.to_string(),
            Some(_) | None => String::new(),
        };
        let advice = self.observed.advice.get(&service.id);

        v1::Service {
            id: service.id.to_string(),
            app: service.app.as_ref().map(ToString::to_string).unwrap_or_default(),
            spec: Some(spec::redacted(&service.spec, self.may_deploy)),
            generation: service.generation.0,
            version: service.current.0,
            stable_version: service.stable.map_or(0, |number| number.0),
            desired: report.desired,
            running: report.running,
            ready: self.is_leader.then_some(report.ready),
            status: self.status(service, &report).into(),
            changed_by: service.changed_by.to_string(),
            created_unix_ms: service.created_wall.0,
            split: render_weights(&service.split.weights),
            split_epoch: service.split.epoch,
            rollout: self.brief(service),
            queued: service.queued.is_some(),
            freeze: self.freeze_of(service),
            virtual_address,
            deployment_labels: service.deployment_labels(service.current).into_iter().collect(),
            traffic: None,
            usage: Some(self.observed.total_usage(self.state.all_tasks_of(service.id)).into()),
            autoscaling: advice.map(|advice| advice.summary.clone()).unwrap_or_default(),
        }
    }

    fn freeze_of(&self, service: &Service) -> Option<v1::Freeze> {
        let own = service.frozen.as_ref().map(|frozen| freeze(frozen, service.spec.name.as_str()));
        own.or_else(|| self.state.freeze().map(|frozen| freeze(frozen, "")))
    }

    /// The status in one word. A follower can only derive some statuses.
    fn status(&self, service: &Service, report: &ServiceReport) -> v1::ServiceStatus {
        if service.stopped && !service.deleting {
            return v1::ServiceStatus::Stopped;
        }
        if service.spec.mode == Mode::Job && report.status == ServiceStatus::Running {
            let is_busy = service.runs.live().next().is_some();
            return if is_busy { v1::ServiceStatus::Running } else { v1::ServiceStatus::Idle };
        }
        if self.is_leader || service.deleting {
            return report.status.into();
        }

        if service.active_rollout().is_some_and(|live| live.from.is_some()) {
            return v1::ServiceStatus::Updating;
        }
        let is_short = report.running < report.desired;
        if is_short { v1::ServiceStatus::Pending } else { v1::ServiceStatus::Unspecified }
    }

    /// Whether all of its tasks have exited with 0 for good. Only the leader knows.
    fn has_completed(&self, service: &Service) -> bool {
        let report = self.report.services.get(&service.id);
        report.is_some_and(|report| report.status == ServiceStatus::Completed)
    }

    fn unplanned(&self, service: &Service) -> ServiceReport {
        let count = |wanted: &dyn Fn(&Task) -> bool| {
            let tasks = self.state.tasks_of(service.id).filter(|task| wanted(task));
            u32::try_from(tasks.count()).unwrap_or(u32::MAX)
        };
        let desired = service.spec.mode.replicas().unwrap_or_else(|| count(&Task::is_wanted));
        let ready = count(&|task| task.is_routable() && self.observed.is_ready(task.id));

        ServiceReport {
            status: if service.deleting {
                ServiceStatus::Deleting
            } else if ready < desired {
                ServiceStatus::Pending
            } else {
                ServiceStatus::Running
            },
            desired,
            running: count(&|task| task.phase == TaskPhase::Running),
            ready,
            ..ServiceReport::default()
        }
    }

    /// The tasks of a service, ordered by slot. Within a slot, the newest task comes first.
    #[must_use]
    pub fn tasks_of(&self, service: &Service) -> Vec<v1::Task> {
        let mut tasks: Vec<_> = self.state.tasks_of(service.id).collect();
        tasks.sort_by_key(|task| (task.slot, std::cmp::Reverse(task.id)));
        tasks.into_iter().map(|task| self.task(task)).collect()
    }

    /// Renders a task.
    #[must_use]
    pub fn task(&self, task: &Task) -> v1::Task {
        let service = self.state.service(task.service);
        let revision = service.and_then(|service| service.revisions.get(&task.revision));
        let template = revision.map(|revision| &revision.template);
        let node = self.state.node(task.node);

        // Show progress ahead of the log, but not an exit. Until that's committed, the task still
        // holds its volumes, so a client that waits for it would be refused its next command.
        let reported_status = self.observed.tasks.get(&task.id);
        let phase = match reported_status {
            Some(status) if task.is_live() && !status.phase.is_final() => {
                task.phase.max(status.phase)
            }
            Some(_) | None => task.phase,
        };
        let run = if task.is_live() { self.observed.runs.get(&task.id) } else { None };
        let crash = service.and_then(|service| crash(service, task));

        // Every task reserves an address, but one in another network never gets it.
        let has_address = template.is_none_or(|template| template.container.network_mode.is_none());

        v1::Task {
            id: task.id.to_string(),
            service_id: task.service.to_string(),
            service: service.map(|service| service.spec.name.to_string()).unwrap_or_default(),
            slot: task.slot.0,
            version: task.revision.0,
            node_id: task.node.to_string(),
            node: node.map(|node| node.facts.hostname.to_string()).unwrap_or_default(),
            address: if has_address { task.address.to_string() } else { String::new() },
            phase: v1::TaskPhase::from(phase).into(),
            desired: desired_state(task).into(),
            ready: self.is_leader.then(|| task.is_routable() && self.observed.is_ready(task.id)),
            health: health(reported_status.and_then(|status| status.healthy)).into(),
            restarts: self.is_leader.then(|| {
                reported_status
                    .map_or(0, |status| status.restarts.saturating_add(status.interruptions))
            }),
            oom_kills: self.is_leader.then(|| reported_status.map_or(0, |status| status.oom_kills)),
            detail: match crash {
                Some(reason) => reason.to_owned(),
                None => self.detail(task),
            },
            exit_code: task.end.as_ref().and_then(|end| end.code),
            phase_age_ms: millis(self.now.since(run.map_or(task.changed, |run| run.since))),
            restarting: run.is_some_and(|run| run.waiting),
            image: template
                .map(|template| image_name(&template.image, template.pinned.as_ref()))
                .unwrap_or_default(),
            host_ports: template.map(host_ports).unwrap_or_default(),
            crashed: crash.is_some(),
            usage: Some(self.observed.usage(task).into()),
        }
    }

    fn detail(&self, task: &Task) -> String {
        if let Some(end) = &task.end {
            return end.message.clone();
        }
        let reported = self.observed.tasks.get(&task.id).map(|reported| reported.detail.clone());
        match (reported.filter(|detail| !detail.is_empty()), task.desired) {
            (Some(detail), _) => detail,
            (None, Desired::Run) => String::new(),
            (None, Desired::Drain { reason, .. } | Desired::Stop { reason }) => reason.to_string(),
        }
    }

    /// What a service is waiting for.
    #[must_use]
    pub fn waits(&self, service: &Service) -> Vec<v1::Wait> {
        let Some(report) = self.report.services.get(&service.id) else { return Vec::new() };
        let mut waits: Vec<_> = report.waits.iter().map(|wait| self.wait(service, wait)).collect();
        if report.more > 0 {
            waits.push(v1::Wait {
                subject: service.spec.name.to_string(),
                reason: format!("and {} more waits that are not listed", report.more),
                ..v1::Wait::default()
            });
        }
        waits
    }

    fn wait(&self, service: &Service, wait: &Wait) -> v1::Wait {
        let name = &service.spec.name;
        let now = self.now;
        let reason = match &wait.reason {
            WaitReason::Rollout(reason) => {
                format!("rollout: {}", self.describe_wait(service, reason))
            }
            other => other.to_string(),
        };
        let kind = match &wait.reason {
            WaitReason::Rollout(reason) => rollout::wait_kind(reason),
            _ => v1::WaitKind::Unspecified,
        };

        v1::Wait {
            subject: wait.slot.map_or_else(|| name.to_string(), |slot| format!("{name}.{slot}")),
            reason,
            waited_ms: wait.since.map_or(0, |since| millis(now.since(since))),
            due_ms: wait.until.map(|until| millis(until.since(now))),
            kind: kind.into(),
            task_id: wait.reason.task().map(|task| task.to_string()).unwrap_or_default(),
        }
    }

    /// Renders a node. `leader` is the current leader.
    #[must_use]
    pub fn node(&self, node: &Node, leader: Option<NodeId>) -> v1::Node {
        let live_tasks: Vec<_> =
            self.state.tasks_on(node.id).filter(|task| task.is_live()).collect();
        let task_resources = live_tasks.iter().filter_map(|task| {
            let service = self.state.service(task.service)?;
            Some(service.revisions.get(&task.revision)?.template.resources)
        });
        let mut reserved_cpu = 0_u32;
        let mut reserved_memory = 0_u64;
        for resources in task_resources {
            reserved_cpu = reserved_cpu.saturating_add(resources.cpu_reserved().0);
            reserved_memory = reserved_memory.saturating_add(resources.memory_reserved().0);
        }

        // Ignore the last report of a disconnected node, because its problems may be solved by now.
        let report = self.observed.nodes.get(&node.id).filter(|report| report.connected);
        let reported = report.iter().flat_map(|report| &report.problems);
        let mut problems: Vec<_> = reported.map(node_problem::render).collect();
        problems.extend(self.observed.path_problems(node.id).iter().map(node_problem::render));

        v1::Node {
            id: node.id.to_string(),
            hostname: node.facts.hostname.to_string(),
            role: NodeRole::from(node.role).into(),
            status: if node.up { NodeStatus::Up } else { NodeStatus::Down }.into(),
            availability: NodeAvailability::from(node.availability).into(),
            address: node.facts.address.to_string(),
            subnet: node.subnet.to_string(),
            labels: labels_text(&node.labels),
            own_labels: labels_text(&node.own_labels),
            platform: node.facts.platform.clone(),
            runtime: node.facts.runtime.clone(),
            version: node.facts.version.clone(),
            feature_level: node.facts.level.0,
            cpu_milli: node.facts.cpu.0,
            memory_bytes: node.facts.memory.0,
            cpu_reserved_milli: reserved_cpu,
            memory_reserved_bytes: reserved_memory,
            tasks: u32::try_from(live_tasks.len()).unwrap_or(u32::MAX),
            leader: leader == Some(node.id),
            drain_left_ms: node.drain_until.map(|until| millis(until.since(self.now))),
            traffic: None,
            usage: Some(report.map(|report| report.usage).unwrap_or_default().into()),
            problems,
        }
    }

    /// Renders a revision of a service.
    #[must_use]
    pub fn revision(&self, service: &Service, revision: &Revision) -> v1::Version {
        let tasks = self.state.tasks_of(service.id);
        let running = tasks
            .filter(|task| task.revision == revision.number && task.phase == TaskPhase::Running)
            .count();

        let mut newest_first = service.rollout.iter().chain(service.past.iter().rev());
        let mut outcome = RolloutOutcome::Unspecified;
        let mut phase = RolloutPhase::Unspecified;
        if let Some(last_rollout) = newest_first.find(|rollout| rollout.to == revision.number) {
            match &last_rollout.end {
                Some(end) => outcome = end.outcome.into(),
                None => phase = last_rollout.phase.into(),
            }
        }

        v1::Version {
            number: revision.number.0,
            template: Some(spec::render(&revision.template)),
            created_unix_ms: revision.created_wall.0,
            by: revision.by.to_string(),
            cause: revision.cause.clone(),
            current: service.current == revision.number,
            stable: service.stable == Some(revision.number),
            running: u32::try_from(running).unwrap_or(u32::MAX),
            last_good_ago_ms: revision.last_good.map(|at| millis(self.now.since(at))),
            outcome: outcome.into(),
            phase: phase.into(),
            deployment_labels: service.deployment_labels(revision.number).into_iter().collect(),
        }
    }
}

fn host_ports(template: &Template) -> Vec<v1::Port> {
    template.ports.iter().filter(|port| port.host.is_some()).map(spec::render).collect()
}

/// The failure of a task that Warren then stopped in a rollback. Its node would have restarted it
/// and only reports it as stopped, but the rollout recorded its slot's failure. The exit code alone
/// proves nothing, because many processes also exit with an error when asked to stop.
fn crash<'a>(service: &'a Service, task: &Task) -> Option<&'a str> {
    if task.phase != TaskPhase::Stopped {
        return None;
    }

    let end = task.end.as_ref()?;
    let revision = service.revisions.get(&task.revision);
    let signal = revision.and_then(|revision| revision.template.stop.signal);
    let has_failed =
        end.out_of_memory || end.code.is_some_and(|code| !is_normal_stop(code, signal));

    let mut newest_first = service.rollout.iter().chain(service.past.iter().rev());
    let rollout = newest_first
        .find(|rollout| rollout.to == task.revision && rollout.started <= task.created)?;
    if !has_failed || rollout.abort.is_none() {
        return None;
    }
    rollout.failed_slots.get(&task.slot).map(String::as_str)
}

/// Whether `code` is that of a clean exit, of the stop signal, or of the SIGKILL that follows it.
fn is_normal_stop(code: i32, stop_signal: Option<Signal>) -> bool {
    const SIGINT: u8 = 2;
    const SIGQUIT: u8 = 3;
    const SIGKILL: u8 = 9;

    let died_of = |signal: u8| code == 128 + i32::from(signal);
    let died_of_stop_signal = match stop_signal {
        Some(signal) => died_of(signal.number()),
        // Only the node knows the image's stop signal, which is usually SIGINT or SIGQUIT if it has
        // one.
        None => died_of(SIGINT) || died_of(SIGQUIT) || died_of(Signal::TERM.number()),
    };
    code == 0 || died_of_stop_signal || died_of(SIGKILL)
}

/// The message with the events of one log entry, oldest first.
#[must_use]
pub fn events(state: &State, revision: u64, events: &[&Event]) -> v1::WatchEventsResponse {
    let events = events.iter().map(|event| event::render(event, |id| state.host(id))).collect();
    v1::WatchEventsResponse { index: revision, events }
}

const fn desired_state(task: &Task) -> DesiredState {
    match task.desired {
        Desired::Run => DesiredState::Run,
        Desired::Drain { .. } => DesiredState::Drain,
        Desired::Stop { .. } => DesiredState::Stop,
    }
}

const fn health(healthy: Option<bool>) -> TaskHealth {
    match healthy {
        Some(true) => TaskHealth::Healthy,
        Some(false) => TaskHealth::Unhealthy,
        None => TaskHealth::Unspecified,
    }
}

/// An image's name. Each build of a project is pushed under the same one, so those include their
/// digest.
fn image_name(image: &Image, pinned: Option<&PinnedImage>) -> String {
    match pinned {
        Some(digest) if image.is_pushed() => format!("{image}@{digest}"),
        Some(_) | None => image.to_string(),
    }
}

#[cfg(test)]
mod tests;
