//! Says which data gets no backups, before that matters.

use crate::id::Slot;
use crate::spec::{AppName, Mount, ServiceSpec};
use crate::state::State;
use crate::state::volumes::ask_for_choice;
use std::collections::BTreeSet;

impl State {
    /// A sentence for each piece of data in an app's last release that won't be backed up.
    #[must_use]
    pub fn unprotected_data(&self, app: &AppName) -> Vec<String> {
        let release = self.app(app).ok().and_then(|app| app.releases.last());
        let steps = release.into_iter().flat_map(|release| &release.steps);
        let specs: Vec<_> = steps.map(|step| &step.member.spec).collect();

        if self.backup_target().is_none() {
            let has_data = specs
                .iter()
                .flat_map(|spec| &spec.template.mounts)
                .any(|mount| mount.holds_data() && mount.volume(Slot(1)).is_some());
            let advice = "none of its data is backed up until you run `warren backup setup`";
            return Vec::from_iter(has_data.then(|| advice.to_owned()));
        }

        let mut sentences = BTreeSet::new();
        for mount in specs.iter().flat_map(|spec| &spec.template.mounts) {
            sentences.extend(self.why_unprotected(mount, app, &specs));
        }
        sentences.into_iter().collect()
    }

    /// The bind mounts with data that no volume stands for, as `PATH of SERVICE`.
    #[must_use]
    pub fn untracked_paths(&self) -> Vec<String> {
        let mut found = Vec::new();
        for service in self.services() {
            let untracked =
                service.spec.template.mounts.iter().filter(|mount| mount.as_volume.is_none());
            for path in untracked.filter_map(Mount::data_path) {
                found.push(format!("{path} of {}", service.spec.name));
            }
        }
        found
    }

    fn why_unprotected(
        &self,
        mount: &Mount,
        app: &AppName,
        specs: &[&ServiceSpec],
    ) -> Option<String> {
        let Some(name) = mount.volume(Slot(1)) else {
            let path = mount.data_path()?;
            return Some(format!(
                "{path} isn't backed up: it's no plain directory, or doesn't belong to this app on one node"
            ));
        };

        let volume = self.volume(&name);
        let shown = mount.app_path().unwrap_or_else(|| format!("volume {name}"));
        let settings = match volume.and_then(|volume| volume.app.as_ref()) {
            Some(owner) if owner != app => self.declared_settings(&name),
            Some(_) | None => specs.iter().find_map(|spec| spec.settings_of(&name)),
        };
        if settings.is_some_and(|settings| settings.backup.disable) {
            return Some(format!("{shown} isn't backed up, because it has `backup: false`"));
        }
        if !mount.driver_opts.is_empty() || volume.is_some_and(|volume| !volume.is_plain()) {
            return Some(format!("{shown} isn't backed up, because it isn't a plain local volume"));
        }

        if settings.is_some() {
            return None;
        }
        let why = self.needs_choice_with(volume?, specs.iter().copied())?;
        Some(ask_for_choice(volume?, why))
    }
}
