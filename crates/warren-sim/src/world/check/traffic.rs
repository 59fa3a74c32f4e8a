//! Checks of traffic: I4, I5, I8, I19 and L3.

use super::{Checked, ensure};
use crate::world::container::Container;
use crate::world::resolver::Answers;
use crate::world::{Node, World};
use std::collections::BTreeMap;
use std::sync::Arc;
use warren_core::id::{RevisionNumber, ServiceId};
use warren_core::objects::service::Service;
use warren_core::rollout::Back;
use warren_core::spec::Mode;
use warren_core::time::millis;
use warren_core::traffic::TRAFFIC_LEASE;
use warren_core::units::Weight;

/// The maximum time to inform DNS servers, in milliseconds. It covers two network hops and other work at the same
/// moment.
const TELLING: u64 = 500;
/// How long DNS answers may still contain an unready task, in milliseconds.
const UNREADY: u64 = 1_000;

/// An immediate rollback.
#[derive(Clone, Copy, Debug)]
pub(super) struct GoneBack {
    service: ServiceId,
    from: RevisionNumber,
    to: RevisionNumber,
    /// The time from which no DNS server may return `to`.
    due: u64,
}

impl World {
    /// I4, I5 and I8: a revision gets only as much traffic as it can carry, and a revision that is rolled back never
    /// gets more.
    pub(super) fn check_split(&self, was: &Service, now: &Service) -> Checked {
        let Mode::Replicated { replicas } = now.spec.mode else { return Ok(()) };
        if was.split == now.split || now.deleting || replicas == 0 {
            return Ok(());
        }
        let ready = self.ready_of(now.id);
        let (old, new) = (shares(was, &ready), shares(now, &ready));
        let share = |of: &BTreeMap<_, u64>, revision| of.get(&revision).copied().unwrap_or(0);
        let live = now.rollout.as_ref().or(was.rollout.as_ref());
        if let Some((live, ceiling)) =
            now.rollout.as_ref().and_then(|it| Some((it, it.ceiling(now.spec.advance)?)))
        {
            let fits = now.split.weight_of(live.to).is_none_or(|weight| weight <= ceiling);
            ensure(fits, "I21: no split exceeds `advance`", || live.id.to_string())?;
        }
        let missing = live.map_or(0, |live| live.settings.max_unavailable.floor_of(replicas));
        let nobody = ready.values().all(|count| *count == 0);
        for (revision, weight) in now.split.weights.iter().filter(|(_, w)| *w > Weight::ZERO) {
            let (count, weight) = (share_count(&ready, *revision), u64::from(weight.per_mille()));
            let before = match was.split.weight_of(*revision) {
                Some(weight) => u64::from(weight.per_mille()),
                None => share(&old, *revision),
            };
            let rises =
                weight > before && was.split.weight_of(*revision) != now.split.weight_of(*revision);
            let about = || format!("{revision} gets {weight} per mille with {count} ready tasks");
            ensure(count > 0 || nobody || !rises, "I4: a share needs a ready task", about)?;
            let others = ready.iter().any(|(r, count)| r != revision && *count > 0);
            let carried = u64::from(count + 1 + missing) * 1000 >= weight * u64::from(replicas);
            let fits = !rises || !others || carried;
            ensure(fits, "I5: a share is no more than its ready tasks carry", about)?;
        }
        let known = [now.stable, Some(now.current)];
        let back = was.rollout.as_ref().filter(|live| live.abort.is_some()).map(|live| live.to);
        for (revision, weight) in &new {
            let goes = back == Some(*revision) || !known.contains(&Some(*revision));
            let before = share(&old, *revision);
            let about = || format!("{revision} went from {before} to {weight} per mille");
            ensure(
                !goes || *weight <= before,
                "I8: a rollback gives the new revision no more traffic",
                about,
            )?;
        }
        Ok(())
    }

    fn ready_of(&self, id: ServiceId) -> BTreeMap<RevisionNumber, u32> {
        let mut ready = BTreeMap::new();
        for task in self.state.tasks_of(id) {
            let up = self.state.node(task.node).is_some_and(|node| node.up);
            let serves = up && task.serves() && self.leader.observed.is_ready(task.id);
            *ready.entry(task.revision).or_default() += u32::from(serves);
        }
        ready
    }

    /// L3: after an immediate rollback, no DNS answer contains the failed revision once the traffic lease has passed.
    pub(super) fn note_rollback(&mut self, was: &Service, now: &Service) {
        let (Some(old), Some(new)) = (&was.rollout, &now.rollout) else { return };
        let Some(abort) = new.abort.as_ref().filter(|_| old.abort.is_none()) else { return };
        let Mode::Replicated { replicas } = now.spec.mode else { return };
        let Some(from) = new.from.filter(|_| new.is_beside() && abort.back == Back::Immediate)
        else {
            return;
        };
        if share_count(&self.ready_of(now.id), from) >= replicas {
            let due = self.now + millis(TRAFFIC_LEASE) + TELLING;
            self.checker.gone_back.push(GoneBack { service: now.id, from, to: new.to, due });
        }
    }

    /// Checks I19 and L3 as time passes.
    pub(super) fn check_answers(&mut self) -> Checked {
        self.check_unready()?;
        let due: Vec<_> =
            self.checker.gone_back.iter().filter(|b| b.due <= self.now).copied().collect();
        self.checker.gone_back.retain(|back| back.due > self.now);
        for back in due {
            let aims = self.state.service(back.service).is_some_and(|s| s.current == back.from);
            let well = share_count(&self.ready_of(back.service), back.from) > 0;
            if !aims || !well || !self.leader.leads {
                continue;
            }
            for node in self.nodes.values().filter(|node| node.up && node.session.is_some()) {
                let answered = &node.resolver.answers.tasks;
                let of = |id| self.state.task(id).is_some_and(|task| task.service == back.service);
                let found =
                    answered.iter().find(|(task, revision)| **revision == back.to && of(**task));
                let about = || format!("{} answers with {}", node.name, back.to);
                ensure(found.is_none(), "L3: a rollback moves traffic within seconds", about)?;
            }
        }
        Ok(())
    }

    fn check_unready(&self) -> Checked {
        if !self.leader.leads || self.now < self.leader.since.at + 4 * UNREADY {
            return Ok(());
        }
        let hears = |node: &Node| {
            node.up && node.session.is_some_and(|since| self.now > since + 2 * UNREADY)
        };
        let late = |container: &Container| {
            let late = !container.ready && self.now > container.unready_at + UNREADY;
            late && self.nodes.get(&container.node).is_some_and(hears)
        };
        // Most nodes have the same answers.
        let mut checked: Vec<&Arc<Answers>> = Vec::new();
        for node in self.nodes.values().filter(|node| hears(node)) {
            let answers = &node.resolver.answers;
            if checked.iter().any(|known| Arc::ptr_eq(known, answers)) {
                continue;
            }
            checked.push(answers);
            let found =
                answers.tasks.keys().find(|task| self.containers.get(task).is_some_and(late));
            let about = || format!("{} answers with {found:?}", node.name);
            ensure(found.is_none(), "I19: unready tasks leave answers within a second", about)?;
        }
        Ok(())
    }
}

fn share_count(ready: &BTreeMap<RevisionNumber, u32>, revision: RevisionNumber) -> u32 {
    ready.get(&revision).copied().unwrap_or(0)
}

/// The traffic share of each revision in thousandths, from the traffic split or from equal shares per ready task.
fn shares(
    service: &Service,
    ready: &BTreeMap<RevisionNumber, u32>,
) -> BTreeMap<RevisionNumber, u64> {
    let weights = &service.split.weights;
    if weights.is_empty() {
        let all: u64 = ready.values().map(|count| u64::from(*count)).sum();
        let part = |count: u32| u64::from(count) * 1000 / all.max(1);
        return ready.iter().map(|(revision, count)| (*revision, part(*count))).collect();
    }
    // The share of a revision without ready tasks goes to the others.
    let has = |revision| share_count(ready, revision) > 0;
    let all: u64 =
        weights.iter().filter(|(r, _)| has(*r)).map(|(_, w)| u64::from(w.per_mille())).sum();
    let part = |(revision, weight): &(RevisionNumber, Weight)| {
        let weight = u64::from(weight.per_mille());
        let share = if all == 0 {
            weight
        } else if has(*revision) {
            weight * 1000 / all
        } else {
            0
        };
        (*revision, share)
    };
    weights.iter().map(part).collect()
}
