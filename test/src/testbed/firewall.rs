//! The real ufw and firewalld on a testbed's machine.

use super::{Machine, tool};
use crate::wait;
use std::time::Duration;

/// The script that `test/helpers/setup` writes.
const WITH_FIREWALLS: &str = "with-firewalls";

impl Machine {
    /// Runs a shell command that uses `ufw` or `firewall-cmd`, with or without `sudo`.
    ///
    /// # Errors
    /// The command fails.
    pub fn firewall(&self, command: &str) -> anyhow::Result<String> {
        tool::find(WITH_FIREWALLS)?;
        let directory = self.dir.to_string_lossy();
        self.namespace.run(WITH_FIREWALLS, &[&directory, &command.replace("sudo ", "")], "")
    }

    /// Starts firewalld, which runs until the testbed is removed. Docker only notices it at its
    /// next start.
    ///
    /// # Errors
    /// It doesn't start within a minute.
    pub async fn start_firewalld(&self) -> anyhow::Result<()> {
        self.firewall(
            "exec >/dev/null 2>&1
             dbus-daemon --session --fork --address $DBUS_SYSTEM_BUS_ADDRESS && firewalld --nopid",
        )?;
        let is_running = async || self.firewall("firewall-cmd --state").map(drop);
        wait::until("firewalld runs", Duration::from_secs(60), is_running).await
    }
}
