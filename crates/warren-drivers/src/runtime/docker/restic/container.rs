//! Runs one restic command in a container, which only gets the data and the capabilities that the
//! command needs.

use super::output::{Exit, Output};
use crate::runtime::docker::client::{CHANGE_TIMEOUT, Client};
use crate::runtime::docker::{DockerOptions, data, exec, paths};
use crate::runtime::{ContainerKey, RuntimeError, label};
use bollard::models::{
    ContainerCreateBody, HostConfig, HostConfigLogConfig, Mount, MountType, MountVolumeOptions,
};
use bollard::query_parameters::CreateContainerOptions;
use futures::StreamExt as _;
use serde::de::DeserializeOwned;
use std::collections::HashMap;
use std::time::Duration;
use tokio::io::AsyncWriteExt as _;
use tokio::sync::watch;
use tokio::time::{Instant, timeout_at};
use warren_core::objects::directory::FILE_ENTRY;
use warren_core::objects::restic::ResticOrder;
use warren_core::objects::transfer::DataSource;

/// The only path in every snapshot.
pub(super) const DATA: &str = "/data";
/// How long a backup may read nothing, as when it has opened a FIFO. restic retries the bucket for
/// half as long.
const STALL_TIMEOUT: Duration = Duration::from_mins(30);
/// Where a bucket that's a directory is mounted.
const BUCKET: &str = "/bucket";

/// Reads the secrets from standard input, so that `docker inspect` doesn't show them. When that
/// closes, because the order was cancelled or this process has died, it stops restic, which then
/// removes its lock. The engine deletes the container as soon as it exits, so the exit code is the
/// last line of the output.
const SCRIPT: &str = r#"
while IFS= read -r line && [ -n "$line" ]; do export "$line"; done
exec 3<&0
restic --json "$@" &
restic=$!
{ read -r line <&3; kill $restic; sleep 10; kill -9 $restic; } &
wait $restic
printf '\nexit %s\n' $?
"#;

/// The commands of one order.
pub(super) struct Restic<'a> {
    pub(super) client: &'a Client,
    pub(super) options: &'a DockerOptions,
    pub(super) order: &'a ResticOrder,
    pub(super) progress: &'a watch::Sender<u64>,
}

/// What a command may do with the node's data.
#[derive(Clone, Copy)]
pub(super) enum Access<'a> {
    None,
    Read(&'a DataSource),
    Write(&'a DataSource),
}

impl Restic<'_> {
    /// Only the engine's failures are errors. Those of restic are in the output.
    pub(super) async fn command(
        &self,
        arguments: &[&str],
        access: Access<'_>,
        limit: Duration,
    ) -> Result<Output, RuntimeError> {
        let container = Box::pin(self.create(arguments, access)).await?;
        let has_input = true;
        let mut session =
            Box::pin(exec::start_attached(self.client, &container, None, has_input)).await?;

        // The limit on the variables keeps them below the socket's buffer, so this doesn't block.
        if let Some(input) = &mut session.stdin {
            let lines: String =
                self.order.env.iter().map(|(name, value)| format!("{name}={value}\n")).collect();
            input
                .write_all(format!("{lines}\n").as_bytes())
                .await
                .map_err(|error| self.refused(error))?;
        }

        let deadline = Instant::now() + limit;
        let mut output = Output::default();
        let mut last_progress = Instant::now();
        while let Ok(next) = timeout_at(deadline, session.output.next()).await {
            let Some(chunk) = next else { return Ok(output) };
            let done_before = (output.bytes_done, output.files_done);
            output.push(&chunk?);
            self.progress.send_modify(|most| *most = output.bytes_done.max(*most));

            // A backup reports its status every second, whether or not that has changed.
            if (output.bytes_done, output.files_done) != done_before {
                last_progress = Instant::now();
            } else if matches!(access, Access::Read(_)) && last_progress.elapsed() > STALL_TIMEOUT {
                output.exit = Exit::Timeout(STALL_TIMEOUT);
                return Ok(output);
            }
        }

        output.exit = Exit::Timeout(limit);
        Ok(output)
    }

    /// Turns a failure of restic into an error.
    pub(super) fn check(&self, output: Output) -> Result<Output, RuntimeError> {
        if output.exit == Exit::Success { Ok(output) } else { Err(self.refused(output.problem())) }
    }

    pub(super) fn parse<T: DeserializeOwned>(&self, output: Output) -> Result<T, RuntimeError> {
        let parsed = self.check(output)?.json();
        parsed.map_err(|error| self.refused(format!("restic's output is unexpected: {error}")))
    }

    pub(super) fn refused(&self, why: impl ToString) -> RuntimeError {
        RuntimeError::Refused { what: self.order.bucket.to_string(), why: why.to_string() }
    }

    async fn create(
        &self,
        arguments: &[&str],
        access: Access<'_>,
    ) -> Result<ContainerKey, RuntimeError> {
        let ResticOrder { image, bucket, repository, .. } = self.order;
        let root =
            if bucket.directory().is_some() { BUCKET.to_owned() } else { bucket.to_string() };
        let location = format!("RESTIC_REPOSITORY={root}/{repository}");

        let body = ContainerCreateBody {
            image: Some(image.to_string()),
            entrypoint: Some(strings(&["sh", "-c", SCRIPT, "sh"])),
            cmd: Some(strings(arguments)),
            // The last two save memory, which small servers lack.
            env: Some(strings(&[
                &location,
                "RESTIC_CACHE_DIR=/tmp/cache",
                "RESTIC_PROGRESS_FPS=1",
                "GOMAXPROCS=2",
                "GOGC=25",
            ])),
            user: Some("0:0".to_owned()),
            labels: Some(HashMap::from([(label::RESTIC.to_owned(), repository.to_string())])),
            attach_stdin: Some(true),
            open_stdin: Some(true),
            stdin_once: Some(true),
            host_config: Some(self.host_config(access).await?),
            ..Default::default()
        };

        let call = self.client.docker.create_container(None::<CreateContainerOptions>, body);
        Ok(ContainerKey(self.client.call("a container for restic", CHANGE_TIMEOUT, call).await?.id))
    }

    async fn host_config(&self, access: Access<'_>) -> Result<HostConfig, RuntimeError> {
        let mut mounts = Vec::new();
        let mut capabilities = Vec::new();
        match access {
            Access::None => {}
            Access::Read(source) => {
                mounts.push(Mount { read_only: Some(true), ..self.mount(source, DATA).await? });
                capabilities.push("DAC_READ_SEARCH");
            }
            Access::Write(target) => {
                mounts.push(self.mount(target, DATA).await?);
                capabilities.extend([
                    "CHOWN",
                    "FOWNER",
                    "DAC_OVERRIDE",
                    "FSETID",
                    "SETFCAP",
                    "MKNOD",
                ]);
            }
        }

        if let Some(directory) = self.order.bucket.directory() {
            // A snapshot may be hostile, so a restore can't write to the bucket.
            let is_restore = matches!(access, Access::Write(_));
            mounts.push(Mount { read_only: Some(is_restore), ..bind(directory, BUCKET) });
            capabilities.push("DAC_OVERRIDE");
        }

        Ok(HostConfig {
            mounts: Some(mounts),
            cap_drop: Some(strings(&["ALL"])),
            cap_add: Some(strings(&capabilities)),
            security_opt: Some(strings(&["no-new-privileges", "label=disable"])),
            // It reaches the bucket, and sees the owners of files, as the node does.
            network_mode: Some("host".to_owned()),
            userns_mode: Some("host".to_owned()),
            // If the node is short of CPU or memory, the database comes first.
            cpu_shares: Some(256),
            oom_score_adj: Some(1000),
            log_config: Some(HostConfigLogConfig { typ: Some("none".to_owned()), config: None }),
            auto_remove: Some(true),
            ..Default::default()
        })
    }

    async fn mount(&self, source: &DataSource, target: &str) -> Result<Mount, RuntimeError> {
        if let DataSource::Volume(volume) = source
            && let Some(path) = volume.storage.path()
        {
            paths::check_mountable(self.client, self.options, path).await?;
        }

        // This fails for a missing volume, which the engine would create.
        let path = data::locate(self.client, self.options, source).await?;
        let volume = match source {
            DataSource::Volume(volume) | DataSource::UnusedVolume(volume)
                if volume.storage.is_named() || volume.storage.id().is_some() =>
            {
                volume
            }
            _ if tokio::fs::metadata(&path).await.is_ok_and(|found| found.is_file()) => {
                return Ok(bind(&path.to_string_lossy(), &format!("{target}/{FILE_ENTRY}")));
            }
            _ => return Ok(bind(&path.to_string_lossy(), target)),
        };

        // Mounting it by name keeps it from being deleted under restic.
        Ok(Mount {
            typ: Some(MountType::VOLUME),
            source: Some(volume.to_string()),
            target: Some(target.to_owned()),
            volume_options: Some(MountVolumeOptions { no_copy: Some(true), ..Default::default() }),
            ..Default::default()
        })
    }
}

fn bind(source: &str, target: &str) -> Mount {
    Mount {
        typ: Some(MountType::BIND),
        source: Some(source.to_owned()),
        target: Some(target.to_owned()),
        ..Default::default()
    }
}

fn strings(words: &[&str]) -> Vec<String> {
    words.iter().map(|word| (*word).to_owned()).collect()
}
