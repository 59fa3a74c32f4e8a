//! Sources: Git branches that the leader follows, each of which declares one app (ADR-038).

use crate::objects::app::Member;
use crate::objects::secret::StoredContent;
use crate::spec::{AppName, FieldError, ServiceName};
use crate::time::ClusterTime;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::time::Duration;

/// The maximum number of sources in a cluster.
pub const SOURCES_MAX: usize = 256;
/// The maximum size of a source's variables, and of its trusted keys or certificates.
const FIELD_BYTES_MAX: usize = 64 * 1024;

/// The configuration of a source.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct SourceSettings {
    /// The repository: `https://…`, `ssh://…` or `USER@HOST:PATH`.
    pub url: String,
    /// The branch.
    pub branch: String,
    /// A compose file, or a directory with one or with manifests. Empty for the root.
    pub path: String,
    /// The sealed deploy key for SSH, or `USER:PASSWORD` for HTTPS, which may be empty.
    pub credential: StoredContent,
    /// The public half of the deploy key.
    pub deploy_key: String,
    /// The host's keys in the format of `known_hosts`, or CA certificates in PEM.
    pub trust: String,
    /// The variables that compose files see.
    pub env: BTreeMap<String, String>,
    /// The time between two polls.
    pub every: Duration,
    /// Whether its services may have access to nodes.
    pub allow_host: bool,
    /// Whether services that have left the files are deleted.
    pub prune: bool,
}

/// A source, and how far it has been applied. An unchanged repository never changes this.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Source {
    /// Its name, which is also its app's.
    pub name: AppName,
    /// Its settings.
    pub settings: SourceSettings,
    /// Changes with every change of the source, so that two leaders can't both apply a commit.
    pub seq: u64,
    /// Whether it applies no commits.
    pub is_paused: bool,
    /// The last commit that it has applied.
    pub applied: Option<Declaration>,
    /// The release that carries that commit out.
    pub release: u32,
    /// Whether that commit has to be applied again, after an override or for a retry.
    pub is_stale: bool,
    /// The services whose declared version was rolled back.
    pub held: BTreeMap<ServiceName, Hold>,
    /// Until when users may change the app by hand, and why.
    pub overridden: Option<(ClusterTime, String)>,
}

/// Why a service's declaration is kept out.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Hold {
    /// The reason for the rollback.
    pub why: String,
    /// Whether its version was rolled back, rather than only its settings. Scaling it then doesn't
    /// end the hold.
    pub is_version: bool,
}

/// What one commit declares.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Declaration {
    /// The commit's ID.
    pub commit: String,
    /// Two hashes of each service and its files: without `advance`, and also without `replicas` and
    /// `autoscale`.
    pub hashes: BTreeMap<ServiceName, [String; 2]>,
    /// A hash of everything.
    pub digest: String,
}

/// A change of a source.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub enum SourceChange {
    /// Creates it, or replaces its settings.
    Set {
        /// The settings.
        settings: SourceSettings,
        /// Whether it may take over an app that exists already.
        adopt: bool,
    },
    /// Deletes it. Its app keeps running.
    Remove,
    /// Pauses or resumes it.
    Pause(bool),
    /// Ends all holds, and applies the head of the branch again.
    Retry,
    /// Lets users change the app for this long, for this reason. Zero ends that.
    Override(Duration, String),
    /// Replaces its credential by the same one, sealed with the current key.
    Resealed(StoredContent),
    /// Applies a commit.
    Sync {
        /// The source's `seq` when the leader read the commit.
        seq: u64,
        /// The commit.
        declaration: Declaration,
        /// Its services. Absent if they're as in the last commit.
        members: Option<Vec<Member>>,
        /// The node that runs the whole app, if it needs one.
        node: Option<crate::spec::HostName>,
        /// Whether a user has confirmed the deletion of services that it no longer declares, and
        /// unmounting data.
        is_confirmed: bool,
    },
}

impl Source {
    /// The associated data with which the credential of the source `name` is sealed.
    #[must_use]
    pub fn purpose(name: &AppName) -> String {
        format!("source {name}")
    }

    /// Whether users may change the app by hand.
    #[must_use]
    pub fn is_overridden(&self, now: ClusterTime) -> bool {
        self.overridden.as_ref().is_some_and(|(until, _)| now < *until)
    }

    /// Whether the applied commit declares a service.
    #[must_use]
    pub fn declares(&self, service: &ServiceName) -> bool {
        self.applied.as_ref().is_some_and(|applied| applied.hashes.contains_key(service))
    }

    /// A service that `next` still declares as it was when it was rolled back, with the reason.
    #[must_use]
    pub fn holds(&self, next: &Declaration) -> Option<(&ServiceName, &String)> {
        let applied = self.applied.as_ref()?;
        for (name, hold) in &self.held {
            if next.held_hash(name, hold) == applied.held_hash(name, hold) {
                return Some((name, &hold.why));
            }
        }
        None
    }
}

impl Declaration {
    /// The hash of a service that has to change for `hold` to end.
    fn held_hash(&self, service: &ServiceName, hold: &Hold) -> Option<&String> {
        let [with_scale, without_scale] = self.hashes.get(service)?;
        Some(if hold.is_version { without_scale } else { with_scale })
    }
}

impl SourceSettings {
    /// Whether the repository is reached over HTTPS, rather than SSH.
    #[must_use]
    pub fn is_https(&self) -> bool {
        self.url.starts_with("https://")
    }

    /// Checks everything that ends up in the arguments of `git`.
    ///
    /// # Errors
    /// The first invalid field.
    pub fn check(&self) -> Result<(), FieldError> {
        let refuse = |field: &str, problem: &str| Err(FieldError::new(field, problem));
        self.check_url()?;

        if self.branch.is_empty() || !is_safe_argument(&self.branch, "+@") {
            return refuse("branch", "is not the name of a branch");
        }

        let is_outside =
            self.path.starts_with('/') || self.path.split('/').any(|part| part == "..");
        if is_outside || !is_safe_argument(&self.path, " +@") {
            return refuse("path", "write a path inside the repository, as in deploy/");
        }

        if self.every < Duration::from_secs(1) {
            return refuse("every", "write 1s or more");
        }

        let env_bytes: usize =
            self.env.iter().map(|(name, value)| name.len() + value.len() + 2).sum();
        if env_bytes > FIELD_BYTES_MAX {
            return refuse("env", "is larger than 64 KiB");
        }
        if self.trust.len() > FIELD_BYTES_MAX {
            return refuse("trust", "is larger than 64 KiB");
        }
        Ok(())
    }

    fn check_url(&self) -> Result<(), FieldError> {
        let refuse = |problem: &str| Err(FieldError::new("url", problem));
        let url = self.url.as_str();

        let after_scheme = url.strip_prefix("https://").or_else(|| url.strip_prefix("ssh://"));
        let is_scp_like = url
            .split_once(':')
            .is_some_and(|(host, path)| !host.contains('/') && !path.starts_with("//"));
        // `TRANSPORT::ADDRESS` makes Git run a remote helper, and `ext::` runs any command.
        let is_valid = (after_scheme.is_some() || is_scp_like)
            && !url.contains("::")
            && is_safe_argument(after_scheme.unwrap_or(url), ":@~%+");
        if !is_valid {
            return refuse("write https://HOST/PATH, ssh://USER@HOST/PATH or USER@HOST:PATH");
        }

        let authority = after_scheme.and_then(|rest| rest.split('/').next()).unwrap_or_default();
        if let Some((userinfo, _)) = authority.split_once('@')
            && (self.is_https() || userinfo.contains(':'))
        {
            return refuse("has credentials in it: use --username and --password-stdin");
        }
        Ok(())
    }
}

/// Whether `git` can't mistake `text` for an option, and it only has the characters of a plain path
/// or of `extra`.
fn is_safe_argument(text: &str, extra: &str) -> bool {
    let is_allowed = |c: char| c.is_ascii_alphanumeric() || "._/-".contains(c) || extra.contains(c);
    text.len() <= 1024 && !text.starts_with('-') && text.chars().all(is_allowed)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_urls_that_git_reads_as_https_or_ssh_are_accepted() {
        let settings = |url: &str| SourceSettings {
            url: url.to_owned(),
            branch: "main".to_owned(),
            path: String::new(),
            credential: StoredContent(Vec::new()),
            deploy_key: String::new(),
            trust: String::new(),
            env: BTreeMap::new(),
            every: Duration::from_secs(60),
            allow_host: false,
            prune: false,
        };
        for url in [
            "https://git.example:8443/a/b.git",
            "ssh://git@git.example/~a/b",
            "git@git.example:a/b.git",
        ] {
            assert_eq!(settings(url).check(), Ok(()), "{url}");
        }
        for url in [
            "ext::sh",
            "file:///etc",
            "/etc",
            "./a:b",
            "git://git.example/a",
            "-oProxyCommand=id:a",
            "ssh://-oProxyCommand/a",
            "https://token@git.example/a",
            "ssh://a:b@git.example/a",
            "git@git.example:a;id",
        ] {
            assert_eq!(settings(url).check().unwrap_err().field, "url", "{url}");
        }
    }
}
