//! Reconciles Raft membership with the nodes that have the manager role. Each round, core picks one
//! change and this loop applies it. Runs on the leader.

use crate::{managers, metrics};
use std::net::SocketAddr;
use std::time::Duration;
use tokio::time::sleep;
use warren_core::State;
use warren_core::cluster::membership::{
    self, MembershipChange, Quorum, RaftMembers, VoterCandidate,
};
use warren_core::command::Command;
use warren_core::id::NodeId;
use warren_core::objects::node::Role;
use warren_raft::{Leadership, Raft, Status};
use warren_wire::status::ApiError;

/// How often the leader checks the members. Changes follow when a node joins or dies, which is rare
/// and not urgent.
const POLL_INTERVAL: Duration = Duration::from_millis(500);

pub(crate) struct RaftMembership {
    pub(crate) raft: Raft,
}

impl RaftMembership {
    /// Runs until it is dropped.
    pub(crate) async fn run(self) {
        loop {
            self.raise_level().await;
            if let Some(change) = self.next() {
                tracing::info!(?change, "changing raft members");
                self.apply(change).await;
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    fn next(&self) -> Option<MembershipChange> {
        let state = self.raft.state().borrow().clone();
        let status = self.raft.status();
        membership::next(&candidates(&state, &status), &raft_members(&state, &status))
    }

    /// Raises the cluster's level once the last node has been upgraded.
    async fn raise_level(&self) {
        let to = self.raft.state().borrow().level_to_raise_to(false);
        let Some(to) = to else { return };
        match self.raft.write(Command::RaiseLevel { to, forced_by: None }).await {
            Ok(Ok(_)) => tracing::info!(level = %to, "feature level raised"),
            Ok(Err(why)) => tracing::info!(%why, "feature level was not raised"),
            Err(error) => tracing::warn!(%error, "feature level was not raised, trying again"),
        }
    }

    async fn apply(&self, change: MembershipChange) {
        let result = match &change {
            MembershipChange::AddLearner { node, address }
            | MembershipChange::Move { node, address } => {
                self.raft.add_learner(*node, address).await.map_err(|error| error.to_string())
            }
            MembershipChange::SetVoters(voters) => {
                self.raft.set_voters(voters).await.map_err(|error| error.to_string())
            }
            MembershipChange::Remove { node } => {
                self.raft.remove(*node).await.map_err(|error| error.to_string())
            }
            MembershipChange::TransferLeadership { .. } => {
                self.raft.transfer_leader().await.map(drop).map_err(|error| error.to_string())
            }
        };

        let outcome = if result.is_ok() { "made" } else { "failed" };
        metrics::warren_member_changes_total(outcome).increment(1);
        if let Err(why) = result {
            tracing::warn!(?change, why, "raft members were not changed, trying again");
        }
    }
}

/// Transfers leadership before this manager is demoted. After the demotion the others would reject
/// its messages, blocking all writes until they elect a new leader.
///
/// # Errors
/// Another manager is now the leader, so the caller must retry. If none takes over, this one can be
/// demoted anyway.
pub(crate) async fn transfer_leadership_first(
    raft: &Raft,
    demoted: NodeId,
) -> Result<(), ApiError> {
    let status = raft.status();
    if status.node != demoted || !matches!(status.leadership, Leadership::Leader { .. }) {
        return Ok(());
    }

    match raft.transfer_leader().await {
        Ok(leader) => {
            let state = raft.state().borrow().clone();
            let leader = state.host(leader);
            let demoted = state.host(demoted);
            let message = format!("{leader} is the leader now, because {demoted} is being demoted");
            Err(ApiError::unavailable(message))
        }
        Err(error) => {
            tracing::warn!(%error, "leadership was not transferred before the demotion");
            Ok(())
        }
    }
}

/// The warnings for a user who has just demoted the manager `former`, one per line: that the
/// cluster can no longer tolerate a failure, and which nodes are stranded.
pub(crate) fn warning(raft: &Raft, former: NodeId) -> String {
    let state = raft.state().borrow().clone();
    let mut warnings = Vec::from_iter(quorum_ahead(&state, &raft.status()).warning());
    warnings.extend(state.stranding_warnings(former));
    warnings.join("\n")
}

/// The quorum once all pending membership changes are done, counting only responsive managers.
fn quorum_ahead(state: &State, status: &Status) -> Quorum {
    let mut candidates = candidates(state, status);
    for candidate in &mut candidates {
        candidate.up &= managers::silence(status, candidate.node).is_none();
    }
    Quorum::projected(&candidates, &raft_members(state, status))
}

/// All nodes, with the facts that matter for voting. A node without a known address is left out.
fn candidates(state: &State, status: &Status) -> Vec<VoterCandidate> {
    let nodes = state.nodes().filter_map(|node| {
        let advertised = SocketAddr::new(node.facts.address, node.facts.port).to_string();
        let known = status.voters.get(&node.id).or_else(|| status.learners.get(&node.id));
        let address = match (node.facts.port, known) {
            (0, None) => return None,
            (0, Some(known)) => known.clone(),
            (_, _) => advertised,
        };

        let silence = status.silent.get(&node.id).map(|silence| silence.lasts);
        let lost_after = state.timings().leases.down_after();
        // A manager that has moved will respond again once Raft has its new address.
        let is_lost = silence >= Some(lost_after) && known == Some(&address);
        let is_lost = is_lost && node.role == Role::Manager;
        let up = node.up && !is_lost && !is_in_doubt(state, status, node.id);
        Some(VoterCandidate { node: node.id, address, up, role: node.role })
    });
    nodes.collect()
}

/// Whether the node is a demoted manager that's unresponsive but still marked up. It keeps its vote
/// as if it were down, because the leader takes a few seconds to notice a dead node.
fn is_in_doubt(state: &State, status: &Status, node: NodeId) -> bool {
    let has_address = status.voters.get(&node).is_some_and(|address| !address.is_empty());
    let found = state.node(node).filter(|found| found.up && found.role == Role::Worker);
    found.is_some() && has_address && status.silent.contains_key(&node)
}

fn raft_members(state: &State, status: &Status) -> RaftMembers {
    let mut voters = status.voters.clone();
    for (node, address) in &mut voters {
        // Core would delete a lost voter's address. Hide it from core, so that Raft keeps it in
        // case the node comes back.
        if is_in_doubt(state, status, *node) {
            address.clear();
        }
    }
    RaftMembers {
        voters,
        learners: status.learners.clone(),
        changing: status.changing.clone(),
        leader: status.node,
        caught_up: status.caught_up(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::{cluster_of, hello};
    use std::collections::BTreeMap;
    use warren_core::id::LogIndex;
    use warren_raft::Silence;
    use warren_wire::internal::Hello;

    fn three_managers() -> State {
        cluster_of((1..=3).map(|id| {
            let (key, address) = (format!("key-{id}"), format!("10.0.0.{id}"));
            Hello { address, port: 7400, manager: true, ..hello(&format!("m{id}"), key) }
        }))
    }

    /// The first of three voters is the leader. The third has been unresponsive for `lasts`.
    fn status(lasts: Duration) -> Status {
        let voters = (1..=3).map(|id| (NodeId(id), format!("10.0.0.{id}:7400")));
        let silence = Silence { lasts, why: "no route".to_owned() };
        Status {
            node: NodeId(1),
            store: "memory",
            term: 1,
            leadership: Leadership::Leader { term: 1 },
            last: LogIndex(4),
            applied: LogIndex(4),
            snapshot: LogIndex(0),
            purged: LogIndex(0),
            voters: voters.collect(),
            learners: BTreeMap::new(),
            changing: None,
            followers: BTreeMap::new(),
            silent: BTreeMap::from([(NodeId(3), silence)]),
            fault: None,
            full: None,
        }
    }

    #[test]
    fn follower_that_accepts_no_entries_has_not_caught_up_with_a_short_log() {
        let followers = [(2, 3), (3, 3), (4, 0)].map(|(id, index)| (NodeId(id), LogIndex(index)));
        let status = Status { followers: followers.into(), ..status(Duration::ZERO) };
        assert_eq!(raft_members(&three_managers(), &status).caught_up, [NodeId(2)].into());
    }

    #[test]
    fn unresponsive_manager_is_down_even_if_its_node_is_up() {
        let state = three_managers();
        let lost = |status: &Status| {
            let all = candidates(&state, status).into_iter().filter(|candidate| !candidate.up);
            all.map(|candidate| candidate.node).collect::<Vec<_>>()
        };
        let (none, third) = (Vec::new(), vec![NodeId(3)]);
        for (secs, may_fail, expected) in [(0, 1, &none), (2, 0, &none), (9, 0, &third)] {
            let status = status(Duration::from_secs(secs));
            assert_eq!(quorum_ahead(&state, &status).may_fail(), may_fail, "after {secs}s");
            assert_eq!(lost(&status), *expected, "after {secs}s");
        }
        let mut moved = status(state.leases().down_after());
        moved.voters.insert(NodeId(3), "10.0.0.9:7400".to_owned());
        assert!(lost(&moved).is_empty(), "Raft calls the former address");
    }
}
