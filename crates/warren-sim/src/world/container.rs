//! The containers of simulated nodes. After its start, a container changes according to its
//! [`Behaviour`].

use super::World;
use super::state::{BehaviourFault, Change, Container, Mounted, NodeEvent, ensure};
use crate::fault::Behaviour;
use std::collections::BTreeMap;
use std::time::Duration;
use warren_core::assignment::Assignment;
use warren_core::converge::{Container as Listed, ContainerKey, ContainerState};
use warren_core::id::{NodeId, RevisionNumber, TaskId};

impl World {
    /// How a new container of this task behaves.
    pub(super) fn behaviour_of(&self, assignment: &Assignment) -> Behaviour {
        let known = self.behaviours.get(&assignment.revision);
        let BehaviourFault { how, percent } = known.copied().unwrap_or_default();
        // Select `percent` of the slots, always the same ones.
        let selected = u64::from(assignment.slot.0) * 61 % 100 < u64::from(percent);
        if selected { how } else { Behaviour::Healthy }
    }

    pub(super) fn create(&mut self, node: NodeId, assignment: &Assignment) {
        let listed = Listed {
            // The task identifies a simulated container, so it needs no name.
            key: ContainerKey(String::new()),
            task: assignment.task,
            service: assignment.service,
            revision: assignment.revision,
            epoch: 0,
            state: ContainerState::Created,
            writable_volumes: assignment.template.writable_volumes(assignment.slot).collect(),
            health: None,
            oom_kills: 0,
            age: Duration::ZERO,
        };

        let container = Container {
            node,
            listed,
            mounted: Mounted::of(assignment),
            how: self.behaviour_of(assignment),
            ready: false,
            unready_at: self.now,
            next: 0,
        };
        self.containers.insert(assignment.task, container);
    }

    pub(super) fn start(&mut self, task: TaskId) {
        let checked = self.mount_volumes(task);
        self.expect(checked);
        let is_run = self.state.task(task).is_some_and(|task| task.slot.is_run());
        let is_repeat = is_run && !self.started_runs.insert(task);
        self.expect(ensure(!is_repeat, "no run starts twice", || task.to_string()));

        let Some(container) = self.containers.get_mut(&task) else { return };
        container.listed.state = ContainerState::Running(self.now);
        container.unready_at = self.now;

        let startup = self.rng.span(500, 1_500);
        let (wait, change) = match container.how {
            Behaviour::NeverReady | Behaviour::NoImage => return,
            Behaviour::Healthy | Behaviour::Flap { .. } => (startup, Change::Ready),
            Behaviour::Slow { by } => (by + startup, Change::Ready),
            Behaviour::Crash { after } if after <= Duration::from_secs(2) => (after, Change::End),
            Behaviour::Crash { .. } => (startup, Change::Ready),
        };
        self.change_later(task, wait, change);
    }

    pub(super) fn stop(&mut self, task: TaskId) {
        if let Some(container) =
            self.containers.get_mut(&task).filter(|container| container.run().is_some())
        {
            container.exit(0, self.now);
        }
    }

    /// Stops the running containers of a node behind its agent's back. Only their readiness probes
    /// notice at once.
    pub(super) fn interrupt_containers(&mut self, node: NodeId) {
        let mut runs = BTreeMap::new();
        for (task, container) in &mut self.containers {
            if container.node == node
                && let Some(run) = container.run()
            {
                container.interrupt(self.now);
                runs.insert(*task, run);
            }
        }

        let is_ready = false;
        for (task, run) in runs {
            self.record_probe(node, task, run, is_ready);
        }
    }

    /// Changes a container, unless another change was scheduled since.
    pub(super) fn change(&mut self, event_number: u64, task: TaskId, change: Change) {
        let Some(container) =
            self.containers.get_mut(&task).filter(|container| container.next == event_number)
        else {
            return;
        };
        let Some(run) = container.run() else { return };

        // `true`, `false` and `sleep` exit on their own, as the real commands do.
        let record = self.state.task(task);
        let template = record.and_then(|task| self.state.service(task.service)?.template_of(task));
        let is_sleep = template.as_ref().is_some_and(|template| template.args == ["sleep"]);
        let exit_code = match template {
            Some(_) if is_sleep => Some(0),
            Some(template) if template.args == ["true"] => Some(0),
            Some(template) if template.args == ["false"] => Some(1),
            _ => None,
        };

        let next_change = match (change, container.how) {
            (Change::Ready, _) if is_sleep => {
                container.ready = true;
                Some((Duration::from_secs(100), Change::End))
            }
            (Change::Ready, _) if exit_code.is_some() => {
                Some((Duration::from_secs(5), Change::End))
            }
            (Change::Ready, how) => {
                container.ready = true;
                match how {
                    Behaviour::Crash { after } => Some((after, Change::End)),
                    Behaviour::Flap { every } => Some((every, Change::Unready)),
                    Behaviour::Healthy
                    | Behaviour::NeverReady
                    | Behaviour::Slow { .. }
                    | Behaviour::NoImage => None,
                }
            }
            (Change::Unready, how) => {
                container.fail(self.now);
                if let Behaviour::Flap { every } = how {
                    Some((every, Change::Ready))
                } else {
                    None
                }
            }
            (Change::End, _) => {
                container.exit(exit_code.unwrap_or(1), self.now);
                None
            }
        };

        let node = container.node;
        let ready = container.ready;
        if let Some((wait, change)) = next_change {
            self.change_later(task, wait, change);
        }
        if change != Change::End {
            self.record_probe(node, task, run, ready);
        }
        self.converge(node);
    }

    fn change_later(&mut self, task: TaskId, wait: Duration, change: Change) {
        let number = self.schedule(wait, NodeEvent::Change(task, change));
        if let Some(container) = self.containers.get_mut(&task) {
            container.next = number;
        }
    }

    /// Terminates a task's container, as if it had exited on its own.
    pub(crate) fn kill(&mut self, task: TaskId) {
        if let Some(container) = self.containers.get(&task) {
            self.change(container.next, task, Change::End);
        }
    }

    /// The current behaviour of new tasks of a revision.
    pub(crate) fn behaviour(&self, revision: RevisionNumber) -> Behaviour {
        self.behaviours.get(&revision).map(|fault| fault.how).unwrap_or_default()
    }

    /// Sets the behaviour of tasks of a revision that start from now on.
    pub(crate) fn behave(&mut self, revision: RevisionNumber, how: Behaviour, percent: u8) {
        self.behaviours.insert(revision, BehaviourFault { how, percent });
    }

    /// Sets the behaviour of new and running tasks of a revision. Running tasks that should fail do
    /// so at once.
    pub(crate) fn set_behaviour(&mut self, revision: RevisionNumber, how: Behaviour) {
        self.behave(revision, how, 100);

        let of_revision = |container: &&Container| container.listed.revision == revision;
        let containers = self.containers.values().filter(of_revision);
        let tasks: Vec<_> = containers.map(|container| container.listed.task).collect();
        for task in tasks {
            self.set_task_behaviour(task, how);
        }
    }

    /// Sets the behaviour of one task, which it keeps through restarts. Its replacement behaves
    /// like its revision.
    pub(crate) fn set_task_behaviour(&mut self, task: TaskId, how: Behaviour) {
        let Some(container) = self.containers.get_mut(&task) else { return };
        container.how = how;
        container.next = 0;
        if container.run().is_none() {
            return;
        }

        let change = match (how, container.ready) {
            (Behaviour::Crash { .. }, _) => Change::End,
            (Behaviour::Flap { .. } | Behaviour::NeverReady, true) => Change::Unready,
            (Behaviour::Healthy | Behaviour::Slow { .. }, false) => Change::Ready,
            (Behaviour::Flap { .. } | Behaviour::NeverReady, false)
            | (Behaviour::Healthy | Behaviour::Slow { .. }, true)
            | (Behaviour::NoImage, _) => return,
        };
        let wait = self.rng.span(10, 2_000);
        self.change_later(task, wait, change);
    }

    /// Ends the faults of single tasks, and those of requests.
    pub(crate) fn cure_tasks(&mut self) {
        self.requests.faults.clear();
        self.requests.outliers.clear();

        for task in std::mem::take(&mut self.sick_tasks) {
            if let Some(container) = self.containers.get(&task) {
                self.set_task_behaviour(task, self.behaviour(container.listed.revision));
            }
        }
    }
}
