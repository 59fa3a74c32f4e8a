//! Checks of traffic: I4, I5, I8, I19 and L3.

use crate::world::World;
use crate::world::state::{Answers, Checked, Container, Node, RollbackDeadline, ensure};
use std::collections::BTreeMap;
use std::sync::Arc;
use warren_core::id::{RevisionNumber, ServiceId};
use warren_core::objects::service::Service;
use warren_core::rollout::Back;
use warren_core::spec::Mode;
use warren_core::time::millis;
use warren_core::traffic::TRAFFIC_LEASE;
use warren_core::units::Weight;

/// The maximum time to inform DNS servers, in milliseconds. It covers two network hops and other
/// work at the same moment.
const PROPAGATION_MS: u64 = 500;
/// How long DNS answers may still contain an unready task, in milliseconds.
const UNREADY_MS_MAX: u64 = 1_000;

impl World {
    /// I4, I5 and I8: a revision gets only as much traffic as it can carry, and a revision that is
    /// rolled back never gets more.
    pub(super) fn check_split(&self, was: &Service, now: &Service) -> Checked {
        let Mode::Replicated { replicas } = now.spec.mode else { return Ok(()) };
        if was.split == now.split || now.deleting || replicas == 0 {
            return Ok(());
        }

        if let Some(rollout) = &now.rollout
            && let Some(ceiling) = rollout.ceiling(now.spec.advance)
        {
            // A retreat may take several entries.
            let before = was.split.weight_of(rollout.to).unwrap_or_default();
            let fits = now
                .split
                .weight_of(rollout.to)
                .is_none_or(|weight| weight <= ceiling || weight < before);
            ensure(fits, "I21: no split exceeds `advance`", || rollout.id.to_string())?;
        }

        let ready = self.ready_of(now.id);
        check_capacity(was, now, &ready, replicas)?;
        check_rolled_back(was, now, &ready)
    }

    fn ready_of(&self, id: ServiceId) -> BTreeMap<RevisionNumber, u32> {
        let mut ready = BTreeMap::new();
        for task in self.state.tasks_of(id) {
            let up = self.state.node(task.node).is_some_and(|node| node.up);
            let serves = up && task.is_routable() && self.leader.observed.is_ready(task.id);
            *ready.entry(task.revision).or_default() += u32::from(serves);
        }
        ready
    }

    /// L3: after an immediate rollback, no DNS answer contains the failed revision once the traffic
    /// lease has passed.
    pub(super) fn note_rollback(&mut self, was: &Service, now: &Service) {
        let (Some(old), Some(new)) = (&was.rollout, &now.rollout) else { return };
        let Some(abort) = &new.abort else { return };
        if old.abort.is_some() || !new.is_beside() || abort.back != Back::Immediate {
            return;
        }

        let Mode::Replicated { replicas } = now.spec.mode else { return };
        let Some(from) = new.from else { return };
        if ready_count(&self.ready_of(now.id), from) >= replicas {
            let due = self.now + millis(TRAFFIC_LEASE) + PROPAGATION_MS;
            self.checker.rollback_deadlines.push(RollbackDeadline {
                service: now.id,
                from,
                to: new.to,
                due,
            });
        }
    }

    /// Checks I19 and L3 as time passes.
    pub(super) fn check_answers(&mut self) -> Checked {
        self.check_unready()?;

        let due_rollbacks: Vec<_> = self
            .checker
            .rollback_deadlines
            .iter()
            .filter(|rollback| rollback.due <= self.now)
            .copied()
            .collect();
        self.checker.rollback_deadlines.retain(|rollback| rollback.due > self.now);

        for rollback in due_rollbacks {
            let is_target = self
                .state
                .service(rollback.service)
                .is_some_and(|service| service.current == rollback.from);
            let has_ready_task = ready_count(&self.ready_of(rollback.service), rollback.from) > 0;
            if !is_target || !has_ready_task || !self.leader.leads {
                continue;
            }

            for node in self.nodes.values().filter(|node| node.up && node.session.is_some()) {
                let answered_tasks = &node.resolver.answers.tasks;
                let is_of_service =
                    |id| self.state.task(id).is_some_and(|task| task.service == rollback.service);
                let stale_task = answered_tasks
                    .iter()
                    .find(|(task, revision)| **revision == rollback.to && is_of_service(**task));
                let about = || format!("{} answers with {}", node.name, rollback.to);
                ensure(stale_task.is_none(), "L3: a rollback moves traffic within seconds", about)?;
            }
        }
        Ok(())
    }

    fn check_unready(&self) -> Checked {
        // Give a new leader, and below a new session, a grace period to catch up.
        if !self.leader.leads || self.now < self.leader.since.at + 4 * UNREADY_MS_MAX {
            return Ok(());
        }

        let is_connected = |node: &Node| {
            node.up && node.session.is_some_and(|since| self.now > since + 2 * UNREADY_MS_MAX)
        };
        let should_be_gone = |container: &Container| {
            let is_overdue = !container.ready && self.now > container.unready_at + UNREADY_MS_MAX;
            is_overdue && self.nodes.get(&container.node).is_some_and(is_connected)
        };

        // Most nodes share one `Arc` of answers, so check each only once.
        let mut checked: Vec<&Arc<Answers>> = Vec::new();
        for node in self.nodes.values().filter(|node| is_connected(node)) {
            let answers = &node.resolver.answers;
            if checked.iter().any(|other| Arc::ptr_eq(other, answers)) {
                continue;
            }
            checked.push(answers);

            let stale_task = answers
                .tasks
                .keys()
                .find(|task| self.containers.get(task).is_some_and(should_be_gone));
            let about = || format!("{} answers with {stale_task:?}", node.name);
            ensure(
                stale_task.is_none(),
                "I19: unready tasks leave answers within a second",
                about,
            )?;
        }
        Ok(())
    }
}

/// I4 and I5: a revision's weight only rises as far as its ready tasks can carry.
fn check_capacity(
    old_service: &Service,
    new_service: &Service,
    ready: &BTreeMap<RevisionNumber, u32>,
    replicas: u32,
) -> Checked {
    let old_shares = shares(old_service, ready);
    let rollout = new_service.rollout.as_ref().or(old_service.rollout.as_ref());
    let max_unavailable =
        rollout.map_or(0, |rollout| rollout.settings.max_unavailable.floor_of(replicas));
    let none_ready = ready.values().all(|count| *count == 0);
    let predecessor = rollout.and_then(|rollout| rollout.predecessor);
    let has_stand_in = predecessor.is_some_and(|old| ready_count(ready, old.revision) > 0)
        && rollout
            .and_then(|rollout| rollout.from)
            .is_some_and(|from| ready_count(ready, from) == 0);

    for (revision, weight) in
        new_service.split.weights.iter().filter(|(_, weight)| *weight > Weight::ZERO)
    {
        let count = ready_count(ready, *revision);
        let weight = u64::from(weight.per_mille());
        let old_weight = match old_service.split.weight_of(*revision) {
            Some(weight) => u64::from(weight.per_mille()),
            None => old_shares.get(revision).copied().unwrap_or(0),
        };
        let rises = weight > old_weight
            && old_service.split.weight_of(*revision) != new_service.split.weight_of(*revision);

        let about = || format!("{revision} gets {weight} per mille with {count} ready tasks");
        ensure(
            count > 0 || none_ready || has_stand_in || !rises,
            "I4: a share needs a ready task",
            about,
        )?;

        let has_alternative = ready.iter().any(|(other, count)| other != revision && *count > 0);
        let has_capacity =
            u64::from(count + 1 + max_unavailable) * 1000 >= weight * u64::from(replicas);
        // A revision gets all traffic if it's the only one that may have it.
        let is_only_choice = has_stand_in
            || new_service
                .split
                .weights
                .iter()
                .all(|(other, _)| other == revision || ready_count(ready, *other) == 0);
        let fits = !rises || !has_alternative || has_capacity || is_only_choice;
        ensure(fits, "I5: a share is no more than its ready tasks carry", about)?;
    }
    Ok(())
}

/// I8: the share of a revision that is on its way out never rises.
fn check_rolled_back(
    was: &Service,
    now: &Service,
    ready: &BTreeMap<RevisionNumber, u32>,
) -> Checked {
    let old = shares(was, ready);
    let new = shares(now, ready);
    let standing_in = now.rollout.as_ref().filter(|rollout| rollout.stand_in_since.is_some());
    let known = [now.stable, Some(now.current), standing_in.and_then(|rollout| rollout.from)];
    let back =
        was.rollout.as_ref().filter(|rollout| rollout.abort.is_some()).map(|rollout| rollout.to);

    for (revision, weight) in &new {
        let is_leaving = back == Some(*revision) || !known.contains(&Some(*revision));
        let before = old.get(revision).copied().unwrap_or(0);
        let about = || format!("{revision} went from {before} to {weight} per mille");
        ensure(
            !is_leaving || *weight <= before,
            "I8: a rollback gives the new revision no more traffic",
            about,
        )?;
    }
    Ok(())
}

fn ready_count(ready: &BTreeMap<RevisionNumber, u32>, revision: RevisionNumber) -> u32 {
    ready.get(&revision).copied().unwrap_or(0)
}

/// The traffic share of each revision in thousandths, from the traffic split or from equal shares
/// per ready task.
fn shares(
    service: &Service,
    ready: &BTreeMap<RevisionNumber, u32>,
) -> BTreeMap<RevisionNumber, u64> {
    let weights = &service.split.weights;
    if weights.is_empty() {
        let total: u64 = ready.values().map(|count| u64::from(*count)).sum();
        let part = |count: u32| u64::from(count) * 1000 / total.max(1);
        return ready.iter().map(|(revision, count)| (*revision, part(*count))).collect();
    }

    // The share of a revision without ready tasks goes to the others, or else to a stand-in.
    let has_ready_task = |revision| ready_count(ready, revision) > 0;
    let is_served = weights
        .iter()
        .any(|(revision, weight)| *weight > Weight::ZERO && has_ready_task(*revision));
    if !is_served
        && let Some(stand_in) =
            service.stand_ins().into_iter().find(|revision| has_ready_task(*revision))
    {
        return [(stand_in, 1000)].into();
    }

    let total: u64 = weights
        .iter()
        .filter(|(revision, _)| has_ready_task(*revision))
        .map(|(_, weight)| u64::from(weight.per_mille()))
        .sum();
    let part = |(revision, weight): &(RevisionNumber, Weight)| {
        let weight = u64::from(weight.per_mille());
        let share = if total == 0 {
            weight
        } else if has_ready_task(*revision) {
            weight * 1000 / total
        } else {
            0
        };
        (*revision, share)
    };
    weights.iter().map(part).collect()
}
