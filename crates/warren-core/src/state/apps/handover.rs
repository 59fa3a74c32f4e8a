//! Moves published ports between the services of an app, as when a web server is put in front of
//! another.
//!
//! A port belongs to one service at a time, and a release updates its members in the order of their
//! dependencies. So whichever service gets its spec takes its ports from its siblings. Routes don't
//! move: between two steps, requests for a guarded path would fall through to a route without the
//! guard.

use crate::command::Rejection;
use crate::objects::app::{Member, MovedPort, Release};
use crate::objects::event::ServiceChange;
use crate::objects::service::{Actor, Service};
use crate::spec::{AppName, NodePorts, PublishedPort, ServiceSpec};
use crate::state::{Now, State};

impl State {
    /// Like [`Self::check_ports`], for a member of a release, which may take the published ports of
    /// its siblings.
    ///
    /// # Errors
    /// As for [`Self::check_ports`].
    pub fn check_ports_in(&self, app: &AppName, member: &ServiceSpec) -> Result<(), Rejection> {
        let mut trial = self.clone();
        for holder in self.services_of(app) {
            if let Some(spec) = yield_ports(holder, member) {
                trial.service_mut(holder.id)?.spec = spec;
            }
        }
        trial.check_ports(member)
    }

    /// The ports that a release of these members moves, after those of the unfinished release that
    /// it replaces.
    pub(super) fn moved_ports(&self, app: &AppName, members: &[Member]) -> Vec<MovedPort> {
        let unfinished = self.app(app).ok().and_then(|app| app.active_release());
        let mut moved = unfinished.map(|release| release.moved_ports.clone()).unwrap_or_default();
        moved.retain(|old| self.own_service(app, &old.from).is_some());

        for holder in self.services_of(app).filter(|holder| !holder.deleting) {
            // A port that only the unfinished release gave to it must not come back.
            let original = match unfinished.and_then(|release| release.step(&holder.spec.name)) {
                Some((_, step)) => step.before.as_ref(),
                None => Some(&holder.spec),
            };

            for port in original.iter().flat_map(|spec| &spec.publish) {
                let entry = MovedPort { from: holder.spec.name.clone(), port: port.clone() };
                let moves = members.iter().any(|member| wants(&member.spec, &holder.spec, port));
                if moves && !moved.contains(&entry) {
                    moved.push(entry);
                }
            }
        }
        moved
    }

    /// Refuses to take a port from a frozen service that isn't a member. A release only waits for
    /// the freezes of those.
    pub(super) fn check_holders_not_frozen(
        &self,
        app: &AppName,
        members: &[Member],
    ) -> Result<(), Rejection> {
        for holder in self.services_of(app).filter(|holder| holder.frozen.is_some()) {
            if members.iter().any(|member| member.spec.name == holder.spec.name) {
                continue;
            }

            let mut specs = members.iter().map(|member| &member.spec);
            if let Some(taker) = specs.find(|spec| yield_ports(holder, spec).is_some()) {
                return Err(Rejection::NotNow(format!(
                    "{} would take a published port from {}, which is frozen: deploy again after the freeze",
                    taker.name, holder.spec.name
                )));
            }
        }
        Ok(())
    }

    /// Takes the published ports of `taker` from the app's other services, and then runs `apply`,
    /// which gives them to it. If that fails, nothing changes.
    pub(super) fn with_handover(
        &mut self,
        now: Now,
        app: &AppName,
        taker: &ServiceSpec,
        apply: impl FnOnce(&mut Self) -> Result<(), Rejection>,
    ) -> Result<(), Rejection> {
        let mut next = self.clone();
        for holder in self.services_of(app) {
            if let Some(spec) = yield_ports(holder, taker) {
                next.set_ports(now, holder, spec)?;
            }
        }

        apply(&mut next)?;
        *self = next;
        Ok(())
    }

    /// Gives the ports that a failed release has moved back to their old services, once they're
    /// free. Rolling those back isn't enough: the release may not have reached them, or they may
    /// keep their new version.
    pub(super) fn restore_moved_ports(
        &mut self,
        now: Now,
        app: &AppName,
        release: &Release,
    ) -> Result<(), Rejection> {
        for MovedPort { from, port } in &release.moved_ports {
            let Some(old_owner) = self.own_service(app, from) else { continue };
            if old_owner.deleting || old_owner.spec.publish.contains(port) {
                continue;
            }

            let mut spec = old_owner.spec.clone();
            spec.publish.push(port.clone());
            let Ok(spec) = spec.checked() else { continue };

            // Take the port from services that a replaced release has left behind: no step would
            // free it.
            for name in &release.removed {
                if let Some(orphan) = self.own_service(app, name)
                    && let Some(orphan_spec) = yield_ports(&orphan, &spec)
                {
                    self.set_ports(now, &orphan, orphan_spec)?;
                }
            }

            if self.check_ports(&spec).is_ok() {
                self.set_ports(now, &old_owner, spec)?;
            }
        }
        Ok(())
    }

    fn set_ports(
        &mut self,
        now: Now,
        service: &Service,
        spec: ServiceSpec,
    ) -> Result<(), Rejection> {
        self.set_spec(now, service.id, spec)?;
        let change = ServiceChange::Updated(service.current);
        self.service_changed(now, service.id, Actor::warren(), change).map(drop)
    }
}

/// Rejects members that publish the same port, which they would only take from each other.
pub(super) fn check_distinct_ports(members: &[Member]) -> Result<(), Rejection> {
    for Member { spec, .. } in members {
        for port in &spec.publish {
            if let Some(other) = members.iter().find(|other| wants(&other.spec, spec, port)) {
                return Err(Rejection::NotNow(format!(
                    "{} and {} both publish port {}: give one of them another",
                    spec.name, other.spec.name, port.port
                )));
            }
        }
    }
    Ok(())
}

/// The spec of `holder` without the ports that `taker` wants. `None` if it has none of those.
fn yield_ports(holder: &Service, taker: &ServiceSpec) -> Option<ServiceSpec> {
    let is_wanted = |port: &PublishedPort| wants(taker, &holder.spec, port);
    if holder.deleting || !holder.spec.publish.iter().any(is_wanted) {
        return None;
    }

    let mut spec = holder.spec.clone();
    spec.publish.retain(|port| !is_wanted(port));
    Some(spec)
}

/// Whether `taker` is another service, and publishes this port of `holder`.
fn wants(taker: &ServiceSpec, holder: &ServiceSpec, port: &PublishedPort) -> bool {
    let held = NodePorts::published(port, &holder.template);
    let overlaps = |own| NodePorts::published(own, &taker.template).conflict(&held).is_some();
    taker.name != holder.name && taker.publish.iter().any(overlaps)
}
