//! Policy routing for transparent proxying (ADR-044).
//!
//! The proxy connects to a container from its client's address, so the container's replies are
//! addressed to that client. The node's nftables table marks them, and this rule delivers marked
//! packets locally instead.

use super::super::error::NetworkError;
use super::netlink::{LOOPBACK_INDEX, OUR_ROUTES, code, ignore_missing, with_kernel};
use ipnet::Ipv4Net;
use nix::errno::Errno;
use rtnetlink::packet_route::route::{RouteMessage, RouteScope, RouteType};
use rtnetlink::packet_route::rule::{RuleAction, RuleMessage};
use rtnetlink::{RouteMessageBuilder, RuleMessageBuilder};
use std::net::Ipv4Addr;

/// The mark of those connections and their replies. It has none of the bits that Tailscale and
/// kube-proxy test.
pub(super) const MARK: u32 = 0x2157;
/// The rule's priority, which is ahead of the default routes that VPNs add.
const PRIORITY: u32 = 87;

/// Adds the rule and its route for the containers of `pool`, unless they exist.
pub(super) async fn enable(pool: Ipv4Net) -> Result<(), NetworkError> {
    with_kernel("adding a routing rule", missing, async |kernel| {
        kernel.route().replace(route(pool)).execute().await?;
        match kernel.rule().add(rule(pool)).execute().await {
            Err(error) if code(&error) == Some(Errno::EEXIST as i32) => Ok(()),
            added => added,
        }
    })
    .await
}

/// Deletes them, if they exist.
pub(super) async fn disable(pool: Ipv4Net) -> Result<(), NetworkError> {
    with_kernel("deleting a routing rule", missing, async |kernel| {
        ignore_missing(kernel.rule().del(rule(pool)).execute().await)?;
        ignore_missing(kernel.route().del(route(pool)).execute().await)
    })
    .await
}

/// `ip rule add from POOL fwmark MARK lookup TABLE`. With `src_valid_mark`, as wg-quick sets it,
/// the reverse path check would match a rule without the source too, and drop the packet.
fn rule(pool: Ipv4Net) -> RuleMessage {
    let rule =
        RuleMessageBuilder::<Ipv4Addr>::new().source_prefix(pool.network(), pool.prefix_len());
    rule.fw_mark(MARK).priority(PRIORITY).action(RuleAction::ToTable).table_id(table(pool)).build()
}

/// `ip route add local default dev lo table TABLE`.
fn route(pool: Ipv4Net) -> RouteMessage {
    let route =
        RouteMessageBuilder::<Ipv4Addr>::new_static().table_id(table(pool)).protocol(OUR_ROUTES);
    route.kind(RouteType::Local).scope(RouteScope::Host).output_interface(LOOPBACK_INDEX).build()
}

/// Clusters that share a machine have different pools, and so different tables.
fn table(pool: Ipv4Net) -> u32 {
    pool.network().to_bits()
}

fn missing() -> NetworkError {
    NetworkError::Unsupported {
        what: "policy routing".into(),
        remedy: "use a kernel with CONFIG_IP_MULTIPLE_TABLES".into(),
    }
}
