//! Chooses the tasks that the judge compares with each other.

use super::metric::{Sides, TaskRequests};
use crate::id::{NodeId, TaskId};
use std::collections::{BTreeMap, BTreeSet};

/// The number of requests per new task that a proxy needs to be compared on its own. Proxies with
/// fewer are pooled, because most of them would have sent no request to a new task.
const REQUESTS_MIN: u64 = 2;

/// A task whose requests are compared.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct JudgedTask {
    /// The node on which it runs.
    pub node: NodeId,
    /// Whether it runs the new version. Otherwise it runs the stable one.
    pub is_new: bool,
}

/// New tasks, and the stable tasks that they are compared with. No task is in two groups, so the
/// votes of all groups can be multiplied.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(super) struct Group {
    pub(super) new: BTreeSet<TaskId>,
    pub(super) stable: BTreeSet<TaskId>,
}

/// Compares the new tasks of each node with the stable tasks of that node, and with an equal part
/// of the stable tasks on nodes without a new one.
pub(super) fn everywhere(tasks: &BTreeMap<TaskId, JudgedTask>) -> Vec<Group> {
    let (mut groups, others): (Vec<Group>, Vec<Group>) =
        by_node(tasks).into_values().partition(|group| !group.new.is_empty());
    for task in others.into_iter().flat_map(|group| group.stable) {
        if let Some(smallest) = groups.iter_mut().min_by_key(|group| group.stable.len()) {
            smallest.stable.insert(task);
        }
    }

    // If there are fewer stable tasks than nodes with new ones, some nodes share a group.
    let (mut groups, without_stable): (Vec<Group>, Vec<Group>) =
        groups.into_iter().partition(|group| !group.stable.is_empty());
    for unmatched in without_stable {
        if let Some(smallest) = groups.iter_mut().min_by_key(|group| group.new.len()) {
            smallest.new.extend(unmatched.new);
        }
    }
    groups
}

/// Compares new tasks only with the stable tasks of the same node. If the node is to blame, both
/// have the same errors.
pub(super) fn on_same_node(tasks: &BTreeMap<TaskId, JudgedTask>) -> Vec<Group> {
    let groups = by_node(tasks).into_values();
    groups.filter(|group| !group.new.is_empty() && !group.stable.is_empty()).collect()
}

fn by_node(tasks: &BTreeMap<TaskId, JudgedTask>) -> BTreeMap<NodeId, Group> {
    let mut nodes: BTreeMap<NodeId, Group> = BTreeMap::new();
    for (task, judged) in tasks {
        let group = nodes.entry(judged.node).or_default();
        let side = if judged.is_new { &mut group.new } else { &mut group.stable };
        side.insert(*task);
    }
    nodes
}

impl Group {
    /// The requests that each proxy sent to this group. Proxies with few requests are pooled into
    /// one element.
    pub(super) fn requests(&self, proxies: &BTreeMap<NodeId, TaskRequests>) -> Vec<Sides> {
        let requests_min = REQUESTS_MIN * self.new.len() as u64;
        let proxies = proxies.values().map(|tasks| self.sum(tasks));
        let (mut large, small): (Vec<Sides>, Vec<Sides>) =
            proxies.partition(|sides| sides.new.all >= requests_min);

        let mut pooled = Sides::default();
        for sides in &small {
            pooled.add(sides);
        }
        large.push(pooled);
        large
    }

    fn sum(&self, tasks: &TaskRequests) -> Sides {
        let mut sum = Sides::default();
        for task in self.new.iter().filter_map(|id| tasks.get(id)) {
            sum.new.add(&task.new);
        }
        for task in self.stable.iter().filter_map(|id| tasks.get(id)) {
            sum.stable.add(&task.stable);
        }
        sum
    }
}
