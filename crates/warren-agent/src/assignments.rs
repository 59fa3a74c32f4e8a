//! A node's assignments, and the rules for accepting new ones.

use std::collections::BTreeSet;
use std::sync::Arc;
use warren_core::assignment::{Assignment, Assignments, Want, digest};
use warren_core::converge::stop_limit;
use warren_core::id::TaskId;
use warren_core::spec::FieldError;
use warren_wire::convert::{assignment, text};
use warren_wire::internal;

/// The assignments that the node has accepted.
#[derive(Clone, PartialEq, Debug, Default)]
pub(crate) struct AssignmentSet {
    revision: u64,
    assignments: Arc<Assignments>,
    digest: [u8; 32],
}

/// Why new assignments are rejected. The old ones stay valid.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum Refusal {
    /// The manager and the node have diverged. A heartbeat with the node's digest makes the manager
    /// send a full snapshot.
    #[error("the change applies to revision {wanted}, but this node has {held}")]
    Diverged { wanted: u64, held: u64 },
    /// The result differs from what the manager has.
    #[error("the digest of revision {revision} does not match")]
    Digest { revision: u64 },
    /// The snapshot would stop too many tasks.
    #[error("{0}")]
    Held(String),
    /// The message cannot be parsed: it comes from a newer manager, or there is a bug.
    #[error("the assignments cannot be read: {0}")]
    Unreadable(FieldError),
}

impl AssignmentSet {
    pub(crate) fn new(revision: u64, assignments: Arc<Assignments>) -> Self {
        let digest = digest(&assignments);
        Self { revision, assignments, digest }
    }

    pub(crate) const fn revision(&self) -> u64 {
        self.revision
    }

    pub(crate) fn assignments(&self) -> &Arc<Assignments> {
        &self.assignments
    }

    pub(crate) const fn digest(&self) -> &[u8; 32] {
        &self.digest
    }

    /// Accepts a full snapshot, unless it would stop too many of the `running` tasks. The message
    /// may set that limit; otherwise it's [`stop_limit`]. A snapshot older than the current
    /// assignments may not stop any. Tasks that were already stopping don't count, nor do
    /// containers without an assignment, which have their own limit. `restored` means that the
    /// cluster was restored from a backup, in which case tasks missing from the snapshot are kept
    /// and its revision restarts the numbering.
    pub(crate) fn replace(
        &mut self,
        snapshot: internal::AssignmentSnapshot,
        running: &BTreeSet<TaskId>,
        restored: bool,
    ) -> Result<(), Refusal> {
        let assignments = assignment::parse_all(snapshot.tasks).map_err(Refusal::Unreadable)?;
        let next = Self::new(snapshot.revision, Arc::new(assignments));
        if next.digest[..] != snapshot.digest[..] {
            return Err(Refusal::Digest { revision: snapshot.revision });
        }

        let will_run = |task: &TaskId| match next.assignments.get(task) {
            Some(assignment) => assignment.want == Want::Run,
            None => restored,
        };
        let was_meant_to_run = |task: &TaskId| match self.assignments.get(task) {
            Some(assignment) => assignment.want == Want::Run,
            // 0 means that the node has no assignments. If it lost them, assume that the task was
            // meant to run.
            None => self.revision == 0,
        };
        let stop_count =
            running.iter().filter(|task| was_meant_to_run(task) && !will_run(task)).count();

        let is_stale = snapshot.revision < self.revision && !restored;
        let limit = match snapshot.stop_allowance {
            _ if is_stale => 0,
            Some(allowance) => allowance as usize,
            None => stop_limit(running.len()),
        };
        if stop_count > limit {
            let why = match (restored, is_stale) {
                (true, _) => ", and the cluster was restored since they were started",
                (false, true) => ", and it is older than the assignments of this node",
                (false, false) => "",
            };
            return Err(Refusal::Held(format!(
                "revision {} of the assignments would stop {stop_count} of {} running tasks, {limit} may be stopped \
                 at once{why}: they keep running until the manager allows it",
                snapshot.revision,
                running.len(),
            )));
        }

        *self = next;
        Ok(())
    }

    /// Stops every task, because this node was removed. They have been replaced elsewhere, and
    /// would go on serving from outdated data, and sending mail or money. The data stays.
    pub(crate) fn stop_all(&mut self) {
        if self.assignments.values().all(|assignment| assignment.want != Want::Run) {
            return;
        }
        tracing::warn!("this node was removed from the cluster, so it stops its tasks");

        let mut assignments = Assignments::clone(&self.assignments);
        for assignment in assignments.values_mut() {
            if assignment.want == Want::Run {
                assignment.want = Want::Stop;
            }
        }
        *self = Self::new(self.revision, Arc::new(assignments));
    }

    /// Applies a delta to the assignments.
    pub(crate) fn apply_delta(&mut self, delta: internal::AssignmentDelta) -> Result<(), Refusal> {
        if delta.applies_to != self.revision {
            return Err(Refusal::Diverged { wanted: delta.applies_to, held: self.revision });
        }

        let set = delta.set.into_iter().map(assignment::parse);
        let set: Vec<Assignment> = set.collect::<Result<_, _>>().map_err(Refusal::Unreadable)?;
        let removed = delta.remove.iter().map(|id| text("remove", id));
        let removed: Vec<TaskId> =
            removed.collect::<Result<_, _>>().map_err(Refusal::Unreadable)?;

        let mut assignments = Assignments::clone(&self.assignments);
        assignments.extend(set.into_iter().map(|assignment| (assignment.task, assignment)));
        for task in removed {
            assignments.remove(&task);
        }

        let next = Self::new(delta.results_in, Arc::new(assignments));
        if next.digest[..] != delta.digest[..] {
            return Err(Refusal::Digest { revision: delta.results_in });
        }
        *self = next;
        Ok(())
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;
    use std::net::Ipv4Addr;
    use warren_core::id::{RevisionNumber, ServiceId, Slot};
    use warren_core::spec::{Image, RestartPolicy, ServiceName, Template};

    pub(crate) fn task(id: u64, want: Want) -> Assignment {
        Assignment {
            is_scoped: false,
            app_names: [].into(),
            smoke: Default::default(),
            watches_mounts: false,
            next_image: None,
            task: TaskId(id),
            service: ServiceId(1),
            name: ServiceName::parse("web").unwrap(),
            slot: Slot(1),
            revision: RevisionNumber(1),
            template: Template::new(Image::parse("web:v1").unwrap()),
            restart: RestartPolicy::default(),
            healthy_deadline: std::time::Duration::from_secs(30),
            address: Ipv4Addr::new(10, 0, 0, 2),
            want,
            run: None,
            existing: Vec::new(),
            copies: [].into(),
        }
    }

    fn all(tasks: &[Assignment]) -> Assignments {
        tasks.iter().map(|assignment| (assignment.task, assignment.clone())).collect()
    }

    fn snapshot(
        revision: u64,
        tasks: &[Assignment],
        stop_allowance: Option<u32>,
    ) -> internal::AssignmentSnapshot {
        internal::AssignmentSnapshot {
            revision,
            tasks: tasks.iter().map(assignment::render).collect(),
            digest: digest(&all(tasks)).to_vec(),
            stop_allowance,
        }
    }

    fn ten() -> (AssignmentSet, BTreeSet<TaskId>) {
        let tasks: Vec<_> = (1..=10).map(|id| task(id, Want::Run)).collect();
        let assigned = AssignmentSet::new(5, Arc::new(all(&tasks)));
        (assigned, (1..=10).map(TaskId).collect())
    }

    #[test]
    fn delta_only_applies_to_its_base_revision() {
        let (mut assigned, _) = ten();
        let mut result = Assignments::clone(assigned.assignments());
        result.insert(TaskId(11), task(11, Want::Run));
        result.insert(TaskId(2), task(2, Want::Stop));
        result.remove(&TaskId(1));
        let change = internal::AssignmentDelta {
            applies_to: 5,
            results_in: 6,
            set: vec![
                assignment::render(&task(11, Want::Run)),
                assignment::render(&task(2, Want::Stop)),
            ],
            remove: vec!["t1".to_owned()],
            digest: digest(&result).to_vec(),
        };
        let before = assigned.clone();
        let wrong = internal::AssignmentDelta { digest: vec![0; 32], ..change.clone() };
        assert_eq!(assigned.apply_delta(wrong), Err(Refusal::Digest { revision: 6 }));
        let wrong = internal::AssignmentDelta { remove: vec!["x".to_owned()], ..change.clone() };
        assert!(matches!(assigned.apply_delta(wrong), Err(Refusal::Unreadable(_))));
        assert_eq!(assigned, before);
        assert_eq!(assigned.apply_delta(change.clone()), Ok(()));
        assert_eq!((assigned.revision(), &**assigned.assignments()), (6, &result));
        assert_eq!(assigned.apply_delta(change), Err(Refusal::Diverged { wanted: 5, held: 6 }));
    }

    #[test]
    fn snapshot_that_stops_too_many_tasks_is_held() {
        let (mut assigned, running) = ten();
        let six: Vec<_> = (1..=6).map(|id| task(id, Want::Run)).collect();
        let Err(Refusal::Held(why)) = assigned.replace(snapshot(6, &six, None), &running, false)
        else {
            panic!("four of ten are more than three");
        };
        assert!(why.contains("would stop 4 of 10 running tasks, 3 may be"), "{why}");
        assert_eq!(assigned.revision(), 5);
        assert_eq!(assigned.replace(snapshot(6, &six, Some(4)), &running, false), Ok(()));
        assert_eq!(assigned.assignments().len(), 6);
    }

    // As happens after a node was declared lost: the abandoned tasks keep running for a few
    // seconds.
    #[test]
    fn tasks_already_stopping_do_not_hold_a_snapshot() {
        let (mut assigned, mut running) = ten();
        let mut tasks: Vec<_> = (1..=10).map(|id| task(id, Want::Run)).collect();
        tasks[9].want = Want::Keep;
        assert_eq!(assigned.replace(snapshot(6, &tasks, Some(1)), &running, false), Ok(()));
        running.extend((11..=14).map(TaskId));
        let seven = &tasks[..7];
        assert_eq!(
            assigned.replace(snapshot(7, seven, Some(2)), &running, false),
            Ok(()),
            "8 and 9 stop"
        );
    }

    #[test]
    fn node_without_assignments_counts_all_running_tasks() {
        let (_, running) = ten();
        let six: Vec<_> = (1..=6).map(|id| task(id, Want::Run)).collect();
        let held = AssignmentSet::default().replace(snapshot(6, &six, None), &running, false);
        assert!(matches!(held, Err(Refusal::Held(_))), "{held:?}");
    }

    #[test]
    fn snapshot_that_stops_a_few_tasks_is_accepted_unless_stale() {
        let (mut assigned, running) = ten();
        let mut tasks: Vec<_> = (1..=8).map(|id| task(id, Want::Run)).collect();
        tasks[0].want = Want::Stop;
        for allowance in [None, Some(9)] {
            let Err(Refusal::Held(why)) =
                assigned.replace(snapshot(4, &tasks, allowance), &running, false)
            else {
                panic!("it is older: {allowance:?}");
            };
            assert!(why.contains("older than the assignments of this node"), "{why}");
        }
        assert!(assigned.replace(snapshot(6, &tasks, None), &running, false).is_ok());
    }

    #[test]
    fn restore_adopts_known_tasks_and_leaves_the_rest_alone() {
        let (mut assigned, running) = ten();
        let mut tasks: Vec<_> = (1..=7).map(|id| task(id, Want::Run)).collect();
        assert!(
            assigned.clone().replace(snapshot(3, &tasks, None), &running, true).is_ok(),
            "three unknown"
        );
        assert!(
            assigned.clone().replace(snapshot(3, &[], None), &running, true).is_ok(),
            "all unknown"
        );
        for task in &mut tasks[..4] {
            task.want = Want::Stop;
        }
        let Err(Refusal::Held(why)) = assigned.replace(snapshot(3, &tasks, None), &running, true)
        else {
            panic!("four of ten are more than three");
        };
        assert!(why.contains("would stop 4 of 10") && why.contains("restored"), "{why}");
    }
}
