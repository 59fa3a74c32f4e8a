//! Rollouts on a real node under constant load. No request may fail, whether the new version is
//! good, bad, rolled back or replaced by a newer one, or the manager is killed.
//!
//! Each test updates its services at the same time, because most of the time is spent waiting for
//! windows and caches.

mod bad;
mod by_hand;
mod good;
mod killed;
mod midway;
mod typed;

use std::collections::BTreeSet;
use std::net::IpAddr;

use futures::future::try_join_all;
use warren_test::cluster::{Node, Runtime};
use warren_test::dns;
use warren_test::load::Load;
use warren_test::rollout::Web;
use warren_test::sink::HERE;

/// A node with one service per name, and clients for each.
struct Stage {
    node: Node,
    load: Load,
    webs: Vec<Web>,
}

impl Stage {
    async fn set(runtime: Runtime, replicas: u32, names: &[&str]) -> anyhow::Result<Self> {
        Self::set_with(runtime, replicas, names, &[]).await
    }

    /// Like [`Self::set`], with more arguments of `warren up`.
    async fn set_with(
        runtime: Runtime,
        replicas: u32,
        names: &[&str],
        arguments: &[&str],
    ) -> anyhow::Result<Self> {
        let node = Node::start_with(runtime, &[HERE, arguments].concat()).await?;
        let webs = names.iter().map(|name| Web::create(&node, runtime, name, replicas));
        let webs = try_join_all(webs).await?;
        let load = Load::start(&node, names).await?;
        Ok(Self { node, load, webs })
    }

    /// Resolves a name such as `green.web`.
    async fn resolve(&self, name: &str) -> anyhow::Result<BTreeSet<IpAddr>> {
        let found = dns::addresses(self.node.dns_address()?, &format!("{name}.warren.")).await?;
        Ok(found.into_iter().collect())
    }

    /// How many of `questions` DNS queries resolve to the first revision, and how many to the
    /// second.
    async fn split(&self, web: &Web, questions: u32) -> anyhow::Result<(u32, u32)> {
        let split = web.split(&self.node, questions).await?;
        let of = |revision| split.get(&revision).copied().unwrap_or(0);
        Ok((of(1), of(2)))
    }
}
