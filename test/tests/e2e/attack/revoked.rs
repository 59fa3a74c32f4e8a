//! No client keeps anything once its token is revoked.

use std::path::Path;
use std::process::Stdio;

use anyhow::{Context as _, ensure};
use tokio::io::{AsyncBufReadExt as _, BufReader};
use tokio::process::Command;
use tokio::time::timeout;
use warren_test::binary;
use warren_test::cluster::{Node, Runtime};

use super::SOON;
use crate::node::create_web;

/// A node with the service `web`, at which Ann is logged in with the config directory `home`.
async fn logged_in(home: &Path) -> anyhow::Result<Node> {
    let node = Node::start(Runtime::Process).await?;
    create_web(&node, Runtime::Process, "web", &[]).await?;
    let token = node.ok(&["token", "create", "ann", "--role=deployer", "--quiet"]).await?;
    succeed(&mut warren(home, &["login", node.listen(), "--token", token.trim()])?).await?;
    Ok(node)
}

fn warren(home: &Path, arguments: &[&str]) -> anyhow::Result<Command> {
    let mut command = Command::new(binary::warren()?);
    command.args(arguments).env_clear().env("XDG_CONFIG_HOME", home).kill_on_drop(true);
    Ok(command)
}

async fn succeed(command: &mut Command) -> anyhow::Result<String> {
    let output = timeout(SOON, command.output()).await??;
    ensure!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    Ok(String::from_utf8(output.stdout)?)
}

#[tokio::test]
async fn losing_the_reader_ends_a_quiet_stream() -> anyhow::Result<()> {
    let home = tempfile::tempdir()?;
    let node = logged_in(home.path()).await?;
    let create = ["service", "create", "dump", "--mode=job", "--image=/bin/sh", "--"];
    node.ok(&[&create[..], &["-c", "echo started; exec sleep 999"]].concat()).await?;
    node.ok(&["job", "run", "dump", "--detach"]).await?;
    for call in [
        &["service", "logs", "web", "--follow", "--tail=1"][..],
        &["job", "logs", "dump", "--follow"],
        &["events", "--follow"],
    ] {
        let mut child = warren(home.path(), call)?.stdout(Stdio::piped()).spawn()?;
        let mut lines = BufReader::new(child.stdout.take().context("stdout")?).lines();
        timeout(SOON, lines.next_line()).await??.context("the call didn't open")?;
        drop(lines);
        ensure!(timeout(SOON, child.wait()).await??.success(), "{call:?}");
    }
    Ok(())
}

#[tokio::test]
async fn revoking_a_token_ends_its_open_calls() -> anyhow::Result<()> {
    let home = tempfile::tempdir()?;
    let node = logged_in(home.path()).await?;
    let mut open = Vec::new();
    for call in [
        &["service", "exec", "--interactive", "web", "--", "/bin/sh", "-c", "echo open; read line"]
            [..],
        &["service", "logs", "web", "--follow"],
        &["events", "--follow"],
    ] {
        let mut command = warren(home.path(), call)?;
        let mut child =
            command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn()?;
        let mut lines = BufReader::new(child.stdout.take().context("stdout")?).lines();
        timeout(SOON, lines.next_line()).await??.context("the call didn't open")?;
        open.push((call, child.stdin.take(), lines, child));
    }
    node.ok(&["token", "rm", "ann"]).await?;
    for (call, _stdin, _stdout, child) in open {
        let ended = timeout(SOON, child.wait_with_output())
            .await
            .with_context(|| format!("{call:?}"))??;
        let said = String::from_utf8_lossy(&ended.stderr);
        ensure!(!ended.status.success() && said.contains("token"), "{call:?}: {said}");
    }
    Ok(())
}
