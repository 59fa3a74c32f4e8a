//! The interface for messages between managers. This crate defines what the bytes mean, and a
//! transport carries them.

use async_trait::async_trait;
use std::time::Duration;
use warren_core::id::NodeId;

/// The kind of a message. A transport may give each kind its own channel, so that a snapshot does
/// not delay votes.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Rpc {
    /// Log entries, or only a heartbeat.
    Append,
    /// A vote request.
    Vote,
    /// A snapshot chunk.
    Snapshot,
    /// A pre-vote request: asks whether the sender may start an election. It changes nothing at the
    /// receiver.
    PreVote,
    /// The leader's probe of whether a voter is ready to lead. It changes nothing at the receiver.
    Probe,
    /// The leader's announcement that it transfers leadership. The target starts an election at
    /// once.
    TransferLeader,
}

impl Rpc {
    /// The name of the kind, in lower case.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Append => "append",
            Self::Vote => "vote",
            Self::Snapshot => "snapshot",
            Self::PreVote => "pre_vote",
            Self::Probe => "probe",
            Self::TransferLeader => "transfer_leader",
        }
    }
}

/// Why a message did not get a response.
#[derive(Clone, Debug, thiserror::Error)]
pub enum TransportError {
    /// The other manager is unreachable. The request is retried after a backoff.
    #[error("{node} at {address:?} cannot be reached: {why}")]
    Unreachable {
        /// The other manager.
        node: NodeId,
        /// The address where it should be.
        address: String,
        /// The reason.
        why: String,
    },
    /// The request timed out.
    #[error("{node} did not respond within {}ms", timeout.as_millis())]
    Timeout {
        /// The other manager.
        node: NodeId,
        /// The timeout that expired.
        timeout: Duration,
    },
    /// The other manager responded with an error.
    #[error("{node} refused: {why}")]
    Refused {
        /// The other manager.
        node: NodeId,
        /// The error in its response.
        why: String,
    },
}

/// Carries messages to other managers. The receiving side passes them to [`crate::Raft::receive`].
#[async_trait]
pub trait Transport: Send + Sync + 'static {
    /// Sends `body` to `node` at `address` and waits at most `timeout` for the response.
    ///
    /// A message is at most a few MiB. It may arrive twice or late, since Raft tolerates both.
    async fn call(
        &self,
        node: NodeId,
        address: &str,
        rpc: Rpc,
        body: Vec<u8>,
        timeout: Duration,
    ) -> Result<Vec<u8>, TransportError>;

    /// Whether `node` may be running at `address`. This is false only if the machine there refuses
    /// the connection. Silence until the `timeout` proves nothing, so the result is then true.
    async fn listens(&self, node: NodeId, address: &str, timeout: Duration) -> bool;
}

/// The transport of a cluster with a single manager.
#[derive(Clone, Copy, Debug, Default)]
pub struct SingleNodeTransport;

#[async_trait]
impl Transport for SingleNodeTransport {
    async fn call(
        &self,
        node: NodeId,
        address: &str,
        _rpc: Rpc,
        _body: Vec<u8>,
        _timeout: Duration,
    ) -> Result<Vec<u8>, TransportError> {
        let address = address.to_owned();
        let why = "this manager runs alone".to_owned();
        Err(TransportError::Unreachable { node, address, why })
    }

    async fn listens(&self, _node: NodeId, _address: &str, _timeout: Duration) -> bool {
        true
    }
}
