//! The effect of a rollout on clients: the fraction of DNS answers that point to a task that isn't
//! serving.

use crate::cluster::Cluster;
use crate::world::Answers;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use warren_core::id::RevisionNumber;
use warren_core::units::Weight;

/// All traffic, in this file's fixed-point unit.
const WHOLE: u64 = 1_000_000;

/// The effect of a simulated rollout on clients.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Risk {
    /// The lost traffic as a duration. Half of the traffic lost for four seconds counts as two
    /// seconds.
    pub lost: Duration,
    /// The largest fraction of the traffic that was lost at one moment.
    pub worst: Weight,
    /// The traffic to the new revision, as a duration in the same way.
    pub met_new: Duration,
}

/// The sums behind a [`Risk`].
#[derive(Clone, Debug, Default)]
pub(super) struct RiskMeter {
    lost: u64,
    worst: u64,
    met_new: u64,
}

/// The quality of the DNS answers at one moment, in parts of [`WHOLE`].
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Sample {
    lost: u64,
    met_new: u64,
}

impl Sample {
    fn of(answers: &Answers, cluster: &Cluster, new_revision: RevisionNumber) -> Self {
        let mut sample = Self::default();
        if answers.tasks.is_empty() {
            return Self { lost: WHOLE, ..sample };
        }

        let mut task_counts: BTreeMap<RevisionNumber, u64> = BTreeMap::new();
        for revision in answers.tasks.values() {
            *task_counts.entry(*revision).or_default() += 1;
        }

        let split = answers.view.services.values().next();
        let weights = split.map(|split| split.weights.as_slice()).unwrap_or_default();
        let share = |revision: &RevisionNumber| match weights {
            [] => task_counts.get(revision).copied().unwrap_or(0),
            weights => {
                let found = weights.iter().find(|(weighted, _)| weighted == revision);
                found.map_or(0, |(_, weight)| u64::from(weight.per_mille()))
            }
        };

        // A revision's share is divided equally among its tasks.
        let total_share: u64 = task_counts.keys().map(share).sum();
        for (task, revision) in &answers.tasks {
            let divisor = task_counts.get(revision).copied().unwrap_or(1) * total_share.max(1);
            let task_share = share(revision) * WHOLE / divisor.max(1);
            let container = cluster.world.containers.get(task);
            if !container.is_some_and(|container| container.ready) {
                sample.lost += task_share;
            } else if *revision == new_revision {
                sample.met_new += task_share;
            }
        }
        sample
    }
}

impl RiskMeter {
    /// Measures the current DNS answers, on average over all nodes that have power.
    pub(super) fn sample(&self, cluster: &Cluster, new: RevisionNumber) -> Sample {
        let mut sample = Sample::default();
        let mut nodes = 0;
        // Most nodes have the same answers.
        let mut measured: Vec<(&Arc<Answers>, Sample)> = Vec::new();
        for node in cluster.world.nodes.values().filter(|node| node.up) {
            let answers = &node.resolver.answers;
            let known = measured.iter().find(|(known, _)| Arc::ptr_eq(known, answers));
            let of_node =
                known.map_or_else(|| Sample::of(answers, cluster, new), |(_, of_node)| *of_node);
            if known.is_none() {
                measured.push((answers, of_node));
            }
            sample.lost += of_node.lost;
            sample.met_new += of_node.met_new;
            nodes += 1;
        }

        let nodes = nodes.max(1);
        Sample { lost: sample.lost / nodes, met_new: sample.met_new / nodes }
    }

    /// Adds a measurement that was valid for `span`.
    pub(super) fn add(&mut self, sample: Sample, span: Duration) {
        let ms = warren_core::time::millis(span);
        self.lost = self.lost.saturating_add(sample.lost.saturating_mul(ms));
        self.met_new = self.met_new.saturating_add(sample.met_new.saturating_mul(ms));
        if ms > 0 {
            self.worst = self.worst.max(sample.lost);
        }
    }

    pub(super) fn risk(&self) -> Risk {
        let part = u32::try_from(self.worst).unwrap_or(u32::MAX);
        Risk {
            lost: Duration::from_millis(self.lost / WHOLE),
            worst: Weight::carried_by(part, 1_000_000),
            met_new: Duration::from_millis(self.met_new / WHOLE),
        }
    }
}
