//! The authors of changes: users of the API, and Warren itself.

use serde::{Deserialize, Serialize};
use std::fmt;

/// The names of tokens contain no space, so no user can pass for a node.
const NODE_PREFIX: &str = "node ";

/// Who did something, as the audit and `history` show it: a user of the API, or a part of Warren.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Actor {
    /// Their name.
    pub name: String,
    /// Where the request came from, as far as the connection proves it: an address, or the socket
    /// of a node. Empty for parts of Warren.
    pub from: String,
}

impl Actor {
    /// An actor whose request has no known origin.
    #[must_use]
    pub fn named(name: impl Into<String>) -> Self {
        Self { name: name.into(), from: String::new() }
    }

    /// Warren itself, if a rule of a rollout made the decision.
    #[must_use]
    pub fn warren() -> Self {
        Self::named("warren")
    }

    /// A node, acting with its own certificate.
    #[must_use]
    pub fn node(id: impl fmt::Display) -> Self {
        Self::named(format!("{NODE_PREFIX}{id}"))
    }

    /// Whether the actor is a node.
    #[must_use]
    pub fn is_node(&self) -> bool {
        self.name.starts_with(NODE_PREFIX)
    }

    /// Whether the actor is a user rather than Warren itself.
    #[must_use]
    pub fn is_person(&self) -> bool {
        self.name != "warren"
    }
}

impl fmt::Display for Actor {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.name)
    }
}
