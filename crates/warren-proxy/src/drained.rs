//! Detects drained tasks: those that get no new traffic and that no client still uses. The leader
//! can stop them immediately instead of waiting for their address to expire from DNS caches.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::{Duration, Instant};
use warren_core::id::TaskId;
use warren_core::spec::ServiceName;
use warren_core::traffic::TrafficView;

/// Maximum number of tasks per report. The leader stops the rest a little later.
pub(crate) const REPORTED_MAX: usize = 1_000;
/// How long a task is remembered beyond its drain time. The leader will have stopped it by then: it
/// first waits for every node's data plane, which takes no longer than detecting that one is down.
const RETENTION: Duration = Duration::from_secs(60);

/// Marks a task whose DNS history is unknown: any answer since epoch 0 may have included it.
const UNKNOWN: u64 = 0;

/// The tasks in the traffic data, and those that have left it.
#[derive(Default)]
pub(crate) struct Tasks {
    view: Option<Arc<TrafficView>>,
    /// The epoch in which each task first appeared in the view. No earlier DNS answer can have
    /// included it.
    appeared: BTreeMap<TaskId, u64>,
    /// Oldest first.
    departed: VecDeque<DepartedTask>,
}

/// A task that has left the traffic data.
struct DepartedTask {
    task: TaskId,
    service: ServiceName,
    appeared: u64,
    expires_at: Instant,
}

impl Tasks {
    /// Updates the lists from new traffic data.
    pub(crate) fn update(&mut self, view: &Arc<TrafficView>, now: Instant) {
        if self.view.as_ref().is_some_and(|old_view| old_view.epoch > view.epoch) {
            // The epoch went backwards, so this view is from another cluster.
            *self = Self::default();
        }

        // A freshly started process doesn't know which answers its predecessor gave.
        let epoch = if self.view.is_some() { view.epoch } else { UNKNOWN };
        let old_epochs = std::mem::take(&mut self.appeared);
        for endpoint in view.services.values().flat_map(|service| &service.endpoints) {
            let old_epoch = old_epochs.get(&endpoint.task).copied();
            self.appeared.insert(endpoint.task, old_epoch.unwrap_or(epoch));
        }

        if let Some(old_view) = &self.view {
            for (name, service) in &old_view.services {
                for endpoint in &service.endpoints {
                    let task = endpoint.task;
                    if !self.appeared.contains_key(&task) {
                        self.departed.push_back(DepartedTask {
                            task,
                            service: name.clone(),
                            appeared: old_epochs.get(&task).copied().unwrap_or(UNKNOWN),
                            expires_at: now + service.drain + RETENTION,
                        });
                    }
                }
            }
        }

        let appeared = &mut self.appeared;
        self.departed.retain(|departed| match appeared.get_mut(&departed.task) {
            // The task is back. Restore its first epoch, because clients may still have its address
            // cached.
            Some(epoch) => {
                *epoch = departed.appeared;
                false
            }
            None => departed.expires_at > now,
        });

        self.view = Some(view.clone());
    }

    /// The drained tasks, in ascending order. `is_busy` says whether a task has an open request or
    /// connection, and `last_named` returns the latest epoch in which a DNS answer included one of
    /// the service's tasks.
    pub(crate) fn drained(
        &self,
        is_busy: impl Fn(&ServiceName, TaskId) -> bool,
        last_named: impl Fn(&ServiceName) -> u64,
    ) -> Vec<TaskId> {
        let is_drained = |departed: &&DepartedTask| {
            // Waiting for DNS caches is pointless if no other task could take their clients.
            let service = self.view.as_ref().and_then(|view| view.services.get(&departed.service));
            let is_held = service.is_some_and(|service| service.is_held);
            (is_held || departed.appeared > last_named(&departed.service))
                && !is_busy(&departed.service, departed.task)
        };
        // Prefer the newest: the oldest have already been reported.
        let newest = self.departed.iter().rev().filter(is_drained).take(REPORTED_MAX);
        let mut tasks: Vec<_> = newest.map(|departed| departed.task).collect();
        tasks.sort_unstable();
        tasks
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::net::Ipv4Addr;
    use warren_core::id::{NodeId, RevisionNumber};
    use warren_core::traffic::{Endpoint, ServiceTraffic};

    /// A view in which `web` has these tasks and a drain time of ten seconds.
    fn view(epoch: u64, tasks: impl IntoIterator<Item = u64>) -> Arc<TrafficView> {
        let endpoint = |task| Endpoint {
            task: TaskId(task),
            revision: RevisionNumber(1),
            node: NodeId(1),
            address: Ipv4Addr::LOCALHOST,
            ready: true,
        };
        let endpoints = tasks.into_iter().map(endpoint).collect();
        let drain = Duration::from_secs(10);
        let web = ServiceTraffic { endpoints, drain, ..ServiceTraffic::default() };
        let services = [(ServiceName::parse("web").unwrap(), Arc::new(web))].into();
        Arc::new(TrafficView { epoch, services, ..TrafficView::default() })
    }

    /// Applies the views in order and returns the drained tasks after each, assuming none is busy.
    fn after(views: &[Arc<TrafficView>], last_named: u64) -> Vec<Vec<u64>> {
        let (mut tasks, now) = (Tasks::default(), Instant::now());
        let drained = views.iter().map(|view| {
            tasks.update(view, now);
            let drained = tasks.drained(|_, _| false, |_| last_named);
            drained.into_iter().map(|task| task.0).collect()
        });
        drained.collect()
    }

    #[test]
    fn only_tasks_that_no_answer_can_have_named_are_drained() {
        let views = [view(3, [1]), view(4, [1, 2]), view(5, [1, 2, 3]), view(6, [])];
        let [none, first]: [Vec<u64>; 2] = [vec![], vec![2, 3]];
        assert_eq!(after(&views, 0), [none.clone(), none.clone(), none.clone(), first]);
        assert_eq!(after(&views, 3)[3], [2, 3]);
        assert_eq!(after(&views, 4)[3], [3], "task 2 was there when a client asked in epoch 4");
        assert_eq!(after(&views, 5)[3], none);
    }

    #[test]
    fn a_task_is_drained_once_its_last_request_has_ended() {
        let (mut tasks, now) = (Tasks::default(), Instant::now());
        for view in [view(1, []), view(2, [7, 8]), view(3, [])] {
            tasks.update(&view, now);
        }
        assert_eq!(tasks.drained(|_, task| task == TaskId(7), |_| 0), [TaskId(8)]);
        assert_eq!(tasks.drained(|_, _| false, |_| 0), [TaskId(7), TaskId(8)]);
    }

    #[test]
    fn returning_task_is_not_drained_and_keeps_its_first_epoch() {
        let views = [view(1, []), view(2, [7]), view(3, []), view(4, [7]), view(5, [])];
        assert_eq!(after(&views, 0), [vec![], vec![], vec![7], vec![], vec![7]]);
        assert_eq!(after(&views, 2)[4], [0_u64; 0], "a client resolved it in epoch 2");
    }

    #[test]
    fn view_from_another_cluster_resets_the_state() {
        let views = [view(8, []), view(9, [7]), view(2, [7]), view(3, [])];
        assert_eq!(after(&views, 0)[3], [0_u64; 0]);
    }

    #[test]
    fn tasks_expire_and_reports_are_capped() {
        let (mut tasks, now) = (Tasks::default(), Instant::now());
        let many = REPORTED_MAX as u64 + 5;
        for view in [view(1, []), view(2, 0..many), view(3, [])] {
            tasks.update(&view, now);
        }
        let drained = tasks.drained(|_, _| false, |_| 0);
        assert_eq!(drained, (5..many).map(TaskId).collect::<Vec<_>>(), "the newest");
        tasks.update(&view(4, []), now + Duration::from_secs(69));
        assert_eq!(tasks.departed.len(), REPORTED_MAX + 5);
        tasks.update(&view(5, []), now + Duration::from_secs(70));
        assert!(tasks.departed.is_empty());
    }
}
