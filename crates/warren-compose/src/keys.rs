//! Every key of the Compose specification: its type, which also says how it merges, and what Warren
//! does with it.

use Kind::{
    Any, Bool, Bytes, Command, Duration, Float, Int, ListOf, MapOf, Mapping, Path, Record, Short,
    Text,
};
use Support::{Honoured, Noted, Refused};
use std::collections::BTreeMap;

/// The type of a value. Maps merge by key and lists are appended, unless a variant says otherwise.
#[derive(Clone, Copy)]
pub(crate) enum Kind {
    Text,
    Bool,
    Int,
    Float,
    /// A size such as `1gb`. It becomes a number of bytes.
    Bytes,
    /// A duration such as `1m30s`. It becomes a number of milliseconds.
    Duration,
    /// File permissions. They become four octal digits.
    Mode,
    /// A path on the client. It becomes absolute.
    Path,
    /// A list of words, or a string that is split like a shell's. It's replaced as a whole.
    Command,
    /// A map of strings, or a list of `KEY=VALUE`.
    Mapping,
    /// Anything. Warren doesn't look inside.
    Any,
    /// A map with these keys.
    Record(&'static [Key]),
    /// A map with keys that the user chooses.
    MapOf(&'static Kind),
    /// A list, or a single item. A later item replaces an earlier one with the same values at these
    /// keys, or without keys an equal one.
    ListOf(&'static Kind, &'static [&'static str]),
    /// A value that also has a short form.
    Short(Form, &'static Kind),
}

/// The short forms. `short_form.rs` expands them.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Form {
    /// A string is the value of this key.
    Key(&'static str),
    /// A list of names stands for a map.
    Names,
    DependsOn,
    Ports,
    Volume,
    Device,
    Hosts,
    Test,
    Ulimit,
    Gpus,
    Count,
    External,
    Context,
}

/// What Warren does with a key.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Support {
    /// It's converted. Some of its values may still be noted or refused.
    Honoured,
    /// It has no effect, for this reason.
    Noted(&'static str),
    /// It's an error, with this reason and remedy.
    Refused(&'static str),
}

/// A key of a [`Kind::Record`].
pub(crate) struct Key {
    pub(crate) name: &'static str,
    pub(crate) kind: Kind,
    pub(crate) support: Support,
}

/// Every key that Warren knows, by its path, such as `services.*.ports.target`. What's below a
/// noted or refused key isn't listed.
#[must_use]
pub fn key_support() -> BTreeMap<String, Support> {
    let mut found = BTreeMap::new();
    let mut unvisited = vec![(String::new(), PROJECT)];
    while let Some((prefix, kind)) = unvisited.pop() {
        match kind {
            Short(_, inner) | ListOf(inner, _) => unvisited.push((prefix, *inner)),
            MapOf(inner) => unvisited.push((format!("{prefix}*."), *inner)),
            Record(keys) => {
                for Key { name, kind: inner, support } in keys {
                    found.insert(format!("{prefix}{name}"), *support);
                    if *support == Honoured {
                        unvisited.push((format!("{prefix}{name}."), *inner));
                    }
                }
            }
            _ => {}
        }
    }
    found
}

const fn entry(name: &'static str, kind: Kind, support: Support) -> Key {
    Key { name, kind, support }
}

const fn key(name: &'static str, kind: Kind) -> Key {
    entry(name, kind, Honoured)
}

const fn refused(name: &'static str, kind: Kind) -> Key {
    entry(name, kind, Refused("Warren can't honour this key: remove it"))
}

const TEXTS: Kind = ListOf(&Text, &[]);
const HOSTS: Kind = Short(Form::Hosts, &TEXTS);
const LOCAL: Support = Noted("only matters to Docker Compose on your own machine");
const WINDOWS: Support = Noted("it only applies to Windows");
const CGROUP_V1: Support = Noted("it needs cgroup v1, so Docker drops it on current systems too");
const METADATA: Support = Noted("Warren keeps no such metadata");
const ADDRESSING: Support = Noted("Warren runs the network itself, and assigns all addresses");
const FIXED: Support = Refused("tasks get new addresses with every update: remove it");
const CPU: Support = Refused("Warren only limits the number of cores: use `cpus`");
const HOOK: Support = Refused(
    "Warren runs no commands inside starting or stopping tasks: use the entrypoint, or `pre_start`",
);

/// The top level of a file.
pub(crate) const PROJECT: Kind = Record(&[
    key("name", Text),
    entry("version", Text, Noted("is obsolete")),
    key("include", ListOf(&Short(Form::Key("path"), &INCLUDE), &["path"])),
    key("services", MapOf(&SERVICE)),
    key("networks", MapOf(&Short(Form::External, &NETWORK))),
    key("volumes", MapOf(&Short(Form::External, &VOLUME))),
    key("secrets", MapOf(&Short(Form::External, &FILE))),
    key("configs", MapOf(&Short(Form::External, &FILE))),
    refused("models", Any),
]);

const INCLUDE: Kind = Record(&[
    key("path", ListOf(&Path, &[])),
    key("env_file", ListOf(&Path, &[])),
    key("project_directory", Path),
]);

pub(crate) const SERVICE: Kind = Record(SERVICE_KEYS);

const SERVICE_KEYS: &[Key] = &[
    entry("annotations", Mapping, METADATA),
    entry("attach", Bool, LOCAL),
    refused("blkio_config", Any),
    key("build", Short(Form::Key("context"), &BUILD)),
    key("cap_add", TEXTS),
    key("cap_drop", TEXTS),
    key("cgroup", Text),
    refused("cgroup_parent", Text),
    key("command", Command),
    key("configs", FILE_MOUNTS),
    key("container_name", Text),
    entry("cpu_count", Int, WINDOWS),
    entry("cpu_percent", Float, WINDOWS),
    key("cpu_period", Int),
    key("cpu_quota", Int),
    entry("cpu_rt_period", Any, CPU),
    entry("cpu_rt_runtime", Any, CPU),
    key("cpu_shares", Int),
    key("cpus", Float),
    key("cpuset", Text),
    refused("credential_spec", Any),
    key("depends_on", Short(Form::DependsOn, &MapOf(&DEPENDENCY))),
    key("deploy", DEPLOY),
    entry("develop", DEVELOP, LOCAL),
    key("device_cgroup_rules", TEXTS),
    key("devices", ListOf(&Short(Form::Device, &DEVICE), &["target"])),
    key("dns", TEXTS),
    key("dns_opt", TEXTS),
    key("dns_search", TEXTS),
    key("domainname", Text),
    key("entrypoint", Command),
    key("env_file", ListOf(&Short(Form::Key("path"), &ENV_FILE), &["path"])),
    key("environment", Mapping),
    key("expose", TEXTS),
    key(
        "extends",
        Short(Form::Key("service"), &Record(&[key("service", Text), key("file", Path)])),
    ),
    entry(
        "external_links",
        TEXTS,
        Refused("tasks can't link to other containers: share an external network"),
    ),
    key("extra_hosts", HOSTS),
    key("gpus", Short(Form::Gpus, &GPUS)),
    key("group_add", TEXTS),
    key("healthcheck", HEALTHCHECK),
    key("hostname", Text),
    key("image", Text),
    key("init", Bool),
    key("ipc", Text),
    entry("isolation", Text, WINDOWS),
    key("label_file", ListOf(&Path, &[])),
    key("labels", Mapping),
    key("links", TEXTS),
    key("logging", Record(&[key("driver", Text), key("options", Mapping)])),
    entry("mac_address", Text, FIXED),
    key("mem_limit", Bytes),
    key("mem_reservation", Bytes),
    entry("mem_swappiness", Int, CGROUP_V1),
    key("memswap_limit", Bytes),
    refused("models", Short(Form::Names, &Any)),
    key("network_mode", Text),
    key("networks", Short(Form::Names, &MapOf(&ATTACHMENT))),
    entry("oom_kill_disable", Bool, CGROUP_V1),
    refused("oom_score_adj", Int),
    key("pid", Text),
    key("pids_limit", Int),
    key("platform", Text),
    key(
        "ports",
        Short(Form::Ports, &ListOf(&PORT, &["host_ip", "published", "target", "protocol"])),
    ),
    entry("post_start", HOOKS, HOOK),
    key("pre_start", HOOKS),
    entry("pre_stop", HOOKS, HOOK),
    key("privileged", Bool),
    key("profiles", TEXTS),
    entry(
        "provider",
        Record(&[key("type", Text), key("options", MapOf(&TEXTS))]),
        Refused("Warren only runs images"),
    ),
    key("pull_policy", Text),
    entry(
        "pull_refresh_after",
        Text,
        Noted(
            "a tag is only looked up again with `pull_policy: always` or `warren deploy --refresh`",
        ),
    ),
    key("read_only", Bool),
    key("restart", Text),
    key("runtime", Text),
    key("scale", Int),
    key("secrets", FILE_MOUNTS),
    key("security_opt", TEXTS),
    key("shm_size", Bytes),
    key("stdin_open", Bool),
    key("stop_grace_period", Duration),
    key("stop_signal", Text),
    refused("storage_opt", Mapping),
    key("sysctls", Mapping),
    key("tmpfs", TEXTS),
    key("tty", Bool),
    key("ulimits", ULIMITS),
    entry("use_api_socket", Bool, Refused("mount /var/run/docker.sock instead")),
    key("user", Text),
    key("userns_mode", Text),
    key("uts", Text),
    key("volumes", ListOf(&Short(Form::Volume, &MOUNT), &["target"])),
    key("volumes_from", TEXTS),
    key("working_dir", Text),
];

/// `docker build` gets all of these.
const BUILD: Kind = Record(&[
    key("additional_contexts", Short(Form::Context, &Mapping)),
    key("args", Mapping),
    key("cache_from", TEXTS),
    key("cache_to", TEXTS),
    key("context", Short(Form::Context, &Text)),
    key("dockerfile", Text),
    key("dockerfile_inline", Text),
    key("entitlements", TEXTS),
    key("extra_hosts", HOSTS),
    entry("isolation", Text, WINDOWS),
    key("labels", Mapping),
    key("network", Text),
    key("no_cache", Bool),
    key("no_cache_filter", TEXTS),
    entry("platforms", TEXTS, Noted("the image is built for the nodes' platform")),
    entry("privileged", Bool, Refused("build the image yourself, and use `warren image push`")),
    entry("provenance", Text, Noted("a pushed image has no attestations")),
    key("pull", Bool),
    entry("sbom", Text, Noted("a pushed image has no attestations")),
    key("secrets", ListOf(&Short(Form::Key("source"), &BUILD_SECRET), &["target"])),
    key("shm_size", Bytes),
    key("ssh", Mapping),
    key("tags", TEXTS),
    key("target", Text),
    key("ulimits", ULIMITS),
]);

const IN_DOCKERFILE: Support = Noted("the Dockerfile's `--mount` decides that");
const BUILD_SECRET: Kind = Record(&[
    entry("gid", Text, IN_DOCKERFILE),
    entry("mode", Kind::Mode, IN_DOCKERFILE),
    key("source", Text),
    key("target", Text),
    entry("uid", Text, IN_DOCKERFILE),
]);

const DEPLOY: Kind = Record(&[
    key("endpoint_mode", Text),
    key("labels", Mapping),
    key("mode", Text),
    key(
        "placement",
        Record(&[
            key("constraints", TEXTS),
            key("max_replicas_per_node", Int),
            key("preferences", ListOf(&Record(&[key("spread", Text)]), &[])),
        ]),
    ),
    key("replicas", Int),
    key(
        "resources",
        Record(&[
            key("limits", Record(&[key("cpus", Float), key("memory", Bytes), key("pids", Int)])),
            key(
                "reservations",
                Record(&[
                    key("cpus", Float),
                    key("memory", Bytes),
                    key("devices", GPUS),
                    refused("generic_resources", Any),
                ]),
            ),
        ]),
    ),
    key(
        "restart_policy",
        Record(&[
            key("condition", Text),
            key("delay", Duration),
            key("max_attempts", Int),
            key("window", Duration),
        ]),
    ),
    entry("rollback_config", UPDATE, Noted("a rollback uses the settings of the update")),
    key("update_config", UPDATE),
]);

const UPDATE: Kind = Record(&[
    key("delay", Duration),
    key("failure_action", Text),
    key("max_failure_ratio", Float),
    key("monitor", Duration),
    key("order", Text),
    key("parallelism", Int),
]);

const DEVELOP: Kind = Record(&[key(
    "watch",
    ListOf(
        &Record(&[
            key("action", Text),
            key("exec", Record(HOOK_KEYS)),
            key("ignore", TEXTS),
            key("include", TEXTS),
            key("initial_sync", Bool),
            key("path", Path),
            key("target", Text),
        ]),
        &[],
    ),
)]);

const HEALTHCHECK: Kind = Record(&[
    key("disable", Bool),
    key("interval", Duration),
    key("retries", Int),
    entry("start_interval", Duration, Noted("until its first success, a check runs every second")),
    key("start_period", Duration),
    key("test", Short(Form::Test, &Command)),
    key("timeout", Duration),
]);

/// Equal hooks all run, so no item replaces another: none has the key `-`.
const HOOKS: Kind = ListOf(&Record(HOOK_KEYS), &["-"]);
const HOOK_KEYS: &[Key] = &[
    key("command", Command),
    key("environment", Mapping),
    key("image", Text),
    entry("per_replica", Bool, Refused("a step runs once for each version: use the entrypoint")),
    refused("privileged", Bool),
    key("user", Text),
    key("working_dir", Text),
];

const PORT: Kind = Record(&[
    key("app_protocol", Text),
    key("host_ip", Text),
    key("mode", Text),
    entry("name", Text, METADATA),
    key("protocol", Text),
    key("published", Text),
    key("target", Int),
]);

const MOUNT: Kind = Record(&[
    key(
        "bind",
        Record(&[
            key("create_host_path", Bool),
            key("propagation", Text),
            refused("recursive", Text),
            entry("selinux", Text, Noted("Warren doesn't relabel files")),
        ]),
    ),
    entry("consistency", Text, LOCAL),
    refused("image", Any),
    key("read_only", Bool),
    key("source", Text),
    key("target", Text),
    key("tmpfs", Record(&[key("mode", Int), key("size", Bytes)])),
    key("type", Text),
    key(
        "volume",
        Record(&[
            entry("labels", Mapping, METADATA),
            entry("nocopy", Bool, Noted("a new volume gets the image's files")),
            refused("subpath", Text),
        ]),
    ),
]);

const FILE_MOUNT: Kind = Record(&[
    key("gid", Text),
    key("mode", Kind::Mode),
    key("source", Text),
    key("target", Text),
    key("uid", Text),
]);
const FILE_MOUNTS: Kind = ListOf(&Short(Form::Key("source"), &FILE_MOUNT), &["target"]);
const DEPENDENCY: Kind =
    Record(&[key("condition", Text), key("required", Bool), key("restart", Bool)]);
const DEVICE: Kind = Record(&[key("permissions", Text), key("source", Text), key("target", Text)]);
const ENV_FILE: Kind = Record(&[key("format", Text), key("path", Path), key("required", Bool)]);
const ULIMITS: Kind = MapOf(&Short(Form::Ulimit, &Record(&[key("hard", Int), key("soft", Int)])));

const GPUS: Kind = ListOf(
    &Record(&[
        key("capabilities", TEXTS),
        key("count", Short(Form::Count, &Int)),
        key("device_ids", TEXTS),
        key("driver", Text),
        refused("options", Mapping),
    ]),
    &[],
);

const ATTACHMENT: Kind = Record(&[
    key("aliases", TEXTS),
    entry("driver_opts", Mapping, ADDRESSING),
    entry("gw_priority", Int, ADDRESSING),
    refused("interface_name", Text),
    // `networks.rs` refuses an address that anything may depend on.
    entry("ipv4_address", Text, ADDRESSING),
    entry("ipv6_address", Text, ADDRESSING),
    entry("link_local_ips", TEXTS, FIXED),
    entry("mac_address", Text, FIXED),
    entry("priority", Int, ADDRESSING),
]);

const NETWORK: Kind = Record(&[
    entry("attachable", Bool, ADDRESSING),
    key("driver", Text),
    key("driver_opts", Mapping),
    entry("enable_ipv4", Bool, ADDRESSING),
    entry("enable_ipv6", Bool, Noted("tasks only have IPv4 addresses")),
    key("external", Bool),
    key("internal", Bool),
    entry(
        "ipam",
        Record(&[
            key("config", ListOf(&Any, &["subnet"])),
            key("driver", Text),
            key("options", Mapping),
        ]),
        ADDRESSING,
    ),
    entry("labels", Mapping, METADATA),
    key("name", Text),
]);

const VOLUME: Kind = Record(&[
    key("driver", Text),
    key("driver_opts", Mapping),
    key("external", Bool),
    entry("labels", Mapping, METADATA),
    key("name", Text),
]);

const FILE: Kind = Record(&[
    key("content", Text),
    refused("driver", Text),
    refused("driver_opts", Mapping),
    key("environment", Text),
    key("external", Bool),
    key("file", Path),
    entry("labels", Mapping, METADATA),
    key("name", Text),
    refused("template_driver", Text),
]);
