//! Refuses to let services mount one directory by two paths. Hazards and renames go by the path in
//! a spec, so they wouldn't know that the data is shared.

use crate::command::Rejection;
use crate::objects::volume::Volume;
use crate::spec::{AppName, ServiceName, ServiceSpec};
use crate::state::State;

/// A path that a service mounts.
struct PathMount<'s> {
    service: &'s ServiceName,
    volume: &'s Volume,
    is_writable: bool,
}

impl State {
    /// Refuses a release in which a service starts to mount what's also mounted by another path,
    /// unless both only read. The services with `specs` are its members, and those in `removed` are
    /// pruned.
    pub(in crate::state) fn check_aliases(
        &self,
        app: &AppName,
        specs: &[&ServiceSpec],
        removed: &[ServiceName],
    ) -> Result<(), Rejection> {
        let is_replaced = |name: &ServiceName| {
            removed.contains(name) || specs.iter().any(|spec| spec.name == *name)
        };
        let planned: Vec<_> = specs.iter().flat_map(|spec| self.path_mounts(spec)).collect();

        for new in &planned {
            let service = self.service_named(new.service);
            let current = service.map(|own| self.path_mounts(&own.spec)).unwrap_or_default();
            if current.iter().any(|old| old.covers(new)) {
                continue;
            }

            if let Some(other) = planned.iter().find(|other| new.conflicts_with(other)) {
                return Err(Rejection::NotNow(format!(
                    "{}. Write the same path in both places",
                    new.describe_conflict(other)
                )));
            }

            for service in self.services() {
                let mounts = self.path_mounts(&service.spec);
                let Some(old) = mounts.iter().find(|old| new.conflicts_with(old)) else { continue };

                // A token for one app may roll back to a path, and mustn't learn about the others.
                if service.app.as_ref() != Some(app) {
                    return Err(Rejection::NotNow(format!(
                        "{} would mount {}, which a service outside its app mounts by another path. A symlink makes \
                         them the same. Use the path that `warren volume ls` shows for it",
                        new.service,
                        new.volume.path().unwrap_or_default()
                    )));
                }

                // The services that share a path may all switch to another at once.
                let shares_it = current.iter().any(|own| own.volume.name == old.volume.name);
                if !(shares_it && is_replaced(old.service)) {
                    return Err(Rejection::NotNow(format!(
                        "{}. Mount it by that path, or run `warren service rm {}` first, which keeps the data",
                        new.describe_conflict(old),
                        old.service
                    )));
                }
            }
        }
        Ok(())
    }

    fn path_mounts<'s>(&'s self, spec: &'s ServiceSpec) -> Vec<PathMount<'s>> {
        let mut found = Vec::new();
        for mount in &spec.template.mounts {
            if let Some(volume) = mount.as_volume.as_ref().and_then(|name| self.volume(name)) {
                found.push(PathMount {
                    service: &spec.name,
                    volume,
                    is_writable: !mount.read_only,
                });
            }
        }
        found
    }
}

impl PathMount<'_> {
    /// Whether this gives all the access that `other` does.
    fn covers(&self, other: &Self) -> bool {
        self.volume.name == other.volume.name && (self.is_writable || !other.is_writable)
    }

    fn conflicts_with(&self, other: &Self) -> bool {
        self.volume.is_alias_of(other.volume) && (self.is_writable || other.is_writable)
    }

    fn describe_conflict(&self, other: &Self) -> String {
        format!(
            "{} would mount {}, which a symlink makes the same as {} of {}",
            self.service,
            self.volume.path().unwrap_or_default(),
            other.volume.path().unwrap_or_default(),
            other.service
        )
    }
}
