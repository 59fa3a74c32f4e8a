//! Starts a new epoch: the cluster continues from a backup, or from one of several managers. Later
//! changes, and changes on other managers, are unknown here, and their tasks may still run.

use super::{Now, State};
use crate::command::{Applied, Rejection};
use crate::id::NodeId;
use crate::objects::event::{EventKind, NodeChange};
use crate::objects::node::Role;
use std::sync::Arc;

/// How far IDs, the traffic epoch and the log index jump when an epoch starts. A cluster uses fewer
/// numbers than this between two backups. So nothing created after the backup shares a number with
/// anything new.
pub const EPOCH_GAP: u64 = 1_000_000_000;

/// The first number of a counter in a new epoch, if the counter was at `last`. The number shows
/// that a new epoch has started.
#[must_use]
pub const fn next_epoch_start(last: u64) -> u64 {
    (last / EPOCH_GAP + 1) * EPOCH_GAP
}

impl State {
    /// Continues the cluster with `manager` alone. With `key`, the machine that has this key takes
    /// over as that manager. `expect` is the epoch that the caller wants to end.
    pub(super) fn begin_epoch(
        &mut self,
        now: Now,
        expect: u32,
        manager: NodeId,
        key: Option<String>,
    ) -> Result<Applied, Rejection> {
        let cluster = self.stored.cluster.as_ref();
        let cluster = cluster.filter(|cluster| cluster.epoch == expect).ok_or_else(|| {
            Rejection::Stale(format!("epoch {expect} is not the one that the cluster is in"))
        })?;
        let new_cluster = crate::Cluster { epoch: expect + 1, ..cluster.as_ref().clone() };

        let node = self.node_mut(manager)?;
        node.role = Role::Manager;
        if let Some(key) = key {
            let old_key = std::mem::replace(&mut node.key, key.clone());
            self.by_key.remove(&old_key);
            self.by_key.insert(key, manager);

            // This may be a drill, whose backups must not displace those of the real cluster.
            self.stored.backups.is_paused = self.backup_target().is_some();
        }

        self.stored.cluster = Some(Arc::new(new_cluster));
        self.record(now, EventKind::EpochBegan { epoch: expect + 1, manager });

        let other_managers: Vec<NodeId> = self
            .nodes()
            .filter(|node| node.role == Role::Manager && node.id != manager)
            .map(|node| node.id)
            .collect();
        for id in other_managers {
            self.drop_node(now, id);
        }

        self.stored.last_id = next_epoch_start(self.stored.last_id);
        self.stored.traffic_epoch = next_epoch_start(self.stored.traffic_epoch);
        // Otherwise, machines could join with a token that was revoked after the backup.
        self.stored.join_tokens.clear();
        self.keep_all_copies(now);

        let ids: Vec<NodeId> = self.nodes().map(|node| node.id).collect();
        for id in ids {
            let node = self.node_mut(id)?;
            // Tasks that were placed after the backup have the next addresses. So new tasks start
            // in the other half of the subnet.
            let capacity = node.address_capacity().max(1);
            let first_offset = 2; // After the network's address and the node's own.
            let position = node.cursor.saturating_sub(first_offset);
            node.cursor = first_offset + (position + capacity / 2) % capacity;
        }
        Ok(Applied::Done)
    }

    /// Removes a node, whatever its role and state. Tasks that it may still be running are marked
    /// as lost.
    pub(super) fn drop_node(&mut self, now: Now, id: NodeId) {
        let live_tasks = self.tasks_on(id).filter(|task| task.is_live());
        let live_tasks: Vec<_> = live_tasks.map(|task| task.id).collect();
        let message = format!("node {} was removed", self.host(id));
        for task in live_tasks {
            let end =
                crate::objects::task::TaskEnd { message: message.clone(), ..Default::default() };
            let phase = crate::objects::task::TaskPhase::Lost;
            self.advance_task(now, id, crate::command::TaskEdge { task, phase, end: Some(end) });
        }

        self.record_node(now, id, NodeChange::Removed);
        let removed = self.stored.nodes.remove(&id);
        // The key may already belong to another node, if a machine took over that node's place.
        if let Some(removed) = removed.filter(|removed| self.by_key.get(&removed.key) == Some(&id))
        {
            self.by_key.remove(&removed.key);
        }
        self.stored.traffic_epoch += 1;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::command::{Command, Placing};
    use crate::id::{Generation, RevisionNumber, Slot};
    use crate::objects::credentials::JoinToken;
    use crate::objects::service::Actor;
    use crate::state::tests::Feed;
    use crate::time::WallTime;
    use proptest::prelude::*;
    use std::collections::BTreeMap;

    fn begin(expect: u32, manager: NodeId, key: Option<&str>) -> Command {
        let (key, by) = (key.map(str::to_owned), Actor::named("root".to_owned()));
        Command::BeginEpoch { expect, manager, key, by }
    }

    /// Two managers and a worker, with a task each.
    fn three() -> (Feed, [NodeId; 3]) {
        let mut feed = Feed::cluster();
        let nodes = ["m1", "m2", "w1"].map(|name| feed.node(name));
        for manager in &nodes[..2] {
            let (role, by) = (Role::Manager, Actor::named("root".to_owned()));
            feed.apply(Command::SetRole { node: *manager, role, by }).unwrap();
        }
        let service = feed.create("web", 3);
        let place = |(slot, node)| Placing { slot: Slot(slot), revision: RevisionNumber(1), node };
        let placements = [1, 2, 3].into_iter().zip(nodes).map(place).collect();
        let expect = Generation(1);
        feed.apply(Command::PlaceTasks { service, expect, placements }).unwrap();
        (feed, nodes)
    }

    #[test]
    fn new_epoch_keeps_one_manager_and_reuses_no_ids() {
        let (mut feed, [first, second, worker]) = three();
        let token = JoinToken {
            hash: [1; 32],
            role: Role::Worker,
            labels: BTreeMap::new(),
            expires: WallTime(u64::MAX),
            by: Actor::named("root".to_owned()),
        };
        feed.apply(Command::AddJoinToken { token }).unwrap();
        let before = feed.state.clone();
        assert!(matches!(feed.apply(begin(2, first, None)), Err(Rejection::Stale(_))));
        assert!(feed.apply(begin(1, NodeId(99), None)).is_err());
        feed.apply(begin(1, first, Some("another"))).unwrap();
        assert!(matches!(feed.apply(begin(1, first, None)), Err(Rejection::Stale(_))));
        let state = &feed.state;
        assert_eq!(state.cluster().unwrap().epoch, 2);
        assert_eq!(state.node(first).unwrap().key, "another");
        assert_eq!(state.node_with_key("another").map(|node| node.id), Some(first));
        let restored: State = crate::codec::decode(&crate::codec::encode(state).unwrap()).unwrap();
        assert_eq!(&restored, state, "nodes are found by the same keys after a restart");
        assert!(state.node(second).is_none(), "its log may be ahead, so it is removed");
        assert_eq!(state.join_tokens().len(), 0);
        let live: Vec<_> = state.tasks().filter(|task| task.is_live()).map(|t| t.node).collect();
        assert_eq!(
            live,
            [first, worker],
            "running tasks are adopted, except those of removed nodes"
        );
        assert!(state.traffic_epoch() >= EPOCH_GAP);
        let known: Vec<_> = before.tasks().map(|task| task.address).collect();
        let placing = Placing { slot: Slot(2), revision: RevisionNumber(1), node: worker };
        let service = state.services().next().unwrap().id;
        let (expect, placements) = (Generation(1), vec![placing]);
        let made = feed.apply(Command::PlaceTasks { service, expect, placements });
        let Ok(Applied::Tasks(made)) = made else { panic!("{made:?}") };
        let task = feed.state.task(made[0]).unwrap();
        assert!(task.id.0 > EPOCH_GAP, "{}", task.id);
        let near = known.iter().any(|known| u32::from(task.address) <= u32::from(*known) + 100);
        let worker_subnet = feed.state.node(worker).unwrap().subnet;
        assert!(worker_subnet.contains(&task.address) && !near, "{}", task.address);
    }

    proptest! {
        #[test]
        fn next_epoch_starts_beyond_all_used_numbers(last in 0..1_u64 << 60) {
            let next = next_epoch_start(last);
            prop_assert!(next > last && next.is_multiple_of(EPOCH_GAP) && next - last <= EPOCH_GAP);
            prop_assert!(next_epoch_start(next) > next);
        }
    }
}
