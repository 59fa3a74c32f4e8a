//! What an upgrade does on one server.

use crate::client::contexts::SshHost;
use crate::error::{Error, Exit, Result};
use crate::ssh::binary::{self, Binaries, UPLOAD};
use crate::ssh::{Report, Server};
use warren_wire::v1;

/// Where `warren install` puts the binary.
const INSTALLED: &str = "/usr/local/bin/warren";
/// Where the old binary waits until the new one has proved itself.
pub(super) const PREVIOUS: &str = "/usr/local/bin/.warren-previous";
/// Prints the ID of the node's process, or 0.
const MAIN_PID: &str = "systemctl show --property=MainPID --value warren";
/// Where the state's backups go. Their passphrase is beside them: root on a manager can read its
/// state anyway.
const BACKUPS: &str = "/var/backups/warren";

/// How to undo an upgrade by hand, for a hint.
pub(super) fn undo_hint() -> String {
    format!(
        "If Warren doesn't start on a server that has {PREVIOUS}, an upgrade was interrupted there, and \
         `sudo {PREVIOUS} install` tries its old binary"
    )
}

/// How far a server is.
pub(super) enum Progress {
    /// It runs another binary. The report is that of the uploaded one.
    Pending(Box<Report>),
    /// It runs the new binary, but the command was interrupted before that had proved itself.
    Unverified,
    Done,
}

/// A node, and the login to its server.
pub(super) struct Target {
    /// The node before the upgrade.
    pub(super) node: v1::Node,
    server: Server,
    data_dir: String,
    pub(super) progress: Progress,
}

impl Target {
    /// Checks that the login is for this node of the cluster `cluster_id`, and uploads the binary
    /// if it needs it.
    pub(super) async fn examine(
        node: &v1::Node,
        cluster_id: &str,
        login: &SshHost,
        binaries: &mut Binaries,
    ) -> Result<Self> {
        let server = Server::connect(&login.destination).await?;
        let host = server.destination();
        if server.installed_binary().await?.as_deref() != Some(INSTALLED) {
            let why = format!(
                "Warren on {host} wasn't installed by `warren install` or `warren node add`"
            );
            return Err(Error::new(Exit::Failed, why)
                .hint("upgrade its package instead: docs/guides/upgrade.md"));
        }

        // The address may belong to another machine by now.
        let Report { member, data_dir, .. } = server.report(INSTALLED, &[]).await?;
        if member.is_none_or(|member| member.cluster != cluster_id || member.node != node.id) {
            let why = format!("{host} isn't the node {}", node.hostname);
            return Err(Error::new(Exit::Failed, why)
                .hint("save the right login with `warren node add USER@HOST`"));
        }

        let mut target = Self { node: node.clone(), server, data_dir, progress: Progress::Done };
        let running = target.running_binary().await?;
        let binary = binaries.for_server(&target.server).await?;
        if binary.is_at(&target.server, &running).await? {
            // A leftover old binary means that an upgrade was interrupted before its health check.
            // But if it's this same binary, somebody has restored it by hand.
            let has_previous =
                target.server.try_run(&format!("test -e {PREVIOUS}"), &[]).await?.is_success;
            if has_previous && !binary.is_at(&target.server, PREVIOUS).await? {
                target.progress = Progress::Unverified;
            }
            return Ok(target);
        }

        binary.upload(&target.server).await?;
        let upload = target.server.report(UPLOAD, &[]).await;
        if upload.is_err() {
            target.remove_upload().await;
        }
        target.progress = Progress::Pending(Box::new(upload?));
        Ok(target)
    }

    /// Whether the new binary has a higher feature level than the old one.
    pub(super) fn raises_level(&self) -> bool {
        let Progress::Pending(upload) = &self.progress else { return false };
        upload.feature_level > self.node.feature_level
    }

    pub(super) fn destination(&self) -> &str {
        self.server.destination()
    }

    /// The node and its two versions, as a line of the plan.
    pub(super) fn describe_change(&self) -> String {
        let v1::Node { hostname, version: old, .. } = &self.node;
        let new =
            if let Progress::Pending(upload) = &self.progress { &upload.version } else { old };
        if new == old {
            format!("{hostname}: {old} → another build of it")
        } else {
            format!("{hostname}: {old} → {new}")
        }
    }

    /// The ID of the node's process. `None` if systemd isn't running one.
    pub(super) async fn main_pid(&self) -> Result<Option<u32>> {
        let printed = self.server.run(MAIN_PID, &[]).await?;
        Ok(printed.parse().ok().filter(|id| *id != 0))
    }

    /// The path of the binary that the node runs. After an interrupted upgrade, the installed one
    /// may be newer.
    async fn running_binary(&self) -> Result<String> {
        let process = self.main_pid().await?.ok_or_else(|| {
            Error::new(
                Exit::Failed,
                format!("systemd isn't running Warren on {}", self.destination()),
            )
            .hint("run `sudo warren install` there, and then this command again")
        })?;
        Ok(format!("/proc/{process}/exe"))
    }

    /// Backs up the cluster's state with the binary that runs it, and returns where the file is.
    pub(super) async fn back_up_state(&self) -> Result<String> {
        let passphrase = format!("{BACKUPS}/passphrase");
        let create = format!(
            "umask 077 && mkdir -p {BACKUPS} && {{ [ -s {passphrase} ] || head -c 24 /dev/urandom | base64 >{passphrase}; }}"
        );
        self.server.run(&create, &[]).await?;

        let time = jiff::Timestamp::now().strftime("%Y%m%d-%H%M%S");
        let file = format!("{BACKUPS}/before-upgrade-{time}");
        // Root may have logins of its own, which the data directory overrules.
        let words = [
            "cluster",
            "backup",
            &file,
            "--passphrase-file",
            &passphrase,
            "--data-dir",
            &self.data_dir,
        ];
        let backed_up = self.server.warren(&self.running_binary().await?, &words, "").await;
        backed_up.map_err(|error| {
            let why = format!(
                "nothing was upgraded, because the state couldn't be backed up {}",
                error.message
            );
            Error::new(Exit::Failed, why)
        })?;
        Ok(format!("{}:{file}", self.node.hostname))
    }

    pub(super) async fn save_old_binary(&self) -> Result {
        let running = self.running_binary().await?;
        let part = format!("{PREVIOUS}.part");
        let script = format!(
            "cp {running} {part} && chmod 755 {part} && sync {part} && mv -f {part} {PREVIOUS}"
        );
        self.server.run(&script, &[]).await.map(drop)
    }

    /// Returns once the node has started, or has failed to.
    pub(super) async fn install_new_binary(&self) -> Result {
        self.install(UPLOAD).await
    }

    /// Like [`Self::install_new_binary`].
    pub(super) async fn install_old_binary(&self) -> Result {
        self.install(PREVIOUS).await
    }

    async fn install(&self, binary: &str) -> Result {
        // If the unit is stuck in its start, a new start would only wait for that one. So cancel
        // it.
        let script = format!(
            "systemctl is-active --quiet warren || systemctl stop warren; {binary} install"
        );
        self.server.run(&script, &[]).await?;

        let running = self.running_binary().await?;
        let compare = format!(r#"[ "$(sha256sum <{binary})" = "$(sha256sum <{running})" ]"#);
        if !self.server.try_run(&compare, &[]).await?.is_success {
            return Err(Error::new(
                Exit::Failed,
                "systemd starts another binary: see `systemctl cat warren`",
            ));
        }
        Ok(())
    }

    /// If this fails, the next upgrade overwrites the file.
    pub(super) async fn remove_old_binary(&self) {
        let _ = self.server.try_run(&format!("rm -f {PREVIOUS}"), &[]).await;
    }

    pub(super) async fn remove_upload(&self) {
        binary::remove_upload(&self.server).await;
    }
}
