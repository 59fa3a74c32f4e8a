//! A node's long-running background tasks. Each has a [`BackgroundTask`] variant that determines
//! when it's stopped and what happens if it exits unexpectedly. Nothing else in Warren spawns a
//! detached task.

use std::collections::{BTreeMap, HashMap};
use std::time::Duration;
use tokio::task::{Id, JoinSet};
use tokio::time::{Instant, timeout_at};
use tokio_util::sync::CancellationToken;

/// A background task of the node. The variants are in shutdown order: leadership first, then the
/// tasks that accept work, then those that do it, and finally those that store it.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) enum BackgroundTask {
    /// Transfers leadership while everything else still runs, so that writes continue on another
    /// manager immediately.
    LeaderTransfer,
    /// The shared dashboard.
    Dashboard,
    /// The public API on the unix socket.
    Api,
    /// The TLS listener for other machines.
    Port,
    /// The gRPC server for those connections.
    Remote,
    /// The health service of the API.
    ApiHealth,
    /// Polls Git repositories while this manager leads.
    Sources,
    /// Queues notifications about problems while this manager leads.
    Problems,
    /// The network between containers of different nodes.
    Network,
    /// Checks that packets arrive in that network.
    Probes,
    /// Checks the free space on the disk.
    Disk,
    /// Renews the node's certificate.
    Certificates,
    /// Updates the list of managers that the node trusts.
    Managers,
    /// The agent, which runs the node's tasks.
    Agent,
    /// Records the node's history.
    History,
    /// The sessions of agents.
    Sessions,
    /// The connection to the data plane, and its sockets.
    DataPlane,
    /// The leader's loops, which observe, plan, propose and dispatch.
    Manager,
    /// Detects that the cluster has moved to a new epoch without this manager.
    Epoch,
    /// Checks whether this manager also runs elsewhere, or on an old copy of its data directory.
    Duplicates,
    /// Raft and the replicated state.
    Raft,
    /// Metrics and health over HTTP. It stops late, so that operators can watch the rest shut down.
    Http,
    /// Compacts the metrics.
    Upkeep,
}

/// What happens if a background task exits unexpectedly.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum OnEnd {
    /// The node cannot work without the task, so it stops and reports the reason.
    StopNode,
    /// The node can work without the task, so it only logs the exit.
    Log,
}

/// How a background task is supervised.
struct Properties {
    name: &'static str,
    on_end: OnEnd,
    /// How long this task may take to stop. The node's `stop_timeout` bounds the shutdown as a
    /// whole.
    shutdown_timeout: Duration,
}

impl BackgroundTask {
    /// The name of the task in logs and errors.
    pub(crate) const fn name(self) -> &'static str {
        self.properties().name
    }

    const fn properties(self) -> Properties {
        use OnEnd::{Log, StopNode};
        let (name, on_end, seconds) = match self {
            // A transfer of leadership has its own timeout of two seconds.
            Self::LeaderTransfer => ("lead", Log, 3),
            Self::Dashboard => ("dashboard", Log, 1),
            // A client with an open stream must not delay the node.
            Self::Api => ("api", StopNode, 2),
            Self::Port => ("port", StopNode, 2),
            Self::Remote => ("remote", StopNode, 2),
            Self::ApiHealth => ("api health", Log, 1),
            Self::Problems => ("problems", StopNode, 1),
            Self::Sources => ("sources", StopNode, 1),
            Self::Network => ("network", Log, 1),
            Self::Probes => ("probes", Log, 1),
            Self::Disk => ("disk", Log, 1),
            Self::Certificates => ("certificates", Log, 1),
            Self::Managers => ("managers", StopNode, 1),
            Self::Agent => ("agent", StopNode, 6),
            Self::History => ("history", Log, 2),
            // An agent with an open session must not delay the node either.
            Self::Sessions => ("sessions", StopNode, 2),
            Self::DataPlane => ("data plane", StopNode, 6),
            Self::Manager => ("manager", StopNode, 6),
            Self::Epoch => ("epoch", StopNode, 1),
            Self::Duplicates => ("copies", StopNode, 1),
            // Pending writes are flushed, which takes a while on a slow disk.
            Self::Raft => ("raft", StopNode, 10),
            Self::Http => ("http", Log, 1),
            Self::Upkeep => ("upkeep", Log, 1),
        };
        Properties { name, on_end, shutdown_timeout: Duration::from_secs(seconds) }
    }
}

/// A background task that exited on its own.
#[derive(Debug, thiserror::Error)]
#[error("{} ended{}", .kind.name(), .why.as_ref().map(|why| format!(": {why}")).unwrap_or_default())]
pub(crate) struct Ended {
    /// The task that exited.
    pub(crate) kind: BackgroundTask,
    /// The reason, if the task gave one.
    pub(crate) why: Option<String>,
}

/// The running background tasks.
#[derive(Default)]
pub(crate) struct BackgroundTasks {
    set: JoinSet<Ended>,
    running: BTreeMap<BackgroundTask, CancellationToken>,
    ids: HashMap<Id, BackgroundTask>,
}

impl BackgroundTasks {
    /// Starts a background task. `make` receives the token that stops it.
    ///
    /// # Panics
    /// The task is already running.
    pub(crate) fn spawn<F, E>(
        &mut self,
        kind: BackgroundTask,
        make: impl FnOnce(CancellationToken) -> F,
    ) where
        F: Future<Output = Result<(), E>> + Send + 'static,
        E: std::fmt::Display,
    {
        let stop = CancellationToken::new();
        let before = self.running.insert(kind, stop.clone());
        assert!(before.is_none(), "there is one {} at a time", kind.name());

        let task = make(stop);
        let name = kind.name();
        let handle = self.set.spawn(async move {
            tracing::debug!(part = name, "part of the node started");
            let why = task.await.err().map(|error| error.to_string());
            Ended { kind, why }
        });
        self.ids.insert(handle.id(), kind);
    }

    /// Starts a background task that cannot fail.
    pub(crate) fn spawn_simple<F>(
        &mut self,
        kind: BackgroundTask,
        make: impl FnOnce(CancellationToken) -> F,
    ) where
        F: Future<Output = ()> + Send + 'static,
    {
        self.spawn(kind, |stop| {
            let task = make(stop);
            async move {
                task.await;
                Ok::<(), std::convert::Infallible>(())
            }
        });
    }

    /// Waits until an essential task exits. Cancelling this call loses at most a log line.
    pub(crate) async fn failed(&mut self) -> Ended {
        loop {
            let Some(ended) = self.join_next().await else {
                return std::future::pending().await;
            };
            self.running.remove(&ended.kind);
            match ended.kind.properties().on_end {
                OnEnd::StopNode => return ended,
                OnEnd::Log => tracing::warn!(error = %ended, "part of the node ended"),
            }
        }
    }

    async fn join_next(&mut self) -> Option<Ended> {
        // Only `stop` aborts tasks, so an error here is a panic.
        self.set.join_next().await.map(|ended| {
            ended.unwrap_or_else(|error| {
                let kind = self.ids.get(&error.id()).copied().unwrap_or(BackgroundTask::Raft);
                Ended { kind, why: Some(error.to_string()) }
            })
        })
    }

    /// Stops the tasks in order, waiting for each but no longer than `timeout` in total. Tasks
    /// still running by then are aborted and returned.
    pub(crate) async fn stop(mut self, timeout: Duration) -> Vec<BackgroundTask> {
        let deadline = Instant::now() + timeout;
        let mut late = Vec::new();
        for (kind, stop) in self.running.clone() {
            stop.cancel();
            let deadline = deadline.min(Instant::now() + kind.properties().shutdown_timeout);
            if timeout_at(deadline, self.ended(kind)).await.is_err() {
                tracing::warn!(part = kind.name(), "part of the node did not stop in time");
                late.push(kind);
            }
        }

        self.set.shutdown().await;
        late
    }

    async fn ended(&mut self, kind: BackgroundTask) {
        while self.running.contains_key(&kind) {
            let Some(ended) = self.join_next().await else { return };
            self.running.remove(&ended.kind);
            if let Some(why) = ended.why {
                tracing::warn!(
                    part = ended.kind.name(),
                    error = why,
                    "part of the node failed while stopping"
                );
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::{Arc, Mutex};

    #[tokio::test(start_paused = true)]
    async fn tasks_stop_one_after_the_other() {
        let order = Arc::new(Mutex::new(Vec::new()));
        let mut tasks = BackgroundTasks::default();
        let kinds = [BackgroundTask::LeaderTransfer, BackgroundTask::Agent, BackgroundTask::Raft];
        for kind in kinds.into_iter().rev() {
            let order = Arc::clone(&order);
            tasks.spawn_simple(kind, |stop| async move {
                stop.cancelled().await;
                tokio::task::yield_now().await;
                order.lock().unwrap().push(kind);
            });
        }
        assert!(tasks.stop(Duration::from_secs(10)).await.is_empty());
        assert_eq!(*order.lock().unwrap(), kinds);
    }

    #[tokio::test(start_paused = true)]
    async fn a_task_that_does_not_stop_is_aborted_and_the_rest_still_stop() {
        let mut tasks = BackgroundTasks::default();
        tasks.spawn_simple(BackgroundTask::Agent, |_| std::future::pending());
        let (done, stopped) = tokio::sync::oneshot::channel();
        tasks.spawn_simple(BackgroundTask::Raft, |stop| async move {
            stop.cancelled().await;
            let _ = done.send(());
        });
        assert_eq!(tasks.stop(Duration::from_secs(20)).await, [BackgroundTask::Agent]);
        assert!(stopped.await.is_ok());
    }

    #[tokio::test]
    async fn only_essential_tasks_fail_the_node() {
        let mut tasks = BackgroundTasks::default();
        tasks.spawn(BackgroundTask::Http, |_| async { Err("its port is gone") });
        tasks.spawn(BackgroundTask::Raft, |_| async { Err("the disk is full") });
        let ended = tasks.failed().await;
        assert_eq!(ended.to_string(), "raft ended: the disk is full");
    }

    #[tokio::test]
    async fn a_task_that_panics_is_named() {
        let mut tasks = BackgroundTasks::default();
        tasks.spawn_simple(BackgroundTask::DataPlane, |_| async { panic!("a bug") });
        let ended = tasks.failed().await;
        assert_eq!(ended.kind, BackgroundTask::DataPlane);
        assert!(ended.to_string().contains("panicked"), "{ended}");
    }
}
