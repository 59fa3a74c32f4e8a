//! The managers advertised to nodes and clients, and which of them are responsive.

use std::net::SocketAddr;
use std::time::Duration;
use warren_core::State;
use warren_core::cluster::known_managers::KnownManager;
use warren_core::id::NodeId;
use warren_core::objects::node::{Node, Role};
use warren_raft::{Leadership, Status};
use warren_wire::convert::managers::render;
use warren_wire::v1;

/// How long a manager may be silent before it counts as down. A single message may fail.
const SILENCE_MIN: Duration = Duration::from_secs(1);

/// Why a manager can't be counted on, even if its node is up. `None` if it's responding to the
/// leader.
pub(crate) fn silence(status: &Status, manager: NodeId) -> Option<String> {
    let silence = status.silent.get(&manager).filter(|silence| silence.lasts >= SILENCE_MIN)?;
    let whom = match status.leadership {
        Leadership::None => "this manager",
        Leadership::Leader { .. } | Leadership::Follower { .. } => "the leader",
    };
    Some(format!("has not responded to {whom} for {}s: {}", silence.lasts.as_secs(), silence.why))
}

/// The unresponsive managers, if the rest can't form a quorum.
pub(crate) fn missing(state: &State, status: &Status) -> Vec<String> {
    let is_silent = |id: &NodeId| silence(status, *id).is_some();
    let silent: Vec<_> = status.voters.iter().filter(|(id, _)| is_silent(id)).collect();
    let responsive = status.voters.len() - silent.len();
    if responsive > status.voters.len() / 2 {
        return Vec::new();
    }
    let shown = silent.into_iter().map(|(id, address)| format!("{} ({address})", state.host(*id)));
    shown.collect()
}

/// The leader, as far as this manager knows.
pub(crate) fn leader(status: &Status) -> Option<NodeId> {
    match status.leadership {
        Leadership::None => None,
        Leadership::Leader { .. } => Some(status.node),
        Leadership::Follower { leader } => Some(leader),
    }
}

/// The managers that other nodes and clients trust, with their keys. A manager that was removed or
/// demoted is not in the list, even while it is still a Raft member.
#[must_use]
pub fn known_managers(state: &State, status: &Status) -> Vec<KnownManager> {
    let managers = state.nodes().filter(|node| node.role == Role::Manager);
    managers.filter_map(|node| known(node, status)).collect()
}

/// The nodes that exchange Raft messages: the managers, and demoted managers while they are still
/// Raft members.
#[must_use]
pub fn raft_peers(state: &State, status: &Status) -> Vec<KnownManager> {
    let peers = state.nodes().filter(|node| {
        let counted =
            status.voters.contains_key(&node.id) || status.learners.contains_key(&node.id);
        node.role == Role::Manager || counted
    });
    peers.filter_map(|node| known(node, status)).collect()
}

/// The managers, the CA and the address pool as a message.
pub(crate) fn message(state: &State, status: &Status) -> v1::Managers {
    let managers = known_managers(state, status);
    let ca = state.trust().map(|trust| trust.authority.clone()).unwrap_or_default();
    let pool = state.cluster().map(|cluster| cluster.pool.to_string()).unwrap_or_default();
    v1::Managers { managers: managers.iter().map(render).collect(), ca, pool }
}

/// The list entry of a node. `None` if its address is not known yet.
fn known(node: &Node, status: &Status) -> Option<KnownManager> {
    let voter = status.voters.get(&node.id);
    let counted = voter.or_else(|| status.learners.get(&node.id)).filter(|at| !at.is_empty());
    let advertised = SocketAddr::new(node.facts.address, node.facts.port);
    let address = match node.facts.port {
        0 => counted?.clone(),
        _ => advertised.to_string(),
    };
    Some(KnownManager { node: node.id, address, key: node.key.clone(), votes: voter.is_some() })
}
