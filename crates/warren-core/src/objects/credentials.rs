//! The credentials in the replicated state: the cluster's CA, join tokens and access tokens.

use crate::objects::actor::Actor;
use crate::objects::image::PUSHED;
use crate::objects::node::Role;
use crate::spec::{Image, RouteHost};
use crate::spec::{LabelKey, RoleName};
use crate::time::WallTime;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// The maximum number of join tokens, for both roles together: a few for each way of creating
/// machines.
pub const JOIN_TOKENS_MAX: usize = 32;

/// The maximum clock skew between a joining machine and the manager. Certificates, tokens and
/// freezes depend on wall clocks, and people compare the times of both in one table. A machine that
/// synchronizes its clock is within a second.
pub const CLOCK_SKEW_MAX: Duration = Duration::from_secs(300);

/// Why a manager refuses a joining machine because of clock skew. `None` if the clocks agree well
/// enough. `joins` is the time on the machine, `manager` the time on the manager, and `show`
/// formats a time for people.
#[must_use]
pub fn clock_skew_error(
    joins: WallTime,
    manager: WallTime,
    show: impl Fn(WallTime) -> String,
) -> Option<String> {
    let skew = Duration::from_millis(joins.0.abs_diff(manager.0));
    (skew > CLOCK_SKEW_MAX).then(|| {
        let way = if joins < manager { "behind" } else { "ahead of" };
        format!(
            "the clock of this machine shows {}, {} minutes {way} that of the manager, which shows {}: set the one that \
             is wrong (more than {} minutes are too many) and join again",
            show(joins),
            skew.as_secs() / 60,
            show(manager),
            CLOCK_SKEW_MAX.as_secs() / 60
        )
    })
}

/// The length of the prefix of sealed data that identifies its seal key.
pub const SEAL_ID_BYTES: usize = 8;

/// The certificate authority (CA) of the cluster, which signs the certificates of its nodes.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Trust {
    /// The certificate of the CA, in DER.
    #[serde(with = "serde_bytes")]
    pub authority: Vec<u8>,
    /// The key of the CA, sealed with the cluster's seal key, so that only managers can open it.
    #[serde(with = "serde_bytes")]
    pub sealed_key: Vec<u8>,
    /// The cluster's seal key, sealed with the previous one. Managers that have the previous key
    /// can learn the new one from it. Empty if the key was never replaced.
    #[serde(with = "serde_bytes")]
    pub seal_key: Vec<u8>,
}

impl Trust {
    /// The ID of the current seal key.
    #[must_use]
    pub fn seal_id(&self) -> &[u8] {
        self.sealed_key.get(..SEAL_ID_BYTES).unwrap_or_default()
    }
}

impl std::fmt::Debug for Trust {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Trust").finish_non_exhaustive()
    }
}

/// A token with which nodes can join.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct JoinToken {
    /// SHA-256 of the secret, which only the holders of the token know.
    #[serde(with = "serde_bytes")]
    pub hash: [u8; 32],
    /// The role of nodes that join with it.
    pub role: Role,
    /// The labels of nodes that join with it.
    pub labels: BTreeMap<LabelKey, String>,
    /// When it expires, on the managers' wall clocks.
    pub expires: WallTime,
    /// Who created it.
    pub by: Actor,
}

/// The maximum number of access tokens: a few for each person and each pipeline.
pub const ACCESS_TOKENS_MAX: usize = 512;

/// The maximum number of roles of one access token.
pub const ACCESS_ROLES_MAX: usize = 16;

/// A token with which a user or a script can use the API remotely.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct AccessToken {
    /// The name of its holder, as events and the history show it.
    pub name: RoleName,
    /// SHA-256 of the secret, which only the holder knows.
    #[serde(with = "serde_bytes")]
    pub hash: [u8; 32],
    /// The roles, which decide what the holder may do and approve.
    pub roles: BTreeSet<RoleName>,
    /// The apps to which those roles are limited. Absent if they apply to the whole cluster.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub scope: Option<TokenScope>,
    /// When it expires, on the managers' wall clocks.
    pub expires: WallTime,
    /// Who created it.
    pub by: Actor,
}

/// What a scoped token may see and change.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct TokenScope {
    /// Names of apps. One that ends in `*` stands for all names with that prefix.
    pub apps: Vec<String>,
    /// The hostnames that their routes may have.
    pub hosts: Vec<RouteHost>,
}

impl TokenScope {
    /// Whether it covers the app with this name.
    #[must_use]
    pub fn has_app(&self, app: &str) -> bool {
        self.apps.iter().any(|pattern| match pattern.strip_suffix('*') {
            Some(prefix) => app.starts_with(prefix),
            None => pattern == app,
        })
    }

    /// Whether it covers a secret, a config or a network, which are named `APP_NAME`.
    #[must_use]
    pub fn has_object(&self, name: &str) -> bool {
        name.split_once('_').is_some_and(|(app, _)| self.has_app(app))
    }

    /// Whether it covers a pushed image, which is named `warren.internal/APP/NAME`.
    #[must_use]
    pub fn has_image(&self, image: &Image) -> bool {
        let path = image.as_str().strip_prefix(PUSHED).and_then(|path| path.split_once('/'));
        path.is_some_and(|(app, _)| self.has_app(app))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn clock_skew_is_limited_to_five_minutes() {
        let told = |joins, manager| {
            let minutes = |count: u64| WallTime(count * 60_000 + 3_600_000);
            clock_skew_error(minutes(joins), minutes(manager), |time| {
                format!("<{}>", time.0 / 60_000)
            })
        };
        assert_eq!(told(60, 60), None);
        assert_eq!(told(60, 65), None);
        assert_eq!(told(65, 60), None);
        let behind = told(0, 60).unwrap();
        assert!(
            behind.contains("shows <60>, 60 minutes behind that of the manager, which shows <120>"),
            "{behind}"
        );
        let ahead = told(60, 0).unwrap();
        assert!(ahead.contains("shows <120>, 60 minutes ahead of that of the manager"), "{ahead}");
    }
}
