//! Applies the commits of sources, refuses drift, and keeps versions that were rolled back out.

use super::{Now, State};
use crate::command::{Applied, Command, Rejection};
use crate::id::{ServiceId, Slot};
use crate::objects::app::{AppChange, AppEvent, Member, Release, Step};
use crate::objects::scaling::ScaleChange;
use crate::objects::service::Actor;
use crate::objects::source::{
    Declaration, Hold, SOURCES_MAX, Source, SourceChange, SourceSettings,
};
use crate::spec::{Advance, AppName, HostName, ServiceName};
use std::collections::BTreeMap;
use std::sync::Arc;

/// What was rolled back, which decides what kind of change ends the [`Hold`].
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum HoldScope {
    /// The service's version. Scaling it doesn't end the hold.
    Version,
    /// Only its settings.
    Settings,
}

impl HoldScope {
    /// The scope of the hold if `step` is undone.
    pub(super) fn of(step: &Step) -> Self {
        if step.changes_template() { Self::Version } else { Self::Settings }
    }
}

impl State {
    /// All sources, by name.
    pub fn sources(&self) -> impl Iterator<Item = &Arc<Source>> {
        self.stored.sources.values()
    }

    /// One source.
    ///
    /// # Errors
    /// There is no such source.
    pub fn source(&self, name: &AppName) -> Result<&Arc<Source>, Rejection> {
        self.stored.sources.get(name).ok_or_else(|| Rejection::NoSource(name.clone()))
    }

    /// The sources whose credential is sealed with a key other than the current one.
    pub fn sources_to_reseal(&self) -> impl Iterator<Item = &Arc<Source>> {
        self.sources().filter(|source| !self.has_current_seal(&source.settings.credential))
    }

    /// Refuses a command that changes what a source declares. Rollbacks, restarts and the
    /// autoscaler don't.
    pub(super) fn check_drift(&self, now: Now, command: &Command) -> Result<(), Rejection> {
        let Some(source) = self.conflicting_source(command) else { return Ok(()) };
        if source.is_overridden(now.at) {
            return Ok(());
        }

        let name = &source.name;
        let SourceSettings { url, branch, path, .. } = &source.settings;
        Err(Rejection::NotNow(format!(
            "{name} is managed by a source: change ./{path} on the branch {branch} of {url}. In an emergency, roll \
             back, or first run `warren source override {name} --for 2h --reason TEXT`"
        )))
    }

    /// The source that declares what `command` would change, if any.
    fn conflicting_source(&self, command: &Command) -> Option<&Arc<Source>> {
        if let Command::ChangeApp { name, change, .. } = command
            && matches!(change, AppChange::Release { .. } | AppChange::Remove)
        {
            return self.source(name).ok();
        }

        let (Command::UpdateService { service, by, .. }
        | Command::ScaleService { service, by, .. }
        | Command::Autoscale { service, change: ScaleChange::Fixed { by, .. } }
        | Command::DeleteService { service, by }) = command
        else {
            return None;
        };
        if !by.is_person() {
            return None;
        }

        let service = self.service(*service)?;
        let source = self.source(service.app.as_ref()?).ok()?;
        source.declares(&service.spec.name).then_some(source)
    }

    /// Keeps the declared versions of these services out, until a commit changes them or a user
    /// retries.
    pub(super) fn hold_services(
        &mut self,
        app: &AppName,
        services: impl IntoIterator<Item = (ServiceName, HoldScope)>,
        why: &str,
    ) {
        let Some(source) = self.stored.sources.get_mut(app).map(Arc::make_mut) else { return };
        for (name, scope) in services {
            if !source.declares(&name) {
                continue;
            }

            let is_version = scope == HoldScope::Version;
            source.held.entry(name).or_insert_with(|| Hold { why: why.to_owned(), is_version });
            source.seq += 1;
        }
    }

    pub(super) fn hold_service(&mut self, id: ServiceId, why: &str) {
        if let Some(service) = self.service(id).cloned()
            && let Some(app) = &service.app
        {
            self.hold_services(app, [(service.spec.name.clone(), HoldScope::Version)], why);
        }
    }

    pub(super) fn change_source(
        &mut self,
        now: Now,
        name: &AppName,
        change: SourceChange,
        by: Actor,
    ) -> Result<Applied, Rejection> {
        let mut source = match (&change, self.source(name)) {
            (_, Ok(source)) => Source::clone(source),
            (SourceChange::Set { settings, adopt }, Err(_)) => {
                self.new_source(now, name, settings.clone(), *adopt)?
            }
            (_, Err(error)) => return Err(error),
        };

        let mut result = Applied::Done;
        match change {
            SourceChange::Set { settings, .. } => {
                self.check_sealed(&settings.credential)?;
                source.settings = settings;
                source.is_stale = true;
                self.record_source(now, name, by, "configured");
            }
            SourceChange::Remove => {
                self.stored.sources.remove(name);
                self.record_source(now, name, by, "removed");
                return Ok(Applied::Done);
            }
            SourceChange::Pause(is_paused) => {
                source.is_paused = is_paused;
                self.record_source(now, name, by, if is_paused { "paused" } else { "resumed" });
            }
            SourceChange::Retry => {
                source.held.clear();
                source.is_stale = true;
                self.record_source(now, name, by, "retried");
            }
            SourceChange::Override(duration, reason) => {
                let is_lifted = duration.is_zero();
                source.overridden =
                    if is_lifted { None } else { Some((now.at.after(duration), reason)) };
                source.is_stale = true;
                self.record_source(now, name, by, if is_lifted { "resumed" } else { "overridden" });
            }
            SourceChange::Resealed(credential) => {
                // Don't overwrite a credential that an administrator has set in the meantime.
                if !self.has_current_seal(&source.settings.credential) {
                    self.check_sealed(&credential)?;
                    source.settings.credential = credential;
                }
            }
            SourceChange::Sync { seq, declaration, members, node, is_confirmed } => {
                source.check_sync(seq, &declaration)?;

                // Work on a copy: the commit's event has to precede those of the release, which may
                // still be refused.
                let mut new_state = self.clone();
                new_state.record_commit(now, &mut source, declaration, &by);
                if let Some(members) = members {
                    result =
                        new_state.release_commit(now, &source, members, node, is_confirmed, by)?;
                }
                *self = new_state;

                if let Applied::Release { number, .. } = result {
                    source.release = number;
                }
            }
        }

        source.seq += 1;
        self.stored.sources.insert(name.clone(), Arc::new(source));
        Ok(result)
    }

    fn record_source(&mut self, now: Now, name: &AppName, by: Actor, verb: &str) {
        self.record_app(now, name, by, AppEvent::Source(verb.to_owned()));
    }

    /// Makes `declaration` the source's applied commit, which ends its holds and its override.
    fn record_commit(
        &mut self,
        now: Now,
        source: &mut Source,
        declaration: Declaration,
        by: &Actor,
    ) {
        if source.applied.as_ref().is_none_or(|old| old.commit != declaration.commit) {
            let event = AppEvent::Commit(declaration.commit.clone());
            self.record_app(now, &source.name, by.clone(), event);
        }

        source.applied = Some(declaration);
        source.is_stale = false;
        source.held.clear();
        source.overridden = None;
    }

    fn new_source(
        &self,
        now: Now,
        name: &AppName,
        settings: SourceSettings,
        adopt: bool,
    ) -> Result<Source, Rejection> {
        Rejection::limit("sources", self.stored.sources.len() + 1, SOURCES_MAX)?;
        if self.app(name).is_ok() && !adopt {
            return Err(Rejection::NotNow(format!(
                "the app {name} exists already: add --adopt to let the source take it over"
            )));
        }

        // Starting at the log index keeps `seq` above any that a deleted source of this name had.
        let seq = now.index.0 << 16;
        Ok(Source {
            name: name.clone(),
            settings,
            seq,
            is_paused: false,
            applied: None,
            release: 0,
            is_stale: true,
            held: BTreeMap::new(),
            overridden: None,
        })
    }

    fn release_commit(
        &mut self,
        now: Now,
        source: &Source,
        members: Vec<Member>,
        node: Option<HostName>,
        is_confirmed: bool,
        by: Actor,
    ) -> Result<Applied, Rejection> {
        let name = &source.name;
        // Don't let a commit start a stopped app: whoever has stopped it may be restoring its
        // files.
        if self.services_of(name).any(|service| service.stopped && !service.deleting) {
            return Err(Rejection::NotNow(format!(
                "{name} is stopped, so commits wait for `warren app start {name}`"
            )));
        }

        let active = self.app(name).ok().and_then(|app| app.active_release());
        if active.is_some_and(|release| release.restores_data()) {
            return Err(Rejection::NotNow(
                "the app's data is being rolled back, so this commit waits".to_owned(),
            ));
        }

        let mut release = self.draft_release(now, name, members.clone(), None, by.clone())?;
        if let Some(restores) = self.revert_target(name, &release) {
            release = self.draft_release(now, name, members, Some(restores), by)?;
        }

        let commit = source.applied.as_ref().map_or("", |applied| &applied.commit);
        let may_prune = is_confirmed || (source.settings.prune && !self.is_risky_prune(&release));
        if !may_prune {
            let mut holders = release.moved_ports.iter().map(|moved| &moved.from);
            if let Some(orphan) = holders.find(|holder| release.removed.contains(holder)) {
                return Err(Rejection::NotNow(format!(
                    "this commit gives a port of {orphan} to another service, and no longer declares {orphan}: \
                     delete that with `warren source sync {name} --confirm {commit:.12}`"
                )));
            }
            release.removed.clear();
        }

        let reason = format!("commit {commit:.12}");
        self.begin_release(now, name, Release { reason, ..release }, node)
    }

    /// The number of the release that `release` restores, if its commit reverts the last one.
    ///
    /// `git revert` of a release is a rollback: it's fast, and runs no migration again. That's not
    /// so if it has a ceiling, or if the release before had been rolled back by hand, so that
    /// something else ran in its place.
    fn revert_target(&self, name: &AppName, release: &Release) -> Option<u32> {
        let app = self.app(name).ok()?;
        let previous = app.previous(None)?;
        let last = app.releases.last()?;

        let undoes_last = |step: &Step| {
            let spec = &step.member.spec;
            let before = last.step(&spec.name).and_then(|(_, step)| step.before.as_ref());
            spec.advance == Advance::Finished
                && before.is_none_or(|before| before.template == spec.template)
        };
        if !release.has_members_of(previous) || !release.steps.iter().all(undoes_last) {
            return None;
        }
        Some(previous.restores.unwrap_or(previous.number))
    }

    /// Whether a release would delete a service with a volume, or more services than it keeps.
    fn is_risky_prune(&self, release: &Release) -> bool {
        let mut removed = release.removed.iter().filter_map(|name| self.service_named(name));
        let has_volume =
            removed.any(|service| service.spec.template.volumes(Slot(1)).next().is_some());
        has_volume || release.removed.len() > release.steps.len()
    }
}

impl Source {
    /// A pause or an override changes `seq` too, and the leader begins no poll while they last.
    fn check_sync(&self, seq: u64, declaration: &Declaration) -> Result<(), Rejection> {
        if seq == self.seq && self.holds(declaration).is_none() {
            return Ok(());
        }
        Err(Rejection::Stale(format!("source {} has changed in the meantime", self.name)))
    }
}
