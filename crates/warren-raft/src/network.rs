//! Sends openraft's messages through [`PeerRpc`], and handles the messages that arrive.

use crate::contacts::Silence;
use crate::error::ReceiveError;
use crate::freshness::FreshnessReport;
use crate::leader_transfer;
use crate::options::Timers;
use crate::rpc::{self, Admission, PeerRpc};
use crate::shared::Shared;
use crate::snapshot_chunk::{Chunk, ChunkResponse};
use crate::transport::{Rpc, TransportError};
use crate::types::{Fatal, LogId, Metrics, MetricsReceiver, Peer, Snapshot, TypeConfig, Vote};
use futures::future::BoxFuture;
use futures::stream::{self, BoxStream};
use futures::{Stream, StreamExt};
use openraft::async_runtime::WatchReceiver;
use openraft::errors::{NetworkError, RaftError, ReplicationClosed, StreamingError, Unreachable};
use openraft::network::{RPCOption, stream_append_sequential};
use openraft::raft::{
    SnapshotResponse, StreamAppendError, TransferLeaderRequest, TransferLeaderResponse,
};
use openraft::{RaftNetworkFactory, RaftNetworkV2};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock, PoisonError};
use std::time::Duration;
use tokio::time::{Instant, timeout};
use warren_core::cluster::data_loss;
use warren_core::id::NodeId;

/// How long a follower may take to write a snapshot to its disk.
const INSTALL_TIMEOUT: Duration = Duration::from_secs(10);

/// How long a request that only carries a new commit index waits for entries to travel with. This
/// halves the number of messages while clients write back to back, and delays nothing but the state
/// of followers.
const COMMIT_LINGER: Duration = Duration::from_millis(2);

type AppendRequest = openraft::raft::AppendEntriesRequest<TypeConfig>;
type AppendResult = openraft::raft::AppendResult<TypeConfig>;
/// An [`AppendResult`] without its conflict hint, which can't be serialized.
type AppendResponse = openraft::raft::StreamAppendResult<TypeConfig>;
type VoteRequest = openraft::raft::VoteRequest<TypeConfig>;
type VoteResponse = openraft::raft::VoteResponse<TypeConfig>;
type RpcError = openraft::errors::RPCError<TypeConfig>;

/// An `AppendEntries` request, with what else the leader tells its followers.
#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct Append {
    request: AppendRequest,
    freshness: FreshnessReport,
    /// The commit index that `freshness` refers to. The one in `request` is older if the request
    /// has waited.
    committed: u64,
    silent: BTreeMap<NodeId, Silence>,
}

/// Creates a [`Link`] to each other manager.
#[derive(Clone)]
pub(crate) struct Links {
    pub(crate) timers: Timers,
    pub(crate) peers: PeerRpc,
    /// Set as soon as openraft has started.
    pub(crate) metrics: Arc<OnceLock<MetricsReceiver>>,
}

/// The client for one other manager.
pub(crate) struct Link {
    links: Links,
    node: NodeId,
    /// Its address when the link was created.
    first_address: String,
    append_timeout: Duration,
}

/// Handles a message from another manager and returns the bytes of the response.
///
/// # Errors
/// The message cannot be read.
pub(crate) async fn receive(
    shared: &Shared,
    rpc: Rpc,
    message: &[u8],
) -> Result<Vec<u8>, ReceiveError> {
    let Shared { peers, core, .. } = shared;
    let body = match peers.admit(message, |node| shared.address(node))? {
        Admission::Accepted { body } => body,
        Admission::Refused { response } => return Ok(response),
    };

    match rpc {
        Rpc::Append => peers.respond(&append(shared, rpc::read(body)?).await),
        Rpc::Snapshot => peers.respond(&install(shared, rpc::read(body)?).await),
        Rpc::Vote | Rpc::PreVote => peers.respond(&vote(shared, rpc, rpc::read(body)?).await),
        Rpc::TransferLeader => {
            let response = core.handle_transfer_leader(rpc::read(body)?).await;
            peers.respond(&response.map_err(RaftError::<TypeConfig>::Fatal))
        }
        Rpc::Probe => peers.respond(&leader_transfer::readiness(shared, rpc::read(body)?).await),
    }
}

async fn append(shared: &Shared, append: Append) -> Result<AppendResponse, RaftError<TypeConfig>> {
    let arrived = Instant::now();
    let response = shared.core.append_entries(append.request).await?.map_err(Into::into);
    if !matches!(response, Err(StreamAppendError::HigherVote(_))) {
        let applied = shared.applied();
        shared.peers.freshness().record_report(
            arrived,
            append.freshness,
            append.committed,
            applied,
        );
        shared.peers.contacts().record_leader_report(arrived, shared.node, append.silent);
    }
    Ok(response)
}

async fn install(shared: &Shared, chunk: Chunk) -> Result<ChunkResponse, RaftError<TypeConfig>> {
    let added = shared.partial_snapshot.lock().unwrap_or_else(PoisonError::into_inner).add(&chunk);
    let snapshot = match added {
        Ok(snapshot) => Snapshot { meta: chunk.meta, snapshot },
        Err(offset) => return Ok(ChunkResponse::Continue(offset)),
    };

    let last = snapshot.meta.last_log_id;
    let vote = shared.core.install_full_snapshot(chunk.vote, snapshot).await?.vote;

    // openraft acknowledges a duplicate at once, even if the first copy isn't on the disk yet.
    let installed = |raft: &Metrics| raft.last_applied >= last;
    if vote == chunk.vote && !shared.wait_until(INSTALL_TIMEOUT, installed).await {
        return Err(Fatal::Stopped.into());
    }
    Ok(ChunkResponse::Done(vote))
}

async fn vote(
    shared: &Shared,
    rpc: Rpc,
    request: VoteRequest,
) -> Result<VoteResponse, RaftError<TypeConfig>> {
    let raft = shared.metrics();
    let is_pre_vote = rpc == Rpc::PreVote;
    if is_pre_vote {
        tracing::debug!(vote = %request.vote, "another manager asks for a pre-vote");
    }

    if !data_loss::may_vote(raft.last_log_index) {
        return Ok(VoteResponse::new(raft.vote, None, false));
    }
    if is_pre_vote { shared.core.pre_vote(request).await } else { shared.core.vote(request).await }
}

impl RaftNetworkFactory<TypeConfig> for Links {
    type Network = Link;

    async fn new_client(&mut self, target: u64, node: &Peer) -> Link {
        Link {
            links: self.clone(),
            node: NodeId(target),
            first_address: node.address.clone(),
            append_timeout: self.timers.election_min,
        }
    }

    async fn new_heartbeat_client(&mut self, target: u64, node: &Peer) -> Link {
        // openraft sends no further heartbeat until this one returns, and ignores a response that's
        // any later.
        let append_timeout = self.timers.response_timeout() * 9 / 10;
        Link { append_timeout, ..self.new_client(target, node).await }
    }
}

impl Link {
    fn metrics<T>(&self, read: impl FnOnce(&Metrics) -> Option<T>) -> Option<T> {
        read(&self.links.metrics.get()?.borrow_watched())
    }

    /// The current address. openraft keeps its links when the address of a member changes.
    fn address(&self) -> String {
        let current = self.metrics(|raft| raft.membership_config.get_node(&self.node.0).cloned());
        current.map_or_else(|| self.first_address.clone(), |peer| peer.address)
    }

    /// Whether this is the link to the first other voter, which logs what is sent to all of them.
    fn is_first(&self) -> bool {
        self.metrics(|raft| raft.membership_config.voter_ids().find(|id| *id != raft.id))
            == Some(self.node.0)
    }

    async fn call<Req: Serialize, Resp: DeserializeOwned>(
        &self,
        rpc: Rpc,
        request: &Req,
        timeout: Duration,
    ) -> Result<Resp, RpcError> {
        let sent = self.links.peers.call(self.node, &self.address(), rpc, request, timeout).await;
        let response: Result<Resp, RaftError<TypeConfig>> = sent.map_err(|error| match error {
            // openraft retries a network error immediately, and backs off from a manager that is
            // unreachable.
            TransportError::Timeout { .. } => RpcError::Network(NetworkError::new(&error)),
            TransportError::Unreachable { .. } | TransportError::Refused { .. } => {
                Unreachable::new(&error).into()
            }
        })?;
        response.map_err(|error| Unreachable::new(&error).into())
    }

    /// Handles a follower that has lost `entry`. This manager no longer talks to it. openraft
    /// doesn't learn the reason, because it can only panic or refill the log, which would hide the
    /// loss.
    fn record_lost_entry(&self, entry: u64) -> RpcError {
        let node = self.node;
        let address = self.address();
        tracing::error!(%node, address, entry, "a manager has lost entries that it had acknowledged");
        self.links.peers.incarnations().record_lost_entry(node.0, entry);
        let why = format!("its log ends before entry {entry}, which it had acknowledged");
        Unreachable::new(&TransportError::Unreachable { node, address, why }).into()
    }

    async fn send_snapshot(&self, vote: Vote, snapshot: Snapshot) -> Result<Vote, RpcError> {
        let Snapshot { meta, snapshot } = snapshot;
        let mut offset = 0;
        let follower_vote = loop {
            let chunk = Chunk::new(vote, &meta, &snapshot, offset);
            match self.call(Rpc::Snapshot, &chunk, INSTALL_TIMEOUT).await? {
                ChunkResponse::Continue(next) => offset = next,
                ChunkResponse::Done(follower_vote) => break follower_vote,
            }
        };

        if follower_vote == vote
            && let Some(last) = meta.last_log_id
        {
            let term = vote.leader_id.term;
            self.links.peers.incarnations().record_ack(self.node.0, term, last.index);
        }
        Ok(follower_vote)
    }
}

impl RaftNetworkV2<TypeConfig> for Link {
    type SnapshotData = Vec<u8>;

    async fn append_entries(
        &mut self,
        request: AppendRequest,
        _option: RPCOption,
    ) -> Result<AppendResult, RpcError> {
        let peers = &self.links.peers;
        let node = self.node.0;
        let term = request.vote.leader_id.term;
        let index = |id: Option<LogId>| id.map(|id| id.index);
        let prev_index = index(request.prev_log_id);

        // Read this before sending. A later acknowledgement may be newer than the response to this
        // request, and would make an ordinary conflict look like a lost entry.
        let acked_index = peers.incarnations().acknowledged(node, term);

        let freshness = peers.freshness().report(Instant::now());
        let committed = self.metrics(|raft| index(raft.local_committed)).unwrap_or(0);
        let silent = peers.contacts().silent(Instant::now());
        let append = Append { request, freshness, committed, silent };
        let response: AppendResponse = self.call(Rpc::Append, &append, self.append_timeout).await?;

        match (&response, acked_index) {
            (Ok(Some(last)), _) => peers.incarnations().record_ack(node, term, last.index),
            // The follower no longer has an entry that it acknowledged in this term.
            (Err(StreamAppendError::Conflict(_)), Some(entry)) if prev_index <= acked_index => {
                return Err(self.record_lost_entry(entry));
            }
            _ => {}
        }
        Ok(response.map_err(Into::into))
    }

    /// Sends one request at a time, each with all the entries that have accumulated.
    fn stream_append<'s, S>(
        &'s mut self,
        requests: S,
        option: RPCOption,
    ) -> BoxFuture<'s, Result<BoxStream<'s, Result<AppendResult, RpcError>>, RpcError>>
    where
        S: Stream<Item = AppendRequest> + Send + Unpin + 'static,
    {
        stream_append_sequential(self, piggyback_commits(requests), option)
    }

    async fn full_snapshot(
        &mut self,
        vote: Vote,
        snapshot: Snapshot,
        cancel: impl Future<Output = ReplicationClosed> + Send + 'static,
        _option: RPCOption,
    ) -> Result<SnapshotResponse<TypeConfig>, StreamingError<TypeConfig>> {
        tokio::select! {
            closed = cancel => Err(closed.into()),
            sent = self.send_snapshot(vote, snapshot) => {
                sent.map(SnapshotResponse::new).map_err(|error| Unreachable::new(&error).into())
            }
        }
    }

    async fn pre_vote(
        &mut self,
        request: VoteRequest,
        option: RPCOption,
    ) -> Result<VoteResponse, RpcError> {
        if self.is_first() {
            tracing::info!(vote = %request.vote, "no leader heard, asking the other managers");
        }
        self.call(Rpc::PreVote, &request, option.hard_ttl() * 9 / 10).await
    }

    async fn vote(
        &mut self,
        request: VoteRequest,
        option: RPCOption,
    ) -> Result<VoteResponse, RpcError> {
        if self.is_first() {
            tracing::info!(term = request.vote.leader_id.term, "starting an election");
        }
        self.call(Rpc::Vote, &request, option.hard_ttl()).await
    }

    async fn transfer_leader(
        &mut self,
        request: TransferLeaderRequest<TypeConfig>,
        option: RPCOption,
    ) -> Result<TransferLeaderResponse<TypeConfig>, RpcError> {
        self.call(Rpc::TransferLeader, &request, option.hard_ttl()).await
    }
}

/// Drops a request without entries if the next one follows within [`COMMIT_LINGER`], since that one
/// carries the commit index too. Heartbeats aren't delayed: each is a stream of its own, which ends
/// at once.
fn piggyback_commits(
    requests: impl Stream<Item = AppendRequest> + Send + Unpin + 'static,
) -> BoxStream<'static, AppendRequest> {
    let merged = stream::unfold(requests.fuse(), |mut requests| async move {
        let mut request = requests.next().await?;
        if request.entries.is_empty()
            && let Ok(Some(next)) = timeout(COMMIT_LINGER, requests.next()).await
        {
            request = next;
        }
        Some((request, requests))
    });
    merged.boxed()
}
