//! What a rollback does to the settings that an update has changed along with its template.
//!
//! The placement goes back, because the old tasks may fit nowhere else. The rest stays, and the
//! timeline says so: clients may already use a new port or route, and a rollback must never remove
//! a gate.

use super::{Now, State};
use crate::id::{RevisionNumber, ServiceId, Slot};
use crate::objects::node::Node;
use crate::objects::service::{Actor, Revision, Service};
use crate::rollout::{RolloutEvent, Setting};
use crate::scheduler::is_met;
use crate::spec::{Placement, ServiceSpec};
use std::collections::BTreeSet;
use std::sync::Arc;
use strum::IntoEnumIterator as _;

impl State {
    /// Makes `number` the revision that tasks should run, and updates the spec to match.
    pub(super) fn set_current(&mut self, id: ServiceId, number: RevisionNumber) {
        let Some(service) = self.service(id) else { return };
        let Some(revision) = service.revisions.get(&number).cloned() else { return };
        let is_restorable = self.can_place(service, &revision);

        let Ok(service) = self.service_mut(id) else { return };
        service.current = number;
        service.spec.template = revision.template.clone();

        // The tasks that are being replaced count towards `max_per_node`, and added replicas stay.
        // So a tighter limit might leave no node for the way back.
        let limits = revision.placement.max_per_node.zip(service.spec.placement.max_per_node);
        let max_per_node = limits.map(|(old, new)| old.max(new));
        if is_restorable {
            service.spec.placement = revision.placement.clone();
        }
        service.spec.placement.max_per_node = max_per_node;

        if let Some(revision) = service.revisions.get_mut(&number) {
            Arc::make_mut(revision).placement = service.spec.placement.clone();
        }
    }

    /// Whether a revision's own constraints can still be met. Its node may be gone, or its volumes
    /// may have moved.
    fn can_place(&self, service: &Service, revision: &Revision) -> bool {
        let constraints = &revision.placement.constraints;
        if *constraints == service.spec.placement.constraints {
            return true;
        }
        let fits = |node: &Arc<Node>| constraints.iter().all(|rule| is_met(rule, node));

        let slots = (1..=service.spec.mode.replicas().unwrap_or(1)).map(Slot);
        let volumes = slots.flat_map(|slot| revision.template.volumes(slot));
        let mut homes = volumes.filter_map(|name| self.node(self.volume(&name)?.node?));
        homes.all(fits) && self.nodes().any(|node| node.is_open() && fits(node))
    }

    /// Records which changes of the updates that the current rollout undoes stay in effect.
    pub(super) fn note_kept_settings(&mut self, now: Now, id: ServiceId) {
        // A release goes back to whole specs.
        let Some(service) = self.service(id).filter(|service| !self.is_releasing(service)) else {
            return;
        };

        let mut settings = service.settings_changed_since(service.current);
        if service.replicas_before_update().is_some() {
            settings.remove(&Setting::Replicas);
        }
        if !settings.is_empty() {
            self.record_rollout(now, id, Actor::warren(), RolloutEvent::SettingsKept { settings });
        }
    }
}

impl Service {
    /// Gives all revisions the parts of `new` that differ from the spec, so that no rollback undoes
    /// this change.
    pub(super) fn share_placement(&mut self, new: &Placement) {
        let old = &self.spec.placement;
        if old == new {
            return;
        }

        for revision in self.revisions.values_mut() {
            let placement = &mut Arc::make_mut(revision).placement;
            if new.constraints != old.constraints {
                placement.constraints.clone_from(&new.constraints);
            }
            if new.spread != old.spread {
                placement.spread.clone_from(&new.spread);
            }
            if new.max_per_node != old.max_per_node {
                placement.max_per_node = new.max_per_node;
            }
        }
    }

    /// The settings that an update to `new` changes, and that its rollback would keep.
    pub(super) fn settings_changed_by(&self, new: &ServiceSpec) -> BTreeSet<Setting> {
        let old = &self.spec;
        let differs = |setting: &Setting| match setting {
            Setting::Replicas => old.mode != new.mode || old.autoscale != new.autoscale,
            Setting::Ports => old.publish != new.publish,
            Setting::Routes => old.routes != new.routes,
            Setting::Networks => old.network != new.network,
            Setting::RestartPolicy => old.restart != new.restart,
            Setting::Gates => {
                old.update.approve != new.update.approve
                    || old.update.hooks != new.update.hooks
                    || old.update.steps != new.update.steps
                    || old.update.analysis.metrics != new.update.analysis.metrics
            }
            Setting::Strategy => old.update.strategy != new.update.strategy,
        };
        Setting::iter().filter(differs).collect()
    }

    /// The settings that updates have changed since the last rollout to `revision` that completed.
    fn settings_changed_since(&self, revision: RevisionNumber) -> BTreeSet<Setting> {
        let mut settings = BTreeSet::new();
        for rollout in self.rollout.iter().chain(self.past.iter().rev()) {
            // An earlier rollback has already named its own.
            let has_ended_there = rollout.end.is_some()
                && (rollout.abort.is_some()
                    || (rollout.to == revision && rollout.accepted.is_some()));
            if has_ended_there {
                break;
            }
            settings.extend(&rollout.changed_settings);
        }
        settings
    }
}
