//! Options of `docker run` that Warren passes on to the engine. Their keys and values are those of
//! a compose file.

use super::form::{Address, As, is_unset};
use super::name::{ServiceName, checked_text};
use super::require::{Checked, at_most, require};
use crate::variants::unknown_variant;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::fmt;
use std::net::IpAddr;
use std::str::FromStr;
use strum::{Display, EnumString, VariantNames};

/// The maximum size of all options together, in bytes of JSON.
const BYTES_MAX: usize = 32 * 1024;
/// Docker's resolver tries at most three servers, and Warren's is the first.
const DNS_SERVERS_MAX: usize = 2;
/// Linux's limit for a hostname or domain name.
const UTS_NAME_BYTES_MAX: usize = 64;

/// The capabilities that a task has by default: Docker's, without `NET_RAW`.
const DEFAULT_CAPABILITIES: &str = "AUDIT_WRITE CHOWN DAC_OVERRIDE FOWNER FSETID KILL MKNOD NET_BIND_SERVICE SETFCAP \
    SETGID SETPCAP SETUID SYS_CHROOT";
/// The rest of capabilities(7).
const OTHER_CAPABILITIES: &str = "ALL AUDIT_CONTROL AUDIT_READ BLOCK_SUSPEND BPF CHECKPOINT_RESTORE DAC_READ_SEARCH \
    IPC_LOCK IPC_OWNER LEASE LINUX_IMMUTABLE MAC_ADMIN MAC_OVERRIDE NET_ADMIN NET_BROADCAST NET_RAW PERFMON SYSLOG \
    SYS_ADMIN SYS_BOOT SYS_MODULE SYS_NICE SYS_PACCT SYS_PTRACE SYS_RAWIO SYS_RESOURCE SYS_TIME SYS_TTY_CONFIG WAKE_ALARM";
/// The resources of getrlimit(2), as Docker names them.
const ULIMITS: &str = "core cpu data fsize locks memlock msgqueue nice nofile nproc rss rtprio rttime sigpending stack";
/// The prefixes of the sysctls that belong to a container's namespaces. Docker refuses all others.
const SYSCTLS: [&str; 6] =
    ["net.", "fs.mqueue.", "kernel.msg", "kernel.sem", "kernel.shm", "kernel.domainname"];

/// Options that only a container engine can honor.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct ContainerOptions {
    /// The container's hostname. By default its ID, unless it writes to a volume or a bind mount.
    /// Then it's `SERVICE` for the first task and `2-SERVICE` for the second, so that the name
    /// lasts as long as the data.
    #[serde(skip_serializing_if = "is_unset")]
    pub hostname: Option<String>,
    /// The container's NIS domain name, which `hostname --fqdn` appends to its hostname.
    #[serde(skip_serializing_if = "is_unset")]
    pub domainname: Option<String>,
    /// Additional lines of `/etc/hosts`, such as `db.example:10.0.0.5`. The address `host-gateway`
    /// stands for the node.
    #[serde(skip_serializing_if = "is_unset")]
    pub extra_hosts: Vec<ExtraHost>,
    /// Up to two DNS servers for names outside the cluster. By default, the node's.
    #[serde(with = "As::<Vec<Address>>", skip_serializing_if = "is_unset")]
    pub dns: Vec<IpAddr>,
    /// Search domains, tried after the cluster's zone.
    #[serde(skip_serializing_if = "is_unset")]
    pub dns_search: Vec<String>,
    /// Options of `/etc/resolv.conf`, such as `timeout:1`, but not `ndots`.
    #[serde(skip_serializing_if = "is_unset")]
    pub dns_opt: Vec<String>,
    /// Whether the task gets a pseudo-terminal.
    #[serde(skip_serializing_if = "is_unset")]
    pub tty: bool,
    /// Whether the task's standard input stays open.
    #[serde(skip_serializing_if = "is_unset")]
    pub stdin_open: bool,
    /// Whether the root file system is read-only. Mounts stay writable.
    #[serde(skip_serializing_if = "is_unset")]
    pub read_only: bool,
    /// Resource limits of the process, such as `nofile: 65536` or `nofile: "1024:65536"` (soft and
    /// hard). -1 is unlimited. `nice` and `rtprio` need the role `host`.
    #[serde(skip_serializing_if = "is_unset")]
    pub ulimits: BTreeMap<String, Ulimit>,
    /// Kernel parameters of the container's namespaces, such as `net.core.somaxconn: 1024`.
    #[serde(skip_serializing_if = "is_unset")]
    pub sysctls: BTreeMap<String, String>,
    /// Capabilities to drop, or `ALL`.
    #[serde(skip_serializing_if = "is_unset")]
    pub cap_drop: Vec<LinuxCapability>,
    /// Capabilities to add. Those that a task doesn't have by default need the role `host`.
    #[serde(skip_serializing_if = "is_unset")]
    pub cap_add: Vec<LinuxCapability>,
    /// Supplementary groups, by name or number.
    #[serde(skip_serializing_if = "is_unset")]
    pub group_add: Vec<String>,
    /// Security options. All but `no-new-privileges` need the role `host`, such as
    /// `seccomp=unconfined`.
    #[serde(skip_serializing_if = "is_unset")]
    pub security_opt: Vec<String>,
    /// Whether the task gets all capabilities and devices of its node. Needs the role `host`.
    #[serde(skip_serializing_if = "is_unset")]
    pub privileged: bool,
    /// Devices of the node, as `SOURCE[:TARGET][:PERMISSIONS]`. Needs the role `host`.
    #[serde(skip_serializing_if = "is_unset")]
    pub devices: Vec<Device>,
    /// GPUs: `all`, a number, or `device=0,1`. The scheduler doesn't count them, so add a
    /// constraint. Needs the role `host`.
    #[serde(skip_serializing_if = "is_unset")]
    pub gpus: Option<Gpus>,
    /// The OCI runtime, such as `runsc` or `nvidia`. Needs the role `host`.
    #[serde(skip_serializing_if = "is_unset")]
    pub runtime: Option<String>,
    /// `host` shares the node's PID namespace. Needs the role `host`.
    #[serde(skip_serializing_if = "is_unset")]
    pub pid: Option<Namespace>,
    /// `host` shares the node's IPC namespace. Needs the role `host`.
    #[serde(skip_serializing_if = "is_unset")]
    pub ipc: Option<Namespace>,
    /// `host` shares the node's hostname. Needs the role `host`.
    #[serde(skip_serializing_if = "is_unset")]
    pub uts: Option<Namespace>,
    /// `host` shares the node's cgroup namespace. Needs the role `host`.
    #[serde(skip_serializing_if = "is_unset")]
    pub cgroup: Option<Namespace>,
    /// `host` opts out of an engine's user namespace remapping. Needs the role `host`.
    #[serde(skip_serializing_if = "is_unset")]
    pub userns_mode: Option<Namespace>,
    /// `host` for the node's network, `service:NAME` for that of a service on the same node, or
    /// `none`. The first two need the role `host`. Warren sends such tasks no traffic.
    #[serde(skip_serializing_if = "is_unset")]
    pub network_mode: Option<NetworkMode>,
    /// Whether each container waits until the service in `network_mode` passes its checks, rather
    /// than until it runs.
    #[serde(skip_serializing_if = "is_unset")]
    pub wait_for_network: bool,
    /// The CPU weight, from 2 to 262144. By default 1024. More than 8192 needs the role `host`.
    #[serde(skip_serializing_if = "is_unset")]
    pub cpu_shares: Option<u32>,
    /// The cores that the task may use, such as `0-3` or `0,2`.
    #[serde(skip_serializing_if = "is_unset")]
    pub cpuset: Option<String>,
    /// Further devices that the task may use, such as `c 189:* rmw`. Needs the role `host`.
    #[serde(skip_serializing_if = "is_unset")]
    pub device_cgroup_rules: Vec<String>,
    /// Docker's log driver. By default `json-file`, with the node's size limit.
    #[serde(skip_serializing_if = "is_unset")]
    pub logging: Option<Logging>,
}

impl ContainerOptions {
    /// The key of an option that is set, if there is one.
    #[must_use]
    pub fn first_key(&self) -> Option<String> {
        if is_unset(self) {
            return None;
        }
        let document = serde_json::to_value(self).ok()?;
        document.as_object()?.keys().next().cloned()
    }

    /// The service whose network namespace the task joins.
    #[must_use]
    pub const fn network_owner(&self) -> Option<&ServiceName> {
        match &self.network_mode {
            Some(NetworkMode::Service(name)) => Some(name),
            Some(NetworkMode::Host | NetworkMode::None) | None => None,
        }
    }

    pub(super) fn check(&self) -> Checked {
        // The limit is for all options together, so the error names any one that is set.
        let bytes = serde_json::to_string(self).map_or(0, |text| text.len());
        at_most(&self.first_key().unwrap_or_default(), bytes, BYTES_MAX)?;

        for (field, values) in [
            ("hostname", self.hostname.as_slice()),
            ("domainname", self.domainname.as_slice()),
            ("dns_search", &self.dns_search),
            ("dns_opt", &self.dns_opt),
            ("group_add", &self.group_add),
            ("runtime", self.runtime.as_slice()),
            ("cpuset", self.cpuset.as_slice()),
        ] {
            for value in values {
                require(field, is_token(value), || {
                    format!(
                        "{value:.80?} is not valid: write up to 253 printable characters without spaces"
                    )
                })?;
            }
        }
        at_most("hostname", self.hostname.as_ref().map_or(0, String::len), UTS_NAME_BYTES_MAX)?;
        at_most("domainname", self.domainname.as_ref().map_or(0, String::len), UTS_NAME_BYTES_MAX)?;

        let has_valid_shares = self.cpu_shares.is_none_or(|shares| (2..=262_144).contains(&shares));
        require("cpu_shares", has_valid_shares, || "write 2 to 262144")?;

        at_most("dns", self.dns.len(), DNS_SERVERS_MAX)?;
        require(
            "dns_opt",
            !self.dns_opt.iter().any(|option| option.starts_with("ndots")),
            || "with ndots, Docker's resolver drops queries for the short names of services: leave it out",
        )?;

        self.check_kernel_options()
    }

    fn check_kernel_options(&self) -> Checked {
        for name in self.ulimits.keys() {
            require("ulimits", is_listed(ULIMITS, name), || {
                format!(
                    "{name:.80?} is not a resource: write one of {}",
                    ULIMITS.replace(' ', ", ")
                )
            })?;
        }

        for (name, value) in &self.sysctls {
            let is_namespaced = SYSCTLS.iter().any(|prefix| name.starts_with(prefix));
            require("sysctls", is_namespaced && is_token(name), || {
                format!("{name:.80?} would affect the whole node: set it there, in /etc/sysctl.d")
            })?;
            require("sysctls", !value.contains(char::is_control), || {
                format!("{name}: the value contains a control character")
            })?;
        }

        for option in &self.security_opt {
            let keys = ["no-new-privileges", "seccomp", "apparmor", "label"];
            let is_known = option.split(['=', ':']).next().is_some_and(|key| keys.contains(&key));
            require("security_opt", is_known && !option.contains(char::is_control), || {
                format!("{option:.80?} is not a security option: write one of {}", keys.join(", "))
            })?;
        }
        Ok(())
    }
}

fn is_token(text: &str) -> bool {
    (1..=253).contains(&text.len()) && text.bytes().all(|byte| byte.is_ascii_graphic())
}

fn is_listed(list: &str, name: &str) -> bool {
    list.split(' ').any(|known| known == name)
}

/// A Linux capability in upper case and without `CAP_`, or `ALL`.
#[derive(Clone, PartialEq, Eq)]
pub struct LinuxCapability(String);

impl LinuxCapability {
    fn parse(text: &str) -> Result<Self, String> {
        let upper = text.to_ascii_uppercase();
        let name = upper.strip_prefix("CAP_").unwrap_or(&upper);
        if is_listed(DEFAULT_CAPABILITIES, name) || is_listed(OTHER_CAPABILITIES, name) {
            return Ok(Self(name.to_owned()));
        }
        Err(format!("{text:.80?} is not a capability: write it as in NET_ADMIN, or ALL"))
    }

    /// Whether every task has it unless it's dropped.
    #[must_use]
    pub fn is_default(&self) -> bool {
        is_listed(DEFAULT_CAPABILITIES, &self.0)
    }
}

checked_text!(LinuxCapability, String);

/// A line of `/etc/hosts`, as `NAME:ADDRESS`.
#[derive(Clone, PartialEq, Eq)]
pub struct ExtraHost(String);

impl ExtraHost {
    fn parse(text: &str) -> Result<Self, String> {
        let (name, address) = text.split_once(['=', ':']).unwrap_or_default();
        let address = address.trim_matches(['[', ']']);
        if is_token(name) && (address == "host-gateway" || address.parse::<IpAddr>().is_ok()) {
            return Ok(Self(format!("{name}:{address}")));
        }
        Err(format!("{text:.80?} is not valid: write NAME:ADDRESS, as in db.example:10.0.0.5"))
    }
}

checked_text!(ExtraHost, String);

/// A soft and a hard resource limit. -1 is unlimited.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Ulimit {
    /// The limit that applies at first.
    pub soft: i64,
    /// How far the process may raise it.
    pub hard: i64,
}

impl FromStr for Ulimit {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let (soft, hard) = text.split_once(':').unwrap_or((text, text));
        match (soft.parse(), hard.parse()) {
            (Ok(soft @ -1..), Ok(hard)) if hard == -1 || (0..=hard).contains(&soft) => {
                Ok(Self { soft, hard })
            }
            _ => Err(format!(
                "{text:.80?} is not a limit: write a number, -1 for unlimited, or SOFT:HARD with the lower one first"
            )),
        }
    }
}

impl fmt::Display for Ulimit {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { soft, hard } = self;
        if soft == hard { write!(f, "{soft}") } else { write!(f, "{soft}:{hard}") }
    }
}

/// A device of the node.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Device {
    /// Its path on the node.
    pub source: String,
    /// Its path in the container.
    pub target: String,
    /// The cgroup permissions: some of `r`, `w` and `m`.
    pub permissions: String,
}

impl FromStr for Device {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let is_path = |part: &str| part.starts_with('/') && is_token(part);
        let is_mode = |part: &str| is_token(part) && part.chars().all(|c| "rwm".contains(c));
        let (source, target, permissions) = match text.split(':').collect::<Vec<_>>()[..] {
            [source] => (source, source, "rwm"),
            [source, mode] if is_mode(mode) => (source, source, mode),
            [source, target] => (source, target, "rwm"),
            [source, target, mode] => (source, target, mode),
            _ => ("", "", ""),
        };
        if !(is_path(source) && is_path(target) && is_mode(permissions)) {
            return Err(format!(
                "{text:.80?} is not a device: write /dev/fuse or /dev/sda:/dev/xvda:r"
            ));
        }
        Ok(Self { source: source.into(), target: target.into(), permissions: permissions.into() })
    }
}

impl fmt::Display for Device {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}:{}", self.source, self.target, self.permissions)
    }
}

/// The GPUs that a task gets.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Gpus {
    /// All of its node's.
    All,
    /// This many, at least 1.
    Count(u8),
    /// Those with these indexes or UUIDs.
    Devices(Vec<String>),
}

impl FromStr for Gpus {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        match (text, text.strip_prefix("device="), text.parse()) {
            ("all", ..) => Ok(Self::All),
            (_, Some(ids), _) if ids.split(',').all(is_token) => {
                Ok(Self::Devices(ids.split(',').map(str::to_owned).collect()))
            }
            (.., Ok(count @ 1..)) => Ok(Self::Count(count)),
            _ => Err(format!("{text:.80?} is not valid: write all, a number, or device=0,1")),
        }
    }
}

impl fmt::Display for Gpus {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::All => f.write_str("all"),
            Self::Count(count) => write!(f, "{count}"),
            Self::Devices(ids) => write!(f, "device={}", ids.join(",")),
        }
    }
}

/// The network of a task that has no address of its own in the cluster's.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum NetworkMode {
    /// That of its node.
    Host,
    /// Only loopback.
    None,
    /// That of this service's task on the same node, such as a VPN client.
    Service(ServiceName),
}

impl FromStr for NetworkMode {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        match (text, text.strip_prefix("service:").map(ServiceName::parse)) {
            ("host", _) => Ok(Self::Host),
            ("none", _) => Ok(Self::None),
            (_, Some(Ok(name))) => Ok(Self::Service(name)),
            _ => Err(format!("{text:.80?} is not valid: write host, none or service:NAME")),
        }
    }
}

impl fmt::Display for NetworkMode {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Host => f.write_str("host"),
            Self::None => f.write_str("none"),
            Self::Service(name) => write!(f, "service:{name}"),
        }
    }
}

/// Where Docker sends a task's output.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct Logging {
    /// The driver. All but `json-file`, `local` and `none` need the role `host`.
    pub driver: String,
    /// Its options, such as `max-size`.
    #[serde(default, skip_serializing_if = "is_unset")]
    pub options: BTreeMap<String, String>,
}

impl Logging {
    /// The driver of tasks that name none.
    pub const DEFAULT_DRIVER: &str = "json-file";

    /// Whether the output stays with the container. Other drivers connect from the node's network,
    /// or read its files. A buffer is in the engine's memory, where no limit of the task applies.
    #[must_use]
    pub fn is_local(&self) -> bool {
        [Self::DEFAULT_DRIVER, "local", "none"].contains(&self.driver.as_str())
            && !self.options.contains_key("max-buffer-size")
    }
}

/// The namespace that a task joins instead of having its own.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[derive(Display, EnumString, VariantNames)]
#[strum(serialize_all = "kebab-case", parse_err_ty = String, parse_err_fn = unknown_variant::<Self>)]
pub enum Namespace {
    /// That of its node.
    Host,
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::host_access::template_uses;
    use crate::spec::{Image, Template};
    use serde_json::{Value, json};

    fn options(document: Value) -> Result<ContainerOptions, String> {
        let options: ContainerOptions =
            serde_json::from_value(document).map_err(|error| error.to_string())?;
        options.check().map(|()| options).map_err(|error| error.to_string())
    }

    #[test]
    fn mistakes_are_refused_with_a_remedy() {
        for (document, remedy) in [
            (json!({"cap_add": ["NET_ADMN"]}), "as in NET_ADMIN"),
            (json!({"ulimits": {"nofiles": "1"}}), "nofile, nproc"),
            (json!({"ulimits": {"nofile": "2:1"}}), "lower one first"),
            (json!({"ulimits": {"nofile": "-1:1"}}), "lower one first"),
            (json!({"sysctls": {"vm.max_map_count": "1"}}), "/etc/sysctl.d"),
            (json!({"extra_hosts": ["db:10.0.0.1\n1.1.1.1 x"]}), "NAME:ADDRESS"),
            (json!({"dns_search": ["a\nnameserver 1.1.1.1"]}), "without spaces"),
            (json!({"dns_opt": ["ndots:2"]}), "leave it out"),
            (json!({"devices": ["fuse"]}), "/dev/fuse"),
            (json!({"gpus": "0"}), "device=0,1"),
        ] {
            let error = options(document).unwrap_err();
            assert!(error.contains(remedy), "{error}");
        }
    }

    #[test]
    fn only_options_that_reach_the_node_need_the_host_role() {
        let needs_host = |document: &Value| {
            let container = options(document.clone()).unwrap();
            let template = Template { container, ..Template::new(Image::parse("a:1").unwrap()) };
            !template_uses(&template, &[]).is_empty()
        };
        for document in [
            json!({"cap_drop": ["all"], "cap_add": ["cap_chown", "SETUID"], "read_only": true}),
            json!({"security_opt": ["no-new-privileges:true"], "ulimits": {"memlock": "-1"}}),
            json!({"extra_hosts": ["a=[::1]"], "sysctls": {"net.core.somaxconn": "1024"}}),
        ] {
            assert!(!needs_host(&document), "{document}");
        }
        for document in [
            json!({"cap_add": ["ALL"]}),
            json!({"cap_add": ["CHOWN", "net_raw"]}),
            json!({"security_opt": ["no-new-privileges", "seccomp:unconfined"]}),
            json!({"ulimits": {"rtprio": "99"}}),
            json!({"privileged": true}),
            json!({"devices": ["/dev/fuse"]}),
            json!({"gpus": "all"}),
            json!({"runtime": "runc"}),
            json!({"pid": "host"}),
        ] {
            assert!(needs_host(&document), "{document}");
        }
    }
}
