//! Health checks.

use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::time::Duration;

/// A probe of a running task, and when it succeeds.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(from = "StoredProbe", into = "StoredProbe")]
pub enum Probe {
    /// `GET path` answers 200 to 399.
    Http {
        /// The container's port.
        port: u16,
        /// The path with its query, from `/`.
        path: String,
        /// Headers of the request, as in `Host`. They replace those that Warren sends.
        headers: BTreeMap<String, String>,
    },
    /// The port accepts a connection.
    Tcp {
        /// The container's port.
        port: u16,
    },
    /// The command, run inside the container, exits with 0.
    Exec {
        /// Program and arguments.
        command: Vec<String>,
    },
    /// `grpc.health.v1.Health/Check` answers SERVING.
    Grpc {
        /// The container's port.
        port: u16,
        /// The name of the gRPC service. Empty for the whole server.
        service: String,
    },
    /// Nothing is probed. The image's health check and other defaults do not apply either.
    None,
}

/// The stored form of a [`Probe`]. Records of earlier versions have the first four variants, so those never change.
#[derive(Serialize, Deserialize)]
enum StoredProbe {
    Http { port: u16, path: String },
    Tcp { port: u16 },
    Exec { command: Vec<String> },
    Grpc { port: u16, service: String },
    None,
    HttpWithHeaders { port: u16, path: String, headers: BTreeMap<String, String> },
}

impl From<StoredProbe> for Probe {
    fn from(stored: StoredProbe) -> Self {
        match stored {
            StoredProbe::Http { port, path } => Self::Http { port, path, headers: BTreeMap::new() },
            StoredProbe::Tcp { port } => Self::Tcp { port },
            StoredProbe::Exec { command } => Self::Exec { command },
            StoredProbe::Grpc { port, service } => Self::Grpc { port, service },
            StoredProbe::None => Self::None,
            StoredProbe::HttpWithHeaders { port, path, headers } => {
                Self::Http { port, path, headers }
            }
        }
    }
}

impl From<Probe> for StoredProbe {
    fn from(probe: Probe) -> Self {
        match probe {
            Probe::Http { port, path, headers } if headers.is_empty() => Self::Http { port, path },
            Probe::Http { port, path, headers } => Self::HttpWithHeaders { port, path, headers },
            Probe::Tcp { port } => Self::Tcp { port },
            Probe::Exec { command } => Self::Exec { command },
            Probe::Grpc { port, service } => Self::Grpc { port, service },
            Probe::None => Self::None,
        }
    }
}

/// A health check: a probe, and how many results it takes to change the state.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct HealthCheck {
    /// The probe.
    pub probe: Probe,
    /// The time from the end of one probe to the start of the next. At least 100 ms. Default 10 s.
    pub interval: Duration,
    /// The timeout of one probe. More than 0. Default 2 s.
    pub timeout: Duration,
    /// The time after the start in which failures do not count and probes run every second. Default 30 s.
    pub start_period: Duration,
    /// The number of consecutive failures after which the check fails. At least 1. Default 3, and 1 for readiness.
    pub retries: u32,
    /// The number of consecutive successes after which the check passes again. At least 1. Default 1.
    pub successes: u32,
}

impl HealthCheck {
    /// A health check with `probe` and default settings.
    #[must_use]
    pub const fn new(probe: Probe) -> Self {
        Self {
            probe,
            interval: Duration::from_secs(10),
            timeout: Duration::from_secs(2),
            start_period: Duration::from_secs(30),
            retries: 3,
            successes: 1,
        }
    }

    /// A readiness check with `probe` and default settings. It fails at once, because a task that cannot answer should
    /// get no traffic.
    #[must_use]
    pub fn readiness(probe: Probe) -> Self {
        Self { retries: 1, ..Self::new(probe) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn probes_of_earlier_records_are_read_and_written_as_before() {
        // Port 80 and the path `/`; port 80; the command `a`; port 80 and no service.
        let records: [(&[u8], Probe); 4] = [
            (&[0, 80, 1, b'/'], http(&[])),
            (&[1, 80], Probe::Tcp { port: 80 }),
            (&[2, 1, 1, b'a'], Probe::Exec { command: vec!["a".to_owned()] }),
            (&[3, 80, 0], Probe::Grpc { port: 80, service: String::new() }),
        ];
        for (record, probe) in records {
            assert_eq!(postcard::from_bytes::<Probe>(record).unwrap(), probe);
            assert_eq!(postcard::to_stdvec(&probe).unwrap(), record);
        }
        for probe in [http(&[("Host", "shop.example")]), Probe::None] {
            let record = postcard::to_stdvec(&probe).unwrap();
            assert_eq!(postcard::from_bytes::<Probe>(&record).unwrap(), probe);
        }
    }

    fn http(headers: &[(&str, &str)]) -> Probe {
        let headers = headers.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned()));
        Probe::Http { port: 80, path: "/".to_owned(), headers: headers.collect() }
    }
}
