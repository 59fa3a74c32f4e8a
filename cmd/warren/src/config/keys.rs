//! The settings of a node.

/// One setting. Its key in the file, its flag and its environment variable have the same name.
#[derive(Clone, Copy, Debug)]
pub struct Key {
    /// The name in the file, as in `docker_socket`.
    pub name: &'static str,
    /// The placeholder for the value in the flag's help.
    pub value: &'static str,
    /// The default. Empty if there is none.
    pub default: &'static str,
    /// What the setting means. The first sentence is the help of the flag.
    pub about: &'static str,
}

impl Key {
    /// The environment variable, as in `WARREN_DOCKER_SOCKET`.
    pub fn env(&self) -> String {
        format!("WARREN_{}", self.name.to_uppercase())
    }

    /// The flag without its dashes, as in `docker-socket`.
    pub fn flag(&self) -> String {
        self.name.replace('_', "-")
    }

    /// The help of the flag.
    pub fn help(&self) -> String {
        let sentence = self.about.split(". ").next().unwrap_or_default().trim_end_matches('.');
        match self.default {
            "" => sentence.to_owned(),
            default => format!("{sentence} [default: {default}]"),
        }
    }

    /// What separates the items of a list. The items of [`FREEZE_WINDOWS`] contain commas.
    pub fn separator(&self) -> &'static str {
        if self.name == FREEZE_WINDOWS { ";" } else { "," }
    }
}

/// The key for the times when rollouts are frozen.
pub const FREEZE_WINDOWS: &str = "freeze_windows";

const fn key(
    name: &'static str,
    value: &'static str,
    default: &'static str,
    about: &'static str,
) -> Key {
    Key { name, value, default, about }
}

/// All settings, each with its name, value placeholder, default and description.
#[rustfmt::skip]
pub const KEYS: &[Key] = &[
    key("data_dir", "DIR", crate::client::DATA_DIR,
        "Directory with the node's state, its identity, and the socket for the command line. Only the user that runs \
         Warren can read it, and only one process at a time can use it."),
    key("runtime", "RUNTIME", "auto",
        "Runtime for tasks: auto, docker or process. With `auto`, Warren uses Docker if it answers at the first \
         start, and plain processes otherwise. After that, the node keeps its runtime."),
    key("docker_socket", "PATH", "/var/run/docker.sock",
        "Docker's socket. Warren doesn't read `DOCKER_HOST`."),
    key("http", "ADDRESS", "127.0.0.1:7401",
        "Address to serve metrics and health on over HTTP, or `off`. The paths are `/metrics`, `/healthz`, `/readyz` \
         and, for load balancers, `/readyz/traffic`. Managers also have `/prometheus/targets`, where Prometheus finds \
         the tasks of all services. Port 0 takes any free port."),
    key("metrics_alias_prefix", "PREFIX", "",
        "Serve the rollout metrics under this prefix too, as in veritas_. This is for dashboards and alerts that \
         expect other names than `warren_…`."),
    key("dns", "ADDRESS", "127.0.0.1:7453",
        "Address to serve DNS on for this machine; containers always use their own gateway. Port 0 takes any free \
         port."),
    key("dns_upstreams", "ADDRESSES", "",
        "DNS servers for names outside the cluster, separated by commas. By default, Warren uses those of \
         `/etc/resolv.conf`. With `off`, it refuses such names."),
    key("dns_fast_path", "ON|OFF", "on",
        "Whether common DNS queries take a shortcut around the resolver. The answers are the same, so turn it off only \
         to rule it out as the cause of a problem."),
    key("publish_address", "IP", "",
        "Address to open published ports and routes of services on (repeatable); by default, all addresses of the \
         machine. Nodes that share a machine need different addresses."),
    key("ingress", "ON|OFF", "on",
        "Whether to serve the published ports and routes of services on this node: on or off. With `on`, the node \
         can get the certificates of routes, and keeps them in memory. With `off`, it only runs tasks."),
    key("dashboard", "ON|OFF", "off",
        "Whether to serve the dashboard to a team on this node: on or off. With `on`, the HTTPS routes of the service \
         `warren-dashboard` lead there, and visitors log in with their access tokens. Use the same setting on all \
         nodes to which the hostname leads."),
    key("store", "STORE", "redb",
        "Storage engine for the cluster's state: redb or sled. A node keeps the one that it started with."),
    key("zone", "NAME", "warren",
        "DNS zone of a new cluster. The name of the service `web` is then `web.warren`. You cannot change the zone \
         later."),
    key("pool", "CIDR", "10.210.0.0/16",
        "Address range for the containers of a new cluster, from /8 to /23. Each node gets a /24 of it. The range \
         must not overlap with a network that this machine can reach, and you cannot change it later. Tasks of the \
         process runtime use loopback addresses instead."),
    key("timings", "TIMINGS", "standard",
        "How quickly a new cluster detects failures: standard, or relaxed for servers that stall. With `relaxed`, a \
         silent leader is replaced after about 4s instead of 1s, and a silent node is down after 30s instead of 9s. \
         `short` and `short-relaxed` are for automated tests: they also cut the DNS TTL and the time for which an \
         update is monitored, so a bad version can be accepted. You cannot change this later."),
    key("process_subnet", "CIDR", "",
        "Loopback addresses for the tasks of a new node with the process runtime, as a /22 in 127.64.0.0/10. By \
         default, the node picks one that no running node uses. You cannot change it later. Set it if several nodes \
         share a machine: a task's user ID comes from its address, so nodes with the same subnet would kill each \
         other's tasks."),
    key("network", "BACKEND", "auto",
        "How to reach containers on other nodes: auto, host-gw, vxlan, wireguard or none. `host-gw` uses plain \
         routes, for machines on one link. `vxlan` uses a tunnel over UDP port 7402 without encryption. `wireguard` \
         always encrypts, also to nodes with another setting. `auto` uses plain routes on the same link. Elsewhere, \
         it uses WireGuard if both nodes have it, and otherwise a tunnel. The process runtime does not use this \
         network."),
    key("wireguard_port", "PORT", "7403",
        "UDP port for WireGuard. The other nodes learn it from the cluster."),
    key("wireguard_sockets", "PATH", "/var/run/wireguard",
        "Directory with the sockets of userspace WireGuard implementations. If one, such as `wireguard-go`, runs \
         there under the name of Warren's device, Warren uses it instead of the kernel."),
    key("listen", "ADDRESS", "0.0.0.0:7400",
        "Address to listen on for other machines. Managers serve nodes, command lines and other managers there, \
         always over TLS. Workers only prove to other nodes that they are alive, and also work without it. Port 0 \
         takes any free port."),
    key("calls_per_second", "COUNT", "500",
        "Maximum number of API calls per second from one caller to a manager; 0 for no limit. A short burst may have \
         twice as many. Warren refuses further calls with RESOURCE_EXHAUSTED, and says when to try again. Nodes, and \
         root on the manager's machine, have no limit."),
    key("image_space", "SIZE", "10Gi",
        "Disk space that pushed images may take on a manager, compressed. A push also stops before it leaves less than \
         2 GiB free, because the Raft log is on the same disk."),
    key("open_paths", "PATHS", "",
        "Host directories that any service may mount, as in /srv/media:ro, separated by commas. To mount any other \
         directory, the caller needs the `host` permission. With `:ro`, services can only read. They can mount the \
         directories themselves, but not what is below them. Give every manager the same list, because the leader \
         decides."),
    key("hook_targets", "NETWORKS", "",
        "Networks and addresses that hooks may call, separated by commas. By default, these are all except the \
         machine itself, link-local addresses, and the addresses where clouds serve credentials. Warren checks the \
         address at each call. The same networks apply to the servers from which services take metrics."),
    key("prometheus", "URL", "",
        "Prometheus server for the metrics of rollouts, as in http://127.0.0.1:9090. The metrics of a service with the \
         source `prometheus` come from there. Everyone who may deploy can query it. Give every manager the same \
         server, because the leader asks."),
    key("certificate_life", "TIME", "90d",
        "Lifetime of the certificates that this manager signs, from 10s to 366d. Nodes renew theirs after 50 to 80% \
         of it. A node that was off for longer gets a new one with its key."),
    key("acme_directory", "URL", "https://acme-v02.api.letsencrypt.org/directory",
        "Directory of the ACME server that issues certificates for routes. With the first certificate, you agree to \
         the terms of the server. Give every manager the same URL, because the leader orders."),
    key("acme_email", "ADDRESS", "",
        "E-mail address for the ACME server. The server may send warnings there."),
    key("acme_ca", "FILE", "",
        "File with the CA of the ACME server, if this machine does not trust it."),
    key("advertise", "IP", "",
        "IP address that other nodes use to reach this machine. By default, this is the address from which the \
         machine sends."),
    key("join", "HOST:PORT", "",
        "Manager of the cluster to join, as in 10.0.0.1:7400. A node that has joined stays in its cluster and needs \
         no token. It tries this manager first, which helps after a cluster was restored on another machine."),
    key("token", "TOKEN", "",
        "Join token, from `warren cluster token`; `-` to read it from standard input. Warren removes it from its \
         arguments and its environment, where other users could read it."),
    key("hostname", "NAME", "",
        "Name of this node. Constraints use it, and so does DNS, as in `NAME.node.warren`. By default, this is the \
         name of the machine. A worker keeps the name with which it joined."),
    key("node_label", "KEY=VALUE", "",
        "Label that this node gives itself, node.self.KEY in constraints (repeatable). Nobody checks these labels. \
         For anything that matters, use `warren node label` or `warren cluster token --label`, which set \
         `node.labels.KEY`. A node can have 4 KiB of labels."),
    key("log", "LEVEL", "info",
        "Log level: error, warn, info, debug, trace, or a filter as in info,warren_agent=debug. The consensus library \
         logs only warnings, unless a filter names it, as in `info,openraft=info`."),
    key("log_format", "FORMAT", "text",
        "Log format: text or json."),
    key(FREEZE_WINDOWS, "WINDOWS", "",
        "When to freeze all rollouts: MINUTE HOUR DAY MONTH WEEKDAY DURATION REASON in UTC, separated by semicolons. \
         The first five are those of cron, as in `0 18 * * 5 62h weekend`. A window lasts from 1m to 62d. The leader \
         uses its own windows and its own clock. A window does not end a freeze that a person has started."),
    key("stop_timeout", "TIME", "20s",
        "How long the node may take to stop; tasks keep running."),
];
