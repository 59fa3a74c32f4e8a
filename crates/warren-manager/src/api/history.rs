//! The history of services and nodes. The numbers come from the nodes, and most of the marks from
//! the state.

use super::{Api, lookup};
use crate::access::Principal;
use crate::wall_clock::wall_now;
use futures::future::join_all;
use std::collections::BTreeSet;
use std::time::Duration;
use tokio::time::timeout;
use warren_core::State;
use warren_core::history::{self, Cell, Cells, Faults, MACHINE};
use warren_core::id::NodeId;
use warren_core::objects::event::{EventKind, NodeChange};
use warren_core::objects::service::Service;
use warren_core::time::{WallTime, millis};
use warren_wire::convert::history::{SUBJECTS_MAX, parse_period, render_point};
use warren_wire::render::marks::Marks;
use warren_wire::status::ApiError;
use warren_wire::{internal, v1};

/// How long a node may take. One that hangs mustn't hold up a page.
const NODE_TIMEOUT: Duration = Duration::from_secs(4);
/// How many nodes one call asks. A larger cluster needs Prometheus.
const NODES_MAX: usize = 100;
/// How many nodes with missing data are named.
const MISSING_MAX: usize = 5;

/// What some nodes have recorded about one subject.
#[derive(Default)]
struct Recorded {
    /// `None` for a node whose data is unknown.
    nodes: Vec<Option<Cells>>,
    /// Why data is missing.
    missing: Vec<String>,
}

impl Api {
    pub(super) async fn service_history(
        &self,
        request: v1::GetServiceHistoryRequest,
        principal: Principal,
    ) -> Result<v1::GetServiceHistoryResponse, ApiError> {
        if !(1..=SUBJECTS_MAX).contains(&request.service_ids.len()) {
            return Err(ApiError::field(
                "service_ids",
                format!("write 1 to {SUBJECTS_MAX} services"),
            ));
        }
        let state = self.linearizable_read().await?.state;
        let services = request.service_ids.iter().map(|text| lookup::service(&state, text));
        let services: Vec<_> = services.collect::<Result<_, _>>()?;

        let subjects = services.iter().map(|service| subject(service)).collect();
        let query = internal::ReadUsage { period: request.period, subjects };
        let nodes: Vec<_> = state.nodes().map(|node| node.id).collect();
        let now = wall_now();
        let all = self.read_nodes(&state, &nodes, &query, now, &principal).await;

        let period = parse_period(request.period());
        let mut histories = Vec::new();
        for (service, mut recorded) in services.iter().zip(all) {
            recorded.add_removed_nodes(&self.state(), period, now);

            // Before it existed, its requests weren't zero.
            for cells in recorded.nodes.iter_mut().flatten() {
                *cells = cells.split_off(&period.step_at(service.created_wall));
            }

            let mut marks = Marks::new(period, now);
            marks.add_service(&state, service);
            marks.add_outages(&state, None);
            marks.add_faults(Some(service), &recorded.nodes);

            let mut history = render(recorded, marks, period, now);
            history.name = service.spec.name.to_string();
            history.memory_limit_bytes = memory_limit(&state, service);
            histories.push(history);
        }
        Ok(v1::GetServiceHistoryResponse { histories })
    }

    pub(super) async fn node_history(
        &self,
        request: v1::GetNodeHistoryRequest,
        principal: Principal,
    ) -> Result<v1::GetNodeHistoryResponse, ApiError> {
        let state = self.linearizable_read().await?.state;
        let node = lookup::node(&state, &request.node_id)?;

        let ids: BTreeSet<_> = state.tasks_on(node.id).map(|task| task.service).collect();
        let services: Vec<_> = ids.into_iter().filter_map(|id| state.service(id)).collect();
        let mut subjects: Vec<_> =
            services.iter().take(SUBJECTS_MAX - 1).map(|service| subject(service)).collect();
        subjects.push(MACHINE.to_owned());

        let query = internal::ReadUsage { period: request.period, subjects };
        let now = wall_now();
        let mut of_services = self.read_nodes(&state, &[node.id], &query, now, &principal).await;
        let recorded = of_services.pop().unwrap_or_default();

        let period = parse_period(request.period());
        let mut marks = Marks::new(period, now);
        for service in &services {
            marks.add_service(&state, service);
        }
        marks.add_outages(&state, Some(node.id));

        // Name the services that have crashed, unless some of them have left or didn't fit in the
        // query.
        if faults_in(&of_services) == faults_in(std::slice::from_ref(&recorded)) {
            for (service, own) in services.iter().zip(&of_services) {
                marks.add_faults(Some(service), &own.nodes);
            }
        } else {
            marks.add_faults(None, &recorded.nodes);
        }
        marks.add_starts(&recorded.nodes);

        let mut history = render(recorded, marks, period, now);
        history.name = node.facts.hostname.to_string();
        history.memory_limit_bytes = Some(node.facts.memory.0);
        for point in &mut history.points {
            point.requests_per_second = None;
        }
        Ok(v1::GetNodeHistoryResponse { history: Some(history) })
    }

    /// Asks `nodes` at once. Returns an entry for each subject of the query.
    async fn read_nodes(
        &self,
        state: &State,
        nodes: &[NodeId],
        query: &internal::ReadUsage,
        now: WallTime,
        principal: &Principal,
    ) -> Vec<Recorded> {
        let relay = self.manager.relay();
        let by = principal.actor().name;
        let asked = &nodes[..nodes.len().min(NODES_MAX)];
        let read =
            |node: &NodeId| timeout(NODE_TIMEOUT, relay.read_usage(*node, query.clone(), now, &by));
        let responses = join_all(asked.iter().map(read)).await;

        let current_step = parse_period(query.period()).step_at(now);
        let mut all: Vec<_> = query.subjects.iter().map(|_| Recorded::default()).collect();
        for (node, response) in asked.iter().zip(responses) {
            let host = state.host(*node);
            let mut subjects = match response {
                Ok(result) => result.map(Vec::into_iter).map_err(|error| error.message),
                Err(_) => Err("it didn't respond".to_owned()),
            };
            for recorded in &mut all {
                match &mut subjects {
                    Ok(subjects) => {
                        recorded.add_cells(&host, subjects.next().unwrap_or_default(), current_step)
                    }
                    Err(why) => {
                        recorded.add_missing(format!("The data of {host} is missing: {why}."))
                    }
                }
            }
        }

        if asked.len() < nodes.len() {
            for recorded in &mut all {
                recorded
                    .add_missing(format!("Only {NODES_MAX} of {} nodes were asked.", nodes.len()));
            }
        }
        all
    }
}

impl Recorded {
    fn add_cells(&mut self, host: &str, cells: Cells, current_step: WallTime) {
        // A node's first step and the current one may simply be too short for a measurement.
        if cells.range(..current_step).skip(1).any(|(_, cell)| !cell.is_complete()) {
            self.missing.push(format!("{host} has no measurements for a part of this period."));
        }
        self.nodes.push(Some(cells));
    }

    fn add_missing(&mut self, why: String) {
        self.missing.push(why);
        self.nodes.push(None);
    }

    /// Accounts for the nodes that have taken their part of the period with them. Only events tell
    /// of those.
    fn add_removed_nodes(&mut self, state: &State, period: history::Period, now: WallTime) {
        for event in state.events().filter(|event| event.wall >= period.first_step(now)) {
            if let EventKind::Node { hostname, change: NodeChange::Removed, .. } = &event.kind {
                let steps = period.steps(now).take_while(|start| *start <= event.wall);
                self.nodes.push(Some(steps.map(|start| (start, Cell::default())).collect()));
                self.missing.push(format!("The data of {hostname} is missing: it was removed."));
            }
        }
    }
}

fn subject(service: &Service) -> String {
    history::subject(service.app.as_ref(), &service.spec.name)
}

fn faults_in(subjects: &[Recorded]) -> Faults {
    let mut total = Faults::default();
    for cells in subjects.iter().flat_map(|recorded| recorded.nodes.iter().flatten()) {
        for cell in cells.values() {
            total.add(cell.faults);
        }
    }
    total
}

fn render(recorded: Recorded, marks: Marks, period: history::Period, now: WallTime) -> v1::History {
    let points = history::combine(period, now, &recorded.nodes);
    v1::History {
        step_ms: millis(period.step()),
        points: points.iter().map(render_point).collect(),
        marks: marks.finish(),
        missing: recorded.missing.into_iter().take(MISSING_MAX).collect(),
        end_unix_ms: now.0,
        ..v1::History::default()
    }
}

/// The memory that a service's tasks may use together.
fn memory_limit(state: &State, service: &Service) -> Option<u64> {
    let live = || state.tasks_of(service.id).filter(|task| task.is_live()).count() as u64;
    let tasks = service.spec.mode.replicas().map_or_else(live, u64::from);
    Some(service.spec.template.resources.memory?.0.saturating_mul(tasks.max(1)))
}
