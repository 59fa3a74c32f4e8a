//! The free resources of nodes.

use crate::id::NodeId;
use crate::objects::node::Node;
use crate::observed::Observed;
use crate::spec::{Protocol, Resources, Template};
use crate::units::{Bytes, MilliCpu};
use std::collections::BTreeSet;

/// The free resources of one node.
#[derive(Clone)]
pub(crate) struct NodeInfo<'a> {
    pub(crate) node: &'a Node,
    pub(crate) memory: u64,
    pub(crate) cpu: u32,
    pub(crate) addresses: u32,
    pub(crate) host_ports: BTreeSet<(u16, Protocol)>,
    /// Whether the leader currently cannot send new tasks to the node.
    pub(crate) unheard: bool,
    /// Whether the node can't use its container runtime.
    pub(crate) runtime_down: bool,
    /// Whether its machine is shutting down.
    pub(crate) is_shutting_down: bool,
    /// Whether its network probes fail. It only gets tasks that fit nowhere else, since the probes
    /// may be wrong.
    pub(crate) is_cut_off: bool,
}

impl NodeInfo<'_> {
    /// The usage of memory or CPU, whichever is higher, in thousandths.
    pub(crate) fn used_per_mille(&self) -> u32 {
        let Bytes(memory) = self.node.facts.memory;
        let MilliCpu(cpu) = self.node.facts.cpu;
        let memory_used = used(self.memory, memory);
        let cpu_used = used(u64::from(self.cpu), u64::from(cpu));
        memory_used.max(cpu_used)
    }

    /// The usage with one more task of `template`.
    pub(crate) fn used_with(&self, template: &Template) -> u32 {
        let Bytes(memory) = self.node.facts.memory;
        let MilliCpu(cpu) = self.node.facts.cpu;
        let memory_left = self.memory.saturating_sub(template.resources.memory_reserved().0);
        let cpu_left = self.cpu.saturating_sub(template.resources.cpu_reserved().0);
        used(memory_left, memory).max(used(u64::from(cpu_left), u64::from(cpu)))
    }
}

fn used(free: u64, all: u64) -> u32 {
    let used = all.saturating_sub(free).saturating_mul(1000);
    used.checked_div(all).and_then(|share| u32::try_from(share).ok()).unwrap_or(0)
}

/// The free resources of all nodes, sorted by node ID.
#[derive(Clone)]
pub(crate) struct NodeSet<'a> {
    nodes: Vec<NodeInfo<'a>>,
}

impl<'a> NodeSet<'a> {
    /// Creates the set without any tasks. `nodes` must be sorted by ID.
    pub(crate) fn empty(nodes: impl Iterator<Item = &'a Node>) -> Self {
        let info = |node: &'a Node| NodeInfo {
            node,
            memory: node.facts.memory.0,
            cpu: node.facts.cpu.0,
            addresses: node.address_capacity(),
            host_ports: BTreeSet::new(),
            unheard: false,
            runtime_down: false,
            is_shutting_down: false,
            is_cut_off: false,
        };
        Self { nodes: nodes.map(info).collect() }
    }

    /// A copy with just the node at `index`.
    pub(crate) fn only(&self, index: usize) -> Self {
        Self { nodes: vec![self.nodes[index].clone()] }
    }

    pub(crate) fn len(&self) -> usize {
        self.nodes.len()
    }

    pub(crate) fn at(&self, index: usize) -> &NodeInfo<'a> {
        &self.nodes[index]
    }

    pub(crate) fn index_of(&self, node: NodeId) -> Option<usize> {
        self.nodes.binary_search_by_key(&node, |info| info.node.id).ok()
    }

    /// Marks the nodes that are up, but can't start a task for now.
    pub(crate) fn with_outages(mut self, observed: &Observed) -> Self {
        for info in &mut self.nodes {
            info.is_cut_off = observed.is_cut_off(info.node.id);
            info.unheard =
                observed.probes.get(&info.node.id).is_some_and(|probes| probes.is_vouched());
            info.runtime_down =
                observed.nodes.get(&info.node.id).is_some_and(|node| node.runtime_down);
            info.is_shutting_down = observed.shutdown_of(info.node.id).is_some();
        }
        self
    }

    /// Reserves the resources of one task of `template` on a node.
    pub(crate) fn reserve(&mut self, index: usize, template: &Template) {
        let info = &mut self.nodes[index];
        let resources: &Resources = &template.resources;
        info.memory = info.memory.saturating_sub(resources.memory_reserved().0);
        info.cpu = info.cpu.saturating_sub(resources.cpu_reserved().0);
        info.addresses = info.addresses.saturating_sub(1);
        for port in &template.ports {
            if let Some(host) = port.host {
                info.host_ports.insert((host, port.protocol));
            }
        }
    }

    /// Releases the resources that [`Self::reserve`] reserved. If a node was overcommitted, this
    /// releases slightly too much.
    pub(crate) fn release(&mut self, index: usize, template: &Template) {
        let info = &mut self.nodes[index];
        let resources: &Resources = &template.resources;
        let memory = info.memory.saturating_add(resources.memory_reserved().0);
        info.memory = memory.min(info.node.facts.memory.0);
        let cpu = info.cpu.saturating_add(resources.cpu_reserved().0);
        info.cpu = cpu.min(info.node.facts.cpu.0);
        info.addresses = info.addresses.saturating_add(1).min(info.node.address_capacity());
        for port in &template.ports {
            if let Some(host) = port.host {
                info.host_ports.remove(&(host, port.protocol));
            }
        }
    }
}
