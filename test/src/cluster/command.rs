//! Runs the CLI against a node.

use std::process::Stdio;
use std::time::Duration;

use anyhow::{Context as _, bail};
use serde_json::Value;
use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader};

use super::Node;
use crate::binary;

/// The command timeout. At real timings, a healthy rolling update with few requests takes 4m15s,
/// and up to 6m more if a busy machine makes the new version look worse.
const COMMAND_TIME_MAX: Duration = Duration::from_secs(660);

/// The result of a command.
#[derive(Debug)]
pub struct Said {
    /// The exit code, or `None` if a signal killed the command.
    pub code: Option<i32>,
    /// Standard output, which contains the data.
    pub out: String,
    /// Standard error, which contains the messages.
    pub talk: String,
}

impl Node {
    /// Runs a command against this node. Returns the result, whatever the exit code is.
    ///
    /// # Errors
    /// The command does not end in time.
    pub async fn command(&self, arguments: &[&str]) -> anyhow::Result<Said> {
        self.command_with_input(arguments, "").await
    }

    /// Like [`Self::command`], with `input` as standard input.
    ///
    /// # Errors
    /// The same as for [`Self::command`].
    pub async fn command_with_input(
        &self,
        arguments: &[&str],
        input: &str,
    ) -> anyhow::Result<Said> {
        let mut child = self.spawn(arguments)?;
        if let Some(mut stdin) = child.stdin.take() {
            // A command that doesn't read its input may close it.
            let _ = stdin.write_all(input.as_bytes()).await;
        }
        let mut stdout = child.stdout.take().context("a piped stdout")?;
        let mut stderr = child.stderr.take().context("a piped stderr")?;
        let (mut out, mut talk) = (Vec::new(), Vec::new());
        let ended = async {
            tokio::try_join!(
                child.wait(),
                stdout.read_to_end(&mut out),
                stderr.read_to_end(&mut talk)
            )
        };
        let ended = tokio::time::timeout(COMMAND_TIME_MAX, ended).await;
        let [out, talk] = [out, talk].map(|bytes| String::from_utf8_lossy(&bytes).into_owned());
        let (status, ..) = ended.with_context(|| {
            format!("warren {} did not end:\n{out}{talk}", arguments.join(" "))
        })??;
        Ok(Said { code: status.code(), out, talk })
    }

    pub(super) fn spawn(&self, arguments: &[&str]) -> anyhow::Result<tokio::process::Child> {
        Ok(tokio::process::Command::new(binary::warren()?)
            .args(arguments)
            .env("WARREN_DATA_DIR", self.data_dir())
            // No command may open a browser on the screen of whoever runs the tests.
            .envs([("NO_COLOR", "1"), ("DISPLAY", ""), ("WAYLAND_DISPLAY", "")])
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .kill_on_drop(true)
            .spawn()?)
    }

    /// Runs a command that doesn't exit by itself, returns its first line, and stops it.
    ///
    /// # Errors
    /// The command prints nothing in time, or ends without output.
    pub async fn glimpse(&self, arguments: &[&str]) -> anyhow::Result<String> {
        let mut child = self.spawn(arguments)?;
        let out = child.stdout.take().context("it has an output")?;
        let mut lines = BufReader::new(out).lines();
        let line = tokio::time::timeout(COMMAND_TIME_MAX, lines.next_line()).await;
        let line = line.with_context(|| format!("warren {} is silent", arguments.join(" ")))??;
        child.kill().await?;
        line.with_context(|| format!("warren {} said nothing", arguments.join(" ")))
    }

    /// Runs a command that must succeed. Returns its standard output.
    ///
    /// # Errors
    /// The command fails. The message contains its output.
    pub async fn ok(&self, arguments: &[&str]) -> anyhow::Result<String> {
        let said = self.command(arguments).await?;
        if said.code == Some(0) {
            return Ok(said.out);
        }
        bail!("warren {} failed: {said:#?}\n{}", arguments.join(" "), self.log_end())
    }

    /// Like [`Self::ok`], with `--output json`. Returns the parsed output.
    ///
    /// # Errors
    /// The same as for [`Self::ok`], or the output is not JSON.
    pub async fn json(&self, arguments: &[&str]) -> anyhow::Result<Value> {
        let text = self.ok(&[arguments, &["--output", "json"]].concat()).await?;
        serde_json::from_str(&text).with_context(|| format!("no JSON: {text}"))
    }
}
