//! Flags for the health check.

use super::{parse, set};
use crate::error::{Error, Result};
use clap::Args;
use std::time::Duration;
use warren_core::spec::{HealthCheck, Probe};

/// Health check: Warren restarts an unhealthy task.
#[derive(Args, Clone, Debug, Default)]
#[command(
    next_help_heading = "Health (a failing task gets no traffic, and is restarted if it keeps failing)"
)]
pub struct HealthFlags {
    /// `default` for the HEALTHCHECK of the image, or else a connection to each named TCP port;
    /// `none` for no check
    #[arg(long, value_name = "none|default", value_parser = ["none", "default"], group = "probe")]
    health: Option<String>,
    /// Check that `GET` of this path returns a status from 200 to 399
    #[arg(long, value_name = "PORT/PATH", value_parser = parse::http_probe, group = "probe")]
    health_http: Option<Probe>,
    /// Send this header with the HTTP check, as in Host=shop.example (repeatable)
    #[arg(long, value_name = "NAME=VALUE", value_parser = parse::pair)]
    health_header: Vec<(String, String)>,
    /// Check that this port accepts a connection
    #[arg(long, value_name = "PORT", value_parser = parse::tcp_probe, group = "probe")]
    health_tcp: Option<Probe>,
    /// Check that this command exits with 0 inside the container (no shell; quotes keep spaces)
    #[arg(long, value_name = "COMMAND", value_parser = parse::exec_probe, group = "probe")]
    health_exec: Option<Probe>,
    /// Check that the gRPC health service returns SERVING
    #[arg(long, value_name = "PORT[/SERVICE]", value_parser = parse::grpc_probe, group = "probe")]
    health_grpc: Option<Probe>,
    /// Interval between checks [default: 10s]
    #[arg(long, value_name = "TIME", value_parser = parse::duration)]
    health_interval: Option<Duration>,
    /// Timeout for one check [default: 2s]
    #[arg(long, value_name = "TIME", value_parser = parse::duration)]
    health_timeout: Option<Duration>,
    /// Ignore failures for this long after the task starts [default: --healthy-deadline]
    #[arg(long, value_name = "TIME", value_parser = parse::duration)]
    health_start_period: Option<Duration>,
    /// Failures in a row, one per interval, before the task is restarted [default: 3]
    #[arg(long, value_name = "N")]
    health_retries: Option<u32>,
}

impl HealthFlags {
    /// Applies the flags to a check, which may exist already.
    ///
    /// # Errors
    /// A header, a time or a count is given, but there is no check that uses it.
    pub fn apply_to(&self, check: &mut Option<HealthCheck>) -> Result {
        if let Some(health) = &self.health {
            // `none` is stored as a check without a probe. Any other value clears the setting.
            *check = (health == "none").then(|| HealthCheck::new(Probe::None));
        }
        let probes = [&self.health_http, &self.health_tcp, &self.health_exec, &self.health_grpc];
        if let Some(probe) = probes.into_iter().flatten().next() {
            match check {
                Some(check) => check.probe = probe.clone(),
                None => *check = Some(HealthCheck::new(probe.clone())),
            }
        }

        if !self.health_header.is_empty() {
            let probe = check.as_mut().map(|check| &mut check.probe);
            let Some(Probe::Http { headers, .. }) = probe else {
                let why = "--health-header is for an HTTP check: add --health-http PORT/PATH";
                return Err(Error::usage(why));
            };
            headers.extend(self.health_header.iter().cloned());
        }

        let times = [self.health_interval, self.health_timeout, self.health_start_period];
        if times.iter().all(Option::is_none) && self.health_retries.is_none() {
            return Ok(());
        }
        let Some(check) = check.as_mut().filter(|check| check.probe != Probe::None) else {
            return Err(no_check());
        };

        set(&mut check.interval, self.health_interval);
        set(&mut check.timeout, self.health_timeout);
        check.start_period = self.health_start_period.or(check.start_period);
        set(&mut check.retries, self.health_retries);
        Ok(())
    }
}

fn no_check() -> Error {
    Error::usage(
        "--health-interval and the like need a check: add --health-http PORT/PATH, --health-tcp PORT, --health-grpc \
         PORT or --health-exec COMMAND",
    )
    .hint("to give a task longer to start with its default check or its image's, raise --healthy-deadline")
}
