//! Describes a node that is silent but not down, for display.

use crate::id::NodeId;
use crate::observed::Observed;
use crate::state::State;
use crate::time::ClusterTime;
use std::fmt;
use std::time::Duration;

/// A node that is silent but not down.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Suspect {
    /// The node.
    pub node: NodeId,
    /// How long it has been silent.
    pub silence: Duration,
    /// The names of the nodes that were last asked to reach it. Empty if none could be asked.
    pub asked: Vec<String>,
    /// The names of the nodes that reach it.
    pub reached: Vec<String>,
}

impl Suspect {
    /// What is known at `now` about a node that was last heard at `heard`.
    pub(super) fn new(
        state: &State,
        observed: &Observed,
        node: NodeId,
        heard: ClusterTime,
        now: ClusterTime,
        lease: Duration,
    ) -> Self {
        let probes = observed.probes.get(&node);
        let asked = probes.map(|probes| probes.peers().to_vec()).unwrap_or_default();
        let reached = probes.map(|probes| probes.reaching(now, lease)).unwrap_or_default();
        let names = |nodes: Vec<NodeId>| nodes.iter().map(|node| state.host(*node)).collect();
        Self { node, silence: now.since(heard), asked: names(asked), reached: names(reached) }
    }
}

impl fmt::Display for Suspect {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { silence, asked, reached, .. } = self;
        write!(f, "silent for {}s", silence.as_secs())?;
        if !reached.is_empty() {
            let (names, verb) = named(reached, "reaches", "reach");
            let link = "check the link between it and the leader";
            let tasks = "its tasks stay there for a minute at most";
            return write!(f, ", but {names} {verb} it: {link}; {tasks}");
        }
        if !asked.is_empty() {
            let (names, verb) = named(asked, "has", "have");
            return write!(f, ", and {names} {verb} not reached it");
        }
        f.write_str(", and no other node could be asked about it yet")
    }
}

/// Joins the names and chooses the verb, as in `berlin and paris reach`.
fn named(names: &[String], one: &'static str, many: &'static str) -> (String, &'static str) {
    (names.join(" and "), if names.len() == 1 { one } else { many })
}
