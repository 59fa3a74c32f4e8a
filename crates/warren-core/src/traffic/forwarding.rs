//! Chooses the tasks that the kernel forwards a virtual address to (ADR-027).

use super::traffic_view::{Endpoint, ServiceTraffic, has_weight};
use std::collections::BTreeSet;
use std::net::Ipv4Addr;

/// Scales a revision's weight (at most 1,000) so that it can be divided among its tasks without a
/// noticeable remainder. The weights of a service add up to at most 10⁹, which fits the kernel's
/// 32-bit random numbers.
const SCALE: u32 = 1_000_000;

/// A task that gets new connections to a virtual address.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Forwarded {
    /// The task's address.
    pub address: Ipv4Addr,
    /// Its weight relative to the service's other tasks, at least 1.
    pub weight: u32,
}

/// The tasks that get new connections, with the same weights as in DNS answers. `endpoints` are
/// those of `service` that this node can reach, and `is_ready` says which of them are ready.
///
/// If none is ready, the running tasks of the serving revision are used anyway: the members of a
/// clustered service often have to reach each other before any of them can become ready.
#[must_use]
pub fn forwarded(
    service: &ServiceTraffic,
    endpoints: &[&Endpoint],
    is_ready: impl Fn(&Endpoint) -> bool,
) -> Vec<Forwarded> {
    let ready: BTreeSet<_> = endpoints
        .iter()
        .filter(|endpoint| is_ready(endpoint))
        .map(|endpoint| endpoint.revision)
        .collect();
    let weights = service.usable_weights(|endpoint| ready.contains(&endpoint.revision));

    let candidates =
        || endpoints.iter().copied().filter(|endpoint| has_weight(&weights, endpoint.revision));
    let mut targets: Vec<_> = candidates().filter(|endpoint| is_ready(endpoint)).collect();
    if targets.is_empty() {
        targets =
            candidates().filter(|endpoint| Some(endpoint.revision) == service.stable).collect();
    }
    if targets.is_empty() {
        targets = candidates().collect();
    }

    // Each revision's weight is divided evenly among its tasks.
    let mut task_weights = Vec::new();
    for (revision, weight) in weights.iter() {
        let task_count = targets.iter().filter(|endpoint| endpoint.revision == *revision).count();
        let task_count = u32::try_from(task_count).unwrap_or(SCALE).max(1);
        task_weights.push((*revision, u32::from(weight.per_mille()) * SCALE / task_count));
    }

    let forwarded = targets.iter().map(|endpoint| {
        let weight = task_weights.iter().find(|(revision, _)| *revision == endpoint.revision);
        // There's no entry if the service has no weights, and then all tasks are equal.
        Forwarded { address: endpoint.address, weight: weight.map_or(1, |(_, weight)| *weight) }
    });
    forwarded.collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::id::{NodeId, RevisionNumber, TaskId};
    use crate::units::Weight;

    /// Tasks are `(revision, ready)`, and v1 is stable. Returns each task's percentage of the
    /// connections.
    fn percentages(weights: &[u16], tasks: &[(u32, bool)]) -> Vec<u64> {
        let endpoints = (0_u8..).zip(tasks).map(|(number, &(revision, ready))| Endpoint {
            task: TaskId(number.into()),
            revision: RevisionNumber(revision),
            node: NodeId(1),
            address: [10, 210, 0, number].into(),
            ready,
        });
        let weights = weights.iter().map(|weight| Weight::from_per_mille(*weight).unwrap());
        let service = ServiceTraffic {
            weights: (1..).map(RevisionNumber).zip(weights).collect(),
            stable: Some(RevisionNumber(1)),
            endpoints: endpoints.collect(),
            ..ServiceTraffic::default()
        };
        let all: Vec<_> = service.endpoints.iter().collect();
        let chosen = forwarded(&service, &all, |endpoint| endpoint.ready);
        let total: u64 = chosen.iter().map(|one| u64::from(one.weight)).sum();
        let of = |endpoint: &Endpoint| {
            let found = chosen.iter().find(|one| one.address == endpoint.address);
            found.map_or(0, |one| u64::from(one.weight) * 100 / total)
        };
        service.endpoints.iter().map(of).collect()
    }

    #[test]
    fn connections_follow_the_split_whatever_the_number_of_tasks() {
        let tasks = [(1, true), (1, true), (1, true), (2, true), (2, false)];
        assert_eq!(percentages(&[900, 100], &tasks), [30, 30, 30, 10, 0]);
        assert_eq!(percentages(&[0, 1000], &tasks), [0, 0, 0, 100, 0]);
        assert_eq!(percentages(&[], &tasks), [25, 25, 25, 25, 0]);
    }

    #[test]
    fn without_a_ready_task_the_serving_revision_is_used() {
        assert_eq!(percentages(&[1000, 0], &[(1, false), (2, true)]), [100, 0]);
        assert_eq!(percentages(&[], &[(1, false), (2, false)]), [100, 0]);
        assert_eq!(percentages(&[], &[(2, false), (2, false)]), [50, 50]);
        assert_eq!(percentages(&[1000, 0], &[(2, true)]), [0]);
    }
}
