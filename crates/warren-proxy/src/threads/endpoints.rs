//! Counts requests per HTTP endpoint while a service has a rollout, and errors at all times.

use std::collections::BTreeMap;
use warren_core::analysis::request_counts::{
    Counts, ENDPOINTS_MAX, EndpointCounts, HttpEndpoint, Relapse,
};
use warren_core::id::TaskId;
use warren_core::spec::ServiceName;

/// Maximum number of (task, endpoint) pairs per service in one report. That's five messages to the
/// leader.
const REPORTED_MAX: usize = 2_000;

/// One endpoint's counts, by task.
type Tasks = BTreeMap<TaskId, EndpointCounts>;

/// The requests since the last report.
///
/// The first [`ENDPOINTS_MAX`] endpoints of a service get a slot, which favours busy ones, and each
/// report frees all slots. A slot covers all tasks. Otherwise the stable version, which gets more
/// requests, would run out first, and the two versions' figures wouldn't be comparable.
#[derive(Default)]
pub(crate) struct Endpoints {
    services: BTreeMap<ServiceName, BTreeMap<HttpEndpoint, Tasks>>,
    /// Repeated failures and held requests, which the judges shouldn't see, by task.
    pub(crate) repeats: BTreeMap<TaskId, Counts>,
    /// A scratch buffer, so that requests don't allocate.
    name: String,
}

impl Endpoints {
    /// Where to count a request to a task. `None` if its endpoint has no slot.
    pub(super) fn slot(
        &mut self,
        service: &ServiceName,
        task: TaskId,
        method: &str,
        path: &str,
    ) -> Option<&mut EndpointCounts> {
        HttpEndpoint::write(&mut self.name, method, path);
        if !self.services.contains_key(service) {
            self.services.insert(service.clone(), BTreeMap::new());
        }

        let slots = self.services.get_mut(service)?;
        let name = self.name.as_str();
        let endpoint = match slots.get_key_value(name) {
            Some((known, _)) => known.clone(),
            None if slots.len() < ENDPOINTS_MAX => HttpEndpoint::parse(name)?,
            None => return None,
        };

        let tasks = slots.entry(endpoint.clone()).or_default();
        let empty =
            || EndpointCounts { endpoint, counts: Counts::default(), status: 0, relapse: None };
        Some(tasks.entry(task).or_insert_with(empty))
    }

    /// Merges in another thread's counts.
    pub(super) fn merge(&mut self, other: Self) {
        for (task, more) in other.repeats {
            self.repeats.entry(task).or_default().merge(&more);
        }

        for (service, slots) in other.services {
            let known = self.services.entry(service).or_default();
            for (task, more) in slots.into_values().flatten() {
                let tasks = known.entry(more.endpoint.clone()).or_default();
                let merge = |known: &mut EndpointCounts| {
                    known.counts.merge(&more.counts);
                    known.status = known.status.max(more.status);
                    known.relapse = Relapse::merge(known.relapse, more.relapse);
                };
                tasks.entry(task).and_modify(merge).or_insert(more);
            }
        }
    }

    /// Takes the counts of a service's busiest endpoints, by task.
    pub(crate) fn take(&mut self, service: &ServiceName) -> BTreeMap<TaskId, Vec<EndpointCounts>> {
        let mut slots: Vec<Tasks> =
            self.services.remove(service).unwrap_or_default().into_values().collect();
        let requests = |tasks: &Tasks| tasks.values().map(|task| task.counts.total()).sum::<u64>();
        slots.sort_by_cached_key(|tasks| std::cmp::Reverse(requests(tasks)));

        let mut by_task: BTreeMap<_, Vec<_>> = BTreeMap::new();
        let mut pairs = 0;
        for tasks in slots.into_iter().take(ENDPOINTS_MAX) {
            pairs += tasks.len();
            if pairs > REPORTED_MAX {
                break;
            }
            for (task, counts) in tasks {
                by_task.entry(task).or_default().push(counts);
            }
        }
        by_task
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use warren_core::analysis::request_counts::RequestOutcome;

    #[test]
    fn endpoint_cardinality_is_bounded() {
        let (mut endpoints, web) = (Endpoints::default(), ServiceName::parse("web").unwrap());
        for number in 0..1_000_000_u32 {
            let word =
                number.to_string().bytes().map(|digit| char::from(digit + 49)).collect::<String>();
            let path = if number % 20 == 0 { "checkout" } else { &word };
            if let Some(slot) = endpoints.slot(&web, TaskId(1), "GET", path) {
                slot.counts.record(RequestOutcome::Ok);
            }
        }
        assert_eq!(endpoints.services[&web].len(), ENDPOINTS_MAX);
        let busiest = &endpoints.take(&web)[&TaskId(1)][0];
        assert_eq!(
            (&*busiest.endpoint.to_string(), busiest.counts.total()),
            ("GET /checkout", 50_000)
        );
        assert!(endpoints.services.is_empty());
    }
}
