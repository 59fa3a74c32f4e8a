//! SeaweedFS as an S3 server outside the cluster, with the credentials of `docs/guides/backups.md`.

use super::project::Project;
use super::{docker, example, load_images};
use anyhow::Context as _;
use serde_json::json;
use std::process::Command;
use warren_core::objects::backup::RESTIC_IMAGE;
use warren_test::fleet::{Fleet, SOON};
use warren_test::program::Program;
use warren_test::testbed::HUB;
use warren_test::wait;

/// Build this before the fleet.
pub(super) const RESTIC: &str = "restic:0.18";
const PORT: u16 = 8333;

pub(super) struct Bucket {
    _server: Program,
    _directory: tempfile::TempDir,
}

impl Bucket {
    /// Also writes `s3.env`, and gives the nodes restic.
    pub(super) async fn start(fleet: &Fleet, project: &Project) -> anyhow::Result<Self> {
        load_restic(fleet).await?;
        Self::serve(project).await
    }

    /// Like [`Self::start`], for servers that already have restic.
    pub(super) async fn serve(project: &Project) -> anyhow::Result<Self> {
        let directory = tempfile::tempdir()?;
        let credentials = json!([{ "accessKey": "acme", "secretKey": "change-me" }]);
        let identity = json!({ "name": "acme", "credentials": credentials, "actions": ["Admin"] });
        std::fs::write(
            directory.path().join("s3.json"),
            json!({ "identities": [identity] }).to_string(),
        )?;

        // It puts sockets with fixed names into /tmp, where those of two tests would collide.
        let line = format!(
            "mount -t tmpfs none /tmp && mkdir /tmp/data && cp s3.json /tmp && cd /tmp && exec weed server -dir=data \
             -ip={HUB} -master.volumeSizeLimitMB=64 -volume.max=100 -s3 -s3.config=s3.json"
        );
        let mut command = Command::new("unshare");
        command.args(["--mount", "sh", "-c", &line]).current_dir(directory.path());
        let server = Program::start(&mut command, &directory.path().join("log"))?;

        project.write("s3.env", &example("backups.md", "ini")?)?;
        wait::until("SeaweedFS listens", SOON, async || {
            Ok(tokio::net::TcpStream::connect((HUB, PORT)).await?)
        })
        .await?;
        Ok(Self { _server: server, _directory: directory })
    }

    /// Follows the beginning of the guide, and saves the key as `backup.key`.
    pub(super) async fn set_up(project: &Project) -> anyhow::Result<()> {
        let mut said = String::new();
        for line in
            example("backups.md", "console")?.lines().filter_map(|line| line.strip_prefix("$ "))
        {
            said += &project.expect(0, &Self::localize(line)).await?;
        }

        let key = said.lines().find(|line| line.len() == 64 && !line.contains(' '));
        project.write("backup.key", &format!("{}\n", key.context("the key is printed")?))
    }

    /// Points a command of the guide at this server.
    pub(super) fn localize(line: &str) -> String {
        line.replace("https://s3.example.com", &format!("http://{HUB}:{PORT}"))
    }
}

/// Gives every engine restic under the name of the official image.
pub(super) async fn load_restic(fleet: &Fleet) -> anyhow::Result<()> {
    load_images(fleet, &[RESTIC]).await?;
    for machine in 0..fleet.nodes().len() {
        docker(fleet, machine, &["tag", RESTIC, RESTIC_IMAGE])?;
    }
    Ok(())
}
