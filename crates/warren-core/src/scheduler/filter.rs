//! Filters: which nodes cannot run a task, and why.

use super::capabilities::{self, Capability};
use super::constraint::{describe_unmet, is_met};
use super::node_info::NodeInfo;
use super::{Group, Presence};
use crate::objects::node::Availability;
use crate::spec::VolumeName;
use crate::units::{Bytes, MilliCpu};
use std::fmt;

/// The reason why a node does not fit.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Obstacle {
    /// The node is down.
    Down,
    /// An operator is draining the node.
    Draining,
    /// The node does not meet a constraint, given as text.
    Constraint(String),
    /// The image isn't built for the node's platform, which is given.
    Platform(String),
    /// The node's runtime does not support what the template needs.
    Runtime(Capability),
    /// The node does not have enough free memory.
    Memory {
        /// The amount that one task reserves.
        asked: Bytes,
        /// The free amount. For several nodes, this is the highest.
        free: Bytes,
    },
    /// The node does not have enough free CPU.
    Cpu {
        /// The amount that one task reserves.
        asked: MilliCpu,
        /// The free amount. For several nodes, this is the highest.
        free: MilliCpu,
    },
    /// A host port is already in use.
    HostPort(u16),
    /// The node already has the maximum number of tasks of the service.
    MaxPerNode,
    /// The node's subnet has no free address.
    Addresses,
    /// Other nodes reach this node, but the leader does not, so it could not send the task.
    Unheard,
    /// The node can't use its container runtime.
    RuntimeDown,
    /// A volume of the task is on another node.
    Volume(VolumeName),
    /// The node was removed from the cluster.
    Removed,
}

impl fmt::Display for Obstacle {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Down => f.write_str("down"),
            Self::Draining => f.write_str("draining"),
            Self::Constraint(text) => write!(f, "excluded by {text}"),
            Self::Platform(platform) => {
                write!(f, "on the wrong platform for the image ({platform})")
            }
            Self::Runtime(capability) => write!(f, "with a runtime that has no {capability}s"),
            Self::Memory { asked, free } => {
                let free = free.whole_mib();
                write!(f, "insufficient memory ({asked} requested, at most {free} free)")
            }
            Self::Cpu { asked, free } => {
                write!(f, "insufficient CPU ({asked} requested, at most {free} free)")
            }
            Self::HostPort(port) => write!(f, "host port {port} taken"),
            Self::MaxPerNode => f.write_str("full (max_per_node)"),
            Self::Addresses => f.write_str("subnet full"),
            Self::Unheard => f.write_str("silent (see `warren node inspect`)"),
            Self::RuntimeDown => f.write_str("unable to start containers (see `warren node ls`)"),
            Self::Volume(name) => write!(f, "without volume {name}"),
            Self::Removed => f.write_str("removed from the cluster"),
        }
    }
}

impl Obstacle {
    /// Whether an explanation counts both as the same obstacle.
    fn is_like(&self, other: &Self) -> bool {
        match (self, other) {
            (Self::Memory { asked: one, .. }, Self::Memory { asked: two, .. }) => one == two,
            (Self::Cpu { asked: one, .. }, Self::Cpu { asked: two, .. }) => one == two,
            (one, two) => one == two,
        }
    }
}

/// How many nodes fit, and why the others do not. The text form looks like
/// `0/3 nodes: 2 down, 1 draining`.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Explain {
    fitting: usize,
    /// The obstacles, sorted and without duplicates, each with its number of nodes.
    obstacles: Vec<(Obstacle, usize)>,
}

impl Explain {
    pub(super) fn add(&mut self, obstacle: Obstacle) {
        match self.obstacles.iter_mut().find(|(known, _)| known.is_like(&obstacle)) {
            Some((known, count)) => {
                *count += 1;
                // The two are of the same kind, so the greater one has more free resources.
                if *known < obstacle {
                    *known = obstacle;
                }
            }
            None => {
                self.obstacles.push((obstacle, 1));
                self.obstacles.sort_unstable();
            }
        }
    }

    pub(super) fn fitting(&mut self, count: usize) {
        self.fitting = count;
    }

    /// Explains the obstacle of a single node.
    #[must_use]
    pub fn one(obstacle: Obstacle) -> Self {
        let mut explain = Self::default();
        explain.add(obstacle);
        explain
    }
}

impl fmt::Display for Explain {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let all = self.fitting + self.obstacles.iter().map(|(_, count)| count).sum::<usize>();
        if all == 0 {
            return f.write_str("there are no nodes yet");
        }
        write!(f, "{}/{all} nodes", self.fitting)?;
        for (i, (obstacle, count)) in self.obstacles.iter().enumerate() {
            let separator = if i == 0 { ": " } else { ", " };
            write!(f, "{separator}{count} {obstacle}")?;
        }
        Ok(())
    }
}

/// The first reason why a node does not fit a task of `group`.
pub(super) fn obstacle(
    group: &Group<'_>,
    info: &NodeInfo<'_>,
    presence: &Presence<'_>,
) -> Option<Obstacle> {
    let node = info.node;

    // Can it take tasks at all?
    if !node.up {
        return Some(Obstacle::Down);
    }
    if node.availability == Availability::Drain || info.is_shutting_down {
        return Some(Obstacle::Draining);
    }
    if info.unheard {
        return Some(Obstacle::Unheard);
    }
    if info.runtime_down {
        return Some(Obstacle::RuntimeDown);
    }

    // Does it suit this service?
    if let Some(broken) = group.placement.constraints.iter().find(|rule| !is_met(rule, node)) {
        return Some(Obstacle::Constraint(describe_unmet(broken, node)));
    }
    if !group.image.allows(node) {
        return Some(Obstacle::Platform(node.facts.platform.clone()));
    }
    if !node.facts.has_containers()
        && let Some(capability) = capabilities::required(group.template).next()
    {
        return Some(Obstacle::Runtime(capability));
    }

    // Does it have room for one more?
    if group.placement.max_per_node.is_some_and(|limit| presence.all_on(node.id) >= limit) {
        return Some(Obstacle::MaxPerNode);
    }
    let mut host_ports =
        group.template.ports.iter().filter_map(|port| Some((port.host?, port.protocol)));
    if let Some((port, _)) = host_ports.find(|port| info.host_ports.contains(port)) {
        return Some(Obstacle::HostPort(port));
    }

    let asked = group.template.resources.memory_reserved();
    if asked.0 > info.memory {
        return Some(Obstacle::Memory { asked, free: Bytes(info.memory) });
    }
    let asked = group.template.resources.cpu_reserved();
    if asked.0 > info.cpu {
        return Some(Obstacle::Cpu { asked, free: MilliCpu(info.cpu) });
    }
    (info.addresses == 0).then_some(Obstacle::Addresses)
}
