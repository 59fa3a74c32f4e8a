//! Logins for container registries. Unlike a secret, a login can't be mounted, so a deployer can
//! use it but not read it.

use crate::objects::actor::Actor;
use crate::objects::secret::StoredContent;
use crate::spec::Image;
use crate::time::{ClusterTime, WallTime};
use serde::{Deserialize, Serialize};
use std::fmt;
use std::str::FromStr;

/// The maximum number of logins in a cluster.
pub const LOGINS_MAX: usize = 256;
/// The registry of images whose name has none.
pub const DOCKER_HUB: &str = "docker.io";

/// The registry in an image name, or the default one.
#[must_use]
pub fn registry_of(image: &str) -> &str {
    match image.split_once('/') {
        Some(("index.docker.io", _)) => DOCKER_HUB,
        Some((first, _)) if first.contains(['.', ':']) || first == "localhost" => first,
        Some(_) | None => DOCKER_HUB,
    }
}

/// An image's registry and repository, as in `docker.io/library/nginx`. A binary's name is its
/// path.
#[must_use]
pub fn full_name(image: &Image) -> String {
    full_name_of(image.as_str())
}

pub(super) fn full_name_of(name: &str) -> String {
    let host = registry_of(name);
    let path = match name.split_once('/') {
        Some(("", _)) => return name.to_owned(),
        Some((first, path)) if first == host || first == "index.docker.io" => path,
        Some(_) | None => name,
    };
    let path = path.split([':', '@']).next().unwrap_or_default();

    let library = if host == DOCKER_HUB && !path.contains('/') { "library/" } else { "" };
    let host = host.trim_end_matches(":443").trim_end_matches('.').to_ascii_lowercase();
    format!("{host}/{library}{path}")
}

/// The images that a login is for: a registry such as `registry.example:5000`, optionally with a
/// path.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub struct RegistryPrefix(String);

impl RegistryPrefix {
    /// Its host, with the port if it has one.
    #[must_use]
    pub fn host(&self) -> &str {
        self.0.split('/').next().unwrap_or_default()
    }

    /// Whether `image` is below it. Only whole path segments match.
    #[must_use]
    pub fn covers(&self, image: &Image) -> bool {
        // Normalize the prefix like an image name. Two placeholder segments keep Docker Hub's
        // `library/` out of it.
        let own = full_name_of(&format!("{self}/x/x"));
        format!("{}/", full_name(image)).starts_with(own.strip_suffix("x/x").unwrap_or("?"))
    }

    /// The associated data with which its password is sealed.
    #[must_use]
    pub fn purpose(&self) -> String {
        format!("registry {self}")
    }
}

impl FromStr for RegistryPrefix {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let lower = text.to_ascii_lowercase();
        let bare = lower.trim_start_matches("https://").trim_end_matches('/');
        let bare = if ["index.docker.io", "index.docker.io/v1"].contains(&bare) {
            DOCKER_HUB
        } else {
            bare
        };

        // A prefix is valid if an image below it is, and has the same registry.
        let prefix = Self(bare.to_owned());
        let example = format!("{bare}/x");
        let is_exact = registry_of(&example) == prefix.host() && !bare.contains('@');
        if is_exact && Image::parse(&example).is_ok_and(|image| prefix.covers(&image)) {
            return Ok(prefix);
        }
        Err(format!(
            "{text:.80?} is not a registry: write its host, as in registry.example or registry.example/acme"
        ))
    }
}

impl fmt::Display for RegistryPrefix {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

/// A login in the replicated state.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct RegistryLogin {
    /// The user at the registry.
    pub username: String,
    /// The sealed password or token.
    pub password: StoredContent,
    /// Who stored it.
    pub by: Actor,
    /// When it was stored.
    pub since: ClusterTime,
    /// The same time on the leader's wall clock.
    pub wall: WallTime,
}

/// A change of a login.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub enum LoginChange {
    /// Stores or replaces it.
    Set {
        /// The user at the registry.
        username: String,
        /// The sealed password.
        password: StoredContent,
    },
    /// Replaces its password by the same one, sealed with the current key.
    Resealed(StoredContent),
    /// Deletes it.
    Removed,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_prefix_only_covers_whole_segments_of_its_own_registry() {
        for (prefix, image, is_covered) in [
            ("r.example", "r.example/a/b:1", true),
            ("https://R.example/", "r.example/a", true),
            ("r.example", "r.example.evil/a", false),
            ("r.example", "r.example:5000/a", false),
            ("r.example", "evil.example/r.example/a", false),
            ("r.example/acme", "r.example/acme:1", true),
            ("r.example/acme", "r.example/acme-old/a", false),
            ("docker.io", "nginx:1", true),
            ("https://index.docker.io/v1/", "acme/app", true),
            ("docker.io/acme", "index.docker.io/acme/app", true),
            ("docker.io/acme", "acme:1", false),
            ("docker.io", "localhost/a", false),
        ] {
            let covers = prefix.parse::<RegistryPrefix>().unwrap().covers(&image.parse().unwrap());
            assert_eq!(covers, is_covered, "{prefix} and {image}");
        }
        for wrong in ["", "acme", "a b.example", "r.example/app:1", "me@r.example"] {
            assert!(wrong.parse::<RegistryPrefix>().is_err(), "{wrong}");
        }
    }
}
