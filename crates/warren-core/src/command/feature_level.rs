//! The feature level that nodes need to understand a command.

use super::Command;
use crate::feature_level::FeatureLevel;

impl Command {
    /// The level that the cluster must have before the API writes this command to the log. A
    /// release that adds a command, a field or a variant returns its own level here for the
    /// commands that use it.
    #[must_use]
    pub const fn level(&self) -> FeatureLevel {
        FeatureLevel::FIRST
    }
}
