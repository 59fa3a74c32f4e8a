//! `warren volume restore --all`

use super::follow::{await_services, await_success, summary, warn};
use super::history;
use crate::client::{Client, change, failover_request};
use crate::commands::accept::AcceptArgs;
use crate::commands::confirm;
use crate::error::{Error, Exit, Result};
use crate::output::{self, Format};
use std::time::{Duration, Instant};
use warren_core::hazard::HazardKind;
use warren_wire::v1;

/// How long to wait until each silent node is either back or down.
const SILENCE_TIMEOUT: Duration = Duration::from_mins(3);
const POLL_INTERVAL: Duration = Duration::from_secs(1);

pub(super) struct Options {
    pub(super) node: Option<String>,
    pub(super) consent: Consent,
    pub(super) accept: AcceptArgs,
    pub(super) format: Format,
}

/// What the user has agreed to with `--accept-loss` and `--yes`.
#[derive(Clone, Copy)]
pub(super) struct Consent {
    pub(super) accept_loss: bool,
    pub(super) yes: bool,
}

/// Restores as many of the lost volumes as it can.
pub(super) async fn restore(client: &Client, options: &Options) -> Result {
    let mut groups = find_lost(client, options.consent).await?;
    if groups.is_empty() {
        output::say("every volume has its data, so there is nothing to restore");
    }

    let mut still_lost: Vec<_> = groups.iter().flat_map(|group| group.names.clone()).collect();
    for group in &groups {
        describe(group);
    }
    groups.retain(|group| !group.backups.is_empty());
    if !groups.is_empty() {
        confirm_loss(&groups, options.consent)?;
    }

    let mut restored = Vec::new();
    for group in groups {
        match restore_group(client, group, options).await {
            Ok(transfer) => {
                output::say(summary(&transfer));
                warn(&transfer);
                still_lost.retain(|name| !transfer.volumes.contains(name));
                restored.push(transfer);
            }
            Err(error) if error.exit == Exit::Unfinished as u8 => return Err(error),
            Err(error) => output::say(format_args!("error: {error}")),
        }
    }
    output::print(options.format, &restored, |_| String::new())?;

    if !still_lost.is_empty() {
        let hint = "`warren volume history` lists other copies, and `warren volume forget NAME` starts without the data";
        return Err(
            Error::new(Exit::Failed, format!("not restored: {}", still_lost.join(", "))).hint(hint)
        );
    }

    // A service may need another's volume to start, so wait for none until all are back.
    for transfer in &restored {
        await_services(client, &transfer.services).await?;
    }
    if options.consent.accept_loss && !restored.is_empty() {
        warn_of_idle_clients();
    }
    Ok(())
}

/// A dead server resets no connection, so a client that only waits for data doesn't notice that it's gone.
pub(super) fn warn_of_idle_clients() {
    output::say(
        "note: workers that were connected to the lost node may still be waiting for it; `warren app restart APP` \
         reconnects them",
    );
}

/// If `node` is silent, waits until it's back or down, because only then can its volumes be replaced.
pub(super) async fn await_node_verdict(client: &Client, node: &str, consent: Consent) -> Result {
    let found =
        client.backups().find_lost_volumes(failover_request(v1::FindLostVolumesRequest {})).await;

    // Tokens that are limited to apps may not ask, and the transfer makes its own checks.
    if let Ok(found) = found
        && found.get_ref().silent_nodes.iter().any(|silent| silent == node)
    {
        find_lost(client, consent).await?;
    }
    Ok(())
}

async fn find_lost(client: &Client, consent: Consent) -> Result<Vec<v1::LostVolumes>> {
    let mut deadline = Instant::now() + SILENCE_TIMEOUT;
    let mut announced = String::new();
    loop {
        let found = client
            .backups()
            .find_lost_volumes(failover_request(v1::FindLostVolumesRequest {}))
            .await?
            .into_inner();
        if found.silent_nodes.is_empty() {
            return Ok(found.groups);
        }

        let names = found.silent_nodes.join(", ");
        if found.held_node_ids.len() == found.silent_nodes.len() {
            give_up(client, &names, found.held_node_ids, consent).await?;
            deadline = Instant::now() + SILENCE_TIMEOUT;
        } else if Instant::now() > deadline {
            return Err(Error::new(Exit::Failed, format!("neither connected nor down: {names}"))
                .hint("see `warren node ls`"));
        } else if names != announced {
            output::say(format_args!("waiting to hear from {names}"));
            announced = names;
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// When many nodes fail at once, the leader suspects its own network, and moves nothing until they're drained.
async fn give_up(client: &Client, names: &str, ids: Vec<String>, consent: Consent) -> Result {
    if !consent.accept_loss {
        return Err(unaccepted_loss(names));
    }
    confirm(consent.yes, &format!("Give up {names}, and run their tasks on the other nodes?"))?;

    for node_id in ids {
        let message = v1::SetNodeAvailabilityRequest {
            node_id,
            availability: v1::NodeAvailability::Drain.into(),
            within_ms: None,
            // The user has just given up whatever runs there.
            accept: vec![HazardKind::StopsService.to_string()],
        };
        client.nodes().set_node_availability(change(message)?).await?;
    }
    output::say(format_args!("drained {names}; if one returns, run `warren node activate`"));
    Ok(())
}

fn unaccepted_loss(nodes: &str) -> Error {
    Error::new(Exit::Failed, format!("{nodes} may still have newer data"))
  .hint("a node that's only cut off still accepts writes. Reconnect it, or power it off and add --accept-loss")
}

fn describe(group: &v1::LostVolumes) {
    let node = &group.node;
    let state = if group.node_up {
        format!("is missing on {node}")
    } else {
        format!("is on {node}, which is down")
    };

    for name in &group.names {
        let prospect = match group.backups.iter().find(|backup| backup.volume == *name) {
            Some(backup) => format!(
                "its backup is from {} ago, and you lose every write since",
                history::age(backup)
            ),
            None => "it has no backup".to_owned(),
        };
        output::say(format_args!("{name} {state}; {prospect}"));
    }
}

fn confirm_loss(groups: &[v1::LostVolumes], consent: Consent) -> Result {
    if !consent.accept_loss
        && let Some(down) = groups.iter().find(|group| !group.node_up)
    {
        return Err(unaccepted_loss(&down.node));
    }
    confirm(consent.yes, "Restore these backups?")
}

async fn restore_group(
    client: &Client,
    group: v1::LostVolumes,
    options: &Options,
) -> Result<v1::Transfer> {
    let mut message = v1::RestoreVolumeRequest {
        copy_ids: group.backups.into_iter().map(|backup| (backup.volume, backup.id)).collect(),
        new_name: String::new(),
        node_id: options.node.clone().unwrap_or_default(),
        accept_loss: options.consent.accept_loss,
        accept: options.accept.names(),
    };
    let call = async |message| Ok(client.volumes().restore_volume(change(message)?).await?);
    let started = options.accept.send(&mut message, call).await?;
    await_success(client, &started.into_inner().transfer.unwrap_or_default()).await
}
