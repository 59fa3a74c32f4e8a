//! Probes a running task once. `warren_core::converge::health` decides what the results of several
//! probes mean.

mod exec;
mod grpc;
mod http;
pub(crate) mod tcp;

use crate::metrics::warren_probe_seconds;
use crate::runtime::{ContainerKey, ContainerRuntime};
use std::fmt;
use std::net::{Ipv4Addr, SocketAddr};
use std::time::{Duration, Instant};
use warren_core::spec::Probe;

/// Maximum length of a failure reason. It's shown on one line and stored in events.
pub const REASON_BYTES_MAX: usize = 256;

/// The result of one probe.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum ProbeOutcome {
    /// The probe succeeded.
    Pass,
    /// The probe failed, with a short reason of at most [`REASON_BYTES_MAX`] bytes.
    Fail(String),
}

impl ProbeOutcome {
    /// Whether the probe succeeded.
    #[must_use]
    pub const fn passed(&self) -> bool {
        match self {
            Self::Pass => true,
            Self::Fail(_) => false,
        }
    }
}

/// The task to probe.
#[derive(Clone, Copy)]
pub struct Target<'a> {
    /// The task's address.
    pub address: Ipv4Addr,
    /// The task's container, for probes that run a command.
    pub container: &'a ContainerKey,
    /// The runtime of that container.
    pub runtime: &'a dyn ContainerRuntime,
}

impl fmt::Debug for Target<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Target")
            .field("address", &self.address)
            .field("container", &self.container)
            .finish_non_exhaustive()
    }
}

impl Target<'_> {
    fn port(&self, port: u16) -> SocketAddr {
        SocketAddr::from((self.address, port))
    }
}

/// Runs a probe once. It fails if it takes longer than `timeout`.
pub async fn probe(probe: &Probe, timeout: Duration, target: Target<'_>) -> ProbeOutcome {
    let started_at = Instant::now();
    let mut started_command = None;
    let check = async {
        match probe {
            Probe::Http { port, path, headers } => {
                http::check(target.port(*port), path, headers).await
            }
            Probe::Tcp { port } => tcp::check(target.port(*port)).await,
            Probe::Exec { command } => exec::check(target, command, &mut started_command).await,
            Probe::Grpc { port, service } => grpc::check(target.port(*port), service).await,
            Probe::None => Ok(()),
        }
    };

    let outcome = match tokio::time::timeout(timeout, check).await {
        Ok(Ok(())) => ProbeOutcome::Pass,
        Ok(Err(reason)) => ProbeOutcome::Fail(truncate(reason)),
        Err(_) => {
            // Otherwise, hung checks would pile up until the task has no processes or memory left.
            if let Some(command) = &started_command {
                command.kill().await;
            }
            ProbeOutcome::Fail(format!(
                "no response within {}",
                humantime::format_duration(timeout)
            ))
        }
    };

    let result = if outcome.passed() { "pass" } else { "fail" };
    warren_probe_seconds(kind(probe), result).record(started_at.elapsed());
    outcome
}

const fn kind(probe: &Probe) -> &'static str {
    match probe {
        Probe::Http { .. } => "http",
        Probe::Tcp { .. } => "tcp",
        Probe::Exec { .. } => "exec",
        Probe::Grpc { .. } => "grpc",
        Probe::None => "none",
    }
}

fn truncate(mut reason: String) -> String {
    reason.truncate(reason.floor_char_boundary(REASON_BYTES_MAX));
    reason
}

#[cfg(test)]
mod tests;
