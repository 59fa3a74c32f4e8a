//! Creates, starts, stops and deletes containers.

use crate::network::Mac;
use crate::runtime::docker::client::{CHANGE_TIMEOUT, Client, READ_TIMEOUT, timeout};
use crate::runtime::docker::{DockerOptions, health, image, network, read};
use crate::runtime::{ContainerKey, ContainerSpec, ContainerState, Labels, RuntimeError, label};
use bollard::errors::Error;
use bollard::models::{
    ContainerCreateBody, EndpointIpamConfig, EndpointSettings, HealthConfig, HostConfig,
    HostConfigLogConfig, ImageConfig, NetworkingConfig, PortBinding,
};
use bollard::query_parameters::{
    CreateContainerOptionsBuilder, KillContainerOptionsBuilder, RemoveContainerOptionsBuilder,
    StartContainerOptions, WaitContainerOptionsBuilder,
};
use futures::StreamExt;
use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::path::Path;
use std::time::Duration;
use warren_core::objects::volume_copy::EngineVolume;
use warren_core::spec::{self, HealthCheck, Resources, ServiceName, Signal, Template, VolumeName};
use warren_core::units::Bytes;

/// How long a container may take to exit after SIGKILL. Any longer means that its processes are
/// stuck in the kernel.
const KILL_TIMEOUT: Duration = Duration::from_secs(15);

/// The number of rotated log files per container.
const LOG_FILES: u64 = 3;

pub(super) async fn create(
    client: &Client,
    options: &DockerOptions,
    spec: &ContainerSpec,
) -> Result<ContainerKey, RuntimeError> {
    let name = spec.labels.container_name();
    let what = format!("container {name}");
    super::paths::check_existing(options, &spec.template.mounts, &spec.existing).await?;
    check_volumes(client, spec).await?;
    super::mounts::check_driver_opts(client, spec).await?;

    let local_image =
        image::locate(client, &options.scope, &spec.image, &spec.template.image).await?;
    let local_image = local_image.ok_or_else(|| image::missing_locally(&spec.image))?;
    let health = check_image(local_image.config, spec)?;
    let network = network::id(client, &options.scope, &spec.network).await?;

    let query = CreateContainerOptionsBuilder::new().name(&name).build();
    let mut body = body(spec, options, network, health.as_ref());
    super::options::apply(spec, &mut body);
    super::mounts::apply(spec, body.host_config.get_or_insert_default());
    if let Some(service) = spec.template.container.network_owner() {
        let owner = network_owner(client, options, service).await?;
        body.host_config.get_or_insert_default().network_mode = Some(format!("container:{owner}"));
    }
    // Use the engine's ID for an image that is pinned by config digest, which the containerd store
    // can't look up.
    if !spec.image.0.contains('@') {
        body.image = local_image.id;
    }

    let call = client.docker.create_container(Some(query), body);
    let response = tokio::time::timeout(CHANGE_TIMEOUT, call)
        .await
        .map_err(|_| timeout(&what, CHANGE_TIMEOUT))?;
    match response {
        Ok(created) => Ok(ContainerKey(created.id)),
        Err(Error::DockerResponseServerError { status_code: 409, message }) => {
            match adopt_existing(client, spec, name).await {
                // An engine that has failed to create a container may keep its name reserved.
                Err(RuntimeError::NotFound { .. }) => {
                    Err(RuntimeError::Conflict { what, why: message })
                }
                adopted => adopted,
            }
        }
        Err(error) => match client.translate_start(&what, &error) {
            RuntimeError::NotFound { .. } => Err(image::missing_locally(&spec.image)),
            other => Err(other),
        },
    }
}

/// The container of a service that has been running for the longest time.
async fn network_owner(
    client: &Client,
    options: &DockerOptions,
    service: &ServiceName,
) -> Result<ContainerKey, RuntimeError> {
    let mut running = BTreeMap::new();
    for container in read::list(client, &options.scope).await? {
        if let ContainerState::Running(since) = container.state
            && container.labels.service == *service
            && !container.labels.slot.is_run()
        {
            running.insert(since, container.id);
        }
    }

    let what = format!("running container of {service}");
    running.into_values().next().ok_or(RuntimeError::NotFound { what })
}

/// Checks that the task may use its volumes, and that those which should hold data still exist.
async fn check_volumes(client: &Client, spec: &ContainerSpec) -> Result<(), RuntimeError> {
    for mount in &spec.template.mounts {
        let Some(name) = mount.kind.volume(spec.labels.slot) else { continue };
        let has_data = spec.existing.contains(&name);

        match check_volume(client, &spec.location_of(name.clone())).await {
            Ok(exists) if has_data && !exists => return Err(RuntimeError::VolumeMissing { name }),
            Ok(_) => {}
            // An adopted volume has no label of ours.
            Err(RuntimeError::Refused { .. }) if has_data => {}
            Err(error) => return Err(error),
        }
    }
    Ok(())
}

/// Refuses a volume that wasn't created for services, since it may hold other applications' data or
/// point to any directory on the host. Returns whether the volume exists.
pub(super) async fn check_volume(
    client: &Client,
    volume: &EngineVolume,
) -> Result<bool, RuntimeError> {
    let name = volume.to_string();
    let what = format!("volume {name}");
    match client.call(&what, READ_TIMEOUT, client.docker.inspect_volume(name.as_str())).await {
        Ok(_) if volume.storage.is_adopted() => Ok(true),
        Ok(found) if found.labels.contains_key(label::VOLUME) => Ok(true),
        Ok(_) => {
            let why = format!(
                "it exists on this node, but was not created for services. To let services use it, create it with the \
                 label {0} (docker volume create --label {0} {name}). Otherwise, choose another name",
                label::VOLUME
            );
            Err(RuntimeError::Refused { what, why })
        }
        Err(RuntimeError::NotFound { .. }) => Ok(false),
        Err(error) => Err(error),
    }
}

/// Refuses an image that declares a volume where nothing is mounted. Docker would create an
/// anonymous volume there, and the next task would get a new one and start without the data.
/// Returns the image's health check.
fn check_image(
    config: Option<ImageConfig>,
    spec: &ContainerSpec,
) -> Result<Option<HealthCheck>, RuntimeError> {
    let Some(config) = config else { return Ok(None) };
    let volumes = config.volumes.as_deref().unwrap_or_default();
    let unmounted_paths = unmounted(volumes, &spec.template);
    // Runs are exempt: they keep nothing but what they mount, and `pg_dump` comes in an image that
    // declares the server's data directory.
    if unmounted_paths.is_empty() || spec.labels.slot.is_run() {
        return Ok(health::of_image(&config));
    }

    let service = &spec.labels.service;
    let paths = unmounted_paths.join(", ");
    let flags: Vec<String> = unmounted_paths.iter().map(|path| mount_flag(service, path)).collect();
    Err(RuntimeError::Refused {
        what: format!("image {}", spec.template.image),
        why: format!(
            "it stores data in {paths}, which would be lost with each task. To keep it, add {}. If it may be lost, \
             write type=tmpfs instead of the source",
            flags.join(" ")
        ),
    })
}

/// The paths among an image's `volumes` where nothing is mounted.
fn unmounted<'a>(volumes: &'a [String], template: &Template) -> Vec<&'a str> {
    let missing = volumes.iter().map(String::as_str).filter(|path| !template.has_mount_at(path));
    missing.collect::<BTreeSet<_>>().into_iter().collect()
}

/// The flag that would persist `path`, in a volume named after the service and the directory.
fn mount_flag(service: &ServiceName, path: &str) -> String {
    let directory = Path::new(path).file_name().unwrap_or_default().to_string_lossy();
    let name = VolumeName::parse(&format!("{service}-{directory}"));
    let name = name.map_or_else(|_| "NAME".to_owned(), String::from);
    format!("--mount source={name},target={path}")
}

/// Finds the container that already has the name. It is used if an earlier attempt created it for
/// the same task.
async fn adopt_existing(
    client: &Client,
    spec: &ContainerSpec,
    name: String,
) -> Result<ContainerKey, RuntimeError> {
    let what = format!("container {name}");
    let found =
        client.call(&what, READ_TIMEOUT, client.docker.inspect_container(&name, None)).await?;
    let id = found.id.unwrap_or_default();
    let labels = found.config.and_then(|config| config.labels).unwrap_or_default();

    match Labels::from_map(&labels) {
        Ok(labels) if labels.is_same_task(&spec.labels) => Ok(ContainerKey(id)),
        Ok(_) | Err(_) => Err(RuntimeError::Conflict {
            what,
            why: format!(
                "container {} has this name and is not Warren's: rename or remove it \
                 (docker rename {name} OTHER)",
                id.chars().take(12).collect::<String>()
            ),
        }),
    }
}

pub(super) async fn start(client: &Client, id: &ContainerKey) -> Result<(), RuntimeError> {
    let what = format!("container {id}");
    let call = client.docker.start_container(&id.0, None::<StartContainerOptions>);
    let response = tokio::time::timeout(CHANGE_TIMEOUT, call)
        .await
        .map_err(|_| timeout(&what, CHANGE_TIMEOUT))?;
    response.map(drop).map_err(|error| client.translate_start(&what, &error))
}

pub(super) async fn stop(
    client: &Client,
    id: &ContainerKey,
    stop_signal: Option<Signal>,
    limit: Duration,
) -> Result<(), RuntimeError> {
    let name = match stop_signal {
        Some(signal) => Some(signal.number().to_string()),
        None => {
            let found = client.docker.inspect_container(&id.0, None);
            let found = client.call(&format!("container {id}"), READ_TIMEOUT, found).await?;
            found.config.and_then(|config| config.stop_signal).filter(|name| !name.is_empty())
        }
    };

    if !signal(client, id, name.as_deref().unwrap_or("SIGTERM")).await? {
        return Ok(());
    }
    match wait(client, id, limit).await {
        Err(RuntimeError::Timeout { .. }) => kill(client, id).await,
        ended => ended,
    }
}

pub(super) async fn kill(client: &Client, id: &ContainerKey) -> Result<(), RuntimeError> {
    if signal(client, id, "SIGKILL").await? { wait(client, id, KILL_TIMEOUT).await } else { Ok(()) }
}

pub(super) async fn remove(client: &Client, id: &ContainerKey) -> Result<(), RuntimeError> {
    // Without `v`, all volumes stay.
    let query = RemoveContainerOptionsBuilder::new().force(true).build();
    let call = client.docker.remove_container(&id.0, Some(query));
    match client.call(&format!("container {id}"), CHANGE_TIMEOUT, call).await {
        Err(RuntimeError::NotFound { .. }) => Ok(()),
        done => done,
    }
}

/// Sends a signal. Returns `false` if the container is not running.
async fn signal(client: &Client, id: &ContainerKey, name: &str) -> Result<bool, RuntimeError> {
    let query = KillContainerOptionsBuilder::new().signal(name).build();
    let call = client.docker.kill_container(&id.0, Some(query));
    match client.call(&format!("container {id}"), CHANGE_TIMEOUT, call).await {
        Ok(()) => Ok(true),
        Err(RuntimeError::Conflict { .. }) => Ok(false),
        Err(error) => Err(error),
    }
}

/// Waits until the container is not running.
async fn wait(client: &Client, id: &ContainerKey, limit: Duration) -> Result<(), RuntimeError> {
    let what = format!("the end of container {id}");
    let query = WaitContainerOptionsBuilder::new().condition("not-running").build();
    let mut exits = client.docker.wait_container(&id.0, Some(query));
    match tokio::time::timeout(limit, exits.next()).await {
        Err(_) => Err(timeout(&what, limit)),
        // bollard reports an exit code other than 0 as an error.
        Ok(Some(Ok(_) | Err(Error::DockerContainerWaitError { .. }))) => Ok(()),
        Ok(Some(Err(error))) => match client.translate(&what, &error) {
            RuntimeError::NotFound { .. } => Ok(()),
            error => Err(error),
        },
        Ok(None) => Err(client.unavailable("the connection closed while waiting".to_owned())),
    }
}

fn body(
    spec: &ContainerSpec,
    options: &DockerOptions,
    network: String,
    health: Option<&HealthCheck>,
) -> ContainerCreateBody {
    // No `..`, so that every new field needs a decision.
    let Template {
        command,
        args,
        user,
        working_dir,
        ports,
        stop,
        labels,
        // `host_config`, `mounts::apply` and `options::apply` pass these on.
        container: _,
        mounts: _,
        resources: _,
        init: _,
        // The agent has resolved these into the rest of `spec`, or takes care of them itself.
        image: _,
        pinned: _,
        pull: _,
        env: _,
        files: _,
        health: _,
        readiness: _,
        pre_start: _,
    } = &spec.template;

    let labels = labels.iter().map(|(key, value)| (key.to_string(), value.clone()));
    // Without a health check, the label is empty. If it were absent, the container would get the
    // one of its image.
    let health_json =
        health.and_then(|check| serde_json::to_string(check).ok()).unwrap_or_default();
    let health_label = (label::HEALTH.to_owned(), health_json);

    let endpoint = EndpointSettings {
        mac_address: Some(Mac::of_container(spec.address).to_string()),
        ipam_config: Some(EndpointIpamConfig {
            ipv4_address: Some(spec.address.to_string()),
            ..Default::default()
        }),
        links: Some(super::options::reserving_links(&spec.dns)),
        ..Default::default()
    };

    ContainerCreateBody {
        image: Some(spec.image.to_string()),
        entrypoint: some_unless_empty(command),
        cmd: some_unless_empty(args),
        env: Some(
            spec.environment().iter().map(|(name, value)| format!("{name}={value}")).collect(),
        ),
        user: user.clone(),
        working_dir: working_dir.clone(),
        labels: Some(labels.chain(spec.labels.to_map()).chain([health_label]).collect()),
        // Disable Docker's health checks, because Warren runs them.
        healthcheck: Some(HealthConfig {
            test: Some(vec!["NONE".to_owned()]),
            ..Default::default()
        }),
        stop_signal: stop.signal.map(|signal| signal.number().to_string()),
        stop_timeout: i64::try_from(stop.timeout.as_secs()).ok(),
        exposed_ports: Some(ports.iter().map(port).collect()),
        host_config: Some(host_config(spec, options, network.clone())),
        networking_config: Some(NetworkingConfig {
            endpoints_config: Some(HashMap::from([(network, endpoint)])),
        }),
        ..Default::default()
    }
}

fn host_config(spec: &ContainerSpec, options: &DockerOptions, network: String) -> HostConfig {
    let Resources { memory, swap, cpus, pids, shm_size, reserve_memory: _, reserve_cpus: _ } =
        spec.template.resources;
    let memory = memory.map(size);
    let bindings = spec.template.ports.iter().filter_map(|published| {
        let binding = PortBinding { host_ip: None, host_port: Some(published.host?.to_string()) };
        Some((port(published), Some(vec![binding])))
    });

    HostConfig {
        memory,
        // Docker takes memory plus swap. Without swap, a task over its limit is killed instead of
        // slowing down.
        memory_swap: memory.map(|memory| memory.saturating_add(swap.map_or(0, size))),
        nano_cpus: cpus.map(|cpu| i64::from(cpu.0) * 1_000_000),
        oom_score_adj: Some(crate::priority::task_oom_score_adj().into()),
        pids_limit: pids.map(i64::from),
        shm_size: shm_size.map(size),
        port_bindings: Some(bindings.collect()),
        network_mode: Some(network),
        init: spec.template.init.then_some(true),
        log_config: Some(HostConfigLogConfig {
            typ: Some("json-file".to_owned()),
            config: Some(HashMap::from([
                ("max-size".to_owned(), (options.log_bytes_max.0 / LOG_FILES).max(1).to_string()),
                ("max-file".to_owned(), LOG_FILES.to_string()),
            ])),
        }),
        ..Default::default()
    }
}

fn port(port: &spec::Port) -> String {
    format!("{}/{}", port.container, port.protocol)
}

fn size(bytes: Bytes) -> i64 {
    i64::try_from(bytes.0).unwrap_or(i64::MAX)
}

fn some_unless_empty(values: &[String]) -> Option<Vec<String>> {
    (!values.is_empty()).then(|| values.to_vec())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn data_of_an_image_needs_a_mount_for_each_of_its_volumes() {
        let volumes = ["/data/".to_owned(), "/config".to_owned()];
        let missing = |targets: &[&str]| {
            let mut template = Template::new("db".parse().unwrap());
            for target in targets {
                template
                    .mounts
                    .push(spec::Mount::new(spec::MountKind::Bind("/srv".to_owned()), *target));
            }
            unmounted(&volumes, &template)
        };
        assert_eq!(missing(&[]), ["/config", "/data/"]);
        assert_eq!(missing(&["/config", "/"]), ["/data/"]);
        assert_eq!(missing(&["/config", "/data"]), [""; 0]);

        let db = ServiceName::parse("db").unwrap();
        assert_eq!(mount_flag(&db, "/data/"), "--mount source=db-data,target=/data/");
        assert_eq!(mount_flag(&db, "/a b"), "--mount source=NAME,target=/a b");
    }
}
