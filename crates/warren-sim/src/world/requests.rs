//! The requests of clients to published ports, and what the proxies of simulated nodes count. As on
//! a real node, core's [`Route`](warren_core::traffic::route::Route) chooses the task for each
//! request.

use super::World;
use super::state::{PAGES, Page, PageHistory, Requests, ResponseFault};
use crate::fault::Answering;
use std::collections::{BTreeMap, BTreeSet};
use std::mem::discriminant;
use std::sync::Arc;
use std::time::Duration;
use warren_core::analysis::judge::{CELL, History, Recorder};
use warren_core::analysis::request_counts::{
    Counts, EndpointCounts, Relapse, RepeatFilter, Request, RequestOutcome, ServiceCounts,
    TaskCounts,
};
use warren_core::id::{NodeId, RevisionNumber, TaskId};
use warren_core::spec::ServiceName;
use warren_core::traffic::route::{Backend, Caller, Draw, Route, Routes, Turns};

/// The minimum and maximum response time of a healthy task, in microseconds.
const RESPONSE_US_MIN: u64 = 10_000;
const RESPONSE_US_MAX: u64 = 40_000;
/// How long an error takes. Failing is usually much faster than doing the work.
const FAILURE_LATENCY: Duration = Duration::from_millis(1);

/// How long proxies wait for a response. A request that would take longer hangs.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(60);

/// A task's response to one request.
struct Response {
    outcome: RequestOutcome,
    /// The HTTP status of an unsuccessful response, and otherwise 0.
    status: u16,
    latency: Duration,
}

impl World {
    /// Sets how the tasks of a revision respond to requests.
    pub(crate) fn answer(
        &mut self,
        revision: RevisionNumber,
        path: Option<String>,
        how: Answering,
    ) {
        let faults = &mut self.requests.faults;
        let is_replaced = |known: &ResponseFault| {
            known.revision == revision
                && known.path == path
                && discriminant(&known.how) == discriminant(&how)
        };
        faults.retain(|known| !is_replaced(known));
        faults.push(ResponseFault { revision, path, how });
    }

    /// What the proxy of a node has counted in one cell.
    pub(crate) fn count_requests(&mut self, id: NodeId) -> Vec<ServiceCounts> {
        let node_count = self.nodes.values().filter(|node| node.up).count() as f64;
        if !self.nodes.get(&id).is_some_and(|node| node.up) {
            return Vec::new();
        }

        let pages = self.arrivals(node_count);
        let Some(node) = self.nodes.get(&id) else { return Vec::new() };
        let answers = Arc::clone(&node.resolver.answers);
        let routes = Routes::new(&answers.view, id, &BTreeSet::new());
        // Clients use one port of each service.
        let routes: BTreeMap<&ServiceName, &Arc<Route>> =
            routes.iter().map(|route| (&route.service, route)).collect();

        let mut counts = Vec::new();
        for route in routes.into_values() {
            counts.push(self.send_requests(id, route, &pages));
        }
        if self.requests.are_remembered {
            for service_counts in &counts {
                self.record_history(id, service_counts);
            }
        }
        counts
    }

    /// A node's request history for a service.
    pub(crate) fn history(&self, node: NodeId, service: &ServiceName) -> Option<&History> {
        let recorder = self.requests.recorders.get(&(node, service.clone()));
        recorder.map(Recorder::history)
    }

    fn record_history(&mut self, node: NodeId, counts: &ServiceCounts) {
        let service = self.state.service_named(&counts.service);
        let stable = service.and_then(|service| service.stable);
        let key = (node, counts.service.clone());
        let recorder = self.requests.recorders.entry(key).or_default();
        for task in &counts.tasks {
            let mut judged = task.counts.clone();
            judged.subtract(&task.repeats);
            recorder.add(task.task, &judged, stable == Some(task.revision));
        }
        recorder.end_cell();
    }

    /// The pages that are requested from one of `node_count` nodes in a cell.
    fn arrivals(&mut self, node_count: f64) -> Vec<Page> {
        let Self { requests, rng, .. } = self;
        let mut count = |per_second: f64| {
            let mean = per_second * CELL.as_secs_f64() / node_count;
            // Stochastic rounding keeps the average right.
            let mean = mean + rng.between(0, 999) as f64 / 1000.0;
            (1_u32..).take_while(|count| f64::from(*count) <= mean).count()
        };

        let mut pages = match &requests.client {
            Some(client) => vec![client.page.clone(); count(client.per_second)],
            None => Vec::new(),
        };
        for _ in 0..count(requests.per_second) {
            // A weighted choice: the percentages add up to 100.
            let mut draw = rng.between(0, 99);
            for (page, (_, percent)) in requests.pages.iter().zip(PAGES) {
                if draw < percent {
                    pages.push(page.clone());
                    break;
                }
                draw -= percent;
            }
        }

        rng.shuffle(&mut pages);
        pages
    }

    fn send_requests(&mut self, node: NodeId, route: &Route, pages: &[Page]) -> ServiceCounts {
        let mut tasks: BTreeMap<TaskId, TaskCounts> = BTreeMap::new();
        for Page { path, endpoint } in pages {
            let Some(backend) = self.choose_backend(node, route) else { break };
            let Response { outcome, status, latency } = self.serve_request(&backend, path);

            let task_counts = tasks.entry(backend.task).or_insert_with(|| TaskCounts {
                task: backend.task,
                revision: backend.revision,
                in_flight: 0,
                counts: Counts::default(),
                endpoints: Vec::new(),
                repeats: Counts::default(),
            });
            if latency >= RESPONSE_TIMEOUT {
                task_counts.counts.hanging += 1;
                continue;
            }
            let mut counts = Counts::default();
            counts.record(outcome);
            counts.latency.record(latency);
            task_counts.counts.merge(&counts);
            if self.is_repeat(node, route, &backend, path, outcome) {
                task_counts.repeats.merge(&counts);
                continue;
            }

            // Outside a rollout, only errors and lost pages are counted per endpoint.
            let relapse = self.note_outcome(path, status);
            let is_lost =
                outcome == RequestOutcome::ClientError && self.requests.worked.contains_key(path);
            if route.incoming.is_none() && !outcome.is_error() && !is_lost {
                continue;
            }

            let Some(endpoint) = endpoint else { continue };
            match task_counts.endpoints.iter_mut().find(|entry| entry.endpoint == *endpoint) {
                Some(entry) => {
                    entry.counts.merge(&counts);
                    entry.status = entry.status.max(status);
                    entry.relapse = Relapse::merge(entry.relapse, relapse);
                }
                None => task_counts.endpoints.push(EndpointCounts {
                    endpoint: endpoint.clone(),
                    counts,
                    status,
                    relapse,
                }),
            }
        }

        ServiceCounts {
            service: route.service.clone(),
            split_epoch: route.split_epoch,
            span: CELL,
            tasks: tasks.into_values().collect(),
        }
    }

    /// Remembers when a page has worked, as if all proxies shared one filter. `status` is 0 for a
    /// success.
    fn note_outcome(&mut self, path: &Arc<str>, status: u16) -> Option<Relapse> {
        let now = self.now;
        if status == 0 {
            self.requests
                .worked
                .insert(Arc::clone(path), PageHistory { worked_at: now, failed_at: None });
        }
        if status != 500 {
            return None;
        }

        let history = self.requests.worked.get_mut(path)?;
        let failed_at = *history.failed_at.get_or_insert(now);
        Some(Relapse {
            count: 1,
            worked_ago: Duration::from_millis(now - history.worked_at),
            failing_for: Duration::from_millis(now - failed_at),
        })
    }

    fn choose_backend(&mut self, node: NodeId, route: &Route) -> Option<Backend> {
        let random = self.rng.draw();
        let turns = self.requests.turns.entry(node).or_insert_with(|| Turns::new(random));
        let draw = Draw { turn: turns.current(route.series()), random };
        turns.advance();

        // Each request comes from a different client.
        let [a, b, c, d, ..] = random.to_le_bytes();
        let caller = Caller { new_id: Some(random), ..Caller::at([a, b, c, d].into()) };
        route.choose(draw, &caller, |_| true, |_| 0).copied()
    }

    /// Passes a request of the one persistent client through the node's filter. All other clients
    /// only come once.
    fn is_repeat(
        &mut self,
        node: NodeId,
        route: &Route,
        backend: &Backend,
        target: &str,
        outcome: RequestOutcome,
    ) -> bool {
        if self.requests.client.as_ref().is_none_or(|client| *client.page.path != *target) {
            return false;
        }

        let filter =
            self.requests.repeats.entry(node).or_insert_with(|| RepeatFilter::new(node.0).into());
        let request = Request { client: [192, 0, 2, 1].into(), method: "GET", target };
        if outcome == RequestOutcome::Ok {
            filter.record_success(&route.service, &request, 0);
        }
        outcome == RequestOutcome::ServerError
            && filter.record_failure(&route.service, backend.revision, &request)
    }

    /// How a task responds to one request.
    fn serve_request(&mut self, backend: &Backend, path: &str) -> Response {
        let Requests { faults, outliers, first_requests, .. } = &mut self.requests;
        let mut latency = Duration::from_micros(self.rng.between(RESPONSE_US_MIN, RESPONSE_US_MAX));
        let mut fail_per_mille = outliers.get(&backend.task).map_or(0, |percent| percent * 10);
        let mut reject_per_mille = 0_u64;

        // How much of its warm-up the task has completed, from 0 to 1.
        let mut warm_up_progress = |time: Duration| {
            let age = self.now - *first_requests.entry(backend.task).or_insert(self.now);
            Duration::from_millis(age).div_duration_f64(time).min(1.0)
        };
        let applies = |fault: &&ResponseFault| {
            fault.revision == backend.revision
                && fault.path.as_deref().is_none_or(|only| only == path)
        };
        for fault in faults.iter().filter(applies) {
            match fault.how {
                Answering::Fail(share) => {
                    fail_per_mille = fail_per_mille.max(share.per_mille().into())
                }
                Answering::Reject(share) => {
                    reject_per_mille = reject_per_mille.max(share.per_mille().into())
                }
                Answering::Slow(times) => {
                    latency = latency.saturating_mul(times).min(RESPONSE_TIMEOUT)
                }
                Answering::Jit(times, time) => {
                    let cold = latency.saturating_mul(times).min(RESPONSE_TIMEOUT);
                    latency = cold.mul_f64(1.0 - warm_up_progress(time)).max(latency);
                }
                Answering::Cache(times, time) if warm_up_progress(time) < 1.0 => {
                    latency = latency.saturating_mul(times)
                }
                Answering::Cache(..) => {}
            }
        }

        let draw = self.rng.between(1, 1000);
        if !self.containers.get(&backend.task).is_some_and(|container| container.ready) {
            Response { outcome: RequestOutcome::Connect, status: 0, latency }
        } else if draw <= fail_per_mille.into() {
            Response { outcome: RequestOutcome::ServerError, status: 500, latency: FAILURE_LATENCY }
        } else if draw + reject_per_mille > 1000 {
            Response { outcome: RequestOutcome::ClientError, status: 404, latency: FAILURE_LATENCY }
        } else {
            Response { outcome: RequestOutcome::Ok, status: 0, latency }
        }
    }
}
