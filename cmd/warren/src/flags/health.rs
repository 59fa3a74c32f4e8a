//! Flags for health and readiness checks. Both kinds have the same flags under different names.

use super::{parse, set};
use crate::error::{Error, Result};
use clap::Args;
use std::time::Duration;
use warren_core::spec::{HealthCheck, Probe};

/// Declares the flags of one kind of check. Their names begin with `$name`.
macro_rules! check_flags {
    (
        $(#[$doc:meta])* $flags:ident,
        $name:literal, $new:path, $heading:literal, $base:literal, $retries:literal
    ) => {
        $(#[$doc])*
        #[derive(Args, Clone, Debug, Default)]
        #[command(next_help_heading = $heading)]
        pub struct $flags {
            #[arg(id = $name, long = $name, help = $base, value_name = "none|default",
                value_parser = ["none", "default"], group = $heading)]
            base: Option<String>,
            /// Check that `GET` of this path returns a status from 200 to 399
            #[arg(id = concat!($name, "-http"), long = concat!($name, "-http"), value_name = "PORT/PATH",
                value_parser = parse::http_probe, group = $heading)]
            http: Option<Probe>,
            /// Send this header with the HTTP check, as in Host=shop.example (repeatable)
            #[arg(id = concat!($name, "-header"), long = concat!($name, "-header"),
                value_name = "NAME=VALUE", value_parser = parse::pair)]
            headers: Vec<(String, String)>,
            /// Check that this port accepts a connection
            #[arg(id = concat!($name, "-tcp"), long = concat!($name, "-tcp"), value_name = "PORT",
                value_parser = parse::tcp_probe, group = $heading)]
            tcp: Option<Probe>,
            /// Check that this command exits with 0 inside the container (no shell; quotes keep spaces)
            #[arg(id = concat!($name, "-exec"), long = concat!($name, "-exec"), value_name = "COMMAND",
                value_parser = parse::exec_probe, group = $heading)]
            exec: Option<Probe>,
            /// Check that the gRPC health service returns SERVING
            #[arg(id = concat!($name, "-grpc"), long = concat!($name, "-grpc"),
                value_name = "PORT[/SERVICE]", value_parser = parse::grpc_probe, group = $heading)]
            grpc: Option<Probe>,
            /// Interval between checks [default: 10s]
            #[arg(id = concat!($name, "-interval"), long = concat!($name, "-interval"),
                value_name = "TIME", value_parser = parse::duration)]
            interval: Option<Duration>,
            /// Timeout for one check [default: 2s]
            #[arg(id = concat!($name, "-timeout"), long = concat!($name, "-timeout"),
                value_name = "TIME", value_parser = parse::duration)]
            timeout: Option<Duration>,
            /// Ignore failures for this long after the task starts [default: --healthy-deadline]
            #[arg(id = concat!($name, "-start-period"), long = concat!($name, "-start-period"),
                value_name = "TIME", value_parser = parse::duration)]
            start_period: Option<Duration>,
            #[arg(id = concat!($name, "-retries"), long = concat!($name, "-retries"), help = $retries,
                value_name = "N")]
            retries: Option<u32>,
            /// Consecutive successes before the check passes [default: 1]
            #[arg(id = concat!($name, "-successes"), long = concat!($name, "-successes"),
                value_name = "N")]
            successes: Option<u32>,
        }

        impl $flags {
            /// Applies the flags to a check, which may exist already.
            ///
            /// # Errors
            /// A header, a time or a count is given, but there is no check that uses it.
            pub fn apply_to(&self, check: &mut Option<HealthCheck>) -> Result {
                if let Some(base) = &self.base {
                    *check = (base == "none").then(|| $new(Probe::None));
                }
                let probes = [&self.http, &self.tcp, &self.exec, &self.grpc];
                if let Some(probe) = probes.into_iter().flatten().next() {
                    check.get_or_insert_with(|| $new(probe.clone())).probe = probe.clone();
                }

                if !self.headers.is_empty() {
                    let probe = check.as_mut().map(|check| &mut check.probe);
                    let Some(Probe::Http { headers, .. }) = probe else {
                        return Err(no_http($name));
                    };
                    headers.extend(self.headers.iter().cloned());
                }

                let times = [self.interval, self.timeout, self.start_period];
                let counts = [self.retries, self.successes];
                if times.iter().all(Option::is_none) && counts.iter().all(Option::is_none) {
                    return Ok(());
                }
                let Some(check) = check.as_mut().filter(|check| check.probe != Probe::None) else {
                    return Err(no_check($name));
                };

                set(&mut check.interval, self.interval);
                set(&mut check.timeout, self.timeout);
                check.start_period = self.start_period.or(check.start_period);
                set(&mut check.retries, self.retries);
                set(&mut check.successes, self.successes);
                Ok(())
            }
        }
    };
}

check_flags!(
    /// Health check: Warren restarts an unhealthy task.
    HealthFlags,
    "health",
    HealthCheck::new,
    "Health (a failing task gets no traffic, and is restarted if it keeps failing)",
    "`default` for the HEALTHCHECK of the image, or else a connection to each named TCP port; `none` for no check",
    "Failures in a row, one per interval, before the task is restarted [default: 3]"
);
check_flags!(
    /// Readiness check: a task that is not ready gets no traffic.
    ReadyFlags,
    "ready",
    HealthCheck::readiness,
    "Readiness (an unready task gets no traffic; without these, healthy means ready)",
    "`default` for the health check; `none` if a task may get traffic as soon as it runs",
    "Failures in a row before the task gets no more traffic [default: 1]"
);

fn no_http(name: &str) -> Error {
    Error::usage(format!("--{name}-header is for an HTTP check: add --{name}-http PORT/PATH"))
}

fn no_check(name: &str) -> Error {
    Error::usage(format!(
        "--{name}-interval and the like need a check: add --{name}-http PORT/PATH, --{name}-tcp PORT, --{name}-grpc \
         PORT or --{name}-exec COMMAND"
    ))
    .hint("to give a task longer to start with its default check or its image's, raise --healthy-deadline")
}
