//! Finds the containers that write to a path. It compares inodes, because Docker only remembers the
//! name under which a directory was mounted, and that may have been a symlink, or renamed since.

use crate::runtime::docker::client::{Client, READ_TIMEOUT};
use crate::runtime::{RuntimeError, label};
use bollard::models::{ContainerSummary, MountPoint};
use bollard::query_parameters::ListContainersOptions;
use std::os::unix::fs::MetadataExt as _;
use std::time::Duration;

/// How long one path may take to look up. It may be on an NFS server that hangs.
const STAT_TIMEOUT: Duration = Duration::from_secs(2);

/// What identifies a file or a directory on one machine.
#[derive(Clone, Copy, PartialEq, Eq)]
struct FileId {
    device: u64,
    inode: u64,
}

pub(super) async fn find(client: &Client, path: &str) -> Result<Vec<String>, RuntimeError> {
    let Some(wanted) = file_id(path).await else { return Ok(Vec::new()) };

    let mut found = Vec::new();
    let listing = client.docker.list_containers(None::<ListContainersOptions>);
    for container in client.call("listing containers", READ_TIMEOUT, listing).await? {
        if writes_to(client, &container, wanted).await? {
            let service = container.labels.as_ref().and_then(|labels| labels.get(label::SERVICE));
            found.extend(service.or_else(|| container.names.as_ref()?.first()).cloned());
        }
    }
    Ok(found)
}

async fn writes_to(
    client: &Client,
    container: &ContainerSummary,
    wanted: FileId,
) -> Result<bool, RuntimeError> {
    let is_writable = |mount: &&MountPoint| mount.rw == Some(true);
    let writable = container.mounts.iter().flatten().filter(is_writable);
    let targets: Vec<_> = writable.filter_map(|mount| mount.destination.as_deref()).collect();
    if targets.is_empty() {
        return Ok(false);
    }

    let id = container.id.as_deref().unwrap_or_default();
    let inspection = client.docker.inspect_container(id, None);
    let details = match client.call(&format!("container {id}"), READ_TIMEOUT, inspection).await {
        Err(RuntimeError::NotFound { .. }) => return Ok(false),
        details => details?,
    };
    let Some(pid) = details.state.and_then(|state| state.pid) else { return Ok(false) };

    for target in targets {
        if file_id(&format!("/proc/{pid}/root{target}")).await == Some(wanted) {
            return Ok(true);
        }
    }
    Ok(false)
}

/// `None` if there's nothing at `path`, or it can't be looked up.
async fn file_id(path: &str) -> Option<FileId> {
    let metadata =
        tokio::time::timeout(STAT_TIMEOUT, tokio::fs::metadata(path)).await.ok()?.ok()?;
    Some(FileId { device: metadata.dev(), inode: metadata.ino() })
}
