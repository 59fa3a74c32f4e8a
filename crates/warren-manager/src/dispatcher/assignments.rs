//! Computes the assignments sent to nodes, as a full snapshot or a delta. A delta only costs as
//! much as it changes. A node's assignment revision is the log index of their last change, so it
//! stays monotonic across leader changes.

use std::collections::{BTreeMap, BTreeSet};
use warren_core::assignment::{self, Assignments, Want};
use warren_core::converge::stop_limit;
use warren_core::id::{NodeId, ServiceId, TaskId};
use warren_core::objects::service::Service;
use warren_core::timings::Timings;
use warren_core::{Changes, State};
use warren_wire::convert;
use warren_wire::internal;

/// The revision and the digest of a node's assignments.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Position {
    pub(crate) revision: u64,
    pub(crate) digest: [u8; 32],
}

/// Which tasks an `AssignmentSnapshot` may stop beyond the agent's own limit.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Stops {
    /// None: the cluster was restored from a backup, and running tasks must be adopted first.
    None,
    /// The tasks that the message itself asks to stop or end.
    Named,
    /// All: the node was down, and the cluster has given up its tasks.
    All,
}

impl Stops {
    pub(crate) fn after(was_down: bool, restored: bool) -> Self {
        match (restored, was_down) {
            (true, _) => Self::None,
            (false, true) => Self::All,
            (false, false) => Self::Named,
        }
    }
}

/// The tasks whose assignments may differ between two states, by node.
pub(crate) fn affected(
    old: &State,
    new: &State,
    changes: &Changes,
) -> BTreeMap<NodeId, BTreeSet<TaskId>> {
    let mut affected: BTreeMap<NodeId, BTreeSet<TaskId>> = BTreeMap::new();

    // Compare only what is wanted of a task. Most changes concern its phase, which its node
    // reported itself.
    let want = |state: &State, task| state.task(task).map(|task| assignment::want(task));
    for (task, _, node) in &changes.tasks {
        if want(old, *task) != want(new, *task) {
            affected.entry(*node).or_default().insert(*task);
        }
    }

    // Include all tasks of a node whose volumes changed, because it must know which volumes have
    // data.
    for task in changes.volumes.iter().flat_map(|node| new.tasks_on(*node)) {
        affected.entry(task.node).or_default().insert(task.id);
    }

    // Every task knows the names in its app.
    for app in
        changes.apps.iter().filter(|app| old.names_in_release(app) != new.names_in_release(app))
    {
        for task in new.services_of(app).flat_map(|service| new.all_tasks_of(service.id)) {
            affected.entry(task.node).or_default().insert(task.id);
        }
    }

    // A release asks for images before it changes their services.
    let members = changes.apps.iter().flat_map(|app| new.services_of(app));
    let members = members.map(|member| &member.id);
    for id in changes.services.iter().chain(members) {
        if let Some(before) = old.service(*id)
            && let Some(after) = new.service(*id)
            && !affects_tasks(before, after, new.timings())
            && !changes_next_image(old, new, *id)
        {
            continue;
        }
        for task in new.all_tasks_of(*id) {
            affected.entry(task.node).or_default().insert(task.id);
        }
    }
    affected
}

/// Whether anything differs that [`assignment::of`] reads from a service. Most of a rollout's
/// progress doesn't count.
fn affects_tasks(old: &Service, new: &Service, timings: Timings) -> bool {
    if old.spec != new.spec
        || old.runs != new.runs
        || !old.revisions.keys().eq(new.revisions.keys())
    {
        return true;
    }
    new.revisions.keys().any(|&number| {
        old.smoke_test(number, timings) != new.smoke_test(number, timings)
            || old.needs_scans(number) != new.needs_scans(number)
    })
}

/// Whether any of a service's tasks has another image to fetch.
fn changes_next_image(old: &State, new: &State, id: ServiceId) -> bool {
    let next_image = |state: &State, revision| state.next_image(state.service(id)?, revision);
    let mut revisions = new.service(id).into_iter().flat_map(|service| service.revisions.keys());
    revisions.any(|&revision| next_image(old, revision) != next_image(new, revision))
}

/// The change to the assignments of a node that is at `from` in `old`, given its [`affected`]
/// tasks. `None` if they are the same in `new`.
pub(crate) fn delta(
    old: &State,
    new: &State,
    tasks: &BTreeSet<TaskId>,
    from: Position,
) -> Option<(internal::AssignmentDelta, Position)> {
    let mut set = Vec::new();
    let mut remove = Vec::new();
    let mut digest = from.digest;
    for id in tasks {
        let assignment_in = |state: &State| assignment::of(state, state.task(*id)?);
        let before = assignment_in(old);
        let after = assignment_in(new);
        if before == after {
            continue;
        }

        match &after {
            Some(after) => set.push(convert::assignment::render(after)),
            None => remove.push(id.to_string()),
        }
        // The digest is incremental: toggle the old assignment out, and the new one in.
        digest = before.iter().chain(&after).fold(digest, assignment::toggle);
    }
    if set.is_empty() && remove.is_empty() {
        return None;
    }

    let to = Position { revision: new.applied().0, digest };
    let delta = internal::AssignmentDelta {
        applies_to: from.revision,
        results_in: to.revision,
        set,
        remove,
        digest: digest.to_vec(),
    };
    Some((delta, to))
}

/// All assignments of `node`.
pub(crate) fn snapshot(
    state: &State,
    node: NodeId,
    stops: Stops,
) -> (internal::AssignmentSnapshot, Position) {
    let assignments = of(state, node);
    let at = Position { revision: state.applied().0, digest: assignment::digest(&assignments) };
    let snapshot = internal::AssignmentSnapshot {
        revision: at.revision,
        tasks: assignments.values().map(convert::assignment::render).collect(),
        digest: at.digest.to_vec(),
        stop_allowance: allowance(&assignments, stops),
    };
    (snapshot, at)
}

/// The digest that the assignments of `node` must have.
pub(crate) fn digest(state: &State, node: NodeId) -> [u8; 32] {
    assignment::digest(&of(state, node))
}

fn of(state: &State, node: NodeId) -> Assignments {
    state.node(node).map(|node| assignment::assignments(state, node)).unwrap_or_default()
}

/// How many tasks the agent may stop. `None` leaves this to the agent. Stops that the message
/// itself asks for do not mean that the leader has lost data.
fn allowance(assignments: &Assignments, stops: Stops) -> Option<u32> {
    let named = assignments.values().filter(|item| item.want != Want::Run).count();
    match stops {
        Stops::All => Some(u32::MAX),
        Stops::Named if named > 0 => {
            Some(u32::try_from(named + stop_limit(assignments.len())).unwrap_or(u32::MAX))
        }
        Stops::Named | Stops::None => None,
    }
}
