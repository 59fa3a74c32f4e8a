//! What commands say about the snapshots that an update of an app's service takes first.

use crate::client::{Client, request};
use crate::error::Error;
use warren_wire::v1::{self, RolloutKind};

/// A line about a volume that's being saved or restored, as `verb` says. `None` until its copy has
/// ended.
pub fn describe(volume: &v1::ReleaseVolume, verb: &str) -> Option<String> {
    let v1::ReleaseVolume { name, copy_id, problem, .. } = volume;
    if volume.done {
        Some(format!("  ✓ {verb} {name}@{copy_id}"))
    } else if problem.is_empty() {
        None
    } else {
        Some(format!("  warning: {name} wasn't {verb}: {problem}"))
    }
}

/// Adds the way back to the error of a rollout that may have left changed data, if a snapshot has
/// the old data.
pub(super) async fn with_way_back(
    client: &Client,
    rollout: &v1::Rollout,
    mut error: Error,
) -> Error {
    let update = if rollout.kind() == RolloutKind::Rollback {
        undone_update(client, rollout).await
    } else {
        Some(rollout.clone())
    };
    let may_have_converted =
        |update: &v1::Rollout| update.has_unwatched_data || !rollout.data_hold.is_empty();
    let Some(update) = update.filter(may_have_converted) else { return error };

    let mut commands = Vec::new();
    for volume in update.volumes.iter().filter(|volume| volume.taken_unix_ms.is_some()) {
        commands.push(format!("`warren volume restore {}@{}`", volume.name, volume.copy_id));
    }
    if commands.is_empty() {
        return error;
    }

    if !error.hint.is_empty() {
        error.hint += "; ";
    }
    error.hint += &format!(
        "if the data is damaged, you can get it back as it was before the update with {}, once v{} runs again",
        commands.join(" and "),
        update.from_version
    );
    error
}

/// The update that a rollback goes back on.
async fn undone_update(client: &Client, rollback: &v1::Rollout) -> Option<v1::Rollout> {
    let message = request(v1::ListRolloutsRequest { service_id: rollback.service_id.clone() });
    let newest_first = client.rollouts().list_rollouts(message).await.ok()?.into_inner().rollouts;
    newest_first.into_iter().find(|update| {
        update.kind() == RolloutKind::Update
            && update.from_version == rollback.to_version
            && update.to_version == rollback.from_version
    })
}
