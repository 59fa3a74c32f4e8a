//! Who may connect to a service, and under which names (ADR-034).

use super::form::is_unset;
use super::require::{Checked, at_most, require};
use super::{Alias, NetworkName};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;

/// The network of services that name none.
pub const DEFAULT_NETWORK: &str = "default";

/// The maximum number of a service's networks, and separately of its aliases.
const NAMES_MAX: usize = 32;

/// The networks of a service. A network is only a name: tasks can connect to each other if they
/// share one.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub struct NetworkSettings {
    /// The networks that the service is in, by default `default`. Tasks can only connect to
    /// services that share one with them, but published ports and routes are open to all. At
    /// most 32.
    #[serde(skip_serializing_if = "is_unset")]
    pub networks: BTreeSet<NetworkName>,
    /// Other names of the service, for tasks that share a network other than `default` with it. At
    /// most 32.
    #[serde(skip_serializing_if = "is_unset")]
    pub aliases: BTreeSet<Alias>,
    /// Whether its tasks are barred from connecting to anything outside the cluster.
    #[serde(skip_serializing_if = "is_unset")]
    pub internal: bool,
}

impl NetworkSettings {
    /// Whether nodes must treat the service's tasks differently from those in the default network.
    #[must_use]
    pub fn is_scoped(&self) -> bool {
        self.internal || self.named().next().is_some()
    }

    /// Whether the service is in the default network.
    #[must_use]
    pub fn is_in_default(&self) -> bool {
        self.networks.is_empty() || self.named().count() < self.networks.len()
    }

    /// Its networks other than the default one.
    pub fn named(&self) -> impl Iterator<Item = &NetworkName> {
        self.networks.iter().filter(|name| name.as_str() != DEFAULT_NETWORK)
    }

    /// Whether its tasks may connect to those of `other`.
    pub(crate) fn reaches(&self, other: &Self) -> bool {
        let shares_named = self.named().any(|name| other.networks.contains(name));
        shares_named || (self.is_in_default() && other.is_in_default())
    }

    pub(super) fn check(&self) -> Checked {
        at_most("networks", self.networks.len(), NAMES_MAX)?;
        at_most("aliases", self.aliases.len(), NAMES_MAX)?;
        require(
            "aliases",
            self.aliases.is_empty() || self.named().next().is_some(),
            || "they have no effect in the default network: add `networks`",
        )
    }
}
