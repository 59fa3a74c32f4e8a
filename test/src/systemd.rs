//! A machine that runs systemd: a container with read-only access to the host's binaries, sharing
//! nothing else.

use std::path::Path;
use std::process::Stdio;
use std::time::Duration;

use anyhow::{Context as _, ensure};

use crate::cluster::Said;
use crate::wait;

/// The path of systemd on Debian and similar systems.
const SYSTEMD: &str = "/lib/systemd/systemd";
/// The boot timeout. Booting normally takes a second, but longer on a busy machine.
const BOOT_TIME_MAX: Duration = Duration::from_secs(60);
/// The command timeout. The slowest commands wait for a unit to start or stop.
const COMMAND_TIME_MAX: Duration = Duration::from_secs(180);

/// A running machine. Dropping the value removes it and everything in it.
pub struct Machine {
    name: String,
}

impl Machine {
    /// Boots a machine with the `warren` binary at `/opt/warren` and `web` at `/opt/web`. An inner
    /// `Err` says why this host can't run one.
    ///
    /// # Errors
    /// The machine does not boot in time.
    pub async fn boot(warren: &Path, web: &Path) -> anyhow::Result<Result<Self, String>> {
        if !Path::new(SYSTEMD).exists() {
            return Ok(Err(format!("there is no {SYSTEMD}")));
        }
        if docker(&["info", "--format", "{{.ServerVersion}}"])
            .await
            .is_ok_and(|said| said.code != Some(0))
        {
            return Ok(Err("Docker isn't running".to_owned()));
        }
        let root = tempfile::Builder::new().prefix("warren-test-systemd-").tempdir()?;
        let name = root.path().file_name().unwrap_or_default().to_string_lossy().to_lowercase();
        let machine = Self { name };
        furnish(root.path())?;
        let tar = root.path().with_extension("tar");
        let packed = command("tar", &["-C", text(root.path())?, "-cf", text(&tar)?, "."]).await;
        let imported = docker(&["import", text(&tar)?, &machine.name]).await;
        std::fs::remove_file(&tar)?;
        packed?.well("tar")?;
        imported?.well("docker import")?;
        let mount =
            |path: &Path, at: &str| Ok::<_, anyhow::Error>(format!("{}:{at}:ro", text(path)?));
        let started = docker(&[
            "run",
            "--detach",
            "--name",
            &machine.name,
            "--env",
            "container=docker",
            "--cap-add",
            "SYS_PTRACE",
            "--cap-add",
            "SYS_ADMIN",
            "--cap-add",
            "NET_ADMIN",
            "--security-opt",
            "seccomp=unconfined",
            "--security-opt",
            "apparmor=unconfined",
            "--tmpfs",
            "/run",
            "--tmpfs",
            "/tmp",
            "--tmpfs",
            "/usr/local:exec",
            "--volume",
            "/usr:/usr:ro",
            "--volume",
            cgroup_volume(),
            "--volume",
            &mount(warren, "/opt/warren")?,
            "--volume",
            &mount(web, "/opt/web")?,
            "--entrypoint",
            SYSTEMD,
            &machine.name,
            "--system",
            "--unit=basic.target",
        ])
        .await?;
        started.well("docker run")?;
        wait::until("systemd is up", BOOT_TIME_MAX, async || {
            let said = machine.run(&["systemctl", "is-system-running"]).await?;
            ensure!(said.out.trim() == "running", "{said:?}");
            Ok(())
        })
        .await?;
        Ok(Ok(machine))
    }

    /// Runs a command in the machine and returns the result.
    ///
    /// # Errors
    /// The command does not end in time.
    pub async fn run(&self, words: &[&str]) -> anyhow::Result<Said> {
        docker(&[&["exec", &self.name][..], words].concat()).await
    }

    /// Runs a command that must succeed. Returns its standard output.
    ///
    /// # Errors
    /// The command fails. The message contains its output.
    pub async fn ok(&self, words: &[&str]) -> anyhow::Result<String> {
        let said = self.run(words).await?;
        said.well(&words.join(" "))?;
        Ok(said.out)
    }
}

impl Drop for Machine {
    fn drop(&mut self) {
        for words in [["rm", "--force", "--volumes"].as_slice(), &["rmi", "--force"]] {
            let _ = std::process::Command::new("docker")
                .args(words)
                .arg(&self.name)
                .stdout(Stdio::null())
                .stderr(Stdio::null())
                .status();
        }
    }
}

impl Said {
    fn well(&self, what: &str) -> anyhow::Result<()> {
        ensure!(self.code == Some(0), "{what} failed: {self:#?}");
        Ok(())
    }
}

/// systemd writes to the hierarchies of cgroup v1. They're submounts, which `ro` includes since
/// Docker 25.
fn cgroup_volume() -> &'static str {
    if Path::new("/sys/fs/cgroup/cgroup.controllers").exists() {
        return "/sys/fs/cgroup:/sys/fs/cgroup:ro";
    }
    "/sys/fs/cgroup:/sys/fs/cgroup"
}

/// Creates what a machine needs besides binaries: directories, links to the binaries, and the root
/// user.
fn furnish(root: &Path) -> anyhow::Result<()> {
    use std::os::unix::fs::symlink;
    for dir in ["etc", "proc", "sys", "dev", "run", "tmp", "var/lib", "root", "usr"] {
        std::fs::create_dir_all(root.join(dir))?;
    }
    for dir in ["bin", "sbin", "lib", "lib64"] {
        symlink(format!("usr/{dir}"), root.join(dir))?;
    }
    std::fs::write(root.join("etc/passwd"), "root:x:0:0:root:/root:/bin/sh\n")?;
    std::fs::write(root.join("etc/group"), "root:x:0:\n")?;
    // The file is empty, so systemd creates an id at the first boot.
    std::fs::write(root.join("etc/machine-id"), "")?;
    Ok(())
}

async fn docker(words: &[&str]) -> anyhow::Result<Said> {
    command("docker", words).await
}

async fn command(program: &str, words: &[&str]) -> anyhow::Result<Said> {
    let mut command = tokio::process::Command::new(program);
    let output = command.args(words).stdin(Stdio::null()).kill_on_drop(true).output();
    let output = tokio::time::timeout(COMMAND_TIME_MAX, output);
    let output = output.await.with_context(|| format!("{program} {words:?} did not end"))??;
    Ok(Said {
        code: output.status.code(),
        out: String::from_utf8_lossy(&output.stdout).into_owned(),
        talk: String::from_utf8_lossy(&output.stderr).into_owned(),
    })
}

fn text(path: &Path) -> anyhow::Result<&str> {
    path.to_str().context("the path is UTF-8")
}
