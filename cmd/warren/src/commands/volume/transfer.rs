//! `warren volume snapshot`, `move` and `cancel`

use super::follow::{FollowArgs, title};
use super::names;
use crate::client::{Client, ClientArgs, change};
use crate::commands::Run;
use crate::error::Result;
use crate::flags::parse;
use crate::output;
use clap::Args;
use std::time::Duration;
use warren_core::time::millis;
use warren_wire::v1;

/// Save a copy of a volume while its tasks keep running
///
/// Warren copies the data, then pauses the tasks that write to it while it copies their last
/// changes. A database recovers from the result as it would from a crash.
///
/// A snapshot needs the volume's size in free space. It's lost with its node, so use --node to keep
/// it on another one.
#[derive(Args, Debug)]
#[command(after_help = examples!(
    "warren volume snapshot db-data",
    "warren volume snapshot shop_db shop_uploads --node worker-2"
))]
pub struct Snapshot {
    /// Names of the volumes; several of one node are saved at the same instant
    #[arg(required = true, value_name = "NAME")]
    names: Vec<String>,
    /// Node that keeps the snapshot [default: that of the volume]
    #[arg(long, value_name = "NODE")]
    node: Option<String>,
    /// Fail rather than pause the tasks for longer than this [default: the volume's `max_pause`, or
    /// 30s]
    #[arg(long, value_name = "TIME", value_parser = parse::duration)]
    max_pause: Option<Duration>,
    #[command(flatten)]
    follow: FollowArgs,
}

impl Run for Snapshot {
    async fn run(self, client: &ClientArgs) -> Result {
        let client = client.connect().await?;
        let mut names = Vec::new();
        for given in &self.names {
            names.push(names::resolve(&client, given).await?);
        }

        let message = v1::SnapshotVolumesRequest {
            names,
            node_id: self.node.unwrap_or_default(),
            max_pause_ms: self.max_pause.map(millis),
        };
        let started = client.volumes().snapshot_volumes(change(message)?).await?;
        self.follow.follow(&client, started).await
    }
}

/// Move a volume and its tasks to another node
///
/// Warren copies the data while the tasks run, stops them, copies their last changes, and starts
/// them on the new node. The other volumes of those tasks move too. If copying fails, the tasks
/// start again where they were.
#[derive(Args, Debug)]
#[command(after_help = examples!("warren volume move db-data --to worker-2"))]
pub struct Move {
    /// Name of the volume
    name: String,
    /// Hostname or ID of the new node
    #[arg(long, value_name = "NODE")]
    to: String,
    /// Give up if stopping the tasks and copying their last changes takes longer than this
    /// [default: 2m]
    #[arg(long, value_name = "TIME", value_parser = parse::duration)]
    max_downtime: Option<Duration>,
    #[command(flatten)]
    follow: FollowArgs,
}

impl Run for Move {
    async fn run(self, client: &ClientArgs) -> Result {
        let client = client.connect().await?;
        let message = v1::MoveVolumeRequest {
            name: names::resolve(&client, &self.name).await?,
            node_id: self.to,
            max_downtime_ms: self.max_downtime.map(millis),
        };
        let started = client.volumes().move_volume(change(message)?).await?;
        self.follow.follow(&client, started).await
    }
}

/// Moves a volume to the node that suits it best, and waits until its services are up there.
///
/// # Errors
/// No node fits, the move fails, or a service doesn't start.
pub async fn move_anywhere(client: &Client, name: &str) -> Result {
    let message = v1::MoveVolumeRequest { name: name.to_owned(), ..Default::default() };
    let started = client.volumes().move_volume(change(message)?).await?;
    FollowArgs::default().follow(client, started).await
}

/// Abandon the snapshot, restore, import or move of a volume
///
/// The volume's data stays as it was, and the incomplete copy is deleted. Tasks that were waiting
/// for a new volume's first data keep waiting.
#[derive(Args, Debug)]
#[command(after_help = examples!("warren volume cancel db-data"))]
pub struct Cancel {
    /// Name of the volume
    name: String,
}

impl Run for Cancel {
    async fn run(self, client: &ClientArgs) -> Result {
        let client = client.connect().await?;
        let message =
            change(v1::CancelTransferRequest { name: names::resolve(&client, &self.name).await? })?;
        let cancelled = client
            .volumes()
            .cancel_transfer(message)
            .await?
            .into_inner()
            .transfer
            .unwrap_or_default();
        output::say(format_args!("cancelled the {}", title(&cancelled)));
        Ok(())
    }
}
