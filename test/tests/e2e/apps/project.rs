//! A compose project on disk, and a client that builds with the first machine's engine.

use anyhow::{Context as _, ensure};
use serde_json::Value;
use std::path::PathBuf;
use tokio::process::Command;
use warren_test::binary;
use warren_test::fleet::Fleet;

pub(super) struct Project {
    directory: tempfile::TempDir,
    /// The binary that `warren` stands for.
    client: PathBuf,
    pub(super) environment: Vec<(&'static str, String)>,
}

impl Project {
    pub(super) fn new(fleet: &Fleet, files: &[(&str, &str)]) -> anyhow::Result<Self> {
        let mut environment = vec![
            ("DOCKER_BUILDKIT", "0".to_owned()),
            ("WARREN_DATA_DIR", fleet.node(0).data_dir().display().to_string()),
        ];
        let engine = fleet.bed().machine(0).engine.as_ref();
        environment
            .extend(engine.map(|it| ("DOCKER_HOST", format!("unix://{}", it.socket().display()))));
        let project =
            Self { directory: tempfile::tempdir()?, client: binary::warren()?.into(), environment };
        files.iter().try_for_each(|(name, content)| project.write(name, content))?;
        Ok(project)
    }

    /// The directory of a user who has logged in with a new token. `flags` are those of
    /// `warren token create`.
    pub(super) async fn logged_in(fleet: &Fleet, name: &str, flags: &str) -> anyhow::Result<Self> {
        let mut user = Self::new(fleet, &[])?;
        let token = user.expect(0, &format!("warren token create {name} {flags} --quiet")).await?;

        let home = user.path("").display().to_string();
        user.environment = vec![("HOME", home.clone()), ("XDG_CONFIG_HOME", home)];
        let login = format!("echo {} | warren login {}", token.trim(), fleet.node(0).listen());
        user.expect(0, &login).await?;
        Ok(user)
    }

    /// A home directory on a machine that isn't a node. `make platforms` names a client-only build
    /// for it.
    pub(super) fn on_laptop() -> anyhow::Result<Self> {
        let directory = tempfile::tempdir()?;
        let config = directory.path().join(".config").display().to_string();
        let environment = vec![("DOCKER_BUILDKIT", "0".to_owned()), ("XDG_CONFIG_HOME", config)];
        let client = match std::env::var_os("WARREN_CLIENT_BIN") {
            Some(path) => path.into(),
            None => binary::warren()?.into(),
        };
        Ok(Self { directory, client, environment })
    }

    pub(super) fn path(&self, name: &str) -> PathBuf {
        self.directory.path().join(name)
    }

    pub(super) fn write(&self, name: &str, content: &str) -> anyhow::Result<()> {
        std::fs::create_dir_all(self.path(name).parent().context("a directory")?)?;
        Ok(std::fs::write(self.path(name), content)?)
    }

    /// Prepares a shell command in which `warren` is the binary under test.
    pub(super) fn command(&self, line: &str) -> anyhow::Result<Command> {
        let mut shell = Command::new("sh");
        let line = line.replacen("warren ", &format!("exec {} ", self.client.display()), 1);
        shell.args(["-c", &format!("exec 2>&1; {line}")]).envs(self.environment.clone());
        shell
            .current_dir(self.directory.path())
            .stdin(std::process::Stdio::null())
            .kill_on_drop(true);
        Ok(shell)
    }

    /// Runs a command, checks its exit code, and returns all of its output.
    pub(super) async fn expect(&self, code: i32, line: &str) -> anyhow::Result<String> {
        let output = self.command(line)?.output().await?;
        let said = String::from_utf8_lossy(&output.stdout).into_owned();
        warren_test::say(&format!("$ {line}\n{said:.3000}"));
        ensure!(output.status.code() == Some(code), "`{line}`: {}: {said}", output.status);
        Ok(said)
    }

    /// Like [`Self::expect`], for a command that must also say something.
    pub(super) async fn says(&self, code: i32, line: &str, text: &str) -> anyhow::Result<()> {
        let said = self.expect(code, line).await?;
        ensure!(said.contains(text), "`{line}` doesn't say {text:?}: {said}");
        Ok(())
    }

    pub(super) async fn json(&self, line: &str) -> anyhow::Result<Value> {
        let output = self.command(&format!("{line} --output json"))?.output().await?;
        serde_json::from_slice(&output.stdout).with_context(|| format!("{line}: {output:?}"))
    }
}
