//! The nodes of the cluster.

use crate::feature_level::FeatureLevel;
use crate::id::NodeId;
use crate::spec::{HostName, LabelKey};
use crate::time::ClusterTime;
use crate::units::{Bytes, MilliCpu};
use crate::variants::unknown_variant;
use ipnet::Ipv4Net;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::net::{IpAddr, Ipv4Addr};
use strum::{Display, EnumString, VariantNames};

/// The loopback addresses for tasks that run as processes, without containers.
pub const LOOPBACK_POOL: Ipv4Net = Ipv4Net::new_assert(Ipv4Addr::new(127, 64, 0, 0), 10);
/// The size of each node's slice of [`LOOPBACK_POOL`]: 1,020 tasks.
pub const LOOPBACK_PREFIX_LEN: u8 = 22;

/// The virtual addresses of services. Each node with containers serves all of them itself.
pub const VIRTUAL_POOL: Ipv4Net = Ipv4Net::new_assert(Ipv4Addr::new(10, 211, 0, 0), 16);
/// The loopback addresses that stand for [`VIRTUAL_POOL`] on nodes whose tasks are processes. It's
/// divided among the nodes like [`LOOPBACK_POOL`].
pub const VIRTUAL_LOOPBACK_POOL: Ipv4Net = Ipv4Net::new_assert(Ipv4Addr::new(127, 128, 0, 0), 10);

/// What a node does in the cluster besides running tasks.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[derive(Display, EnumString, VariantNames)]
#[strum(serialize_all = "kebab-case", parse_err_ty = String, parse_err_fn = unknown_variant::<Self>)]
pub enum Role {
    /// Runs tasks only.
    Worker,
    /// Runs tasks, and votes in Raft or is catching up to do so.
    Manager,
}

/// Whether an operator wants tasks on a node.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[derive(Display, EnumString, VariantNames)]
#[strum(serialize_all = "kebab-case", parse_err_ty = String, parse_err_fn = unknown_variant::<Self>)]
pub enum Availability {
    /// The node accepts tasks.
    Active,
    /// Tasks move to other nodes, within the limits of their services.
    Drain,
}

/// What a node reports about itself when it registers.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct NodeFacts {
    /// Its name.
    pub hostname: HostName,
    /// The address at which other nodes reach it.
    pub address: IpAddr,
    /// The port on which it serves other nodes. 0 if it serves none.
    pub port: u16,
    /// Operating system and architecture, as in `linux/amd64`.
    pub platform: String,
    /// The total CPU.
    pub cpu: MilliCpu,
    /// The total memory.
    pub memory: Bytes,
    /// The runtime and its version, as in `docker 20.10.24`.
    pub runtime: String,
    /// The version of Warren it runs.
    pub version: String,
    /// The feature level of that version.
    pub level: FeatureLevel,
    /// Whether and how it encrypts traffic between its containers and those of other nodes.
    pub encryption: Encryption,
    /// The port on which it responds to other nodes' liveness probes. For a manager, this is its
    /// only port. 0 if there is none.
    pub probe_port: u16,
}

/// What a node reports about encrypting traffic between its containers and those of other nodes.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Encryption {
    /// Its WireGuard endpoint. Absent if it does not use WireGuard.
    pub wireguard: Option<WireGuard>,
    /// Whether its containers accept only encrypted traffic from other nodes.
    pub only: bool,
}

/// The port and the key with which a node uses WireGuard.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct WireGuard {
    /// The public key. The node generated the pair itself.
    pub key: WireGuardKey,
    /// The UDP port.
    pub port: u16,
}

/// A public WireGuard key. It is not a secret, but debug output shows only enough to tell two keys
/// apart.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct WireGuardKey(#[serde(with = "serde_bytes")] pub [u8; 32]);

impl fmt::Debug for WireGuardKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let [a, b, c, d, ..] = self.0;
        write!(f, "{a:02x}{b:02x}{c:02x}{d:02x}…")
    }
}

impl NodeFacts {
    /// The facts of a machine with four cores and 4 GiB, for simulations and tests.
    #[must_use]
    pub fn example(hostname: HostName) -> Self {
        Self {
            hostname,
            address: Ipv4Addr::LOCALHOST.into(),
            port: 0,
            platform: "linux/amd64".to_owned(),
            cpu: MilliCpu(4_000),
            memory: Bytes::from_mib(4_096),
            runtime: "sim".to_owned(),
            version: "0.1.0".to_owned(),
            level: FeatureLevel::OURS,
            encryption: Encryption::default(),
            probe_port: 0,
        }
    }

    /// Whether its tasks are containers, with host ports and mounts. Tasks that run as processes
    /// have neither.
    #[must_use]
    pub fn has_containers(&self) -> bool {
        self.runtime.split(' ').next() != Some("process")
    }
}

/// A node of the cluster.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Node {
    /// Its ID, which is never reused.
    pub id: NodeId,
    /// The fingerprint of a key that the machine keeps on disk. It identifies the node and contains
    /// no secret.
    pub key: String,
    /// What it last reported about itself.
    pub facts: NodeFacts,
    /// Its role.
    pub role: Role,
    /// Labels for constraints and spread. Administrators set them, on the node or on its join
    /// token.
    pub labels: BTreeMap<LabelKey, String>,
    /// Labels that the node sets for itself: `node.self.KEY` in constraints. They're unverified.
    pub own_labels: BTreeMap<LabelKey, String>,
    /// Whether the operator wants tasks on it.
    pub availability: Availability,
    /// The deadline of a drain. Tasks that are still on the node then have to go, even if their
    /// services cannot spare them. Absent for a drain without a deadline, and for a node that
    /// accepts tasks.
    pub drain_until: Option<ClusterTime>,
    /// Whether its lease is valid.
    pub up: bool,
    /// When `up` last changed.
    pub since: ClusterTime,
    /// The managers when it last went down. It trusts no others until a majority of these vouches
    /// for them.
    pub known_managers: BTreeSet<NodeId>,
    /// The addresses of its tasks. The first host address belongs to the node itself, as gateway
    /// and DNS server.
    pub subnet: Ipv4Net,
    /// The last assigned address. The next task gets the next free one, so that an address is not
    /// reused immediately.
    pub cursor: u32,
}

impl Node {
    /// Whether the deadline of its drain has passed at `now`.
    #[must_use]
    pub fn is_overdue(&self, now: ClusterTime) -> bool {
        self.drain_until.is_some_and(|until| until <= now)
    }

    /// Whether it may have the routes' TLS private keys. Administrators forbid it with the label
    /// `ingress=off`, because a compromised machine can claim anything about itself.
    #[must_use]
    pub fn may_be_entry_point(&self) -> bool {
        !self.labels.iter().any(|(key, value)| key.as_str() == "ingress" && value == "off")
    }

    /// Whether it accepts tasks.
    #[must_use]
    pub fn is_open(&self) -> bool {
        self.up && self.availability == Availability::Active
    }

    /// The node's own address in its subnet. It is the gateway of its tasks, and its DNS server
    /// listens there.
    #[must_use]
    pub fn gateway(&self) -> Ipv4Addr {
        Ipv4Addr::from(u32::from(self.subnet.network()) + 1)
    }

    /// The number of tasks for which its subnet has addresses. The first and the last host address
    /// are the node's.
    #[must_use]
    pub fn address_capacity(&self) -> u32 {
        let all = 1_u32.checked_shl(u32::from(32 - self.subnet.prefix_len())).unwrap_or(u32::MAX);
        all.saturating_sub(4)
    }

    /// The next free address after `cursor`, with its offset in the subnet.
    #[must_use]
    pub fn next_address(
        &self,
        cursor: u32,
        used: impl Fn(Ipv4Addr) -> bool,
    ) -> Option<(Ipv4Addr, u32)> {
        let base = u32::from(self.subnet.network());
        let count = self.address_capacity();
        (0..count).find_map(|step| {
            let offset = 2 + (cursor.saturating_sub(1) + step) % count;
            let address = Ipv4Addr::from(base + offset);
            (!used(address)).then_some((address, offset))
        })
    }
}
