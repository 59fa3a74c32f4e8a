//! Upgrades one server, and decides what happens if it doesn't come back.

use super::cluster::{Cluster, POLL_INTERVAL, SETTLE_TIMEOUT};
use super::server::{PREVIOUS, Target, undo_hint};
use crate::client::Client;
use crate::error::{Error, Exit, Result};
use crate::output;
use std::time::Duration;
use tokio::time::{Instant, sleep};
use warren_wire::v1;

/// How long a restarted node has to stay healthy. That's longer than the leader takes to notice a
/// silent one.
const WATCH_TIME: Duration = Duration::from_secs(15);

/// Installs the new binary and watches the node. If it fails, the old binary returns where that's
/// safe.
pub(super) async fn upgrade(client: &Client, target: &Target) -> Result {
    let name = &target.node.hostname;
    output::say(format_args!("{name}: installing"));
    target.save_old_binary().await?;

    let attempt = async {
        target.install_new_binary().await?;
        output::say(format_args!(
            "{name}: restarted; watching it for {}",
            output::duration(WATCH_TIME)
        ));
        watch(client, target, &target.node).await
    };
    match attempt.await {
        Ok(()) => {
            output::say(format_args!("{name}: up"));
            target.remove_old_binary().await;
            Ok(())
        }
        // A lost connection says nothing against the binary.
        Err(error) if error.exit == Exit::Unreachable as u8 => Err(connection_lost(target, &error)),
        Err(error) => Err(Box::pin(roll_back(client, target, &error)).await),
    }
}

/// Watches a node whose upgrade was interrupted after it had started the new binary.
pub(super) async fn verify(client: &Client, target: &Target) -> Result {
    let name = &target.node.hostname;
    output::say(format_args!(
        "{name}: its upgrade was interrupted; watching it for {}",
        output::duration(WATCH_TIME)
    ));

    // Nobody knows which problems it had before.
    let before = v1::Node { problems: Vec::new(), ..target.node.clone() };
    if let Err(error) = watch(client, target, &before).await {
        let why = format!("{name} runs the new binary, but isn't healthy: {}", error.message);
        let hint = format!(
            "`sudo {PREVIOUS} install` there tries its old binary. To keep the new one anyway, delete that file"
        );
        return Err(Error { message: why, ..error }.hint(hint));
    }
    target.remove_old_binary().await;
    Ok(())
}

/// Puts the old binary back after a `failure`, unless the cluster would refuse it. Returns the
/// command's error.
async fn roll_back(client: &Client, target: &Target, failure: &Error) -> Error {
    let name = &target.node.hostname;
    let journal = format!("`ssh {} sudo journalctl -u warren` shows why", target.destination());
    let error = |exit, outcome: &str| {
        Error::new(exit, format!("the new binary failed on {name}: {}\n{outcome}", failure.message))
            .hint(&journal)
    };

    // Asking can take an election, during which the node is missed. So only ask if the level can
    // have risen.
    if target.raises_level()
        && let Ok(cluster) = Cluster::read(client).await
        && cluster.info.feature_level > target.node.feature_level
    {
        target.remove_old_binary().await;
        return error(
            Exit::Failed,
            "It keeps that binary, because the cluster's feature level has risen.",
        );
    }

    // The level may be unknown, or rise just now. An old binary then refuses the state without
    // changing it.
    output::say(format_args!("{name}: failed; putting its old binary back"));
    let undo = async {
        target.install_old_binary().await?;
        watch(client, target, &target.node).await
    };
    let Err(undo_failure) = undo.await else {
        target.remove_old_binary().await;
        return error(Exit::RolledBack, "It's up again with its old binary.");
    };

    // A server that shuts down fails the new binary too, just before it's gone.
    if undo_failure.exit == Exit::Unreachable as u8 {
        return connection_lost(target, &undo_failure);
    }

    let mut outcome = format!("Its old binary, {PREVIOUS}, failed too: {}", undo_failure.message);
    if target.raises_level() {
        // The level may have risen meanwhile, and only the new binary can read the state at both
        // levels.
        outcome += match target.install_new_binary().await {
            Ok(()) => "\nIt runs the new one again, in case the feature level has risen.",
            Err(_) => {
                "\nThe feature level may have risen, but the new one doesn't start again either."
            }
        };
    }
    error(Exit::Failed, &outcome)
}

fn connection_lost(target: &Target, error: &Error) -> Error {
    let why = format!(
        "the upgrade of {} was interrupted, so its state is unknown: {}",
        target.node.hostname, error.message
    );
    let hint =
        format!("once it's up, run this command again, which checks it first. {}", undo_hint());
    Error::new(Exit::Unreachable, why).hint(hint)
}

/// Waits until a restarted node has been healthy for [`WATCH_TIME`], without another restart.
/// `before` has the problems that don't count against it.
///
/// # Errors
/// [`Exit::Unreachable`] if SSH has failed, so that the node's state is unknown.
async fn watch(client: &Client, target: &Target, before: &v1::Node) -> Result {
    let deadline = Instant::now() + SETTLE_TIMEOUT;
    let started = target.main_pid().await?;
    let mut healthy_since = None;

    loop {
        let fault = match Cluster::read(client).await {
            Ok(cluster) => cluster.fault_of(before),
            Err(error) => Some(error.message),
        };
        let fault = match target.main_pid().await {
            Ok(pid) if pid.is_some() && pid == started => {
                fault.map(|why| Error::new(Exit::Failed, why))
            }
            Ok(_) => return Err(Error::new(Exit::Failed, "Warren exited after it had started")),
            Err(error) => Some(error),
        };

        if let Some(error) = fault {
            if Instant::now() >= deadline {
                return Err(error);
            }
            healthy_since = None;
        } else if healthy_since.get_or_insert_with(Instant::now).elapsed() >= WATCH_TIME {
            return Ok(());
        }
        sleep(POLL_INTERVAL).await;
    }
}
