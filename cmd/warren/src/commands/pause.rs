//! The hidden command that a node starts for the pause of a snapshot.

use crate::error::Result;
use clap::Args;
use std::time::Duration;
use warren_drivers::runtime::docker::hold_paused;

/// Pause containers until standard input ends
#[derive(Args, Debug)]
pub struct Pause {
    /// Address of the Docker engine
    endpoint: String,
    /// Maximum length of the pause, in milliseconds
    limit_ms: u64,
    /// IDs of the containers
    containers: Vec<String>,
}

impl Pause {
    /// Runs the command.
    ///
    /// # Errors
    /// None: the node reads the result from standard output.
    pub async fn run(self) -> Result {
        hold_paused(&self.endpoint, Duration::from_millis(self.limit_ms), &self.containers).await;
        Ok(())
    }
}
