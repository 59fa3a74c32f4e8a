//! Lets the cluster replace this node's stateless tasks before its machine shuts down (ADR-057).

use std::process::Stdio;
use std::time::Duration;
use tokio::process::Command;
use tokio::sync::watch;
use tokio::time::timeout;
use warren_agent::Shutdown;

/// How long tasks have to move. With the node's own stop timeout, this stays within the unit's
/// `TimeoutStopSec`.
const EVACUATION_TIMEOUT: Duration = Duration::from_secs(35);
/// How long systemd has to say whether the machine is shutting down.
const SYSTEMD_TIMEOUT: Duration = Duration::from_secs(2);

/// Returns at once if only Warren is stopping, because its tasks keep running then.
pub(super) async fn evacuate_if_shutting_down(shutdown: &watch::Sender<Shutdown>) {
    if !is_machine_stopping().await {
        return;
    }

    tracing::info!("the machine is shutting down, moving stateless tasks to other nodes");
    shutdown.send_replace(Shutdown::Evacuating);
    let mut progress = shutdown.subscribe();
    let evacuated = progress.wait_for(|progress| *progress == Shutdown::Evacuated);
    if timeout(EVACUATION_TIMEOUT, evacuated).await.is_err() {
        tracing::warn!("not all tasks have moved in time");
    }
}

/// The signal is the same for a restart of the unit, so only systemd can tell.
async fn is_machine_stopping() -> bool {
    let mut command = Command::new("systemctl");
    command.arg("is-system-running").stdin(Stdio::null()).kill_on_drop(true);
    match timeout(SYSTEMD_TIMEOUT, command.output()).await {
        Ok(Ok(output)) => output.stdout.trim_ascii() == b"stopping",
        Ok(Err(_)) | Err(_) => false,
    }
}
