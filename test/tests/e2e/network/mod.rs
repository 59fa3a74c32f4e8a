//! Cross-node networking on real kernels: the driver's contract, and connectivity between guests on
//! different machines.

mod containers;
mod encrypted;
mod guests;
mod joined;
mod nat;
mod sealed;

use anyhow::Context as _;
use ipnet::Ipv4Net;
use warren_core::id::NodeId;
use warren_core::objects::node::{Encryption, VIRTUAL_POOL};
use warren_drivers::network::contract::Stage;
use warren_drivers::network::kernel::Kernel;
use warren_drivers::network::{
    Actual, Backend, DesiredNetwork, NodeNetwork as _, Owner, Peer, Reconciled, Rules, check_pool,
    reconcile,
};
use warren_outbound::own_addresses::is_own;
use warren_test::testbed::{self, Inside, Plan, Testbed};

fn owner() -> Owner {
    Owner { tag: "0123abcd".into(), pool: pool() }
}

fn pool() -> Ipv4Net {
    "10.210.0.0/16".parse().expect("a pool")
}

/// The subnet of a machine, counted from 0.
fn subnet(index: usize) -> Ipv4Net {
    format!("10.210.{}.0/24", index + 1).parse().expect("a subnet")
}

fn desired(bed: &Testbed, index: usize, backend: Backend) -> DesiredNetwork {
    let peers = bed.machines().iter().enumerate().filter(|(other, _)| *other != index);
    let peers = peers.map(|(other, machine)| Peer {
        node: NodeId(other as u64 + 1),
        address: machine.address,
        subnet: subnet(other),
        encryption: Encryption::default(),
    });
    DesiredNetwork {
        owner: owner(),
        backend,
        address: bed.machine(index).address,
        subnet: subnet(index),
        wireguard: None,
        peers: peers.collect(),
        virtual_pool: None,
    }
}

/// Settles one machine.
async fn settle_one(
    bed: &Testbed,
    index: usize,
    desired: Option<&DesiredNetwork>,
) -> anyhow::Result<Reconciled> {
    let _inside = bed.machine(index).namespace.enter()?;
    reconcile(&Kernel::new(owner()), desired).await.with_context(|| format!("machine {index}"))
}

/// Settles all machines, then does so again to check that nothing is left to do.
async fn settle_all(bed: &Testbed, backend: Backend) -> anyhow::Result<()> {
    for index in 0..bed.machines().len() {
        let desired = desired(bed, index, backend);
        let settled = settle_one(bed, index, Some(&desired)).await?;
        anyhow::ensure!(settled.problems.is_empty(), "{settled:?}");
        let again = settle_one(bed, index, Some(&desired)).await?;
        anyhow::ensure!(again == Reconciled::default(), "{again:?}");
    }
    Ok(())
}

async fn read(bed: &Testbed, index: usize) -> anyhow::Result<Actual> {
    let _inside = bed.machine(index).namespace.enter()?;
    Ok(Kernel::new(owner()).read().await?)
}

/// Reports a skip and returns `None` if this machine can't run the testbed.
async fn build(test: &str, plan: Plan) -> Option<Testbed> {
    testbed::or_skip(&format!("{}::{test}", module_path!()), Testbed::build(plan).await)
}

async fn stage(check: &str) -> Option<(Stage, (Inside, Testbed))> {
    let bed = build(check, Plan::machines(1)).await?;
    let inside = bed.machine(0).namespace.enter().expect("a thread may enter");
    let network = Box::new(Kernel::new(owner()));
    Some((Stage { network, owner: owner(), wireguard: None }, (inside, bed)))
}

mod kernel_contract {
    warren_drivers::network_contract!(super::stage);
}

#[tokio::test]
async fn pool_overlapping_a_host_network_is_refused_by_name() {
    let test = "pool_overlapping_a_host_network_is_refused_by_name";
    let Some(bed) = build(test, Plan::machines(1)).await else { return };
    let actual = read(&bed, 0).await.unwrap();
    check_pool(pool(), &actual).unwrap();
    let error = check_pool("198.18.0.0/16".parse().unwrap(), &actual).unwrap_err().to_string();
    assert!(error.contains("198.18.0.0/24") && error.contains("--pool"), "{error}");
}

#[tokio::test]
async fn virtual_address_is_local_without_an_interface() {
    let test = "virtual_address_is_local_without_an_interface";
    let Some(bed) = build(test, Plan::machines(1)).await else { return };
    let _inside = bed.machine(0).namespace.enter().unwrap();
    let virtual_address = "10.211.0.7".parse().unwrap();
    assert!(!is_own(virtual_address) && is_own(bed.machine(0).address.into()));
    let virtual_pool = Some(VIRTUAL_POOL);
    let alone = DesiredNetwork { virtual_pool, ..desired(&bed, 0, Backend::Auto) };
    reconcile(&Kernel::new(owner()), Some(&alone)).await.unwrap();
    assert!(is_own(virtual_address));
}

#[tokio::test]
async fn clusters_on_one_machine_keep_their_virtual_addresses() {
    let test = "clusters_on_one_machine_keep_their_virtual_addresses";
    let Some(bed) = build(test, Plan::machines(1)).await else { return };
    let _inside = bed.machine(0).namespace.enter().unwrap();
    let other = Owner { tag: "89abcdef".into(), pool: "10.220.0.0/16".parse().unwrap() };
    let mut kernels = Vec::new();
    for owner in [owner(), other] {
        let kernel = Kernel::new(owner.clone());
        let virtual_pool = Some(VIRTUAL_POOL);
        let alone = DesiredNetwork { owner, virtual_pool, ..desired(&bed, 0, Backend::Auto) };
        let settled = reconcile(&kernel, Some(&alone)).await.unwrap();
        assert!(settled.problems.is_empty(), "{settled:?}");
        kernels.push(kernel);
    }
    reconcile(&kernels[0], None).await.unwrap();
    assert!(kernels[0].read().await.unwrap().routes.is_empty());
    assert!(kernels[1].read().await.unwrap().routes.contains_key(&VIRTUAL_POOL));
}

#[tokio::test]
async fn reordered_firewall_rules_are_restored() {
    let test = "reordered_firewall_rules_are_restored";
    let Some(bed) = build(test, Plan::machines(2)).await else { return };
    settle_all(&bed, Backend::HostGw).await.unwrap();
    let machine = bed.machine(0).namespace.clone();
    let masquerade = ["-t", "nat", "-I", "POSTROUTING", "-s", "10.210.1.0/24", "-j", "MASQUERADE"];
    let jump = ["-D", "FORWARD", "-j", "WARREN-0123abcd-FORWARD"];
    for meddling in [&masquerade[..], &jump, &["-F"]] {
        machine.run("iptables", meddling, "").unwrap();
        assert_eq!(read(&bed, 0).await.unwrap().rules, Rules::Wrong, "{meddling:?}");
        settle_all(&bed, Backend::HostGw).await.unwrap();
        assert_eq!(read(&bed, 0).await.unwrap().rules, Rules::Right, "{meddling:?}");
    }
    // An operator's deny rules come before Warren's allow rules.
    machine.run("iptables", &["-N", "DOCKER-USER"], "").unwrap();
    machine.run("iptables", &["-I", "FORWARD", "-j", "DOCKER-USER"], "").unwrap();
    machine.run("iptables", &["-D", "FORWARD", "-j", "WARREN-0123abcd-FORWARD"], "").unwrap();
    settle_all(&bed, Backend::HostGw).await.unwrap();
    let listed = machine.run("iptables", &["-S", "FORWARD"], "").unwrap();
    let user = listed.find("DOCKER-USER").unwrap();
    assert!(user < listed.find("WARREN-0123abcd-FORWARD").unwrap(), "{listed}");
    settle_one(&bed, 0, None).await.unwrap();
    let listed = machine.run("iptables-save", &[], "").unwrap();
    assert!(!listed.contains("WARREN") && listed.contains("MASQUERADE"), "{listed}");
}
