//! `warren volume history`, and the other commands' lookups of copies.

use crate::client::{Client, ClientArgs, change, request};
use crate::commands::{Run, confirm};
use crate::error::{Error, Exit, Result};
use crate::output::{self, OutputArgs};
use clap::Args;
use std::time::Duration;
use warren_wire::v1::{self, CopyCause};

/// List snapshots, backups and other copies of volumes
///
/// Besides snapshots, Warren keeps the data that a restore, an import, a move or
/// `warren volume forget` has replaced. Copies outlive their volumes, and take disk space until you
/// run `warren volume rm NAME@ID`. Only those of a move or a release expire, and backups follow
/// their volume's retention.
#[derive(Args, Debug)]
#[command(after_help = examples!("warren volume history db-data"))]
pub struct History {
    /// Name of the volume [default: all]
    name: Option<String>,
    #[command(flatten)]
    output: OutputArgs,
}

impl Run for History {
    async fn run(self, client: &ClientArgs) -> Result {
        let client = client.connect().await?;
        let name = match &self.name {
            Some(given) => super::names::resolve(&client, given).await?,
            None => String::new(),
        };
        let copies = list(&client, &name).await?;
        output::print(self.output.output, &copies, |copies| {
            output::table(
                &["COPY", "CAUSE", "NODE", "AGE", "RELEASE", "SIZE", "PAUSE", "EXPIRES"],
                copies.iter().map(row),
            )
        })
    }
}

fn row(copy: &v1::VolumeCopy) -> Vec<String> {
    let is_backup = copy.cause() == CopyCause::Backup;
    let lifetime = match copy.cause() {
        CopyCause::Backup => "by retention",
        CopyCause::Release => "with later releases",
        _ => "never",
    };
    let node = if is_backup && copy.available {
        "(bucket)".to_owned()
    } else if is_backup {
        "(not found in the bucket)".to_owned()
    } else if copy.vanished {
        format!("(deleted from {})", copy.node)
    } else if copy.node.is_empty() {
        format!("{} (removed)", copy.node_id)
    } else if copy.available && !copy.path.is_empty() {
        format!("{}:{}", copy.node, copy.path)
    } else if copy.available {
        copy.node.clone()
    } else {
        format!("{} (down)", copy.node)
    };

    vec![
        reference(copy),
        copy.cause().to_string(),
        node,
        age(copy),
        copy.release.map(|number| number.to_string()).unwrap_or_default(),
        copy.size_bytes.map_or_else(|| "unknown".to_owned(), output::size),
        copy.pause_ms.map(|ms| output::duration(Duration::from_millis(ms))).unwrap_or_default(),
        copy.expires_unix_ms.map_or_else(|| lifetime.to_owned(), output::moment),
    ]
}

/// How commands name a copy.
pub(super) fn reference(copy: &v1::VolumeCopy) -> String {
    format!("{}@{}", copy.volume, copy.id)
}

pub(super) fn age(copy: &v1::VolumeCopy) -> String {
    warren_view::backups::age(copy.taken_unix_ms)
}

/// The copies of a volume, oldest first, or those of all volumes if `name` is empty.
pub(super) async fn list(client: &Client, name: &str) -> Result<Vec<v1::VolumeCopy>> {
    let message = request(v1::ListCopiesRequest { name: name.to_owned(), ..Default::default() });
    Ok(client.volumes().list_all_copies(message).await?.into_inner().copies)
}

/// The copy with this ID, or else the latest backup or snapshot that's within reach.
pub(super) async fn find(client: &Client, name: &str, id: Option<&str>) -> Result<v1::VolumeCopy> {
    let is_wanted = |copy: &v1::VolumeCopy| match id {
        Some(id) => copy.id == id,
        None => {
            matches!(copy.cause(), CopyCause::Snapshot | CopyCause::Release | CopyCause::Backup)
                && copy.available
        }
    };
    let copies = list(client, name).await?;
    if let Some(copy) = copies.into_iter().rfind(|copy| copy.volume == name && is_wanted(copy)) {
        return Ok(copy);
    }

    let message = match id {
        Some(id) => format!("volume {name} has no copy {id}"),
        None => format!("volume {name} has no backup, and no snapshot on a node that's up"),
    };
    Err(Error::new(Exit::NotFound, message)
        .hint(format!("`warren volume history {name}` lists its copies")))
}

pub(super) async fn remove(client: &Client, name: &str, id: &str, yes: bool) -> Result {
    let copy = find(client, name, Some(id)).await?;
    confirm(yes, &format!("Delete the copy of {name} from {} ago?", age(&copy)))?;

    let message = v1::DeleteCopyRequest { name: name.to_owned(), copy_id: id.to_owned() };
    client.volumes().delete_copy(change(message)?).await?;

    let fate = if copy.cause() == CopyCause::Backup {
        format!("later backups of {name} delete its data from the bucket")
    } else if copy.vanished {
        "its data was gone already".to_owned()
    } else if !copy.path.is_empty() {
        format!("Warren never deletes your own directories, so its files stay in {}", copy.path)
    } else if copy.node.is_empty() {
        "its machine has left the cluster, so the data stays there".to_owned()
    } else if copy.available {
        format!("{} is deleting its data", copy.node)
    } else {
        format!("{} deletes its data when it's back", copy.node)
    };
    output::say(format_args!("removed {name}@{id}; {fate}"));
    Ok(())
}

/// Says so if a deleted volume's data lives on in copies.
pub(super) async fn mention_copies(client: &Client, name: &str) {
    if list(client, name).await.is_ok_and(|copies| !copies.is_empty()) {
        output::say(format_args!(
            "the copies of {name} stay; `warren volume history {name}` shows for how long"
        ));
    }
}
