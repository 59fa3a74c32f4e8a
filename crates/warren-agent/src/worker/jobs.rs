//! Starts task runners, limiting concurrency to what the container runtime can handle.

use super::Worker;
use super::prefetch::Tools;
use crate::cache::Membership;
use crate::task_runner::TaskRunner;
use crate::{Options, metrics};
use std::collections::BTreeMap;
use std::sync::Arc;
use tokio_util::sync::CancellationToken;
use warren_core::assignment::{Assignments, Want};
use warren_core::converge::RuntimeStep;
use warren_core::id::TaskId;
use warren_drivers::runtime::Container;

/// Maximum number of concurrent task starts, and separately of restarts. A container engine works
/// on about four at a time, and twice that keeps it busy.
pub(super) const STARTS_MAX: usize = 8;
/// Maximum number of concurrent stops. A stop mostly just waits for the task.
const STOPS_MAX: usize = 32;

/// A task runner that hasn't finished.
pub(super) struct RunningJob {
    kind: JobKind,
    cancel: CancellationToken,
}

/// What a task runner does. Each kind has its own limit, so a task that has exited restarts
/// immediately even while other images are being pulled.
#[derive(Clone, Copy, PartialEq, Eq)]
enum JobKind {
    Create,
    Restart,
    Stop,
}

impl JobKind {
    fn of(steps: &[RuntimeStep]) -> Self {
        if steps.contains(&RuntimeStep::Fetch) {
            return Self::Create;
        }
        let starts = steps.iter().any(|step| step.phase().is_some());
        if starts { Self::Restart } else { Self::Stop }
    }

    const fn limit(self) -> usize {
        match self {
            Self::Create | Self::Restart => STARTS_MAX,
            Self::Stop => STOPS_MAX,
        }
    }
}

impl Worker {
    /// Cancels the start of tasks that must not run any more.
    pub(super) fn cancel_starts(&self, assignments: &Assignments) {
        for (task, job) in &self.busy {
            let wanted =
                assignments.get(task).is_some_and(|assignment| assignment.want == Want::Run);
            if !wanted {
                job.cancel.cancel();
            }
        }
    }

    /// Ends the watches of tasks that are no longer scanned, so that the kernel queues no more
    /// events for them.
    pub(super) fn drop_connection_watches(&mut self, assignments: &Assignments) {
        self.connections.retain(|task, _| {
            assignments.get(task).is_some_and(|assignment| {
                assignment.watches_mounts && assignment.want != Want::Keep
            })
        });
    }

    /// Fetches the images that running tasks are about to be replaced with.
    pub(super) fn prefetch_images(&mut self, assignments: &Assignments) {
        let Some(runtime) = self.runtime().cloned() else { return };

        let mut wanted = BTreeMap::new();
        for (task, assignment) in assignments {
            let task_state = self.task_states.get(task);
            if let Some(next) = &assignment.next_image
                && task_state.is_some_and(|task_state| task_state.needs_prefetch(assignment))
            {
                wanted.insert(*task, next.clone());
            }
        }

        let tools =
            Tools { runtime, task_files: self.task_files.clone(), progress: self.progress.clone() };
        self.prefetcher.set_wanted(wanted, &tools);
    }

    /// Remembers which runs belong to jobs. Their assignments are gone by the time their containers
    /// are removed.
    pub(super) fn note_public_runs(&mut self, assignments: &Assignments) {
        if let Some(listing) = &self.listing {
            self.public_runs.retain(|task| listing.by_task.contains_key(task));
        }
        for assignment in assignments.values() {
            if assignment.run.is_some_and(|run| !run.is_command) {
                self.public_runs.insert(assignment.task);
            }
        }
    }

    /// The containers of a task, unless it may be somebody's `warren run`.
    fn archivable(&self, task: TaskId) -> Vec<Container> {
        let containers = self.listing.iter().flat_map(|listing| &listing.all);
        let is_archivable = |container: &&Container| {
            let labels = &container.labels;
            labels.task == task && (!labels.slot.is_run() || self.public_runs.contains(&task))
        };
        containers.filter(is_archivable).cloned().collect()
    }

    /// Starts a task runner for each job, up to the limits. The rest are reconsidered when one
    /// finishes.
    pub(super) fn start_jobs(
        &mut self,
        jobs: BTreeMap<TaskId, Vec<RuntimeStep>>,
        assignments: &Assignments,
        membership: &Membership,
        options: &Options,
    ) {
        let (Some(runtime), Some(network)) = (self.runtime().cloned(), &self.network) else {
            return;
        };
        let network = network.name.clone();

        for (task, steps) in jobs {
            let kind = JobKind::of(&steps);
            let running_count = self.busy.values().filter(|job| job.kind == kind).count();
            // Create nothing during an image cleanup, which may be removing the image that the task
            // needs.
            if running_count >= kind.limit() || (kind == JobKind::Create && self.cleaning) {
                continue;
            }
            if kind == JobKind::Restart {
                metrics::warren_agent_restarts_total().increment(1);
            }

            let cancel = CancellationToken::new();
            self.busy.insert(task, RunningJob { kind, cancel: cancel.clone() });
            let job = TaskRunner {
                task,
                steps,
                assignment: assignments.get(&task).cloned(),
                archivable: self.archivable(task),
                membership: membership.clone(),
                network: network.clone(),
                resolver: options.resolver,
                runtime: Arc::clone(&runtime),
                task_files: self.task_files.clone(),
                pauses: self.pauses.clone(),
                progress: self.progress.clone(),
                cancel,
            };
            self.jobs.spawn(job.run(self.connections.remove(&task)));
        }
    }
}
