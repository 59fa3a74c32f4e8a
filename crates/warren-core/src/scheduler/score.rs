//! The score of a node. Tasks are spread over the requested failure domains first, then over nodes
//! by revision. After that come the nodes that the group prefers, those with few tasks of the
//! service, those that have its image, and those with the lowest usage. A hash breaks ties, so that
//! services do not all start on the same node. A rollback puts the image before the spread over
//! nodes, and nodes on which the task may not work come last.
//!
//! The scheduler takes nodes from a heap. So while it places tasks, the key of a node may only
//! grow.

use super::node_info::NodeInfo;
use super::{Group, Presence};
use crate::split_mix::mix;
use std::cmp::Reverse;

/// A node that fits. The best candidate is the greatest.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Candidate(Reverse<Key>);

#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Key {
    is_cut_off: bool,
    failed_here: bool,
    is_unproven_platform: bool,
    domains: Vec<u32>,
    delays_rollback: bool,
    same_revision: u32,
    is_far: bool,
    same_service: u32,
    must_pull: bool,
    used_per_mille: u32,
    tie: u64,
    index: usize,
}

impl Candidate {
    pub(super) fn new(
        group: &Group<'_>,
        info: &NodeInfo<'_>,
        index: usize,
        presence: &Presence<'_>,
    ) -> Self {
        let tasks = presence.on(info.node.id);
        let spread = group.placement.spread.iter().zip(&presence.domains);
        let domains = spread.map(|(key, counts)| {
            let value = info.node.labels.get(key).map_or("", String::as_str);
            counts.get(value).copied().unwrap_or(0)
        });
        let must_pull = !group.image.is_cached_on(info.node);

        Self(Reverse(Key {
            is_cut_off: info.is_cut_off,
            failed_here: presence.failed.contains(&info.node.id),
            is_unproven_platform: !group.image.is_proven_on(info.node),
            domains: domains.collect(),
            delays_rollback: must_pull && group.image.is_urgent,
            same_revision: tasks.same_revision,
            is_far: !group.near.contains(&info.node.id),
            same_service: tasks.all,
            must_pull,
            used_per_mille: info.used_per_mille(),
            tie: mix(group.service.0 ^ mix(info.node.id.0)),
            index,
        }))
    }

    pub(super) fn index(&self) -> usize {
        self.0.0.index
    }
}
