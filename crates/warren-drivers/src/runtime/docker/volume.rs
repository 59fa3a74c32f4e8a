//! Deletes, measures and scans volumes.

use crate::disk_usage::{Limits, disk_usage};
use crate::fingerprint::fingerprint;
use crate::runtime::docker::client::{CHANGE_TIMEOUT, Client, READ_TIMEOUT, scope_filter};
use crate::runtime::docker::container;
use crate::runtime::{ContainerKey, Fingerprint, RuntimeError, Scope, label};
use bollard::query_parameters::{ListContainersOptionsBuilder, RemoveVolumeOptions};
use std::collections::HashMap;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Semaphore;
use warren_core::objects::volume::VolumeSize;
use warren_core::objects::volume_copy::EngineVolume;
use warren_core::spec::VolumeName;

/// Limits for measuring a volume. Most volumes have fewer files, and keeping the disk busy for this
/// long is acceptable.
pub(super) const LIMITS: Limits = Limits { time: Duration::from_secs(10), entries: 1_000_000 };

/// Limits for scanning a task's mounts. The first scan adds to the downtime of a stop-first update.
const SCAN_LIMITS: Limits = Limits { time: Duration::from_secs(5), entries: 500_000 };

/// How long a volume may stay in use by a container that the agent is removing at the same time.
const RELEASE_TIMEOUT: Duration = Duration::from_secs(10);

/// Deletes a volume. The engine releases it only after it has stopped listing the container, so
/// there's no event to wait for.
pub(super) async fn remove(
    client: &Client,
    scope: &Scope,
    volume: &EngineVolume,
) -> Result<(), RuntimeError> {
    let began = tokio::time::Instant::now();
    loop {
        match try_remove(client, scope, volume).await {
            Err(RuntimeError::Conflict { .. }) if began.elapsed() < RELEASE_TIMEOUT => {
                tokio::time::sleep(Duration::from_millis(200)).await;
            }
            done => return done,
        }
    }
}

async fn try_remove(
    client: &Client,
    scope: &Scope,
    volume: &EngineVolume,
) -> Result<(), RuntimeError> {
    let name = volume.to_string();
    if !container::check_volume(client, volume).await? {
        return Ok(());
    }

    // Docker counts exited containers as using a volume too. Warren only keeps them for their logs.
    // One of restic stays behind if it's cancelled before it starts.
    let of_restic = HashMap::from([("label".to_owned(), vec![label::RESTIC.to_owned()])]);
    for mut filters in [scope_filter(scope), of_restic] {
        let stopped = ["created", "exited", "dead"].map(str::to_owned);
        filters.insert("status".to_owned(), stopped.to_vec());
        filters.insert("volume".to_owned(), vec![name.clone()]);
        let query = ListContainersOptionsBuilder::new().all(true).filters(&filters).build();
        let listing = client.docker.list_containers(Some(query));
        for container in client.call("listing containers", READ_TIMEOUT, listing).await? {
            container::remove(client, &ContainerKey(container.id.unwrap_or_default())).await?;
        }
    }

    let call = client.docker.remove_volume(name.as_str(), None::<RemoveVolumeOptions>);
    match client.call(&format!("volume {name}"), CHANGE_TIMEOUT, call).await {
        Err(RuntimeError::NotFound { .. }) => Ok(()),
        done => done,
    }
}

pub(super) async fn find_volumes(
    client: &Client,
    volumes: &[VolumeName],
) -> Result<Vec<String>, RuntimeError> {
    let mut found = Vec::new();
    for name in volumes {
        let what = format!("volume {name}");
        match client.call(&what, READ_TIMEOUT, client.docker.inspect_volume(name.as_str())).await {
            Ok(_) => found.push(name.to_string()),
            Err(RuntimeError::NotFound { .. }) => {}
            Err(error) => return Err(error),
        }
    }
    Ok(found)
}

pub(super) async fn find_project(
    client: &Client,
    project: &str,
) -> Result<Vec<String>, RuntimeError> {
    let mut found = Vec::new();
    let label = format!("com.docker.compose.project={project}");
    let filters = HashMap::from([("label".to_owned(), vec![label])]);
    let query = ListContainersOptionsBuilder::new().all(true).filters(&filters).build();
    let listing = client.docker.list_containers(Some(query));
    for container in client.call("listing containers", READ_TIMEOUT, listing).await? {
        // Skip Warren's own tasks, which inherit Compose's labels from images that it built.
        let mut keys = container.labels.iter().flat_map(|labels| labels.keys());
        let is_task = keys.any(|key| key.starts_with(warren_core::spec::OWN_LABEL_PREFIX));
        let has_writable_mount =
            container.mounts.iter().flatten().any(|mount| mount.rw == Some(true));
        if !is_task && has_writable_mount {
            let name = container.names.iter().flatten().next().map_or("", String::as_str);
            found.push(name.trim_start_matches('/').to_owned());
        }
    }
    Ok(found)
}

/// Measures a volume's disk usage. Docker could do that too, but only for all images, containers
/// and volumes at once, and with no limit.
pub(super) async fn measure(
    client: &Client,
    permits: &Arc<Semaphore>,
    volume: &EngineVolume,
) -> Result<Option<VolumeSize>, RuntimeError> {
    let name = volume.to_string();
    let inspected = client.docker.inspect_volume(name.as_str());
    let details = match client.call(&format!("volume {name}"), READ_TIMEOUT, inspected).await {
        Err(RuntimeError::NotFound { .. }) => return Ok(None),
        details => details?,
    };

    // Only measure plain directories. With driver options, the data could be on an NFS server that
    // might hang.
    let is_local = details.driver == "local" && details.options.is_empty();
    let is_ours = details.labels.contains_key(label::VOLUME) || volume.storage.is_adopted();
    if !is_local || !is_ours {
        return Ok(None);
    }

    let Ok(permit) = Arc::clone(permits).acquire_owned().await else { return Ok(None) };
    let path = PathBuf::from(details.mountpoint);
    let measured = tokio::task::spawn_blocking(move || {
        // The thread keeps running if the caller is canceled, and holds the permit until it's done.
        let _permit = permit;
        disk_usage(&path, LIMITS)
    });
    match measured.await {
        Ok(Ok(size)) => Ok(Some(size)),
        Ok(Err(error)) => {
            tracing::debug!(volume = %name, %error, "volume cannot be measured");
            Ok(None)
        }
        Err(error) => Err(client.unavailable(error.to_string())),
    }
}

pub(super) async fn scan_mounts(
    client: &Client,
    id: &ContainerKey,
) -> Result<Fingerprint, RuntimeError> {
    let what = format!("container {id}");
    let refused = |why: String| RuntimeError::Refused { what: what.clone(), why };
    let container =
        client.call(&what, READ_TIMEOUT, client.docker.inspect_container(&id.0, None)).await?;

    let mut paths = Vec::new();
    for mount in container.mounts.into_iter().flatten().filter(|mount| mount.rw == Some(true)) {
        if let Some(name) = mount.name.filter(|name| !name.is_empty()) {
            let volume =
                client.call(&what, READ_TIMEOUT, client.docker.inspect_volume(&name)).await?;
            // Skip the anonymous volumes for the image's `VOLUME`s, which the next task doesn't
            // see.
            if is_anonymous(&name) && !volume.labels.contains_key(label::VOLUME) {
                continue;
            }
            // Refuse a volume that a driver mounts, because it looks empty unless a container is
            // running.
            if volume.driver != "local" || !volume.options.is_empty() {
                return Err(refused(format!("volume {name} is not a plain directory")));
            }
        }
        // A tmpfs has no source.
        if let Some(source) = mount.source
            && !source.is_empty()
        {
            paths.push(PathBuf::from(source));
        }
    }

    let scan = tokio::task::spawn_blocking(move || fingerprint(&paths, SCAN_LIMITS));
    let scanned = scan.await.map_err(|error| refused(error.to_string()))?;
    scanned.map_err(|error| refused(error.to_string()))
}

fn is_anonymous(volume: &str) -> bool {
    volume.len() == 64 && volume.bytes().all(|byte| byte.is_ascii_hexdigit())
}
