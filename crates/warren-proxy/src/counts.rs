//! Aggregates the threads' counters: as deltas for the leader, and as running totals for
//! Prometheus.

use crate::history::Histories;
use crate::threads::{Endpoints, TaskReport, Usage};
use std::collections::BTreeMap;
use warren_core::analysis::judge::History;
use warren_core::analysis::request_counts::{Counts, TaskCounts};
use warren_core::id::{RevisionNumber, TaskId};
use warren_core::spec::ServiceName;
use warren_core::traffic::TrafficView;
use warren_wire::convert::request_counts::render;
use warren_wire::internal::TaskRequests;

/// The threads' cumulative counters.
pub(crate) type Counted = BTreeMap<ServiceName, BTreeMap<TaskId, TaskReport>>;

/// Totals for the requests that the data plane has forwarded.
#[derive(Default)]
pub(crate) struct Totals {
    /// The previous snapshot of the threads' counters.
    last: Counted,
    /// Cumulative usage per revision. A revision stays listed after it leaves the traffic data,
    /// until the threads forget its tasks, because their last streams may run much longer.
    pub(crate) revisions: BTreeMap<(ServiceName, RevisionNumber), Usage>,
    histories: Histories,
    /// The requests of every service since somebody last took them.
    pub(crate) recent: BTreeMap<ServiceName, Counts>,
}

impl Totals {
    /// Updates the totals from the counts of the threads. Returns the requests since the last call,
    /// for the services in `wanted`. Call this every [`CELL`](warren_core::analysis::judge::CELL).
    pub(crate) fn update(
        &mut self,
        new_counts: Counted,
        mut endpoints: Endpoints,
        view: &TrafficView,
        wanted: &BTreeMap<ServiceName, u64>,
    ) -> BTreeMap<ServiceName, Vec<TaskRequests>> {
        // `in_flight` is a gauge, so it's summed afresh.
        for total in self.revisions.values_mut() {
            total.in_flight = 0;
        }

        let mut deltas: BTreeMap<_, Vec<_>> = BTreeMap::new();
        let mut repeats = std::mem::take(&mut endpoints.repeats);
        let zero = Usage::default();
        for (name, tasks) in &new_counts {
            let old_tasks = self.last.get(name);
            let mut endpoints = endpoints.take(name);
            let stable = view.services.get(name).and_then(|service| service.stable);

            for (&task, report) in tasks {
                let revision = report.revision;
                let old_report = old_tasks.and_then(|tasks| tasks.get(&task));
                let delta =
                    report.usage.since(old_report.map_or(&zero, |old_report| &old_report.usage));
                self.revisions.entry((name.clone(), revision)).or_default().add(&delta);

                let counts = delta.counts();
                let has_changed = counts != Counts::default();
                let repeats = repeats.remove(&task).unwrap_or_default();
                if has_changed {
                    self.recent.entry(name.clone()).or_default().merge(&counts);
                    let mut without_repeats = counts.clone();
                    without_repeats.subtract(&repeats);
                    self.histories.add(name, task, &without_repeats, stable == Some(revision));
                }

                let in_flight = delta.in_flight;
                if wanted.contains_key(name) && (has_changed || in_flight > 0) {
                    let endpoints = endpoints.remove(&task).unwrap_or_default();
                    let counts =
                        TaskCounts { task, revision, in_flight, counts, endpoints, repeats };
                    deltas.entry(name.clone()).or_default().push(render(&counts));
                }
            }
        }

        let has_tasks = |name: &ServiceName, revision: RevisionNumber| {
            let tasks = new_counts.get(name);
            tasks.is_some_and(|tasks| tasks.values().any(|task| task.revision == revision))
        };
        self.revisions.retain(|(name, revision), _| {
            is_in_view(view, name, *revision) || has_tasks(name, *revision)
        });

        self.histories.end_cell(view);
        self.last = new_counts;
        deltas
    }

    /// A service's request history, or `None` once the rollout's new revision has received
    /// requests, because the leader needs the period before that. Requests from an earlier attempt
    /// of the rollout don't count.
    pub(crate) fn history(&self, service: &ServiceName, view: &TrafficView) -> Option<&History> {
        let incoming = view.services.get(service).and_then(|traffic| traffic.incoming);
        let has_begun = incoming.is_some_and(|new| {
            is_in_view(view, service, new) && self.revisions.contains_key(&(service.clone(), new))
        });
        if has_begun { None } else { self.histories.get(service) }
    }
}

/// Whether a revision of a service is in the traffic data.
fn is_in_view(view: &TrafficView, name: &ServiceName, revision: RevisionNumber) -> bool {
    let service = view.services.get(name);
    service.is_some_and(|service| {
        service.endpoints.iter().any(|endpoint| endpoint.revision == revision)
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::Arc;
    use std::time::Duration;
    use warren_core::analysis::request_counts::Histogram;
    use warren_core::id::NodeId;
    use warren_core::traffic::{Endpoint, ServiceTraffic};

    fn web() -> ServiceName {
        ServiceName::parse("web").unwrap()
    }

    fn view(revisions: &[u32]) -> TrafficView {
        let endpoint = |revision: &u32| Endpoint {
            task: TaskId(u64::from(*revision)),
            revision: RevisionNumber(*revision),
            node: NodeId(1),
            address: [127, 0, 0, 1].into(),
            ready: true,
        };
        let endpoints = revisions.iter().map(endpoint).collect();
        let traffic = ServiceTraffic { endpoints, ..ServiceTraffic::default() };
        TrafficView { services: [(web(), Arc::new(traffic))].into(), ..TrafficView::default() }
    }

    /// Builds counters from `(revision, ok)` pairs: `ok` requests of 1ms to a task numbered like
    /// its revision.
    fn counted(tasks: &[(u32, u32)]) -> Counted {
        let report = |(revision, ok): &(u32, u32)| {
            let (revision, mut usage) = (RevisionNumber(*revision), Usage::default());
            usage.outcomes[2] = u64::from(*ok);
            usage.latency.add(Histogram::bucket(Duration::from_millis(1)), u64::from(*ok));
            (TaskId(revision.0.into()), TaskReport { revision, usage, is_ejected: false })
        };
        [(web(), tasks.iter().map(report).collect())].into()
    }

    #[test]
    fn leader_gets_deltas_and_prometheus_gets_totals() {
        let mut totals = Totals::default();
        let (view, wanted) = (view(&[1, 2]), [(web(), 0)].into());
        let new = |deltas: &BTreeMap<ServiceName, Vec<TaskRequests>>| -> Vec<(u64, u64, u32)> {
            let tasks = deltas.values().flatten();
            tasks.map(|one| (one.task, one.outcomes[0], one.counts.iter().sum())).collect()
        };
        let first = totals.update(counted(&[(1, 5), (2, 1)]), Endpoints::default(), &view, &wanted);
        assert_eq!(new(&first), [(1, 5, 5), (2, 1, 1)]);
        let second =
            totals.update(counted(&[(1, 7), (2, 1)]), Endpoints::default(), &view, &wanted);
        assert_eq!(new(&second), [(1, 2, 2)], "nothing happened at task 2");
        let third = totals.update(
            counted(&[(1, 9), (2, 2)]),
            Endpoints::default(),
            &view,
            &BTreeMap::new(),
        );
        assert!(third.is_empty(), "nobody asked");
        let sums = |total: &Usage| (total.outcomes[2], total.counts().latency.total());
        assert!(totals.revisions.values().map(sums).eq([(9, 9), (2, 2)]));
    }

    #[test]
    fn a_revision_is_forgotten_after_its_last_task() {
        let mut totals = Totals::default();
        let mut after = |tasks: &[(u32, u32)], view: TrafficView| -> Vec<(u32, u64)> {
            totals.update(counted(tasks), Endpoints::default(), &view, &BTreeMap::new());
            let known = totals.revisions.iter();
            known.map(|((_, revision), usage)| (revision.0, usage.outcomes[2])).collect()
        };
        assert_eq!(after(&[(1, 5), (2, 1)], view(&[1, 2])), [(1, 5), (2, 1)]);
        assert_eq!(after(&[(1, 6), (2, 1)], view(&[2])), [(1, 6), (2, 1)], "a stream has ended");
        assert_eq!(after(&[(2, 1)], view(&[2])), [(2, 1)]);
        assert!(after(&[], TrafficView::default()).is_empty());
    }

    #[test]
    fn retried_rollout_gets_the_history() {
        let mut totals = Totals::default();
        let rollout = |revisions: &[u32]| {
            let mut view = view(revisions);
            let web = Arc::make_mut(view.services.get_mut(&web()).unwrap());
            web.incoming = Some(RevisionNumber(2));
            view
        };
        let (both, old) = (rollout(&[1, 2]), rollout(&[1]));
        totals.update(counted(&[(1, 5), (2, 1)]), Endpoints::default(), &both, &BTreeMap::new());
        assert!(totals.history(&web(), &both).is_none(), "the new version has had a request");
        totals.update(counted(&[(1, 5), (2, 1)]), Endpoints::default(), &old, &BTreeMap::new());
        assert!(totals.history(&web(), &old).is_some());
    }
}
