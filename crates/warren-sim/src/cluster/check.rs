//! The invariants of managers, and the conditions that hold after all faults have ended.

use super::entry::{LogEntry, Origin};
use super::{ClientResponse, Cluster};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;
use warren_core::State;
use warren_core::assignment::{Want, want};
use warren_core::command::{Applied, Rejection};
use warren_core::invariant::Violation;
use warren_core::leader::reconcile::{Reconciliation, decide};
use warren_core::plan::Plan;
use warren_core::time::ClusterTime;
use warren_core::traffic::{self, TrafficView};

/// How many entries pass between full comparisons of the managers' states.
const COMPARE_EVERY: u64 = 8;
/// The maximum number of consecutive plans, each within [`SOON`] of the previous one. A rollout
/// that skips 100 steps needs fewer.
const PLANS_MAX: u32 = 300;
const SOON: Duration = Duration::from_millis(500);

impl Cluster {
    pub(super) fn expect(
        &mut self,
        holds: bool,
        what: &'static str,
        about: impl FnOnce() -> String,
    ) {
        if !holds {
            self.world.broken.get_or_insert_with(|| Violation { what, about: about() });
        }
    }

    /// Commits an entry. It takes effect, and the world's checks see it from its author's point of
    /// view.
    pub(super) fn commit(&mut self, entry: &Arc<LogEntry>) -> Vec<Result<Applied, Rejection>> {
        let index = entry.index;
        let term_start = self.check_log_order(entry);
        self.update_view();

        if let Origin::Plan { base, observed } = &entry.origin {
            self.world.leader.observed = observed.clone();
            self.observed_version = None;
            let about = || format!("term {} began at {term_start}", entry.term);
            self.expect(observed.since >= term_start, "what was heard ends with its leader", about);

            self.world.outdated = self.is_overtaken(entry, *base);
            let mut unseen_entries =
                self.committed.iter().rev().take_while(|other| other.index > *base);
            let is_plan = |other: &Arc<LogEntry>| matches!(other.origin, Origin::Plan { .. });
            self.world.is_last_plan_unknown = unseen_entries.any(is_plan);
        }
        self.world.outdated |= matches!(entry.origin, Origin::Replay);

        let results: Vec<_> = entry.split().map(|entry| self.world.commit(entry)).collect();
        self.world.outdated = false;
        self.world.is_last_plan_unknown = false;

        let is_fresh_plan = matches!(&entry.origin, Origin::Plan { base, .. } if base + 1 == index);
        let is_refused = is_fresh_plan && results.iter().all(Result::is_err);
        let about = || format!("{:?}: {results:?}", entry.commands);
        self.expect(!is_refused, "a plan is not refused as a whole", about);

        self.count_plans(entry);
        self.trigger(&entry.commands);
        if let (Origin::Client, Some(answer)) = (&entry.origin, results.last()) {
            self.answer = Some(ClientResponse { index, result: answer.clone() });
        }
        self.committed.push(Arc::clone(entry));
        results
    }

    /// Checks that an entry may follow the committed ones. Returns the cluster time at which its
    /// term began.
    fn check_log_order(&mut self, entry: &Arc<LogEntry>) -> ClusterTime {
        let LogEntry { term, author, index, .. } = **entry;
        let first = self.terms.entry(term).or_insert_with(|| Arc::clone(entry));
        let known = first.author;
        let began = first.at;
        let about = || format!("{author} and {known} in term {term}");
        self.expect(known == author, "one leader in each term", about);

        let last = self.committed.last().map_or(0, |last| last.term);
        self.expect(last <= term, "terms grow along the log", || format!("{term} after {last}"));

        let is_next = index == self.world.index + 1;
        self.expect(is_next, "entries follow each other", || index.to_string());
        began
    }

    /// L4: planning terminates, unless something happens or time passes.
    fn count_plans(&mut self, entry: &LogEntry) {
        let soon = self.committed.last().is_some_and(|last| entry.at.since(last.at) < SOON);
        let again = soon && matches!(entry.origin, Origin::Plan { .. });
        self.plans = if again { self.plans + 1 } else { 0 };
        let about = || format!("{:?}", entry.commands);
        self.expect(self.plans < PLANS_MAX, "L4: plans come to an end", about);
    }

    /// I15: every manager applies exactly the committed entries, and all managers reach the same
    /// state.
    pub(super) fn check_applied(&mut self, manager: usize, entry: &Arc<LogEntry>) {
        let nth = usize::try_from(entry.index - self.committed[0].index).unwrap_or(usize::MAX);
        let same = self.committed.get(nth).is_some_and(|committed| Arc::ptr_eq(committed, entry));
        let about = || format!("{manager} at {}", entry.index);
        self.expect(same, "managers apply what was agreed on", about);

        // A single manager gets here only after a restart.
        let due = entry.index.is_multiple_of(COMPARE_EVERY) || self.managers.len() == 1;
        if due && entry.index == self.world.index {
            self.compare(manager);
        }
    }

    fn compare(&mut self, manager: usize) {
        let member = &self.managers[manager];
        let applied = member.applied;
        let same = member.state == self.world.state;
        let agrees = applied < self.world.index || same;
        let about = || format!("{manager} differs at {applied}");
        self.expect(agrees, "I15: managers come to the same state", about);
    }

    /// Checks Raft's leader completeness, so that no acknowledged entry is lost: every elected
    /// leader has all committed entries.
    pub(super) fn check_elected(&mut self, manager: usize) {
        let member = &self.managers[manager];
        let missing =
            self.committed.iter().find(|entry| !member.has(entry)).map(|entry| entry.index);
        let about = || format!("{manager} leads without entry {}", missing.unwrap_or_default());
        self.expect(missing.is_none(), "no acknowledged command is lost", about);
        self.compare(manager);
    }

    /// Checks the plan of a leader that has applied all committed entries. The plan is `delay_ms`
    /// milliseconds late.
    pub(super) fn check_plan(
        &mut self,
        manager: usize,
        state: &State,
        round: &Reconciliation,
        delay_ms: u64,
    ) {
        if self.leader() != Some(manager) {
            return;
        }
        self.world.delayed += Duration::from_millis(delay_ms);

        let Plan { commands, wake_at, .. } = &round.plan;
        let spins = commands.is_empty() && wake_at.is_some_and(|at| at <= round.now);
        let about = || format!("at {} it wants to continue at {wake_at:?}", round.now);
        self.expect(!spins, "L4: plans come to an end", about);

        if self.report != round.plan.report {
            self.report = round.plan.report.clone();
        }
        if state.applied().0 == self.world.index {
            let checked = self.world.check_plan(&round.plan);
            self.world.expect(checked);
        }
    }

    /// Checks that the cluster has converged after all faults have ended. There must be one leader,
    /// identical state on all managers and nothing to plan. Every node must run its assignments,
    /// and every DNS server must answer with the ready tasks.
    ///
    /// # Errors
    /// The first condition that is not met.
    pub fn converged(&self) -> Result<(), String> {
        let ensure = |holds: bool, what: String| if holds { Ok(()) } else { Err(what) };
        let manager = self.leader().ok_or("nobody leads in the end")?;

        for (manager, member) in self.managers.iter().enumerate() {
            let is_caught_up = member.applied == self.world.index;
            let about = format!("{manager} applied {} of {}", member.applied, self.world.index);
            ensure(is_caught_up, format!("a manager stays behind: {about}"))?;
            let has_same_state = member.state == self.world.state;
            ensure(
                has_same_state,
                format!("I15: managers come to the same state: {manager} does not"),
            )?;
        }

        let state = &self.world.state;
        let leader = self.managers[manager].leader().ok_or("the leader does not lead")?;
        let round = decide(state, leader.observed(), self.time_of(manager));
        let pending_count = round.plan.commands.len() + round.changes.commands.len();
        ensure(
            pending_count == 0,
            format!("I17: something is left to plan: {:?}", round.plan.commands),
        )?;

        let running =
            self.world.containers.iter().filter(|(_, container)| container.run().is_some());
        let running: BTreeSet<_> = running.map(|(task, _)| *task).collect();
        let wanted = state.tasks().filter(|task| want(task) == Want::Run);
        let wanted: BTreeSet<_> = wanted.map(|task| task.id).collect();
        let about = format!("{running:?} run and {wanted:?} are wanted");
        ensure(running == wanted, format!("what runs is what is assigned: {about}"))?;

        let mut slots = BTreeMap::new();
        for task in state.tasks().filter(|task| wanted.contains(&task.id)) {
            *slots.entry((task.service, task.slot, task.revision)).or_insert(0) += 1;
        }
        let overfilled_slot = slots.iter().find(|(_, count)| **count > 1);
        ensure(overfilled_slot.is_none(), format!("a slot is filled once: {overfilled_slot:?}"))?;

        self.check_same_traffic(&traffic::view(state, leader.observed()))
    }

    fn check_same_traffic(&self, view: &TrafficView) -> Result<(), String> {
        for node in self.world.nodes.values() {
            let answers = &node.resolver.answers.view;
            if answers.services != view.services {
                let name = &node.name;
                let at = answers.epoch;
                let received = node.resolver.received.view.epoch;
                let about = format!("{name} answers {at}, was told {received} of {}", view.epoch);
                return Err(format!("every resolver answers the same in the end: {about}"));
            }

            for endpoint in view.services.values().flat_map(|service| &service.endpoints) {
                let container = self.world.containers.get(&endpoint.task);
                if container.is_none_or(|container| container.ready != endpoint.ready) {
                    let task = endpoint.task;
                    return Err(format!("ready endpoints are ready tasks: {task} is not"));
                }
            }
        }
        Ok(())
    }
}
