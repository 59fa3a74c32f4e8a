//! The flags of the commands that wait for their work.

use clap::Args;
use std::time::{Duration, Instant};

/// Whether and how long to wait.
#[derive(Args, Clone, Debug, Default)]
#[command(next_help_heading = "Waiting")]
pub struct WaitArgs {
    /// Return immediately and let the work continue in the background
    #[arg(long, short)]
    pub detach: bool,
    /// Wait until the work is done (default)
    #[arg(long, conflicts_with = "detach")]
    pub wait: bool,
    /// Also wait for the probation after an update, and fail if it's rolled back then
    #[arg(long, conflicts_with = "detach")]
    pub wait_probation: bool,
    /// Stop waiting after this time; the work continues (exit code 4) [default: 10m, no limit for a
    /// rollout]
    #[arg(long, value_name = "TIME", value_parser = crate::flags::parse::duration,
        conflicts_with = "detach")]
    pub wait_timeout: Option<Duration>,
    /// When the first of several waits that share a timeout began.
    #[arg(skip)]
    pub started_at: Option<Instant>,
    /// What to do if an HTTPS hostname has no certificate.
    #[arg(skip)]
    pub missing_certificate: MissingCertificate,
}

/// What a command does if an HTTPS hostname has no certificate, as is usual until its DNS records
/// have moved.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum MissingCertificate {
    /// Say so and go on, because a restart, a restore or an adoption mustn't stop halfway for that.
    #[default]
    Warn,
    /// Wait for the certificate, and fail without one.
    Await,
}

/// How long a command waits for tasks by default.
pub const WAIT_TIMEOUT: Duration = Duration::from_secs(600);

impl WaitArgs {
    /// The arguments for several waits, one after the other, that begin now unless they already
    /// have. `--wait-timeout` limits all of them together.
    pub fn with_shared_timeout(&self) -> Self {
        Self { started_at: Some(self.started_at.unwrap_or_else(Instant::now)), ..self.clone() }
    }

    /// The arguments for a command that declares routes, and so hasn't succeeded until they work.
    pub fn awaiting_certificates(&self) -> Self {
        Self { missing_certificate: MissingCertificate::Await, ..self.clone() }
    }

    /// What is left of `--wait-timeout`.
    pub fn left(&self) -> Option<Duration> {
        let elapsed = self.started_at.map_or(Duration::ZERO, |started_at| started_at.elapsed());
        self.wait_timeout.map(|limit| limit.saturating_sub(elapsed))
    }

    /// Returns at the end of `--wait-timeout`, or on Ctrl-C.
    pub async fn interruption(&self) {
        tokio::select! {
            () = tokio::time::sleep(self.left().unwrap_or(Duration::MAX)) => {}
            _ = tokio::signal::ctrl_c() => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn consecutive_waits_share_one_timeout() {
        let limit = Some(Duration::from_secs(60));
        let wait = WaitArgs { wait_timeout: limit, ..WaitArgs::default() };
        assert_eq!(wait.left(), limit);
        let started_at = Instant::now().checked_sub(Duration::from_secs(61));
        assert!(started_at.is_some() && wait.with_shared_timeout().started_at.is_some());

        let expired = WaitArgs { started_at, ..wait };
        assert_eq!(expired.left(), Some(Duration::ZERO));
        assert_eq!(expired.with_shared_timeout().left(), Some(Duration::ZERO));
    }
}
