//! Follows a transfer until it has ended, and its services are up again.

use crate::client::{Client, failover_request};
use crate::error::{Error, Exit, Result};
use crate::output::{self, OutputArgs};
use crate::progress::{self, Goal, ProgressLines, WaitArgs};
use clap::Args;
use std::time::Duration;
use warren_wire::v1::{self, TransferKind, TransferPhase};

const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// The flags of the commands that start a transfer.
#[derive(Args, Debug, Default)]
pub struct FollowArgs {
    /// Return immediately and let the work continue in the background
    #[arg(long, short)]
    detach: bool,
    #[command(flatten)]
    pub(super) output: OutputArgs,
}

impl FollowArgs {
    pub(super) async fn follow(
        &self,
        client: &Client,
        started: tonic::Response<v1::TransferResponse>,
    ) -> Result {
        let transfer = started.into_inner().transfer.unwrap_or_default();
        if self.detach {
            warn(&transfer);
            return output::print(self.output.output, &transfer, |transfer| {
                format!("{}\n", continue_hint(transfer))
            });
        }

        let transfer = await_success(client, &transfer).await?;
        let printed = output::print(self.output.output, &transfer, |transfer| {
            format!("{}\n", summary(transfer))
        });
        output::ignore_broken_pipe(printed)?;

        // This comes first, because it matters most if the services don't come up.
        if let Some(undo) = undo_hint(&transfer) {
            output::say(undo);
        }
        warn(&transfer);
        await_services(client, &transfer.services).await
    }
}

/// Prints what a user should know about the data of a restore.
pub fn warn(transfer: &v1::Transfer) {
    for warning in &transfer.warnings {
        output::say(format_args!("warning: {warning}"));
    }
}

/// Shows the progress of a transfer, and returns its final state.
///
/// # Errors
/// It has failed, or the user has stopped watching.
pub async fn await_success(client: &Client, transfer: &v1::Transfer) -> Result<v1::Transfer> {
    let mut display = ProgressLines::new();
    let ended = tokio::select! {
        ended = await_end(client, &transfer.id, &mut display) => ended,
        _ = tokio::signal::ctrl_c() => {
            Err(Error::new(Exit::Unfinished, "stopped watching").hint(continue_hint(transfer)))
        }
    };
    display.end();

    let ended = ended?;
    if ended.phase() == TransferPhase::Failed { Err(failure(&ended)) } else { Ok(ended) }
}

async fn await_end(client: &Client, id: &str, display: &mut ProgressLines) -> Result<v1::Transfer> {
    loop {
        tokio::time::sleep(POLL_INTERVAL).await;
        let message = failover_request(v1::GetTransferRequest { id: id.to_owned() });
        let transfer =
            client.volumes().get_transfer(message).await?.into_inner().transfer.unwrap_or_default();

        if matches!(transfer.phase(), TransferPhase::Succeeded | TransferPhase::Failed) {
            return Ok(transfer);
        }
        display.show(vec![progress_line(&transfer)]);
    }
}

async fn await_services(client: &Client, names: &[String]) -> Result {
    let wait = WaitArgs::default();
    for name in names {
        let service = client.service(name).await?.service.unwrap_or_default();
        if service.desired == 0 {
            continue;
        }

        Box::pin(progress::wait(client, name, Goal::of(&service), &wait)).await?;
        if service.spec.is_some_and(|spec| spec.health.is_none()) {
            output::say(format_args!(
                "note: {name} has no health check in its spec, so it may still be loading its data"
            ));
        }
    }
    Ok(())
}

pub(super) fn progress_line(transfer: &v1::Transfer) -> String {
    let activity = match transfer.phase() {
        TransferPhase::Queued => "waiting for other copies on its nodes".to_owned(),
        TransferPhase::Copying if transfer.from_bucket => {
            format!("downloading{}", amount(transfer))
        }
        TransferPhase::Copying => format!("copying{}", amount(transfer)),
        TransferPhase::Uploading => format!("uploading{}", amount(transfer)),
        TransferPhase::Prepared => "waiting for the copies on other nodes".to_owned(),
        TransferPhase::Stopping => "stopping the tasks".to_owned(),
        TransferPhase::Finishing => "copying the last changes".to_owned(),
        TransferPhase::Exchanging => {
            format!("waiting for {} to put the data in place", transfer.to_node)
        }
        phase @ (TransferPhase::Succeeded | TransferPhase::Failed | TransferPhase::Unspecified) => {
            phase.to_string()
        }
    };
    format!("{}: {activity}", title(transfer))
}

fn amount(transfer: &v1::Transfer) -> String {
    match (transfer.copied_bytes, transfer.size_bytes) {
        (None | Some(0), _) => String::new(),
        (Some(copied), Some(size)) if copied <= size => {
            format!(", {} of about {}", output::size(copied), output::size(size))
        }
        (Some(copied), _) => format!(", {}", output::size(copied)),
    }
}

pub(super) fn title(transfer: &v1::Transfer) -> String {
    format!("{} of {}", transfer.kind(), transfer.volumes.join(", "))
}

fn continue_hint(transfer: &v1::Transfer) -> String {
    let name = transfer.volumes.first().map_or("NAME", String::as_str);
    format!(
        "the {} continues: `warren events` shows its result, and `warren volume cancel {name}` abandons it",
        title(transfer)
    )
}

fn failure(transfer: &v1::Transfer) -> Error {
    let message = format!("the {} failed: {}", title(transfer), transfer.failure);
    let mut hint = "no data was changed".to_owned();
    if !transfer.services.is_empty() {
        hint += &format!(", and Warren restarts {}", transfer.services.join(", "));
    }
    Error::new(Exit::Failed, message).hint(hint)
}

/// What a transfer has achieved, in one line.
pub fn summary(transfer: &v1::Transfer) -> String {
    let volumes = transfer.volumes.join(", ");
    let node = &transfer.to_node;
    let size =
        transfer.size_bytes.map(|bytes| format!(" ({})", output::size(bytes))).unwrap_or_default();

    let copies: Vec<_> =
        transfer.volumes.iter().map(|name| format!("{name}@{}", transfer.id)).collect();
    let copies = copies.join(", ");
    let pause = transfer.pause_ms.map(|ms| output::duration(Duration::from_millis(ms)));
    let pause = pause.map(|length| format!("; tasks were paused for {length}")).unwrap_or_default();

    match transfer.kind() {
        TransferKind::Snapshot => format!("saved {copies} on {node}{size}{pause}"),
        TransferKind::Backup => format!("backed up {copies}{size}{pause}"),
        TransferKind::Verification => {
            format!("the latest backup of {volumes} can be restored{size}")
        }
        TransferKind::Restore => format!("restored {volumes} on {node}{size}"),
        TransferKind::Import => format!("imported {volumes} on {node}{size}"),
        TransferKind::Move => format!("moved {volumes} to {node}{size}"),
        TransferKind::Unspecified => format!("copied {volumes} to {node}{size}"),
    }
}

/// How to get back what a switch has replaced.
fn undo_hint(transfer: &v1::Transfer) -> Option<String> {
    let name = transfer.volumes.first()?;
    if transfer.kind() == TransferKind::Move {
        let old = &transfer.from_node;
        return Some(format!(
            "{old} keeps the old data for at least a day; `warren volume move {name} --to {old}` moves back"
        ));
    }

    if transfer.replaced_ids.is_empty() {
        return None;
    }
    let copies: Vec<_> =
        transfer.replaced_ids.iter().map(|(name, id)| format!("{name}@{id}")).collect();
    Some(format!(
        "the replaced data is kept; `warren volume restore {}` brings it back",
        copies.join(" ")
    ))
}
