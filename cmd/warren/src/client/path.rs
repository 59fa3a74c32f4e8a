//! Chooses the way to a login's managers: directly, or through one of its SSH servers.

use super::contexts::{Context, Contexts, SshHost};
use crate::error::Result;
use crate::ssh::Ssh;
use futures::StreamExt;
use futures::stream::FuturesUnordered;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::{Instant, timeout_at};
use warren_core::cluster::known_managers::Conclusion;
use warren_wire::discovery::{Discovery, discover_managers};
use warren_wire::pki::Via;

/// How long to look for a better server. If most managers really are down, every command waits this
/// long.
const DETOUR_TIMEOUT: Duration = Duration::from_secs(5);
/// How many other servers are tried, all at once.
const DETOURS_MAX: usize = 8;

/// A way to the managers, and what they said over it.
pub(super) struct Path {
    pub(super) via: Via,
    pub(super) discovery: Discovery,
}

impl Path {
    async fn probe(context: &Context, ca: &[u8], via: Via) -> Self {
        let no_credentials = watch::channel(None).1;
        let discovery =
            discover_managers(&context.managers, ca, &no_credentials, &context.reached_at, &via)
                .await;
        Self { via, discovery }
    }

    /// Managers only respond while they have a leader, and any list that most of them agree on
    /// counts as changed.
    fn reaches_majority(&self) -> bool {
        matches!(self.discovery.conclusion, Conclusion::Changed { .. })
    }
}

/// Uses the first server that accepts the login, unless it's cut off from most managers and another
/// one isn't. `ca` is the known certificate of the CA, DER.
///
/// # Errors
/// The context tunnels, and none of its servers accepts the login.
pub(super) async fn choose(context: &Context, ca: &[u8]) -> Result<Path> {
    let mut first_error = None;
    for (index, host) in context.ssh.iter().enumerate() {
        let ssh = match Ssh::connect(&host.destination).await {
            Ok(ssh) => ssh,
            Err(error) => {
                first_error.get_or_insert(error);
                continue;
            }
        };
        if index > 0 {
            prefer(context, host);
        }

        let path = Path::probe(context, ca, ssh.tunnel()).await;
        if path.reaches_majority() {
            return Ok(path);
        }
        return Ok(find_detour(context, ca, &context.ssh[index + 1..]).await.unwrap_or(path));
    }

    match first_error {
        Some(error) => Err(error),
        None => Ok(Path::probe(context, ca, Via::Direct).await),
    }
}

/// A path through one of `hosts` that reaches most managers.
async fn find_detour(context: &Context, ca: &[u8], hosts: &[SshHost]) -> Option<Path> {
    let mut attempts = FuturesUnordered::new();
    // The servers that were added last are the least likely to have been retired.
    for host in hosts.iter().rev().take(DETOURS_MAX) {
        attempts.push(async move {
            let ssh = Ssh::connect_unattended(&host.destination).await.ok()?;
            let path = Path::probe(context, ca, ssh.tunnel()).await;
            path.reaches_majority().then_some((host, path))
        });
    }

    let deadline = Instant::now() + DETOUR_TIMEOUT;
    while let Ok(Some(attempt)) = timeout_at(deadline, attempts.next()).await {
        if let Some((host, path)) = attempt {
            prefer(context, host);
            return Some(path);
        }
    }
    None
}

/// Makes the next command start with this server. If that can't be saved, it only has to search
/// again.
fn prefer(context: &Context, host: &SshHost) {
    let _ = Contexts::update(context, |saved| saved.ssh.sort_by_key(|other| other != host));
}
