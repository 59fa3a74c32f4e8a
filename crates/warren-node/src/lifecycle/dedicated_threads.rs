//! Dedicated runtimes for work that mustn't wait for other work, or mustn't delay it.
//!
//! Raft has its own threads because a leader's heartbeats pass through the task queue several
//! times; queued behind thousands of connections, they would arrive after its lease had expired.
//! The leader's loops have their own for the same reason: they write one batch at a time, and each
//! would wait in that queue while nodes keep reporting. TLS handshakes have their own because every
//! node reconnects at once when a leader is lost, and each handshake takes a millisecond or two of
//! CPU.

use std::io;
use std::thread::available_parallelism;
use tokio::runtime::{Builder, Runtime};
use tokio::task::JoinSet;

/// The threads for Raft: one for decisions, and one for the messages and the disk.
const RAFT_THREADS: usize = 2;
/// The threads for the leader's loops. With two, their watchdog runs even while one loop is stuck.
const LEADER_THREADS: usize = 2;

/// How many tasks these threads poll between checks for I/O (tokio's `event_interval`). A
/// connection stays on the runtime that did its handshake, and its data mustn't wait behind many
/// other handshakes.
const EVENT_INTERVAL: u32 = 4;

/// A tokio runtime with its own threads. Its tasks and connections end with it.
pub(crate) struct DedicatedThreads(Option<Runtime>);

impl DedicatedThreads {
    /// Starts the threads for Raft.
    ///
    /// # Errors
    /// The runtime's I/O driver can't be created.
    pub(crate) fn for_raft() -> io::Result<Self> {
        Self::new("raft", RAFT_THREADS)
    }

    /// Starts the threads for the leader's loops.
    ///
    /// # Errors
    /// The runtime's I/O driver can't be created.
    pub(crate) fn for_leader() -> io::Result<Self> {
        Self::new("leader", LEADER_THREADS)
    }

    /// Starts the threads for the port, one for every two CPUs.
    ///
    /// # Errors
    /// The runtime's I/O driver can't be created.
    pub(crate) fn for_port() -> io::Result<Self> {
        let processors = available_parallelism().map_or(1, usize::from);
        Self::new("port", processors.div_ceil(2))
    }

    fn new(name: &str, count: usize) -> io::Result<Self> {
        let mut threads = Builder::new_multi_thread();
        let threads =
            threads.worker_threads(count).thread_name(name).event_interval(EVENT_INTERVAL);
        Ok(Self(Some(threads.enable_all().build()?)))
    }

    /// Runs `work` and everything that it starts on these threads. Cancelling this call cancels
    /// `work`.
    ///
    /// # Panics
    /// If `work` panics.
    pub(crate) async fn run<T: Send + 'static>(
        &self,
        work: impl Future<Output = T> + Send + 'static,
    ) -> T {
        let mut set = JoinSet::new();
        if let Some(runtime) = &self.0 {
            set.spawn_on(work, runtime.handle());
        }
        set.join_all().await.pop().expect("the threads are there until this is dropped")
    }
}

impl Drop for DedicatedThreads {
    /// Does not wait, since this may run in code that must not block.
    fn drop(&mut self) {
        if let Some(runtime) = self.0.take() {
            runtime.shutdown_background();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::time::{Duration, timeout};

    #[tokio::test]
    async fn work_and_its_children_run_on_the_dedicated_threads_until_drop() {
        let threads = DedicatedThreads::for_raft().unwrap();
        let (alive, mut ended) = tokio::sync::mpsc::channel::<()>(1);
        let names = threads.run(async move {
            let name = || std::thread::current().name().map(ToOwned::to_owned);
            tokio::spawn(async move {
                let _alive = alive;
                std::future::pending::<()>().await;
            });
            (name(), tokio::spawn(async move { name() }).await.unwrap())
        });
        let (first, second) = names.await;
        assert_eq!((first.as_deref(), second.as_deref()), (Some("raft"), Some("raft")));
        assert!(!ended.is_closed() && ended.try_recv().is_err(), "it still runs");
        drop(threads);
        let gone = timeout(Duration::from_secs(60), ended.recv()).await;
        assert_eq!(gone.expect("what it started ends with it"), None);
    }

    #[tokio::test]
    async fn cancelling_run_cancels_the_work() {
        let threads = DedicatedThreads::for_port().unwrap();
        let (alive, mut ended) = tokio::sync::mpsc::channel::<()>(1);
        let work = threads.run(async move {
            let _alive = alive;
            std::future::pending::<()>().await;
        });
        assert!(timeout(Duration::from_millis(1), work).await.is_err());
        assert_eq!(timeout(Duration::from_secs(60), ended.recv()).await.expect("it ends"), None);
    }
}
