//! A single manager on a data directory, and writes that are easy to find again. The torture test
//! and the store benchmark use it.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, ensure};
use tokio::task::JoinSet;
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;
use warren_core::ClusterId;
use warren_core::command::Command;
use warren_core::id::NodeId;
use warren_core::objects::node::{NodeFacts, Role};
use warren_core::objects::service::Actor;
use warren_core::timings::Timings;
use warren_raft::{
    Leadership, Options, ProposeError, Raft, SingleNodeTransport, SnapshotPolicy, StoreKind, TIMERS,
};

/// The leader election timeout. It allows for a busy machine with a stalling disk.
const PATIENCE: Duration = Duration::from_secs(120);

const ME: NodeId = NodeId(1);

/// A manager that leads a cluster of one node.
pub struct Lone {
    /// The handle of its Raft instance.
    pub raft: Raft,
    stop: CancellationToken,
    runner: JoinSet<Result<(), warren_raft::StorageFault>>,
}

impl Lone {
    /// Opens a data directory and waits until the manager is the leader. If the directory contains
    /// no cluster, it creates one.
    ///
    /// # Errors
    /// The manager refuses the directory, or does not become the leader in time.
    pub async fn open(dir: &Path, store: StoreKind, entries: u64) -> anyhow::Result<Self> {
        let options = Options {
            data_dir: dir.to_owned(),
            store,
            node: ME,
            had_log: false,
            address: String::new(),
            timers: TIMERS,
            snapshots: SnapshotPolicy { entries, bytes: 64 << 20, keep: entries / 4 },
            transport: Arc::new(SingleNodeTransport),
        };
        let (raft, runner) = warren_raft::start(options).await?;
        let stop = CancellationToken::new();
        let mut running = JoinSet::new();
        running.spawn(runner.run(stop.clone()));
        let alone = Self { raft, stop, runner: running };
        if !alone.raft.is_initialised().await? {
            alone.raft.init_single("").await?;
        }
        leads(&alone.raft).await?;
        if alone.raft.state().borrow().node(ME).is_none() {
            alone.raft.propose(beginning()).await?;
        }
        Ok(alone)
    }

    /// Writes `value` under `key`. After this call, the write is durable.
    ///
    /// # Errors
    /// The manager refuses the write.
    pub async fn write(&self, key: &str, value: &str) -> anyhow::Result<()> {
        write(&self.raft, key, value).await
    }

    /// The value that was last written under `key`.
    #[must_use]
    pub fn find(&self, key: &str) -> Option<String> {
        let state = self.raft.state().borrow().clone();
        let key = key.parse().ok()?;
        state.node(ME)?.labels.get(&key).cloned()
    }

    /// Stops the manager gracefully.
    ///
    /// # Errors
    /// The storage has failed.
    pub async fn close(mut self) -> anyhow::Result<()> {
        self.stop.cancel();
        self.runner.join_next().await.context("it runs")???;
        Ok(())
    }
}

/// Waits until the manager is the leader.
async fn leads(raft: &Raft) -> anyhow::Result<()> {
    let mut leadership = raft.leadership();
    let leads = leadership.wait_for(|now| matches!(now, Leadership::Leader { .. }));
    timeout(PATIENCE, leads).await.context("the manager leads")??;
    Ok(())
}

/// Like [`Lone::write`], but retries until the result is known. If the machine stalls for seconds,
/// a single attempt can be indeterminate.
///
/// # Errors
/// The manager refuses the write permanently.
pub async fn write_surely(raft: &Raft, key: &str, value: &str) -> anyhow::Result<()> {
    while let Err(error) = write(raft, key, value).await {
        match error.downcast_ref() {
            Some(ProposeError::Timeout | ProposeError::NotLeader { .. }) => leads(raft).await?,
            _ => return Err(error),
        }
    }
    Ok(())
}

/// Like [`Lone::write`], with only a Raft handle.
///
/// # Errors
/// The manager refuses the write.
pub async fn write(raft: &Raft, key: &str, value: &str) -> anyhow::Result<()> {
    let label = Command::LabelNode {
        node: ME,
        set: BTreeMap::from([(key.parse()?, value.to_owned())]),
        remove: BTreeSet::new(),
        by: Actor::named("test"),
    };
    let responses = raft.propose(vec![label]).await?;
    ensure!(matches!(responses[..], [Ok(_)]), "refused: {responses:?}");
    Ok(())
}

/// The commands that create a cluster and its first node.
fn beginning() -> Vec<Command> {
    let init = Command::InitCluster {
        id: ClusterId(1),
        zone: "warren".to_owned(),
        pool: "10.210.0.0/16".parse().expect("a network"),
        timings: Timings::STANDARD,
    };
    let register = Command::RegisterNode {
        key: "one".to_owned(),
        role: Role::Manager,
        facts: Box::new(NodeFacts::example("one".parse().expect("a hostname"))),
        subnet: None,
        labels: BTreeMap::new(),
    };
    vec![init, register]
}
