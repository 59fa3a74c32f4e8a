//! Health checks.

use super::TokenName;
use super::form::{As, count, is_unset, keyed, seconds};
use crate::units::Span;
use schemars::JsonSchema;
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use std::collections::BTreeMap;
use std::time::Duration;

/// A probe of a running task, and when it succeeds.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case", deny_unknown_fields)]
pub enum Probe {
    /// Passes if a `GET` request returns a status from 200 to 399.
    Http {
        /// The container's port.
        #[schemars(range(min = 1))]
        port: u16,
        /// The path and query.
        #[serde(default = "root")]
        path: String,
        /// Request headers, such as `Host`. They replace those that Warren sends.
        #[serde(default, skip_serializing_if = "is_unset")]
        #[schemars(schema_with = "keyed::<TokenName, String>")]
        headers: BTreeMap<String, String>,
    },
    /// Passes if the port accepts a connection.
    Tcp {
        /// The container's port.
        #[schemars(range(min = 1))]
        port: u16,
    },
    /// Passes if a command exits with 0 inside the container.
    Exec {
        /// The command and its arguments. There is no shell.
        command: Vec<String>,
    },
    /// Passes if `grpc.health.v1.Health/Check` returns `SERVING`.
    Grpc {
        /// The container's port.
        #[schemars(range(min = 1))]
        port: u16,
        /// The gRPC service to ask about. By default, the server as a whole.
        #[serde(default, skip_serializing_if = "is_unset")]
        service: String,
    },
    /// `true` turns the check off, including the image's `HEALTHCHECK` and the default TCP check.
    #[serde(rename = "disable", serialize_with = "write_true", deserialize_with = "read_true")]
    #[schemars(with = "bool")]
    None,
}

/// A health check: a probe, and how many results it takes to change the state.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct HealthCheck {
    /// The probe.
    #[serde(flatten)]
    pub probe: Probe,
    /// The time from the end of one probe to the start of the next, at least `100ms`.
    #[serde(with = "As::<Span>", default = "seconds::<10>")]
    pub interval: Duration,
    /// The timeout of one probe.
    #[serde(with = "As::<Span>", default = "seconds::<2>")]
    pub timeout: Duration,
    /// How long after the start failures don't count, and probes run every second. By default,
    /// `update.healthy_deadline`.
    #[serde(with = "As::<Option<Span>>", default, skip_serializing_if = "is_unset")]
    pub start_period: Option<Duration>,
    /// The number of consecutive failures after which the check fails. For readiness, the default
    /// is 1.
    #[serde(default = "count::<3>")]
    #[schemars(range(min = 1))]
    pub retries: u32,
    /// The number of consecutive successes after which the check passes again.
    #[serde(default = "count::<1>")]
    #[schemars(range(min = 1))]
    pub successes: u32,
}

impl HealthCheck {
    /// A health check with `probe` and default settings.
    #[must_use]
    pub const fn new(probe: Probe) -> Self {
        Self {
            probe,
            interval: seconds::<10>(),
            timeout: seconds::<2>(),
            start_period: None,
            retries: 3,
            successes: 1,
        }
    }

    /// A readiness check with `probe` and default settings. It fails at once, because a task that
    /// can't respond should get no traffic.
    #[must_use]
    pub fn readiness(probe: Probe) -> Self {
        Self { retries: 1, ..Self::new(probe) }
    }
}

fn root() -> String {
    "/".to_owned()
}

fn write_true<S: Serializer>(out: S) -> Result<S::Ok, S::Error> {
    out.serialize_bool(true)
}

fn read_true<'de, D: Deserializer<'de>>(from: D) -> Result<(), D::Error> {
    if !bool::deserialize(from)? {
        return Err(serde::de::Error::custom("disable can only be true"));
    }
    Ok(())
}
