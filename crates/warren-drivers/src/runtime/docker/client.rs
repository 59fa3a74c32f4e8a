//! Calls the engine with a timeout, and translates its errors.

use crate::runtime::{RuntimeError, RuntimeInfo, RuntimeKind, Scope, label};
use bollard::ClientVersion;
use bollard::errors::Error;
use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::Duration;
use warren_core::units::{Bytes, MilliCpu};
use warren_outbound::causes::with_causes;

/// The timeout for read-only calls. An engine responds in milliseconds, or in seconds if its
/// machine is swapping.
pub(super) const READ_TIMEOUT: Duration = Duration::from_secs(15);

/// The timeout for mutating calls. On a busy machine, setting up a container's network takes
/// seconds.
pub(super) const CHANGE_TIMEOUT: Duration = Duration::from_secs(60);

/// The timeout for calls that the engine forwards to a registry.
pub(super) const REGISTRY_TIMEOUT: Duration = Duration::from_secs(60);

/// bollard's own timeout, long enough never to matter, since each call here has its own.
const TRANSPORT_SECS: u64 = 24 * 3600;

/// The API version of Docker 20.10, the oldest that has everything Warren needs.
const OLDEST_API: (usize, usize) = (1, 41);

/// A client for one engine. Every request opens a new connection, so it keeps working after the
/// engine restarts.
#[derive(Clone, Debug)]
pub(super) struct Client {
    pub(super) docker: bollard::Docker,
    name: String,
    /// Whether a container of the engine has been seen in this machine's `/proc`.
    pub(super) is_local: Arc<AtomicBool>,
}

impl Client {
    pub(super) async fn connect(endpoint: &str) -> Result<Self, RuntimeError> {
        let name = format!("docker at {endpoint}");
        let unavailable = |error: Error| RuntimeError::Unavailable {
            runtime: name.clone(),
            why: format!(
                "{}; check that Docker runs, and that this user may use its socket",
                with_causes(&error)
            ),
        };

        let version = bollard::API_DEFAULT_VERSION;
        let docker = if endpoint.starts_with("unix://") {
            bollard::Docker::connect_with_unix(endpoint, TRANSPORT_SECS, version)
        } else {
            bollard::Docker::connect_with_http(endpoint, TRANSPORT_SECS, version)
        };
        let negotiation = docker.map_err(unavailable)?.negotiate_version();
        let docker = tokio::time::timeout(READ_TIMEOUT, negotiation)
            .await
            .map_err(|_| timeout("asking the engine for its version", READ_TIMEOUT))?
            .map_err(unavailable)?;

        let ClientVersion { major_version, minor_version } = docker.client_version();
        if (major_version, minor_version) < OLDEST_API {
            return Err(RuntimeError::Refused {
                what: name,
                why: format!(
                    "it has API version {major_version}.{minor_version}, and Warren needs 1.41: \
                     upgrade to Docker 20.10 or newer"
                ),
            });
        }

        Ok(Self { docker, name, is_local: Arc::default() })
    }

    /// Awaits a call for at most `limit`. Errors mention `what`.
    pub(super) async fn call<T>(
        &self,
        what: &str,
        limit: Duration,
        call: impl Future<Output = Result<T, Error>>,
    ) -> Result<T, RuntimeError> {
        match tokio::time::timeout(limit, call).await {
            Ok(Ok(response)) => Ok(response),
            Ok(Err(error)) => Err(self.translate(what, &error)),
            Err(_) => Err(timeout(what, limit)),
        }
    }

    /// Translates an engine error. `what` names the object of the call.
    pub(super) fn translate(&self, what: &str, error: &Error) -> RuntimeError {
        let Error::DockerResponseServerError { status_code, message } = error else {
            return self.unavailable(with_causes(error));
        };
        let what = what.to_owned();
        let why = message.trim().to_owned();
        match status_code {
            404 => RuntimeError::NotFound { what },
            409 => RuntimeError::Conflict { what, why },
            _ if mentions(&why, TAKEN) => RuntimeError::Conflict { what, why },
            400..=499 => RuntimeError::Refused { what, why },
            _ if mentions(&why, BAD_SETTINGS) => RuntimeError::Refused { what, why },
            _ => self.unavailable(why),
        }
    }

    /// Like [`translate`](Self::translate), for the creation or the start of a container.
    ///
    /// A working engine can be unable ever to start one again, as when a forced shutdown has left
    /// its containerd task behind. That counts as a conflict, so the task is replaced after a few
    /// retries. An outage is retried for ever.
    pub(super) fn translate_start(&self, what: &str, error: &Error) -> RuntimeError {
        // A stopped container refers to its network by ID, so it can never start again once that's
        // been pruned.
        if let Error::DockerResponseServerError { status_code: 404, message } = error
            && message.contains("network ")
            && message.contains("not found")
        {
            return RuntimeError::Conflict { what: what.to_owned(), why: message.clone() };
        }

        let has_responded =
            matches!(error, Error::DockerResponseServerError { status_code: 500, .. });
        match self.translate(what, error) {
            RuntimeError::Unavailable { why, .. } if has_responded && !mentions(&why, OUTAGE) => {
                RuntimeError::Conflict { what: what.to_owned(), why }
            }
            other => other,
        }
    }

    /// Returns [`translate`](Self::translate) as a function, for the errors of a stream that
    /// outlives this borrow.
    pub(super) fn translator(
        &self,
        what: String,
    ) -> impl Fn(&Error) -> RuntimeError + Send + 'static {
        let client = self.clone();
        move |error| client.translate(&what, error)
    }

    /// The error for an engine that doesn't respond, or reports an internal failure.
    pub(super) fn unavailable(&self, why: String) -> RuntimeError {
        RuntimeError::Unavailable { runtime: self.name.clone(), why }
    }

    pub(super) async fn info(&self) -> Result<RuntimeInfo, RuntimeError> {
        let info =
            self.call("asking the engine what it is", READ_TIMEOUT, self.docker.info()).await?;
        let version = self
            .call("asking the engine for its version", READ_TIMEOUT, self.docker.version())
            .await?;
        if let Some(why) = super::support::unsupported_reason(&version, &info) {
            return Err(RuntimeError::Refused { what: self.name.clone(), why });
        }

        let ClientVersion { major_version, minor_version } = self.docker.client_version();
        let cpus = info.ncpu.and_then(|cpus| u32::try_from(cpus).ok()).unwrap_or_default();
        let architecture = info.architecture.unwrap_or_default();
        Ok(RuntimeInfo {
            kind: RuntimeKind::Docker,
            version: format!(
                "{} (API {major_version}.{minor_version})",
                info.server_version.unwrap_or_default()
            ),
            cpus: MilliCpu(cpus.saturating_mul(1000)),
            memory: Bytes(info.mem_total.and_then(|n| u64::try_from(n).ok()).unwrap_or_default()),
            platform: format!(
                "{}/{}",
                info.os_type.as_deref().unwrap_or("linux"),
                crate::runtime::info::platform_arch(&architecture)
            ),
            hostname: info.name.unwrap_or_default(),
            data_root: info.docker_root_dir.map(Into::into),
        })
    }
}

/// A filter for objects with the labels of this scope.
pub(super) fn scope_filter(scope: &Scope) -> HashMap<String, Vec<String>> {
    let labels = vec![
        format!("{}={}", label::CLUSTER, scope.cluster),
        format!("{}={}", label::NODE, scope.node),
    ];
    HashMap::from([("label".to_owned(), labels)])
}

pub(super) fn timeout(what: &str, after: Duration) -> RuntimeError {
    RuntimeError::Timeout { what: what.to_owned(), after }
}

/// Messages that mean that something else uses the requested resource. The status code does not
/// tell: it is 403 for an address in use, 500 for a host port in use, and 400 for a name that two
/// networks have.
const TAKEN: &str = "address already in use|port is already allocated|is ambiguous";
/// Faults of containerd or of the machine, which another container would run into too.
const OUTAGE: &str = "connection|unavailable|deadline exceeded|context canceled|no space left";
/// Faults of the container's own settings, which the engine reports as internal errors.
const BAD_SETTINGS: &str = "unable to find user|unable to find group|error during container init|unable to apply caps|\
    error gathering device|could not select device driver|invalid --security-opt|seccomp profile";

/// Whether the message contains one of the `|`-separated phrases, in any case.
fn mentions(message: &str, phrases: &str) -> bool {
    let message = message.to_ascii_lowercase();
    phrases.split('|').any(|phrase| message.contains(phrase))
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

    #[tokio::test]
    async fn requests_name_the_negotiated_version() {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let endpoint = format!("tcp://{}", listener.local_addr().unwrap());
        let respond = async || {
            let (mut stream, _) = listener.accept().await.unwrap();
            let mut request = String::new();
            while !request.ends_with("\r\n\r\n") {
                request.push(stream.read_u8().await.unwrap().into());
            }
            stream.write_all(b"HTTP/1.0 200 OK\r\n\r\n{\"ApiVersion\":\"1.44\"}").await.unwrap();
            request
        };

        let (client, _) = tokio::join!(Client::connect(&endpoint), respond());
        let client = client.unwrap();
        let (_, request) = tokio::join!(client.docker.info(), respond());
        assert!(request.starts_with("GET /v1.44/info "), "{request}");
    }
}
