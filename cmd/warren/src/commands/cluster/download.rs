//! Fetches the latest state from a bucket, on a machine that has Docker but no cluster yet.

use super::backup::{self, Opened};
use crate::client::ClientArgs;
use crate::commands::backup::BucketArgs;
use crate::config::{NodeFlags, node_config, settings};
use crate::error::{Error, Exit, Result};
use crate::output;
use crate::progress::ProgressLines;
use std::fmt::Display;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use tokio::sync::watch;
use warren_core::id::NodeId;
use warren_core::objects::backup::{BackupTarget, Bucket, RESTIC_IMAGE, Repository, ResticId};
use warren_core::objects::restic::{ResticAction, ResticReport};
use warren_core::objects::secret::StoredContent;
use warren_core::objects::transfer::DataSource;
use warren_core::spec::Image;
use warren_core::units::Bytes;
use warren_drivers::private;
use warren_drivers::runtime::docker::DockerOptions;
use warren_drivers::runtime::{self, ContainerRuntime, Options, Scope};
use warren_wire::backup::{BucketAccess, BucketSecrets, IMAGES_DIRECTORY, STATE_FILE};
use warren_wire::pki::SealKeys;

/// A directory that's deleted again, so that a failed restore leaves the data directory empty.
struct Scratch(PathBuf);

impl Drop for Scratch {
    fn drop(&mut self) {
        let _ = std::fs::remove_dir_all(&self.0);
    }
}

/// The latest state in a bucket.
pub(super) struct Download {
    access: BucketAccess,
    id: ResticId,
    scratch: Scratch,
    pub(super) docker: Arc<dyn ContainerRuntime>,
}

impl Download {
    pub(super) async fn fetch(
        client: &ClientArgs,
        bucket: Bucket,
        flags: &BucketArgs,
    ) -> Result<Self> {
        let secrets =
            BucketSecrets::new(flags.required_key()?, flags.env()?).map_err(Error::usage)?;
        let image = Image::parse(flags.image.as_ref().map_or(RESTIC_IMAGE, Image::as_str))
            .map_err(failed)?;
        let access = BucketAccess { bucket, image, secrets };

        // It's inside the data directory, so that the images only have to be renamed.
        let data_dir = client.data_dir();
        private::directory(&data_dir, private::OWN).map_err(failed)?;
        let scratch = Scratch(data_dir.canonicalize().map_err(failed)?.join("download"));
        std::fs::create_dir(&scratch.0).map_err(failed)?;

        let docker = open_docker(client).await?;
        match run_restic(&*docker, &access, &scratch.0).await? {
            ResticReport::Done(id) => Ok(Self { access, id, scratch, docker }),
            ResticReport::Damaged(why) => {
                let hint = "docs/guides/backups.md shows how to use an earlier one";
                Err(failed(format!("the latest backup of the state may be damaged: {why}"))
                    .hint(hint))
            }
            ResticReport::Uploaded(_) => Err(failed("restic's report is unexpected")),
        }
    }

    pub(super) fn open(&self) -> Result<Opened> {
        let password = self.access.secrets.password(&Repository::Cluster);
        backup::open(&self.scratch.0.join(STATE_FILE), || Ok(password.into()))
    }

    /// The bucket as the restored cluster stores it. Its address or credentials may have changed
    /// since the backup.
    pub(super) fn target(&self, opened: &Opened) -> Result<BackupTarget> {
        let BucketAccess { bucket, image, secrets } = &self.access;
        let sealed =
            SealKeys::new(opened.seal_key.clone()).seal(BackupTarget::PURPOSE, &secrets.encode());
        let secrets = StoredContent(sealed.map_err(failed)?);
        Ok(BackupTarget {
            bucket: bucket.clone(),
            id: self.id.clone(),
            image: image.clone(),
            secrets,
        })
    }

    pub(super) fn install_images(self, data_dir: &Path) -> Result {
        std::fs::rename(self.scratch.0.join(IMAGES_DIRECTORY), data_dir.join(IMAGES_DIRECTORY))
            .map_err(failed)
    }
}

async fn open_docker(client: &ClientArgs) -> Result<Arc<dyn ContainerRuntime>> {
    let config =
        node_config(&settings(&NodeFlags::default(), client, |name| std::env::var(name).ok())?)?;
    let endpoint = format!("unix://{}", config.docker_socket.display());
    let scope = Scope { cluster: String::new(), node: NodeId(0) };
    let options = DockerOptions { endpoint, ..DockerOptions::new(scope) };
    runtime::open(Options::Docker(options)).await.map_err(failed)
}

async fn run_restic(
    docker: &dyn ContainerRuntime,
    access: &BucketAccess,
    directory: &Path,
) -> Result<ResticReport> {
    let target = DataSource::Directory(directory.display().to_string());
    let order = access.order(
        Repository::Cluster,
        ResticAction::Download { snapshot: None, target, size: Bytes(0) },
    );

    output::say(format_args!("downloading the cluster's state from {}", access.bucket));
    let (progress, mut bytes) = watch::channel(0);
    let mut display = ProgressLines::new();
    let mut download = docker.restic(&order, &progress);

    let result = loop {
        tokio::select! {
            report = &mut download => break report.map_err(failed),
            _ = tokio::signal::ctrl_c() => break Err(failed("cancelled")),
            _ = bytes.changed() => {}
        }

        let downloaded = *bytes.borrow();
        if downloaded > 0 {
            display.show(vec![format!("downloaded {}", output::size(downloaded))]);
        }
    };
    display.end();
    result
}

fn failed(why: impl Display) -> Error {
    Error::new(Exit::Failed, why)
}
