//! The tasks of a service during a rollout: the old and the new task of each slot, those with
//! problems first.

use crate::format::counted;
use std::collections::BTreeMap;
use warren_wire::v1::{self, DesiredState, TaskHealth, TaskPhase};

/// The tasks of one slot.
#[derive(Clone, Debug)]
pub struct Slot<'a> {
    /// The number of the slot.
    pub number: u32,
    /// The tasks, newest first.
    pub tasks: Vec<&'a v1::Task>,
}

impl<'a> Slot<'a> {
    /// All slots, those with problems first. Within a slot, the newest of `tasks` must come first.
    #[must_use]
    pub fn all(tasks: &'a [v1::Task]) -> Vec<Self> {
        let mut slots = BTreeMap::<u32, Vec<&v1::Task>>::new();
        for task in tasks {
            slots.entry(task.slot).or_default().push(task);
        }
        let slots = slots.into_iter().map(|(number, tasks)| Self { number, tasks });
        let mut slots: Vec<Self> = slots.collect();
        slots.sort_by_key(|slot| !slot.has_problem());
        slots
    }

    /// The tasks of the old version, and those of the new one. In a first deployment, all are new.
    #[must_use]
    pub fn pair(&self, rollout: &v1::Rollout) -> (Vec<&'a v1::Task>, Vec<&'a v1::Task>) {
        let from = rollout.from_version;
        let to = rollout.to_version;
        self.tasks.iter().copied().partition(|task| from != 0 && task.version != to)
    }

    /// Whether a task has a problem that no newer task has solved.
    fn has_problem(&self) -> bool {
        let mut unsolved = self.tasks.iter().take_while(|task| !task.ready());
        unsolved.any(|task| has_died(task)) || self.tasks.iter().any(|task| is_unhealthy(task))
    }
}

/// Whether a task has failed, or does not work as it should.
#[must_use]
pub fn is_faulty(task: &v1::Task) -> bool {
    is_unhealthy(task) || has_died(task)
}

/// Whether a task that should be running is crash-looping or failing its health checks.
#[must_use]
pub fn is_unhealthy(task: &v1::Task) -> bool {
    let fails = task.restarting || task.health() == TaskHealth::Unhealthy || task.restarts() > 0;
    task.desired() == DesiredState::Run
        && task.phase() == TaskPhase::Running
        && fails
        && !task.ready()
}

fn has_died(task: &v1::Task) -> bool {
    task.crashed
        || matches!(task.phase(), TaskPhase::Failed | TaskPhase::Rejected | TaskPhase::Lost)
}

/// Counts the slots that a page does not show.
#[must_use]
pub fn rest(hidden: &[Slot<'_>]) -> String {
    let more = counted(hidden.len(), "more slot");
    match hidden.iter().filter(|slot| slot.has_problem()).count() {
        0 => format!("{more} without problems."),
        problems => format!("{more}, {problems} of them with problems."),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::canary;

    fn task(id: &str, slot: u32, version: u32, phase: TaskPhase) -> v1::Task {
        let ready = Some(phase == TaskPhase::Running);
        v1::Task { id: id.into(), slot, version, phase: phase.into(), ready, ..Default::default() }
    }

    #[test]
    fn each_slot_has_its_old_and_its_new_task_and_problems_come_first() {
        let crashed = v1::Task { crashed: true, ..task("t6", 3, 2, TaskPhase::Stopped) };
        let tasks = [
            task("t4", 1, 2, TaskPhase::Running),
            task("t1", 1, 1, TaskPhase::Stopped),
            task("t5", 2, 2, TaskPhase::Running),
            task("t2", 2, 2, TaskPhase::Failed),
            crashed,
            task("t3", 3, 1, TaskPhase::Running),
        ];
        let ids = |tasks: Vec<&v1::Task>| {
            tasks.iter().map(|task| task.id.as_str()).collect::<Vec<_>>().join(" ")
        };
        let pairs = |rollout: &v1::Rollout| {
            let pairs = Slot::all(&tasks).into_iter().map(|slot| {
                let (old, new) = slot.pair(rollout);
                format!("{}: {} | {}", slot.number, ids(old), ids(new))
            });
            pairs.collect::<Vec<_>>()
        };
        assert_eq!(pairs(&canary()), ["3: t3 | t6", "1: t1 | t4", "2:  | t5 t2"]);
        let first = v1::Rollout { from_version: 0, ..canary() };
        assert_eq!(pairs(&first), ["3:  | t6 t3", "1:  | t4 t1", "2:  | t5 t2"]);
        let slots = Slot::all(&tasks);
        assert_eq!(rest(&slots), "3 more slots, 1 of them with problems.");
        assert_eq!(rest(&slots[1..]), "2 more slots without problems.");
    }
}
