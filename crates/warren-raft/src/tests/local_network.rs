//! A simulated network for several managers in one process. It uses calls instead of sockets. Links
//! can be cut in one direction or both, and messages can be dropped, delayed or duplicated.

use crate::Raft;
use crate::transport::{Rpc, Transport, TransportError};
use async_trait::async_trait;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use tokio::time::{sleep, timeout};
use warren_core::id::NodeId;
use warren_core::split_mix::SplitMix;

/// The minimum delay of a message. Without one, a paused clock would never advance while managers
/// keep writing.
const DELAY_MIN: Duration = Duration::from_millis(1);

/// The network between the managers of one process. Clones share it.
#[derive(Clone, Default)]
pub(crate) struct LocalNetwork {
    inner: Arc<Mutex<Inner>>,
}

/// The faults injected into requests and responses.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(crate) struct NetworkFaults {
    /// Messages dropped per thousand.
    pub(crate) lost_per_mille: u64,
    /// Messages duplicated per thousand.
    pub(crate) twice_per_mille: u64,
    /// The maximum delay. Each message has a random one between zero and this.
    pub(crate) delay_max: Duration,
}

#[derive(Default)]
struct Inner {
    managers: BTreeMap<NodeId, Raft>,
    isolated: BTreeSet<NodeId>,
    /// The links that are cut, as sender and receiver.
    cut: BTreeSet<(NodeId, NodeId)>,
    /// The additional delay of each message to a slow manager.
    slow: BTreeMap<NodeId, Duration>,
    faults: NetworkFaults,
    rng: SplitMix,
    /// How many messages of each kind each manager has sent.
    sent: BTreeMap<(NodeId, &'static str), u64>,
}

struct Port {
    network: LocalNetwork,
    from: NodeId,
}

/// The faults of one request or response.
struct MessageFaults {
    lost: bool,
    twice: bool,
    delay: Duration,
}

impl LocalNetwork {
    /// An empty network without faults.
    #[must_use]
    pub(crate) fn new() -> Self {
        Self::default()
    }

    /// The transport for `node`, to be passed when it starts.
    #[must_use]
    pub(crate) fn port(&self, node: NodeId) -> Arc<dyn Transport> {
        Arc::new(Port { network: self.clone(), from: node })
    }

    /// Connects `node`, so that it receives messages from now on.
    pub(crate) fn attach(&self, node: NodeId, raft: Raft) {
        self.lock().managers.insert(node, raft);
    }

    /// Simulates the exit of the node's process. Nothing reaches it, and others see that nothing
    /// listens at its address.
    pub(crate) fn detach(&self, node: NodeId) {
        self.lock().managers.remove(&node);
    }

    /// Disconnects a node from all others, or connects it again. Both ends notice at once.
    pub(crate) fn isolate(&self, node: NodeId, isolated: bool) {
        let mut inner = self.lock();
        if isolated {
            inner.isolated.insert(node);
        } else {
            inner.isolated.remove(&node);
        }
    }

    /// Cuts the link from one node to another, or restores it. The opposite direction still works.
    /// Nobody gets an error: messages just time out.
    pub(crate) fn cut(&self, from: NodeId, to: NodeId, cut: bool) {
        let mut inner = self.lock();
        if cut {
            inner.cut.insert((from, to));
        } else {
            inner.cut.remove(&(from, to));
        }
    }

    /// Delays each message to `node` by `delay` from now on. Zero removes the delay.
    pub(crate) fn slow(&self, node: NodeId, delay: Duration) {
        self.lock().slow.insert(node, delay);
    }

    /// Sets the faults of messages from now on. They are drawn from `seed`.
    pub(crate) fn set_faults(&self, faults: NetworkFaults, seed: u64) {
        let mut inner = self.lock();
        inner.faults = faults;
        inner.rng = SplitMix::new(seed);
    }

    /// How many messages of a kind `node` has sent.
    #[must_use]
    pub(crate) fn sent(&self, node: NodeId, rpc: Rpc) -> u64 {
        self.lock().sent.get(&(node, rpc.name())).copied().unwrap_or(0)
    }

    /// Draws the faults of a message from one node to another.
    fn draw_faults(&self, from: NodeId, to: NodeId) -> MessageFaults {
        let mut inner = self.lock();
        let faults = inner.faults;
        let mut drawn = |per_mille| inner.rng.draw() % 1_000 < per_mille;
        let (lost, twice) = (drawn(faults.lost_per_mille), drawn(faults.twice_per_mille));
        let delay = inner.rng.up_to(faults.delay_max);
        let slow = inner.slow.get(&to).copied().unwrap_or_default();
        let lost = lost || inner.cut.contains(&(from, to));
        MessageFaults { lost, twice, delay: (delay + slow).max(DELAY_MIN) }
    }

    fn route(&self, from: NodeId, to: NodeId) -> Option<Raft> {
        let inner = self.lock();
        let cut = inner.isolated.contains(&from) || inner.isolated.contains(&to);
        if cut { None } else { inner.managers.get(&to).cloned() }
    }

    fn lock(&self) -> MutexGuard<'_, Inner> {
        self.inner.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Port {
    /// Delivers a message and returns its response. It waits forever if either is lost.
    async fn carry(&self, to: NodeId, rpc: Rpc, body: &[u8]) -> Result<Vec<u8>, String> {
        let fate = self.network.draw_faults(self.from, to);
        sleep(fate.delay).await;
        let (false, Some(raft)) = (fate.lost, self.network.route(self.from, to)) else {
            return std::future::pending().await;
        };
        if fate.twice {
            // The response to the first copy is lost.
            raft.receive(rpc, body).await.map_err(|error| error.to_string())?;
        }
        let response = raft.receive(rpc, body).await.map_err(|error| error.to_string());
        let fate = self.network.draw_faults(to, self.from);
        sleep(fate.delay).await;
        // The link may have been cut while the response was on its way.
        if fate.lost || self.network.route(self.from, to).is_none() {
            return std::future::pending().await;
        }
        response
    }
}

#[async_trait]
impl Transport for Port {
    async fn call(
        &self,
        node: NodeId,
        address: &str,
        rpc: Rpc,
        body: Vec<u8>,
        limit: Duration,
    ) -> Result<Vec<u8>, TransportError> {
        *self.network.lock().sent.entry((self.from, rpc.name())).or_default() += 1;
        if self.network.route(self.from, node).is_none() {
            let (address, why) = (address.to_owned(), "no route".to_owned());
            return Err(TransportError::Unreachable { node, address, why });
        }
        match timeout(limit, self.carry(node, rpc, &body)).await {
            Ok(Ok(bytes)) => Ok(bytes),
            Ok(Err(why)) => Err(TransportError::Refused { node, why }),
            Err(_) => Err(TransportError::Timeout { node, timeout: limit }),
        }
    }

    async fn listens(&self, node: NodeId, _address: &str, _limit: Duration) -> bool {
        let inner = self.network.lock();
        let apart = inner.isolated.contains(&self.from) || inner.isolated.contains(&node);
        let cut = inner.cut.contains(&(self.from, node)) || inner.cut.contains(&(node, self.from));
        apart || cut || inner.managers.contains_key(&node)
    }
}
