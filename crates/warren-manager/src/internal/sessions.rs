//! The gRPC service that agents connect to. It reads a session's `Hello` and passes the stream to
//! the dispatcher, routes relay responses to their callers, and serves secrets and configs.

use crate::access::token_bucket::{NodeBuckets, TokenBucket};
use crate::access::{Principal, Remote};
use crate::dispatcher::{Arrival, SessionEvent};
use crate::internal::{blobs, traffic_overrides};
use crate::leader::ManagerHandle;
use crate::metrics;
use crate::relay::Input;
use futures::stream::BoxStream;
use futures::{FutureExt, StreamExt};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::oneshot;
use tokio::time::timeout;
use tonic::metadata::MetadataValue;
use tonic::{Request, Response, Status, Streaming};
use warren_core::prefetch::WhichImage;
use warren_raft::Leadership;
use warren_wire::channel::{AGENT_BYTES_MAX, SESSION_BYTES_MAX};
use warren_wire::convert::node::check_size;
use warren_wire::convert::text;
use warren_wire::internal;
use warren_wire::internal::agent_message::Message;
use warren_wire::internal::relay_reply::Reply;
use warren_wire::internal::sessions_server::SessionsServer;
use warren_wire::internal::{AgentMessage, ManagerMessage};
use warren_wire::status::{ApiError, LEADER};

/// How long an agent may take to send the first message of a stream. Then the manager closes the
/// stream.
const HELLO_TIMEOUT: Duration = Duration::from_secs(5);
/// How long an agent waits for a manager that has just been elected to start the leader's loops.
const TAKEOVER_TIMEOUT: Duration = Duration::from_secs(1);
/// How long a registration may take: a little longer than the timeout of a Raft proposal.
const ADMIT_TIMEOUT: Duration = Duration::from_secs(15);
/// The burst of secret and config fetches allowed per node, enough to start 1,000 tasks.
const FILES_AT_ONCE: u32 = 4_000;
/// The sustained rate, per second.
const FILES_PER_SECOND: u32 = 100;
/// The cost of a traffic change report, in file fetches. It's high because the report is written to
/// the log.
const CHANGE_COST: u32 = 100;

/// The `Sessions` service of this manager, whether it leads or not.
#[derive(Clone)]
pub struct Sessions {
    manager: ManagerHandle,
    /// Limits how often nodes may request secrets and configs, and report traffic changes.
    buckets: NodeBuckets,
}

impl Sessions {
    /// The gRPC service of `manager`, to add to a server.
    #[must_use]
    pub fn server(manager: ManagerHandle) -> SessionsServer<Self> {
        let buckets = NodeBuckets::new(TokenBucket::new(FILES_PER_SECOND, FILES_AT_ONCE));
        SessionsServer::new(Self { manager, buckets })
            .max_decoding_message_size(AGENT_BYTES_MAX)
            .max_encoding_message_size(SESSION_BYTES_MAX)
    }

    /// Applies the per-node rate limit. `cost` is measured in file fetches.
    fn limit(&self, principal: Option<&Principal>, cost: u32) -> Result<(), ApiError> {
        let Some(Principal::Node { key, .. }) = principal else { return Ok(()) };
        let state = Arc::clone(&self.manager.raft.state().borrow());
        let node = state.node_with_key(&key.to_string()).map(|node| node.id);
        let Some(node) = node else { return Ok(()) };
        self.buckets.take(node, cost)
    }

    /// Waits until a manager that has just been elected accepts sessions. Otherwise the agent would
    /// try all other managers, and back off before it returns.
    async fn wait_for_takeover(&self) {
        if let Leadership::Leader { .. } = self.manager.raft.status().leadership {
            let mut term = self.manager.term.clone();
            let _ = timeout(TAKEOVER_TIMEOUT, term.wait_for(Option::is_some)).await;
        }
    }

    /// The error returned by a manager that isn't the leader. Its metadata carries the leader's
    /// address, if known.
    fn not_leading(&self) -> Status {
        metrics::warren_sessions_refused_total("not_leading").increment(1);
        let status = self.manager.raft.status();
        let Leadership::Follower { leader } = status.leadership else {
            return Status::unavailable("there is no leader at the moment: try again shortly");
        };
        let mut refusal =
            Status::failed_precondition(format!("this manager is not the leader, {leader} is"));
        let address = status.voters.get(&leader).map(MetadataValue::try_from);
        if let Some(Ok(address)) = address {
            refusal.metadata_mut().insert(LEADER, address);
        }
        refusal
    }
}

impl internal::sessions_server::Sessions for Sessions {
    type AttachStream = BoxStream<'static, Result<ManagerMessage, Status>>;
    type ReplyToRelayStream = BoxStream<'static, Result<internal::RelayEnd, Status>>;
    type FetchInputStream = Input;
    type FetchBlobStream = BoxStream<'static, Result<internal::FetchBlobResponse, Status>>;

    async fn attach(
        &self,
        request: Request<Streaming<AgentMessage>>,
    ) -> Result<Response<Self::AttachStream>, Status> {
        self.wait_for_takeover().await;
        let dispatcher = self.manager.term.borrow().as_ref().map(|term| term.dispatcher.clone());
        let Some(dispatcher) = dispatcher else { return Err(self.not_leading()) };
        let principal = request.extensions().get::<Principal>().cloned();
        let from = request.extensions().get::<Remote>().map(|remote| remote.connection.peer().ip());

        let mut inbound = request.into_inner();
        let first = timeout(HELLO_TIMEOUT, inbound.message()).await;
        let first = first.map_err(|_| Status::deadline_exceeded("no hello arrived in time"))??;
        let Some(Message::Hello(hello)) = first.and_then(|first| first.message) else {
            return Err(Status::invalid_argument("the first message of a session is hello"));
        };
        check_size(&hello).map_err(ApiError::from)?;

        if let Some(Principal::Node { key, .. }) = principal
            && hello.key != key.to_string()
        {
            return Err(Status::permission_denied(
                "the session and the certificate belong to different nodes: was the data directory copied?",
            ));
        }

        let (reply, reply_rx) = oneshot::channel();
        let arrival = SessionEvent::Arrival(Box::new(Arrival { hello, from, inbound, reply }));
        // The dispatcher may end at any time. The agent then asks another leader.
        dispatcher.send(arrival).await.map_err(|_| self.not_leading())?;
        // Boxed so that the future of each call stays small.
        let admission = timeout(ADMIT_TIMEOUT, reply_rx).boxed().await;
        let admission =
            admission.map_err(|_| Status::unavailable("the registration took too long"))?;
        let outbound = admission.map_err(|_| self.not_leading())??;
        Ok(Response::new(outbound.boxed()))
    }

    async fn fetch_file(
        &self,
        request: Request<internal::FetchFileRequest>,
    ) -> Result<Response<internal::FetchFileResponse>, Status> {
        let principal = request.extensions().get::<Principal>().cloned();
        let request = request.into_inner();
        self.limit(principal.as_ref(), 1)?;

        let raft = &self.manager.raft;
        let state = Arc::clone(&raft.state().borrow());
        let own = raft.status().node;
        let content = self.manager.secrets.file_for_node(&state, principal.as_ref(), own, &request);
        let outcome = if content.is_ok() { "given" } else { "refused" };
        metrics::warren_files_fetched_total(outcome).increment(1);

        let mut content = content?;
        Ok(Response::new(internal::FetchFileResponse { content: std::mem::take(&mut *content) }))
    }

    async fn fetch_registry_login(
        &self,
        request: Request<internal::FetchRegistryLoginRequest>,
    ) -> Result<Response<internal::FetchRegistryLoginResponse>, Status> {
        let principal = request.extensions().get::<Principal>();
        self.limit(principal, 1)?;
        let task = text("task_id", &request.get_ref().task_id).map_err(ApiError::from)?;
        let raft = &self.manager.raft;
        let state = Arc::clone(&raft.state().borrow());
        let own = raft.status().node;
        let which = WhichImage::from_is_next(request.get_ref().is_next);
        let login = self.manager.secrets.login_for_node(&state, principal, own, task, which)?;
        Ok(Response::new(internal::FetchRegistryLoginResponse { login }))
    }

    async fn fetch_blob(
        &self,
        request: Request<internal::FetchBlobRequest>,
    ) -> Result<Response<Self::FetchBlobStream>, Status> {
        let principal = request.extensions().get::<Principal>();
        self.limit(principal, 1)?;
        let raft = &self.manager.raft;
        let state = Arc::clone(&raft.state().borrow());
        let own = raft.status().node;
        let parts = match blobs::permitted(&state, principal, own, request.get_ref())? {
            blobs::Permitted::Manifest(gzip) => futures::stream::iter([Ok(gzip)]).boxed(),
            blobs::Permitted::Blob(digest) => self.manager.blobs.open(&digest).await?,
        };
        Ok(Response::new(parts.map(|data| Ok(internal::FetchBlobResponse { data: data? })).boxed()))
    }

    async fn sync_blobs(
        &self,
        request: Request<internal::SyncBlobsRequest>,
    ) -> Result<Response<internal::SyncBlobsResponse>, Status> {
        // Making room for one blob can delete an earlier one that only a removed image had, so this
        // takes two passes.
        let digests = request.into_inner().digests;
        for digest in digests.iter().chain(&digests) {
            let digest = text("digests", digest).map_err(ApiError::from)?;
            self.manager.blobs.fetch(&self.manager.raft, &digest).await?;
        }
        Ok(Response::new(internal::SyncBlobsResponse {}))
    }

    async fn reply_to_relay(
        &self,
        request: Request<Streaming<internal::RelayReply>>,
    ) -> Result<Response<Self::ReplyToRelayStream>, Status> {
        let mut replies = request.into_inner();
        let first = timeout(HELLO_TIMEOUT, replies.message()).await;
        let first = first.map_err(|_| Status::deadline_exceeded("no id arrived in time"))??;
        let Some(Reply::Id(id)) = first.and_then(|first| first.reply) else {
            return Err(Status::invalid_argument("the first message of a response is its id"));
        };
        Ok(Response::new(self.manager.requests.respond(&id, replies)?))
    }

    async fn fetch_input(
        &self,
        request: Request<internal::FetchInputRequest>,
    ) -> Result<Response<Self::FetchInputStream>, Status> {
        Ok(Response::new(self.manager.requests.input(&request.into_inner().id)?))
    }

    async fn report_traffic_change(
        &self,
        request: Request<internal::ReportTrafficChangeRequest>,
    ) -> Result<Response<internal::ReportTrafficChangeResponse>, Status> {
        let principal = request.extensions().get::<Principal>().cloned();
        self.limit(principal.as_ref(), CHANGE_COST)?;
        let report = request.into_inner();
        traffic_overrides::record(&self.manager.raft, principal.as_ref(), &report).await?;
        Ok(Response::new(internal::ReportTrafficChangeResponse {}))
    }
}
