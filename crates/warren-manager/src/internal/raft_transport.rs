//! The transport between managers: Raft messages over gRPC with mTLS. Snapshots get a separate
//! connection to avoid head-of-line blocking of heartbeats.

use async_trait::async_trait;
use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;
use tokio::net::TcpStream;
use tokio::sync::watch;
use tokio::time::timeout;
use tonic::transport::Channel;
use tonic::{Code, Request, Response, Status};
use warren_core::id::NodeId;
use warren_raft::{Raft, Rpc, Transport, TransportError};
use warren_wire::channel::Dialer;
use warren_wire::internal;
use warren_wire::internal::RaftMessage;
use warren_wire::internal::raft_client::RaftClient;
use warren_wire::internal::raft_server::RaftServer;
use warren_wire::status::EPOCH;

/// Maximum message size. A message carries up to 256 log entries of at most 1 MiB each, but is
/// truncated to less than half this limit. A snapshot chunk is 1 MiB.
const RAFT_BYTES_MAX: usize = 64 << 20;

/// The connection that a message uses.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
enum Lane {
    Log,
    Snapshot,
}

/// The connections to the other managers.
pub struct RaftTransport {
    dialer: Dialer,
    channels: Mutex<BTreeMap<(NodeId, Lane), (String, Channel)>>,
    /// The highest cluster epoch that another manager reported when rejecting one of our messages.
    left_behind: watch::Sender<u32>,
}

impl RaftTransport {
    /// A transport that connects with `dialer`.
    #[must_use]
    pub fn new(dialer: Dialer) -> Arc<Self> {
        let left_behind = watch::channel(0).0;
        Arc::new(Self { dialer, channels: Mutex::default(), left_behind })
    }

    /// The newest cluster epoch in which another manager continues without this one. 0 if none has
    /// said so.
    pub fn left_behind(&self) -> watch::Receiver<u32> {
        self.left_behind.subscribe()
    }

    fn record_epoch(&self, status: &Status) {
        let reported =
            status.metadata().get(EPOCH).and_then(|epoch| epoch.to_str().ok()?.parse().ok());
        if let Some(reported) = reported {
            self.left_behind.send_if_modified(|known| {
                let is_newer = *known < reported;
                *known = reported.max(*known);
                is_newer
            });
        }
    }

    fn channel(&self, node: NodeId, address: &str, lane: Lane) -> Result<Channel, String> {
        let mut channels = self.channels.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some((known, channel)) = channels.get(&(node, lane))
            && known == address
        {
            return Ok(channel.clone());
        }
        let channel = self.dialer.to_manager(node, address).map_err(|error| error.to_string())?;
        channels.insert((node, lane), (address.to_owned(), channel.clone()));
        Ok(channel)
    }

    /// Drops a connection. The next message opens a new one, with the newest certificate.
    fn forget(&self, node: NodeId, lane: Lane) {
        self.channels.lock().unwrap_or_else(PoisonError::into_inner).remove(&(node, lane));
    }
}

#[async_trait]
impl Transport for RaftTransport {
    async fn call(
        &self,
        node: NodeId,
        address: &str,
        rpc: Rpc,
        body: Vec<u8>,
        limit: Duration,
    ) -> Result<Vec<u8>, TransportError> {
        let lane = if rpc == Rpc::Snapshot { Lane::Snapshot } else { Lane::Log };
        let unreachable =
            |why| TransportError::Unreachable { node, address: address.to_owned(), why };
        let channel = self.channel(node, address, lane).map_err(unreachable)?;
        let mut client = RaftClient::new(channel)
            .max_decoding_message_size(RAFT_BYTES_MAX)
            .max_encoding_message_size(RAFT_BYTES_MAX);

        let message = RaftMessage { payload: body, ..RaftMessage::default() };
        let exchange = async {
            match rpc {
                Rpc::Append => client.append(message).await,
                Rpc::Vote => client.vote(message).await,
                Rpc::PreVote => client.pre_vote(message).await,
                Rpc::Probe => client.probe(message).await,
                Rpc::TransferLeader => client.transfer_leader(message).await,
                Rpc::Snapshot => client.install_snapshot(message).await,
            }
        };

        match timeout(limit, exchange).await {
            Ok(Ok(response)) => Ok(response.into_inner().payload),
            Ok(Err(status)) => Err(match status.code() {
                Code::PermissionDenied => {
                    self.record_epoch(&status);
                    TransportError::Refused { node, why: status.message().to_owned() }
                }
                Code::Unavailable | Code::Unknown | Code::Cancelled | Code::Unauthenticated => {
                    self.forget(node, lane);
                    unreachable(status.message().to_owned())
                }
                _ => TransportError::Refused { node, why: status.message().to_owned() },
            }),
            Err(_) => Err(TransportError::Timeout { node, timeout: limit }),
        }
    }

    async fn listens(&self, _node: NodeId, address: &str, limit: Duration) -> bool {
        let tried = timeout(limit, TcpStream::connect(address)).await;
        !matches!(tried, Ok(Err(error)) if error.kind() == ErrorKind::ConnectionRefused)
    }
}

/// The server side, which passes other managers' messages to Raft. The sender has already been
/// authorized.
#[derive(Clone)]
pub struct RaftService {
    raft: Raft,
}

impl RaftService {
    /// The gRPC service for `raft`, to add to a server.
    #[must_use]
    pub fn server(raft: Raft) -> RaftServer<Self> {
        RaftServer::new(Self { raft })
            .max_decoding_message_size(RAFT_BYTES_MAX)
            .max_encoding_message_size(RAFT_BYTES_MAX)
    }

    async fn receive(
        &self,
        rpc: Rpc,
        request: Request<RaftMessage>,
    ) -> Result<Response<RaftMessage>, Status> {
        let response = self.raft.receive(rpc, &request.into_inner().payload).await;
        let payload = response.map_err(|error| Status::invalid_argument(error.to_string()))?;
        Ok(Response::new(RaftMessage { payload, ..RaftMessage::default() }))
    }
}

impl internal::raft_server::Raft for RaftService {
    async fn append(&self, request: Request<RaftMessage>) -> Result<Response<RaftMessage>, Status> {
        self.receive(Rpc::Append, request).await
    }

    async fn vote(&self, request: Request<RaftMessage>) -> Result<Response<RaftMessage>, Status> {
        self.receive(Rpc::Vote, request).await
    }

    async fn pre_vote(
        &self,
        request: Request<RaftMessage>,
    ) -> Result<Response<RaftMessage>, Status> {
        self.receive(Rpc::PreVote, request).await
    }

    async fn probe(&self, request: Request<RaftMessage>) -> Result<Response<RaftMessage>, Status> {
        self.receive(Rpc::Probe, request).await
    }

    async fn transfer_leader(
        &self,
        request: Request<RaftMessage>,
    ) -> Result<Response<RaftMessage>, Status> {
        self.receive(Rpc::TransferLeader, request).await
    }

    async fn install_snapshot(
        &self,
        request: Request<RaftMessage>,
    ) -> Result<Response<RaftMessage>, Status> {
        self.receive(Rpc::Snapshot, request).await
    }
}
