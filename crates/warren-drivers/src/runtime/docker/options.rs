//! Translates a template's container options to the engine's API.

use crate::runtime::{ContainerSpec, Labels};
use bollard::models::{ContainerCreateBody, DeviceMapping, DeviceRequest, ResourcesUlimits};
use warren_core::spec::{ContainerOptions, Gpus};

/// Adds the options to `body`.
pub(super) fn apply(spec: &ContainerSpec, body: &mut ContainerCreateBody) {
    // No `..`, so that every new field needs a decision.
    let ContainerOptions {
        hostname,
        domainname,
        extra_hosts,
        dns,
        dns_search,
        dns_opt,
        tty,
        stdin_open,
        read_only,
        ulimits,
        sysctls,
        cap_drop,
        cap_add,
        group_add,
        security_opt,
        privileged,
        devices,
        gpus,
        runtime,
        pid,
    } = spec.template.container.clone();
    let hostname = hostname.or_else(|| stable_hostname(spec));

    // Docker lists the hostname itself, after the FQDN. An earlier line with the same name would hide that.
    let listed = hostname.as_ref().map(|name| format!("{name}:{}", spec.address));
    (body.hostname, body.tty, body.open_stdin) = (hostname, Some(tty), Some(stdin_open));
    body.domainname = domainname;
    // Like `docker run -i`, so that a command sees the end of its client's input.
    body.stdin_once = Some(stdin_open && spec.labels.slot.is_run());
    let host = body.host_config.get_or_insert_default();
    // Warren's server refuses foreign names to a task with servers of its own, so Docker's resolver tries those next.
    host.dns = Some([texts(&spec.dns.servers), texts(&dns)].concat());
    host.dns_search = Some([spec.dns.search.clone(), dns_search].concat());
    // Setting any option overrides the host's. If the host's or ours included `ndots`, even `ndots:0`, Docker's
    // resolver would stop forwarding names without a dot. This option is the default anyway.
    let has_default = dns_opt.is_empty() && !spec.dns.servers.is_empty();
    host.dns_options = Some(if has_default { vec!["attempts:2".to_owned()] } else { dns_opt });
    // Applications bind to their own service name, and health checks call it, before the service has a ready task. A
    // run, on the other hand, calls the service.
    let own = format!("{}:{}", spec.labels.service, spec.address);
    let own = (!spec.labels.slot.is_run()).then_some(own);
    let hosts = texts(&extra_hosts).into_iter().chain(own);
    host.extra_hosts = Some(hosts.filter(|line| Some(line) != listed.as_ref()).collect());
    // With raw sockets, a container can read its neighbours' traffic by ARP spoofing.
    let is_named =
        cap_add.iter().chain(&cap_drop).any(|one| ["ALL", "NET_RAW"].contains(&one.as_str()));
    let raw = (!is_named).then(|| "NET_RAW".to_owned());
    host.cap_drop = Some(texts(&cap_drop).into_iter().chain(raw).collect());
    host.cap_add = Some(texts(&cap_add));
    (host.readonly_rootfs, host.privileged) = (Some(read_only), Some(privileged));
    (host.group_add, host.security_opt) = (Some(group_add), Some(security_opt));
    (host.runtime, host.pid_mode) = (runtime, pid.map(|mode| mode.to_string()));
    host.sysctls = Some(sysctls.into_iter().collect());
    let ulimits = ulimits.into_iter().map(|(name, limit)| ResourcesUlimits {
        name: Some(name),
        soft: Some(limit.soft),
        hard: Some(limit.hard),
    });
    host.ulimits = Some(ulimits.collect());
    let devices = devices.into_iter().map(|device| DeviceMapping {
        path_on_host: Some(device.source),
        path_in_container: Some(device.target),
        cgroup_permissions: Some(device.permissions),
    });
    host.devices = Some(devices.collect());
    host.device_requests = gpus.map(|gpus| vec![gpu_request(gpus)]);
}

/// The default hostname of a task with data. Docker's is the container's ID, but RabbitMQ and others file their data
/// under the hostname, and the slot's next container would start empty.
fn stable_hostname(spec: &ContainerSpec) -> Option<String> {
    let Labels { service, slot, .. } = &spec.labels;
    if slot.is_run() || !spec.template.writes_data() {
        return None;
    }

    // The number comes first, because `db-2` may be the name of another service.
    let name = if slot.0 == 1 { service.to_string() } else { format!("task{slot}-{service}") };
    Some(format!("{name:.63}").trim_end_matches('-').to_owned())
}

fn gpu_request(gpus: Gpus) -> DeviceRequest {
    let (count, device_ids) = match gpus {
        Gpus::All => (-1, None),
        Gpus::Count(count) => (count.into(), None),
        Gpus::Devices(ids) => (0, Some(ids)),
    };
    DeviceRequest {
        count: Some(count),
        device_ids,
        capabilities: Some(vec![vec!["gpu".to_owned()]]),
        options: Some([].into()),
        driver: None,
    }
}

fn texts(values: &[impl ToString]) -> Vec<String> {
    values.iter().map(ToString::to_string).collect()
}
