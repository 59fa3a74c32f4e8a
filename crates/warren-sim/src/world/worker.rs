//! The tasks of a simulated node. As on a real node, core's [`converge`] decides what to start and
//! stop. Here, a step takes a random time, and only a missing image or volume makes it fail.

use super::World;
use super::state::{Job, NodeEvent};
use crate::fault::Behaviour;
use std::collections::VecDeque;
use std::sync::Arc;
use warren_core::assignment::{Assignment, Assignments, Want};
use warren_core::converge::{
    Check, ConvergeResult, Failure, FailureKind, Inputs, OrphanPolicy, RuntimeStep, TaskStatus,
    converge, last_known_statuses,
};
use warren_core::id::{NodeId, RevisionNumber, TaskId};
use warren_core::prefetch::{Prefetch, PrefetchOutcome};
use warren_core::time::{Tick, millis};
use warren_core::timings::LEASES;

/// The pause between the attempts of a smoke test.
const SMOKE_PAUSE_MS: u64 = 2_000;

impl World {
    /// Gives a node new assignments.
    pub(crate) fn assign(&mut self, id: NodeId, assignments: Arc<Assignments>) {
        if let Some(node) = self.nodes.get_mut(&id) {
            node.worker.assignments = assignments;
            self.converge(id);
        }
    }

    /// Brings the containers of a node in line with its assignments. It may be called at any time.
    pub(crate) fn converge(&mut self, id: NodeId) {
        self.changes += 1;
        self.prefetch_images(id);
        if self.smoke_test(id) {
            self.wake_later(id, Some(self.now + SMOKE_PAUSE_MS));
        }

        loop {
            let of_node = self.containers.values().filter(|container| container.node == id);
            let containers: Vec<_> = of_node.map(|container| container.listed.clone()).collect();
            let Some(node) = self.nodes.get_mut(&id).filter(|node| node.up) else { return };
            let worker = &mut node.worker;
            let busy = worker.jobs.keys().copied().collect();
            let inputs = Inputs {
                assignments: &worker.assignments,
                containers: &containers,
                busy: &busy,
                epoch: 0,
                sweep: OrphanPolicy::AtMost(worker.stop_allowance),
                lease: LEASES.lease,
            };
            let now = Tick::from_ms(self.now);
            let round = if node.runtime_down {
                let why = "cannot use the container runtime";
                let statuses =
                    last_known_statuses(&worker.assignments, &mut worker.memories, why, now);
                ConvergeResult { statuses, ..ConvergeResult::default() }
            } else {
                converge(inputs, &mut worker.memories, now)
            };

            let has_changed = |(task, status): &(&TaskId, &TaskStatus)| {
                worker.statuses.get(task).is_none_or(|old_status| old_status != *status)
            };
            let changed_tasks = round.statuses.iter().filter(has_changed).map(|(task, _)| *task);
            worker.unreported.extend(changed_tasks);
            worker.statuses = round.statuses;

            if round.jobs.is_empty() {
                return self.wake_later(id, round.wake_at.map(Tick::as_ms));
            }
            for (task, steps) in round.jobs {
                self.start_job(id, task, steps.into());
            }
        }
    }

    /// Fetches the images of tasks' successors, which takes no time.
    fn prefetch_images(&mut self, id: NodeId) {
        let Some(node) = self.nodes.get(&id) else { return };
        let assignments = Arc::clone(&node.worker.assignments);

        for assignment in assignments.values() {
            let Some(next) = &assignment.next_image else { continue };
            let Some(service) = self.state.service(assignment.service) else { continue };
            // A service that will stop for a job gets its new revision afterwards.
            let is_ahead = service.current == assignment.revision;
            let revision = RevisionNumber(service.current.0 + u32::from(is_ahead));
            let successor = Assignment { revision, ..assignment.clone() };
            let (outcome, detail) = if self.behaviour_of(&successor) == Behaviour::NoImage {
                (PrefetchOutcome::Failed, "no such image")
            } else {
                (PrefetchOutcome::Fetched, "")
            };

            let worker = self.nodes.get_mut(&id).map(|node| &mut node.worker);
            if let Some(memory) = worker.and_then(|own| own.memories.get_mut(&assignment.task)) {
                let detail = detail.to_owned();
                memory.record_prefetch(Prefetch { asked_at: next.asked_at, outcome, detail });
            }
        }
    }

    fn wake_later(&mut self, id: NodeId, at: Option<u64>) {
        let (Some(node), Some(at)) = (self.nodes.get_mut(&id), at) else { return };
        let known = node.worker.wake_at.filter(|known| *known > self.now);
        if known.is_none_or(|known| at < known) {
            node.worker.wake_at = Some(at);
            self.queue.add(at, NodeEvent::Wake(id));
        }
    }

    fn start_job(&mut self, id: NodeId, task: TaskId, steps: VecDeque<RuntimeStep>) {
        let Some(node) = self.nodes.get_mut(&id) else { return };
        let want = node.worker.assignments.get(&task).map(|assignment| assignment.want);
        let given_up = matches!(want, None | Some(Want::Keep));
        let stops = matches!(steps.front(), Some(RuntimeStep::Stop(..) | RuntimeStep::Kill(_)));
        node.worker.jobs.insert(task, Job { steps, event: 0 });

        if given_up && stops {
            let checked = self.check_left(task);
            self.expect(checked);
        }
        self.next_step(id, task);
    }

    /// Starts the next step of a task's job, or ends the job.
    fn next_step(&mut self, id: NodeId, task: TaskId) {
        let Some(worker) = self.nodes.get_mut(&id).map(|node| &mut node.worker) else { return };
        let Some(job) = worker.jobs.get_mut(&task) else { return };
        let memory = worker.memories.entry(task).or_default();
        let Some(step) = job.steps.front() else {
            memory.record_success();
            worker.jobs.remove(&task);
            return;
        };
        memory.begin(step);

        let (ms_min, ms_max) = match step {
            RuntimeStep::Fetch => (100, 600),
            RuntimeStep::ScanCreated | RuntimeStep::Scan(_) => (1, 200),
            RuntimeStep::StartCreated | RuntimeStep::Start(_) => (200, 900),
            RuntimeStep::Stop(..) => (50, 1_500),
            RuntimeStep::Create | RuntimeStep::Kill(_) | RuntimeStep::Remove(_) => (1, 20),
        };
        let wait = self.rng.span(ms_min, ms_max);
        job.event = self.queue.add(self.now + millis(wait), NodeEvent::Step(id, task));
    }

    /// Ends the current step of a task's job, unless the job was dropped.
    pub(super) fn end_step(&mut self, number: u64, id: NodeId, task: TaskId) {
        let job = self.nodes.get_mut(&id).and_then(|node| node.worker.jobs.get_mut(&task));
        let Some(job) = job.filter(|job| job.event == number) else { return };
        let Some(step) = job.steps.pop_front() else { return };

        let result = self.perform(id, task, &step);
        let Some(worker) = self.nodes.get_mut(&id).map(|node| &mut node.worker) else { return };
        match result {
            Ok(()) => self.next_step(id, task),
            Err(failure) => {
                worker.jobs.remove(&task);
                let memory = worker.memories.entry(task).or_default();
                memory.record_failure(&step, failure, Tick::from_ms(self.now));
            }
        }
        self.converge(id);
    }

    fn perform(&mut self, id: NodeId, task: TaskId, step: &RuntimeStep) -> Result<(), Failure> {
        let node = self.nodes.get(&id);
        let assignment = node.and_then(|node| node.worker.assignments.get(&task)).cloned();

        match step {
            RuntimeStep::Fetch | RuntimeStep::Create => {
                let wanted = assignment.filter(|assignment| assignment.want == Want::Run);
                let cancelled = || Failure { kind: FailureKind::Moot, message: String::new() };
                let assignment = wanted.ok_or_else(cancelled)?;
                if self.behaviour_of(&assignment) == Behaviour::NoImage {
                    let message = "no such image".to_owned();
                    return Err(Failure { kind: FailureKind::Fatal, message });
                }
                if *step == RuntimeStep::Create {
                    self.try_create(id, task, &assignment)?;
                }
            }
            RuntimeStep::ScanCreated | RuntimeStep::Scan(_) => {
                if let Some(assignment) = &assignment {
                    self.scan_mounts(id, assignment);
                }
            }
            RuntimeStep::StartCreated | RuntimeStep::Start(_) => {
                if let Some(assignment) = &assignment {
                    self.open_mounts(assignment);
                }
                self.start(task);
            }
            RuntimeStep::Stop(..) | RuntimeStep::Kill(_) => {
                if let Some(assignment) = &assignment {
                    self.conversions.convert(assignment, "stop");
                }
                self.stop(task);
            }
            RuntimeStep::Remove(_) => drop(self.containers.remove(&task)),
        }
        Ok(())
    }

    fn try_create(
        &mut self,
        id: NodeId,
        task: TaskId,
        assignment: &Assignment,
    ) -> Result<(), Failure> {
        // Like a real agent's marker files, this record survives the loss of the container.
        if self.started_runs.contains(&task) {
            return Err(Failure { kind: FailureKind::StartedBefore, message: String::new() });
        }

        self.find_volumes(id, assignment)?;
        self.create(id, assignment);
        Ok(())
    }

    /// Tells the worker the result of a readiness probe in the current run of a container.
    pub(super) fn record_probe(&mut self, id: NodeId, task: TaskId, run: u64, ready: bool) {
        let worker = self.nodes.get_mut(&id).map(|node| &mut node.worker);
        if let Some(memory) = worker.and_then(|worker| worker.memories.get_mut(&task)) {
            let detail = if ready { "" } else { "connection refused" };
            memory.record_check(run, Check::Readiness, ready, detail.to_owned());
        }
    }
}
