//! `warren volume restore` and `import`, which replace a volume's data.

use super::follow::FollowArgs;
use super::names::{self, Reach};
use super::{companions, history};
use crate::client::{Client, ClientArgs, change, request};
use crate::commands::accept::AcceptArgs;
use crate::commands::recovery::{Checked, Recovery, Silence};
use crate::commands::{Run, confirm};
use crate::error::{Error, Result};
use crate::output;
use clap::Args;
use std::collections::BTreeSet;
use std::io::IsTerminal as _;
use warren_core::spec::VolumeName;
use warren_wire::v1;

/// Bring back the data of a backup, a snapshot or another copy
///
/// Warren fills a new copy while the tasks keep running, then restarts them on it. The snapshot
/// stays, and so does the replaced data, so you can undo this. It needs the snapshot's size in free
/// space.
///
/// If that backup or snapshot includes other volumes of the same task, Warren offers to restore
/// them too. With --yes, you have to name them.
#[derive(Args, Debug)]
#[command(after_help = examples!(
    "warren volume restore ./data",
    "warren volume restore db-data@5f3a91c2 --as db-yesterday",
    "warren volume restore --all"
))]
pub struct Restore {
    /// NAME@ID from `warren volume history`, or a volume's name for its latest backup or snapshot
    #[arg(required_unless_present = "all", value_name = "NAME")]
    names: Vec<String>,
    /// Restore every volume that's missing or whose node is down, and leave the others alone
    #[arg(long, conflicts_with_all = ["names", "new_name", "detach"])]
    all: bool,
    /// Create a volume of this name, and leave the existing one alone
    #[arg(long = "as", value_name = "NEW", value_parser = VolumeName::parse)]
    new_name: Option<VolumeName>,
    /// Node for the volume [default: its own if that's up, or else that of the copy, or one with
    /// room]
    #[arg(long, value_name = "NODE")]
    node: Option<String>,
    #[command(flatten)]
    replace: ReplaceArgs,
    #[command(flatten)]
    accept: AcceptArgs,
    #[command(flatten)]
    follow: FollowArgs,
}

impl Run for Restore {
    async fn run(self, client: &ClientArgs) -> Result {
        let client = client.connect().await?;
        if self.all {
            return Box::pin(self.restore_all(&client)).await;
        }

        let mut copies = self.find_copies(&client).await?;
        if self.new_name.is_none() {
            // Without a question, the user has only agreed to replace the volumes that the command
            // names.
            if !self.replace.yes && std::io::stdin().is_terminal() {
                add_companions(&client, &mut copies).await?;
            }
            let names: Vec<_> = copies.iter().map(|copy| copy.volume.as_str()).collect();
            self.replace.confirm(&client, &names).await?;
        }

        let mut message = v1::RestoreVolumeRequest {
            copy_ids: copies.into_iter().map(|copy| (copy.volume, copy.id)).collect(),
            new_name: self.new_name.map(String::from).unwrap_or_default(),
            node_id: self.node.unwrap_or_default(),
            accept_loss: self.replace.accept_loss,
            accept: self.accept.names(),
        };
        let call = async |message| Ok(client.volumes().restore_volume(change(message)?).await?);
        let started = self.accept.with_yes(self.replace.yes).send(&mut message, call).await?;
        self.follow.follow(&client, started).await
    }
}

impl Restore {
    async fn restore_all(self, client: &Client) -> Result {
        let request = v1::FindLostVolumesRequest {
            node_id: String::new(),
            to_node_id: self.node.unwrap_or_default(),
        };
        let recovery = Recovery::plan(client, request, self.replace.silence()).await?;
        recovery.present()?;

        if let Some(node) = recovery.unreachable_node()
            && !self.replace.accept_loss
        {
            return Err(Silence::unaccepted_loss(node));
        }
        if !recovery.is_empty() {
            confirm(self.replace.yes, "Restore this, and lose every write since?")?;
        }

        let mut outcome = recovery.carry_out(&self.accept.with_yes(self.replace.yes)).await?;
        outcome.check_apps(client, Checked::Changed).await?;
        output::print(self.follow.output.output, &outcome, |_| String::new())?;
        outcome.verdict()
    }

    /// Looks up the copies that the user has named, and says how old they are.
    async fn find_copies(&self, client: &Client) -> Result<Vec<v1::VolumeCopy>> {
        let mut copies: Vec<v1::VolumeCopy> = Vec::new();
        for reference in &self.names {
            let (name, id) = names::resolve_copy(client, reference, Reach::AnyApp).await?;
            let copy = history::find(client, &name, id).await?;
            if copies.iter().any(|earlier| earlier.volume == copy.volume) {
                return Err(Error::usage(format!("volume {} is named twice", copy.volume))
                    .hint("choose one copy of it"));
            }

            let release = copy.release.map(|number| format!(" (release {number})"));
            output::say(format_args!(
                "{} is from {} ago{}",
                history::reference(&copy),
                history::age(&copy),
                release.unwrap_or_default()
            ));
            copies.push(copy);
        }
        Ok(copies)
    }
}

async fn add_companions(client: &Client, copies: &mut Vec<v1::VolumeCopy>) -> Result {
    for companion in companions::find(client, copies).await? {
        output::say(format_args!(
            "{} also mounts {}, which was saved at the same time and has to be restored too",
            companion.task, companion.copy.volume
        ));
        copies.push(companion.copy);
    }
    Ok(())
}

/// Fill a volume from a directory or a Docker volume on a node
///
/// Use this for a compose project's ./data, an anonymous volume, or your own backup. The source
/// stays as it is, and nothing may be writing to it. If the volume exists, its tasks restart, and
/// its old data is kept as a copy.
///
/// This needs the role `host`.
#[derive(Args, Debug)]
#[command(after_help = examples!("warren volume import shop_db --node worker-1 --from /srv/shop/data"))]
pub struct Import {
    /// Name of a new or existing volume
    name: String,
    /// Hostname or ID of the node that has the data
    #[arg(long, value_name = "NODE")]
    node: String,
    /// Absolute path on that node, or name of a Docker volume
    #[arg(long, value_name = "SOURCE")]
    from: String,
    #[command(flatten)]
    replace: ReplaceArgs,
    #[command(flatten)]
    follow: FollowArgs,
}

impl Run for Import {
    async fn run(self, client: &ClientArgs) -> Result {
        let client = client.connect().await?;
        let name = names::resolve_within(&client, &self.name, Reach::OwnProject).await?;
        self.replace.confirm(&client, &[&name]).await?;

        let message = v1::ImportVolumeRequest {
            name,
            node_id: self.node,
            data_source: self.from,
            accept_loss: self.replace.accept_loss,
        };
        let started = client.volumes().import_volume(change(message)?).await?;
        self.follow.follow(&client, started).await
    }
}

/// The flags for replacing the data of a volume that exists.
#[derive(Args, Debug)]
struct ReplaceArgs {
    /// Go ahead although the volume's node is down or broken, and do without the newer data there
    #[arg(long)]
    accept_loss: bool,
    /// Don't ask for confirmation
    #[arg(long, short)]
    yes: bool,
}

impl ReplaceArgs {
    const fn silence(&self) -> Silence {
        if self.accept_loss { Silence::with_yes(self.yes) } else { Silence::Refuse }
    }

    /// Asks once for all of these volumes, unless none of them exists.
    async fn confirm(&self, client: &Client, names: &[&str]) -> Result {
        let mut replaced = Vec::new();
        let mut tasks = BTreeSet::new();
        let mut nodes = BTreeSet::new();
        for &name in names {
            let message = request(v1::GetVolumeRequest { name: name.to_owned() });
            let volume = match client.volumes().get_volume(message).await {
                Err(status) if status.code() == tonic::Code::NotFound => continue,
                response => response?.into_inner().volume.unwrap_or_default(),
            };

            replaced.push(name);
            tasks.extend(volume.tasks);
            nodes.insert(volume.node_id);
        }
        if replaced.is_empty() {
            return Ok(());
        }

        let mut question = format!("Replace the data of {}", replaced.join(", "));
        if !tasks.is_empty() {
            question += &format!(", and restart {}", Vec::from_iter(tasks).join(", "));
        }
        confirm(self.yes, &format!("{question}?"))?;

        if self.accept_loss {
            for node in &nodes {
                self.silence().await_verdict(client, node).await?;
            }
        }
        Ok(())
    }
}
