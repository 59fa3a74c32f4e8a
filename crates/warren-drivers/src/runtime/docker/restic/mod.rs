//! Carries out an order with a sequence of restic commands (ADR-049).

mod container;
mod output;

use self::container::{Access, DATA, Restic};
use self::output::Exit;
use crate::runtime::RuntimeError;
use crate::runtime::docker::client::Client;
use crate::runtime::docker::{DockerOptions, paths};
use serde::Deserialize;
use std::path::Path;
use std::time::Duration;
use tokio::sync::watch;
use warren_core::objects::backup::{CheckDepth, MISSING_MAX, Repository, ResticId, Upload};
use warren_core::objects::directory::FILE_ENTRY;
use warren_core::objects::restic::{ResticAction, ResticOrder, ResticReport};
use warren_core::objects::transfer::DataSource;
use warren_core::units::Bytes;

/// The timeout for a command that reads a few small files. On its own, restic retries even a wrong
/// password for the bucket for 15 minutes.
const SHORT: Duration = Duration::from_secs(60);
/// The timeout for one that moves data: 100 GB at 10 Mbit/s.
const LONG: Duration = Duration::from_hours(24);

#[derive(Deserialize)]
struct Config {
    id: ResticId,
}

#[derive(Deserialize)]
struct Snapshot {
    hostname: String,
    #[serde(default)]
    tags: Vec<String>,
}

#[derive(Deserialize)]
struct BackupSummary {
    snapshot_id: ResticId,
    total_bytes_processed: u64,
}

/// The flag that leaves one relative path out of a backup. restic takes a glob.
fn exclude_flag(path: &str) -> String {
    let mut flag = format!("--exclude={DATA}/");
    for letter in path.chars() {
        if "*?[\\".contains(letter) {
            flag.push('\\');
        }
        flag.push(letter);
    }
    flag
}

pub(super) async fn run(
    client: &Client,
    options: &DockerOptions,
    order: &ResticOrder,
    progress: &watch::Sender<u64>,
) -> Result<ResticReport, RuntimeError> {
    let restic = Restic { client, options, order, progress };
    restic.check_mounted().await?;

    match &order.action {
        ResticAction::Claim { cluster } => restic.claim(cluster).await.map(ResticReport::Done),
        ResticAction::Prepare => restic.open().await.map(ResticReport::Done),
        ResticAction::Upload {
            cluster,
            writer,
            source,
            is_live,
            skipped,
            check,
            expired,
            listed,
        } => {
            let mut upload =
                restic.upload(cluster, writer.as_deref(), source, *is_live, skipped).await?;
            upload.missing = restic.find_missing(listed).await;
            restic.maintain(&mut upload, *check, expired).await;
            Ok(ResticReport::Uploaded(upload))
        }
        ResticAction::Download { snapshot, target, .. } => {
            restic.download(snapshot.as_ref(), target).await
        }
    }
}

impl Restic<'_> {
    /// On a node that hasn't mounted the directory, backups would silently go to its own disk.
    async fn check_mounted(&self) -> Result<(), RuntimeError> {
        let Some(directory) = self.order.bucket.directory().map(Path::new) else { return Ok(()) };
        paths::canonical(directory).await?;
        if matches!(self.order.action, ResticAction::Claim { .. }) {
            return Ok(());
        }

        match paths::canonical(&directory.join(format!("{}/config", Repository::Cluster))).await {
            Err(RuntimeError::NotFound { .. }) => {
                Err(self.refused("it has no backups of a cluster: is it mounted on this machine?"))
            }
            found => found.map(drop),
        }
    }

    async fn claim(&self, cluster: &str) -> Result<ResticId, RuntimeError> {
        // This comes first because it creates a missing bucket, and is the only command that
        // doesn't retry.
        let init = self.command(&["init"], Access::None, SHORT).await?;
        if !init.problem().contains("already") {
            self.check(init)?;
        }
        let id = self.open().await?;

        // Its lock shows that the credentials may write.
        if self.latest_snapshots().await?.iter().any(|snapshot| snapshot.hostname != cluster) {
            return Err(self.refused(
                "it has the backups of another cluster: choose another path, or see `warren cluster restore --help`",
            ));
        }
        Ok(id)
    }

    /// The latest snapshot of each cluster.
    async fn latest_snapshots(&self) -> Result<Vec<Snapshot>, RuntimeError> {
        self.parse(self.command(&["snapshots", "--latest=1"], Access::None, SHORT).await?)
    }

    /// Returns the repository's ID. That of a volume is created for its first backup.
    async fn open(&self) -> Result<ResticId, RuntimeError> {
        let may_create = self.order.repository != Repository::Cluster
            && !matches!(self.order.action, ResticAction::Download { .. });

        let mut output = self.command(&["cat", "config", "--no-lock"], Access::None, SHORT).await?;
        if output.exit == Exit::NoRepository && may_create {
            output = self.command(&["init"], Access::None, SHORT).await?;
        }
        Ok(self.parse::<Config>(output)?.id)
    }

    async fn upload(
        &self,
        cluster: &str,
        writer: Option<&str>,
        source: &DataSource,
        is_live: bool,
        skipped: &[String],
    ) -> Result<Upload, RuntimeError> {
        let repository_id = self.open().await?;
        // This only removes stale locks, such as those of a node that has lost power.
        self.check(self.command(&["unlock"], Access::None, SHORT).await?)?;

        let mut excludes: Vec<_> = skipped.iter().map(|path| exclude_flag(path)).collect();
        if let DataSource::Volume(volume) = source
            && let Some(path) = volume.storage.path()
            && tokio::fs::metadata(path).await.is_ok_and(|found| found.is_dir())
        {
            // A task could otherwise have its directory restored as a file.
            excludes.push(exclude_flag(FILE_ENTRY));
        }

        let mut arguments = vec!["backup", DATA, "--host", cluster];
        arguments.extend(excludes.iter().map(String::as_str));
        let mut previous_writer = None;
        if let Some(writer) = writer {
            previous_writer =
                self.latest_snapshots().await?.pop().and_then(|mut latest| latest.tags.pop());
            arguments.extend(["--tag", writer]);
        }
        if self.order.repository == Repository::Cluster {
            // Layers never change, but each backup links them anew.
            arguments.push("--ignore-ctime");
        }
        if is_live {
            // restic opens files by path, so a task can swap a directory for a link to /proc/self
            // under it (TOCTOU). It doesn't follow a link in the last component, and only this file
            // there has the bucket's secrets.
            arguments.push("--exclude=environ");
        }
        let output = self.command(&arguments, Access::Read(source), LONG).await?;

        // Nobody should find a snapshot with missing files, even by using restic directly.
        if output.exit == Exit::Incomplete
            && let Ok(summary) = output.json::<BackupSummary>()
        {
            self.command(&["forget", summary.snapshot_id.as_str()], Access::None, SHORT).await?;
        }

        let summary: BackupSummary = self.parse(output)?;
        Ok(Upload {
            repository_id,
            snapshot: summary.snapshot_id,
            size: Bytes(summary.total_bytes_processed),
            check: None,
            cleanup: Ok(0),
            previous_writer,
            missing: None,
        })
    }

    /// Those of `listed` that the repository doesn't have. `None` if it can't be read.
    async fn find_missing(&self, listed: &[ResticId]) -> Option<Vec<ResticId>> {
        if listed.is_empty() {
            return Some(Vec::new());
        }
        let output = self.command(&["list", "snapshots", "--no-lock"], Access::None, SHORT).await;
        let output = output.and_then(|output| self.check(output)).ok()?;

        let missing = listed.iter().filter(|id| output.lacks(id.as_str()));
        Some(missing.take(MISSING_MAX).cloned().collect())
    }

    /// Checks the repository and cleans it up. The upload counts however that goes.
    async fn maintain(&self, upload: &mut Upload, depth: CheckDepth, expired: &[ResticId]) {
        let check: &[&str] = match depth {
            CheckDepth::Structure => &["check"],
            CheckDepth::Sample => &["check", "--read-data-subset=5%"],
            CheckDepth::Full => &["check", "--read-data"],
        };
        upload.check = self.exclusively(check).await.map(|result| result.map(|()| depth));
        if upload.check != Some(Ok(depth)) {
            return;
        }

        if !expired.is_empty() {
            let mut arguments = vec!["forget"];
            arguments.extend(expired.iter().map(ResticId::as_str));
            let Some(result) = self.exclusively(&arguments).await else { return };
            upload.cleanup = result.map(|()| expired.len());
        }

        if depth != CheckDepth::Structure
            && let Some(Err(why)) = self.exclusively(&["prune"]).await
        {
            upload.cleanup = Err(why);
        }
    }

    /// `None` if the repository is locked, which leaves the work to the next backup.
    async fn exclusively(&self, arguments: &[&str]) -> Option<Result<(), String>> {
        match self.command(arguments, Access::None, LONG).await {
            Ok(output) if output.exit == Exit::Locked => None,
            Ok(output) if output.exit == Exit::Success => Some(Ok(())),
            Ok(output) => Some(Err(output.problem())),
            Err(error) => Some(Err(error.to_string())),
        }
    }

    async fn download(
        &self,
        snapshot: Option<&ResticId>,
        target: &DataSource,
    ) -> Result<ResticReport, RuntimeError> {
        let id = self.open().await?;

        // Without a lock, neither a stale one nor read-only credentials prevent a restore.
        let snapshot = snapshot.map_or("latest", ResticId::as_str);
        let mut arguments = vec!["restore", snapshot, "--no-lock"];
        // The target is the mount's parent, because restic doesn't set the owner of its target.
        // With any other parent, paths would be longer than in the backup, and could exceed
        // `PATH_MAX`.
        arguments.extend(["--target=/", "--include", DATA]);
        arguments.extend(["--sparse", "--verify", "--exclude-xattr=security.selinux"]);
        let output = self.command(&arguments, Access::Write(target), LONG).await?;

        if output.exit == Exit::Failure && !output.problem().contains("no space left") {
            return Ok(ResticReport::Damaged(output.problem()));
        }
        self.check(output)?;
        Ok(ResticReport::Done(id))
    }
}
