//! Images by their digest.

use super::Image;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::fmt;

/// The exact image, so that every task runs the same bytes. It is `name@sha256:…` if a registry has
/// the image, and otherwise `sha256:…`: an image ID or the hash of an executable.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize, JsonSchema)]
pub struct PinnedImage(pub String);

impl PinnedImage {
    /// Parses the response of a node. `None` if it does not name an exact image. Container engines
    /// put it into URLs.
    #[must_use]
    pub fn parse(text: &str) -> Option<Self> {
        let is_exact = text.starts_with("sha256:") || text.contains("@sha256:");
        (is_exact && Image::parse(text).is_ok()).then(|| Self(text.to_owned()))
    }

    /// Whether it came from a registry, rather than being built, loaded or pushed to the cluster.
    #[must_use]
    pub fn is_in_registry(&self) -> bool {
        self.0.contains('@')
    }
}

impl fmt::Display for PinnedImage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}
