//! A node is unreachable for minutes while its tasks keep running, and returns with stale tasks.

use crate::history::{Op, perform, secs};
use std::collections::BTreeMap;
use warren_core::id::{NodeId, TaskId};
use warren_core::objects::task::TaskPhase;
use warren_core::spec::UpdateSettings;
use warren_sim::{Cluster, ClusterFault};

/// In seconds: longer than all leases, grace periods, backoffs and warm-ups combined.
const AWAY: u64 = 6 * 60;

/// The running tasks, each with its node.
fn running(cluster: &Cluster) -> BTreeMap<TaskId, NodeId> {
    let running = cluster.state().tasks().filter(|task| task.phase == TaskPhase::Running);
    running.map(|task| (task.id, task.node)).collect()
}

fn settings() -> UpdateSettings {
    UpdateSettings { min_ready: secs(1), ..UpdateSettings::default() }
}

/// What happens while the node is away: nothing, a rollout, a rollout that's still in progress when
/// it returns, or a leader change.
fn meanwhile(cluster: &mut Cluster, seed: u64) {
    cluster.advance(secs(60));
    if seed.is_multiple_of(3) {
        perform(cluster, &Op::Update { image: 2, update: None });
    }
    if seed.is_multiple_of(4) {
        cluster.inject(&ClusterFault::TransferLeadership);
    }
    cluster.advance(secs(AWAY - 60 - 2));
    if seed.is_multiple_of(5) {
        perform(cluster, &Op::Update { image: 3, update: None });
    }
}

// req: C32
#[test]
fn a_node_that_returns_after_minutes_with_old_tasks_costs_no_other_task() {
    for seed in 1..=60 {
        let mut cluster = Cluster::with_managers(3, 3, seed);
        let create = Op::Create { replicas: 6, update: Box::new(settings()) };
        perform(&mut cluster, &create);
        cluster.advance(secs(30));
        let before = running(&cluster);
        assert_eq!(before.len(), 6, "history {seed}");
        let (node, power) = (usize::try_from(seed % 3).unwrap(), seed.is_multiple_of(2));
        let away = cluster.state().nodes().nth(node).unwrap().id;
        cluster.inject(&ClusterFault::NodeLoss { node, power, length: Some(secs(AWAY)) });
        meanwhile(&mut cluster, seed);

        let replaced = running(&cluster);
        assert!(!cluster.state().node(away).unwrap().up, "history {seed}: it is marked down");
        assert!(replaced.values().all(|node| *node != away), "history {seed}: {replaced:?}");
        assert!(replaced.len() >= 6, "history {seed}: {replaced:?}");
        cluster.advance(secs(120));
        assert_eq!(cluster.broken().map(ToString::to_string), None, "history {seed}");
        assert!(cluster.state().node(away).unwrap().up, "history {seed}: it is back");
        let after = running(&cluster);
        if !seed.is_multiple_of(5) {
            assert_eq!(after, replaced, "history {seed}: wanted tasks stay where they were");
        }
        for (task, node) in before.iter().filter(|(_, node)| **node == away) {
            assert!(!after.contains_key(task), "history {seed}: {task} of {node} was given up");
        }
        assert_eq!(cluster.converged(), Ok(()), "history {seed}");
    }
}
