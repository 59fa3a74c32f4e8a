//! Translates a template's container options to the engine's API.

use crate::runtime::{ContainerSpec, Dns, Labels};
use bollard::models::{
    ContainerCreateBody, DeviceMapping, DeviceRequest, HostConfig, HostConfigCgroupnsModeEnum,
    ResourcesUlimits,
};
use warren_core::spec::{ContainerOptions, Device, Gpus, Logging, Namespace, NetworkMode, Ulimit};

/// Adds the options to `body`.
pub(super) fn apply(spec: &ContainerSpec, body: &mut ContainerCreateBody) {
    // No `..`, so that every new field needs a decision.
    let ContainerOptions {
        hostname,
        domainname,
        tty,
        stdin_open,
        read_only,
        ulimits,
        sysctls,
        group_add,
        security_opt,
        privileged,
        devices,
        gpus,
        runtime,
        pid,
        ipc,
        uts,
        cgroup,
        userns_mode,
        network_mode,
        cpu_shares,
        cpuset,
        device_cgroup_rules,
        logging,
        // `set_resolver` and `set_capabilities` pass these on.
        extra_hosts: _,
        dns: _,
        dns_search: _,
        dns_opt: _,
        cap_drop: _,
        cap_add: _,
        // The agent does the waiting.
        wait_for_network: _,
    } = spec.template.container.clone();

    let inherits_name =
        uts.is_some() || matches!(network_mode, Some(NetworkMode::Host | NetworkMode::Service(_)));
    body.hostname =
        if inherits_name { hostname } else { hostname.or_else(|| stable_hostname(spec)) };
    body.domainname = domainname;
    body.tty = Some(tty);
    body.open_stdin = Some(stdin_open);
    // Like `docker run -i`, so that a command sees the end of its client's input.
    body.stdin_once = Some(stdin_open && spec.labels.slot.is_run());

    let host = body.host_config.get_or_insert_default();
    set_resolver(spec, body.hostname.as_deref(), host);
    if let Some(mode) = network_mode {
        host.network_mode = Some(mode.to_string());
        body.networking_config = None;
    }

    host.pid_mode = pid.map(|mode| mode.to_string());
    host.ipc_mode = ipc.map(|mode| mode.to_string());
    host.uts_mode = uts.map(|mode| mode.to_string());
    host.userns_mode = userns_mode.map(|mode| mode.to_string());
    host.cgroupns_mode = cgroup.map(|Namespace::Host| HostConfigCgroupnsModeEnum::HOST);

    set_capabilities(&spec.template.container, host);
    host.readonly_rootfs = Some(read_only);
    host.privileged = Some(privileged);
    host.group_add = Some(group_add);
    host.security_opt = Some(security_opt);
    host.runtime = runtime;

    host.sysctls = Some(sysctls.into_iter().collect());
    host.ulimits = Some(ulimits.into_iter().map(|(name, limit)| ulimit(name, limit)).collect());
    host.cpu_shares = cpu_shares.map(i64::from);
    host.cpuset_cpus = cpuset;

    host.devices = Some(devices.into_iter().map(device_mapping).collect());
    host.device_cgroup_rules = Some(device_cgroup_rules);
    host.device_requests = gpus.map(|gpus| vec![gpu_request(gpus)]);

    set_logging(logging, host);
}

/// The links that make Docker's resolver forward a container's queries for its reserved names.
///
/// The resolver answers for the hostnames of all containers in the network, and can't be told not
/// to. But a link hides any other record of its name from the container that has it, and if its
/// target doesn't exist, the query is forwarded. Links match case-sensitively, and can't be changed
/// later.
pub(super) fn reserving_links(dns: &Dns) -> Vec<String> {
    // Neither a container's name nor its hostname can have a space, so nobody can become this
    // target.
    const NO_TARGET: &str = "ask warren";

    // Docker refuses a link with a second colon, and no client looks up a name that has one.
    let names = dns.reserved_names.iter().filter(|name| !name.contains(':'));
    names.map(|name| format!("{NO_TARGET}:{name}")).collect()
}

/// Fills `/etc/resolv.conf` and `/etc/hosts`.
fn set_resolver(spec: &ContainerSpec, hostname: Option<&str>, host: &mut HostConfig) {
    let options = &spec.template.container;
    let mut servers = texts(&options.dns);
    let mut search = options.dns_search.clone();
    let mut resolver_options = options.dns_opt.clone();
    let mut hosts = texts(&options.extra_hosts);

    if options.network_mode.is_none() {
        // Put Warren's server first. It refuses foreign names to a task with its own servers, so
        // Docker tries those.
        servers = [texts(&spec.dns.servers), servers].concat();

        let resolv_conf = std::fs::read_to_string("/etc/resolv.conf").unwrap_or_default();
        search = search_list(&spec.dns.search, search, &resolv_conf);

        // Set one option to its default, just so that the host's options aren't inherited. If they
        // included `ndots`, even `ndots:0`, Docker's resolver would stop forwarding names without a
        // dot.
        if resolver_options.is_empty() && !spec.dns.servers.is_empty() {
            resolver_options.push("attempts:2".to_owned());
        }

        // Resolve the service's name to the task itself: applications bind to it, and health checks
        // call it, before the service has a ready task. A run, on the other hand, calls the
        // service.
        if !spec.labels.slot.is_run() {
            hosts.push(format!("{}:{}", spec.labels.service, spec.address));
        }

        // Drop our line for the hostname. It would hide Docker's own, which also has the FQDN.
        if let Some(name) = hostname {
            hosts.retain(|line| *line != format!("{name}:{}", spec.address));
        }
    }

    host.dns = Some(servers);
    host.dns_search = Some(search);
    host.dns_options = Some(resolver_options);
    host.extra_hosts = Some(hosts);
}

/// The cluster's search domains, followed by the task's own or else those in the host's
/// `resolv_conf`.
fn search_list(cluster: &[String], mut own: Vec<String>, resolv_conf: &str) -> Vec<String> {
    // Docker only passes the host's search domains on if it's given none, so add them to Warren's.
    if own.is_empty() && !cluster.is_empty() {
        own = search_domains(resolv_conf);
    }
    own.retain(|domain| !cluster.contains(domain));
    [cluster, &own].concat()
}

/// The search list in the contents of a `resolv.conf`. The last `search` or `domain` line wins, as
/// in resolv.conf(5).
fn search_domains(resolv_conf: &str) -> Vec<String> {
    let mut domains = Vec::new();
    for line in resolv_conf.lines() {
        let mut words = line.split_ascii_whitespace();
        if matches!(words.next(), Some("search" | "domain")) {
            // systemd-resolved writes `search .` if there are none.
            let listed = words.take_while(|word| !word.starts_with(['#', ';']));
            domains = listed.filter(|word| *word != ".").map(str::to_owned).collect();
        }
    }
    domains
}

fn set_capabilities(options: &ContainerOptions, host: &mut HostConfig) {
    let mut dropped = texts(&options.cap_drop);

    // With raw sockets, a container can read its neighbours' traffic by ARP spoofing. A task in the
    // node's network is trusted with that, and often needs them to discover devices.
    let mut named = options.cap_add.iter().chain(&options.cap_drop);
    let is_named = named.any(|capability| ["ALL", "NET_RAW"].contains(&capability.as_str()));
    if !is_named && options.network_mode != Some(NetworkMode::Host) {
        dropped.push("NET_RAW".to_owned());
    }

    host.cap_drop = Some(dropped);
    host.cap_add = Some(texts(&options.cap_add));
}

fn set_logging(logging: Option<Logging>, host: &mut HostConfig) {
    let Some(Logging { driver, options }) = logging else { return };
    let log = host.log_config.get_or_insert_default();
    let settings = log.config.get_or_insert_default();

    // Unless it's given a size, Docker never rotates a JSON file. So the node's limit stays in that
    // case.
    if driver != Logging::DEFAULT_DRIVER || options.contains_key("max-size") {
        settings.clear();
    }
    settings.extend(options);
    log.typ = Some(driver);
}

fn ulimit(name: String, limit: Ulimit) -> ResourcesUlimits {
    ResourcesUlimits { name: Some(name), soft: Some(limit.soft), hard: Some(limit.hard) }
}

fn device_mapping(device: Device) -> DeviceMapping {
    DeviceMapping {
        path_on_host: Some(device.source),
        path_in_container: Some(device.target),
        cgroup_permissions: Some(device.permissions),
    }
}

/// The default hostname of a task with data.
fn stable_hostname(spec: &ContainerSpec) -> Option<String> {
    let Labels { service, slot, .. } = &spec.labels;
    let has_data = !slot.is_run() && spec.template.writes_data();
    has_data.then(|| service.default_hostname(*slot))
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn search_domains_of_the_host_are_extended() {
        let cluster = ["warren".to_owned()];
        let host = "search corp.test warren\n";

        assert_eq!(search_list(&cluster, Vec::new(), host), ["warren", "corp.test"]);
        assert_eq!(
            search_list(&cluster, vec!["own.test".to_owned()], host),
            ["warren", "own.test"]
        );
    }

    #[test]
    fn last_search_line_of_the_host_counts() {
        let resolv_conf = "domain old.test\nsearch corp.test\tlan # office\n# search no.test\n";
        assert_eq!(search_domains(resolv_conf), ["corp.test", "lan"]);
        assert!(search_domains("nameserver 127.0.0.53\nsearch .\n").is_empty());
    }
}
