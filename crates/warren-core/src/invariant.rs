//! Invariants that must hold after every committed entry. The simulator and the property tests
//! check them after each step.

use crate::state::State;
use crate::units::Weight;
use std::collections::BTreeSet;

/// A violated invariant.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[error("{what}: {about}")]
pub struct Violation {
    /// The invariant.
    pub what: &'static str,
    /// The object that violates it.
    pub about: String,
}

/// Checks every invariant that depends on the state alone.
///
/// # Errors
/// The first violated invariant.
pub fn check(state: &State) -> Result<(), Violation> {
    check_services(state)?;
    check_rollouts(state)?;
    check_tasks(state)?;
    check_files(state)?;
    check_copies(state)?;
    check_nodes(state)
}

fn ensure(holds: bool, what: &'static str, about: impl ToString) -> Result<(), Violation> {
    if holds { Ok(()) } else { Err(Violation { what, about: about.to_string() }) }
}

fn check_services(state: &State) -> Result<(), Violation> {
    for service in state.services() {
        let named = state.service_named(&service.spec.name).map(|found| found.id);
        ensure(named == Some(service.id), "a service is found by its name", service.id)?;

        let current = service.revisions.get(&service.current);
        ensure(current.is_some(), "the current revision is kept", service.id)?;
        let same = current.is_some_and(|revision| revision.template == service.spec.template);
        ensure(same, "the intent's template is the current revision's", service.id)?;
        let is_placed =
            current.is_some_and(|revision| revision.placement == service.spec.placement);
        ensure(is_placed, "the intent's placement is the current revision's", service.id)?;
        let stable = service.stable.is_none_or(|number| service.revisions.contains_key(&number));
        ensure(stable, "the stable revision is kept", service.id)?;

        let sum: u32 = service.split.weights.iter().map(|(_, w)| u32::from(w.per_mille())).sum();
        let whole = service.split.weights.is_empty() || sum == 1000;
        ensure(whole, "weights sum to 1000 or there are none", service.id)?;
    }
    Ok(())
}

/// Checks the invariants of rollouts that depend on the state alone: I1, I7, I12, I18 and I20.
fn check_rollouts(state: &State) -> Result<(), Violation> {
    for service in state.services() {
        let all_ended = service.past.iter().all(|past| past.end.is_some());
        ensure(all_ended, "I18: a kept rollout has its outcome", service.id)?;
        let last_accepted = service.accepted.last().copied();
        ensure(
            last_accepted == service.stable,
            "the last accepted revision is the stable one",
            service.id,
        )?;

        let is_kept = |number| service.revisions.contains_key(&number);
        let keeps_accepted = service.accepted.iter().all(|number| is_kept(*number));
        ensure(keeps_accepted, "accepted revisions are kept", service.id)?;
        let weighted = service.split.weights.iter().filter(|(_, weight)| *weight > Weight::ZERO);
        let keeps_weighted = weighted.map(|(number, _)| *number).all(is_kept);
        ensure(keeps_weighted, "a revision with a share is kept", service.id)?;

        let Some(rollout) = &service.rollout else { continue };
        ensure(rollout.end.is_none(), "I1: the current rollout has not ended", rollout.id)?;
        let is_only_current = service.past.iter().all(|past| past.id != rollout.id);
        ensure(is_only_current, "I1: a rollout is either current or ended", rollout.id)?;
        let keeps_both = rollout.from.is_none_or(is_kept) && is_kept(rollout.to);
        ensure(keeps_both, "I7: both revisions of a rollout are kept", rollout.id)?;

        let is_rollback = rollout.phase.is_back();
        ensure(is_rollback == rollout.abort.is_some(), "I20: a rollback has a reason", rollout.id)?;
        ensure(
            !is_rollback || rollout.pauses.is_empty(),
            "I20: a rollback is never paused",
            rollout.id,
        )?;
        ensure(
            !is_rollback || rollout.from.is_some(),
            "I20: a rollback has somewhere to go",
            rollout.id,
        )?;

        let is_in_step = rollout.steps.is_empty() || (rollout.step as usize) < rollout.steps.len();
        ensure(is_in_step, "I12: a rollout is in one of its steps", rollout.id)?;
        let target = if is_rollback { rollout.from } else { Some(rollout.to) };
        let runs_target = rollout.phase.is_accepted() || target == Some(service.current);
        ensure(runs_target, "tasks run the revision that the rollout targets", rollout.id)?;
    }
    Ok(())
}

fn check_tasks(state: &State) -> Result<(), Violation> {
    for task in state.tasks() {
        let service = state.service(task.service);
        ensure(service.is_some(), "a task has its service", task.id)?;
        let known = service.is_some_and(|service| service.revisions.contains_key(&task.revision));
        ensure(known, "a task's revision is kept", task.id)?;
        ensure(state.node(task.node).is_some(), "a task has its node", task.id)?;
        ensure(
            task.is_live() == task.end.is_none(),
            "ended tasks say how, live ones do not",
            task.id,
        )?;

        let mounted = if task.is_live() { state.mounted(task) } else { Vec::new() };
        let is_there = |home| home == task.node;
        let is_at_volumes =
            mounted.iter().filter_map(|name| state.volume(name)?.node).all(is_there);
        ensure(is_at_volumes, "a task is where its volumes are", task.id)?;
    }
    Ok(())
}

/// Checks that all secrets and configs exist that a kept revision or a queued update uses. A
/// rollback needs the same content as before.
fn check_files(state: &State) -> Result<(), Violation> {
    for service in state.services() {
        let kept = service.revisions.values().map(|revision| &revision.template);
        let queued = service.queued.iter().map(|queued| &queued.spec.template);
        let mut files = kept.chain(queued).flat_map(|template| &template.files);
        let all_exist = files.all(|file| state.content(file).is_some());
        ensure(all_exist, "secrets and configs that a revision uses are kept", service.id)?;
    }
    Ok(())
}

/// Checks that no two records name the same data, since deleting one would destroy the other.
fn check_copies(state: &State) -> Result<(), Violation> {
    let mut locations = BTreeSet::new();
    for copy in state.copies() {
        let location = &copy.location;
        let is_current = state.volume(&location.volume).is_some_and(|volume| {
            volume.node == Some(copy.node) && volume.current.is_same(&location.storage)
        });
        ensure(!is_current, "a kept copy isn't the current one", location)?;
        ensure(
            locations.insert((copy.node, location.to_string())),
            "a copy has one record",
            location,
        )?;
    }
    Ok(())
}

fn check_nodes(state: &State) -> Result<(), Violation> {
    for node in state.nodes() {
        let mut addresses = BTreeSet::new();
        for task in state.tasks_on(node.id).filter(|task| task.is_live()) {
            ensure(node.subnet.contains(&task.address), "a task's address is its node's", task.id)?;
            ensure(task.address != node.gateway(), "no task has its node's own address", task.id)?;
            ensure(addresses.insert(task.address), "live tasks share no address", task.id)?;
        }

        let is_disjoint = state
            .nodes()
            .filter(|other| other.id != node.id)
            .all(|other| !other.subnet.contains(&node.subnet));
        ensure(is_disjoint, "subnets do not overlap", node.id)?;
    }
    Ok(())
}
