//! Follows the guide to the gRPC API with the clients that it names.

use std::path::PathBuf;
use std::process::Stdio;
use std::time::Duration;

use anyhow::{Context as _, ensure};
use tokio::io::{AsyncBufReadExt as _, BufReader};
use tokio::process::Command;
use tokio::time::timeout;
use warren_test::cluster::{Node, Runtime};
use warren_test::{binary, tree, wait};

use super::create_web;

const TIMEOUT: Duration = Duration::from_secs(300);

/// A reader who has logged in to a node with the service `web`, and exported the context.
struct Reader {
    node: Node,
    home: PathBuf,
    guide: String,
}

impl Reader {
    async fn log_in() -> anyhow::Result<Self> {
        let node = Node::start(Runtime::Process).await?;
        create_web(&node, Runtime::Process, "web", &[]).await?;
        node.ok(&["rollout", "watch", "web"]).await?;
        let token = node.ok(&["token", "create", "ci", "--role=deployer", "--quiet"]).await?;
        let login = format!("warren login {} --token {}", node.listen(), token.trim());

        // The packages only have the public protos.
        let home = node.scratch("reader");
        std::fs::create_dir_all(home.join("proto/warren"))?;
        std::os::unix::fs::symlink(
            tree::root().join("proto/warren/v1"),
            home.join("proto/warren/v1"),
        )?;
        std::fs::copy(tree::root().join("docs/examples/canary.py"), home.join("canary.py"))?;

        let image = node.scratch("web-v2");
        std::fs::copy(binary::web()?, &image)?;
        let guide = std::fs::read_to_string(tree::root().join("docs/guides/api.md"))?
            .replace("/usr/share/warren/proto", "proto")
            .replace("web:v2", image.to_str().context("the path is text")?);

        let reader = Self { node, home, guide };
        reader.run(&login).await?;
        reader.run(reader.block("context export")?).await?;
        Ok(reader)
    }

    /// The guide's shell block that contains `text`.
    fn block(&self, text: &str) -> anyhow::Result<&str> {
        let mut blocks = self.guide.split("```").filter_map(|part| part.strip_prefix("sh\n"));
        blocks.find(|block| block.contains(text)).with_context(|| format!("no block has {text}"))
    }

    fn shell(&self, script: &str) -> anyhow::Result<Command> {
        let programs = r#"warren() { "$WARREN" "$@"; }; python3() { python-grpc "$@"; }"#;
        let mut shell = Command::new("sh");
        shell.arg("-ec").arg([programs, self.block("call()")?, script].join("\n"));
        shell.env_clear().env("PATH", std::env::var("PATH")?).env("WARREN", binary::warren()?);
        shell
            .env("XDG_CONFIG_HOME", self.home.join("config"))
            .current_dir(&self.home)
            .kill_on_drop(true);
        Ok(shell)
    }

    async fn run(&self, script: &str) -> anyhow::Result<String> {
        let output = timeout(TIMEOUT, self.shell(script)?.output()).await??;
        ensure!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
        Ok(String::from_utf8(output.stdout)?)
    }

    async fn fails_with(&self, script: &str, expected: &str) -> anyhow::Result<()> {
        let error = self.run(script).await.err().with_context(|| format!("{script} works"))?;
        ensure!(error.to_string().contains(expected), "{script}: {error}");
        Ok(())
    }

    async fn sees_the_rollback(&self) -> anyhow::Result<()> {
        wait::until("the canary is rolled back", TIMEOUT, async || {
            let rollout = self.node.json(&["rollout", "status", "web"]).await?;
            ensure!(rollout["strategy"] == "canary" && rollout["started_by"] == "ci", "{rollout}");
            ensure!(rollout["outcome"] == "rolled-back", "{rollout}");
            Ok(())
        })
        .await
    }
}

#[tokio::test]
async fn python_rolls_a_canary_back_and_reads_error_details() -> anyhow::Result<()> {
    let reader = Reader::log_in().await?;
    reader.run(reader.block("protoc")?).await?;

    let canary = reader.block("canary.py")?;
    let output = reader.run(canary).await?;
    ensure!(output.contains("v2 gets 10% of the traffic"), "{output}");
    ensure!(output.ends_with("ROLLOUT_OUTCOME_ROLLED_BACK\n"), "{output}");
    reader.sees_the_rollback().await?;

    reader.node.ok(&["service", "update", "web", "--env=VERSION=v3", "--detach"]).await?;
    let edit = reader
        .guide
        .split("```")
        .find_map(|part| part.strip_prefix("python\n"))
        .context("Python")?;
    let connect = "from canary import *\ncluster = Cluster(Path('warren-api'))";
    std::fs::write(reader.home.join("edit.py"), format!("{connect}\n{edit}"))?;
    ensure!(reader.run("python3 edit.py").await? == "True\n");

    reader.fails_with("python3 canary.py warren-api web 'no image'", "\nfield: ").await?;

    reader.node.ok(&["token", "rm", "ci"]).await?;
    // Whether the response overtakes the request is a race.
    for _ in 0..5 {
        reader.fails_with(canary, "reason: UNAUTHENTICATED").await?;
    }
    Ok(())
}

#[tokio::test]
async fn grpcurl_rolls_a_canary_back() -> anyhow::Result<()> {
    if Command::new("grpcurl").arg("-version").output().await.is_err() {
        let test = concat!(module_path!(), "::grpcurl_rolls_a_canary_back");
        warren_test::skip(test, "`grpcurl` is not installed");
        return Ok(());
    }
    let reader = Reader::log_in().await?;

    let mut watch = reader.shell(reader.block("WatchRollout")?)?.stdout(Stdio::piped()).spawn()?;
    let mut lines = BufReader::new(watch.stdout.take().context("stdout")?).lines();
    loop {
        let line = timeout(TIMEOUT, lines.next_line()).await??.context("the watch has ended")?;
        if line.contains("ROLLOUT_PHASE_HOLDING") {
            break;
        }
    }
    // grpcurl exits when it next writes to the closed pipe.
    drop(lines);

    reader.run(reader.block("RollbackService")?).await?;
    reader.sees_the_rollback().await?;

    reader
        .fails_with(r#"call Apps/WatchRelease '{"app": "shop"}'"#, r#""reason": "NOT_FOUND""#)
        .await
}
