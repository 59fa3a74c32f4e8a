//! The settings of a one-off command.

use super::form::{As, is_unset};
use super::{Image, PinnedImage};
use crate::units::Span;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::time::Duration;

/// A command that runs once with a service's template, and how it differs from the service's tasks.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub struct RunSpec {
    /// Another image. By default, the service's.
    #[serde(skip_serializing_if = "is_unset")]
    pub image: Option<Image>,
    /// The digest that `image` resolved to. Warren sets it, and ignores it in a manifest.
    #[serde(skip_serializing_if = "is_unset")]
    pub pinned: Option<PinnedImage>,
    /// Replaces the image's entrypoint. If you set `command`, `args` or `image`, the service's
    /// `command` and `args` don't apply.
    #[serde(skip_serializing_if = "is_unset")]
    pub command: Vec<String>,
    /// Replaces the image's arguments.
    #[serde(skip_serializing_if = "is_unset")]
    pub args: Vec<String>,
    /// Additional environment variables.
    #[serde(skip_serializing_if = "is_unset")]
    pub env: BTreeMap<String, String>,
    /// Another user.
    #[serde(skip_serializing_if = "is_unset")]
    pub user: Option<String>,
    /// Another working directory.
    #[serde(skip_serializing_if = "is_unset")]
    pub working_dir: Option<String>,
    /// How long it may take before it's stopped. By default `1h`.
    #[serde(with = "As::<Option<Span>>", skip_serializing_if = "is_unset")]
    pub timeout: Option<Duration>,
}
