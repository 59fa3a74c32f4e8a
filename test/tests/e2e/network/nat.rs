//! The nftables rules of virtual addresses, in a real kernel.

use std::io::ErrorKind;
use std::net::{Ipv4Addr, TcpStream};
use std::time::{Duration, Instant};

use anyhow::ensure;
use warren_core::id::NodeId;
use warren_core::objects::node::VIRTUAL_POOL;
use warren_core::traffic::{Forwarded, HOLD_MAX};
use warren_drivers::network::Owner;
use warren_drivers::network::kernel::nat::{
    Hold, Nat, ProxiedPort, VirtualService, VirtualServices,
};
use warren_test::testbed::{self, Plan, Testbed};
use warren_test::wait;

#[tokio::test]
async fn one_of_a_thousand_services_is_updated_alone() -> anyhow::Result<()> {
    let test = concat!(module_path!(), "::one_of_a_thousand_services_is_updated_alone");
    let Some(bed) = testbed::or_skip(test, Testbed::build(Plan::machines(1)).await) else {
        return Ok(());
    };
    let _inside = bed.machine(0).namespace.enter()?;
    let mut nat =
        Nat::new(&Owner { tag: "0123abcd".to_owned(), pool: "10.210.0.0/16".parse()? }, NodeId(1));
    let own = ("10.210.1.0/24".parse()?, Ipv4Addr::new(10, 210, 1, 1));
    let service = |tasks: u8| VirtualService {
        hold: None,
        proxied: vec![ProxiedPort { port: 80, proxy_port: 40_000 }],
        tasks: (0..tasks)
            .map(|n| Forwarded { address: [10, 210, n, 2].into(), weight: 1_000_000 })
            .collect(),
    };
    let mut services: VirtualServices =
        VIRTUAL_POOL.hosts().take(1000).map(|address| (address, service(3))).collect();

    let start = Instant::now();
    nat.write(own, services.clone()).await?;
    let all = start.elapsed();
    services.insert([10, 211, 0, 1].into(), service(1));
    services.pop_last();
    let start = Instant::now();
    nat.write(own, services).await?;
    warren_test::say(&format!(
        "1,000 services: {all:?} for all rules, {:?} for a change",
        start.elapsed()
    ));

    let rules = testbed::run("nft", &["list", "ruleset"], "")?;
    let is_to_task = |rule: &&str| rule.contains("dnat to 10.210.") && rule.ends_with(".2");
    let forwarded = rules.lines().filter(is_to_task).count();
    ensure!(forwarded == 998 * 3 + 1, "{forwarded} rules forward to tasks");
    Ok(())
}

#[tokio::test]
async fn hold_ends_without_warren() -> anyhow::Result<()> {
    let test = concat!(module_path!(), "::hold_ends_without_warren");
    let Some(bed) = testbed::or_skip(test, Testbed::build(Plan::machines(1)).await) else {
        return Ok(());
    };
    let _inside = bed.machine(0).namespace.enter()?;
    let mut nat =
        Nat::new(&Owner { tag: "0123abcd".to_owned(), pool: "10.210.0.0/16".parse()? }, NodeId(1));
    let own = ("10.210.1.0/24".parse()?, Ipv4Addr::new(10, 210, 1, 1));
    let address = Ipv4Addr::new(10, 211, 0, 1);
    bed.machine(0).namespace.ip(&["route", "replace", "local", "10.211.0.0/16", "dev", "lo"])?;

    let held = VirtualService { hold: Some(Hold::default()), ..VirtualService::default() };
    nat.write(own, [(address, held)].into()).await?;
    drop(nat);

    // A held connection gets no response, whereas one to a service without tasks is refused.
    let connect = || TcpStream::connect_timeout(&(address, 5432).into(), Duration::from_secs(2));
    let is_held = || connect().is_err_and(|error| error.kind() == ErrorKind::TimedOut);
    ensure!(is_held(), "{:?}", connect());
    wait::until("the end of the hold", HOLD_MAX * 2, async || {
        ensure!(!is_held());
        Ok(())
    })
    .await
}
