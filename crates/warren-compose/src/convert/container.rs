//! Converts the options that Warren passes on to Docker, and resource limits.

use super::reader::ServiceReader;
use crate::node::Node;
use std::collections::BTreeMap;
use warren_core::spec::{
    ContainerOptions, Device, Gpus, Logging, Namespace, Resources, Template, Ulimit,
};
use warren_core::units::{Bytes, MilliCpu};

/// Stands for `memswap_limit: -1`. It's more than any node has.
const UNLIMITED_SWAP: Bytes = Bytes(1 << 40);
/// The kernel's default, in microseconds.
const DEFAULT_CPU_PERIOD: u64 = 100_000;

const SHARED_NAMESPACE: &str =
    "services can only share their network namespace: run both programs in one image";

impl ServiceReader<'_, '_> {
    pub(super) fn container_options(&mut self) -> ContainerOptions {
        // No `..default()`, so that every new option needs a decision.
        ContainerOptions {
            hostname: self.value("hostname"),
            domainname: self.value("domainname"),
            extra_hosts: self.list("extra_hosts"),
            dns: self.list("dns"),
            dns_search: self.list("dns_search"),
            dns_opt: self.list("dns_opt"),
            tty: self.node.is_true("tty"),
            stdin_open: self.node.is_true("stdin_open"),
            read_only: self.node.is_true("read_only"),
            ulimits: self.ulimits(),
            sysctls: self.map("sysctls"),
            cap_drop: self.list("cap_drop"),
            cap_add: self.list("cap_add"),
            group_add: self.list("group_add"),
            security_opt: self.list("security_opt"),
            privileged: self.node.is_true("privileged"),
            devices: self.devices(),
            gpus: self.gpus(),
            runtime: self.value("runtime"),
            pid: self.namespace("pid"),
            ipc: self.namespace("ipc"),
            uts: self.namespace("uts"),
            cgroup: self.namespace("cgroup"),
            userns_mode: self.namespace("userns_mode"),
            network_mode: self.network_mode(),
            wait_for_network: self.waits_for_network(),
            cpu_shares: self.limit("cpu_shares"),
            cpuset: self.value("cpuset"),
            device_cgroup_rules: self.list("device_cgroup_rules"),
            logging: self.logging(),
        }
    }

    pub(super) fn resources(&mut self) -> Resources {
        let memory =
            self.limit("deploy.resources.limits.memory").or_else(|| self.limit("mem_limit"));
        let mut resources = Resources {
            memory,
            swap: memory.map(|memory| self.swap(memory)),
            cpus: self
                .limit("deploy.resources.limits.cpus")
                .or_else(|| self.limit("cpus"))
                .or_else(|| self.cpu_quota()),
            pids: self.limit("deploy.resources.limits.pids").or_else(|| self.limit("pids_limit")),
            shm_size: self.limit("shm_size"),
            reserve_memory: self
                .limit("deploy.resources.reservations.memory")
                .or_else(|| self.limit("mem_reservation")),
            reserve_cpus: self.limit("deploy.resources.reservations.cpus"),
        };

        // Compose files overcommit, so a limit reserves nothing.
        if resources.memory.is_some() {
            resources.reserve_memory.get_or_insert(Bytes(0));
        }
        if resources.cpus.is_some() {
            resources.reserve_cpus.get_or_insert(MilliCpu(0));
        }
        resources
    }

    /// `memswap_limit` includes the memory. By default, Docker allows as much swap as memory.
    fn swap(&self, memory: Bytes) -> Bytes {
        match self.node.int_at("memswap_limit").map(u64::try_from) {
            None | Some(Ok(0)) => memory,
            Some(Ok(total)) => Bytes(total.saturating_sub(memory.0)),
            Some(Err(_)) => UNLIMITED_SWAP,
        }
    }

    /// `cpu_quota` is in microseconds per `cpu_period`.
    fn cpu_quota(&mut self) -> Option<MilliCpu> {
        let quota: u64 = self.limit("cpu_quota")?;
        let period = self.limit("cpu_period").unwrap_or(DEFAULT_CPU_PERIOD);
        let millicores = quota.saturating_mul(1000).checked_div(period)?;
        Some(MilliCpu(u32::try_from(millicores).unwrap_or(u32::MAX)))
    }

    fn ulimits(&mut self) -> BTreeMap<String, Ulimit> {
        let mut limits = BTreeMap::new();
        for (name, node) in self.node.entries("ulimits") {
            let soft = node.int_at("soft").unwrap_or(-1);
            let hard = node.int_at("hard").unwrap_or(-1);
            if let Some(limit) = self.parse(node, "ulimits", &format!("{soft}:{hard}")) {
                limits.insert(name.clone(), limit);
            }
        }
        limits
    }

    fn devices(&mut self) -> Vec<Device> {
        let mut devices = Vec::new();
        for node in self.node.items("devices") {
            let keys = ["source", "target", "permissions"];
            let parts: Vec<_> = keys.into_iter().filter_map(|key| node.str_at(key)).collect();
            if let Some(device) = self.parse(node, "devices", &parts.join(":")) {
                devices.push(device);
            }
        }
        devices
    }

    fn gpu_key(&self) -> &'static str {
        let reserved = "deploy.resources.reservations.devices";
        if self.node.items(reserved).is_empty() { "gpus" } else { reserved }
    }

    /// Docker passes capabilities such as `video` to NVIDIA's hook in a variable.
    pub(super) fn set_gpu_capabilities(&self, template: &mut Template) {
        let requests = self.node.items(self.gpu_key()).iter();
        let named =
            requests.flat_map(|request| request.items("capabilities")).filter_map(Node::as_str);
        let capabilities: Vec<_> = named.filter(|name| !["gpu", "nvidia"].contains(name)).collect();

        if !capabilities.is_empty() {
            template.env.insert("NVIDIA_DRIVER_CAPABILITIES".to_owned(), capabilities.join(","));
        }
    }

    fn gpus(&mut self) -> Option<Gpus> {
        let key = self.gpu_key();
        let (request, others) = self.node.items(key).split_first()?;
        if !others.is_empty() || !matches!(request.str_at("driver"), None | Some("" | "nvidia")) {
            self.refuse(
                request,
                key,
                "write one request, for NVIDIA's driver, or list the paths in `devices`",
            );
            return None;
        }

        let ids: Vec<_> = request.items("device_ids").iter().filter_map(Node::as_str).collect();
        if !ids.is_empty() {
            return self.parse(request, key, &format!("device={}", ids.join(",")));
        }
        match request.int_at("count") {
            Some(count @ 0..) => self.parse(request, key, &count.to_string()),
            Some(_) | None => Some(Gpus::All),
        }
    }

    fn namespace(&mut self, key: &str) -> Option<Namespace> {
        let node = self.node.get(key)?;
        match node.as_str()? {
            "" | "private" | "shareable" => None,
            "host" => Some(Namespace::Host),
            other => {
                let why =
                    if other.contains(':') { SHARED_NAMESPACE } else { "write host, or remove it" };
                self.refuse(node, key, why);
                None
            }
        }
    }

    fn logging(&mut self) -> Option<Logging> {
        let node = self.node.get("logging")?;
        let driver =
            self.value("logging.driver").unwrap_or_else(|| Logging::DEFAULT_DRIVER.to_owned());
        let logging = Logging { driver, options: self.map("logging.options") };

        if !logging.is_local() && node.entries("options").any(|(_, value)| value.is_private) {
            self.note(node, "logging", "has the value of a variable, which viewers can read");
        }
        Some(logging)
    }
}
