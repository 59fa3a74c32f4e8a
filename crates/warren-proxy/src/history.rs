//! Recent request history per service, which the leader fetches when a rollout starts.

use std::collections::BTreeMap;
use warren_core::analysis::judge::{History, Recorder};
use warren_core::analysis::request_counts::Counts;
use warren_core::id::TaskId;
use warren_core::spec::ServiceName;
use warren_core::traffic::TrafficView;

/// Cap on the combined size of all histories, equivalent to 25 MB. That's half an hour of history
/// for 500 constantly busy tasks.
const SIZE_MAX: usize = 500_000;

/// The histories of the services that got requests in the last half hour.
#[derive(Default)]
pub(crate) struct Histories(BTreeMap<ServiceName, Recorder>);

impl Histories {
    /// Adds the requests to a task since the last call of [`Self::end_cell`]. Add tasks in
    /// ascending order.
    pub(crate) fn add(
        &mut self,
        service: &ServiceName,
        task: TaskId,
        counts: &Counts,
        is_stable: bool,
    ) {
        self.0.entry(service.clone()).or_default().add(task, counts, is_stable);
    }

    /// Closes the current cell for every service, and drops services that are no longer in the
    /// traffic data.
    pub(crate) fn end_cell(&mut self, view: &TrafficView) {
        for recorder in self.0.values_mut() {
            recorder.end_cell();
        }

        let is_used = |service: &ServiceName, recorder: &mut Recorder| {
            view.services.contains_key(service) && recorder.size() > 0
        };
        self.0.retain(is_used);
        self.limit(SIZE_MAX);
    }

    /// A service's history, up to the last completed cell.
    pub(crate) fn get(&self, service: &ServiceName) -> Option<&History> {
        self.0.get(service).map(Recorder::history)
    }

    /// Evicts the largest history if the combined size exceeds the cap, so that the others stay
    /// complete.
    fn limit(&mut self, size_max: usize) {
        let sizes = self.0.iter().map(|(service, recorder)| (recorder.size(), service));
        let total: usize = sizes.clone().map(|(size, _)| size).sum();
        if total <= size_max {
            return;
        }

        let largest = sizes.max().map(|(_, service)| service.clone());
        if let Some(service) = largest {
            tracing::debug!(%service, "too many requests to remember all services");
            self.0.remove(&service);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::Arc;
    use warren_core::analysis::request_counts::RequestOutcome;

    #[test]
    fn unused_services_are_dropped_and_the_largest_history_is_evicted() {
        let name = |name: &str| ServiceName::parse(name).unwrap();
        let (api, web, old) = (name("api"), name("web"), name("old"));
        let services = [&api, &web].map(|service| (service.clone(), Arc::default())).into();
        let view = TrafficView { services, ..TrafficView::default() };
        let mut counts = Counts::default();
        counts.record(RequestOutcome::Ok);
        let mut histories = Histories::default();
        for _ in 0..3 {
            for (service, tasks) in [(&api, 2), (&web, 1), (&old, 5)] {
                (0..tasks).for_each(|task| histories.add(service, TaskId(task), &counts, true));
            }
            histories.end_cell(&view);
        }
        let known = |histories: &Histories| histories.0.keys().cloned().collect::<Vec<_>>();
        assert_eq!(known(&histories), [api, web.clone()]);
        histories.limit(9);
        assert_eq!(known(&histories).len(), 2);
        histories.limit(8);
        assert_eq!(known(&histories), [web]);
    }
}
