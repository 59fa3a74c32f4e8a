//! Starts the backups of volumes that are due, and uploads the cluster's state.

use crate::blobs::Blobs;
use crate::leader::term::Term;
use crate::relay::Relay;
use crate::state_backup::StateBackup;
use crate::wall_clock::wall_now;
use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use std::{fs, io};
use tokio::sync::watch;
use tokio::time::sleep;
use warren_core::State;
use warren_core::command::Command;
use warren_core::id::NodeId;
use warren_core::objects::backup::{BackupChange, Repository, Upload};
use warren_core::objects::service::Actor;
use warren_core::objects::transfer::{DataSource, TransferChange};
use warren_wire::backup::{IMAGES_DIRECTORY, STATE_FILE};

/// How often the schedules are checked, which looks at every volume.
const SCHEDULE_INTERVAL: Duration = Duration::from_secs(10);
/// How often the leader checks whether the state is due.
const STATE_POLL_INTERVAL: Duration = Duration::from_secs(1);
/// Where an upload of the state is put together, in the data directory.
const STAGING_DIRECTORY: &str = "upload";

/// Runs for one term of leadership.
pub(super) async fn schedule(relay: Relay) {
    loop {
        sleep(SCHEDULE_INTERVAL).await;
        let state = Arc::clone(&relay.raft.state().borrow());
        let Some(request) = state.next_backup(wall_now()) else { continue };

        let change = TransferChange::Start(request.clone());
        if let Err(error) =
            relay.raft.write(Command::ChangeTransfer { change, by: Actor::warren() }).await
        {
            tracing::warn!(?request, %error, "cannot start a backup");
        }
    }
}

/// Runs for one term of leadership. The leader's own agent uploads, since the data is on its
/// machine.
pub(super) async fn upload_states(relay: Relay, blobs: Blobs) {
    let node = relay.raft.status().node;
    let staging = blobs.directory().with_file_name(STAGING_DIRECTORY);

    loop {
        sleep(STATE_POLL_INTERVAL).await;
        let state = Arc::clone(&relay.raft.state().borrow());
        let now = wall_now();
        let is_due = state.state_backup_status(now).next.is_some_and(|due| due <= now);
        if !is_due || !is_connected(&relay, node) {
            continue;
        }

        // Remove what earlier attempts left. The thread of an earlier term may still be writing, so
        // use a new subdirectory that its files can't end up in.
        let _ = tokio::fs::remove_dir_all(&staging).await;
        let result = match stage(&relay, &state, &blobs, staging.join(now.0.to_string())).await {
            Ok(directory) => upload(&relay, node, &directory).await,
            Err(why) => Err(why),
        };
        let result = result.map_err(|why| format!("on {}, {why}", state.host(node)));
        // The next upload removes whatever this leaves.
        let _ = tokio::fs::remove_dir_all(&staging).await;

        let change = Box::new(BackupChange::StateUploaded { index: state.applied(), result });
        if let Err(error) =
            relay.raft.write(Command::ChangeBackups { change, by: Actor::warren() }).await
        {
            tracing::warn!(%error, "cannot record a backup of the state");
        }
    }
}

fn is_connected(relay: &Relay, node: NodeId) -> bool {
    let has_session =
        |term: &Term| term.observed.borrow().nodes.get(&node).is_some_and(|node| node.connected);
    relay.term.borrow().as_ref().is_some_and(has_session)
}

/// Fills `staging` with the state and its pushed images, and returns its canonical path.
async fn stage(
    relay: &Relay,
    state: &Arc<State>,
    blobs: &Blobs,
    staging: PathBuf,
) -> Result<PathBuf, String> {
    let access = relay.secrets.bucket_access(state).map_err(|error| error.message)?;
    let passphrase = access.secrets.password(&Repository::Cluster);
    let backup =
        StateBackup::of(state, &relay.raft, &relay.secrets).await.map_err(|error| error.message)?;

    // Without a lost image, the backup is still worth having.
    let present =
        state.images().flat_map(|image| image.blobs()).filter(|blob| blobs.has(&blob.digest));
    let names: BTreeSet<_> = present.map(|blob| blob.digest.hex().to_owned()).collect();
    let store = blobs.directory().to_owned();

    let write = move || {
        let images = staging.join(IMAGES_DIRECTORY);
        fs::create_dir_all(&images)?;
        fs::write(staging.join(STATE_FILE), backup.seal(&passphrase).map_err(io::Error::other)?)?;

        for name in names {
            link_or_copy(&store.join(&name), &images.join(&name))?;
        }
        staging.canonicalize()
    };
    let written = tokio::task::spawn_blocking(write).await.map_err(|error| error.to_string())?;
    written.map_err(|error| format!("it can't be written to the data directory: {error}"))
}

/// A link keeps the blob even if its image is deleted during the upload.
fn link_or_copy(from: &Path, to: &Path) -> io::Result<()> {
    match fs::hard_link(from, to) {
        Err(error) if error.kind() == io::ErrorKind::CrossesDevices => fs::copy(from, to).map(drop),
        linked => linked,
    }
}

async fn upload(relay: &Relay, node: NodeId, directory: &Path) -> Result<Upload, String> {
    let source = DataSource::Directory(directory.display().to_string());
    let progress = watch::Sender::new(0);
    relay.upload(node, Repository::Cluster, source, &progress).await.map_err(|error| error.message)
}
