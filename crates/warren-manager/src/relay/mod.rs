//! Requests to a node: to resolve an image, to read logs or metrics, or to run a command in a task.
//!
//! The leader sends a request over the node's session. The node responds in a separate stream, and
//! fetches a command's input in another. HTTP/2 flow control provides backpressure on both, so
//! nothing piles up here. A node can only respond to a request that it was sent, and only once,
//! because each request has a random, secret ID.

mod history;
mod images;
mod paths;
mod requests;
mod restic;

use crate::api::images::{is_valid_resolution, nodes_with_repository};
use crate::dispatcher::{RequestSender, SessionEvent};
use crate::leader::term::Term;
use async_trait::async_trait;
use futures::stream::{self, BoxStream, StreamExt, TryStreamExt as _};
use requests::{OpenRequest, RequestKind, ResponseStream};
use std::time::Duration;
use tokio::sync::{oneshot, watch};
use tokio::time::timeout;
use tonic::{Code, Status};
use warren_core::analysis::checks::{Scrape, TaskMetrics};
use warren_core::id::{NodeId, TaskId};
use warren_core::objects::node::Role;
use warren_core::objects::transfer::CopyOrder;
use warren_core::objects::volume::VolumeSize;
use warren_core::objects::volume_copy::EngineVolume;
use warren_core::spec::{Image, PinnedImage, PullPolicy};
use warren_core::units::Bytes;
use warren_raft::Raft;
use warren_wire::convert::agent_report::parse_reply;
use warren_wire::convert::{self, task_metrics};
use warren_wire::internal;
use warren_wire::internal::ManagerMessage;
use warren_wire::internal::manager_message::Message;
use warren_wire::internal::relay::Request;
use warren_wire::internal::relay_reply::Reply;
use warren_wire::status::ApiError;
use warren_wire::v1;

pub(crate) use requests::Requests;

/// Timeout for a node to open its response stream, which it does before starting the work.
const BEGIN_TIMEOUT: Duration = Duration::from_secs(10);
/// Timeout for resolving an image or deleting a volume. A registry or disk may be slow, and the
/// caller is waiting.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(120);
/// Timeout for scraping a task's metrics. The node gives the task five seconds.
const READ_TIMEOUT: Duration = Duration::from_secs(10);

/// The maximum number of text replies that are read.
const TEXTS_MAX: usize = 256;

/// The input of a command, as the caller sends it.
pub type Input = BoxStream<'static, Result<v1::ExecRequest, Status>>;
/// The replies to a request. The stream ends after the last one, or after an error. Dropping it
/// ends the request on the node too.
pub type Replies = BoxStream<'static, Result<Reply, ApiError>>;

/// What a node has under the name of a volume.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum FoundVolume {
    /// Nothing.
    Missing,
    /// A directory that its container engine manages.
    Plain,
    /// One with a driver or options, such as a bind, or one that's neither Warren's nor adopted.
    Other,
}

/// Sends requests to nodes.
#[async_trait]
pub trait NodeAccess: Send + Sync + 'static {
    /// Resolves `image` to its current digest.
    ///
    /// # Errors
    /// No node could be reached, or none could resolve the image.
    async fn resolve(&self, image: &Image, pull: PullPolicy) -> Result<PinnedImage, ApiError>;

    /// The image that was built or loaded on a node under the name `image`, since that resolved to
    /// `running`.
    ///
    /// # Errors
    /// A node that may have one doesn't respond.
    async fn find_rebuilt(
        &self,
        image: &Image,
        running: &PinnedImage,
        pull: PullPolicy,
    ) -> Result<Option<PinnedImage>, ApiError>;

    /// Deletes a volume and its data from `node`. Idempotent.
    ///
    /// # Errors
    /// The node cannot be reached, or a container uses the volume.
    async fn remove_volume(&self, node: NodeId, volume: &EngineVolume) -> Result<(), ApiError>;

    /// Scrapes a task on `node` once. If the task doesn't respond, the result says why.
    ///
    /// # Errors
    /// The node cannot be reached, or does not run the task.
    async fn read_metrics(
        &self,
        node: NodeId,
        task: TaskId,
        scrapes: &[Scrape],
    ) -> Result<TaskMetrics, ApiError>;

    /// Reads the output of tasks on `node` for the caller `by`.
    ///
    /// # Errors
    /// The node is unreachable, or the caller has too many open log requests.
    async fn logs(
        &self,
        node: NodeId,
        request: internal::RelayLogs,
        by: &str,
    ) -> Result<Replies, ApiError>;

    /// Runs a command in a task on `node`. `input` is read as fast as the command reads it.
    ///
    /// # Errors
    /// The node cannot be reached.
    async fn exec(
        &self,
        node: NodeId,
        start: v1::ExecStart,
        input: Input,
    ) -> Result<Replies, ApiError>;
}

/// Sends requests to nodes while this manager leads. Cheap to clone.
#[derive(Clone)]
pub struct Relay {
    pub(crate) term: watch::Receiver<Option<Term>>,
    pub(crate) raft: Raft,
    pub(crate) requests: Requests,
    pub(crate) secrets: crate::secrets::Secrets,
}

#[async_trait]
impl NodeAccess for Relay {
    /// Tries nodes in turn until one succeeds: first a manager, then nodes that already run the
    /// image, then others.
    async fn resolve(&self, image: &Image, pull: PullPolicy) -> Result<PinnedImage, ApiError> {
        let nodes = self.resolvers(image)?;
        let none = "no node is up, active and connected: look at `warren node ls`";
        let mut last_error = ApiError::new(Code::Unavailable, none);
        for node in nodes {
            match self.resolve_on(node, image, pull).await {
                Ok(pinned) => return Ok(pinned),
                // Other nodes would only add that they aren't logged in.
                Err(error) if error.reason == LOGIN_REJECTED => return Err(error),
                Err(error) => last_error = error,
            }
        }
        Err(last_error)
    }

    /// The first node that has an image of that name decides.
    async fn find_rebuilt(
        &self,
        image: &Image,
        running: &PinnedImage,
        pull: PullPolicy,
    ) -> Result<Option<PinnedImage>, ApiError> {
        for node in self.resolvers(image)? {
            // A compromised worker must not be able to replace an image that came from a registry.
            if running.is_in_registry() && !self.is_manager(node) {
                continue;
            }

            let request = Request::FindRebuilt(internal::InspectImage {
                image: Some(self.image_request(node, image, pull)?),
                pinned: running.0.clone(),
            });
            match self.first_reply(node, request, RESPONSE_TIMEOUT).await {
                Ok(None) => return Ok(None),
                Ok(reply) => return self.accept_resolution(node, image, reply).map(Some),
                Err(error) if error.code == Code::NotFound => {}
                Err(error) => return Err(error),
            }
        }
        Ok(None)
    }

    async fn remove_volume(&self, node: NodeId, volume: &EngineVolume) -> Result<(), ApiError> {
        let request = Request::RemoveVolume(internal::RemoveVolume {
            volume: convert::volume::render(volume),
        });
        match self.first_reply(node, request, RESPONSE_TIMEOUT).await? {
            None => Ok(()),
            Some(_) => Err(connection_lost(node)),
        }
    }

    async fn read_metrics(
        &self,
        node: NodeId,
        task: TaskId,
        scrapes: &[Scrape],
    ) -> Result<TaskMetrics, ApiError> {
        let scrapes = task_metrics::render_scrapes(scrapes);
        let request =
            Request::ReadMetrics(internal::ReadMetrics { task_id: task.to_string(), scrapes });
        let reply = self.first_reply(node, request, READ_TIMEOUT).await?;
        let Some(Reply::TaskMetrics(read)) = reply else { return Err(connection_lost(node)) };
        task_metrics::parse(read).map_err(|problem| {
            let why = format!("{node} sent invalid metrics: {problem}");
            ApiError::new(Code::Internal, why)
        })
    }

    async fn logs(
        &self,
        node: NodeId,
        request: internal::RelayLogs,
        by: &str,
    ) -> Result<Replies, ApiError> {
        let request = if request.requests.is_some() {
            Request::Requests(request)
        } else {
            Request::Logs(request)
        };
        self.open(node, RequestKind::Logs, by, request, None).await
    }

    async fn exec(
        &self,
        node: NodeId,
        start: v1::ExecStart,
        input: Input,
    ) -> Result<Replies, ApiError> {
        self.open(node, RequestKind::Exec, "", Request::Exec(start), Some(input)).await
    }
}

impl Relay {
    /// Asks a node for a volume's size. `None` if the node can't tell.
    ///
    /// # Errors
    /// The node is unreachable, or its runtime doesn't respond.
    pub(crate) async fn measure_volume(
        &self,
        node: NodeId,
        volume: &EngineVolume,
    ) -> Result<Option<VolumeSize>, ApiError> {
        let request = Request::MeasureVolume(internal::MeasureVolume {
            volume: convert::volume::render(volume),
        });
        match self.first_reply(node, request, RESPONSE_TIMEOUT).await? {
            Some(Reply::VolumeSize(internal::VolumeSize { bytes, partial })) => {
                Ok(Some(VolumeSize { bytes: Bytes(bytes), is_partial: partial }))
            }
            None => Ok(None),
            Some(_) => Err(connection_lost(node)),
        }
    }

    /// Whether a node says that it doesn't have a volume.
    ///
    /// # Errors
    /// The node is unreachable, or its runtime doesn't respond.
    pub(crate) async fn lacks_volume(
        &self,
        node: NodeId,
        volume: &EngineVolume,
    ) -> Result<bool, ApiError> {
        Ok(self.find_volume(node, volume).await? == FoundVolume::Missing)
    }

    /// Asks a node what it has under a volume's name.
    ///
    /// # Errors
    /// The node is unreachable, or its runtime doesn't respond.
    pub(crate) async fn find_volume(
        &self,
        node: NodeId,
        volume: &EngineVolume,
    ) -> Result<FoundVolume, ApiError> {
        let request =
            Request::FindVolume(internal::VolumeRef { volume: convert::volume::render(volume) });
        match self.first_reply(node, request, RESPONSE_TIMEOUT).await {
            Ok(_) => Ok(FoundVolume::Plain),
            Err(error) if error.code == Code::NotFound => Ok(FoundVolume::Missing),
            Err(error) if error.code == Code::FailedPrecondition => Ok(FoundVolume::Other),
            Err(error) => Err(error),
        }
    }

    /// Tells a node that a copy will never be current again.
    ///
    /// # Errors
    /// The node is unreachable, or its runtime doesn't respond.
    pub(crate) async fn mark_outdated(
        &self,
        node: NodeId,
        volume: &EngineVolume,
    ) -> Result<(), ApiError> {
        let request =
            Request::MarkOutdated(internal::VolumeRef { volume: convert::volume::render(volume) });
        self.first_reply(node, request, READ_TIMEOUT).await.map(drop)
    }

    /// Gives a node its part in a transfer.
    ///
    /// # Errors
    /// The node is unreachable.
    pub(crate) async fn copy_volumes(
        &self,
        node: NodeId,
        order: &CopyOrder,
        input: Input,
    ) -> Result<Replies, ApiError> {
        let request = Request::CopyVolumes(convert::volume::render_order(order));
        self.open(node, RequestKind::Copy, "", request, Some(input)).await
    }

    /// Has a manager's container engine try a login.
    ///
    /// # Errors
    /// The registry rejects the login or is unreachable, or no manager that's up has an engine.
    pub(crate) async fn check_login(&self, login: internal::Credentials) -> Result<(), ApiError> {
        let state = std::sync::Arc::clone(&self.raft.state().borrow());
        let mut managers = state.nodes().filter(|node| node.role == Role::Manager && node.up);
        let node = managers.find(|node| node.facts.has_containers()).ok_or_else(|| {
            ApiError::new(Code::FailedPrecondition, "no manager has Docker to try the login with")
        })?;
        let request = Request::CheckLogin(login);
        self.first_reply(node.id, request, RESPONSE_TIMEOUT).await?;
        Ok(())
    }

    /// Sends a request whose replies are text. Only the timeout of the call limits it.
    pub(crate) async fn texts(
        &self,
        node: NodeId,
        request: Request,
    ) -> Result<Vec<String>, ApiError> {
        let replies =
            self.open(node, RequestKind::Lookup, "", request, None).await?.take(TEXTS_MAX);
        let text = |reply: Result<Reply, ApiError>| {
            if let Reply::Text(text) = reply? { Ok(text) } else { Err(connection_lost(node)) }
        };
        replies.map(text).try_collect().await
    }

    fn image_request(
        &self,
        node: NodeId,
        image: &Image,
        pull: PullPolicy,
    ) -> Result<internal::ResolveImage, ApiError> {
        let state = std::sync::Arc::clone(&self.raft.state().borrow());
        // A worker only gets the logins that its own tasks need.
        let may_log_in =
            self.is_manager(node) || nodes_with_repository(&state, image).contains(&node);
        let login = if may_log_in { state.login_for(image) } else { None };
        let login = login.map(|login| self.secrets.credentials(login)).transpose()?;
        Ok(internal::ResolveImage { image: image.to_string(), pull: pull.to_string(), login })
    }

    async fn resolve_on(
        &self,
        node: NodeId,
        image: &Image,
        pull: PullPolicy,
    ) -> Result<PinnedImage, ApiError> {
        let request = self.image_request(node, image, pull)?;
        let reply = self.first_reply(node, Request::Resolve(request), RESPONSE_TIMEOUT).await?;
        self.accept_resolution(node, image, reply)
    }

    /// Checks what a node says that `image` resolves to.
    fn accept_resolution(
        &self,
        node: NodeId,
        image: &Image,
        reply: Option<Reply>,
    ) -> Result<PinnedImage, ApiError> {
        let Some(Reply::Pinned(pinned)) = reply else { return Err(connection_lost(node)) };

        if !is_valid_resolution(image.as_str(), &pinned, self.is_manager(node)) {
            let why = format!("{node} says that {image} is {pinned}, which is another image");
            return Err(ApiError::new(Code::Internal, why));
        }
        Ok(PinnedImage(pinned))
    }

    fn is_manager(&self, node: NodeId) -> bool {
        self.raft.state().borrow().node(node).is_some_and(|node| node.role == Role::Manager)
    }

    /// Sends a lookup to a node, and waits up to `limit` for its first reply. `None` if it finishes
    /// without one.
    async fn first_reply(
        &self,
        node: NodeId,
        request: Request,
        limit: Duration,
    ) -> Result<Option<Reply>, ApiError> {
        let mut replies = self.open(node, RequestKind::Lookup, "", request, None).await?;
        let reply = timeout(limit, replies.next()).await.map_err(|_| timed_out(node, limit))?;
        reply.transpose()
    }

    /// Sends a request to a node, and waits for it to open the response stream.
    async fn open(
        &self,
        node: NodeId,
        kind: RequestKind,
        by: &str,
        request: Request,
        input: Option<Input>,
    ) -> Result<Replies, ApiError> {
        let dispatcher = self.term.borrow().as_ref().map(|term| term.dispatcher.clone());
        let dispatcher = dispatcher.ok_or_else(not_leading)?;
        // Check the limits first, so that a caller who exceeds them doesn't load the dispatcher.
        let (open, response) = self.requests.open(node, kind, by, input)?;

        let (reply, sender) = oneshot::channel();
        dispatcher.send(SessionEvent::Request { node, reply }).await.map_err(|_| not_leading())?;
        let sender = sender.await.map_err(|_| not_leading())?;
        let Some(RequestSender { requests, mut session }) = sender else {
            let host = self.raft.state().borrow().host(node);
            let why = format!("{host} is not connected to the leader: look at `warren node ls`");
            return Err(ApiError::new(Code::Unavailable, why));
        };

        let relay = internal::Relay { id: open.id.to_vec(), request: Some(request) };
        let message = ManagerMessage { message: Some(Message::Relay(relay)) };
        let handshake = timeout(BEGIN_TIMEOUT, async {
            requests.send(Box::new(message)).await.ok()?;
            response.await.ok()
        });
        let response = tokio::select! {
            _ = session.changed() => None,
            result = handshake => result.map_err(|_| timed_out(node, BEGIN_TIMEOUT))?,
        };
        let response = response.ok_or_else(|| connection_lost(node))?;

        let reader = Reader { node, response, session, _open: open };
        let replies = stream::try_unfold(reader, |mut reader| async move {
            Ok(reader.next().await?.map(|reply| (reply, reader)))
        });
        Ok(replies.boxed())
    }
}

fn not_leading() -> ApiError {
    ApiError::new(Code::Unavailable, "this manager is not the leader: ask the leader")
}

/// The `reason` of an error if a registry has rejected a login.
pub(crate) const LOGIN_REJECTED: &str = "LOGIN_REJECTED";

/// The error of a node, for the caller. It's a registry that has rejected a login, not the API.
fn relayed_error(code: Code, message: String) -> ApiError {
    if code != Code::Unauthenticated {
        return ApiError::new(code, message);
    }
    ApiError {
        reason: LOGIN_REJECTED.to_owned(),
        ..ApiError::new(Code::FailedPrecondition, message)
    }
}

fn connection_lost(node: NodeId) -> ApiError {
    let why = format!("the connection to {node} was lost before it responded: try again");
    ApiError::new(Code::Unavailable, why)
}

fn timed_out(node: NodeId, after: Duration) -> ApiError {
    let why = format!("{node} did not respond within {}s", after.as_secs());
    ApiError::new(Code::DeadlineExceeded, why)
}

/// Reads a node's response stream.
struct Reader {
    node: NodeId,
    response: ResponseStream,
    /// Its sender is dropped when the node's session ends.
    session: watch::Receiver<()>,
    _open: OpenRequest,
}

impl Reader {
    /// The next reply. `None` after the last one.
    async fn next(&mut self) -> Result<Option<Reply>, ApiError> {
        let node = self.node;
        loop {
            let message = tokio::select! {
                _ = self.session.changed() => return Err(connection_lost(node)),
                message = self.response.replies.message() => message,
            };
            // A complete response ends with `Reply::End`, so a stream that just stops was cut off.
            let Ok(Some(message)) = message else { return Err(connection_lost(node)) };
            // Skip unknown replies, which a newer agent may send.
            let Some(reply) = message.reply else { continue };

            return match parse_reply(reply) {
                Ok(Reply::End(_)) => Ok(None),
                Ok(Reply::Error(internal::RelayError { code, message })) => {
                    Err(relayed_error(Code::from_i32(code), message))
                }
                Ok(reply) => Ok(Some(reply)),
                Err(problem) => {
                    tracing::warn!(%node, %problem, "a node sent an invalid response");
                    let why = format!("{node} sent an invalid response: {problem}");
                    Err(ApiError::new(Code::Internal, why))
                }
            };
        }
    }
}
