//! How secrets and configs are created, updated and deleted, and who uses them.

use super::{Now, State};
use crate::command::{Applied, Rejection};
use crate::id::{NodeId, RevisionNumber, TaskId};
use crate::objects::event::{EventKind, FileChange};
use crate::objects::secret::{
    CONFIG_BYTES_MAX, CONTENT_BYTES_MAX, FileUse, ITEMS_MAX, NewVersion, Resealed,
    SECRET_BYTES_MAX, StoredContent, StoredFile, StoredVersion, VERSIONS_KEPT,
};
use crate::objects::service::Actor;
use crate::spec::{
    FileKind, FileName, FileRef, FileVersion, IngressRoute, LabelKey, ServiceSpec, Template,
    UpdateSettings,
};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

impl State {
    /// All secrets or all configs, by name.
    pub fn stored_files(&self, kind: FileKind) -> impl Iterator<Item = &Arc<StoredFile>> {
        self.stored.files.values().filter(move |item| item.kind == kind)
    }

    /// One secret or config.
    #[must_use]
    pub fn stored_file(&self, kind: FileKind, name: &FileName) -> Option<&Arc<StoredFile>> {
        self.stored.files.get(&(kind, name.clone()))
    }

    /// The content to which `file` refers. `None` if it names no version, or one that no longer
    /// exists.
    #[must_use]
    pub fn content(&self, file: &FileRef) -> Option<&Arc<StoredVersion>> {
        self.stored_file(file.kind, &file.name)?.versions.get(&file.version?)
    }

    /// Sets the newest version in every reference that names none.
    ///
    /// # Errors
    /// There is no such secret or config, or no such version of it.
    pub fn pin_files(&self, template: &mut Template) -> Result<(), Rejection> {
        for file in &mut template.files {
            let kind = file.kind;
            let name = &file.name;
            let item = self.stored_file(kind, name).ok_or_else(|| no_item(kind, name))?;

            let version = *file.version.get_or_insert(item.newest);
            if !item.versions.contains_key(&version) {
                return Err(Rejection::NoFileVersion {
                    kind,
                    name: name.clone(),
                    version,
                    newest: item.newest,
                });
            }
        }
        Ok(())
    }

    /// Checks that the secrets for metrics servers exist.
    ///
    /// # Errors
    /// The first one that does not.
    pub(super) fn check_metric_secrets(&self, spec: &ServiceSpec) -> Result<(), Rejection> {
        let update = self.with_templates(spec)?;
        let is_missing = |name: &&FileName| self.stored_file(FileKind::Secret, name).is_none();
        let missing = metric_secrets(&update).chain(scale_secret(spec)).find(is_missing);
        missing.map_or(Ok(()), |name| Err(no_item(FileKind::Secret, name)))
    }

    /// Every secret that `spec` mounts, serves as a certificate or sends to a metrics server,
    /// including through a template.
    #[must_use]
    pub fn secrets_of(&self, spec: &ServiceSpec) -> BTreeSet<FileName> {
        let files = spec.template.files.iter().filter(|file| file.kind == FileKind::Secret);
        files.map(|file| file.name.clone()).chain(self.secrets_beside_tasks(spec)).collect()
    }

    /// The secrets that a service needs outside of its tasks.
    fn secrets_beside_tasks(&self, spec: &ServiceSpec) -> Vec<FileName> {
        let templates = spec.update.analysis.metrics.templates.iter();
        let templates = templates.filter_map(|used| self.analysis_template(&used.name));
        let checks = templates.flat_map(|template| &template.checks);
        let names =
            checks.filter_map(|check| check.secret.as_ref()).chain(metric_secrets(&spec.update));
        names.chain(route_secrets(spec)).chain(scale_secret(spec)).cloned().collect()
    }

    /// The kept revisions, queued updates, routes and metrics that use a secret or a config.
    #[must_use]
    pub fn uses(&self, kind: FileKind, name: &FileName) -> Vec<FileUse> {
        let secret = self.stored_file(kind, name).filter(|item| item.kind == FileKind::Secret);

        let mut uses = BTreeSet::new();
        for service in self.services() {
            let file_use = |revision: Option<RevisionNumber>, version: FileVersion| FileUse {
                service: service.spec.name.clone(),
                revision,
                version,
                current: revision == Some(service.current),
            };

            // Routes and metrics belong to no revision, and always get the newest version.
            if let Some(secret) = secret
                && self.secrets_beside_tasks(&service.spec).contains(name)
            {
                uses.insert(file_use(Some(service.current), secret.newest));
            }

            let kept = service.revisions.values().map(|kept| (Some(kept.number), &kept.template));
            let queued = service.queued.as_ref().map(|queued| (None, &queued.spec.template));
            for (revision, template) in kept.chain(queued) {
                for file in &template.files {
                    if file.kind == kind
                        && file.name == *name
                        && let Some(version) = file.version
                    {
                        uses.insert(file_use(revision, version));
                    }
                }
            }
        }
        uses.into_iter().collect()
    }

    /// The content of a secret or a config, for a node. `None` unless the node has this live task,
    /// and the task uses that version.
    #[must_use]
    pub fn content_for_task(
        &self,
        node: NodeId,
        task: TaskId,
        kind: FileKind,
        name: &FileName,
        version: FileVersion,
    ) -> Option<&Arc<StoredVersion>> {
        let task = self.task(task).filter(|task| task.node == node && task.is_live())?;
        let revision = self.service(task.service)?.revisions.get(&task.revision)?;
        let is_requested = |file: &&FileRef| {
            file.kind == kind && file.name == *name && file.version == Some(version)
        };
        self.content(revision.template.files.iter().find(is_requested)?)
    }

    /// The versions of secrets that are sealed with a key other than the current one.
    pub fn secrets_to_reseal(
        &self,
    ) -> impl Iterator<Item = (&FileName, FileVersion, &StoredContent)> {
        let versions = self.stored_files(FileKind::Secret).flat_map(|item| {
            item.versions.iter().map(|(version, content)| (&item.name, *version, &content.body))
        });
        versions.filter(move |(_, _, body)| !self.has_current_seal(body))
    }

    pub(super) fn reseal(&mut self, secrets: Vec<Resealed>) -> Applied {
        let seal = self.trust().map(|trust| trust.seal_id().to_vec()).unwrap_or_default();
        let has_current_seal = |body: &StoredContent| body.0.starts_with(&seal);

        for Resealed { name, version, body } in secrets {
            let item = self.stored.files.get_mut(&(FileKind::Secret, name));
            let content = item.and_then(|item| Arc::make_mut(item).versions.get_mut(&version));
            // In the meantime, the key may have been replaced again, or the secret by another one
            // with its name.
            if let Some(content) = content
                && has_current_seal(&body)
                && !has_current_seal(&content.body)
            {
                Arc::make_mut(content).body = body;
            }
        }
        Applied::Done
    }

    pub(super) fn create_file(
        &mut self,
        now: Now,
        new: NewVersion,
        labels: BTreeMap<LabelKey, String>,
    ) -> Result<Applied, Rejection> {
        let kind = new.kind;
        let name = new.name.clone();
        if self.stored_file(kind, &name).is_some() {
            return Err(Rejection::FileTaken { kind, name });
        }
        Rejection::limit(format!("{kind}s"), self.stored_files(kind).count() + 1, ITEMS_MAX)?;
        self.check_content(&new, 0)?;

        let version = FileVersion(1);
        let by = new.by.clone();
        let versions = BTreeMap::from([(version, Arc::new(content(now, new)))]);
        let item = StoredFile { kind, name: name.clone(), labels, versions, newest: version };
        self.stored.files.insert((kind, name.clone()), Arc::new(item));

        let change = FileChange::Created;
        self.record(now, EventKind::File { kind, name: name.clone(), by, change });
        Ok(Applied::File { kind, name })
    }

    /// Adds a version. The author sealed the content for the number `version`. If this is not the
    /// next one, nothing changes.
    pub(super) fn update_file(
        &mut self,
        now: Now,
        new: NewVersion,
        version: FileVersion,
    ) -> Result<Applied, Rejection> {
        let kind = new.kind;
        let name = new.name.clone();
        let file = self.stored_file(kind, &name).ok_or_else(|| no_item(kind, &name))?;
        let newest = file.newest;
        if version.0 != newest.0.saturating_add(1) {
            return Err(Rejection::Stale(format!("{kind} {name} is at version {newest}")));
        }

        // The oldest versions make room for the new one, unless a service uses them.
        let used_versions: BTreeSet<_> =
            self.uses(kind, &name).into_iter().map(|file_use| file_use.version).collect();
        let surplus = (file.versions.len() + 1).saturating_sub(VERSIONS_KEPT);
        let oldest_versions = file.versions.keys().copied().take(surplus);
        let pruned_versions: Vec<_> =
            oldest_versions.filter(|version| !used_versions.contains(version)).collect();
        let freed_bytes = pruned_versions
            .iter()
            .filter_map(|version| file.versions.get(version))
            .map(|content| content.body.0.len())
            .sum();
        self.check_content(&new, freed_bytes)?;

        let by = new.by.clone();
        if let Some(file) = self.stored.files.get_mut(&(kind, name.clone())) {
            let file = Arc::make_mut(file);
            file.versions.retain(|version, _| !pruned_versions.contains(version));
            file.versions.insert(version, Arc::new(content(now, new)));
            file.newest = version;
        }

        let change = FileChange::Updated(version);
        self.record(now, EventKind::File { kind, name: name.clone(), by, change });
        Ok(Applied::File { kind, name })
    }

    pub(super) fn remove_file(
        &mut self,
        now: Now,
        kind: FileKind,
        name: FileName,
        by: Actor,
    ) -> Result<Applied, Rejection> {
        if self.stored_file(kind, &name).is_none() {
            return Err(no_item(kind, &name));
        }
        let uses = self.uses(kind, &name);
        if !uses.is_empty() {
            return Err(Rejection::FileInUse { kind, name, by: describe_uses(&uses) });
        }

        self.stored.files.remove(&(kind, name.clone()));
        self.record(now, EventKind::File { kind, name, by, change: FileChange::Removed });
        Ok(Applied::Done)
    }

    /// Checks the seal and the size of a new version. Old versions of `freed` bytes are removed for
    /// it.
    fn check_content(&self, new: &NewVersion, freed: usize) -> Result<(), Rejection> {
        let kind = new.kind;
        let bytes_max = match kind {
            FileKind::Secret => {
                self.check_sealed(&new.body)?;
                SECRET_BYTES_MAX
            }
            FileKind::Config => CONFIG_BYTES_MAX,
        };
        Rejection::limit(format!("bytes of a {kind}"), new.bytes as usize, bytes_max)?;

        let versions = self.stored.files.values().flat_map(|item| item.versions.values());
        let kept: usize = versions.map(|content| content.body.0.len()).sum();
        let total = (kept + new.body.0.len()).saturating_sub(freed);
        Rejection::limit("bytes of all secrets and configs", total, CONTENT_BYTES_MAX)
    }
}

fn content(now: Now, NewVersion { body, bytes, by, .. }: NewVersion) -> StoredVersion {
    StoredVersion { body, bytes, created: now.wall, by }
}

/// The secrets that are sent to metrics servers.
fn metric_secrets(update: &UpdateSettings) -> impl Iterator<Item = &FileName> {
    update.analysis.metrics.checks.iter().filter_map(|check| check.secret.as_ref())
}

fn route_secrets(spec: &ServiceSpec) -> impl Iterator<Item = &FileName> {
    spec.routes.iter().flat_map(IngressRoute::secrets)
}

fn scale_secret(spec: &ServiceSpec) -> Option<&FileName> {
    spec.autoscale.as_ref()?.metric.as_ref()?.secret.as_ref()
}

fn no_item(kind: FileKind, name: &FileName) -> Rejection {
    Rejection::NoFile { kind, name: name.clone() }
}

/// The maximum number of services that a rejection lists. Rejections are stored with their
/// requests.
const USERS_NAMED_MAX: usize = 20;

/// Formats the services that use a file, as in `web (v1, v3), api (v2)`.
fn describe_uses(uses: &[FileUse]) -> String {
    let mut services: BTreeMap<&str, Vec<String>> = BTreeMap::new();
    for file_use in uses {
        let revision = file_use.revision.map(|number| number.to_string());
        let revision = revision.unwrap_or_else(|| "a queued update".to_owned());
        let revisions = services.entry(file_use.service.as_str()).or_default();
        if !revisions.contains(&revision) {
            revisions.push(revision);
        }
    }

    let more = services.len().saturating_sub(USERS_NAMED_MAX);
    let entries =
        services.iter().map(|(name, revisions)| format!("{name} ({})", revisions.join(", ")));
    let named = entries.take(USERS_NAMED_MAX).collect::<Vec<_>>().join(", ");
    if more == 0 { named } else { format!("{named} and {more} more") }
}

#[cfg(test)]
mod tests;
