//! Starts and stops a node.

use crate::config::{NodeConfig, SAVED};
use crate::data_plane::stop_data_plane;
use crate::error::{Error, Result, failed};
use crate::identity::{Identity, Member};
use crate::lifecycle::background::BackgroundTasks;
use crate::lifecycle::components::Components;
use crate::lifecycle::evacuate::evacuate_if_shutting_down;
use crate::lifecycle::running::RunningNode;
use crate::lifecycle::task_failure::failure_of;
use crate::manager::{cluster_epoch, duplicate};
use crate::runtime::NodeRuntime;
use crate::status::metrics;
use crate::storage::data_dir::DataDir;
use crate::{AGENT_SOCKET, API_SOCKET, ROOT_SOCKET, network};
use metrics_exporter_prometheus::PrometheusHandle;
use sd_notify::NotifyState;
use std::sync::Arc;
use std::time::Duration;
use tokio::signal::unix::{Signal, SignalKind, signal};
use tokio::sync::watch;
use warren_agent::Shutdown;
use warren_drivers::runtime::Scope;

/// How long a node's tasks may take to exit when it's taken down, on top of their own stop
/// timeouts.
const DOWN_TIMEOUT: Duration = Duration::from_secs(60);

/// Why a running node stops.
enum StopReason {
    /// It was stopped, leaving its tasks running.
    Stopped,
    /// It was taken down along with its tasks, and optionally the images it pulled.
    Down { remove_images: bool },
    /// The cluster wants the node to have another role.
    NewRole,
}

/// The signals that stop a node.
struct Signals {
    terminate: Signal,
    interrupt: Signal,
    hangup: Signal,
    down: Signal,
    down_with_images: Signal,
}

impl Signals {
    fn listen() -> Result<Self> {
        Ok(Self {
            terminate: signal(SignalKind::terminate())?,
            interrupt: signal(SignalKind::interrupt())?,
            hangup: signal(SignalKind::hangup())?,
            down: signal(SignalKind::user_defined1())?,
            down_with_images: signal(SignalKind::user_defined2())?,
        })
    }

    async fn next(&mut self) -> StopReason {
        tokio::select! {
            _ = self.terminate.recv() => StopReason::Stopped,
            _ = self.interrupt.recv() => StopReason::Stopped,
            _ = self.hangup.recv() => StopReason::Stopped,
            _ = self.down.recv() => StopReason::Down { remove_images: false },
            _ = self.down_with_images.recv() => StopReason::Down { remove_images: true },
        }
    }
}

/// Runs a node until it must stop. If the cluster gives it another role, everything except its
/// tasks stops, and starts again in the new role.
///
/// # Errors
/// The node could not start, or a part of it failed.
pub async fn run(config: NodeConfig) -> Result {
    let mut signals = Signals::listen()?;
    let dir = Arc::new(DataDir::claim(&config.data_dir).await?);
    check_not_fenced(&dir).await?;
    let recorder = metrics::install()?;
    let identity = Arc::new(Identity::load_or_create(&dir)?);

    loop {
        let mut tasks = BackgroundTasks::default();
        let shutdown = watch::Sender::default();
        let reason = tokio::select! {
            reason = run_role(&config, &dir, &identity, &recorder, &shutdown, &mut tasks) => reason,
            reason = signals.next() => Ok(reason),
        };

        if !matches!(reason, Ok(StopReason::NewRole)) {
            notify_systemd(NotifyState::Stopping);
        }
        if matches!(reason, Ok(StopReason::Stopped)) {
            evacuate_if_shutting_down(&shutdown).await;
        }
        stop(tasks, &config, &dir).await;

        // Check again, because a component may just have learned that the cluster continues without
        // this node.
        let fence_check = check_not_fenced(&dir).await;
        match reason? {
            StopReason::Stopped => return Ok(()),
            StopReason::Down { remove_images } => {
                return take_down(&config, &dir, &identity, remove_images).await;
            }
            StopReason::NewRole => fence_check?,
        }
    }
}

/// Runs the node in its current role, until the cluster wants it to have another one.
///
/// # Errors
/// The node could not start, or a part of it failed.
async fn run_role(
    config: &NodeConfig,
    dir: &Arc<DataDir>,
    identity: &Arc<Identity>,
    recorder: &PrometheusHandle,
    shutdown: &watch::Sender<Shutdown>,
    tasks: &mut BackgroundTasks,
) -> Result<StopReason> {
    let parts = Components::prepare(config, dir, identity, recorder, shutdown.clone()).await?;
    let started = parts.start(config, dir, tasks).await?;

    let holder = started.holder.clone();
    let port = started.port.clone();
    let wanted = started.published.role.clone();
    tokio::select! {
        failure = serve(started, config, dir, tasks) => Err(failure),
        // Otherwise a manager that was demoted while offline would wait forever for a log.
        role = holder.wait_for_new_role(wanted, &port) => {
            tracing::info!(%role, "the cluster changed the role of this node, restarting it");
            Ok(StopReason::NewRole)
        }
    }
}

/// Runs the started node. Returns when it cannot continue, with the reason.
async fn serve(
    started: RunningNode,
    config: &NodeConfig,
    dir: &Arc<DataDir>,
    tasks: &mut BackgroundTasks,
) -> Error {
    if let Err(failure) = started.finish_startup(config, dir, tasks).await {
        return failure;
    }
    if let Err(failure) = dir.write_secret(SAVED, config.saved.as_bytes()) {
        tracing::warn!(why = %failure.message, "cannot store the settings for the next start");
    }
    notify_systemd(NotifyState::Ready);

    let failed = tasks.failed().await;
    failure_of(failed, "its tasks keep running; start the node again with the same --data-dir")
}

/// Reports the state of the node to systemd, if systemd started this process. Otherwise this has no
/// effect.
fn notify_systemd(state: NotifyState<'_>) {
    if let Err(error) = sd_notify::notify(&[state]) {
        tracing::warn!(%error, "cannot report the state of this node to systemd");
    }
}

/// Refuses a data directory that the cluster no longer accepts, and stops its data plane.
///
/// # Errors
/// The node was left behind, or is a duplicate. No node will start from this data directory again.
async fn check_not_fenced(dir: &DataDir) -> Result {
    let fence_check = cluster_epoch::check(dir).and_then(|()| duplicate::check(dir));
    // The data plane gets no more traffic data.
    if fence_check.is_err()
        && let Err(error) = stop_data_plane(dir.path()).await
    {
        tracing::warn!(why = %error.message, "cannot stop the data plane of this node");
    }
    fence_check
}

/// Shuts down gracefully. The tasks and the data plane keep running.
async fn stop(tasks: BackgroundTasks, config: &NodeConfig, dir: &DataDir) {
    tracing::info!("stopping");
    dir.delete_run_info();
    let late = tasks.stop(config.stop_timeout).await;
    for name in [API_SOCKET, AGENT_SOCKET, ROOT_SOCKET] {
        let _ = std::fs::remove_file(dir.path().join(name));
    }
    tracing::info!(late = late.len(), "stopped");
}

/// Removes everything that the stopped node still has on this machine: its tasks, its data plane,
/// and its part in the network between nodes.
///
/// # Errors
/// Not all tasks were removed, or the data plane doesn't exit.
async fn take_down(
    config: &NodeConfig,
    dir: &DataDir,
    identity: &Identity,
    remove_images: bool,
) -> Result {
    // Before it belongs to a cluster, a node has neither tasks nor a network.
    let Some(member) = identity.member(dir)? else {
        return stop_data_plane(dir.path()).await.map(drop);
    };

    let removal_result =
        remove_tasks(config, dir, &member, remove_images).await.map_err(|failure| {
            let message = format!("not all tasks were removed: {}", failure.message);
            // Leave the message in a file, because `warren down` doesn't see the node's exit code.
            dir.write_down_problem(&message);
            Error { message, ..failure }
        });
    // Stop the data plane even if that failed, but only now: tasks may need DNS until they've
    // exited.
    stop_data_plane(dir.path()).await?;
    removal_result?;

    if let Err(failure) = network::clear(dir.path(), &member, &config.wireguard_sockets).await {
        tracing::warn!(why = %failure, "cannot remove all of the network between nodes");
    }
    Ok(())
}

async fn remove_tasks(
    config: &NodeConfig,
    dir: &DataDir,
    member: &Member,
    remove_images: bool,
) -> Result {
    let runtime = NodeRuntime::choose(config, dir, true).await?;
    let scope = Scope { cluster: member.cluster.clone(), node: member.node };
    let data_dir = dir.agent();
    let files = runtime.files(dir);
    let opened = runtime.opener()(scope).await.map_err(failed)?;

    let removed =
        warren_agent::remove_tasks(&*opened, &data_dir, files, DOWN_TIMEOUT, remove_images).await;
    let tasks = removed.map_err(failed)?;
    tracing::info!(tasks, "removed the tasks");
    Ok(())
}
