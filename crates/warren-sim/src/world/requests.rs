//! The requests of clients to published ports, and what the proxies of simulated nodes count. As on a real node, core's
//! [`Route`](warren_core::traffic::route::Route) chooses the task for each request.

use super::World;
use crate::fault::Answering;
use std::collections::{BTreeMap, BTreeSet};
use std::mem::discriminant;
use std::sync::Arc;
use std::time::Duration;
use warren_core::analysis::judge::{CELL, History, Recorder};
use warren_core::analysis::request_counts::{
    Counts, EndpointCounts, HttpEndpoint, RepeatFilter, Request, RequestOutcome, ServiceCounts,
    TaskCounts,
};
use warren_core::id::{NodeId, RevisionNumber, TaskId};
use warren_core::spec::ServiceName;
use warren_core::traffic::route::{Backend, Caller, Draw, Route, Routes, Turns};

/// The minimum and maximum response time of a healthy task, in microseconds.
const RESPONSE_TIME: (u64, u64) = (10_000, 40_000);
/// How long an error takes. Failing is usually much faster than doing the work.
const FAILURE: Duration = Duration::from_millis(1);

/// How long proxies wait for a response. A request that would take longer hangs.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(60);
/// The default number of requests per second to each service with published ports.
const PER_SECOND: f64 = 100.0;
/// The paths that clients request, and the percentage of requests to each.
const PAGES: [(&str, u64); 4] =
    [("/", 55), ("/products/42", 30), ("/search", 12), ("/checkout", 3)];

/// A path, and the endpoint that proxies count it under.
#[derive(Clone, Debug)]
pub(crate) struct Page(Arc<str>, Option<HttpEndpoint>);

impl Page {
    pub(crate) fn new(path: &str) -> Self {
        let mut name = String::new();
        HttpEndpoint::write(&mut name, "GET", path.split('?').next().unwrap_or_default());
        Self(path.into(), HttpEndpoint::parse(&name))
    }
}

/// The requests to published ports, and how tasks respond to them.
#[derive(Clone, Debug)]
pub(crate) struct Requests {
    /// The number of requests per second to each service.
    pub(crate) per_second: f64,
    pages: [Page; PAGES.len()],
    /// One more client, which requests one page at this rate.
    pub(crate) client: Option<(Page, f64)>,
    /// Whether the proxies' reports are lost.
    pub(crate) are_lost: bool,
    turns: BTreeMap<NodeId, Turns>,
    repeats: BTreeMap<NodeId, Arc<RepeatFilter>>,
    /// The paths that have had a successful response.
    worked: BTreeSet<Arc<str>>,
    /// How each revision responds, for one path or all. There's at most one fault of each kind for each.
    faults: Vec<(RevisionNumber, Option<String>, Answering)>,
    /// When each task that's warming up had its first request, in milliseconds.
    first_requests: BTreeMap<TaskId, u64>,
    /// The percentage of requests that fail, for individual tasks.
    pub(crate) outliers: BTreeMap<TaskId, u32>,
    /// Whether proxies keep a request history for each service.
    pub(crate) are_remembered: bool,
    recorders: BTreeMap<(NodeId, ServiceName), Recorder>,
}

impl Default for Requests {
    fn default() -> Self {
        Self {
            per_second: PER_SECOND,
            pages: PAGES.map(|(path, _)| Page::new(path)),
            client: None,
            are_lost: false,
            turns: BTreeMap::new(),
            repeats: BTreeMap::new(),
            worked: BTreeSet::new(),
            faults: Vec::new(),
            first_requests: BTreeMap::new(),
            outliers: BTreeMap::new(),
            are_remembered: false,
            recorders: BTreeMap::new(),
        }
    }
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
        faults.retain(|(of, at, known)| {
            (*of, at, discriminant(known)) != (revision, &path, discriminant(&how))
        });
        faults.push((revision, path, how));
    }

    /// What the proxy of a node has counted in one cell.
    pub(crate) fn count_requests(&mut self, id: NodeId) -> Vec<ServiceCounts> {
        let nodes = self.nodes.values().filter(|node| node.up).count() as f64;
        if !self.nodes.get(&id).is_some_and(|node| node.up) {
            return Vec::new();
        }
        let own = self.arrivals(nodes);
        let Some(node) = self.nodes.get(&id) else { return Vec::new() };
        let answers = Arc::clone(&node.resolver.answers);
        let routes = Routes::new(&answers.view, id, &BTreeSet::new());
        // Clients use one port of each service.
        let routes: BTreeMap<&ServiceName, &Arc<Route>> =
            routes.iter().map(|route| (&route.service, route)).collect();
        let counts = routes.into_values().map(|route| self.send_requests(id, route, &own));
        let counts: Vec<ServiceCounts> = counts.collect();
        if self.requests.are_remembered {
            counts.iter().for_each(|counts| self.remember(id, counts));
        }
        counts
    }

    /// A node's request history for a service.
    pub(crate) fn history(&self, node: NodeId, service: &ServiceName) -> Option<&History> {
        let recorder = self.requests.recorders.get(&(node, service.clone()));
        recorder.map(Recorder::history)
    }

    fn remember(&mut self, node: NodeId, counts: &ServiceCounts) {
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

    /// The pages that are requested from one of `nodes` in a cell.
    fn arrivals(&mut self, nodes: f64) -> Vec<Page> {
        let Self { requests, rng, .. } = self;
        let mut count = |per_second: f64| {
            let mean = per_second * CELL.as_secs_f64() / nodes;
            // Stochastic rounding keeps the average right.
            let mean = mean + rng.between(0, 999) as f64 / 1000.0;
            (1_u32..).take_while(|count| f64::from(*count) <= mean).count()
        };
        let client = requests.client.iter();
        let mut pages: Vec<_> =
            client.flat_map(|(page, rate)| vec![page.clone(); count(*rate)]).collect();
        for _ in 0..count(requests.per_second) {
            let mut draw = rng.between(0, 99);
            let is_it =
                |(_, share): &(_, u64)| draw.checked_sub(*share).map(|rest| draw = rest).is_none();
            pages.extend(PAGES.iter().position(is_it).map(|at| requests.pages[at].clone()));
        }
        rng.shuffle(&mut pages);
        pages
    }

    fn send_requests(&mut self, node: NodeId, route: &Route, pages: &[Page]) -> ServiceCounts {
        let mut tasks: BTreeMap<TaskId, TaskCounts> = BTreeMap::new();
        for Page(path, endpoint) in pages {
            let random = self.rng.draw();
            let turns = self.requests.turns.entry(node).or_insert_with(|| Turns::new(random));
            let draw = Draw { turn: turns.current(route.series()), random };
            turns.advance();
            // Each request comes from a different client.
            let [a, b, c, d, ..] = draw.random.to_le_bytes();
            let caller = Caller { new_id: Some(draw.random), ..Caller::at([a, b, c, d].into()) };
            let Some(to) = route.choose(draw, &caller, |_| true, |_| 0) else { break };
            let (outcome, status, took) = self.serve_request(to, path);
            let counted = tasks.entry(to.task).or_insert_with(|| TaskCounts {
                task: to.task,
                revision: to.revision,
                in_flight: 0,
                counts: Counts::default(),
                endpoints: Vec::new(),
                repeats: Counts::default(),
            });
            if took >= RESPONSE_TIMEOUT {
                counted.counts.hanging += 1;
                continue;
            }
            let mut counts = Counts::default();
            counts.record(outcome);
            counts.latency.record(took);
            counted.counts.merge(&counts);
            if self.is_repeat(node, route, to, path, outcome) {
                counted.repeats.merge(&counts);
                continue;
            }
            if outcome == RequestOutcome::Ok {
                self.requests.worked.insert(Arc::clone(path));
            }
            let is_lost =
                outcome == RequestOutcome::ClientError && self.requests.worked.contains(path);
            if route.incoming.is_none() && !outcome.is_error() && !is_lost {
                continue;
            }

            let Some(endpoint) = endpoint else { continue };
            match counted.endpoints.iter_mut().find(|known| known.endpoint == *endpoint) {
                Some(known) => {
                    known.counts.merge(&counts);
                    known.status = known.status.max(status);
                }
                None => counted.endpoints.push(EndpointCounts {
                    endpoint: endpoint.clone(),
                    counts,
                    status,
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

    /// Passes a request of the one persistent client through the node's filter. All other clients only come once.
    fn is_repeat(
        &mut self,
        node: NodeId,
        route: &Route,
        to: &Backend,
        target: &str,
        outcome: RequestOutcome,
    ) -> bool {
        if self.requests.client.as_ref().is_none_or(|(page, _)| *page.0 != *target) {
            return false;
        }

        let filter =
            self.requests.repeats.entry(node).or_insert_with(|| RepeatFilter::new(node.0).into());
        let request = Request { client: [192, 0, 2, 1].into(), method: "GET", target };
        if outcome == RequestOutcome::Ok {
            filter.record_success(&route.service, &request);
        }
        outcome == RequestOutcome::ServerError
            && filter.record_failure(&route.service, to.revision, &request)
    }

    /// How a task responds to one request, with which HTTP status if it's unsuccessful, and how long that takes.
    fn serve_request(&mut self, to: &Backend, path: &str) -> (RequestOutcome, u16, Duration) {
        let Requests { faults, outliers, first_requests, .. } = &mut self.requests;
        let mut took = Duration::from_micros(self.rng.between(RESPONSE_TIME.0, RESPONSE_TIME.1));
        let (mut fail, mut reject) =
            (outliers.get(&to.task).map_or(0, |percent| percent * 10), 0_u64);
        let mut warmed = |time: Duration| {
            let age = self.now - *first_requests.entry(to.task).or_insert(self.now);
            Duration::from_millis(age).div_duration_f64(time).min(1.0)
        };
        let applies = |at: &Option<String>| at.as_deref().is_none_or(|at| at == path);
        for (.., how) in faults.iter().filter(|(of, at, _)| *of == to.revision && applies(at)) {
            match *how {
                Answering::Fail(share) => fail = fail.max(share.per_mille().into()),
                Answering::Reject(share) => reject = reject.max(share.per_mille().into()),
                Answering::Slow(times) => took = took.saturating_mul(times).min(RESPONSE_TIMEOUT),
                Answering::Jit(times, time) => {
                    took = took
                        .saturating_mul(times)
                        .min(RESPONSE_TIMEOUT)
                        .mul_f64(1.0 - warmed(time))
                        .max(took)
                }
                Answering::Cache(times, time) if warmed(time) < 1.0 => {
                    took = took.saturating_mul(times)
                }
                Answering::Cache(..) => {}
            }
        }
        let draw = self.rng.between(1, 1000);
        if !self.containers.get(&to.task).is_some_and(|container| container.ready) {
            (RequestOutcome::Connect, 0, took)
        } else if draw <= fail.into() {
            (RequestOutcome::ServerError, 500, FAILURE)
        } else if draw + reject > 1000 {
            (RequestOutcome::ClientError, 404, FAILURE)
        } else {
            (RequestOutcome::Ok, 0, took)
        }
    }
}
