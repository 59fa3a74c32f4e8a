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
    pub fn sources_sealed_before(&self) -> impl Iterator<Item = &Arc<Source>> {
        self.sources().filter(|source| !self.is_sealed_now(&source.settings.credential))
    }

    /// Refuses a command that changes what a source declares. Rollbacks, restarts and the autoscaler don't.
    pub(super) fn check_drift(&self, now: Now, command: &Command) -> Result<(), Rejection> {
        let source = if let Command::ChangeApp { name, change, .. } = command {
            self.source(name)
                .ok()
                .filter(|_| matches!(change, AppChange::Release { .. } | AppChange::Remove))
        } else if let Command::UpdateService { service, by, .. }
        | Command::ScaleService { service, by, .. }
        | Command::Autoscale { service, change: ScaleChange::Fixed { by, .. } }
        | Command::DeleteService { service, by } = command
        {
            let service = self.service(*service).filter(|_| by.is_person());
            service.and_then(|it| {
                self.source(it.app.as_ref()?).ok().filter(|source| source.declares(&it.spec.name))
            })
        } else {
            None
        };
        let Some(source) = source.filter(|source| !source.is_overridden(now.at)) else {
            return Ok(());
        };
        let (name, SourceSettings { url, branch, path, .. }) = (&source.name, &source.settings);
        Err(Rejection::NotNow(format!(
            "{name} is managed by a source: change ./{path} on the branch {branch} of {url}. In an emergency, roll \
             back, or first run `warren source override {name} --for 2h --reason TEXT`"
        )))
    }

    /// Keeps the declared versions of these services out, until a commit changes them or a user retries. Each
    /// comes with [`Hold::is_version`].
    pub(super) fn hold(
        &mut self,
        app: &AppName,
        services: impl IntoIterator<Item = (ServiceName, bool)>,
        why: &str,
    ) {
        let Some(source) = self.stored.sources.get_mut(app).map(Arc::make_mut) else { return };
        for (name, is_version) in
            services.into_iter().filter(|it| source.declares(&it.0)).collect::<Vec<_>>()
        {
            source.held.entry(name).or_insert_with(|| Hold { why: why.to_owned(), is_version });
            source.seq += 1;
        }
    }

    pub(super) fn hold_service(&mut self, id: ServiceId, why: &str) {
        if let Some(service) = self.service(id).cloned()
            && let Some(app) = &service.app
        {
            self.hold(app, [(service.spec.name.clone(), true)], why);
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
        let (mut result, mut event) = (Applied::Done, None);
        match change {
            SourceChange::Set { settings, .. } => {
                self.check_sealed(&settings.credential)?;
                (source.settings, source.is_stale, event) = (settings, true, Some("configured"));
            }
            SourceChange::Remove => {
                self.stored.sources.remove(name);
                self.record_app(now, name, by, AppEvent::Source("removed".to_owned()));
                return Ok(result);
            }
            SourceChange::Pause(pauses) => {
                (source.is_paused, event) =
                    (pauses, Some(if pauses { "paused" } else { "resumed" }))
            }
            SourceChange::Retry => {
                (source.held, source.is_stale, event) = (BTreeMap::new(), true, Some("retried"))
            }
            SourceChange::Override(span, reason) => {
                source.overridden = (!span.is_zero()).then(|| (now.at.after(span), reason));
                (source.is_stale, event) =
                    (true, Some(if span.is_zero() { "resumed" } else { "overridden" }));
            }
            SourceChange::Resealed(credential)
                if !self.is_sealed_now(&source.settings.credential) =>
            {
                self.check_sealed(&credential)?;
                source.settings.credential = credential;
            }
            SourceChange::Resealed(_) => {}
            SourceChange::Sync { seq, declaration, members, node, is_confirmed } => {
                source.check_sync(seq, &declaration)?;
                // The event has to precede those of the release, which may still be refused.
                let mut next = self.clone();
                if source.applied.as_ref().is_none_or(|old| old.commit != declaration.commit) {
                    let seen = AppEvent::Commit(declaration.commit.clone());
                    next.record_app(now, name, by.clone(), seen);
                }
                (source.applied, source.is_stale) = (Some(declaration), false);
                (source.held, source.overridden) = (BTreeMap::new(), None);
                if let Some(members) = members {
                    let by = by.clone();
                    result = next.release_commit(now, &source, members, node, is_confirmed, by)?;
                }
                *self = next;
                if let Applied::Release { number, .. } = result {
                    source.release = number;
                }
            }
        }
        if let Some(word) = event {
            self.record_app(now, name, by, AppEvent::Source(word.to_owned()));
        }
        source.seq += 1;
        self.stored.sources.insert(name.clone(), Arc::new(source));
        Ok(result)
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
        let (name, seq, held) = (name.clone(), now.index.0 << 16, BTreeMap::new());
        Ok(Source {
            name,
            settings,
            seq,
            is_paused: false,
            applied: None,
            release: 0,
            is_stale: true,
            held,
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
        // Whoever has stopped it may be restoring its files.
        if self.services_of(name).any(|service| service.stopped && !service.deleting) {
            return Err(Rejection::NotNow(format!(
                "{name} is stopped, so commits wait for `warren app start {name}`"
            )));
        }

        let mut release = self.draft(now, name, members.clone(), None, by.clone())?;
        // `git revert` of a release is a rollback: it's fast, and runs no migration again. That's not so if it has a
        // ceiling, or if the release before had been rolled back by hand, so that something else ran in its place.
        let is_revert = |old: &&Arc<Release>| {
            let last = self.app(name).ok().and_then(|app| app.releases.last());
            let ran = |step: &Step| {
                let before =
                    last.and_then(|last| last.step(&step.member.spec.name)?.1.before.as_ref());
                step.member.spec.advance == Advance::Finished
                    && before.is_none_or(|before| before.template == step.member.spec.template)
            };
            release.has_members_of(old) && release.steps.iter().all(ran)
        };
        if let Some(old) = self.app(name).ok().and_then(|app| app.previous(None)).filter(is_revert)
        {
            release = self.draft(now, name, members, old.restores.or(Some(old.number)), by)?;
        }
        let has_volume = |name| {
            self.service_named(name)
                .is_some_and(|it| it.spec.template.volumes(Slot(1)).next().is_some())
        };
        let is_risky =
            release.removed.iter().any(has_volume) || release.removed.len() > release.steps.len();
        if !is_confirmed && (is_risky || !source.settings.prune) {
            release.removed.clear();
        }
        self.check_downgrades(name, &release)?;
        self.check_interruptions(&release)?;

        let commit = source.applied.as_ref().map_or("", |applied| &applied.commit);
        if !is_confirmed {
            check_keeps_data(name, &release, commit)?;
        }

        let reason = format!("commit {commit:.12}");
        self.begin_release(now, name, Release { reason, ..release }, node)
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

/// `warren deploy` asks before a service starts without its data. A commit waits for a confirmation instead.
fn check_keeps_data(app: &AppName, release: &Release, commit: &str) -> Result<(), Rejection> {
    for step in &release.steps {
        let Some(before) = &step.before else { continue };
        if let Some(mount) = before.template.data_left_behind(&step.member.spec.template).next() {
            return Err(Rejection::NotNow(format!(
                "{} would start without its data at {}. If that's intended, run `warren source sync {app} \
                 --confirm {commit:.12}`, which also deletes orphaned services",
                before.name, mount.target
            )));
        }
    }
    Ok(())
}
