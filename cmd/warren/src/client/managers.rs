//! Finds a reachable manager, so that a command can fail over after losing its connection.

use super::contexts::{Context, Contexts};
use super::path::{self, Path};
use crate::error::{Error, Exit, Result};
use crate::output;
use std::path::PathBuf;
use tokio::sync::watch;
use tonic::transport::Channel;
use warren_core::cluster::known_managers::{Conclusion, KnownManager};
use warren_wire::channel::connect_known;
use warren_wire::pki::{Fingerprint, from_pem, to_pem};

/// The source of the list of managers.
pub enum Managers {
    /// A login.
    Login(Context),
    /// The node with this data directory, whose socket the command uses. On behalf of its user, the
    /// command may connect as this node: whoever can read the key of a manager has all permissions.
    Node(PathBuf),
}

/// Connects to a manager of `context`. First it asks the managers in the context for the current
/// list, and only then sends the token to one of them. Otherwise a manager that was stolen and
/// removed could get the token, since it still has its key and its address.
///
/// # Errors
/// No manager is reachable, or the cluster has a CA that nobody confirmed.
pub async fn of_login(context: &Context) -> Result<Channel> {
    Ok(refresh(context).await?.channel)
}

/// A connection to a manager, and the login with the managers and the CA that the cluster has now.
pub struct Refreshed {
    /// The connection.
    pub channel: Channel,
    /// The login.
    pub context: Context,
}

/// Connects like [`of_login`], and also returns what it has learned.
///
/// # Errors
/// As [`of_login`].
pub async fn refresh(context: &Context) -> Result<Refreshed> {
    let ca = from_pem(&context.authority)
        .map_err(|error| Error::new(Exit::Failed, error).hint("log in again: `warren login`"))?;
    let Path { via, discovery } = Box::pin(path::choose(context, &ca)).await?;

    let trusted = match discovery.conclusion {
        Conclusion::Changed { managers, .. } => {
            let ca = discovery.ca.map_or_else(|| context.authority.clone(), |ca| to_pem(&ca));
            let updated = Context { managers, authority: ca, ..context.clone() };
            let save = |saved: &mut Context| {
                saved.managers.clone_from(&updated.managers);
                saved.authority.clone_from(&updated.authority);
            };
            if updated != *context
                && let Err(failure) = Contexts::update(context, save)
            {
                // Only warn: the file may be read-only in a pipeline, and this command doesn't read
                // it again.
                output::say(format_args!(
                    "cannot save the new list of managers: {}",
                    failure.message
                ));
            }
            updated
        }
        // Carry on with the saved list, so that `--stale` works even without a leader.
        Conclusion::Unchanged => context.clone(),
        Conclusion::Unconfirmed { .. } => {
            let why = "the cluster has another certificate authority than when you logged in, and too few of the \
                       managers that you know confirm it";
            return Err(Error::new(Exit::Unreachable, why).hint(
                "if the CA was replaced, log in again with a new token: `warren token create` on a manager, then \
                 `warren login`",
            ));
        }
    };

    if let Some(channel) = first_trusted(discovery.channels, &trusted.managers) {
        return Ok(Refreshed { channel, context: trusted });
    }

    // Discovery left no connection to a trusted manager, so dial each known address.
    let no_credentials = watch::channel(None).1;
    let mut why = discovery.failures.join("; ");
    let addresses = trusted.managers.iter().map(|manager| &manager.address);
    for address in addresses.chain(&trusted.reached_at) {
        match connect_known(address, &trusted.managers, no_credentials.clone(), &via).await {
            Ok((_, channel)) => return Ok(Refreshed { channel, context: trusted.clone() }),
            Err(error) => why = error.to_string(),
        }
    }
    let hint = match context.ssh.first() {
        Some(host) => format!(
            "check that Warren runs, with `ssh {} systemctl status warren`, and that sshd allows TCP forwarding",
            host.destination
        ),
        None => "`warren context ls` shows their last addresses; if they have moved, log in again"
            .to_owned(),
    };
    Err(Error::new(Exit::Unreachable, format!("no manager is reachable: {why}")).hint(hint))
}

/// The first connection to one of the `trusted` managers.
pub(super) fn first_trusted(
    channels: Vec<(Fingerprint, Channel)>,
    trusted: &[KnownManager],
) -> Option<Channel> {
    let is_trusted = |key: &Fingerprint| {
        let key = key.to_string();
        trusted.iter().any(|manager| manager.key == key)
    };
    channels.into_iter().find(|(key, _)| is_trusted(key)).map(|(_, channel)| channel)
}
