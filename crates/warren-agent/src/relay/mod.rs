//! Requests from the leader to this node: resolving an image, reading task logs or metrics, running
//! a command in a task or connecting to it, and measuring, copying or deleting a volume.
//!
//! They arrive on the session, and each is answered on its own stream. HTTP/2 flow control applies
//! backpressure per stream, so no request delays another or the session.

mod archived_logs;
mod copy;
mod exec;
mod forward;
mod history;
mod images;
mod logs;
mod paths;
mod restic;

pub use paths::find_room;

use crate::blobs::Managers;
use crate::history::History;
use crate::log_archive::LogArchive;
use crate::metrics;
use crate::pauses::Pauses;
use crate::runtime::{TaskContainer, login};
use crate::task_meter::scrape;
use std::collections::BTreeMap;
use std::sync::Arc;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc, watch};
use tokio::task::JoinSet;
use tokio_stream::wrappers::ReceiverStream;
use tonic::transport::Channel;
use tonic::{Code, Status};
use warren_core::analysis::checks::{SourceProblems, TaskMetrics};
use warren_core::assignment::Assignments;
use warren_core::id::TaskId;
use warren_core::leader::transfers::TRANSFERS_PER_NODE;
use warren_core::objects::transfer::DataSource;
use warren_core::objects::volume_copy::EngineVolume;
use warren_core::spec::VolumeName;
use warren_drivers::runtime::{ContainerRuntime, RuntimeError};
use warren_wire::channel::{Dialer, Target};
use warren_wire::convert::agent_report::ERROR_BYTES_MAX;
use warren_wire::convert::{self, sanitize, task_metrics};
use warren_wire::internal;
use warren_wire::internal::relay::Request;
use warren_wire::internal::relay_reply::Reply;
use warren_wire::internal::sessions_client::SessionsClient;

/// Maximum number of concurrent log requests. Four callers can use all of them; see
/// `warren-manager`.
const LOGS_MAX: usize = 128;
/// Maximum number of concurrent commands.
const EXECS_MAX: usize = 64;
/// Maximum number of concurrent image lookups, metric reads and volume operations. Each just calls
/// a registry, a task or the runtime, and needs almost no memory.
const LOOKUPS_MAX: usize = 64;
/// Maximum number of concurrent copies: the leader's transfers, its backup of the state, and as
/// many that it has just abandoned.
const COPIES_MAX: usize = 2 * (TRANSFERS_PER_NODE + 1);
/// Capacity of a request's reply queue. Each reply is at most 64 KiB, or one batch of a copy.
const REPLIES_QUEUED: usize = 4;

/// All containers of this node, by task.
pub(crate) type TaskContainers = watch::Receiver<Arc<BTreeMap<TaskId, TaskContainer>>>;

/// The in-flight requests. Each kind has its own limit, so that none can starve another.
pub(crate) struct Relays {
    handlers: JoinSet<()>,
    lookups: Arc<Semaphore>,
    logs: Arc<Semaphore>,
    execs: Arc<Semaphore>,
    copies: Arc<Semaphore>,
    containers: TaskContainers,
    archive: LogArchive,
    history: History,
    managers: Managers,
    /// The channel to the leader, while there is a session.
    link: watch::Receiver<Option<Channel>>,
    /// The leader of the latest session.
    leader: Option<Leader>,
}

/// What it takes to open another connection to the leader.
#[derive(Clone)]
struct Leader {
    dialer: Dialer,
    target: Target,
}

/// The replies to one request, which the leader reads as fast as the caller does.
struct Replies(mpsc::Sender<internal::RelayReply>);

/// A request that this node has accepted.
struct Accepted {
    request: Request,
    /// `None` while it doesn't respond, which is when the history matters most.
    runtime: Option<Arc<dyn ContainerRuntime>>,
    containers: TaskContainers,
    archive: LogArchive,
    history: History,
    managers: Managers,
    assignments: Arc<Assignments>,
    pauses: Pauses,
    permit: OwnedSemaphorePermit,
}

impl Relays {
    pub(crate) fn new(
        containers: TaskContainers,
        archive: LogArchive,
        history: History,
        managers: Managers,
        link: watch::Receiver<Option<Channel>>,
    ) -> Self {
        Self {
            handlers: JoinSet::new(),
            lookups: Arc::new(Semaphore::new(LOOKUPS_MAX)),
            logs: Arc::new(Semaphore::new(LOGS_MAX)),
            execs: Arc::new(Semaphore::new(EXECS_MAX)),
            copies: Arc::new(Semaphore::new(COPIES_MAX)),
            containers,
            archive,
            history,
            managers,
            link,
            leader: None,
        }
    }

    pub(crate) fn set_leader(&mut self, dialer: Dialer, target: Target) {
        self.leader = Some(Leader { dialer, target });
    }

    /// Starts handling a request.
    pub(crate) fn respond(
        &mut self,
        relay: internal::Relay,
        runtime: Option<&Arc<dyn ContainerRuntime>>,
        pauses: &Pauses,
        assignments: &Arc<Assignments>,
    ) {
        while self.handlers.try_join_next().is_some() {}
        // Without a session, the leader isn't waiting for a reply either.
        let Some(channel) = self.link.borrow().clone() else { return };
        let is_copy = matches!(relay.request, Some(Request::CopyVolumes(_)));
        let accepted = self.accept(relay.request, runtime, pauses, assignments);

        // On the session's connection, heartbeats would queue behind the data of a copy.
        if is_copy && let Some(Leader { dialer, target }) = self.leader.clone() {
            self.handlers.spawn(async move {
                match dialer.connect(&target).await {
                    Ok(own) => respond(relay.id, accepted, SessionsClient::new(own)).await,
                    Err(error) => tracing::warn!(%error, "cannot connect to the leader for a copy"),
                }
            });
        } else {
            self.handlers.spawn(respond(relay.id, accepted, SessionsClient::new(channel)));
        }
    }

    fn accept(
        &self,
        request: Option<Request>,
        runtime: Option<&Arc<dyn ContainerRuntime>>,
        pauses: &Pauses,
        assignments: &Arc<Assignments>,
    ) -> Result<Accepted, Status> {
        let request = request.ok_or_else(|| {
            Status::unimplemented(
                "this node runs an older version of Warren, which does not know the request",
            )
        })?;

        let (permits, limit, what) = match &request {
            Request::Resolve(_)
            | Request::CheckLogin(_)
            | Request::InspectImage(_)
            | Request::FindPlatforms(_)
            | Request::FindRebuilt(_)
            | Request::FindVolumes(_)
            | Request::FindProject(_)
            | Request::FindPathWriters(_)
            | Request::RemoveVolume(_)
            | Request::MeasureVolume(_)
            | Request::FindVolume(_)
            | Request::MarkOutdated(_)
            | Request::AboutPaths(_)
            | Request::ReadMetrics(_) => {
                (&self.lookups, LOOKUPS_MAX, "looks up images and volumes")
            }
            Request::Logs(_) | Request::Requests(_) | Request::ReadUsage(_) => {
                (&self.logs, LOGS_MAX, "reads logs")
            }
            Request::Exec(_) => (&self.execs, EXECS_MAX, "runs commands in tasks"),
            Request::CopyVolumes(_) | Request::RunRestic(_) => {
                (&self.copies, COPIES_MAX, "copies volumes")
            }
        };
        let permit = Arc::clone(permits).try_acquire_owned().map_err(|_| {
            Status::resource_exhausted(format!(
                "this node already {what} for {limit} requests, which is its limit: end some, or try again later"
            ))
        })?;

        Ok(Accepted {
            request,
            runtime: runtime.cloned(),
            containers: self.containers.clone(),
            archive: self.archive.clone(),
            history: self.history.clone(),
            managers: self.managers.clone(),
            assignments: Arc::clone(assignments),
            pauses: pauses.clone(),
            permit,
        })
    }

    /// Cancels all requests, because their session is gone.
    pub(crate) fn clear(&mut self) {
        self.handlers.abort_all();
    }
}

impl Replies {
    /// Sends a reply as soon as there is room for it.
    async fn send(&self, reply: Reply) -> Result<(), Status> {
        let sent = self.0.send(internal::RelayReply { reply: Some(reply) }).await;
        sent.map_err(|_| Status::cancelled("nobody listens"))
    }
}

/// Handles one request, for as long as the caller is waiting.
async fn respond(
    id: Vec<u8>,
    accepted: Result<Accepted, Status>,
    mut leader: SessionsClient<Channel>,
) {
    let _gauge_guard = metrics::Relay::new();
    let (sender, queue) = mpsc::channel(REPLIES_QUEUED);
    let replies = Replies(sender);
    let input = internal::FetchInputRequest { id: id.clone() };

    let open_stream = async {
        replies.send(Reply::Id(id)).await?;
        leader.reply_to_relay(ReceiverStream::new(queue)).await
    };
    let mut responses = match open_stream.await {
        Ok(response) => response.into_inner(),
        Err(error) => return tracing::debug!(%error, "cannot respond to a request"),
    };

    let work = async {
        let result = match accepted {
            Ok(accepted) => accepted.run(&replies, input, leader).await,
            Err(status) => Err(status),
        };
        let last = match result {
            Ok(()) => Reply::End(internal::RelayEnd {}),
            Err(status) => {
                let message = sanitize(status.message(), ERROR_BYTES_MAX);
                Reply::Error(internal::RelayError { code: status.code().into(), message })
            }
        };
        // If the caller is gone, nobody needs the last reply.
        let _ = replies.send(last).await;
        std::future::pending::<()>().await;
    };

    // `work` never completes. Run until the leader ends the stream: after the last reply, or once
    // the caller is gone.
    tokio::select! {
        () = work => {}
        _ = responses.message() => {}
    }
}

impl Accepted {
    async fn run(
        self,
        replies: &Replies,
        input: internal::FetchInputRequest,
        leader: SessionsClient<Channel>,
    ) -> Result<(), Status> {
        match &self.request {
            Request::ReadUsage(request) => {
                history::send_usage(request.clone(), &self.history, replies).await
            }
            Request::Requests(request) => {
                history::send_requests(request, &self.history, replies).await
            }
            _ => Box::pin(self.run_on_runtime(replies, input, leader)).await,
        }
    }

    async fn run_on_runtime(
        self,
        replies: &Replies,
        input: internal::FetchInputRequest,
        mut leader: SessionsClient<Channel>,
    ) -> Result<(), Status> {
        let Self { request, runtime, containers, archive, assignments, pauses, permit, .. } = self;
        let runtime = runtime.ok_or_else(|| {
            Status::unavailable("the container runtime of this node does not respond")
        })?;

        match request {
            Request::ReadUsage(_) | Request::Requests(_) => {
                Err(Status::internal("`run` handles the history"))
            }
            Request::Resolve(request) => images::resolve(request, &runtime, replies).await,
            Request::CheckLogin(request) => {
                runtime.check_login(&login(request)).await.map_err(to_status)
            }
            Request::InspectImage(request) => {
                images::inspect(request, &runtime, self.managers, replies).await
            }
            Request::FindPlatforms(request) => {
                images::find_platforms(request, &runtime, replies).await
            }
            Request::FindRebuilt(request) => images::find_rebuilt(request, &runtime, replies).await,
            Request::FindVolumes(request) => find_volumes(&request, &*runtime, replies).await,
            Request::FindProject(project) => {
                send_texts(runtime.find_project(&project).await.map_err(to_status)?, replies).await
            }
            Request::FindPathWriters(path) => {
                send_texts(runtime.find_path_writers(&path).await.map_err(to_status)?, replies)
                    .await
            }
            Request::RemoveVolume(request) => {
                runtime.remove_volume(&engine_volume(&request.volume)?).await.map_err(to_status)
            }
            Request::MeasureVolume(request) => measure_volume(&request, &*runtime, replies).await,
            Request::CopyVolumes(request) => {
                let order = convert::volume::parse_order(&request)
                    .map_err(|error| Status::invalid_argument(error.to_string()))?;
                let input = leader.fetch_input(input).await?.into_inner();
                let job = copy::Job { order, runtime, pauses };
                Box::pin(job.run(input, replies.0.clone(), permit)).await
            }
            Request::FindVolume(request) => {
                let source = DataSource::Volume(engine_volume(&request.volume)?);
                runtime.locate_data(&source).await.map(drop).map_err(to_status)
            }
            Request::MarkOutdated(request) => {
                runtime.mark_outdated(&engine_volume(&request.volume)?).await.map_err(to_status)
            }
            Request::AboutPaths(request) => paths::run(&request, &*runtime, replies).await,
            Request::RunRestic(request) => restic::run(&request, &*runtime, replies).await,
            Request::ReadMetrics(request) => read_metrics(&request, &assignments, replies).await,
            Request::Logs(request) => {
                logs::run(request, &runtime, &containers, &archive, replies).await
            }
            Request::Exec(start) if start.port != 0 => {
                let session = forward::connect(&start, &assignments, replies).await?;
                exec::run(session, input, leader, replies).await
            }
            Request::Exec(start) => {
                let session = exec::begin(start, &*runtime, containers).await?;
                exec::run(session, input, leader, replies).await
            }
        }
    }
}

fn volume(name: &str) -> Result<VolumeName, Status> {
    VolumeName::parse(name).map_err(|error| Status::invalid_argument(error.to_string()))
}

fn engine_volume(encoded: &[u8]) -> Result<EngineVolume, Status> {
    convert::volume::parse(encoded).map_err(|error| Status::invalid_argument(error.to_string()))
}

async fn find_volumes(
    request: &internal::FindVolumes,
    runtime: &dyn ContainerRuntime,
    replies: &Replies,
) -> Result<(), Status> {
    let volumes: Result<Vec<_>, _> = request.volumes.iter().map(|name| volume(name)).collect();
    let found = runtime.find_volumes(&volumes?).await.map_err(to_status)?;
    send_texts(found, replies).await
}

async fn measure_volume(
    request: &internal::MeasureVolume,
    runtime: &dyn ContainerRuntime,
    replies: &Replies,
) -> Result<(), Status> {
    let size = runtime.measure_volume(&engine_volume(&request.volume)?).await.map_err(to_status)?;
    let Some(size) = size else { return Ok(()) };
    let size = internal::VolumeSize { bytes: size.bytes.0, partial: size.is_partial };
    replies.send(Reply::VolumeSize(size)).await
}

async fn read_metrics(
    request: &internal::ReadMetrics,
    assignments: &Assignments,
    replies: &Replies,
) -> Result<(), Status> {
    let id = &request.task_id;
    let invalid = |_| Status::invalid_argument(format!("{id:?} is not the id of a task"));
    let task: TaskId = id.parse().map_err(invalid)?;
    let scrapes = task_metrics::parse_scrapes(&request.scrapes);
    let scrapes = scrapes.map_err(|error| Status::invalid_argument(error.to_string()))?;
    let assignment = assignments.get(&task).ok_or_else(|| {
        Status::failed_precondition(format!("{task} does not run on this node now"))
    })?;

    let mut metrics = TaskMetrics { task, values: Vec::new(), problems: SourceProblems::default() };
    scrape::read(&scrapes, assignment.address, &assignment.template.ports, &mut metrics).await;
    replies.send(Reply::TaskMetrics(task_metrics::render(&metrics))).await
}

async fn send_texts(texts: Vec<String>, replies: &Replies) -> Result<(), Status> {
    for text in texts {
        replies.send(Reply::Text(text)).await?;
    }
    Ok(())
}

/// Converts a runtime error to the status that the API caller gets.
fn to_status(error: RuntimeError) -> Status {
    let code = match &error {
        RuntimeError::Unavailable { .. } => Code::Unavailable,
        RuntimeError::NotFound { .. }
        | RuntimeError::ImageMissing { .. }
        | RuntimeError::VolumeMissing { .. } => Code::NotFound,
        RuntimeError::Conflict { .. } | RuntimeError::Refused { .. } => Code::FailedPrecondition,
        RuntimeError::LoginRejected { .. } => Code::Unauthenticated,
        RuntimeError::Timeout { .. } => Code::DeadlineExceeded,
    };
    Status::new(code, error.to_string())
}
