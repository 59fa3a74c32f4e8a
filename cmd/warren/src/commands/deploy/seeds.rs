//! Fills the new volumes of a first deploy with the data that the project has on this machine, such
//! as `./data`.

use crate::client::contexts::SshHost;
use crate::client::{Client, change, failover_request};
use crate::commands::confirm;
use crate::commands::volume::{await_success, summary};
use crate::error::{Error, Exit, Result};
use crate::output;
use crate::push::docker;
use crate::ssh::{self, Server};
use std::collections::BTreeMap;
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use warren_wire::v1;

/// The largest directory that's uploaded. It's held in memory.
const ARCHIVE_BYTES_MAX: usize = 1 << 30;
const INSTEAD: &str = "to start without that data, add `x-warren: {paths: {./PATH: volume}}` to the compose file. \
                       `warren volume import` fills a volume from a directory on its server";

/// Directories that become volumes.
pub(super) struct Seeds {
    /// By the names of their volumes.
    pub(super) directories: BTreeMap<String, PathBuf>,
    /// The nodes that can be reached over SSH.
    pub(super) servers: Vec<SshHost>,
}

/// An archive in memory that can't grow without bounds.
#[derive(Default)]
struct Archive(Vec<u8>);

impl Seeds {
    /// Asks, and then creates each volume on the node that `plan` has chosen.
    pub(super) async fn upload(
        &self,
        client: &Client,
        plan: &v1::PlanReleaseResponse,
        yes: bool,
    ) -> Result {
        let mut archives = Vec::new();
        for (volume, directory) in &self.directories {
            check_idle(directory).await?;
            let archive = pack(directory).map_err(|error| {
                Error::new(Exit::Failed, format!("cannot upload {}: {error}", directory.display()))
                    .hint(INSTEAD)
            })?;

            let size = output::size(archive.len() as u64);
            output::say(format_args!(
                "{} has {size} of data for the volume {volume}",
                directory.display()
            ));
            archives.push((volume, archive));
        }
        confirm(yes, "Upload that?")
            .map_err(|error| Error { hint: format!("{}; {INSTEAD}", error.hint), ..error })?;

        for (volume, archive) in archives {
            let host = self.server_for(client, plan.new_volumes.get(volume)).await?;
            import(client, host, volume, &archive).await?;
        }
        Ok(())
    }

    /// The server with this hostname, or any if the plan has left that open.
    async fn server_for(&self, client: &Client, hostname: Option<&String>) -> Result<&SshHost> {
        let listed = client
            .nodes()
            .list_all_nodes(failover_request(v1::ListNodesRequest::default()))
            .await?;
        for node in listed.into_inner().nodes {
            let is_wanted = node.status() == v1::NodeStatus::Up
                && hostname.is_none_or(|name| *name == node.hostname);
            if is_wanted
                && let Some(server) = self.servers.iter().find(|server| server.node == node.id)
            {
                return Ok(server);
            }
        }
        Err(Error::new(
            Exit::Failed,
            "this login has no SSH access to the node that would get the data",
        )
        .hint(INSTEAD))
    }
}

/// Refuses a directory that a container on this machine is writing to. A copy of a running database
/// is corrupt.
async fn check_idle(directory: &Path) -> Result {
    // Without Docker, there are no containers.
    let Ok(running) = docker(&["ps", "--quiet"]).await else { return Ok(()) };
    let resolved = directory.canonicalize()?;

    for id in running.lines() {
        let format =
            "--format={{.Name}}{{range .Mounts}}{{if .RW}}{{println}}{{.Source}}{{end}}{{end}}";
        let Ok(details) = docker(&["inspect", format, id]).await else { continue };
        let mut lines = details.lines();
        let name = lines.next().unwrap_or(id).trim_start_matches('/');

        // Docker Desktop shows the Mac's paths below /host_mnt.
        let mut sources = lines.map(|source| Path::new(source.trim_start_matches("/host_mnt")));
        if sources.any(|source| source.starts_with(directory) || source.starts_with(&resolved)) {
            let why =
                format!("the container {name} on this machine is using {}", directory.display());
            return Err(
                Error::new(Exit::Failed, why).hint("run `docker compose stop`, and deploy again")
            );
        }
    }
    Ok(())
}

fn pack(directory: &Path) -> io::Result<Vec<u8>> {
    let mut builder = tar::Builder::new(Archive::default());
    builder.follow_symlinks(false);
    builder.append_dir_all(".", directory.canonicalize()?)?;
    Ok(builder.into_inner()?.0)
}

async fn import(client: &Client, host: &SshHost, volume: &str, archive: &[u8]) -> Result {
    let server = Server::connect(&host.destination).await?;
    let scratch =
        server.run("cd -P $(mktemp -d /var/tmp/warren-upload.XXXXXX) && pwd", &[]).await?;
    let scratch = Path::new(&scratch);
    let data = scratch.join("data").display().to_string();

    let result = async {
        let quoted = ssh::quote(&[&data])?;
        server
            .run(&format!("mkdir {quoted} && tar -xp --numeric-owner -C {quoted}"), archive)
            .await?;

        let message = v1::ImportVolumeRequest {
            name: volume.to_owned(),
            node_id: host.node.clone(),
            data_source: data.clone(),
            accept_loss: false,
        };
        let started = client.volumes().import_volume(change(message)?).await?.into_inner().transfer;
        await_success(client, &started.unwrap_or_default()).await
    }
    .await;

    server.run(&ssh::quote(&["rm", "-rf", &scratch.to_string_lossy()])?, &[]).await?;
    output::say(summary(&result?));
    Ok(())
}

impl Write for Archive {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if self.0.len() + bytes.len() > ARCHIVE_BYTES_MAX {
            return Err(io::Error::other("it has more than 1 GiB"));
        }
        self.0.write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
