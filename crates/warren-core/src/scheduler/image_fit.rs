//! How well a node suits a task's image: whether it has the right platform, and whether it would
//! have to pull.

use super::constraint::is_met;
use crate::id::NodeId;
use crate::objects::node::Node;
use crate::objects::service::Service;
use crate::spec::{Placement, Template};
use crate::state::State;
use std::collections::BTreeSet;

/// What an image asks of a node. The default asks nothing.
#[derive(Default)]
pub(crate) struct ImageFit {
    /// The platforms that can run it. Empty if any may.
    required: BTreeSet<String>,
    /// The platforms that it has started on, if its own are unknown.
    proven: BTreeSet<String>,
    /// The nodes to prefer because they have it.
    cached_on: BTreeSet<NodeId>,
    /// Whether a quick start matters more than an even spread over nodes.
    pub(super) is_urgent: bool,
}

impl ImageFit {
    /// Only considers platforms.
    pub(crate) fn new(state: &State, template: &Template, placement: &Placement) -> Self {
        let mut fit = Self { required: state.platforms_of(template), ..Self::default() };

        if fit.required.is_empty() {
            let started_on = state.image_facts(template).into_iter().flat_map(|facts| &facts.nodes);
            let nodes = started_on.filter_map(|node| state.node(*node));
            fit.proven = nodes.map(|node| node.facts.platform.clone()).collect();
            return fit;
        }

        // If its constraints or volumes leave only other platforms, those may try: they can have an
        // emulator.
        let mounted = state.volumes().filter(|volume| template.may_mount(&volume.name));
        let homes: BTreeSet<NodeId> = mounted.filter_map(|volume| volume.node).collect();
        let is_eligible = |node: &Node| {
            node.facts.has_containers()
                && (homes.is_empty() || homes.contains(&node.id))
                && placement.constraints.iter().all(|rule| is_met(rule, node))
        };
        if !state.nodes().any(|node| is_eligible(node) && fit.allows(node)) {
            fit.required.clear();
        }
        fit
    }

    /// Also prefers the nodes that have the image, if the service has served with it before. For a
    /// new image, that would draw all services that share it to whichever node pulled first.
    pub(crate) fn of_service(state: &State, service: &Service, template: &Template) -> Self {
        let mut fit = Self::new(state, template, &service.spec.placement);

        let mut accepted = service.revisions.values().filter(|kept| kept.last_good.is_some());
        if let Some(facts) = state.image_facts(template)
            && accepted.any(|kept| kept.template.has_image_of(template))
        {
            fit.cached_on.clone_from(&facts.nodes);
            fit.is_urgent = is_returning(state, service, template);
        }
        fit
    }

    /// Whether the node's platform may run the image.
    pub(crate) fn allows(&self, node: &Node) -> bool {
        self.required.is_empty() || self.required.contains(&node.facts.platform)
    }

    pub(super) fn is_proven_on(&self, node: &Node) -> bool {
        self.proven.is_empty() || self.proven.contains(&node.facts.platform)
    }

    pub(super) fn is_cached_on(&self, node: &Node) -> bool {
        self.cached_on.contains(&node.id)
    }
}

/// Whether a rollout returns from another image to that of `template`. App rollbacks and reverted
/// commits arrive as ordinary updates.
fn is_returning(state: &State, service: &Service, template: &Template) -> bool {
    let Some(rollout) = &service.rollout else { return false };
    if rollout.is_rollback() {
        return true;
    }

    let replaced = state.tasks_of(service.id).map(|task| task.revision).chain(service.stable);
    let mut replaced = replaced.filter_map(|number| service.revisions.get(&number));
    rollout.accepted.is_none() && replaced.any(|old| !old.template.has_image_of(template))
}
