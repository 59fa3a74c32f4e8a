//! Writes continuously and records which writes were acknowledged. None of those may be lost.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use anyhow::{Context as _, ensure};
use tokio::time::timeout;
use tokio_util::sync::DropGuard;
use warren_wire::v1::nodes_client::NodesClient;
use warren_wire::v1::{GetNodeRequest, LabelNodeRequest};

use super::{Fleet, SOON};
use crate::api::channel;
use crate::load::run_apart;
use crate::{lock, wait};

/// The number of keys that each writer uses in turn. A node can have more labels than that.
const KEYS: u64 = 16;
/// The write timeout. After it, the writer doesn't know whether the write was applied.
const WRITE_TIME_MAX: Duration = Duration::from_secs(2);
/// The pause between writes.
const PACE: Duration = Duration::from_millis(60);

/// One writer per manager, all on one thread. Each writes increasing numbers to its own keys.
pub struct Ledger {
    stop: DropGuard,
    writers: Vec<Arc<Mutex<Writer>>>,
}

/// The state of one writer.
#[derive(Default)]
struct Writer {
    /// For each key: the largest acknowledged number, and the largest number tried.
    written: BTreeMap<String, (u64, u64)>,
    acknowledged: u64,
    unknown: u64,
    /// When the last acknowledged write started.
    last: Option<Instant>,
}

impl Ledger {
    /// Starts a writer through each of these machines.
    ///
    /// # Errors
    /// The thread cannot be started.
    pub fn start(fleet: &Fleet, through: &[usize]) -> anyhow::Result<Self> {
        let (mut writers, mut work) = (Vec::new(), Vec::new());
        for index in through {
            let writer = Arc::new(Mutex::new(Writer::default()));
            let socket = fleet.node(*index).data_dir().join("warren.sock");
            work.push(write(format!("m{}", index + 1), socket, Arc::clone(&writer)));
            writers.push(writer);
        }
        Ok(Self { stop: run_apart(None, work)?, writers })
    }

    /// When the last acknowledged write of the writer `place` started.
    #[must_use]
    pub fn last(&self, place: usize) -> Option<Instant> {
        lock(&self.writers[place]).last
    }

    /// The number of acknowledged writes of all writers.
    #[must_use]
    pub fn acknowledged(&self) -> u64 {
        self.writers.iter().map(|writer| lock(writer).acknowledged).sum()
    }

    /// Waits until the writer `place` gets an acknowledgement for a write that started after this
    /// call.
    ///
    /// # Errors
    /// No write is acknowledged in time.
    pub async fn goes_on(&self, place: usize) -> anyhow::Result<()> {
        let start = Instant::now();
        wait::until(&format!("writer {place} writes"), SOON, async || {
            ensure!(self.last(place).is_some_and(|last| last > start), "not yet");
            Ok(())
        })
        .await
    }

    /// Stops the writers and compares the cluster with their records. Fails if an acknowledged
    /// write is missing, or if there is a value that nobody wrote.
    ///
    /// # Errors
    /// The message contains the lost or unknown write.
    pub async fn nothing_lost(self, fleet: &Fleet, asked: usize) -> anyhow::Result<()> {
        drop(self.stop);
        let mut nodes = client(fleet.node(asked).data_dir().join("warren.sock"));
        let (mut acknowledged, mut unknown) = (0, 0);
        for writer in &self.writers {
            let writer = lock(writer);
            acknowledged += writer.acknowledged;
            unknown += writer.unknown;
        }
        let labels = wait::until("the labels are told", SOON, async || {
            let asked = GetNodeRequest { node_id: "m1".into() };
            let node = nodes.get_node(asked).await?.into_inner().node.context("a node")?;
            Ok(node.labels)
        })
        .await?;
        for writer in &self.writers {
            for (key, (acked, tried)) in &lock(writer).written {
                let found = labels.get(key).map_or(Ok(0), |text| text.parse::<u64>())?;
                let possible = acked <= &found && found <= *tried;
                ensure!(possible, "{key} is {found}: {acked} was acknowledged, {tried} the last");
            }
        }
        ensure!(acknowledged > 0, "no write was acknowledged");
        crate::say(&format!("{acknowledged} writes acknowledged, {unknown} in doubt, none lost"));
        Ok(())
    }
}

async fn write(name: String, socket: PathBuf, writer: Arc<Mutex<Writer>>) {
    let mut nodes = client(socket);
    for number in 1..=u64::MAX {
        tokio::time::sleep(PACE).await;
        let key = format!("{name}-{}", number % KEYS);
        lock(&writer).written.entry(key.clone()).or_default().1 = number;
        let set = [(key.clone(), number.to_string())].into();
        // All writers use the labels of the first node. Any other node would do.
        let request = LabelNodeRequest { node_id: "m1".into(), set, ..Default::default() };
        let begun = Instant::now();
        let response = timeout(WRITE_TIME_MAX, nodes.label_node(request)).await;
        let mut writer = lock(&writer);
        if matches!(response, Ok(Ok(_))) {
            writer.acknowledged += 1;
            writer.last = Some(begun);
            writer.written.entry(key).or_default().0 = number;
        } else {
            writer.unknown += 1;
        }
    }
}

fn client(socket: PathBuf) -> NodesClient<tonic::transport::Channel> {
    NodesClient::new(channel(&socket))
}
