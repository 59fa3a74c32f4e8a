//! Feature levels: which commands and rules all nodes of a cluster understand.
//!
//! Each release has its own level. It may be able to write things that the previous release can't
//! read, but it doesn't until the cluster has reached its level. The cluster's level rises when
//! every node supports a higher one, or when an operator forces it once every manager does. It
//! never falls, because what was written stays in the log. From then on, the cluster refuses nodes
//! of a lower level before they can do harm.

use serde::{Deserialize, Serialize};
use std::fmt;

/// A feature level. A version that supports one level also supports all lower ones.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Serialize, Deserialize)]
pub struct FeatureLevel(pub u32);

impl FeatureLevel {
    /// The level of the first release. A cluster starts with the level of its first node.
    pub const FIRST: Self = Self(1);
    /// The level of this release. Each release has the level of the one before it, plus one.
    pub const OURS: Self = Self::FIRST;
}

impl fmt::Display for FeatureLevel {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.0)
    }
}

/// The level to which the cluster can rise from `now`, if all `nodes` support a higher one.
/// Otherwise `None`.
#[must_use]
pub fn next(now: FeatureLevel, nodes: impl Iterator<Item = FeatureLevel>) -> Option<FeatureLevel> {
    nodes.min().filter(|common| *common > now)
}

/// Why a cluster at level `cluster` refuses a node of `version` with level `node`. `None` if it
/// accepts the node.
#[must_use]
pub fn too_old(node: FeatureLevel, cluster: FeatureLevel, version: &str) -> Option<String> {
    (node < cluster).then(|| {
        format!(
            "this node supports feature level {node}, but the cluster requires {cluster}: upgrade it (it runs Warren {version}; \
             `warren node ls` shows what the others run) and start it again"
        )
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn after(now: u32, nodes: &[u32]) -> Option<u32> {
        next(FeatureLevel(now), nodes.iter().copied().map(FeatureLevel)).map(|level| level.0)
    }

    #[test]
    fn level_rises_to_the_lowest_supported_and_never_falls() {
        assert_eq!(after(1, &[1, 2, 2]), None, "one is behind");
        assert_eq!(after(1, &[2, 3, 2]), Some(2));
        assert_eq!(after(2, &[1, 1]), None, "never lowered");
        assert_eq!(after(1, &[]), None, "no node has reported its level");
    }

    #[test]
    fn outdated_node_is_told_to_upgrade() {
        assert_eq!(too_old(FeatureLevel(2), FeatureLevel(2), "0.2.0"), None);
        assert_eq!(too_old(FeatureLevel(3), FeatureLevel(2), "0.3.0"), None);
        let told = too_old(FeatureLevel(1), FeatureLevel(2), "0.1.0").unwrap();
        assert!(
            told.starts_with(
                "this node supports feature level 1, but the cluster requires 2: upgrade it"
            ),
            "{told}"
        );
    }
}
