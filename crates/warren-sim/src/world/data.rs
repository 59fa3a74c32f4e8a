//! Images that convert their mounts. A container does so at its `start` or its `stop`, if
//! `CONVERTS_AT` says so. With `CONNECTS_OUT`, its node sees it talk to others.
//!
//! Checks I22 to I24: no hazard happens unless a user has accepted it.

use super::World;
use super::state::{Checked, ensure};
use crate::fault::Behaviour;
use std::time::Duration;
use warren_core::State;
use warren_core::assignment::Assignment;
use warren_core::command::{Command, RolloutAction};
use warren_core::converge::{Fingerprint, Scan};
use warren_core::hazard::{Consent, HazardKind};
use warren_core::id::NodeId;
use warren_core::objects::app::AppChange;
use warren_core::objects::service::Service;
use warren_core::objects::transfer::{DataSource, Transfer};
use warren_core::rollout::Kind;
use warren_core::spec::Mode;
use warren_core::time::Tick;

impl World {
    pub(super) fn scan_mounts(&mut self, id: NodeId, assignment: &Assignment) {
        let writes = self.conversions.writes.get(&assignment.service).copied().unwrap_or_default();
        let memory =
            self.nodes.get_mut(&id).and_then(|node| node.worker.memories.get_mut(&assignment.task));
        if let Some(memory) = memory {
            let files =
                Fingerprint { entries: [writes].into(), without_logs: writes, has_database: true };
            let is_isolated = !assignment.template.env.contains_key("CONNECTS_OUT");
            let scan = Scan {
                files: Some(files),
                cpu: Some(Duration::ZERO),
                cpu_limit: None,
                is_isolated,
            };
            memory.record_scan(scan, Tick::from_ms(self.now));
        }
    }

    /// Follows the format of the data through a transfer that has succeeded.
    pub(super) fn transfer_format(&mut self, transfer: &Transfer) {
        let conversions = &mut self.conversions;
        let current = conversions.format.clone();
        for id in transfer.replaced.values().chain([&transfer.id]) {
            conversions.saved.insert(*id, current.clone());
        }

        for item in transfer.items.iter().filter(|item| !item.is_live && transfer.switches()) {
            let DataSource::Volume(source) = &item.source else { continue };
            let mut copies = self.state.copies_of(&source.volume).iter();
            let copy = copies.find(|copy| copy.location == *source);
            let saved = copy.and_then(|copy| conversions.saved.get(&copy.id)?.get(&source.volume));

            match saved.cloned() {
                Some(format) => conversions.format.insert(item.volume.clone(), format),
                None => conversions.format.remove(&item.volume),
            };
        }
    }

    /// Checks what a starting container finds in its mounts, and lets it convert them.
    pub(super) fn open_mounts(&mut self, assignment: &Assignment) {
        let Some(service) = self.state.service(assignment.service).cloned() else { return };

        // A node that's cut off may still start a task that the cluster has given up.
        let is_wanted = self.state.task(assignment.task).is_some_and(|task| task.is_live());
        if is_wanted && !assignment.slot.is_run() {
            let checked = self.check_format(&service, assignment);
            self.expect(checked);
            self.expect(self.check_keeps_data(&service, assignment));
        }
        self.conversions.convert(assignment, "start");
    }

    fn check_format(&mut self, service: &Service, assignment: &Assignment) -> Checked {
        for volume in assignment.template.volumes(assignment.slot) {
            if !self.conversions.is_too_new_for(&volume, &assignment.template.image) {
                continue;
            }

            // Images that run side by side are meant to share their data.
            let is_allowed =
                self.has_accepted(service, HazardKind::OlderImage) || !service.spec.guards_mounts();
            let about =
                || format!("{} starts {} on {volume}", assignment.task, assignment.revision);
            ensure(is_allowed, "I22: an older image only gets changed data by consent", about)?;
            self.conversions.format.remove(&volume);
        }
        Ok(())
    }

    fn check_keeps_data(&self, service: &Service, assignment: &Assignment) -> Checked {
        let stable = service.stable.and_then(|stable| service.revisions.get(&stable));
        let Some(stable) = stable else { return Ok(()) };
        if assignment.revision != service.current {
            return Ok(());
        }

        for volume in stable.template.volumes(assignment.slot) {
            let is_kept = assignment.template.volumes(assignment.slot).any(|own| own == volume);
            let has_data = self.state.volume(&volume).is_some_and(|known| known.used.is_some());
            let is_allowed = self.has_accepted(service, HazardKind::LeavesData);
            let about = || format!("{} starts without {volume}", assignment.task);
            ensure(is_kept || !has_data || is_allowed, "I23: data is only left by consent", about)?;
        }
        Ok(())
    }

    /// Remembers the consent of a committed command, and checks that it has interrupted no
    /// migration without one.
    pub(super) fn track_consent(&mut self, before: &State, command: &Command) -> Checked {
        let is_request = matches!(
            command.inner(),
            Command::UpdateService { .. }
                | Command::RollbackService { .. }
                | Command::ChangeApp { change: AppChange::Release { .. }, .. }
                | Command::ChangeApp { change: AppChange::Rollback { .. }, .. }
        );
        if is_request && is_at_rest(before) {
            self.conversions.accepted.clear();
        }

        let mut consent = Consent::default();
        if let Command::Accepting { consent: given, .. } = command {
            consent.merge(given);
            self.conversions.ever_accepted.merge(given);
        }
        if let Command::SteerRollout { steer: RolloutAction::Retry { .. }, .. } = command.inner() {
            consent.merge(&self.conversions.ever_accepted);
        }
        if !consent.is_empty() {
            for service in self.state.services() {
                let name = service.spec.name.clone();
                self.conversions.accepted.entry(name).or_default().merge(&consent);
            }
        }

        for task in self.conversions.migrations.iter().filter_map(|id| before.task(*id)) {
            let is_migrating = self.containers.get(&task.id).is_some_and(|container| {
                let is_slow = matches!(container.how, Behaviour::Slow { .. });
                is_slow && container.run().is_some() && !container.ready
            });
            let (Some(was), Some(now)) =
                (before.service(task.service), self.state.service(task.service))
            else {
                continue;
            };

            let is_replaced = was.current == task.revision && now.current != task.revision;
            let is_update =
                was.rollout.as_ref().is_some_and(|rollout| rollout.kind == Kind::Update);
            if is_request && is_migrating && task.is_routable() && is_update && is_replaced {
                let is_allowed = self.has_accepted(now, HazardKind::InterruptsMigration);
                let about = || format!("{} is replaced", task.id);
                ensure(is_allowed, "I24: a migration is only interrupted by consent", about)?;
            }
        }
        Ok(())
    }

    fn has_accepted(&self, service: &Service, kind: HazardKind) -> bool {
        let name = &service.spec.name;
        self.conversions.accepted.get(name).is_some_and(|known| known.covers(kind, name.as_str()))
    }
}

/// Whether everything that users have asked for has happened, so that their consent is used up.
fn is_at_rest(state: &State) -> bool {
    let is_running = |service: &Service| {
        let mut tasks = state.tasks_of(service.id);
        service.spec.mode == Mode::Job
            || tasks.any(|task| task.revision == service.current && task.is_routable())
    };

    state.active_transfers().next().is_none()
        && state.apps().all(|app| app.active_release().is_none())
        && state.services().all(|service| {
            service.active_rollout().is_none() && service.queued.is_none() && is_running(service)
        })
}
