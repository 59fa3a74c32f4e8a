//! How the agent opens the container runtime, and how it converts containers and errors to core's
//! types.

use futures::future::BoxFuture;
use std::sync::Arc;
use std::time::{Duration, SystemTime};
use warren_core::converge::{self, ContainerState, Failure, FailureKind};
use warren_core::spec::ServiceName;
use warren_drivers::runtime::{
    Container, ContainerKey, ContainerRuntime, Login, RuntimeError, Scope,
};
use warren_wire::internal::Credentials;

/// A task's container, for requests that name the task.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct TaskContainer {
    pub(crate) container: ContainerKey,
    pub(crate) service: ServiceName,
    /// The task's display name, such as `web.3`.
    pub(crate) title: String,
    /// The current run, or `None` while the task isn't running.
    pub(crate) run: Option<u64>,
    /// Whether it has had its only start, because it belongs to a job or a command.
    pub(crate) is_spent: bool,
}

pub(crate) use warren_drivers::runtime::unix_nanos;

/// Opens the container runtime for a cluster and a node. The agent calls this again if the runtime
/// stops responding.
pub type OpenRuntime = Box<
    dyn Fn(Scope) -> BoxFuture<'static, Result<Arc<dyn ContainerRuntime>, RuntimeError>>
        + Send
        + Sync,
>;

/// Converts a login from the leader.
pub(crate) fn login(Credentials { host, username, password }: Credentials) -> Login {
    Login { host, username, password: password.into() }
}

/// `runtime`, with the cluster's login for a registry if there is one.
pub(crate) async fn logged_in(
    runtime: &Arc<dyn ContainerRuntime>,
    credentials: Option<Credentials>,
) -> Result<Arc<dyn ContainerRuntime>, RuntimeError> {
    let Some(credentials) = credentials else { return Ok(Arc::clone(runtime)) };
    Ok(runtime.with_login(login(credentials)).await?.unwrap_or_else(|| Arc::clone(runtime)))
}

/// Applies a timeout to a runtime call. The error names the call.
pub(crate) async fn with_timeout<T>(
    what: &'static str,
    limit: Duration,
    work: impl Future<Output = Result<T, RuntimeError>>,
) -> Result<T, RuntimeError> {
    let timed_out = |_| RuntimeError::Timeout { what: what.to_owned(), after: limit };
    tokio::time::timeout(limit, work).await.map_err(timed_out)?
}

/// Converts a container to core's type.
pub(crate) fn container(listed: &Container) -> converge::Container {
    converge::Container {
        key: listed.id.clone(),
        task: listed.labels.task,
        service: listed.labels.service_id,
        revision: listed.labels.version,
        epoch: u32::try_from(listed.labels.epoch).unwrap_or(u32::MAX),
        state: listed.state,
        age: match listed.state {
            ContainerState::Running(since) => {
                Duration::from_nanos(unix_nanos(SystemTime::now()).saturating_sub(since))
            }
            ContainerState::Created | ContainerState::Exited(_) => Duration::ZERO,
        },
        writable_volumes: listed.writable_volumes.clone(),
        health: listed.health.clone(),
        oom_kills: listed.oom_kills.map_or(0, |kills| u32::try_from(kills).unwrap_or(u32::MAX)),
    }
}

/// Converts a runtime error to core's type.
pub(crate) fn failure(error: &RuntimeError) -> Failure {
    let kind = match error {
        RuntimeError::Unavailable { .. } | RuntimeError::Timeout { .. } => FailureKind::Transient,
        RuntimeError::Conflict { .. } => FailureKind::Conflict,
        RuntimeError::ImageMissing { .. } | RuntimeError::Refused { .. } => FailureKind::Fatal,
        RuntimeError::LoginRejected { .. } => FailureKind::LoginRejected,
        RuntimeError::VolumeMissing { name } => FailureKind::VolumeMissing(name.clone()),
        RuntimeError::NotFound { .. } => FailureKind::Moot,
    };
    Failure { kind, message: error.to_string() }
}
