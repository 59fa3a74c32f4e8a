//! Runs the work on [users' paths](crate::host_paths), with what only the engine knows about this
//! machine.

use super::DockerOptions;
use super::client::{Client, READ_TIMEOUT};
use crate::host_paths::{Host, Intent, has_lost_disk, remember_disk, remember_mounts};
use crate::runtime::RuntimeError;
use bollard::query_parameters::ListContainersOptionsBuilder;
use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;
use warren_core::objects::directory::{ExchangeOrder, Exchanged};
use warren_core::spec::{Mount, VolumeName};

/// How long any such work may take. A path may be on an NFS server that hangs.
const TIMEOUT: Duration = Duration::from_mins(10);
/// Where the journals of exchanges are, in the node's data directory.
const JOURNALS: &str = "exchanges";
/// The file in there that lists the directories which containers have had mounted writable.
const FORMER_MOUNTS: &str = "writable-mounts.json";
/// The directory in there with a file for each volume that stands for a path, which holds its mount
/// point.
const MOUNT_POINTS: &str = "mount-points";

/// Runs blocking `work` on `path`, which errors name.
pub(super) async fn on_host<T: Send + 'static>(
    client: &Client,
    options: &DockerOptions,
    path: &str,
    work: impl FnOnce(&Host, &str) -> io::Result<T> + Send + 'static,
) -> Result<T, RuntimeError> {
    let mut host = examine(client, options).await?;
    let owned_path = path.to_owned();
    let former_mounts = options.data_dir.as_ref().map(|directory| directory.join(FORMER_MOUNTS));
    let thread = tokio::task::spawn_blocking(move || {
        if let Some(file) = former_mounts {
            host.former_mounts = remember_mounts(&file, &host.writable_mounts)?;
        }
        work(&host, &owned_path)
    });

    let what = path.to_owned();
    match tokio::time::timeout(TIMEOUT, thread).await {
        Ok(Ok(Ok(value))) => Ok(value),
        Ok(Ok(Err(error))) if error.kind() == io::ErrorKind::NotFound => {
            Err(RuntimeError::NotFound { what })
        }
        Ok(Ok(Err(error))) => Err(RuntimeError::Refused { what, why: error.to_string() }),
        Ok(Err(panic)) => Err(client.unavailable(panic.to_string())),
        Err(_) => Err(RuntimeError::Timeout { what, after: TIMEOUT }),
    }
}

/// Refuses to mount a path whose data has gone, or whose disk isn't mounted. Each time that Docker
/// starts a container, it would create or mount an empty directory there, and a database would
/// start anew.
pub(super) async fn check_existing(
    options: &DockerOptions,
    mounts: &[Mount],
    existing: &[VolumeName],
) -> Result<(), RuntimeError> {
    for mount in mounts {
        let (Some(name), Some(path)) = (&mount.as_volume, mount.app_path()) else { continue };
        let has_data = existing.contains(name);

        let is_missing = match (canonical(Path::new(&path)).await, &options.data_dir) {
            (Ok(resolved), Some(data_dir)) => {
                let record = data_dir.join(MOUNT_POINTS).join(name.as_str());
                track_disk(resolved, record, has_data).await
            }
            (Err(RuntimeError::NotFound { .. }), _) => has_data,
            // Docker says what's wrong with a path that can't be read.
            (Ok(_), None) | (Err(_), _) => false,
        };
        if is_missing {
            return Err(RuntimeError::VolumeMissing { name: name.clone() });
        }
    }
    Ok(())
}

/// Returns whether a path with data has lost its disk, and otherwise remembers where that's mounted
/// now.
async fn track_disk(path: PathBuf, record: PathBuf, has_data: bool) -> bool {
    let thread = tokio::task::spawn_blocking(move || -> io::Result<bool> {
        if has_data && has_lost_disk(&path, &record)? {
            return Ok(true);
        }
        remember_disk(&path, &record)?;
        Ok(false)
    });

    // A full system disk must not keep tasks from starting.
    match tokio::time::timeout(READ_TIMEOUT, thread).await {
        Ok(Ok(Ok(is_lost))) => is_lost,
        failure => {
            tracing::warn!(?failure, "cannot check the disk of a mounted path");
            false
        }
    }
}

/// Refuses to give Docker a path that a container can swap for a symlink, since Docker resolves it
/// anew (TOCTOU).
pub(super) async fn check_mountable(
    client: &Client,
    options: &DockerOptions,
    path: &str,
) -> Result<(), RuntimeError> {
    let check = |host: &Host, path: &str| {
        let resolved = host.resolve(path, Intent::Read)?;
        let Some(mount) = host.writable_mount_above(&resolved) else { return Ok(()) };
        Err(io::Error::other(format!(
            "it can't be backed up `live`, because a container that writes to {} could replace it with a symlink. \
             Remove `live`, or mount it from another place",
            mount.display()
        )))
    };
    on_host(client, options, path, check).await
}

pub(super) async fn exchange(
    client: &Client,
    options: &DockerOptions,
    order: &ExchangeOrder,
) -> Result<Exchanged, RuntimeError> {
    let Some(journals) = options.data_dir.as_ref().map(|directory| directory.join(JOURNALS)) else {
        return Ok(Exchanged::Refused("this node has no data directory".to_owned()));
    };

    let order = order.clone();
    on_host(client, options, "the exchange", move |host, _| host.exchange(&order, &journals)).await
}

/// The directory in which the engine keeps its volumes, among other things.
pub(super) async fn engine_root(client: &Client) -> Result<PathBuf, RuntimeError> {
    let info = client.call("the engine's settings", READ_TIMEOUT, client.docker.info()).await?;
    canonical(Path::new(&info.docker_root_dir.unwrap_or_default())).await
}

async fn examine(client: &Client, options: &DockerOptions) -> Result<Host, RuntimeError> {
    let mut host = Host::default();
    host.reserved.push(engine_root(client).await?);
    if let Some(directory) = &options.data_dir {
        let directory = canonical(directory).await?;
        host.home = directory.parent().map(Path::to_owned);
        host.reserved.push(directory);
    }

    let query = ListContainersOptionsBuilder::new().all(true).build();
    let listing = client.docker.list_containers(Some(query));
    let containers = client.call("listing containers", READ_TIMEOUT, listing).await?;
    for mount in containers.into_iter().flat_map(|container| container.mounts).flatten() {
        let source = PathBuf::from(mount.source.unwrap_or_default());
        if mount.rw == Some(true)
            && let Ok(resolved) = canonical(&source).await
            && !host.reserved.iter().any(|reserved| resolved.starts_with(reserved))
        {
            host.writable_mounts.push(resolved);
        }
    }
    Ok(host)
}

/// Resolves a path's symlinks. It may be on an NFS server that hangs.
pub(super) async fn canonical(path: &Path) -> Result<PathBuf, RuntimeError> {
    let what = format!("directory {}", path.display());
    match tokio::time::timeout(READ_TIMEOUT, tokio::fs::canonicalize(path)).await {
        Ok(Ok(path)) => Ok(path),
        Ok(Err(error)) if error.kind() == io::ErrorKind::NotFound => {
            Err(RuntimeError::NotFound { what })
        }
        Ok(Err(error)) => Err(RuntimeError::Refused { what, why: error.to_string() }),
        Err(_) => Err(RuntimeError::Timeout { what, after: READ_TIMEOUT }),
    }
}
