//! Decides which nodes are up or down. A node that is silent for one lease is *suspect*. After
//! [`Leases::grace`] leases it is *down*, and its tasks are placed elsewhere. This is the only
//! place that marks a silent node as down, or up again.
//!
//! # The brake
//! The brake is a circuit breaker for mass failures. When many nodes fall silent at once, the cause
//! is more likely on the leader's side: a network partition, a stalled disk, a paused process.
//! Moving all tasks would make it worse. So no node is marked as down if more than
//! [`AT_ONCE_PERCENT_MAX`] of them would go down within [`AT_ONCE`], or if no node would be left.
//! To override the brake, an operator drains the nodes that are really gone. Drained nodes do not
//! count.
//!
//! # Probes
//! Meanwhile, the leader asks other nodes to probe the suspect ([`probe`]). If they reach it, only
//! the connection between the suspect and this leader is broken, and nothing is lost. The node then
//! stays suspect for longer. The brake applies to the remaining nodes. An operator can override
//! this, too, by draining the node.

pub mod probe;
mod suspect;

pub use suspect::Suspect;

use crate::command::Command;
use crate::id::NodeId;
use crate::leader_view::LeaderView;
use crate::objects::node::{Availability, Node};
use crate::observed::Observed;
use crate::state::State;
use crate::time::ClusterTime;
use crate::timings::Leases;
use std::fmt;
use std::time::Duration;

/// The percentage of nodes that may go down together. One node always may.
pub const AT_ONCE_PERCENT_MAX: usize = 30;
/// The time within which failures count as simultaneous: as long as a switch or a rack takes to
/// fail or come back.
pub const AT_ONCE: Duration = Duration::from_secs(60);

/// The result of checking all leases once.
#[derive(Clone, PartialEq, Debug, Default)]
pub struct LeaseChanges {
    /// The commands to propose, for nodes that go up or down.
    pub commands: Vec<Command>,
    /// The nodes that are silent but not down, by ID.
    pub suspects: Vec<Suspect>,
    /// The nodes that the brake keeps up, if any.
    pub held: Option<Held>,
    /// The next time at which silence alone may change something.
    pub wake_at: Option<ClusterTime>,
}

/// The brake is active: without it, these nodes would be down.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Held {
    /// The silent nodes, by ID.
    pub nodes: Vec<NodeId>,
    /// The number of nodes that are up, including the silent ones.
    pub up: usize,
    /// The number of nodes that may go down now.
    pub allowed: usize,
}

impl fmt::Display for Held {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { nodes, up, allowed } = self;
        let silent = nodes.len();
        write!(
            f,
            "{silent} of {up} nodes are silent and at most {allowed} may go down at once, so no tasks are moved: check the \
             network between them and this manager, or drain those that are really gone"
        )
    }
}

/// Decides which nodes are up, suspect or down at `now`.
#[must_use]
pub fn check_leases(
    state: &State,
    observed: &Observed,
    now: ClusterTime,
    leases: Leases,
) -> LeaseChanges {
    let down_after = leases.lease.saturating_mul(leases.grace.max(1));
    let mut changes = LeaseChanges::default();
    let mut silent_nodes = Vec::new();
    let mut drained_nodes = Vec::new();
    let mut up_count = 0;
    let mut recently_down_count = 0;

    for node in state.nodes() {
        let heard_at = last_heard(observed, node.id);
        let silence = now.since(heard_at);

        if !node.up {
            if is_back(observed, node.id, silence, leases) {
                changes.commands.push(Command::SetNodeUp { node: node.id, up: true });
            } else if now.since(node.since) < AT_ONCE && counts_for_brake(node) {
                recently_down_count += 1;
            }
            continue;
        }

        if counts_for_brake(node) {
            up_count += 1;
        }

        let suspect = || Suspect::new(state, observed, node.id, heard_at, now, leases.lease);
        if silence < leases.lease {
            wake(&mut changes, heard_at.after(leases.lease));
        } else if silence < down_after {
            changes.suspects.push(suspect());
            wake(&mut changes, heard_at.after(down_after));
        } else if !counts_for_brake(node) {
            drained_nodes.push(node.id);
        } else if let Some(until) = kept_until(state, observed, node.id, leases)
            && until > now
        {
            changes.suspects.push(suspect());
            wake(&mut changes, until);
        } else {
            silent_nodes.push(suspect());
        }
    }

    // Drained nodes bypass the brake.
    changes.take_down(drained_nodes);
    changes.brake(silent_nodes, up_count, recently_down_count);
    changes
}

/// How long a silent node stays up because other nodes reach it. `None` if no node does. This ends
/// when the first of its tasks stops by itself because it has no leader.
fn kept_until(
    state: &State,
    observed: &Observed,
    node: NodeId,
    leases: Leases,
) -> Option<ClusterTime> {
    let heard = last_heard(observed, node);
    let until = observed.probes.get(&node)?.keep_until(heard, leases.lease)?;

    let live = state.tasks_on(node).filter(|task| task.is_live());
    let services = live.filter_map(|task| state.service(task.service));
    let spans = services.filter_map(|service| service.spec.restart.on_disconnect.stop_after());
    Some(spans.min().map_or(until, |span| until.min(heard.after(span))))
}

/// Whether a node has been silent for a lease. It may still run its tasks.
pub(crate) fn is_suspect(view: LeaderView<'_>, node: NodeId) -> bool {
    view.now.since(last_heard(view.observed, node)) >= view.state.leases().lease
}

/// When the leader last heard from a node. For a new leader, this is at least the time when it
/// started to listen.
pub(crate) fn last_heard(observed: &Observed, node: NodeId) -> ClusterTime {
    observed.nodes.get(&node).map_or(observed.since, |node| node.heard.max(observed.since))
}

fn is_back(observed: &Observed, node: NodeId, silence: Duration, leases: Leases) -> bool {
    observed.nodes.get(&node).is_some_and(|node| node.connected) && silence < leases.lease
}

/// Whether the brake counts a node. It does not count drained nodes, because an operator has
/// allowed them to go.
fn counts_for_brake(node: &Node) -> bool {
    node.availability == Availability::Active
}

fn wake(changes: &mut LeaseChanges, at: ClusterTime) {
    changes.wake_at = Some(changes.wake_at.map_or(at, |before| before.min(at)));
}

impl LeaseChanges {
    fn take_down(&mut self, nodes: Vec<NodeId>) {
        self.commands.extend(nodes.into_iter().map(|node| Command::SetNodeUp { node, up: false }));
    }

    /// Marks the silent nodes as down, unless there are too many of them. The two counts exclude
    /// drained nodes.
    fn brake(&mut self, silent: Vec<Suspect>, up: usize, recently_down: usize) {
        let share = (up + recently_down) * AT_ONCE_PERCENT_MAX / 100;
        let all_but_one = up.saturating_sub(1);
        let allowed = share.max(1).saturating_sub(recently_down).min(all_but_one);

        let nodes = silent.iter().map(|suspect| suspect.node).collect();
        if silent.len() <= allowed {
            self.take_down(nodes);
            return;
        }

        self.suspects.extend(silent);
        self.suspects.sort_unstable_by_key(|suspect| suspect.node);
        self.held = Some(Held { nodes, up, allowed });
    }
}

#[cfg(test)]
mod tests;
