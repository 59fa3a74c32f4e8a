//! The scheduler: chooses a node for each task. Filters exclude nodes and say why. A score ranks
//! the others.
//!
//! Tasks of one (service, revision) are placed as a group. Nodes are filtered once and then taken
//! from a heap, whose keys only grow while tasks are placed. A group costs O(nodes), and each task
//! O(log nodes).

mod capabilities;
mod constraint;
mod filter;
mod homes;
mod image_fit;
mod node_info;
mod rebalance;
mod score;

pub use capabilities::{Capability, check_capabilities};
pub use constraint::check_constraints;
pub(crate) use constraint::is_met;
pub use filter::{Explain, Obstacle};
pub use homes::{choose_homes, rank_new_homes};
pub(crate) use homes::{first_misfit, linked};
pub(crate) use image_fit::ImageFit;
pub(crate) use node_info::NodeSet;
pub use rebalance::{Improvement, MOVES_MAX, Rebalance, Relocation, SkipReason, rebalance};

use crate::id::{NodeId, RevisionNumber, ServiceId};
use crate::objects::node::Node;
use crate::objects::task::Task;
use crate::spec::{Placement, ServiceSpec, Template};
use crate::state::State;
use std::collections::{BTreeMap, BTreeSet, BinaryHeap};

/// Tasks with the same placement rules.
pub(crate) struct Group<'a> {
    pub(crate) service: ServiceId,
    pub(crate) revision: RevisionNumber,
    pub(crate) template: &'a Template,
    pub(crate) placement: &'a Placement,
    pub(crate) image: ImageFit,
    /// Nodes to prefer. If empty, none is preferred.
    pub(crate) near: BTreeSet<NodeId>,
}

/// The nodes that already run tasks of a service.
#[derive(Default)]
pub(crate) struct Presence<'a> {
    on: BTreeMap<NodeId, NodeTasks>,
    /// The wanted tasks of the service, by the values of the spread labels.
    domains: Vec<BTreeMap<&'a str, u32>>,
    /// The nodes on which the group's revision last failed.
    failed: BTreeSet<NodeId>,
    /// The tasks that run alongside those of the group, by node. Only `max_per_node` counts them.
    beside: BTreeMap<NodeId, u32>,
}

/// The wanted tasks of a service on one node.
#[derive(Clone, Copy, Default)]
struct NodeTasks {
    all: u32,
    /// Those of the group's revision.
    same_revision: u32,
}

impl<'a> Presence<'a> {
    /// Counts `tasks`, which must all belong to the group's service.
    pub(crate) fn of<'t>(
        group: &Group<'_>,
        tasks: impl Iterator<Item = &'t Task>,
        node: impl Fn(NodeId) -> Option<&'a Node>,
    ) -> Self {
        let mut presence = Self {
            domains: vec![BTreeMap::new(); group.placement.spread.len()],
            ..Self::default()
        };
        for task in tasks {
            let Some(place) = node(task.node) else { continue };
            if task.is_wanted() {
                presence.count(group, place, task.revision == group.revision);
            } else if !task.is_live() && task.end_was_failure() && task.revision == group.revision {
                presence.failed.insert(task.node);
            }
        }
        presence
    }

    /// Adds tasks of the service that run alongside those of the group, by their nodes.
    pub(crate) fn beside(mut self, nodes: Vec<NodeId>) -> Self {
        for node in nodes {
            *self.beside.entry(node).or_default() += 1;
        }
        self
    }

    fn count(&mut self, group: &Group<'_>, node: &'a Node, same_revision: bool) {
        let tasks = self.on.entry(node.id).or_default();
        tasks.all += 1;
        tasks.same_revision += u32::from(same_revision);

        for (domain, key) in self.domains.iter_mut().zip(&group.placement.spread) {
            let value = node.labels.get(key).map_or("", String::as_str);
            *domain.entry(value).or_default() += 1;
        }
    }

    /// Removes one wanted task of the group's revision from a node's counts.
    fn uncount(&mut self, group: &Group<'_>, node: &Node) {
        if let Some(tasks) = self.on.get_mut(&node.id) {
            tasks.all = tasks.all.saturating_sub(1);
            tasks.same_revision = tasks.same_revision.saturating_sub(1);
        }

        for (domain, key) in self.domains.iter_mut().zip(&group.placement.spread) {
            let value = node.labels.get(key).map_or("", String::as_str);
            if let Some(count) = domain.get_mut(value) {
                *count = count.saturating_sub(1);
            }
        }
    }

    fn on(&self, node: NodeId) -> NodeTasks {
        self.on.get(&node).copied().unwrap_or_default()
    }

    /// The tasks on a node that count for `max_per_node`.
    fn all_on(&self, node: NodeId) -> u32 {
        self.on(node).all + self.beside.get(&node).copied().unwrap_or_default()
    }
}

/// Chooses nodes for `wanted` tasks of `group` and reserves their resources.
///
/// # Errors
/// If it returns fewer nodes than wanted, the [`Explain`] says why the others do not fit.
pub(crate) fn place<'a>(
    group: &Group<'_>,
    wanted: u32,
    nodes: &mut NodeSet<'a>,
    presence: &mut Presence<'a>,
) -> (Vec<NodeId>, Explain) {
    let mut explain = Explain::default();
    let mut heap = BinaryHeap::new();
    for index in 0..nodes.len() {
        match filter::obstacle(group, nodes.at(index), presence) {
            None => heap.push(score::Candidate::new(group, nodes.at(index), index, presence)),
            Some(obstacle) => explain.add(obstacle),
        }
    }

    let mut chosen_nodes = Vec::new();
    while chosen_nodes.len() < wanted as usize {
        let Some(candidate) = heap.pop() else { break };
        let index = candidate.index();
        if let Some(obstacle) = filter::obstacle(group, nodes.at(index), presence) {
            explain.add(obstacle);
            continue;
        }

        // Placing a task elsewhere in the node's failure domain makes its score stale. If so, it
        // queues again.
        let rescored_candidate = score::Candidate::new(group, nodes.at(index), index, presence);
        if rescored_candidate != candidate {
            heap.push(rescored_candidate);
            continue;
        }

        let node = nodes.at(index).node;
        nodes.reserve(index, group.template);
        let same_revision = true;
        presence.count(group, node, same_revision);
        chosen_nodes.push(node.id);
        heap.push(score::Candidate::new(group, nodes.at(index), index, presence));
    }

    explain.fitting(heap.len());
    (chosen_nodes, explain)
}

/// Reserves the resources of one task of `group` on one node.
///
/// # Errors
/// The reason why the task does not fit there.
pub(crate) fn place_on<'a>(
    group: &Group<'_>,
    node: &'a Node,
    nodes: &mut NodeSet<'a>,
    presence: &mut Presence<'a>,
) -> Result<(), Obstacle> {
    let index = nodes.index_of(node.id).ok_or(Obstacle::Down)?;
    if let Some(obstacle) = filter::obstacle(group, nodes.at(index), presence) {
        return Err(obstacle);
    }
    nodes.reserve(index, group.template);
    let same_revision = true;
    presence.count(group, node, same_revision);
    Ok(())
}

/// The number of tasks of `group` that `max_per_node` still allows, on those of `nodes` that can
/// run one.
pub(crate) fn room_per_limit(
    group: &Group<'_>,
    nodes: &NodeSet<'_>,
    presence: &Presence<'_>,
) -> u32 {
    let limit = group.placement.max_per_node.unwrap_or(u32::MAX);
    let nodes = (0..nodes.len()).map(|index| nodes.at(index));
    let fitting = nodes.filter(|info| filter::obstacle(group, info, presence).is_none());
    let room = fitting.map(|info| limit.saturating_sub(presence.all_on(info.node.id)));
    room.fold(0, u32::saturating_add)
}

/// The open nodes that suit a service's constraints and image. A global service needs a task on
/// each.
pub(crate) fn eligible_nodes(state: &State, spec: &ServiceSpec) -> BTreeSet<NodeId> {
    let image = ImageFit::new(state, &spec.template, &spec.placement);
    let constraints = &spec.placement.constraints;

    // An image that lacks a platform must hold up its rollout, rather than take the service off
    // those nodes.
    let service = state.service_named(&spec.name);
    let tasks = service.into_iter().flat_map(|service| state.tasks_of(service.id));
    let serving: BTreeSet<NodeId> =
        tasks.filter(|task| task.is_routable()).map(|task| task.node).collect();

    let mut eligible = BTreeSet::new();
    for node in state.nodes().filter(|node| node.is_open()) {
        let suits_image = image.allows(node) || serving.contains(&node.id);
        if suits_image && constraints.iter().all(|rule| is_met(rule, node)) {
            eligible.insert(node.id);
        }
    }
    eligible
}

/// The number of tasks that a service with `spec` needs.
pub(crate) fn wanted_tasks(state: &State, spec: &ServiceSpec) -> u32 {
    match spec.mode.replicas() {
        Some(replicas) => replicas,
        None => u32::try_from(eligible_nodes(state, spec).len()).unwrap_or(u32::MAX),
    }
}

#[cfg(test)]
mod tests;
