//! Compares two states of one cluster.

use super::State;
use crate::id::{NodeId, ServiceId, TaskId};
use crate::spec::AppName;
use imbl::ordmap::DiffItem;
use std::collections::BTreeSet;

/// The records that were created, changed or deleted. This includes the IDs of deleted records.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Changes {
    /// The services whose own record has changed.
    pub services: BTreeSet<ServiceId>,
    /// The nodes whose own record has changed.
    pub nodes: BTreeSet<NodeId>,
    /// The tasks that have changed, each with its service and node, which never change.
    pub tasks: BTreeSet<(TaskId, ServiceId, NodeId)>,
    /// The nodes with a volume whose record has changed.
    pub volumes: BTreeSet<NodeId>,
    /// The apps whose record has changed, which includes their releases.
    pub apps: BTreeSet<AppName>,
}

impl State {
    /// The changes since `earlier`. If this state was derived from it, the cost depends on the
    /// number of changes, not on the size of the state.
    #[must_use]
    pub fn changes_since(&self, earlier: &Self) -> Changes {
        let services = earlier.stored.services.diff(&self.stored.services).map(record);
        let nodes = earlier.stored.nodes.diff(&self.stored.nodes).map(record);
        let tasks = earlier.stored.tasks.diff(&self.stored.tasks).map(record);
        let volumes = earlier.stored.volumes.diff(&self.stored.volumes).map(record);
        let apps = earlier.stored.apps.diff(&self.stored.apps).map(record);
        // A volume may have left its node.
        let homes = volumes.flat_map(|(name, _)| [earlier.volume(name), self.volume(name)]);
        Changes {
            services: services.map(|(id, _)| *id).collect(),
            nodes: nodes.map(|(id, _)| *id).collect(),
            tasks: tasks.map(|(id, task)| (*id, task.service, task.node)).collect(),
            volumes: homes.filter_map(|volume| volume?.node).collect(),
            apps: apps.map(|(name, _)| name.clone()).collect(),
        }
    }
}

/// The new state of a record, or the last one if it was deleted.
fn record<'a, K, V>(item: DiffItem<'a, 'a, K, V>) -> (&'a K, &'a V) {
    match item {
        DiffItem::Add(key, value) | DiffItem::Remove(key, value) => (key, value),
        DiffItem::Update { new, .. } => new,
    }
}

#[cfg(test)]
mod tests {
    use crate::command::{Command, Placing};
    use crate::id::{Generation, RevisionNumber, Slot};
    use crate::state::tests::Feed;
    use std::collections::BTreeSet;

    #[test]
    fn only_changed_records_are_listed() {
        let mut feed = Feed::cluster();
        let (first, second) = (feed.node("a"), feed.node("b"));
        let (web, _other) = (feed.create("web", 1), feed.create("other", 1));
        let before = feed.state.clone();
        assert_eq!(feed.state.changes_since(&before), super::Changes::default());

        let placements = vec![Placing { slot: Slot(1), revision: RevisionNumber(1), node: second }];
        let command = Command::PlaceTasks { service: web, expect: Generation(1), placements };
        feed.apply(command).unwrap();
        let task = feed.state.tasks().next().unwrap().id;
        let changes = feed.state.changes_since(&before);
        assert_eq!(changes.tasks, BTreeSet::from([(task, web, second)]));
        assert!(changes.nodes.contains(&second) && !changes.nodes.contains(&first));
        assert_eq!(before.changes_since(&feed.state), changes, "deleted records are listed too");
    }
}
