//! Finds the directories that are copied, and the containers that write to them.

use crate::runtime::docker::client::{CHANGE_TIMEOUT, Client, READ_TIMEOUT};
use crate::runtime::docker::container::check_volume;
use crate::runtime::{ContainerKey, Labels, RuntimeError, Scope, Writer, label};
use bollard::models::{MountPoint, VolumeCreateRequest};
use bollard::query_parameters::ListContainersOptionsBuilder;
use std::collections::HashMap;
use std::path::{Path, PathBuf};
use warren_core::objects::transfer::DataSource;
use warren_core::objects::volume_copy::EngineVolume;

/// The start time of a container that has never started: Go's zero time.
const NEVER: &str = "0001-01-01";
/// A file beside a volume's `_data`, where containers can't reach it. It has the ID of the cluster that has moved on.
const OUTDATED_MARKER: &str = "warren-outdated";

pub(super) async fn locate(client: &Client, source: &DataSource) -> Result<PathBuf, RuntimeError> {
    match source {
        DataSource::Volume(volume) => {
            check_volume(client, volume).await?;
            mountpoint(client, &volume.to_string()).await
        }
        DataSource::UnusedVolume(volume) => create(client, volume).await,
        DataSource::ForeignVolume(name) => mountpoint(client, name).await,
        DataSource::Backup(..) => Err(RuntimeError::NotFound { what: format!("local {source}") }),
        DataSource::Directory(path) => {
            // A container may have replaced a directory below its mount with a link to the node's keys.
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

pub(super) async fn create(
    client: &Client,
    volume: &EngineVolume,
) -> Result<PathBuf, RuntimeError> {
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
    scope: &Scope,
    volume: &EngineVolume,
) -> Result<(), RuntimeError> {
    let directory = match locate(client, &DataSource::Volume(volume.clone())).await {
        Err(RuntimeError::NotFound { .. } | RuntimeError::Refused { .. }) => return Ok(()),
        directory => directory?,
    };

    let marker = directory.with_file_name(OUTDATED_MARKER);
    let written = tokio::fs::write(marker, &scope.cluster).await;
    written.map_err(|error| client.unavailable(format!("volume {volume}: {error}")))
}

/// Refuses a container with a copy that's no longer current. Only a cluster that's restored from an older state asks
/// for one.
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
    scope: &Scope,
    source: &DataSource,
) -> Result<Vec<Writer>, RuntimeError> {
    let directory = locate(client, source).await?;
    let query = ListContainersOptionsBuilder::new().all(true).build();
    let listing = client.docker.list_containers(Some(query));

    let mut writers = Vec::new();
    for container in client.call("listing containers", READ_TIMEOUT, listing).await? {
        let mut is_writer = false;
        for mount in container.mounts.iter().flatten().filter(|mount| mount.rw == Some(true)) {
            is_writer |= reaches(mount, source, &directory).await;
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
async fn reaches(mount: &MountPoint, source: &DataSource, directory: &Path) -> bool {
    // A listing may lack the path of a volume, which is `…/NAME/_data`.
    if let Some(name) = mount.name.as_deref().filter(|name| !name.is_empty()) {
        let data = Path::new(name).join("_data");
        return directory.ancestors().any(|ancestor| ancestor.ends_with(&data));
    }

    let path = PathBuf::from(mount.source.as_deref().unwrap_or_default());
    if !matches!(source, DataSource::Directory(_)) {
        // Tools such as Portainer mount the parent of all volumes, and don't count.
        return path.starts_with(directory);
    }

    let Ok(path) = canonical(&path).await else { return false };
    path.starts_with(directory) || (directory.starts_with(&path) && path != Path::new("/"))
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
    Ok(details.mountpoint.into())
}

/// Resolves a path's symlinks. It may be on an NFS server that hangs.
pub(super) async fn canonical(path: &Path) -> Result<PathBuf, RuntimeError> {
    let what = format!("directory {}", path.display());
    match tokio::time::timeout(READ_TIMEOUT, tokio::fs::canonicalize(path)).await {
        Ok(Ok(path)) => Ok(path),
        Ok(Err(error)) if error.kind() == std::io::ErrorKind::NotFound => {
            Err(RuntimeError::NotFound { what })
        }
        Ok(Err(error)) => Err(RuntimeError::Refused { what, why: error.to_string() }),
        Err(_) => Err(RuntimeError::Timeout { what, after: READ_TIMEOUT }),
    }
}
