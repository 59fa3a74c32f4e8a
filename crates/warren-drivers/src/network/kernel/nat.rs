//! Forwards virtual addresses to tasks, with an nftables table that belongs to one node (ADR-027).
//!
//! A verdict map finds the chain of a service in constant time. An update rewrites only the chains
//! that changed, in one transaction, so no packet sees half of a traffic split.

use super::super::desired::Owner;
use super::super::error::NetworkError;
use super::firewall::run;
use super::probe_namespace::probe_address;
use super::transparent::{self, MARK};
use super::{hairpin, with_timeout};
use ipnet::Ipv4Net;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write as _;
use std::net::Ipv4Addr;
use warren_core::id::NodeId;
use warren_core::objects::node::VIRTUAL_POOL;
use warren_core::traffic::{Forwarded, HOLD_MAX, Isolation};

/// What happens to new connections to one virtual address.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct VirtualService {
    /// The TCP ports that go to the proxy.
    pub proxied: Vec<ProxiedPort>,
    /// The tasks for all other ports. Without any, connections are refused.
    pub tasks: Vec<Forwarded>,
    /// Set while new TCP connections to those ports should wait for a task.
    pub hold: Option<Hold>,
}

/// Drops the first packet of each TCP connection, so that the client's kernel retries. The kernel
/// ends this by itself after [`HOLD_MAX`], even if Warren is gone.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Hold {
    /// The clients that aren't held.
    pub exempt: BTreeSet<Ipv4Addr>,
    /// The ports whose connections the proxy accepts and holds instead.
    pub proxied: Vec<ProxiedPort>,
}

/// A port of a virtual address whose connections go to the proxy.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ProxiedPort {
    /// The port that clients connect to.
    pub port: u16,
    /// The one that the proxy listens on, at the same address.
    pub proxy_port: u16,
}

/// Services by their virtual address.
pub type VirtualServices = BTreeMap<Ipv4Addr, VirtualService>;

/// A node's table. It outlives this value and this process, so connections keep working while
/// Warren restarts.
#[derive(Debug)]
pub struct Nat {
    /// The family and name of the table.
    table: String,
    pool: Ipv4Net,
    /// What the kernel has. Absent if that's unknown.
    written: Option<VirtualServices>,
    /// The policy in the kernel, if `written` is known.
    isolation: Isolation,
    wanted: Isolation,
}

impl Nat {
    /// Names the table of `node`, without reading or changing anything.
    #[must_use]
    pub fn new(owner: &Owner, node: NodeId) -> Self {
        Self {
            table: format!("ip warren-{:.8}-{node}", owner.tag),
            pool: owner.pool.trunc(),
            written: None,
            isolation: Isolation::default(),
            wanted: Isolation::default(),
        }
    }

    /// Sets which tasks may connect to each other from the next write on. By default, all may.
    pub fn isolate(&mut self, isolation: Isolation) {
        self.wanted = isolation;
    }

    /// Makes the kernel pass packets between the containers of one bridge through the table.
    /// Without this, the policy only applies between nodes.
    ///
    /// # Errors
    /// The kernel lacks `br_netfilter`.
    pub async fn filter_bridges() -> Result<(), NetworkError> {
        const SWITCH: &str = "/proc/sys/net/bridge/bridge-nf-call-iptables";
        match tokio::fs::read(SWITCH).await {
            Ok(value) if value.starts_with(b"1") => return Ok(()),
            Ok(_) => {}
            Err(_) => load_bridge_filter().await?,
        }

        tokio::fs::write(SWITCH, "1").await.map_err(|error| NetworkError::Unsupported {
            what: "filtering of bridged packets".into(),
            remedy: format!(
                "Warren couldn't turn it on ({error}). Run `sudo sysctl net.bridge.bridge-nf-call-iptables=1` on \
                 this node"
            ),
        })
    }

    /// What the last write left in the kernel. `None` before the first one, and after an error.
    #[must_use]
    pub const fn written(&self) -> Option<&VirtualServices> {
        self.written.as_ref()
    }

    /// Atomically brings the table to `services`. The containers in `subnet` and the host may use
    /// the addresses; `gateway` is the host's address in that subnet.
    ///
    /// # Errors
    /// `nft` is missing or fails. The old rules then stay, and the next call replaces all of them.
    pub async fn write(
        &mut self,
        (subnet, gateway): (Ipv4Net, Ipv4Addr),
        services: VirtualServices,
    ) -> Result<(), NetworkError> {
        let has_policy = self.written.is_some() && self.isolation == self.wanted;
        let mut script = match self.written.take() {
            Some(before) => self.changes(&before, &services),
            None => {
                self.route_replies().await?;
                self.base(subnet, gateway) + &self.changes(&VirtualServices::new(), &services)
            }
        };
        if !has_policy {
            script += &self.policy();
            self.isolation = self.wanted.clone();
        }

        if !script.is_empty() {
            run("nft", &["-f", "-"], &script).await?;
        }
        self.written = Some(services);
        Ok(())
    }

    /// Lets the containers behind `gateway` reach themselves through virtual addresses. Call this
    /// again whenever one has started.
    ///
    /// # Errors
    /// The kernel refuses.
    pub async fn allow_hairpin(gateway: Ipv4Addr) -> Result<(), NetworkError> {
        with_timeout("enabling hairpin mode", hairpin::enable(gateway)).await
    }

    /// Checks that the table still exists: reloading a firewall usually runs `nft flush ruleset`.
    /// If it doesn't, the next write restores it.
    pub async fn verify(&mut self) {
        let script = format!("delete element {} services {{ {} }}", self.table, unused_address());
        let has_table = run("nft", &["--check", "-f", "-"], &script).await.is_ok();

        // systemd-networkd deletes the routing rules of others when it restarts.
        if !has_table || self.route_replies().await.is_err() {
            self.written = None;
        }
    }

    async fn route_replies(&self) -> Result<(), NetworkError> {
        with_timeout("adding a routing rule", transparent::enable(self.pool)).await
    }

    /// Deletes the table and its routing rule, if they exist.
    ///
    /// # Errors
    /// `nft` fails.
    pub async fn remove(&mut self) -> Result<(), NetworkError> {
        self.written = None;
        let deleted = async {
            run("nft", &["-f", "-"], &self.delete_script()).await?;
            with_timeout("deleting a routing rule", transparent::disable(self.pool)).await
        };
        match deleted.await {
            Ok(()) | Err(NetworkError::Unsupported { .. }) => Ok(()),
            Err(error) => Err(error),
        }
    }

    /// Deleting a table that doesn't exist is an error, but adding one that does isn't.
    fn delete_script(&self) -> String {
        format!("add table {0}\ndelete table {0}\n", self.table)
    }

    /// Replaces the rules of a chain.
    fn chain(&self, name: &str, rules: &[String]) -> String {
        let mut script = format!("flush chain {} {name}\n", self.table);
        for rule in rules {
            script += &format!("add rule {} {name} {rule}\n", self.table);
        }
        script
    }

    /// Replaces the table with one that has no services.
    ///
    /// - The NAT hooks run just before Docker's, which would claim host ports on any local address.
    /// - The reverse path check keeps out neighbours that forge a container's address.
    /// - A reply between two containers on the same bridge would bypass the host and so miss its
    ///   reverse NAT. Source NAT brings it back. It also gives the host's own connections an
    ///   address that other nodes accept.
    /// - A connection only gets one source NAT. Mapping an address to itself keeps Docker from
    ///   masquerading it on its way to another node, whatever the order of the iptables rules.
    /// - The node's probe of a virtual address comes back to its sender.
    /// - Without a task, connections go to a closed port. `reject` doesn't work for bridged
    ///   packets.
    /// - A connection that starts here from a foreign address is the proxy's, for a client. See
    ///   [`transparent`].
    fn base(&self, subnet: Ipv4Net, gateway: Ipv4Addr) -> String {
        let delete_script = self.delete_script();
        let table = &self.table;
        let pool = self.pool;
        let unused = unused_address();
        let was_virtual = format!("ct original ip daddr {VIRTUAL_POOL}");
        let probe = probe_address(subnet);

        format!(
            "{delete_script}table {table} {{
                map services {{ type ipv4_addr : verdict; elements = {{ {unused} : continue }}; }}
                set held {{ type ipv4_addr; flags timeout; }}
                chain virtual {{
                    ip daddr vmap @services
                    ip saddr {probe} dnat to {probe}
                    meta l4proto {{ tcp, udp }} dnat to {unused}:1
                }}
                chain prerouting {{
                    type nat hook prerouting priority -110
                    ip daddr {VIRTUAL_POOL} ip saddr {subnet} fib saddr . iif oif exists jump virtual
                }}
                chain output {{
                    type nat hook output priority -110
                    ip daddr {VIRTUAL_POOL} jump virtual
                }}
                chain postrouting {{
                    type nat hook postrouting priority 90
                    {was_virtual} ip saddr {subnet} ip daddr {subnet} snat to {gateway}
                    {was_virtual} ip saddr != {pool} ip daddr {pool} snat to {gateway}
                    ip saddr {subnet} ip daddr {pool} ip daddr != {subnet} snat to ip saddr
                }}
                chain transparent_out {{
                    type filter hook output priority -150
                    ct state new ip daddr {subnet} fib saddr type != local ct mark set {MARK}
                }}
                chain transparent_back {{
                    type filter hook prerouting priority -140
                    ct mark {MARK} ct direction reply meta mark set {MARK}
                }}
                chain isolate {{ }}
                chain to_node {{ }}
                chain forward {{
                    type filter hook forward priority -10
                    ct state != {{ established, related }} jump isolate
                }}
                chain input {{
                    type filter hook input priority -10
                    ip daddr {VIRTUAL_POOL} iif != lo ct status & dnat == 0 drop
                    ip daddr {VIRTUAL_POOL} iif != lo ct state new jump isolate
                    ip daddr {gateway} meta l4proto {{ tcp, udp }} th dport 53 accept
                    ip daddr != {VIRTUAL_POOL} ct state != {{ established, related }} jump to_node
                }}
            }}\n"
        )
    }

    /// Rewrites the chain that sees the first packet of each connection. It matches the destination
    /// before NAT, so a virtual address counts as its service, and a host port as a node. It drops
    /// rather than rejects, so that a client retries until a late view has arrived.
    fn policy(&self) -> String {
        let Isolation { networks, closed, internal, gateways } = &self.wanted;
        let pool = self.pool;
        let to = "ct original ip daddr";
        let cluster = format!("{{ {pool}, {VIRTUAL_POOL} }}");

        let mut rules = Vec::new();
        if let Some(gateways) = nft_set(gateways) {
            rules.push(format!("ip saddr {gateways} return"));
        }
        for network in networks.iter().filter_map(nft_set) {
            rules.push(format!("ip saddr {network} {to} {network} return"));
        }
        if let Some(closed) = nft_set(closed) {
            rules.push(format!("ip saddr {closed} {to} {cluster} drop"));
            rules.push(format!("ip saddr {pool} {to} {closed} drop"));
        }

        // Drop multicast and broadcast: all apps on a node share its bridge, and these packets
        // don't say which container they're for.
        if !closed.is_empty() {
            rules.push(format!("ip saddr {pool} ip daddr {{ 224.0.0.0/4, 255.255.255.255 }} drop"));
            rules.push(format!("ip saddr {pool} fib daddr type broadcast drop"));
        }

        let mut to_node = Vec::new();
        if let Some(internal) = nft_set(internal) {
            rules.push(format!("ip saddr {internal} {to} != {cluster} drop"));
            if let Some(gateways) = nft_set(gateways) {
                rules.push(format!("ip saddr {internal} {to} {gateways} drop"));
            }
            to_node.push(format!("ip saddr {internal} drop"));
        }
        self.chain("isolate", &rules) + &self.chain("to_node", &to_node)
    }

    /// The script that turns the chains of `before` into those of `after`.
    fn changes(&self, before: &VirtualServices, after: &VirtualServices) -> String {
        let table = &self.table;
        let mut script = String::new();

        // Writing to a string never fails.
        for address in before.keys().filter(|address| !after.contains_key(address)) {
            let _ = writeln!(script, "delete element {table} services {{ {address} }}");
            let _ = writeln!(script, "flush chain {table} to-{address}");
            let _ = writeln!(script, "delete chain {table} to-{address}");
        }

        let mut added = Vec::new();
        for (address, service) in after {
            let verb = match before.get(address) {
                Some(old_service) if old_service == service => continue,
                Some(_) => "flush",
                None => {
                    added.push(format!("{address} : jump to-{address}"));
                    "add"
                }
            };
            let _ = writeln!(script, "{verb} chain {table} to-{address}");
            for rule in service.rules(*address) {
                let _ = writeln!(script, "add rule {table} to-{address} {rule}");
            }
        }

        script += &self.hold_changes(before, after);
        if !added.is_empty() {
            let _ = writeln!(script, "add element {table} services {{ {} }}", added.join(", "));
        }
        script
    }

    /// The script that starts the timer of each hold that begins.
    fn hold_changes(&self, before: &VirtualServices, after: &VirtualServices) -> String {
        let table = &self.table;
        let seconds = HOLD_MAX.as_secs();

        let mut script = String::new();
        for (address, service) in after {
            let was_held = before.get(address).is_some_and(|old| old.hold.is_some());
            if service.hold.is_some() && !was_held {
                // The element of an earlier hold may still be there, and adding it again wouldn't
                // reset its timer.
                let _ = writeln!(script, "add element {table} held {{ {address} }}");
                let _ = writeln!(script, "delete element {table} held {{ {address} }}");
                let _ =
                    writeln!(script, "add element {table} held {{ {address} timeout {seconds}s }}");
            }
        }
        script
    }
}

/// Loads `br_netfilter`. Under systemd the node lacks `CAP_SYS_MODULE`, so its unit does that
/// first.
async fn load_bridge_filter() -> Result<(), NetworkError> {
    match run("modprobe", &["br_netfilter"], "").await {
        Ok(_) => Ok(()),
        Err(error) => Err(NetworkError::Unsupported {
            what: "br_netfilter".into(),
            remedy: format!(
                "Warren couldn't load that kernel module ({error}). Run `sudo modprobe br_netfilter` on this node"
            ),
        }),
    }
}

impl VirtualService {
    /// Each task takes its weight's share of the connections that the tasks before it left over.
    fn rules(&self, address: Ipv4Addr) -> Vec<String> {
        let mut rules = Vec::new();
        for ProxiedPort { port, proxy_port } in &self.proxied {
            rules.push(format!("tcp dport {port} dnat to {address}:{proxy_port}"));
        }

        if let Some(Hold { exempt, proxied }) = &self.hold {
            let clients =
                nft_set(exempt).map(|set| format!("ip saddr != {set}")).unwrap_or_default();
            let held = format!("meta l4proto tcp ip daddr @held {clients}");
            for ProxiedPort { port, proxy_port } in proxied {
                rules.push(format!("{held} tcp dport {port} dnat to {address}:{proxy_port}"));
            }
            rules.push(format!("{held} drop"));
        }

        let mut left: u32 = self.tasks.iter().map(|task| task.weight).sum();
        for Forwarded { address, weight } in &self.tasks {
            if *weight < left {
                rules.push(format!("numgen random mod {left} < {weight} dnat to {address}"));
            } else {
                // nft rejects a comparison that's always true.
                rules.push(format!("dnat to {address}"));
            }
            left -= weight;
        }
        rules
    }
}

/// An anonymous set. `None` without addresses, because nft rejects an empty one.
fn nft_set(addresses: &BTreeSet<Ipv4Addr>) -> Option<String> {
    let elements: Vec<_> = addresses.iter().map(ToString::to_string).collect();
    (!elements.is_empty()).then(|| format!("{{ {} }}", elements.join(", ")))
}

/// A virtual address that no service gets.
fn unused_address() -> Ipv4Addr {
    VIRTUAL_POOL.network()
}
