//! Decides what a node must start, stop and remove, so that it runs its assignments.
//!
//! [`converge`] compares the assignments with the containers of the runtime and returns jobs. It's
//! idempotent and can be called at any time: lost, repeated and incomplete jobs converge on the
//! same result. [`TaskState`] keeps what is needed between calls (restarts, backoff, results of
//! checks). After a restart of the agent it is empty, and running containers are adopted as they
//! are.

mod cause;
mod checks;
mod failure;
pub mod health;
mod mounts;
mod patience;
mod rival;
mod shared_network;
mod smoke;
mod task_state;
mod task_status;
mod writers;

pub use checks::Check;
pub use failure::{Failure, FailureKind};
pub use mounts::{Fingerprint, Scan};
pub use task_state::TaskState;
pub use task_status::TaskStatus;

use crate::assignment::{Assignment, Assignments, Want};
use crate::id::{RevisionNumber, ServiceId, TaskId};
use crate::objects::task::TaskPhase;
use crate::spec::{HealthCheck, Stop, VolumeName};
use crate::time::Tick;
use crate::traffic::forgotten_within;
use shared_network::{Action, Owner};
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::time::Duration;

/// The runtime's own name for a container.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct ContainerKey(pub String);

impl fmt::Display for ContainerKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

/// How a container exited.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Exit {
    /// When the container exited, in nanoseconds of the runtime's clock. It only distinguishes one
    /// exit from the next.
    pub at: u64,
    /// The exit code, or 128 + n after signal n. Absent if it is unknown.
    pub code: Option<i32>,
    /// Whether the container was OOM-killed.
    pub out_of_memory: bool,
    /// What stopped the container from outside, if anything did. An exit code of 0 then doesn't
    /// show that the work is done, because most servers exit with 0 on SIGTERM.
    pub interruption: Option<Interruption>,
}

/// What stopped a container from outside.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Interruption {
    /// The runtime sent it a signal, for Warren or for somebody else, as with `docker stop`.
    Signal,
    /// The runtime or the machine has restarted since it last ran. It may have exited by itself
    /// just before.
    Restart,
}

/// The current state of a container.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ContainerState {
    /// Created but never started.
    Created,
    /// Running since this time of the runtime's clock, in nanoseconds. The time distinguishes one
    /// run from the next.
    Running(u64),
    /// The container has exited.
    Exited(Exit),
}

/// A container of this node and cluster. Other containers are never listed here, so Warren never
/// touches them.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Container {
    /// The runtime's name for the container.
    pub key: ContainerKey,
    /// The task, according to the container's labels.
    pub task: TaskId,
    /// The service, according to the container's labels.
    pub service: ServiceId,
    /// The revision, according to the container's labels.
    pub revision: RevisionNumber,
    /// The cluster epoch in which the container was created.
    pub epoch: u32,
    /// The current state.
    pub state: ContainerState,
    /// The volumes that it can write to. An orphan has no assignment that would say so.
    pub writable_volumes: Vec<VolumeName>,
    /// The health check that the container's image defines.
    pub health: Option<HealthCheck>,
    /// How many processes of the current run were OOM-killed. 0 if the runtime doesn't know.
    pub oom_kills: u32,
    /// How long it had been running when it was listed. A restarted agent needs that for the
    /// timeout of a run.
    pub age: Duration,
}

impl Container {
    fn is_running(&self) -> bool {
        matches!(self.state, ContainerState::Running(_))
    }

    fn is_of(&self, assignment: &Assignment) -> bool {
        self.task == assignment.task
            && self.service == assignment.service
            && self.revision == assignment.revision
    }
}

/// One step of a job: an action of the container runtime. Every step is idempotent.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum RuntimeStep {
    /// Pull the image of the task's template.
    Fetch,
    /// Create the task's container.
    Create,
    /// Take a [`Scan`] of the container that this job created.
    ScanCreated,
    /// Take a [`Scan`] of an existing container.
    Scan(ContainerKey),
    /// Start the container that this job created.
    StartCreated,
    /// Start an existing container.
    Start(ContainerKey),
    /// Stop a container, and kill it after the timeout.
    Stop(ContainerKey, Stop),
    /// Kill a container that did not stop.
    Kill(ContainerKey),
    /// Remove a container that is not running.
    Remove(ContainerKey),
}

/// Whether orphans (containers without an assignment) may be removed.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum OrphanPolicy {
    /// Orphans stay, because the node has not yet received its assignments.
    Hold,
    /// Orphans may be removed. At most this many running ones stop at once, or [`stop_limit`] if
    /// absent.
    AtMost(Option<u32>),
}

/// How many of `running` tasks may stop at once without an explicit request for each. A wrong or
/// truncated list of assignments must not empty a node.
#[must_use]
pub fn stop_limit(running: usize) -> usize {
    (running * 3 / 10).max(2)
}

/// The input of [`converge`].
#[derive(Clone, Copy, Debug)]
pub struct Inputs<'a> {
    /// The assignments of the node.
    pub assignments: &'a Assignments,
    /// All containers of this node and cluster. They must be listed after the last job of every
    /// task outside of `busy` ended.
    pub containers: &'a [Container],
    /// Tasks with a running job. They are skipped.
    pub busy: &'a BTreeSet<TaskId>,
    /// The cluster epoch. Running containers of another epoch are adopted if they are assigned, and
    /// otherwise left alone.
    pub epoch: u32,
    /// Whether orphans may be removed.
    pub sweep: OrphanPolicy,
    /// The node lease, as last received from a leader. It determines how long clients may still
    /// reach a task that the cluster has given up on.
    pub lease: Duration,
}

/// The result of [`converge`].
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct ConvergeResult {
    /// The steps to run, by task. The steps of a task run in order, and each requires that the
    /// previous one succeeded.
    pub jobs: BTreeMap<TaskId, Vec<RuntimeStep>>,
    /// The status of each assigned task.
    pub statuses: BTreeMap<TaskId, TaskStatus>,
    /// When to call [`converge`] again, even if nothing happens.
    pub wake_at: Option<Tick>,
    /// A readable reason why running orphans are kept. Absent if there are none.
    pub held: Option<String>,
}

/// Decides what to do so that the node runs its assignments.
#[must_use]
pub fn converge(
    inputs: Inputs<'_>,
    task_states: &mut BTreeMap<TaskId, TaskState>,
    now: Tick,
) -> ConvergeResult {
    let mut result = ConvergeResult::default();
    let (assigned_containers, orphans) = partition_containers(inputs);
    task_states.retain(|task, _| {
        inputs.assignments.contains_key(task)
            || inputs.busy.contains(task)
            || orphans.iter().any(|orphan| orphan.task == *task)
    });
    sweep(inputs, &orphans, task_states, now, &mut result);

    // Tasks that join another's network go last, because they need its state from this round.
    let mut assignments: Vec<_> = inputs.assignments.values().collect();
    assignments.sort_by_key(|assignment| assignment.template.container.network_owner().is_some());

    for assignment in assignments {
        let owner = shared_network::find_owner(
            assignment,
            inputs.assignments,
            inputs.containers,
            task_states,
        );
        let task_state = task_states.entry(assignment.task).or_default();
        if !inputs.busy.contains(&assignment.task) {
            let has_orphan = orphans.iter().any(|orphan| orphan.task == assignment.task);
            let container = assigned_containers.get(&assignment.task).copied();
            let steps =
                task_steps(inputs, assignment, container, has_orphan, owner, task_state, now);
            if !steps.is_empty() {
                result.jobs.entry(assignment.task).or_default().extend(steps);
            }
        }
        result.statuses.insert(assignment.task, task_state.status(assignment, now));
    }

    let idle_tasks = task_states.iter().filter(|(task, _)| !inputs.busy.contains(task));
    result.wake_at = idle_tasks.filter_map(|(_, task_state)| task_state.wake_at(now)).min();
    result
}

/// The status of each assigned task while the runtime is unresponsive: the last known status, with
/// the reason.
#[must_use]
pub fn last_known_statuses(
    assignments: &Assignments,
    task_states: &mut BTreeMap<TaskId, TaskState>,
    why: &str,
    now: Tick,
) -> BTreeMap<TaskId, TaskStatus> {
    let status = |assignment: &Assignment| {
        let mut status = task_states.entry(assignment.task).or_default().status(assignment, now);
        if !status.phase.is_final() {
            why.clone_into(&mut status.detail);
            status.unseen = true;
        }
        (assignment.task, status)
    };
    assignments.values().map(status).collect()
}

/// Returns the container of each assigned task, preferring a running one, and all other containers.
fn partition_containers(inputs: Inputs<'_>) -> (BTreeMap<TaskId, &Container>, Vec<&Container>) {
    let mut own: BTreeMap<TaskId, &Container> = BTreeMap::new();
    let mut orphans = Vec::new();
    for container in inputs.containers {
        let assigned = inputs.assignments.get(&container.task);
        if !assigned.is_some_and(|assignment| container.is_of(assignment)) {
            orphans.push(container);
            continue;
        }
        match own.get(&container.task) {
            Some(kept) if kept.is_running() || !container.is_running() => orphans.push(container),
            Some(_) | None => orphans.extend(own.insert(container.task, container)),
        }
    }
    (own, orphans)
}

/// Removes orphans. If suspiciously many of them are running, the running ones stay.
fn sweep(
    inputs: Inputs<'_>,
    orphans: &[&Container],
    task_states: &mut BTreeMap<TaskId, TaskState>,
    now: Tick,
    result: &mut ConvergeResult,
) {
    let OrphanPolicy::AtMost(allowance) = inputs.sweep else { return };

    // Exited containers of another epoch can be removed too. An adopted task leaves one behind when
    // it stops.
    let is_removable = |orphan: &Container| orphan.epoch == inputs.epoch || !orphan.is_running();
    let removable = || orphans.iter().filter(|orphan| is_removable(orphan));
    let foreign_count = orphans.len() - removable().count();

    let stop_count = removable().filter(|orphan| orphan.is_running()).count();
    let running_count = inputs.containers.iter().filter(|container| container.is_running()).count();
    let limit = match allowance {
        Some(allowance) => allowance as usize,
        None => stop_limit(running_count),
    };
    if stop_count > limit {
        result.held = Some(format!(
            "{stop_count} of {running_count} running containers belong to no assignment, which is more than the \
             {limit} that may be stopped at once: they keep running until the manager allows it"
        ));
    } else if foreign_count > 0 {
        result.held = Some(format!(
            "containers that were made before the cluster was restored and belong to no assignment: {foreign_count}; \
             remove them by hand once they are not needed"
        ));
    }

    for orphan in removable().filter(|orphan| !inputs.busy.contains(&orphan.task)) {
        let task_state = task_states.entry(orphan.task).or_default();
        if task_state.due(now).is_some() || (orphan.is_running() && stop_count > limit) {
            continue;
        }
        if lingers(inputs, orphan, task_state, now) {
            continue;
        }

        let steps = result.jobs.entry(orphan.task).or_default();
        if orphan.is_running() {
            steps.push(task_state.stop_step(&orphan.key, Stop::default()));
        }
        steps.push(RuntimeStep::Remove(orphan.key.clone()));
    }
}

/// Whether to keep a container running for now although the cluster has given up on it. Its task
/// was considered lost, or has no record any more, but no one requested a stop.
fn lingers(
    inputs: Inputs<'_>,
    container: &Container,
    task_state: &mut TaskState,
    now: Tick,
) -> bool {
    let given_up = match inputs.assignments.get(&container.task).map(|assignment| assignment.want) {
        Some(Want::Run | Want::Stop) => false,
        Some(Want::Keep) | None => true,
    };
    given_up && container.is_running() && task_state.linger(forgotten_within(inputs.lease), now)
}

/// The next steps of an assigned task. `has_orphan` says that another container of the task is
/// still in the way.
fn task_steps(
    inputs: Inputs<'_>,
    assignment: &Assignment,
    container: Option<&Container>,
    has_orphan: bool,
    owner: Option<Owner>,
    task_state: &mut TaskState,
    now: Tick,
) -> Vec<RuntimeStep> {
    // Scan the mounts before observing an exit. The leader must learn of both together, because
    // changed mounts decide whether it may roll back.
    if let Some(container) = container
        && task_state.needs_scan(assignment, container, now)
    {
        return vec![RuntimeStep::Scan(container.key.clone())];
    }

    task_state.observe(assignment, container, now);
    let is_wanted = assignment.want == Want::Run && !task_state.phase().is_final();
    if is_wanted {
        task_state.mark_wanted();
    }

    let must_wait = task_state.due(now).is_some();
    if must_wait || container.is_some_and(|container| lingers(inputs, container, task_state, now)) {
        return Vec::new();
    }

    let is_running = container.is_some_and(Container::is_running);
    if is_wanted
        && !is_running
        && let Some(writer) = writers::find_earlier(inputs, assignment)
    {
        task_state
            .note(format!("waits until the earlier task {writer} no longer writes to its volume"));
        return Vec::new();
    }

    if is_wanted {
        match shared_network::follow_owner(assignment, container, owner, task_state) {
            Action::Proceed => {}
            Action::Wait => return Vec::new(),
            Action::Replace(key) => {
                let stop = task_state.stop_step(&key, assignment.template.stop.clone());
                return vec![stop, RuntimeStep::Remove(key)];
            }
        }
    }

    let is_attached = assignment.run.is_some_and(|run| run.is_attached);
    match container.map(|container| (&container.key, container.state)) {
        Some((key, ContainerState::Running(_))) if !is_wanted || task_state.must_stop() => {
            vec![task_state.stop_step(key, assignment.template.stop.clone())]
        }
        // The container of an attached run is started by its client.
        Some(_) if is_attached => Vec::new(),
        Some((key, ContainerState::Created | ContainerState::Exited(_))) if is_wanted => {
            vec![RuntimeStep::Start(key.clone())]
        }
        Some(_) => Vec::new(),
        None if is_wanted && has_orphan => {
            task_state.note("waits until an older container of the same name is gone".to_owned());
            Vec::new()
        }
        None if is_wanted && is_attached => vec![RuntimeStep::Fetch, RuntimeStep::Create],
        None if is_wanted && assignment.watches_mounts => vec![
            RuntimeStep::Fetch,
            RuntimeStep::Create,
            RuntimeStep::ScanCreated,
            RuntimeStep::StartCreated,
        ],
        None if is_wanted => {
            vec![RuntimeStep::Fetch, RuntimeStep::Create, RuntimeStep::StartCreated]
        }
        None => Vec::new(),
    }
}

impl RuntimeStep {
    /// The phase of a task during this step.
    #[must_use]
    pub const fn phase(&self) -> Option<TaskPhase> {
        match self {
            Self::Fetch => Some(TaskPhase::Preparing),
            Self::Create | Self::ScanCreated | Self::StartCreated | Self::Start(_) => {
                Some(TaskPhase::Starting)
            }
            Self::Stop(..) | Self::Kill(_) | Self::Remove(_) | Self::Scan(_) => None,
        }
    }

    /// The name of the step in logs and metrics.
    #[must_use]
    pub const fn name(&self) -> &'static str {
        match self {
            Self::Fetch => "fetch",
            Self::Create => "create",
            Self::ScanCreated | Self::Scan(_) => "scan",
            Self::StartCreated | Self::Start(_) => "start",
            Self::Stop(..) => "stop",
            Self::Kill(_) => "kill",
            Self::Remove(_) => "remove",
        }
    }
}

#[cfg(test)]
mod tests;
