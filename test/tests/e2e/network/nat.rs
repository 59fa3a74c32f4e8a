//! The nftables rules of virtual addresses, at the size of a large cluster.

use std::net::Ipv4Addr;
use std::time::Instant;

use anyhow::ensure;
use warren_core::id::NodeId;
use warren_core::objects::node::VIRTUAL_POOL;
use warren_core::traffic::Forwarded;
use warren_drivers::network::Owner;
use warren_drivers::network::kernel::nat::{Nat, VirtualService, VirtualServices};
use warren_test::testbed::{self, Plan, Testbed};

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
        proxied: vec![(80, 40_000)],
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
