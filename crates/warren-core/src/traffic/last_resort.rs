//! Keeps a service reachable while its last task is only suspected.
//!
//! A task normally loses its traffic at the first failed health probe, which is cheap while others
//! can take over. If none can, one slow `pg_isready` would be an outage, so the task keeps its
//! traffic until its check has really failed.

use super::traffic_view::{Endpoint, ServiceTraffic, TrafficView};
use crate::assignment::Assignments;
use crate::converge::TaskStatus;
use crate::id::{RevisionNumber, TaskId};
use crate::observed::Observed;
use crate::smoke::SmokeStatus;
use std::collections::{BTreeMap, BTreeSet};

/// Marks the suspected endpoints as ready if no other would get the traffic.
pub(super) fn keep_last_resort(service: &mut ServiceTraffic, observed: &Observed) {
    let ready = service.endpoints.iter().filter(|endpoint| endpoint.ready);
    let ready: BTreeSet<_> = ready.map(|endpoint| endpoint.revision).collect();

    for index in 0..service.endpoints.len() {
        let heard = observed.tasks.get(&service.endpoints[index].task);
        let Some(suspect) = heard.filter(|heard| heard.is_suspect) else { continue };
        if !ready.iter().any(|revision| may_take_over(service, *revision, &suspect.smoke)) {
            service.endpoints[index].ready = true;
        }
    }
}

/// Whether a ready task of `revision` may take the traffic of a suspected one. A failed page is
/// more than a suspicion, so even a version that has had no visitors yet may then stand in.
fn may_take_over(
    service: &ServiceTraffic,
    revision: RevisionNumber,
    suspect: &SmokeStatus,
) -> bool {
    service.may_replace_suspect_tasks(revision)
        || (suspect.is_outdone && service.stand_ins.contains(&revision))
}

/// Which of a node's own tasks may get traffic. The node applies this at once, even without a
/// leader.
#[must_use]
pub fn local_readiness(
    view: &TrafficView,
    assignments: &Assignments,
    statuses: &BTreeMap<TaskId, TaskStatus>,
) -> BTreeMap<TaskId, bool> {
    let has_substitute = |task: &TaskId, status: &TaskStatus| {
        let service = assignments.get(task).and_then(|assigned| view.services.get(&assigned.name));
        service.is_some_and(|service| {
            let is_ready = |endpoint: &&Endpoint| {
                endpoint.ready && statuses.get(&endpoint.task).is_none_or(|own| own.ready)
            };
            service
                .endpoints
                .iter()
                .filter(is_ready)
                .any(|endpoint| may_take_over(service, endpoint.revision, &status.smoke))
        })
    };

    let is_usable = |task, status: &TaskStatus| {
        status.ready || (status.is_suspect && !has_substitute(task, status))
    };
    statuses.iter().map(|(task, status)| (*task, is_usable(task, status))).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::id::{NodeId, RevisionNumber};
    use crate::observed::TaskObserved;
    use crate::units::Weight;

    #[test]
    fn a_suspected_task_only_keeps_traffic_that_no_other_can_take() {
        let mut observed = Observed::default();
        observed
            .tasks
            .insert(TaskId(1), TaskObserved { is_suspect: true, ..TaskObserved::default() });
        let endpoint = |number: u32, ready| Endpoint {
            task: TaskId(number.into()),
            revision: RevisionNumber(number),
            node: NodeId(1),
            address: number.into(),
            ready,
        };
        let kept = |service: &ServiceTraffic, other_is_ready| {
            let endpoints = vec![endpoint(1, false), endpoint(2, other_is_ready)];
            let mut service = ServiceTraffic { endpoints, ..service.clone() };
            keep_last_resort(&mut service, &observed);
            service.endpoints[0].ready
        };
        let mut service = ServiceTraffic::default();
        assert!(kept(&service, false));
        assert!(!kept(&service, true));

        service.weights = vec![(RevisionNumber(1), Weight::FULL)];
        assert!(kept(&service, true), "v2 may not serve");
        service.stand_ins = vec![RevisionNumber(2)];
        assert!(kept(&service, true), "v2 has never had visitors");
        service.outgoing = Some(RevisionNumber(2));
        assert!(!kept(&service, true), "v2 is on standby");
    }
}
