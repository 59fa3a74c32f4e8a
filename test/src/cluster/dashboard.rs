//! The dashboard that `warren dashboard` serves to one person.

use std::time::Duration;

use anyhow::Context as _;
use tokio::io::{AsyncBufReadExt as _, BufReader, Lines};
use tokio::process::{Child, ChildStdout};
use tokio::time::timeout;

use super::Node;

/// How long to wait for a link. The command only has to fetch its user's permissions from the
/// cluster.
const LINK_TIME_MAX: Duration = Duration::from_secs(60);

/// A running `warren dashboard`, stopped on drop.
pub struct Dashboard {
    child: Child,
    printed: Lines<BufReader<ChildStdout>>,
}

impl Node {
    /// Starts `warren dashboard` for the user of this test.
    ///
    /// # Errors
    /// The program cannot be started.
    pub fn dashboard(&self) -> anyhow::Result<Dashboard> {
        let mut child = self.spawn(&["dashboard", "--no-browser"])?;
        let printed = child.stdout.take().context("it has an output")?;
        Ok(Dashboard { child, printed: BufReader::new(printed).lines() })
    }
}

impl Dashboard {
    /// The link that the command prints. It works only once.
    ///
    /// # Errors
    /// The command prints no link.
    pub async fn link(&mut self) -> anyhow::Result<String> {
        let line = timeout(LINK_TIME_MAX, self.printed.next_line()).await;
        let line = line.context("`warren dashboard` prints no link in time")??;
        line.context("`warren dashboard` has ended")
    }

    /// The PID, as a name in `/proc`.
    ///
    /// # Errors
    /// The command has ended.
    pub fn pid(&self) -> anyhow::Result<String> {
        Ok(self.child.id().context("`warren dashboard` has ended")?.to_string())
    }
}
