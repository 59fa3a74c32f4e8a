//! One round of the leader's reconciler: checks leases, plans, and chooses the commands to propose.

use crate::command::Command;
use crate::lease::{self, LeaseChanges};
use crate::observed::Observed;
use crate::plan::{Plan, plan};
use crate::state::State;
use crate::time::ClusterTime;
use std::time::Duration;

/// The maximum interval between checkpoints of cluster time while something is waiting on it. A
/// failover may lengthen a wait by this much.
pub const CHECKPOINT: Duration = Duration::from_secs(5);

/// The result of one round.
#[derive(Clone, PartialEq, Debug)]
pub struct Reconciliation {
    /// When the round took place.
    pub now: ClusterTime,
    /// The changes of leases.
    pub changes: LeaseChanges,
    /// The plan.
    pub plan: Plan,
}

/// Runs one round at `now`, based on the committed state and on what the leader has heard.
#[must_use]
pub fn decide(state: &State, observed: &Observed, now: ClusterTime) -> Reconciliation {
    let changes = lease::check_leases(state, observed, now, state.leases());
    // The plan already considers which nodes go up or down in this round. So a lost node gets no
    // tasks, and its tasks do not count as running when the plan decides which others may stop.
    let after = state.predict(&changes.commands, now);
    let plan = plan(after.as_ref().unwrap_or(state), observed, now);
    Reconciliation { now, changes, plan }
}

/// Runs another round for the same state, shortly after `last`. Planning looks at every task. If
/// nodes have only sent heartbeats since then, the last plan is still valid.
#[must_use]
pub fn decide_again(
    last: (&Observed, &Reconciliation),
    state: &State,
    observed: &Observed,
    now: ClusterTime,
) -> Reconciliation {
    let (heard, round) = last;
    if !round.is_at_rest() || observed.differs_from(heard) {
        return decide(state, observed, now);
    }
    let changes = lease::check_leases(state, observed, now, state.leases());
    if !changes.commands.is_empty() {
        return decide(state, observed, now);
    }
    Reconciliation { now, changes, plan: round.plan.clone() }
}

impl Reconciliation {
    /// Whether there was nothing to do and nothing to wait for, neither a time nor a person. In
    /// that case, the plan stays the same at any later time.
    fn is_at_rest(&self) -> bool {
        let plan = &self.plan;
        let waits = plan.report.services.values().any(|service| !service.waits.is_empty());
        plan.commands.is_empty() && plan.wake_at.is_none() && !waits
    }

    /// The commands to propose, leases first. If cluster time has to advance for a wait and nothing
    /// else advances it, this is a checkpoint, unless the last rounds `failed`.
    #[must_use]
    pub fn commands(&self, state: &State, failed: bool) -> Vec<Command> {
        let mut commands = self.changes.commands.clone();
        commands.extend(self.plan.commands.iter().cloned());
        let waits = self.plan.wake_at.is_some();
        let stale = self.now.since(state.time()) >= CHECKPOINT;
        if commands.is_empty() && waits && stale && !failed {
            commands.push(Command::Checkpoint);
        }
        commands
    }

    /// When to run the next round if nothing else happens. The plan or a lease may ask for it, or
    /// time has to be recorded for the plan.
    #[must_use]
    pub fn wake_at(&self, state: &State) -> Option<ClusterTime> {
        let checkpoint = self.plan.wake_at.map(|_| state.time().after(CHECKPOINT));
        [self.plan.wake_at, self.changes.wake_at, checkpoint].into_iter().flatten().min()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::objects::node::Availability;
    use crate::objects::service::Actor;
    use crate::objects::task::TaskPhase;
    use crate::observed::{NodeObserved, TaskObserved};
    use crate::state::tests::Feed;
    use crate::timings::LEASES;

    /// Three nodes with a ready task each; one falls silent permanently while another is drained.
    #[test]
    fn plan_accounts_for_nodes_that_go_down_in_the_same_round() {
        let mut feed = Feed::cluster();
        let nodes = ["a", "b", "c"].map(|name| feed.node(name));
        let web = feed.create("web", 3);
        let mut observed = Observed::default();
        let mut now = ClusterTime::from_ms(100_000);
        for node in nodes {
            let heard = NodeObserved { connected: true, heard: now, ..NodeObserved::default() };
            observed.nodes.insert(node, heard);
        }
        while feed.state.tasks().len() < 3 {
            for command in decide(&feed.state, &observed, now).plan.commands {
                feed.apply(command).unwrap();
            }
        }
        for task in feed.state.tasks().cloned().collect::<Vec<_>>() {
            let edge =
                crate::command::TaskEdge { task: task.id, phase: TaskPhase::Running, end: None };
            feed.apply(Command::ReportTasks { node: task.node, edges: vec![edge] }).unwrap();
            let ready = TaskObserved {
                phase: TaskPhase::Running,
                ready_since: Some(ClusterTime::START),
                unready_since: None,
                healthy: None,
                restarts: 0,
                unseen: false,
                is_suspect: false,
                oom_kills: 0,
                ..TaskObserved::default()
            };
            observed.tasks.insert(task.id, ready);
        }
        // Finish its first rollout, so that only the nodes are left to plan for.
        while feed.state.service(web).is_some_and(|service| service.rollout.is_some()) {
            now = now.after(Duration::from_secs(1));
            let epoch = feed.state.traffic_epoch();
            for node in nodes {
                let heard = observed.nodes.entry(node).or_default();
                heard.heard = now;
                heard.acks.add(epoch, now);
            }
            feed.clock = Some(now);
            for command in decide(&feed.state, &observed, now).plan.commands {
                feed.apply(command).unwrap();
            }
        }
        let (availability, by) = (Availability::Drain, Actor::named("test"));
        let node = nodes[0];
        feed.apply(Command::SetAvailability { node, availability, within: None, by }).unwrap();
        now = now.after(LEASES.lease.saturating_mul(LEASES.grace));
        for node in &nodes[..2] {
            observed.nodes.entry(*node).or_default().heard = now;
        }
        let round = decide(&feed.state, &observed, now);
        let down = Command::SetNodeUp { node: nodes[2], up: false };
        assert_eq!(round.changes.commands, [down]);
        for command in round.commands(&feed.state, false) {
            feed.apply(command).expect("the plan applies cleanly");
        }
        let placed = feed.state.tasks_of(web).filter(|task| task.phase == TaskPhase::Assigned);
        assert!(placed.count() > 0, "lost tasks are replaced in the same round");
        assert!(feed.state.tasks_on(nodes[2]).all(|task| !task.is_live()));
    }
}
