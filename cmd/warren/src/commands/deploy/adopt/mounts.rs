//! Compares what Compose's containers mount with what their tasks would. No task may start without
//! its data.

use super::containers::{Container, Mount};
use std::collections::BTreeMap;
use std::path::Path;
use warren_core::id::Slot;
use warren_core::spec::{Mode, MountKind, ServiceSpec, VolumeName};

/// The new volumes that get a copy of an anonymous volume or a directory.
pub(super) type Imports = BTreeMap<VolumeName, Mount>;

/// Adds what has to be copied for the task in `slot`. An error says how the container differs from
/// its file.
pub(super) fn compare(
    container: &Container,
    spec: &ServiceSpec,
    slot: Slot,
    imports: &mut Imports,
) -> Result<(), String> {
    let is_at = |old: &Mount, target: &str| Path::new(&old.destination) == Path::new(target);
    let name = container.name();

    for new in
        spec.template.mounts.iter().filter(|mount| !matches!(mount.kind, MountKind::Tmpfs { .. }))
    {
        let target = &new.target;
        let Some(old) = container.mounts.iter().find(|old| is_at(old, target)) else {
            return Err(format!(
                "{name} has no mount at {target}, so its files there would be lost"
            ));
        };

        let is_accounted_for = match (&new.kind, new.kind.volume(slot)) {
            (MountKind::Bind(path), _) => is_same_path(path, &old.source),
            (_, Some(volume)) if old.name.as_deref() == Some(volume.as_str()) => true,
            (_, Some(volume)) if old.name.as_deref().is_none_or(is_anonymous) => {
                imports.entry(volume).or_insert_with(|| old.clone()).source == old.source
            }
            _ => false,
        };
        if !is_accounted_for {
            return Err(format!(
                "{name} has {} at {target}, but the file names something else",
                old.origin()
            ));
        }
    }

    // A job's anonymous volumes don't outlive its run.
    if spec.mode == Mode::Job {
        return Ok(());
    }
    for old in container.mounts.iter().filter(|old| old.is_writable && !old.source.is_empty()) {
        let is_mounted = spec.template.mounts.iter().any(|new| is_at(old, &new.target));
        if !is_mounted && !spec.template.has_mount_at(&old.destination) {
            return Err(format!(
                "{name} mounts {} at {}, but the file has no such mount",
                old.origin(),
                old.destination
            ));
        }
    }
    Ok(())
}

impl Mount {
    /// Its volume or its directory, as `warren volume import --from` takes it.
    pub(super) fn origin(&self) -> &str {
        self.name.as_deref().unwrap_or(&self.source)
    }
}

fn is_same_path(one: &str, other: &str) -> bool {
    let resolve = |path: &str| Path::new(path).canonicalize().unwrap_or_else(|_| path.into());
    resolve(one) == resolve(other)
}

fn is_anonymous(volume: &str) -> bool {
    volume.len() == 64 && volume.bytes().all(|byte| byte.is_ascii_hexdigit())
}
