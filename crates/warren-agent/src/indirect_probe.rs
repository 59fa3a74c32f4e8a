//! Indirect probes: when the leader stops hearing from a node, it asks whether this node can reach
//! it.

use std::sync::Arc;
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use warren_wire::channel::Dialer;
use warren_wire::internal;
use warren_wire::internal::{AgentMessage, agent_message};

/// Maximum number of concurrent probes. A leader requests 100 probes per lease, from two nodes
/// each.
const CONCURRENT_MAX: usize = 200;

/// The running probes.
pub(crate) struct IndirectProbe {
    dialer: Arc<Dialer>,
    probes: JoinSet<()>,
}

impl IndirectProbe {
    pub(crate) fn new(dialer: Dialer) -> Self {
        Self { dialer: Arc::new(dialer), probes: JoinSet::new() }
    }

    /// Probes the node and reports the result. If too many probes are running, it doesn't reply,
    /// which the leader tolerates.
    pub(crate) fn probe(
        &mut self,
        request: internal::Probe,
        outbound: &mpsc::Sender<AgentMessage>,
    ) {
        while self.probes.try_join_next().is_some() {}
        if self.probes.len() < CONCURRENT_MAX {
            self.probes.spawn(probe(request, Arc::clone(&self.dialer), outbound.clone()));
        }
    }

    /// Cancels all probes, because the leader that requested them is gone.
    pub(crate) fn clear(&mut self) {
        self.probes.abort_all();
    }
}

async fn probe(
    request: internal::Probe,
    dialer: Arc<Dialer>,
    outbound: mpsc::Sender<AgentMessage>,
) {
    let internal::Probe { node_id, address, asked_ms, key } = request;
    let alive = match key.parse() {
        Ok(key) => dialer.check_alive(&address, key).await.map_err(|error| error.to_string()),
        Err(error) => Err(format!("the leader sent no key: {error}")),
    };
    match &alive {
        Ok(()) => tracing::debug!(node = node_id, address, "reached a silent node"),
        Err(error) => tracing::debug!(node = node_id, %error, "cannot reach a silent node"),
    }
    let probed = internal::Probed { node_id, asked_ms, reached: alive.is_ok() };
    let message = Some(agent_message::Message::Probed(probed));
    // If the session has ended, nobody needs the result.
    let _ = outbound.send(AgentMessage { message }).await;
}
