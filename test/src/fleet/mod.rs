//! A cluster with one node on each machine of a testbed. It can inject faults, and check the
//! cluster once they're healed.

mod ledger;
mod machine;
mod settled;

pub use ledger::Ledger;
pub use machine::Runs;

use std::time::Duration;

use anyhow::{Context as _, ensure};
use serde_json::Value;

use crate::cluster::{Node, Runtime};
use crate::testbed::{Engines, Inside, Machine, Plan, Testbed};
use crate::wait;

/// A generous timeout that only a broken cluster reaches.
pub const SOON: Duration = Duration::from_secs(90);

/// A cluster with one machine for each node. While it exists, the test's thread is in the hub and
/// reaches all machines, whatever links are cut.
pub struct Fleet {
    // Dropped first, because nodes must exit before their machines are removed.
    nodes: Vec<Node>,
    runtime: Runtime,
    managers: usize,
    _inside: Inside,
    bed: Testbed,
}

impl Fleet {
    /// Creates the machines and the cluster. The first `managers` nodes are managers and the others
    /// are workers. Each is named after its machine, and all get the same additional `arguments` of
    /// `warren up`.
    ///
    /// # Errors
    /// [`NotHere`](crate::testbed::NotHere) if this machine does not support testbeds. Any other
    /// error means that the cluster did not start.
    pub async fn build(plan: Plan, managers: usize, arguments: &[&str]) -> anyhow::Result<Self> {
        let all: Vec<String> = arguments.iter().map(|argument| (*argument).to_owned()).collect();
        Self::build_with(plan, managers, |_| all.clone()).await
    }

    /// Like [`Self::build`], with separate arguments for each machine.
    ///
    /// # Errors
    /// The same as for [`Self::build`].
    pub async fn build_with(
        plan: Plan,
        managers: usize,
        arguments: impl Fn(&Machine) -> Vec<String>,
    ) -> anyhow::Result<Self> {
        ensure!((1..=plan.machines).contains(&managers), "as many managers as machines at most");
        let bed = Testbed::build(plan).await?;
        let inside = bed.enter()?;
        let runtime = match plan.engines {
            Engines::None => Runtime::Process,
            Engines::Installed | Engines::Plain | Engines::Mixed | Engines::LiveRestore => {
                Runtime::Docker
            }
        };
        let mut fleet = Self { nodes: Vec::new(), runtime, managers, _inside: inside, bed };
        for index in 0..plan.machines {
            let own = arguments(fleet.bed.machine(index));
            let own: Vec<&str> = own.iter().map(String::as_str).collect();
            let mut node = fleet.make(index, &own).await?;
            node.resume().await.with_context(|| fleet.bed.machine(index).name.clone())?;
            fleet.nodes.push(node);
        }
        fleet.all_vote().await?;
        Ok(fleet)
    }

    /// A manager, and a worker that advertises the public side of a 1:1 NAT.
    ///
    /// # Errors
    /// The same as for [`Self::build`].
    ///
    /// # Panics
    /// The kernel has no NAT, or `ethtool` is missing.
    pub async fn with_worker_behind_nat(engines: Engines) -> anyhow::Result<Self> {
        let nat = "add table ip cloud
             add chain ip cloud inbound { type nat hook prerouting priority -100; }
             add chain ip cloud outbound { type nat hook postrouting priority 100; }
             add rule ip cloud inbound ip daddr 198.19.0.2 dnat to 198.18.1.11
             add rule ip cloud outbound ip saddr 198.18.1.11 snat to 198.19.0.2";

        Self::build_with(Plan { machines: 2, links: 2, engines }, 1, |machine| {
            // A real NIC completes checksums before a packet reaches the NAT. A veth leaves that
            // undone, and with some kernels the hub's NAT then corrupts those of tunnelled packets.
            let no_offload = ["--offload", "eth0", "tx", "off"];
            machine.namespace.run("ethtool", &no_offload, "").expect("ethtool is installed");

            if machine.name == "m1" {
                return Vec::new();
            }
            crate::testbed::run("nft", &["-f", "-"], nat).expect("the hub takes the rules");
            vec!["--advertise=198.19.0.2".to_owned()]
        })
        .await
    }

    async fn make(&self, index: usize, arguments: &[&str]) -> anyhow::Result<Node> {
        let machine = self.bed.machine(index);
        let named = [&["--hostname", &machine.name], arguments].concat();
        let role = if index < self.managers { "manager" } else { "worker" };
        match self.nodes.first() {
            None => machine.node(self.runtime, &named),
            Some(first) => {
                let token = first.ok(&["cluster", "token", role, "--quiet"]).await?;
                let join = ["--join", first.listen(), "--token", token.trim()];
                machine.node(self.runtime, &[&named[..], &join].concat())
            }
        }
    }

    /// Restarts the nodes of these machines at the same time, because managers wait for each other.
    ///
    /// # Errors
    /// A node does not become ready.
    pub async fn resume(&mut self, these: &[usize]) -> anyhow::Result<()> {
        let all = self.nodes.iter_mut().enumerate();
        let these = all.filter(|(index, _)| these.contains(index));
        futures::future::try_join_all(these.map(|(_, node)| node.resume())).await?;
        Ok(())
    }

    /// Simulates a power failure: everything on the machine dies without notifying anyone.
    ///
    /// # Errors
    /// Something on the machine is still running.
    pub async fn lose(&mut self, index: usize) -> anyhow::Result<()> {
        // Disconnect the machine first, so that no closed connection gives the failure away.
        self.bed.part(&[index])?;
        let runs = self.runs(index).await?;
        self.nodes[index].crash()?;
        if self.runtime == Runtime::Docker {
            self.bed.engine(index).crash().await?;
        }
        self.bed.machine(index).kill_all(&runs.values().copied().collect::<Vec<_>>());
        Ok(())
    }

    /// Restores the power of a machine and starts its engine and its node.
    ///
    /// # Errors
    /// The engine or the node does not become ready.
    pub async fn power_up(&mut self, index: usize) -> anyhow::Result<()> {
        self.bed.heal()?;
        if self.runtime == Runtime::Docker {
            self.bed.engine(index).resume().await?;
        }
        self.nodes[index].resume().await
    }

    /// Waits until every manager votes. With an even number, one manager does not vote.
    ///
    /// # Errors
    /// The managers do not vote in time.
    pub async fn all_vote(&self) -> anyhow::Result<()> {
        // With an even number of managers, one of them stands by.
        let votes = self.managers - (self.managers + 1) % 2;
        wait::until(&format!("{votes} managers vote"), SOON, async || {
            // Each manager's own view counts: one that hasn't heard of its vote yet wouldn't
            // campaign.
            for node in &self.nodes[..self.managers] {
                let info = node.json(&["cluster", "info"]).await?;
                let all = info["managers"].as_array().context("managers")?;
                let voting = all.iter().filter(|manager| manager["votes"] == true).count();
                ensure!(voting == votes, "{all:?}");
            }
            Ok(())
        })
        .await
    }

    /// What runs the tasks of the nodes.
    #[must_use]
    pub fn runtime(&self) -> Runtime {
        self.runtime
    }

    /// The testbed.
    #[must_use]
    pub fn bed(&self) -> &Testbed {
        &self.bed
    }

    /// The testbed, for changes to its engines.
    pub fn bed_mut(&mut self) -> &mut Testbed {
        &mut self.bed
    }

    /// The node on the machine `index`, starting at 0.
    ///
    /// # Panics
    /// There is no such machine.
    #[must_use]
    pub fn node(&self, index: usize) -> &Node {
        &self.nodes[index]
    }

    /// Like `node`, but mutable, for stopping and starting it.
    ///
    /// # Panics
    /// There is no such machine.
    pub fn node_mut(&mut self, index: usize) -> &mut Node {
        &mut self.nodes[index]
    }

    /// All nodes, in the order of their machines.
    #[must_use]
    pub fn nodes(&self) -> &[Node] {
        &self.nodes
    }

    /// Like `nodes`, but mutable, for stopping and starting them.
    pub fn nodes_mut(&mut self) -> &mut [Node] {
        &mut self.nodes
    }

    /// The image of the demo workload. Afterwards, every engine has it.
    ///
    /// # Errors
    /// An engine refuses the image.
    pub async fn image(&self) -> anyhow::Result<String> {
        match self.runtime {
            Runtime::Process => self.runtime.web_image("v1").await,
            Runtime::Docker => {
                let mut name = String::new();
                for machine in self.bed.machines() {
                    name = machine.web_image("v1").await?;
                }
                Ok(name)
            }
        }
    }

    /// The index of the machine whose node is the leader, according to the manager `asked`.
    ///
    /// # Errors
    /// The manager does not respond, or there is no leader.
    pub async fn leader(&self, asked: usize) -> anyhow::Result<usize> {
        let info = self.nodes[asked].json(&["cluster", "info"]).await?;
        let leader = info["leader_id"].as_str().unwrap_or_default();
        let ids = self.nodes.iter().map(|node| Ok(node.run()?["node_id"].clone()));
        let ids = ids.collect::<anyhow::Result<Vec<_>>>()?;
        ids.iter().position(|id| *id == leader).with_context(|| format!("{leader:?} leads"))
    }

    /// The state of the node on the machine `index`, according to the manager `asked`.
    ///
    /// # Errors
    /// The manager does not respond.
    pub async fn seen(&self, asked: usize, index: usize) -> anyhow::Result<Value> {
        let nodes = self.nodes[asked].json(&["node", "ls"]).await?;
        let name = &self.bed.machine(index).name;
        let found = nodes.as_array().context("a list")?.iter();
        let found = found.clone().find(|node| node["hostname"] == name.as_str());
        Ok(found.with_context(|| format!("no node {name} in {nodes}"))?.clone())
    }

    /// Waits until the manager `asked` reports this `status` for the node on the machine `index`.
    ///
    /// # Errors
    /// The manager does not report it in time.
    pub async fn is(&self, asked: usize, index: usize, status: &str) -> anyhow::Result<()> {
        let what = format!("{} is {status}", self.bed.machine(index).name);
        wait::until(&what, SOON, async || {
            let seen = self.seen(asked, index).await?;
            ensure!(seen["status"] == status, "{seen}");
            Ok(())
        })
        .await
    }
}
