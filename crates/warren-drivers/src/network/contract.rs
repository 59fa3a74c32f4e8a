//! The contract that every [`NodeNetwork`] must satisfy. Each implementation runs these checks in
//! its tests.
//!
//! An implementation's tests create a [`Stage`] for each check, and call
//! [`network_contract!`](crate::network_contract).

#![expect(
    clippy::missing_errors_doc,
    reason = "every check fails in the same way: the network broke it"
)]

use super::state::{Actual, Hop, Route, Rules};
use super::{Backend, Change, DesiredNetwork, NodeNetwork, Peer, Problem, Reconciled, reconcile};
use std::collections::BTreeMap;
use std::net::Ipv4Addr;
use warren_core::id::NodeId;
use warren_core::objects::node::{Encryption, VIRTUAL_POOL, WireGuard, WireGuardKey};

/// A machine for one check. One interface has [`ADDRESS`] in a /24, Warren hasn't configured
/// anything, and IP forwarding is off.
pub struct Stage {
    /// Its network.
    pub network: Box<dyn NodeNetwork>,
    /// The owner that the check uses.
    pub owner: super::Owner,
    /// Its WireGuard key and port, for the checks that need them.
    pub wireguard: Option<WireGuard>,
}

/// The machine's address.
pub const ADDRESS: Ipv4Addr = Ipv4Addr::new(198, 18, 0, 11);

/// The result of a check.
pub type Checked = Result<(), String>;

fn peer(node: u64, address: [u8; 4], third: u8) -> Peer {
    let subnet = format!("10.210.{third}.0/24").parse().unwrap_or_default();
    let encryption = Encryption::default();
    Peer { node: NodeId(node), address: Ipv4Addr::from(address), subnet, encryption }
}

/// A peer with a WireGuard key.
fn encrypting(node: u64, address: [u8; 4], third: u8) -> Peer {
    let wireguard = Some(WireGuard { key: WireGuardKey([third; 32]), port: 7403 });
    let encryption = Encryption { wireguard, only: false };
    Peer { encryption, ..peer(node, address, third) }
}

/// A desired state with one peer on the link, and one elsewhere.
fn desired(stage: &Stage, backend: Backend) -> DesiredNetwork {
    DesiredNetwork {
        owner: stage.owner.clone(),
        backend,
        address: ADDRESS,
        subnet: "10.210.1.0/24".parse().unwrap_or_default(),
        wireguard: None,
        peers: vec![peer(2, [198, 18, 0, 2], 2), peer(3, [198, 18, 9, 3], 3)],
        virtual_pool: None,
    }
}

fn check(holds: bool, what: &str, seen: impl std::fmt::Debug) -> Checked {
    if holds { Ok(()) } else { Err(format!("{what}: {seen:#?}")) }
}

async fn reconciled(stage: &Stage, desired: Option<&DesiredNetwork>) -> Result<Reconciled, String> {
    reconcile(&*stage.network, desired).await.map_err(|error| error.to_string())
}

async fn read(stage: &Stage) -> Result<Actual, String> {
    stage.network.read().await.map_err(|error| error.to_string())
}

async fn change(stage: &Stage, change: &Change) -> Checked {
    stage.network.change(change).await.map_err(|error| error.to_string())
}

/// Checks that the first call applies changes, and that the second one finds nothing to do.
async fn converges(stage: &Stage, desired: &DesiredNetwork) -> Checked {
    let made = reconciled(stage, Some(desired)).await?;
    check(made.problems.is_empty() && !made.changes.is_empty(), "changes are applied", &made)?;
    is_as_desired(stage, desired).await
}

/// Checks that there is nothing to do.
async fn is_as_desired(stage: &Stage, desired: &DesiredNetwork) -> Checked {
    let again = reconciled(stage, Some(desired)).await?;
    check(again == Reconciled::default(), "nothing is left to do", &again)
}

async fn tears_down_cleanly(stage: &Stage) -> Checked {
    let reconciled = reconciled(stage, None).await?;
    check(reconciled.problems.is_empty(), "all can be removed", &reconciled)?;
    let actual = read(stage).await?;
    check(
        actual.routes.is_empty()
            && actual.tunnel.is_none()
            && actual.wireguard.is_none()
            && actual.rules == Rules::Absent,
        "nothing of ours is left",
        &actual,
    )
}

/// One call reaches the desired state, and the next one has nothing to do.
pub async fn once_is_enough(stage: Stage) -> Checked {
    for backend in [Backend::Auto, Backend::Vxlan] {
        let desired = desired(&stage, backend);
        converges(&stage, &desired).await?;
        let actual = read(&stage).await?;
        check(actual.forwarding && actual.rules == Rules::Right, "packets pass", &actual)?;
        let hops: Vec<Hop> = actual.routes.values().map(|route| route.hop).collect();
        let [near, far] = [2, 3].map(|third| Hop::Tunnel(Ipv4Addr::new(10, 210, third, 0)));
        let all = [Hop::Nowhere, near, far];
        check(hops == all, "each peer has the expected next hop", &hops)?;
        tears_down_cleanly(&stage).await?;
    }
    Ok(())
}

/// If plain routes cannot reach a peer, it is reported as a problem. The other peers are still
/// reached.
pub async fn what_cannot_be_reached_is_named(stage: Stage) -> Checked {
    let reconciled = reconciled(&stage, Some(&desired(&stage, Backend::HostGw))).await?;
    let named = matches!(reconciled.problems[..], [Problem::NotOnLink { node: NodeId(3), .. }]);
    check(named, "the off-link peer is reported", &reconciled)?;
    let actual = read(&stage).await?;
    check(actual.routes.len() == 2 && actual.tunnel.is_none(), "the other is reached", &actual)?;
    tears_down_cleanly(&stage).await
}

/// Routes follow peers that join, leave and move.
pub async fn peers_come_and_go(stage: Stage) -> Checked {
    let mut desired = desired(&stage, Backend::Auto);
    reconciled(&stage, Some(&desired)).await?;
    desired.peers[1].address = Ipv4Addr::new(198, 18, 9, 33);
    let moved = reconciled(&stage, Some(&desired)).await?;
    let forwards = |reconciled: &Reconciled| {
        reconciled.changes.iter().all(|change| matches!(change, Change::SetForward(..)))
    };
    check(moved.changes.len() == 1 && forwards(&moved), "only the FDB entry changes", &moved)?;
    desired.peers.remove(1);
    desired.peers.push(peer(4, [198, 18, 0, 4], 4));
    let settled_again = reconciled(&stage, Some(&desired)).await?;
    check(settled_again.problems.is_empty(), "no problem", &settled_again)?;
    let actual = read(&stage).await?;
    let subnets: Vec<String> = actual.routes.keys().map(ToString::to_string).collect();
    let wanted = ["10.210.0.0/16", "10.210.2.0/24", "10.210.4.0/24"];
    check(subnets == wanted, "these peers", &subnets)?;
    check(actual.forwards.len() == 2, "the tunnel has no other ends", &actual)?;
    tears_down_cleanly(&stage).await
}

/// A single node only needs the firewall rules.
pub async fn alone_needs_only_rules(stage: Stage) -> Checked {
    let desired = DesiredNetwork { peers: Vec::new(), ..desired(&stage, Backend::Auto) };
    let reconciled = reconciled(&stage, Some(&desired)).await?;
    check(reconciled.changes == [Change::WriteRules(None)], "nothing else is done", &reconciled)?;
    tears_down_cleanly(&stage).await
}

/// A machine has a local route for the virtual addresses as long as any service has one, even if
/// it's the only node.
pub async fn virtual_addresses_are_here(stage: Stage) -> Checked {
    let virtual_pool = Some(VIRTUAL_POOL);
    let mut desired = DesiredNetwork { virtual_pool, ..desired(&stage, Backend::Auto) };
    converges(&stage, &desired).await?;
    desired.peers.clear();
    converges(&stage, &desired).await?;
    let actual = read(&stage).await?;
    let here = BTreeMap::from([(VIRTUAL_POOL, Route { hop: Hop::Here, source: None })]);
    check(actual.routes == here, "only these are left", &actual.routes)?;
    desired.virtual_pool = None;
    reconciled(&stage, Some(&desired)).await?;
    let actual = read(&stage).await?;
    check(actual.routes.is_empty(), "nobody needs them", &actual.routes)?;
    desired.virtual_pool = virtual_pool;
    converges(&stage, &desired).await?;
    tears_down_cleanly(&stage).await
}

/// Anything that another process deletes is recreated.
pub async fn what_was_lost_is_mended(stage: Stage) -> Checked {
    let desired = desired(&stage, Backend::Auto);
    reconciled(&stage, Some(&desired)).await?;
    for loss in [Change::RemoveTunnel, Change::RemoveRules] {
        change(&stage, &loss).await?;
        converges(&stage, &desired).await?;
    }
    tears_down_cleanly(&stage).await
}

/// Changes are idempotent: applying one twice, or deleting something that doesn't exist, isn't an
/// error.
pub async fn repeating_is_harmless(stage: Stage) -> Checked {
    let desired = desired(&stage, Backend::Auto);
    let first = reconciled(&stage, Some(&desired)).await?;
    let repeatable = |change: &&Change| !matches!(change, Change::MakeTunnel(_));
    for made in first.changes.iter().filter(repeatable) {
        change(&stage, made).await?;
    }
    is_as_desired(&stage, &desired).await?;
    tears_down_cleanly(&stage).await?;
    let subnet = desired.peers[0].subnet;
    for removal in [Change::RemoveTunnel, Change::RemoveRules, Change::RemoveRoute(subnet)] {
        change(&stage, &removal).await?;
    }
    tears_down_cleanly(&stage).await
}

/// A route fails if this machine does not have its source address.
pub async fn a_source_must_be_here(stage: Stage) -> Checked {
    let hop = Hop::Direct(Ipv4Addr::new(198, 18, 0, 2));
    let route = Route { hop, source: Some(Ipv4Addr::new(10, 210, 1, 1)) };
    let subnet = "10.210.2.0/24".parse().unwrap_or_default();
    let refused = stage.network.change(&Change::SetRoute(subnet, route)).await;
    check(refused.is_err(), "there is no such source", &refused)?;
    tears_down_cleanly(&stage).await
}

/// A desired state with two peers that support encryption, one on the link and one elsewhere.
fn encrypted_network(stage: &Stage, backend: Backend) -> DesiredNetwork {
    let peers = vec![encrypting(2, [198, 18, 0, 2], 2), encrypting(3, [198, 18, 9, 3], 3)];
    DesiredNetwork { wireguard: stage.wireguard, peers, ..desired(stage, backend) }
}

/// Peers with public addresses use encryption if they support it.
pub async fn encryption_is_made_once(stage: Stage) -> Checked {
    for backend in [Backend::WireGuard, Backend::Auto] {
        let desired = encrypted_network(&stage, backend);
        converges(&stage, &desired).await?;
        let actual = read(&stage).await?;
        let hops: Vec<Hop> = actual.routes.values().map(|route| route.hop).collect();
        check(
            hops == [Hop::Nowhere, Hop::WireGuard, Hop::WireGuard],
            "each peer has the expected next hop",
            &hops,
        )?;
        let own = actual
            .wireguard
            .map(|wireguard| WireGuard { key: wireguard.key, port: wireguard.port });
        check(
            own == stage.wireguard && actual.has_wireguard,
            "with this node's key",
            actual.wireguard,
        )?;
        check(
            actual.wireguard.is_some_and(|wireguard| wireguard.mtu == 1420),
            "the MTU allows for the overhead",
            actual.wireguard,
        )?;
        let far = actual.wireguard_peers.get(&WireGuardKey([3; 32]));
        let endpoint = far.and_then(|peer| peer.endpoint);
        check(endpoint == "198.18.9.3:7403".parse().ok(), "to its machine", far)?;
        let link = actual.addresses.get(&ADDRESS).map(|uplink| uplink.name.clone());
        let blocked = link.filter(|_| backend == Backend::WireGuard);
        check(actual.blocked == blocked, "unencrypted traffic is blocked", &actual)?;
        check(actual.wireguard_peers.len() == 2, "and to nobody else", &actual.wireguard_peers)?;
    }
    tears_down_cleanly(&stage).await
}

/// The device follows peers that move, change their key or leave, without affecting the others.
pub async fn encrypted_peers_come_and_go(stage: Stage) -> Checked {
    let mut desired = encrypted_network(&stage, Backend::WireGuard);
    reconciled(&stage, Some(&desired)).await?;
    desired.peers[1].address = Ipv4Addr::new(198, 18, 9, 33);
    let moved = reconciled(&stage, Some(&desired)).await?;
    let follows = matches!(moved.changes[..], [Change::SetWireGuardPeer(..)]);
    check(follows && moved.problems.is_empty(), "only the endpoint changes", &moved)?;
    desired.peers[1] =
        Peer { subnet: desired.peers[1].subnet, ..encrypting(3, [198, 18, 9, 33], 33) };
    let renewed = reconciled(&stage, Some(&desired)).await?;
    let follows = matches!(
        renewed.changes[..],
        [Change::RemoveWireGuardPeer(_), Change::SetWireGuardPeer(..)]
    );
    check(follows && renewed.problems.is_empty(), "only the key changes", &renewed)?;
    desired.peers.remove(1);
    reconciled(&stage, Some(&desired)).await?;
    let actual = read(&stage).await?;
    let keys: Vec<_> = actual.wireguard_peers.keys().copied().collect();
    check(keys == [WireGuardKey([2; 32])] && actual.routes.len() == 2, "one is left", &actual)?;
    tears_down_cleanly(&stage).await
}

/// A peer that requires encryption but has no key is reported as a problem. It gets no route, not
/// even an unencrypted one.
pub async fn encrypted_or_not_at_all(stage: Stage) -> Checked {
    let mut desired = encrypted_network(&stage, Backend::WireGuard);
    desired.peers[0].encryption.wireguard = None;
    let first = reconciled(&stage, Some(&desired)).await?;
    let named = matches!(first.problems[..], [Problem::NotEncrypted { node: NodeId(2), .. }]);
    check(named, "the peer without a key is reported", &first)?;
    let actual = read(&stage).await?;
    check(!actual.routes.contains_key(&desired.peers[0].subnet), "it has no route", &actual)?;
    desired.backend = Backend::Auto;
    desired.peers[0].encryption.only = true;
    let other = reconciled(&stage, Some(&desired)).await?;
    check(other.problems == first.problems, "also where the peer wants it", &other)?;
    desired.wireguard = None;
    desired.backend = Backend::WireGuard;
    let untold = reconciled(&stage, Some(&desired)).await?;
    check(untold.problems == [Problem::KeyNotAnnounced], "nobody knows this node's key", &untold)?;
    let actual = read(&stage).await?;
    check(actual.wireguard.is_none() && actual.routes.len() == 1, "nobody is reached", &actual)?;
    tears_down_cleanly(&stage).await
}

/// If another process deletes the device or its peers, they're recreated. Applying a change twice
/// isn't an error.
pub async fn encryption_is_mended(stage: Stage) -> Checked {
    let desired = encrypted_network(&stage, Backend::WireGuard);
    let first = reconciled(&stage, Some(&desired)).await?;
    let repeatable = |change: &&Change| matches!(change, Change::SetWireGuardPeer(..));
    for made in first.changes.iter().filter(repeatable) {
        change(&stage, made).await?;
    }
    is_as_desired(&stage, &desired).await?;
    for loss in [Change::RemoveWireGuardPeer(WireGuardKey([2; 32])), Change::RemoveWireGuard] {
        for _ in 0..2 {
            change(&stage, &loss).await?;
        }
        converges(&stage, &desired).await?;
    }
    tears_down_cleanly(&stage).await
}

/// Creates one test for each check. `$stage(name).await` returns `Option<(Stage, _)>`; the second
/// value is kept until the test ends. If it returns `None`, it must have printed the reason.
/// `encrypted` selects the checks for a stage with [`Stage::wireguard`].
#[macro_export]
macro_rules! network_contract {
    ($stage:path) => {
        $crate::network_contract!(@ $stage: once_is_enough, what_cannot_be_reached_is_named,
            peers_come_and_go, alone_needs_only_rules, virtual_addresses_are_here,
            what_was_lost_is_mended, repeating_is_harmless, a_source_must_be_here);
    };
    (encrypted $stage:path) => {
        $crate::network_contract!(@ $stage: encryption_is_made_once, encrypted_peers_come_and_go,
            encrypted_or_not_at_all, encryption_is_mended);
    };
    (@ $stage:path: $($check:ident),*) => {
        $(#[tokio::test]
        async fn $check() {
            let Some((stage, _kept)) = $stage(stringify!($check)).await else { return };
            $crate::network::contract::$check(stage).await.unwrap();
        })*
    };
}
