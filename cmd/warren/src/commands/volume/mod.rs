//! `warren volume`

mod companions;
mod follow;
mod history;
mod names;
mod restore;
mod transfer;

pub use follow::{await_success, summary, warn};
pub use names::resolve as resolve_name;
pub use transfer::move_anywhere;

use self::names::Reach;
use crate::client::{Client, ClientArgs, change, node_error, request};
use crate::commands::{Run, confirm};
use crate::error::Result;
use crate::output::{self, OutputArgs};
use clap::{Args, Subcommand};
use std::time::{Duration, SystemTime, UNIX_EPOCH};
use warren_view::backups;
use warren_wire::v1;

/// Manage the volumes of services
///
/// An app's bind mounts count as volumes too. These commands also take the names in its compose
/// file, such as `db` or `./data`.
#[derive(Subcommand, Debug)]
pub enum Volume {
    Create(Create),
    #[command(visible_alias = "list")]
    Ls(Ls),
    Inspect(Inspect),
    Snapshot(transfer::Snapshot),
    History(history::History),
    Restore(restore::Restore),
    Import(restore::Import),
    Move(transfer::Move),
    Cancel(transfer::Cancel),
    Rm(Rm),
    Forget(Forget),
}

run_subcommand!(
    Volume: Create, Ls, Inspect, Snapshot, History, Restore, Import, Move, Cancel, Rm, Forget
);

/// Choose the node of a volume before a service uses it
///
/// Without this, a volume belongs to the node that its release, or else its first task, chooses. If
/// the node already has a Docker volume of this name with the label `warren.volume`, the tasks get
/// its data.
///
/// If a volume is missing, or its node was removed from the cluster, use this command to say which
/// node has its Docker volume again. The tasks that wait for it then start.
///
/// With --all-nodes, tasks that mount the volume may run anywhere. First create a Docker volume of
/// this name on every node that points to the same data, for example on an NFS server.
#[derive(Args, Debug)]
#[command(after_help = examples!(
    "warren volume create db-data --node worker-2",
    "warren volume create shop_data --node worker-2 --adopt"
))]
pub struct Create {
    /// Name of the volume
    name: String,
    /// Hostname or ID of the node that has the data, or will have it
    #[arg(long, value_name = "NODE", required_unless_present = "all_nodes")]
    node: Option<String>,
    /// Every node can mount the same data
    #[arg(long, conflicts_with = "node")]
    all_nodes: bool,
    /// Use a Docker volume that the node already has, such as one of Compose; needs the role `host`
    #[arg(long, requires = "node")]
    adopt: bool,
    #[command(flatten)]
    output: OutputArgs,
}

impl Run for Create {
    async fn run(self, client: &ClientArgs) -> Result {
        let client = client.connect().await?;
        let message = v1::CreateVolumeRequest {
            name: self.name,
            node_id: self.node.unwrap_or_default(),
            all_nodes: self.all_nodes,
            adopt: self.adopt,
        };
        let created = client.volumes().create_volume(change(message)?).await.map_err(node_error)?;
        let created = created.into_inner().volume.unwrap_or_default();
        output::print(self.output.output, &created, |created| {
            format!("volume {} belongs to {}\n", created.name, home(created))
        })
    }
}

/// List volumes with their nodes
///
/// The size is the last one that the node reported, and is shown even while the node is down.
#[derive(Args, Debug)]
pub struct Ls {
    #[command(flatten)]
    output: OutputArgs,
}

impl Run for Ls {
    async fn run(self, client: &ClientArgs) -> Result {
        let client = client.connect().await?;
        let request = request(v1::ListVolumesRequest::default());
        let volumes = client.volumes().list_all_volumes(request).await?.into_inner().volumes;
        output::print(self.output.output, &volumes, |volumes| {
            let now = SystemTime::now();
            let rows = volumes.iter().map(|volume| {
                let tasks = volume.tasks.join(", ");
                vec![
                    volume.name.clone(),
                    if volume.path.is_empty() {
                        home(volume)
                    } else {
                        format!("{}:{}", home(volume), volume.path)
                    },
                    tasks,
                    size(volume, now),
                    used(volume),
                    last_backup(volume),
                ]
            });

            let mut text = output::table(
                &["NAME", "NODE", "USED BY", "SIZE", "LAST USE", "LAST BACKUP"],
                rows,
            );
            for volume in volumes {
                if let Some(transfer) = &volume.transfer {
                    text += &format!("\n{}\n", follow::progress_line(transfer));
                } else if !volume.problem.is_empty() {
                    text += &format!("\n{}\n", volume.problem);
                } else if let Some(backup) = &volume.backup
                    && !backup.problem.is_empty()
                {
                    text += &format!("\n{}: {}\n", volume.name, backup.problem);
                }
            }
            text
        })
    }
}

/// Show the details of a volume
#[derive(Args, Debug)]
#[command(after_help = examples!("warren volume inspect db-data"))]
pub struct Inspect {
    /// Name of the volume
    name: String,
    #[command(flatten)]
    output: OutputArgs,
}

impl Run for Inspect {
    async fn run(self, client: &ClientArgs) -> Result {
        let client = client.connect().await?;
        let request =
            request(v1::GetVolumeRequest { name: names::resolve(&client, &self.name).await? });
        let volume = client.volumes().get_volume(request).await?.into_inner().volume;
        output::print(self.output.output, &volume.unwrap_or_default(), |volume| {
            output::pairs(&[
                ("name", volume.name.clone()),
                ("node", home(volume)),
                ("Docker volume", volume.docker_volume.clone()),
                ("path", volume.path.clone()),
                ("created by", volume.service.clone()),
                ("used by", volume.tasks.join(", ")),
                ("created", output::moment(volume.created_unix_ms)),
                ("last use", used(volume)),
                ("size", size(volume, SystemTime::now())),
                ("last backup", last_backup(volume)),
                ("problem", volume.problem.clone()),
            ])
        })
    }
}

/// Delete a volume and its data, or one of its copies
///
/// Warren refuses to delete a volume while a task uses it, or an app needs it as an external one.
/// Its snapshots and other copies stay (those from before a release for a week), and so do the
/// files of a bind mount. If the node of the volume is permanently lost, use
/// `warren volume forget`.
#[derive(Args, Debug)]
#[command(after_help = examples!("warren volume rm db-data", "warren volume rm db-data@5f3a91c2"))]
pub struct Rm {
    /// Name of the volume, or NAME@ID for a copy
    name: String,
    /// Do not ask for confirmation
    #[arg(long, short)]
    yes: bool,
}

impl Run for Rm {
    async fn run(self, client: &ClientArgs) -> Result {
        let client = client.connect().await?;
        let (name, id) = names::resolve_copy(&client, &self.name, Reach::OwnProject).await?;
        if let Some(id) = id {
            return history::remove(&client, &name, id, self.yes).await;
        }

        let path = path_of(&client, &name).await?;
        if path.is_empty() {
            confirm(self.yes, &format!("Delete volume {name} and all its data?"))?;
        }
        delete(&client, &name).await?;
        if path.is_empty() {
            output::say(format_args!("volume {name} is deleted"));
        }
        Ok(())
    }
}

/// Let tasks start with an empty volume, because its data is lost
///
/// Tasks that mount a volume wait for its node. After this command they start on any node, without
/// the data.
///
/// The old data stays on its node as a copy, which `warren volume history` lists. If the node
/// returns, you can restore or remove it.
#[derive(Args, Debug)]
#[command(after_help = examples!("warren volume forget db-data"))]
pub struct Forget {
    /// Name of the volume
    name: String,
    /// Do not ask for confirmation
    #[arg(long, short)]
    yes: bool,
}

impl Run for Forget {
    async fn run(self, client: &ClientArgs) -> Result {
        let client = client.connect().await?;
        let name = names::resolve_within(&client, &self.name, Reach::OwnProject).await?;
        let path = path_of(&client, &name).await?;
        confirm(self.yes, &format!("Give up the data of volume {name} and start without it?"))?;

        client
            .volumes()
            .forget_volume(change(v1::ForgetVolumeRequest { name: name.clone() })?)
            .await?;
        if path.is_empty() {
            output::say(format_args!(
                "the next task that mounts volume {name} starts without data"
            ));
        } else {
            output::say(format_args!(
                "the next task that mounts {path} starts with whatever is there"
            ));
        }
        Ok(())
    }
}

/// Deletes a volume, and says what stays.
///
/// # Errors
/// A task uses it, or its node is unreachable.
pub async fn delete(client: &Client, name: &str) -> Result {
    let path = path_of(client, name).await?;
    client
        .volumes()
        .delete_volume(change(v1::DeleteVolumeRequest { name: name.to_owned() })?)
        .await?;

    if !path.is_empty() {
        output::say(format_args!("forgot volume {name}; {path} is yours, so its files stay"));
    }
    history::mention_copies(client, name).await;
    Ok(())
}

/// The path that a volume stands for, or an empty string.
async fn path_of(client: &Client, name: &str) -> Result<String> {
    let found = client
        .volumes()
        .get_volume(request(v1::GetVolumeRequest { name: name.to_owned() }))
        .await?;
    Ok(found.into_inner().volume.unwrap_or_default().path)
}

/// The node of a volume: its hostname, or its ID if it was removed from the cluster.
fn home(volume: &v1::Volume) -> String {
    match (volume.node.as_str(), volume.node_id.as_str()) {
        ("", "") => "all nodes".to_owned(),
        ("", id) => format!("{id} (removed)"),
        (host, _) => host.to_owned(),
    }
}

/// When a task that mounts the volume last started.
fn used(volume: &v1::Volume) -> String {
    match volume.used_unix_ms {
        0 => "never".to_owned(),
        moment => output::moment(moment),
    }
}

/// How much data the volume has, as its node last reported it, and how old this figure is at `now`.
fn size(volume: &v1::Volume, now: SystemTime) -> String {
    let Some(bytes) = volume.size_bytes else { return "unknown".to_owned() };
    let now = now.duration_since(UNIX_EPOCH).unwrap_or_default();
    let age = now.saturating_sub(Duration::from_millis(volume.size_unix_ms));
    let age = output::duration(Duration::from_secs(age.as_secs()));
    let least = if volume.size_partial { "more than " } else { "" };
    format!("{least}{}, {age} ago", output::size(bytes))
}

fn last_backup(volume: &v1::Volume) -> String {
    volume.backup.as_ref().map(backups::last).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_size_of_a_volume_is_shown_with_its_age() {
        let now = UNIX_EPOCH + Duration::from_secs(10_000);
        let mut volume = v1::Volume::default();
        assert_eq!(size(&volume, now), "unknown");
        (volume.size_bytes, volume.size_unix_ms) = (Some(3 << 29), 9_874_500);
        assert_eq!(size(&volume, now), "1.5Gi, 2m5s ago");
        // The leader's clock may be ahead.
        (volume.size_partial, volume.size_unix_ms) = (true, 20_000_000);
        assert_eq!(size(&volume, now), "more than 1.5Gi, 0s ago");
    }

    #[test]
    fn the_node_of_a_volume_is_named_even_if_it_is_gone() {
        let home = |node: &str, node_id: &str| {
            let (node, node_id) = (node.to_owned(), node_id.to_owned());
            home(&v1::Volume { node, node_id, ..v1::Volume::default() })
        };
        assert_eq!(home("db-1", "n2"), "db-1");
        assert_eq!(home("", "n2"), "n2 (removed)");
        assert_eq!(home("", ""), "all nodes");
    }
}
