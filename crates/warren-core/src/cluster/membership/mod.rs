//! Decides Raft membership changes, one at a time.
//!
//! # Why it is not simply "all of them"
//! Two voters are worse than one: if either fails, nothing can be committed. So the number of
//! voters is odd. With an even number of managers, one of them is a learner, which can replace a
//! failed voter. If a voter is down and such a learner has caught up, the learner replaces it.
//! Otherwise the voter keeps its vote, since most voters come back. Warren makes no change after
//! which the managers that are up would have no quorum.
//!
//! # Why a lost voter keeps its vote even after it was demoted or removed
//! Without that vote, one of the two other managers would vote alone. A committed change would then
//! be on only one disk. With it, every change is on two disks until a new manager has the log and
//! takes over the vote.

use crate::id::NodeId;
use crate::objects::node::Role;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

/// The maximum number of voters. Seven survive the loss of three, and each write waits for four
/// disks. More voters only slow it down.
pub const VOTERS_MAX: usize = 7;

/// A node of the cluster, with what matters for voting.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct VoterCandidate {
    /// The ID of the node.
    pub node: NodeId,
    /// The address at which other nodes reach it: `host:port`.
    pub address: String,
    /// Whether it is up.
    pub up: bool,
    /// The role that the node should have.
    pub role: Role,
}

/// The current members of Raft, as the leader sees them.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct RaftMembers {
    /// The voters, with their addresses.
    pub voters: BTreeMap<NodeId, String>,
    /// The learners, with their addresses.
    pub learners: BTreeMap<NodeId, String>,
    /// The target voters of a membership change that a leader started but did not finish.
    pub changing: Option<BTreeSet<NodeId>>,
    /// The leader.
    pub leader: NodeId,
    /// The learners that have almost caught up with the log.
    pub caught_up: BTreeSet<NodeId>,
}

/// One Raft membership change.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum MembershipChange {
    /// Add a learner.
    AddLearner {
        /// The node.
        node: NodeId,
        /// Its address.
        address: String,
    },
    /// Make exactly these nodes voters. Raft removes previous voters that are not among them.
    SetVoters(BTreeSet<NodeId>),
    /// Remove a learner.
    Remove {
        /// The node.
        node: NodeId,
    },
    /// Change the address of a member.
    Move {
        /// The node.
        node: NodeId,
        /// The new address. Empty if nobody should connect to it any more.
        address: String,
    },
    /// Transfer leadership to another voter. The leader will lose its vote, but does not remove
    /// itself. The next leader finishes the change.
    TransferLeadership {
        /// The candidates: voters that stay.
        to: BTreeSet<NodeId>,
    },
}

/// The next change towards the right set of voters. `None` if the members are right, or if nothing
/// can be done.
#[must_use]
pub fn next(managers: &[VoterCandidate], raft: &RaftMembers) -> Option<MembershipChange> {
    let view = View::new(managers, raft);
    if !view.may_have_quorum(raft.voters.keys()) {
        return None;
    }

    // Finish an interrupted change before starting another.
    if let Some(target) = &raft.changing {
        return view.may_have_quorum(target).then(|| MembershipChange::SetVoters(target.clone()));
    }

    view.update_address(raft)
        .or_else(|| view.change_voters(raft))
        .or_else(|| view.disconnect_former_voter(raft))
        .or_else(|| view.remove_learner(raft))
        .or_else(|| view.add_learner(raft))
}

/// The candidates, grouped by role and status.
struct View<'a> {
    /// The nodes that should be managers.
    managers: BTreeMap<NodeId, &'a VoterCandidate>,
    /// The nodes that are up, managers or not. The leader always is.
    up: BTreeSet<NodeId>,
    /// The nodes that are down. For a member that is no longer a node, this is unknown.
    down: BTreeSet<NodeId>,
}

impl<'a> View<'a> {
    fn new(candidates: &'a [VoterCandidate], raft: &RaftMembers) -> Self {
        let mut managers = BTreeMap::new();
        let mut up = BTreeSet::from([raft.leader]);
        for candidate in candidates {
            if candidate.role == Role::Manager {
                managers.insert(candidate.node, candidate);
            }
            if candidate.up {
                up.insert(candidate.node);
            }
        }

        let down = candidates
            .iter()
            .map(|candidate| candidate.node)
            .filter(|id| !up.contains(id))
            .collect();
        Self { managers, up, down }
    }

    /// Whether these voters may have a quorum, as far as is known. They had one a moment ago, since
    /// there is a leader.
    fn may_have_quorum<'b>(&self, voters: impl IntoIterator<Item = &'b NodeId>) -> bool {
        let mut all = 0_usize;
        let mut down = 0;
        for voter in voters {
            all += 1;
            if self.down.contains(voter) {
                down += 1;
            }
        }
        (all - down) * 2 > all
    }

    fn update_address(&self, raft: &RaftMembers) -> Option<MembershipChange> {
        for (node, address) in raft.voters.iter().chain(&raft.learners) {
            if let Some(manager) = self.managers.get(node)
                && self.up.contains(node)
                && manager.address != *address
            {
                return Some(MembershipChange::Move {
                    node: *node,
                    address: manager.address.clone(),
                });
            }
        }
        None
    }

    /// The nodes that should vote: the most suitable ones first, truncated to the right number.
    fn desired_voters(&self, raft: &RaftMembers) -> Option<BTreeSet<NodeId>> {
        let is_manager = |id: &NodeId| self.managers.contains_key(id);
        // This includes managers that were demoted or removed while they were down. The top of this
        // file explains why.
        let is_lost = |id: &NodeId| !self.up.contains(id);
        let voters = || raft.voters.keys().copied().filter(|id| is_manager(id) || is_lost(id));

        let leader = voters().filter(|id| *id == raft.leader);
        let others = || voters().filter(|id| *id != raft.leader);
        let live_voters = others().filter(|id| self.up.contains(id));
        let learners = raft.learners.keys().copied();
        let spares = learners
            .filter(|id| is_manager(id) && self.up.contains(id) && raft.caught_up.contains(id));
        let (may_return, gone): (Vec<_>, Vec<_>) = others().filter(is_lost).partition(is_manager);

        let mut ranked: Vec<NodeId> = leader.chain(live_voters).chain(spares).collect();
        let up_count = ranked.len();
        if up_count == 0 {
            return None;
        }
        ranked.extend(may_return.into_iter().chain(gone));

        // As many voters as there are suitable nodes up. Voters that are down count until another
        // node takes their place. The nodes that are up must always form a quorum.
        let count_max = (up_count * 2 - 1).min(odd(VOTERS_MAX));
        let count = odd(up_count).max(odd(voters().count())).min(count_max);
        ranked.truncate(count);
        Some(ranked.into_iter().collect())
    }

    fn change_voters(&self, raft: &RaftMembers) -> Option<MembershipChange> {
        let wanted = self.desired_voters(raft)?;
        if raft.voters.keys().eq(wanted.iter()) {
            return None;
        }
        if wanted.contains(&raft.leader) {
            return Some(MembershipChange::SetVoters(wanted));
        }

        // The leader should lose its vote. First, a voter that stays must be able to take over.
        let successors = wanted.iter().copied();
        let successors =
            successors.filter(|id| self.up.contains(id) && raft.voters.contains_key(id));
        let to: BTreeSet<NodeId> = successors.collect();
        if !to.is_empty() {
            return Some(MembershipChange::TransferLeadership { to });
        }

        // There is none yet, so the new voters join while the leader keeps its vote.
        let with_leader: BTreeSet<NodeId> = wanted.into_iter().chain([raft.leader]).collect();
        (!raft.voters.keys().eq(with_leader.iter()))
            .then_some(MembershipChange::SetVoters(with_leader))
    }

    /// Clears the address of a lost manager that was demoted or removed but still has its vote. The
    /// log is no longer replicated to it, because its machine may be in someone else's hands by
    /// now.
    fn disconnect_former_voter(&self, raft: &RaftMembers) -> Option<MembershipChange> {
        let is_former = |node| !self.managers.contains_key(node) && !self.up.contains(node);
        let mut former = raft.voters.iter().filter(|(node, _)| is_former(node));
        let (node, _) = former.find(|(_, address)| !address.is_empty())?;
        Some(MembershipChange::Move { node: *node, address: String::new() })
    }

    fn remove_learner(&self, raft: &RaftMembers) -> Option<MembershipChange> {
        let gone = raft.learners.keys().find(|id| !self.managers.contains_key(id));
        gone.map(|node| MembershipChange::Remove { node: *node })
    }

    fn add_learner(&self, raft: &RaftMembers) -> Option<MembershipChange> {
        let is_member = |id| raft.voters.contains_key(id) || raft.learners.contains_key(id);
        let new = self.managers.values().find(|manager| manager.up && !is_member(&manager.node))?;
        Some(MembershipChange::AddLearner { node: new.node, address: new.address.clone() })
    }
}

/// The largest odd number up to `count`, or 0 for 0.
const fn odd(count: usize) -> usize {
    count.saturating_sub((count + 1) % 2)
}

/// The number of voting managers, and how many of them are up.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Quorum {
    /// The number of voters.
    pub voters: usize,
    /// The number of voters that are up.
    pub up: usize,
}

impl Quorum {
    /// The quorum after [`next`] has made all changes.
    #[must_use]
    pub fn projected(managers: &[VoterCandidate], raft: &RaftMembers) -> Self {
        let view = View::new(managers, raft);
        let voters =
            view.desired_voters(raft).unwrap_or_else(|| raft.voters.keys().copied().collect());
        Self { voters: voters.len(), up: voters.intersection(&view.up).count() }
    }

    /// How many of the managers that are up may fail without losing quorum.
    #[must_use]
    pub const fn may_fail(self) -> usize {
        self.up.saturating_sub(self.voters / 2 + 1)
    }

    /// A warning for the person who removes a manager. Absent if another manager may still fail.
    #[must_use]
    pub fn warning(self) -> Option<String> {
        const ADD: &str =
            "To add a manager, run the command that `warren cluster token manager` prints";
        let Self { voters, up } = self;
        match (self.may_fail(), voters) {
            (1.., _) => None,
            (0, 1) => Some(format!(
                "only 1 manager has a vote now: if it fails, nothing can be changed, and changes that only its disk has are \
                 lost. {ADD}"
            )),
            (0, _) => Some(format!(
                "{up} of {voters} voting managers are up, and all {up} are needed: if one more fails, nothing can be \
                 changed. {ADD}"
            )),
        }
    }
}

/// What the removal of a manager does to the quorum.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum QuorumImpact {
    /// None: the manager does not vote.
    NoVoter,
    /// The other managers still have a quorum.
    Safe,
    /// It is the only manager.
    Last {
        /// The manager that wants to leave.
        leaving: String,
    },
    /// There's no quorum even now, so nothing can be committed.
    NoMajority {
        /// The voters that are down.
        down: Vec<String>,
        /// The number of voters.
        voters: usize,
    },
    /// Too few of the remaining managers are up for a quorum.
    Breaks {
        /// The manager that wants to leave.
        leaving: String,
        /// The managers that stay and are up.
        up: Vec<String>,
        /// The managers that stay and are down.
        down: Vec<String>,
    },
}

impl QuorumImpact {
    /// Whether the manager may leave.
    #[must_use]
    pub const fn is_safe(&self) -> bool {
        matches!(self, Self::NoVoter | Self::Safe)
    }
}

/// Decides whether `leaving` may leave the cluster or stop being a manager. `voters` are the
/// current voters with their names. `managers` are the manager nodes, with whether each is up. A
/// voter that is no longer a manager does not count among those that stay.
#[must_use]
pub fn quorum_after(
    voters: &BTreeMap<NodeId, String>,
    managers: &BTreeMap<NodeId, bool>,
    leaving: NodeId,
) -> QuorumImpact {
    let Some(name) = voters.get(&leaving) else { return QuorumImpact::NoVoter };
    let leaving_name = display_name(leaving, name);

    let mut down_now = Vec::new();
    let mut remaining_up = Vec::new();
    let mut remaining_down = Vec::new();
    for (id, name) in voters {
        let is_up = managers.get(id) == Some(&true);
        if !is_up {
            down_now.push(display_name(*id, name));
        }
        if *id != leaving && managers.contains_key(id) {
            let remaining = if is_up { &mut remaining_up } else { &mut remaining_down };
            remaining.push(display_name(*id, name));
        }
    }

    if remaining_up.is_empty() && remaining_down.is_empty() {
        return QuorumImpact::Last { leaving: leaving_name };
    }
    if down_now.len() * 2 >= voters.len() {
        return QuorumImpact::NoMajority { down: down_now, voters: voters.len() };
    }
    if remaining_up.len() <= remaining_down.len() {
        return QuorumImpact::Breaks {
            leaving: leaving_name,
            up: remaining_up,
            down: remaining_down,
        };
    }
    QuorumImpact::Safe
}

fn display_name(id: NodeId, name: &str) -> String {
    if name.is_empty() { id.to_string() } else { format!("{name} ({id})") }
}

impl fmt::Display for QuorumImpact {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::NoVoter => f.write_str("it does not vote, so nothing depends on it"),
            Self::Safe => f.write_str("the others continue without it"),
            Self::Last { leaving } => write!(
                f,
                "{leaving} is the only manager: without it, the cluster cannot be changed; \
                 promote another node first"
            ),
            Self::NoMajority { down, voters } => write!(
                f,
                "{} of {voters} managers are down ({}), so nothing can be changed; bring them back, \
                 or recover the cluster from one that is up",
                down.len(),
                down.join(", ")
            ),
            Self::Breaks { leaving, up, down } => write!(
                f,
                "without {leaving} only {} of {} managers would be up ({}), which is not a majority; \
                 bring {} back or remove it first",
                up.len(),
                up.len() + down.len(),
                up.join(", "),
                down.join(", ")
            ),
        }
    }
}

#[cfg(test)]
mod tests;
