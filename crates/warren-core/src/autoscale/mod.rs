//! Autoscaling (ADR-036). `load` turns the reports of nodes into a need, counted in tasks, and `rule` decides what to
//! do about it. Both live in the leader's memory. The planner checks for room, and proposes the change.

mod load;
mod rule;

use crate::analysis::checks::{MetricQuery, Sample, TaskMetrics, Track};
use crate::analysis::request_counts::ServiceCounts;
use crate::id::{NodeId, RolloutId, ServiceId};
use crate::leader_view::LeaderView;
use crate::objects::service::Service;
use crate::observed::Advice;
use crate::spec::{Measuring, READ_EVERY};
use crate::time::ClusterTime;
use crate::units::Weight;
use imbl::OrdMap;
use load::{Meter, STALE};
use rule::Rule;
use std::collections::BTreeMap;

/// Stands for the rollout in queries that belong to none.
pub const NO_ROLLOUT: RolloutId = RolloutId(0);

/// The autoscalers of all services.
#[derive(Clone, Debug, Default)]
pub(crate) struct Autoscalers {
    services: BTreeMap<ServiceId, (Meter, Rule)>,
    /// When each node's proxy last reported. It sends an empty report if it has had no requests.
    reported: BTreeMap<NodeId, ClusterTime>,
}

impl Autoscalers {
    /// Adds a proxy's report, which may be about no service.
    pub(crate) fn count(&mut self, view: LeaderView<'_>, node: NodeId, counts: &ServiceCounts) {
        self.reported.insert(node, view.now);
        let service = view.state.service_named(&counts.service);
        if let Some((meter, _)) = service.and_then(|service| self.services.get_mut(&service.id)) {
            meter.count(node, counts, view.now);
        }
    }

    /// Adds what a node has read from a task.
    pub(crate) fn read(&mut self, view: LeaderView<'_>, service: &Service, read: &TaskMetrics) {
        if let Some((meter, _)) = self.services.get_mut(&service.id) {
            meter.read(view, service, read);
        }
    }

    /// Adds a metrics server's response.
    pub(crate) fn record(&mut self, view: LeaderView<'_>, query: &MetricQuery, response: Sample) {
        let service = view.state.service_named(&query.service);
        if let Some((meter, _)) = service.and_then(|service| self.services.get_mut(&service.id)) {
            meter.response = Some((view.now, response));
        }
    }

    /// The queries to metrics servers that are due.
    pub(crate) fn queries(&self, view: LeaderView<'_>) -> impl Iterator<Item = MetricQuery> {
        self.services.iter().filter_map(move |(id, (meter, _))| {
            let service = view.state.service(*id)?;
            let check = service.spec.scale_check().filter(|check| check.source.is_server())?;
            let is_due =
                meter.response.as_ref().is_none_or(|(at, _)| view.now.since(*at) >= READ_EVERY);
            is_due.then(|| MetricQuery {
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
        let (mut before, mut advice) = (std::mem::take(&mut self.services), OrdMap::new());
        let is_silent = |node| self.reported.get(&node).is_none_or(|at| now.since(*at) > STALE);
        let mut silent = None;
        for service in state.services().filter(|service| !service.deleting) {
            let Some(targets) = &service.spec.autoscale else { continue };
            let silent = *silent
                .get_or_insert_with(|| state.nodes().find(|node| node.up && is_silent(node.id)));
            let (mut meter, mut rule) = before.remove(&service.id).unwrap_or_default();
            let load = meter.load(view, service, targets, silent.map(AsRef::as_ref));
            let window = state.timings().autoscale;
            let decision = rule.decide(service, targets, &load, (now, window));
            let (need, reason) = (load.need(), load.reason());
            let summary = match &load.missing {
                Some(why) => format!("won't scale down: {why}"),
                None => format!("needs {need:.1} tasks ({reason})"),
            };
            let is_at_max = service.spec.mode.replicas() == Some(targets.max)
                && rule.is_short(targets.max, &load);
            let is_blind = load.missing.is_some() && rule.is_blind(now);
            advice.insert(service.id, Advice { decision, summary, is_at_max, is_blind });
            self.services.insert(service.id, (meter, rule));
        }
        advice
    }
}
