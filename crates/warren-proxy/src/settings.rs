//! Parses the settings from the node process. That process is trusted but may be a different
//! version, so values are validated.

use crate::logging::Logging;
use std::num::NonZeroUsize;
use std::time::{Duration, Instant};
use warren_core::id::NodeId;
use warren_core::spec::FieldError;
use warren_dns::Options;
use warren_wire::convert::text;
use warren_wire::internal;

/// Maximum length of the string that identifies a binary and its settings.
const PROGRAM_BYTES_MAX: usize = 1_024;
/// Maximum number of sockets per DNS address. Nodes use at most four.
const WORKERS_MAX: usize = 64;
/// The longest traffic lease accepted. Leaders grant a few seconds, or more in large clusters.
const LEASE_MAX: Duration = Duration::from_secs(60);

/// A data plane's settings.
pub(crate) struct Settings {
    pub(crate) node: NodeId,
    pub(crate) program: String,
    pub(crate) logging: Logging,
    pub(crate) dns: Options,
}

impl Settings {
    /// Parses and validates the settings.
    pub(crate) fn parse(settings: internal::DataPlaneSettings) -> Result<Self, FieldError> {
        if settings.program.len() > PROGRAM_BYTES_MAX {
            let problem = format!("longer than {PROGRAM_BYTES_MAX} bytes");
            return Err(FieldError::new("settings.program", problem));
        }

        let dns = settings.dns.unwrap_or_default();
        let workers = usize::try_from(dns.workers).ok().filter(|workers| *workers <= WORKERS_MAX);
        let workers = workers.and_then(NonZeroUsize::new).ok_or_else(|| {
            FieldError::new("settings.dns.workers", format!("not a number from 1 to {WORKERS_MAX}"))
        })?;
        let upstreams = dns
            .upstreams
            .iter()
            .map(|address| text("settings.dns.upstreams", address))
            .collect::<Result<_, _>>()?;
        let local = dns
            .local_networks
            .iter()
            .map(|network| text("settings.dns.local_networks", network))
            .collect::<Result<_, _>>()?;

        Ok(Self {
            node: NodeId(settings.node_id),
            program: settings.program,
            logging: Logging {
                filter: settings.log_filter,
                json: settings.log_json,
                colors: settings.log_colors,
            },
            dns: Options {
                upstreams,
                workers,
                local,
                foreign_answers_per_second: dns.foreign_answers_per_second,
                fast_path: dns.fast_path,
            },
        })
    }
}

/// When a lease expires on this process's clock, or `None` if it already has. `monotonic` is the
/// value of `CLOCK_MONOTONIC` at `now`.
pub(crate) fn lease_end(
    lease: internal::TrafficLease,
    monotonic: Duration,
    now: Instant,
) -> Result<Option<Instant>, FieldError> {
    let left = Duration::from_nanos(lease.until_ns).saturating_sub(monotonic);
    if left > LEASE_MAX {
        let problem = format!("the lease expires in {left:?}, the maximum is {LEASE_MAX:?}");
        return Err(FieldError::new("lease.until_ns", problem));
    }
    Ok((!left.is_zero()).then(|| now + left))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn settings() -> internal::DataPlaneSettings {
        let dns = internal::DnsSettings {
            upstreams: vec!["192.0.2.1:53".to_owned()],
            workers: 2,
            local_networks: vec!["10.210.0.0/16".to_owned()],
            foreign_answers_per_second: 500,
            fast_path: true,
        };
        internal::DataPlaneSettings {
            node_id: 7,
            dns: Some(dns),
            ..internal::DataPlaneSettings::default()
        }
    }

    #[test]
    fn invalid_settings_are_rejected_by_field_name() {
        let read = Settings::parse(settings()).unwrap();
        assert_eq!((read.node, read.dns.workers.get()), (NodeId(7), 2));
        assert_eq!(read.dns.upstreams, [std::net::SocketAddr::from(([192, 0, 2, 1], 53))]);
        let refused = |change: fn(&mut internal::DnsSettings)| {
            let mut settings = settings();
            change(settings.dns.as_mut().unwrap());
            Settings::parse(settings).err().unwrap().field
        };
        assert_eq!(refused(|dns| dns.workers = 0), "settings.dns.workers");
        assert_eq!(refused(|dns| dns.workers = 65), "settings.dns.workers");
        assert_eq!(refused(|dns| dns.upstreams[0].push('x')), "settings.dns.upstreams");
        assert_eq!(refused(|dns| dns.local_networks[0].push('x')), "settings.dns.local_networks");
        let program = "x".repeat(PROGRAM_BYTES_MAX + 1);
        let long = internal::DataPlaneSettings { program, ..settings() };
        assert_eq!(Settings::parse(long).err().unwrap().field, "settings.program");
    }

    #[test]
    fn lease_expiry_uses_the_shared_monotonic_clock() {
        let (now, monotonic) = (Instant::now(), Duration::from_secs(1_000));
        let end = |seconds: u64| {
            let until_ns = u64::try_from(Duration::from_secs(seconds).as_nanos()).unwrap();
            lease_end(internal::TrafficLease { until_ns }, monotonic, now)
                .map_err(|error| error.field)
        };
        assert_eq!(end(1_003), Ok(Some(now + Duration::from_secs(3))));
        assert_eq!([end(0), end(1_000)], [Ok(None), Ok(None)]);
        assert_eq!(end(1_061), Err("lease.until_ns".to_owned()));
    }
}
