//! Autoscaling (ADR-036). `load` turns the reports of nodes into a need, counted in tasks, and
//! `rule` decides what to do about it. Both live in the leader's memory. The planner checks for
//! room, and proposes the change.

mod load;
mod rule;

use crate::analysis::checks::{MetricQuery, Sample, TaskMetrics, Track};
use crate::analysis::request_counts::ServiceCounts;
use crate::id::{NodeId, RolloutId, ServiceId};
use crate::leader_view::LeaderView;
use crate::objects::node::Node;
use crate::objects::service::Service;
use crate::observed::Advice;
use crate::spec::{Autoscale, Measuring, READ_EVERY};
use crate::time::ClusterTime;
use crate::units::Weight;
use imbl::OrdMap;
use load::{Meter, MetricResponse, STALE};
use rule::Rule;
use std::cell::LazyCell;
use std::collections::BTreeMap;

/// Stands for the rollout in queries that belong to none.
pub const NO_ROLLOUT: RolloutId = RolloutId(0);

/// The autoscalers of all services.
#[derive(Clone, Debug, Default)]
pub(crate) struct Autoscalers {
    services: BTreeMap<ServiceId, Autoscaler>,
    /// When each node's proxy last reported. It sends an empty report if it has had no requests.
    reported: BTreeMap<NodeId, ClusterTime>,
}

/// The autoscaler of one service.
#[derive(Clone, Debug, Default)]
struct Autoscaler {
    meter: Meter,
    rule: Rule,
}

impl Autoscalers {
    /// Adds a proxy's report, which may be about no service.
    pub(crate) fn add_requests(
        &mut self,
        view: LeaderView<'_>,
        node: NodeId,
        counts: &ServiceCounts,
    ) {
        self.reported.insert(node, view.now);
        let service = view.state.service_named(&counts.service);
        if let Some(autoscaler) = service.and_then(|service| self.services.get_mut(&service.id)) {
            autoscaler.meter.add_requests(node, counts, view.now);
        }
    }

    /// Adds what a node has read from a task.
    pub(crate) fn add_task_metrics(
        &mut self,
        view: LeaderView<'_>,
        service: &Service,
        read: &TaskMetrics,
    ) {
        if let Some(autoscaler) = self.services.get_mut(&service.id) {
            autoscaler.meter.add_task_metrics(view, service, read);
        }
    }

    /// Adds a metrics server's response.
    pub(crate) fn add_response(
        &mut self,
        view: LeaderView<'_>,
        query: &MetricQuery,
        response: Sample,
    ) {
        let service = view.state.service_named(&query.service);
        if let Some(autoscaler) = service.and_then(|service| self.services.get_mut(&service.id)) {
            autoscaler.meter.response = Some(MetricResponse { at: view.now, sample: response });
        }
    }

    /// The queries to metrics servers that are due.
    pub(crate) fn queries(&self, view: LeaderView<'_>) -> impl Iterator<Item = MetricQuery> {
        self.services.iter().filter_map(move |(id, autoscaler)| {
            let service = view.state.service(*id)?;
            let check = service.spec.scale_check().filter(|check| check.source.is_server())?;
            let last_response = autoscaler.meter.response.as_ref();
            if last_response.is_some_and(|response| view.now.since(response.at) < READ_EVERY) {
                return None;
            }

            Some(MetricQuery {
                rollout: NO_ROLLOUT,
                service: service.spec.name.clone(),
                revision: service.revision_for_runs(),
                track: Track::Stable,
                weight: Weight::ZERO,
                source: check.source,
                query: check.query,
                secret: check.secret,
                window: Measuring::default().window,
            })
        })
    }

    /// Decides for every service. Call this every [`CELL`](crate::analysis::judge::CELL).
    pub(crate) fn advise(&mut self, view: LeaderView<'_>) -> OrdMap<ServiceId, Advice> {
        let LeaderView { state, now, .. } = view;
        let is_silent = |node| self.reported.get(&node).is_none_or(|at| now.since(*at) > STALE);
        let silent = LazyCell::new(|| state.nodes().find(|node| node.up && is_silent(node.id)));

        // Rebuilding the map drops the history of services that are no longer autoscaled.
        let mut previous = std::mem::take(&mut self.services);
        let mut advice = OrdMap::new();
        for service in state.services().filter(|service| !service.deleting) {
            let Some(targets) = &service.spec.autoscale else { continue };
            let mut autoscaler = previous.remove(&service.id).unwrap_or_default();
            let silent = (*silent).map(AsRef::as_ref);
            advice.insert(service.id, autoscaler.advise(view, service, targets, silent));
            self.services.insert(service.id, autoscaler);
        }
        advice
    }
}

impl Autoscaler {
    /// `silent` is a node whose proxy doesn't report.
    fn advise(
        &mut self,
        view: LeaderView<'_>,
        service: &Service,
        targets: &Autoscale,
        silent: Option<&Node>,
    ) -> Advice {
        let load = self.meter.load(view, service, targets, silent);
        let window = view.state.timings().autoscale;
        let decision = self.rule.decide(service, targets, &load, view.now, window);

        let summary = match &load.missing {
            Some(why) => format!("won't scale down: {why}"),
            None => format!("needs {:.1} tasks ({})", load.need(), load.reason()),
        };
        let is_at_max = service.spec.mode.replicas() == Some(targets.max)
            && self.rule.needs_more_than(targets.max, &load);
        let is_blind = load.missing.is_some() && self.rule.lacks_data(view.now);
        Advice { decision, summary, is_at_max, is_blind }
    }
}
