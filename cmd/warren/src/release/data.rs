//! What commands say about the volumes that a release saves or restores.

use crate::client::{Client, request};
use crate::error::{Error, Result};
use crate::output;
use warren_view::backups::age;
use warren_wire::v1;

/// Says what a rollback with data would lose, and returns the question to ask.
pub async fn preview_restore(
    client: &Client,
    rollback: &mut v1::RollbackAppRequest,
) -> Result<String> {
    let response = plan(client, rollback.clone()).await?;
    // The user confirms this plan, so no other may be carried out.
    rollback.expect_release = Some(response.last_release);

    let plan = response.release.unwrap_or_default();
    for volume in &plan.volumes {
        let name = &volume.name;
        match volume.taken_unix_ms {
            Some(taken) if volume.problem.is_empty() => {
                output::say(format_args!("{name} returns to its snapshot from {} ago", age(taken)));
                mention_later_snapshot(client, volume).await?;
            }
            Some(_) | None => {
                output::say(format_args!("{name} stays as it is: {}", volume.problem))
            }
        }
    }

    output::say(
        "the app loses what it wrote since, and what it only had in memory then, as Redis does by default. \
         `warren volume history` keeps the replaced data",
    );
    Ok(format!("Stop {}, and return to release {} with this data?", rollback.app, plan.restores()))
}

/// Points out that a rollback passes over a later snapshot, which has more of the app's writes.
async fn mention_later_snapshot(client: &Client, volume: &v1::ReleaseVolume) -> Result {
    let name = &volume.name;
    let message = request(v1::ListCopiesRequest { name: name.clone(), ..Default::default() });
    let oldest_first = client.volumes().list_all_copies(message).await?.into_inner().copies;

    let is_automatic =
        |copy: &&v1::VolumeCopy| copy.volume == *name && copy.cause() == v1::CopyCause::Release;
    if let Some(newest) = oldest_first.iter().rfind(is_automatic)
        && newest.id != volume.copy_id
    {
        output::say(format_args!(
            "  {name}@{} from {} ago is newer, but a version in between may have changed its data",
            newest.id,
            age(newest.taken_unix_ms)
        ));
    }
    Ok(())
}

/// Adds `--with-data` to the refusal of a `rollback`, if that would avoid its hazards.
pub async fn suggest_snapshot(
    client: &Client,
    rollback: v1::RollbackAppRequest,
    mut error: Error,
) -> Error {
    let plan = plan(client, v1::RollbackAppRequest { with_data: true, ..rollback }).await;
    if plan.is_ok_and(|plan| plan.hazards.is_empty()) {
        error.hint +=
            ". With --with-data instead, volumes return to their snapshots from before the release";
    }
    error
}

/// Adds the way back to the error of a release that may have changed data, if there is one.
pub(super) async fn with_way_back(
    client: &Client,
    app: &str,
    release: &v1::Release,
    mut error: Error,
) -> Error {
    // A rollback may have failed because it has left the data as it is.
    let may_help = match release.restores {
        Some(_) => release.volumes.is_empty(),
        None => release.volumes.iter().any(|volume| volume.done),
    };
    if !may_help {
        return error;
    }

    // After Warren's own restore, the earlier snapshot would only lose writes.
    let failed = crate::rollout::latest(client, &release.failed_service).await;
    if failed.is_ok_and(|rollout| rollout.data_restored) {
        return error;
    }

    let rollback = v1::RollbackAppRequest {
        app: app.to_owned(),
        to: release.restores,
        with_data: true,
        ..Default::default()
    };
    let to = release.restores.map(|number| format!(" --to {number}")).unwrap_or_default();
    if plan(client, rollback).await.is_ok() {
        if !error.hint.is_empty() {
            error.hint += "; ";
        }
        error.hint += &format!(
            "if the data is damaged, `warren app rollback {app}{to} --with-data` restores its snapshot"
        );
    }
    error
}

/// `None` until the volume's copy has ended.
pub(super) fn describe(release: &v1::Release, volume: &v1::ReleaseVolume) -> Option<String> {
    let verb = if release.restores.is_some() { "restored" } else { "saved" };
    crate::rollout::snapshots::describe(volume, verb)
}

async fn plan(
    client: &Client,
    rollback: v1::RollbackAppRequest,
) -> Result<v1::PlanRollbackResponse> {
    let message = request(v1::PlanRollbackRequest { rollback: Some(rollback) });
    Ok(client.apps().plan_rollback(message).await?.into_inner())
}
