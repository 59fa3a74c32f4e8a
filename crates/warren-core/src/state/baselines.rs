//! Begins and stores the baselines of the services that a change may affect.

use super::{Now, State};
use crate::command::{Applied, Rejection};
use crate::id::{RevisionNumber, ServiceId};
use crate::objects::app::Release;
use crate::objects::baseline::{Baseline, BaselineChange};
use crate::objects::service::Service;
use crate::rollout::Kind;
use crate::spec::{Analysis, AppName, ServiceName, Template};
use crate::time::ClusterTime;
use std::sync::Arc;

impl State {
    /// The services of the same app, including `service` itself. Without an app, it's the only one.
    pub(crate) fn app_services<'s>(&'s self, service: &'s Service) -> Vec<&'s Service> {
        let Some(app) = &service.app else { return vec![service] };
        self.services_of(app).map(Arc::as_ref).filter(|sibling| !sibling.deleting).collect()
    }

    /// The newest release of a service's app.
    pub(crate) fn last_release_of(&self, service: &Service) -> Option<&Arc<Release>> {
        self.app(service.app.as_ref()?).ok()?.releases.last()
    }

    /// The services that form a replicated store with this one.
    pub(crate) fn peers_of(&self, service: &Service) -> Vec<ServiceName> {
        let Some(release) = self.last_release_of(service) else { return Vec::new() };
        let Some((_, own)) = release.step(&service.spec.name) else { return Vec::new() };

        let members = release.steps.iter().map(|step| &step.member);
        let peers = members.filter(|member| member.is_peer_of(&own.member));
        peers.map(|member| member.spec.name.clone()).collect()
    }

    /// Whether the service's app has a release in progress.
    pub(crate) fn is_releasing(&self, service: &Service) -> bool {
        self.last_release_of(service).is_some_and(|release| release.end.is_none())
    }

    /// Has Warren check the pages of a service's app once the service's tasks are back.
    pub(super) fn check_pages_afterwards(&mut self, now: Now, id: ServiceId) {
        let Some(service) = self.service(id) else { return };
        let mut fronts = self.app_services(service);
        fronts.retain(|sibling| sibling.serves_pages());
        let fronts: Vec<_> = fronts.iter().map(|front| front.id).collect();

        if !fronts.is_empty()
            && let Ok(service) = self.service_mut(id)
        {
            service.unchecked_since = Some(now.at);
        }
        for id in fronts {
            if let Ok(front) = self.service_mut(id)
                && front.baseline.is_none()
            {
                front.recall_baseline(front.stable, now.at);
            }
        }
    }

    /// Whether such a check is in progress in the app of a service.
    pub(crate) fn is_checking_pages(&self, service: &Service) -> bool {
        self.app_services(service).iter().any(|sibling| sibling.unchecked_since.is_some())
    }

    /// Ends those checks in the app of a service, because a change with its own verdict begins.
    /// Returns whether there were any.
    fn end_page_checks(&mut self, id: ServiceId) -> bool {
        let Some(service) = self.service(id) else { return false };
        let mut unchecked = self.app_services(service);
        unchecked.retain(|sibling| sibling.unchecked_since.is_some());
        let unchecked: Vec<_> = unchecked.iter().map(|sibling| sibling.id).collect();

        for id in &unchecked {
            if let Ok(service) = self.service_mut(*id) {
                service.unchecked_since = None;
            }
        }
        !unchecked.is_empty()
    }

    /// Begins the baselines for a release. Call this before the one that it replaces has ended.
    pub(super) fn begin_release_baselines(&mut self, now: Now, name: &AppName, release: &Release) {
        let Ok(app) = self.app(name) else { return };
        let has_good_release = app.succeeded().next().is_some();
        let replaces_unfinished =
            app.releases.last().is_some_and(|last| last.end.is_none() || last.has_left_changes());

        let ids: Vec<_> = self.services_of(name).map(|service| service.id).collect();
        for id in ids {
            let Ok(service) = self.service_mut(id) else { continue };
            service.unchecked_since = None;

            let step = release.step(&service.spec.name);
            match &mut service.baseline {
                _ if !has_good_release => service.baseline = None,
                // What an unfinished or failed release has broken isn't normal.
                Some(baseline)
                    if replaces_unfinished
                        && (baseline.pages.is_some() || release.restores.is_none()) =>
                {
                    baseline.recheck = None;
                }
                _ if release.restores.is_some() => {
                    let target = step
                        .and_then(|(_, step)| service.revision_with(&step.member.spec.template));
                    service.recall_baseline(target, now.at);
                }
                Some(_) | None => service.begin_baseline(now.at),
            }
        }
    }

    /// Begins the baselines for a rollout that has just started, unless a release already has.
    pub(super) fn begin_update_baselines(&mut self, now: Now, id: ServiceId) {
        if self.service(id).is_none_or(|service| self.is_releasing(service)) {
            return;
        }

        // The baselines of such a check have pages that may be failing now, for which the update
        // isn't to blame.
        let are_baselines_stale = self.end_page_checks(id);
        let Some(updated) = self.service(id) else { return };
        let Some(rollout) = updated.rollout.clone() else { return };
        if rollout.kind == Kind::Deploy || updated.analysis_in(&rollout) == Analysis::Off {
            return;
        }

        let ids: Vec<_> = self.app_services(updated).iter().map(|service| service.id).collect();
        for other in ids {
            let Ok(service) = self.service_mut(other) else { continue };
            if other != id && service.baseline.is_some() && !are_baselines_stale {
                continue;
            }

            if rollout.kind == Kind::Rollback {
                service.recall_baseline(Some(service.current), now.at);
            } else {
                service.begin_baseline(now.at);
            }
        }
    }

    pub(super) fn change_baseline(
        &mut self,
        now: Now,
        id: ServiceId,
        since: ClusterTime,
        change: BaselineChange,
    ) -> Result<Applied, Rejection> {
        let is_needed = self.service(id).is_some_and(|service| self.is_checking_pages(service));
        if change == BaselineChange::Remove && is_needed {
            return Err(Rejection::Stale(format!("the pages of {id} are being checked")));
        }

        let service = self.service_mut(id)?;
        if change == BaselineChange::EndCheck {
            service.unchecked_since.take_if(|began| *began == since);
            return Ok(Applied::Done);
        }
        if change == BaselineChange::Recall && service.baseline.is_none() {
            service.recall_baseline(service.stable, now.at);
            return Ok(Applied::Done);
        }

        let Some(baseline) = service.baseline.as_mut().filter(|baseline| baseline.since == since)
        else {
            return Err(Rejection::Stale(format!("{id} has another baseline")));
        };

        match change {
            // It already has a baseline, and the other case has returned.
            BaselineChange::Recall | BaselineChange::EndCheck => {}
            BaselineChange::Pages(report) => baseline.pages = Some(report),
            BaselineChange::Requests(requests) => baseline.requests = Some(requests),
            BaselineChange::Recheck => baseline.recheck = Some(now.at),
            BaselineChange::Suspend => baseline.recheck = None,
            BaselineChange::Remove => service.baseline = None,
        }
        Ok(Applied::Done)
    }
}

impl Service {
    /// Takes the baseline from a revision's last smoke test, because the app may not work now. A
    /// rollback also can't wait for a new one.
    fn recall_baseline(&mut self, revision: Option<RevisionNumber>, since: ClusterTime) {
        let revision = revision.filter(|revision| self.has_served_pages(*revision));
        let pages = revision.and_then(|revision| self.revisions.get(&revision)?.smoke.clone());
        self.baseline = pages.is_some().then(|| Baseline { since, pages, ..Baseline::default() });
    }

    /// The latest accepted revision with this template.
    fn revision_with(&self, template: &Template) -> Option<RevisionNumber> {
        let has_template = |number: &RevisionNumber| {
            self.revisions.get(number).is_some_and(|revision| revision.template == *template)
        };
        self.accepted.iter().copied().rfind(has_template)
    }

    fn begin_baseline(&mut self, since: ClusterTime) {
        let has_host_port = self.spec.template.ports.iter().any(|port| port.host.is_some());
        let has_clients = self.stable.is_some_and(|stable| {
            self.spec.is_proxied() || has_host_port || self.has_served_pages(stable)
        });
        self.baseline = has_clients.then(|| Baseline { since, ..Baseline::default() });
    }
}
