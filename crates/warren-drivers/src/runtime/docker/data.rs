//! Finds the directories that are copied, and the containers that write to them.

use crate::host_paths::{Host, Intent, Staging};
use crate::runtime::docker::DockerOptions;
use crate::runtime::docker::client::{CHANGE_TIMEOUT, Client, READ_TIMEOUT};
use crate::runtime::docker::container::check_volume;
use crate::runtime::docker::paths::{canonical, on_host};
use crate::runtime::{ContainerKey, Labels, RuntimeError, Scope, Writer, label};
use bollard::models::{MountPoint, VolumeCreateRequest};
use bollard::query_parameters::ListContainersOptionsBuilder;
use std::collections::HashMap;
use std::path::{Path, PathBuf};
use warren_core::objects::transfer::DataSource;
use warren_core::objects::volume_copy::{EngineVolume, Storage};

/// The start time of a container that has never started: Go's zero time.
const NEVER: &str = "0001-01-01";
/// A file beside a volume's `_data`, where containers can't reach it. It has the ID of the cluster
/// that has moved on.
const OUTDATED_MARKER: &str = "warren-outdated";

pub(super) async fn locate(
    client: &Client,
    options: &DockerOptions,
    source: &DataSource,
) -> Result<PathBuf, RuntimeError> {
    match source {
        DataSource::Volume(volume) => locate_volume(client, options, volume).await,
        DataSource::UnusedVolume(volume) => create(client, options, volume).await,
        DataSource::ForeignVolume(name) => mountpoint(client, name).await,
        DataSource::Backup(..) => Err(RuntimeError::NotFound { what: format!("local {source}") }),
        DataSource::Directory(path) => {
            // A container may have replaced a directory below its mount with a link to the node's
            // keys.
            let resolved = canonical(Path::new(path)).await?;
            if resolved != Path::new(path) {
                let why = format!(
                    "it resolves to {}. If that's really the data, name that path",
                    resolved.display()
                );
                return Err(RuntimeError::Refused { what: source.to_string(), why });
            }
            Ok(resolved)
        }
    }
}

async fn locate_volume(
    client: &Client,
    options: &DockerOptions,
    volume: &EngineVolume,
) -> Result<PathBuf, RuntimeError> {
    let existing = |path: PathBuf| path.symlink_metadata().map(|_| path);
    match volume.storage.clone() {
        Storage::Directory(path) => {
            on_host(client, options, &path, move |host, path| {
                existing(host.resolve(path, Intent::Read)?)
            })
            .await
        }
        Storage::Staged(path, id) => {
            let name = volume.volume.clone();
            let locate = move |host: &Host, path: &str| {
                existing(Staging::of(host, &name, path, id, Intent::Read)?.data())
            };
            on_host(client, options, &path, locate).await
        }
        Storage::Named | Storage::Adopted | Storage::AdoptedMount | Storage::Copy(_) => {
            check_volume(client, volume).await?;
            mountpoint(client, &volume.to_string()).await
        }
    }
}

pub(super) async fn discard_staged(
    client: &Client,
    options: &DockerOptions,
    volume: &EngineVolume,
) -> Result<(), RuntimeError> {
    let EngineVolume { volume: name, storage: Storage::Staged(path, id) } = volume.clone() else {
        return Ok(());
    };
    let discard =
        move |host: &Host, path: &str| match Staging::of(host, &name, path, id, Intent::Read) {
            Ok(staging) => staging.discard(),
            // That has most likely kept the copy from being created too.
            Err(_) => Ok(()),
        };
    on_host(client, options, &path, discard).await
}

pub(super) async fn create(
    client: &Client,
    options: &DockerOptions,
    volume: &EngineVolume,
) -> Result<PathBuf, RuntimeError> {
    match volume.storage.clone() {
        // Only Docker creates a user's path, because only the mount says whether it should be.
        Storage::Directory(_) => return locate_volume(client, options, volume).await,
        Storage::Staged(path, id) => {
            let name = volume.volume.clone();
            let create = move |host: &Host, path: &str| {
                let staging = Staging::of(host, &name, path, id, Intent::Replace)?;
                staging.create().map(|()| staging.data())
            };
            return on_host(client, options, &path, create).await;
        }
        Storage::Named | Storage::Adopted | Storage::AdoptedMount | Storage::Copy(_) => {}
    }

    let name = volume.to_string();
    if !check_volume(client, volume).await? {
        let request = VolumeCreateRequest {
            name: Some(name.clone()),
            labels: Some(HashMap::from([(label::VOLUME.to_owned(), String::new())])),
            ..Default::default()
        };
        client
            .call(&format!("volume {name}"), CHANGE_TIMEOUT, client.docker.create_volume(request))
            .await?;
    }
    mountpoint(client, &name).await
}

pub(super) async fn mark_outdated(
    client: &Client,
    options: &DockerOptions,
    volume: &EngineVolume,
) -> Result<(), RuntimeError> {
    // There's no place for a marker beside a user's path.
    if matches!(volume.storage, Storage::Directory(_) | Storage::Staged(..)) {
        return Ok(());
    }

    let directory = match locate_volume(client, options, volume).await {
        Err(RuntimeError::NotFound { .. } | RuntimeError::Refused { .. }) => return Ok(()),
        directory => directory?,
    };

    let marker = directory.with_file_name(OUTDATED_MARKER);
    let written = tokio::fs::write(marker, &options.scope.cluster).await;
    written.map_err(|error| client.unavailable(format!("volume {volume}: {error}")))
}

/// Refuses a container with a copy that's no longer current. Only a cluster that's restored from an
/// older state asks for one.
pub(super) async fn check_current(
    client: &Client,
    scope: &Scope,
    id: &ContainerKey,
) -> Result<(), RuntimeError> {
    let inspection = client.docker.inspect_container(&id.0, None);
    let details = client.call(&format!("container {id}"), READ_TIMEOUT, inspection).await?;

    for mount in details
        .mounts
        .into_iter()
        .flatten()
        .filter(|mount| mount.driver.as_deref() == Some("local"))
    {
        let marker =
            Path::new(mount.source.as_deref().unwrap_or_default()).with_file_name(OUTDATED_MARKER);
        let is_outdated =
            tokio::fs::read_to_string(marker).await.is_ok_and(|cluster| cluster == scope.cluster);

        if is_outdated && let Some(name) = super::read::volume_of(&mount) {
            return Err(RuntimeError::VolumeMissing { name });
        }
    }
    Ok(())
}

pub(super) async fn writers(
    client: &Client,
    options: &DockerOptions,
    source: &DataSource,
) -> Result<Vec<Writer>, RuntimeError> {
    let scope = &options.scope;
    let directory = locate(client, options, source).await?;
    let query = ListContainersOptionsBuilder::new().all(true).build();
    let listing = client.docker.list_containers(Some(query));

    let mut writers = Vec::new();
    for container in client.call("listing containers", READ_TIMEOUT, listing).await? {
        let labels = container.labels.clone().unwrap_or_default();
        let is_task = Labels::from_map(&labels).is_ok_and(|labels| labels.is_in(scope));
        let mut is_writer = false;
        for mount in container.mounts.iter().flatten().filter(|mount| mount.rw == Some(true)) {
            is_writer |= reaches(mount, source, &directory, is_task).await;
        }

        if is_writer
            && let Some(writer) = describe(client, scope, container.id.unwrap_or_default()).await?
        {
            writers.push(writer);
        }
    }
    Ok(writers)
}

/// Whether a mount is meant to reach `source`, which is in `directory`.
async fn reaches(mount: &MountPoint, source: &DataSource, directory: &Path, is_task: bool) -> bool {
    // A listing may lack the path of a volume, which is `…/NAME/_data`.
    if let Some(name) = mount.name.as_deref().filter(|name| !name.is_empty()) {
        let data = Path::new(name).join("_data");
        return directory.ancestors().any(|ancestor| ancestor.ends_with(&data));
    }

    let path = PathBuf::from(mount.source.as_deref().unwrap_or_default());
    let counts_parents = match source {
        DataSource::Directory(_) => true,
        // A file manager that has all of /home mounted must not prevent backups.
        DataSource::Volume(volume) | DataSource::UnusedVolume(volume)
            if volume.storage.path().is_some() =>
        {
            is_task
        }
        // Tools such as Portainer mount the parent of all volumes, and don't count.
        _ => return path.starts_with(directory),
    };

    let Ok(path) = canonical(&path).await else { return false };
    let is_parent = directory.starts_with(&path) && path != Path::new("/");
    path.starts_with(directory) || (counts_parents && is_parent)
}

/// `None` if the container is gone, or has never started.
async fn describe(
    client: &Client,
    scope: &Scope,
    id: String,
) -> Result<Option<Writer>, RuntimeError> {
    let inspection = client.docker.inspect_container(&id, None);
    let details = match client.call(&format!("container {id}"), READ_TIMEOUT, inspection).await {
        Err(RuntimeError::NotFound { .. }) => return Ok(None),
        details => details?,
    };

    let state = details.state.unwrap_or_default();
    let started = state.started_at.unwrap_or_default();
    if started.starts_with(NEVER) {
        return Ok(None);
    }

    let labels = details.config.and_then(|config| config.labels).unwrap_or_default();
    Ok(Some(Writer {
        container: ContainerKey(id),
        name: details.name.unwrap_or_default().trim_start_matches('/').to_owned(),
        is_task: Labels::from_map(&labels).is_ok_and(|labels| labels.is_in(scope)),
        is_running: state.running == Some(true),
        started,
    }))
}

async fn mountpoint(client: &Client, name: &str) -> Result<PathBuf, RuntimeError> {
    let what = format!("Docker volume {name}");
    let details = client.call(&what, READ_TIMEOUT, client.docker.inspect_volume(name)).await?;

    // A volume that a driver mounts looks empty unless a container is running.
    if details.driver != "local" || !details.options.is_empty() {
        let why = "it has a driver or driver_opts, and Warren only copies plain volumes".to_owned();
        return Err(RuntimeError::Refused { what, why });
    }
    canonical(Path::new(&details.mountpoint)).await
}
