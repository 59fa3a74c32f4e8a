//! Reads the state and the resource usage of containers.

use crate::runtime::docker::cgroup::Cgroup;
use crate::runtime::docker::client::{Client, READ_TIMEOUT, scope_filter};
use crate::runtime::sockets::of_container;
use crate::runtime::{
    Container, ContainerKey, ContainerState, Exit, Labels, RuntimeError, Scope, Stats, label,
    unix_nanos,
};
use bollard::models::{
    self, ContainerInspectResponse, ContainerMemoryStats, ContainerStateStatusEnum, MountPoint,
    NetworkSettings,
};
use bollard::query_parameters::{ListContainersOptionsBuilder, StatsOptionsBuilder};
use futures::{StreamExt, TryStreamExt, stream};
use std::net::Ipv4Addr;
use std::sync::atomic::Ordering;
use std::time::{Duration, SystemTime};
use warren_core::smoke::Sockets;
use warren_core::spec::VolumeName;
use warren_core::units::Bytes;

/// How many containers are inspected concurrently: enough to hide each call's latency, but not
/// enough to slow down the engine's other work.
const CONCURRENT_INSPECTIONS_MAX: usize = 8;

pub(super) async fn list(client: &Client, scope: &Scope) -> Result<Vec<Container>, RuntimeError> {
    let query = ListContainersOptionsBuilder::new().all(true).filters(&scope_filter(scope)).build();
    let listing = client.docker.list_containers(Some(query));
    let found = client.call("listing containers", READ_TIMEOUT, listing).await?;

    let ids = found.into_iter().filter_map(|summary| summary.id.map(ContainerKey));
    let mut containers: Vec<Container> = stream::iter(ids)
        .map(|id| async move { inspect_ours(client, &id).await })
        .buffer_unordered(CONCURRENT_INSPECTIONS_MAX)
        .try_filter_map(|found| async move { Ok(found) })
        .try_collect()
        .await?;
    containers.sort_by_key(|container| container.labels.task);
    Ok(containers)
}

/// Inspects a listed container. Returns `None` if it has since disappeared, or has invalid labels.
async fn inspect_ours(
    client: &Client,
    id: &ContainerKey,
) -> Result<Option<Container>, RuntimeError> {
    match inspect(client, id).await {
        Ok(container) => Ok(Some(container)),
        Err(RuntimeError::NotFound { .. }) => Ok(None),
        Err(RuntimeError::Refused { what, why }) => {
            tracing::warn!(what, why, "ignoring a container with invalid labels");
            Ok(None)
        }
        Err(error) => Err(error),
    }
}

pub(super) async fn inspect(client: &Client, id: &ContainerKey) -> Result<Container, RuntimeError> {
    let what = format!("container {id}");
    let found =
        client.call(&what, READ_TIMEOUT, client.docker.inspect_container(&id.0, None)).await?;
    let pid = found.state.as_ref().and_then(|state| state.pid).filter(|pid| *pid > 0);
    let container = read(found).map_err(|why| RuntimeError::Refused { what, why })?;
    Ok(Container { oom_kills: oom_kills(id, pid).await, ..container })
}

/// The engine doesn't count OOM kills, and only notices one if it terminates the container.
async fn oom_kills(id: &ContainerKey, pid: Option<i64>) -> Option<u64> {
    Cgroup::of(id, pid).await?.oom_kills().await
}

fn read(found: ContainerInspectResponse) -> Result<Container, String> {
    let labels = found.config.and_then(|config| config.labels).unwrap_or_default();
    let health = labels.get(label::HEALTH).and_then(|check| serde_json::from_str(check).ok());
    let writable_mounts = found.mounts.iter().flatten().filter(|mount| mount.rw == Some(true));
    let writable_volumes = writable_mounts.filter_map(volume_of).collect();

    Ok(Container {
        id: ContainerKey(found.id.unwrap_or_default()),
        labels: Labels::from_map(&labels).map_err(|error| error.to_string())?,
        address: found.network_settings.and_then(address),
        state: state(found.state.unwrap_or_default()),
        writable_volumes,
        health,
        oom_kills: None,
    })
}

/// The volume that a mount is a copy of. `None` for a bind mount or a tmpfs.
pub(super) fn volume_of(mount: &MountPoint) -> Option<VolumeName> {
    let name = mount.name.as_deref()?.split(VolumeName::COPY_INFIX).next()?;
    VolumeName::parse(name).ok()
}

/// The address that the container was created with. The engine forgets the current address when the
/// container exits.
fn address(settings: NetworkSettings) -> Option<Ipv4Addr> {
    let endpoint = settings.networks?.into_values().next()?;
    let fixed = endpoint.ipam_config.and_then(|config| config.ipv4_address);
    fixed.or(endpoint.ip_address)?.parse().ok()
}

fn state(state: models::ContainerState) -> ContainerState {
    use ContainerStateStatusEnum as Status;
    match state.status.unwrap_or(Status::EMPTY) {
        Status::EMPTY | Status::CREATED => ContainerState::Created,
        Status::RUNNING | Status::PAUSED | Status::RESTARTING | Status::STOPPING => {
            ContainerState::Running(unix_nanos(time(state.started_at.as_deref())))
        }
        Status::EXITED | Status::STOPPED | Status::DEAD | Status::REMOVING => {
            ContainerState::Exited(Exit {
                at: unix_nanos(time(state.finished_at.as_deref())),
                code: state.exit_code.and_then(|code| i32::try_from(code).ok()),
                out_of_memory: state.oom_killed.unwrap_or_default(),
                // Only the event log can tell: see `interruptions.rs`.
                interruption: None,
            })
        }
    }
}

/// Parses an engine timestamp. An invalid one becomes the Unix epoch.
pub(super) fn time(text: Option<&str>) -> SystemTime {
    text.and_then(|text| humantime::parse_rfc3339(text).ok()).unwrap_or(SystemTime::UNIX_EPOCH)
}

pub(super) async fn stats(client: &Client, id: &ContainerKey) -> Result<Stats, RuntimeError> {
    let what = format!("container {id}");
    // The limit is read here, because a sample contains the machine's memory if there is no limit.
    let container =
        client.call(&what, READ_TIMEOUT, client.docker.inspect_container(&id.0, None)).await?;
    let limit = container.host_config.and_then(|config| config.memory);
    let state = container.state.unwrap_or_default();

    // Ask for a stream: the engine sends its first sample immediately, but delays a single sample
    // by a second.
    let query = StatsOptionsBuilder::new().stream(true).build();
    let mut samples = client.docker.stats(&id.0, Some(query));
    let first = client.call(&what, READ_TIMEOUT, async { samples.try_next().await }).await?;
    let sample = first.ok_or_else(|| client.unavailable("no statistics arrived".to_owned()))?;

    let memory = sample.memory_stats.unwrap_or_default();
    let cpu = sample.cpu_stats.and_then(|cpu| cpu.cpu_usage?.total_usage);
    // If the container is not running, the sample is empty.
    let (Some(cpu), Some(_)) = (cpu, memory.usage) else {
        let why = "it is not running".to_owned();
        return Err(RuntimeError::Conflict { what, why });
    };

    let kills = oom_kills(id, state.pid).await;
    Ok(Stats {
        cpu: Duration::from_nanos(cpu),
        memory: Bytes(used_bytes(&memory)),
        memory_limit: limit.and_then(|n| u64::try_from(n).ok()).filter(|n| *n > 0).map(Bytes),
        // Without the cgroup's count, fall back to 0 or 1: the engine only knows whether there was
        // a kill.
        oom_kills: kills.or_else(|| state.oom_killed.map(u64::from)),
    })
}

pub(super) async fn processes(
    client: &Client,
    id: &ContainerKey,
) -> Result<Vec<u32>, RuntimeError> {
    let what = format!("container {id}");
    let found =
        client.call(&what, READ_TIMEOUT, client.docker.inspect_container(&id.0, None)).await?;
    let pid = found.state.and_then(|state| state.pid).filter(|pid| *pid > 0);
    if pid.is_none() {
        let why = "it is not running".to_owned();
        return Err(RuntimeError::Conflict { what, why });
    }

    let processes = match Cgroup::of(id, pid).await {
        Some(cgroup) => cgroup.processes().await,
        None => None,
    };
    let why = "its processes do not run on this machine".to_owned();
    processes.ok_or(RuntimeError::Refused { what, why })
}

pub(super) async fn sockets(
    client: &Client,
    id: &ContainerKey,
) -> Result<Option<Sockets>, RuntimeError> {
    let what = format!("container {id}");
    let inspect = || client.call(&what, READ_TIMEOUT, client.docker.inspect_container(&id.0, None));
    let not_running =
        || RuntimeError::Conflict { what: what.clone(), why: "it is not running".to_owned() };
    let running_pid = |container: &ContainerInspectResponse| {
        let pid = container.state.as_ref().and_then(|state| state.pid).filter(|pid| *pid > 0);
        pid.ok_or_else(not_running)
    };

    let container = inspect().await?;
    let pid = running_pid(&container)?;

    // Skip gVisor and Kata Containers, which have network stacks of their own, and shared network
    // namespaces, where most sockets are others'.
    let config = container.host_config.unwrap_or_default();
    let runtime = config.runtime.unwrap_or_default();
    let is_shared =
        config.network_mode.is_some_and(|mode| mode == "host" || mode.starts_with("container:"));
    if runtime.contains("runsc") || runtime.contains("kata") || is_shared {
        return Ok(None);
    }

    if client.is_local.load(Ordering::Relaxed) || Cgroup::of(id, Some(pid)).await.is_some() {
        if let Ok(Ok(sockets)) = tokio::task::spawn_blocking(move || of_container(pid)).await {
            client.is_local.store(true, Ordering::Relaxed);
            return Ok(Some(sockets));
        }

        // The container has just exited, which the engine only learns a moment later. Without an
        // error, its task would pass for ready.
        if client.is_local.load(Ordering::Relaxed) {
            return Err(not_running());
        }
    }

    // Either the engine is on another machine, or the container has just exited. Only the latter is
    // an error.
    running_pid(&inspect().await?)?;
    Ok(None)
}

/// The memory in use, excluding reclaimable page cache, which cgroup v1 and v2 name differently.
fn used_bytes(memory: &ContainerMemoryStats) -> u64 {
    let named = |name| memory.stats.as_ref().and_then(|stats| stats.get(name)).copied();
    let cache = named("total_inactive_file").or_else(|| named("inactive_file")).unwrap_or_default();
    memory.usage.unwrap_or_default().saturating_sub(cache)
}
