//! Stops and starts the services of an app.

use crate::command::{Applied, Rejection};
use crate::objects::event::ServiceChange;
use crate::objects::run::RunChange;
use crate::objects::service::{Actor, Service};
use crate::spec::{AppName, ServiceName};
use crate::state::{Now, State};

impl State {
    pub(super) fn set_stopped(
        &mut self,
        now: Now,
        app: &AppName,
        names: &[ServiceName],
        stopped: bool,
        by: &Actor,
    ) -> Result<Applied, Rejection> {
        if let Some(release) = self.app(app)?.active_release() {
            return Err(Rejection::NotNow(format!(
                "release {} of {app} is in progress: wait for its end, and see `warren why {app}`",
                release.number
            )));
        }
        if let Some(name) = names.iter().find(|name| self.own_service(app, name).is_none()) {
            return Err(Rejection::NotNow(format!("{app} has no service {name}")));
        }

        if stopped {
            self.check_no_rollout(app)?;
            // End probations first, or they would blame their release for the outage.
            self.end_probations(now, app, "`warren app stop`");
        }

        for name in names {
            let Some(service) = self.own_service(app, name) else { continue };
            if service.stopped == stopped || service.deleting {
                continue;
            }
            if stopped {
                self.stop_service(now, &service, by)?;
            } else {
                self.start_service(now, &service, by)?;
                self.check_pages_afterwards(now, service.id);
            }
        }
        Ok(Applied::Done)
    }

    /// As under Compose, a command that has already completed runs again.
    pub(super) fn start_service(
        &mut self,
        now: Now,
        service: &Service,
        by: &Actor,
    ) -> Result<(), Rejection> {
        let record = self.service_mut(service.id)?;
        record.stopped = false;
        record.round += 1;
        record.failures.clear();

        // The scheduled times while it was stopped don't count as missed.
        if record.spec.job.schedule.is_some() {
            record.runs.scheduled = record.runs.scheduled.max(now.wall);
        }
        self.service_changed(now, service.id, by.clone(), ServiceChange::Started).map(drop)
    }

    fn stop_service(&mut self, now: Now, service: &Service, by: &Actor) -> Result<(), Rejection> {
        for run in service.runs.live().filter(|run| run.cause.is_job()) {
            self.change_runs(
                now,
                service.id,
                RunChange::Stop { number: run.number, by: by.clone() },
            )?;
        }

        self.service_mut(service.id)?.stopped = true;
        self.service_changed(now, service.id, by.clone(), ServiceChange::Stopped).map(drop)
    }

    /// This covers the whole app, so that a client that stops one service after another doesn't
    /// fail halfway.
    fn check_no_rollout(&self, app: &AppName) -> Result<(), Rejection> {
        let is_busy =
            |service: &Service| service.active_rollout().is_some() || service.queued.is_some();
        let Some(busy) = self.services_of(app).find(|service| is_busy(service)) else {
            return Ok(());
        };

        let name = &busy.spec.name;
        Err(Rejection::NotNow(format!(
            "{name} is in a rollout: `warren why {name}` shows what it waits for, and \
             `warren service scale {name} 0` stops it at once"
        )))
    }
}
