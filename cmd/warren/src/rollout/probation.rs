//! Follows the probations of a release that has succeeded.

use super::follow::latest;
use crate::client::Client;
use crate::error::{Error, Exit, Result};
use crate::output;
use std::time::Duration;
use warren_wire::v1::{self, ReleaseStatus};

const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// The latest rollouts of the services that a release has updated. Empty unless it has succeeded.
///
/// # Errors
/// The cluster doesn't respond, or one of the services is gone.
pub async fn rollouts(client: &Client, release: &v1::Release) -> Result<Vec<v1::Rollout>> {
    let mut rollouts = Vec::new();
    if release.status() == ReleaseStatus::Succeeded {
        for step in release.steps.iter().filter(|step| !step.rollout_id.is_empty()) {
            rollouts.push(latest(client, &step.service).await?);
        }
    }
    Ok(rollouts)
}

/// Waits until one of the release's probations has ended. Returns false if it has none.
///
/// # Errors
/// The same as for [`rollouts`].
pub async fn await_end(client: &Client, release: &v1::Release) -> Result<bool> {
    let waiting = on_probation(client, release).await?;
    if waiting.is_empty() {
        return Ok(false);
    }

    output::say(format_args!("  waiting for the probation of {}", waiting.join(", ")));
    while on_probation(client, release).await? == waiting {
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    Ok(true)
}

async fn on_probation(client: &Client, release: &v1::Release) -> Result<Vec<String>> {
    let mut rollouts = rollouts(client, release).await?;
    rollouts.retain(|rollout| rollout.probation.is_some() && belongs_to(rollout, release));
    Ok(rollouts.into_iter().map(|rollout| rollout.service).collect())
}

/// Checks how the probations of a release have ended.
///
/// # Errors
/// One of them failed, ended with an alert, or was cut short by another change.
pub fn check_passed(release: &v1::Release, rollouts: &[v1::Rollout]) -> Result {
    for rollout in rollouts {
        let name = &rollout.service;
        if !belongs_to(rollout, release) {
            return Err(Error::new(
                Exit::Superseded,
                format!("another change has replaced the new version of {name}"),
            ));
        }

        let why = rollout.pauses.first().unwrap_or(&rollout.reason);
        if !why.is_empty() {
            return Err(super::explain::probation_error(rollout, why));
        }
    }
    Ok(())
}

fn belongs_to(rollout: &v1::Rollout, release: &v1::Release) -> bool {
    release.steps.iter().any(|step| step.rollout_id == rollout.id)
}
