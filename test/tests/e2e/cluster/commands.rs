//! Running commands in tasks through a follower.

use std::fs::File;
use std::path::Path;
use std::process::Stdio;

use anyhow::{Context as _, ensure};
use tokio::io::{AsyncBufReadExt as _, BufReader};
use tokio::process::Command;
use warren_test::cluster::{Node, Runtime};
use warren_test::{binary, wait};

use super::{SOON, joined};

#[tokio::test]
async fn command_that_ignores_stdin_exits_with_its_caller() {
    abandoned().await.unwrap();
}

async fn abandoned() -> anyhow::Result<()> {
    let leader = Node::start_with(Runtime::Process, &["--hostname", "m1"]).await?;
    let other = joined(&leader, "manager", "m2").await?;
    let create = ["service", "create", "db", "--image", "/bin/sleep", "--min-ready", "0s"];
    leader.ok(&[&create[..], &["--", "86400"]].concat()).await?;
    let mut caller = Command::new(binary::warren()?)
        .args(["service", "exec", "-i", "db", "--", "/bin/sh", "-c", "echo $$; exec sleep 1000"])
        .env("WARREN_DATA_DIR", other.data_dir())
        .stdin(File::open("/dev/zero")?)
        .stdout(Stdio::piped())
        .kill_on_drop(true)
        .spawn()?;
    let out = caller.stdout.take().context("it has an output")?;
    let command = BufReader::new(out).lines().next_line().await?.context("it says its pid")?;
    let command = Path::new("/proc").join(command.trim());
    ensure!(command.exists(), "{}", command.display());
    let taken = format!("/proc/{}/io", caller.id().context("it runs")?);
    let mut last = String::new();
    wait::until("its input waits", SOON, async || {
        let now = std::fs::read_to_string(&taken)?;
        let waits = now == last;
        last = now;
        ensure!(waits, "it is read still: {last}");
        Ok(())
    })
    .await?;
    caller.kill().await?;
    wait::until("the command ends", SOON, async || {
        ensure!(!command.exists(), "{} runs on", command.display());
        Ok(())
    })
    .await
}
