//! Collects task output from the nodes: first the backlog, ordered by time, then new lines as
//! they're written. An unresponsive node is reported in the stream, and the others carry on.

mod requests;

use super::host::DEFAULT_USER;
use super::metrics::OpenStream;
use super::{Api, errors, lookup};
use crate::access::{Permission, Principal};
use crate::relay::{NodeAccess, Replies};
use futures::future::join_all;
use futures::stream::{self, BoxStream, SelectAll, StreamExt};
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;
use tonic::Status;
use warren_core::State;
use warren_core::id::{NodeId, ServiceId, TaskId};
use warren_core::objects::event::EventKind;
use warren_core::objects::run::Cause;
use warren_core::objects::task::{Task, TaskPhase};
use warren_wire::internal;
use warren_wire::internal::relay_reply::Reply;
use warren_wire::status::{ApiError, Code};
use warren_wire::v1::{self, LogsResponse};

/// Timeout for a node's next backlog line. The other nodes' lines are held up meanwhile.
const BACKLOG_TIMEOUT: Duration = Duration::from_secs(30);
/// Maximum tasks per request to a node. Agents reject more.
const TASKS_OF_REQUEST_MAX: usize = 256;
/// Maximum nodes whose archives one request reads. The cluster doesn't record where removed tasks
/// ran.
const ARCHIVES_MAX: usize = 100;

/// The tasks whose output is read.
enum Subject {
    /// A fixed list of tasks.
    Tasks,
    /// All tasks of a service, including later ones.
    Service(ServiceId),
}

/// One node's tasks, each with a template response that has only its ID, name, revision and node.
type Writers = BTreeMap<TaskId, LogsResponse>;

struct Lines {
    node_access: Arc<dyn NodeAccess>,
    states: watch::Receiver<Arc<State>>,
    shutdown: CancellationToken,
    subject: Subject,
    request: v1::LogsRequest,
    /// The only node to read, if the request names one.
    node: Option<NodeId>,
    /// Timeout for a node's next backlog line.
    backlog_timeout: Duration,
    /// The name of the caller.
    by: Arc<str>,
    known: BTreeSet<TaskId>,
    nodes: SelectAll<BoxStream<'static, LogsResponse>>,
    _open: OpenStream,
}

impl Api {
    pub(super) async fn stream_logs(
        &self,
        request: v1::LogsRequest,
        principal: Principal,
    ) -> Result<BoxStream<'static, Result<LogsResponse, Status>>, ApiError> {
        let state = self.linearizable_read().await?.state;
        if request.requests {
            return self.stream_requests(&state, &request, &principal);
        }

        let archive = archive_query(&state, &request);
        let (subject, tasks) = match select_tasks(&state, &request) {
            // A deleted service, or a slot that was scaled away, only has archived lines.
            Err(error) if archive.is_some() && error.code == Code::NotFound => {
                (Subject::Tasks, Vec::new())
            }
            selected => selected?,
        };

        for task in tasks.iter().filter(|task| is_command(&state, task)) {
            if !principal.may(Permission::Deploy) {
                let message = "the output of `warren run` needs the permission `deploy`, like the command itself";
                return Err(ApiError::new(Code::PermissionDenied, message));
            }
            self.may_enter(&principal, &state, task, DEFAULT_USER)?;
        }

        let node = match request.node_id.as_str() {
            "" => None,
            text => Some(lookup::node(&state, text)?.id),
        };
        let mut lines = Lines {
            node_access: Arc::clone(&self.node_access),
            states: self.manager.raft.state(),
            shutdown: self.shutdown.clone(),
            subject,
            node,
            backlog_timeout: backlog_timeout(&request),
            request,
            by: principal.actor().name.into(),
            known: BTreeSet::new(),
            nodes: SelectAll::new(),
            _open: OpenStream::new("Logs"),
        };
        let tail = lines.request.tail;
        lines.add(&state, &tasks, tail, archive.as_ref());

        let lines = stream::try_unfold(lines, |mut lines| async move {
            Ok::<_, Status>(lines.next().await?.map(|line| (line, lines)))
        });
        Ok(lines.boxed())
    }
}

impl Lines {
    /// The next line. `None` after the last one.
    async fn next(&mut self) -> Result<Option<LogsResponse>, ApiError> {
        loop {
            let follows = self.request.follow && self.expects_more_tasks();
            if self.nodes.is_empty() && !follows {
                return Ok(None);
            }
            tokio::select! {
                () = self.shutdown.cancelled() => return Err(errors::stopping()),
                line = self.nodes.next(), if !self.nodes.is_empty() => {
                    if let Some(line) = line {
                        return Ok(Some(line));
                    }
                }
                changed = self.states.changed(), if follows => match changed {
                    Ok(()) => self.add_new_tasks(),
                    Err(_) => return Ok(None),
                },
            }
        }
    }

    /// Whether more tasks may follow.
    fn expects_more_tasks(&self) -> bool {
        match self.subject {
            Subject::Tasks => false,
            Subject::Service(id) => self.states.borrow().service(id).is_some(),
        }
    }

    /// Adds the tasks that have started since the last call.
    fn add_new_tasks(&mut self) {
        let Subject::Service(id) = self.subject else { return };
        let state = Arc::clone(&self.states.borrow_and_update());
        let tasks = public_tasks(&state, id);
        self.add(&state, &tasks, None, None);
    }

    /// Whether the request asks for the output of this task.
    fn wants(&self, task: &Task) -> bool {
        let revision = self.request.version;
        (revision == 0 || revision == task.revision.0) && self.node.is_none_or(|id| id == task.node)
    }

    fn add(
        &mut self,
        state: &State,
        tasks: &[Arc<Task>],
        tail: Option<u32>,
        archive: Option<&internal::ArchiveQuery>,
    ) {
        let mut writers_by_node = BTreeMap::<NodeId, Vec<(TaskId, LogsResponse)>>::new();
        for task in tasks.iter().filter(|task| task.phase >= TaskPhase::Running) {
            if !self.wants(task) || !self.known.insert(task.id) {
                continue;
            }
            let service = state.service(task.service);
            let name = service.map(|service| service.spec.name.to_string()).unwrap_or_default();
            let hostname = state.node(task.node).map(|node| node.facts.hostname.to_string());
            let writer = LogsResponse {
                task_id: task.id.to_string(),
                task: task.slot.task_name(name),
                version: task.revision.0,
                node: hostname.unwrap_or_default(),
                ..LogsResponse::default()
            };
            if task.phase == TaskPhase::Rejected {
                let why = task.end.as_ref().map_or("", |end| &end.message);
                let line = LogsResponse { problem: format!("it never started: {why}"), ..writer };
                self.nodes.push(stream::iter([line]).boxed());
                continue;
            }
            writers_by_node.entry(task.node).or_default().push((task.id, writer));
        }

        let mut archives = BTreeSet::new();
        if let Some(query) = archive {
            archives = self.archive_nodes(state, query, writers_by_node.keys().copied().collect());
        }

        let mut sources = Vec::new();
        for (node, writers) in writers_by_node {
            for part in writers.chunks(TASKS_OF_REQUEST_MAX) {
                let archive = if archives.remove(&node) { archive } else { None };
                sources.push(self.source(
                    state,
                    node,
                    part.iter().cloned().collect(),
                    tail,
                    archive,
                ));
            }
        }
        for node in archives {
            sources.push(self.source(state, node, Writers::new(), tail, archive));
        }

        if !sources.is_empty() {
            self.nodes.push(merged(sources));
        }
    }

    /// The nodes whose archives are read: those that are asked anyway, and as many others as the
    /// limit allows. If that leaves some out, the stream says so.
    fn archive_nodes(
        &mut self,
        state: &State,
        query: &internal::ArchiveQuery,
        mut nodes: BTreeSet<NodeId>,
    ) -> BTreeSet<NodeId> {
        if let Some(node) = self.node {
            return [node].into();
        }

        for node in state.nodes() {
            if nodes.len() < ARCHIVES_MAX {
                nodes.insert(node.id);
            }
        }

        if nodes.len() < state.nodes().len() {
            let problem = format!(
                "only {} nodes were asked for the logs of removed tasks: name another with --node",
                nodes.len()
            );
            let task = query.service.clone();
            let line = LogsResponse { task, problem, archived: true, ..LogsResponse::default() };
            self.nodes.push(stream::iter([line]).boxed());
        }
        nodes
    }

    fn source(
        &self,
        state: &State,
        node: NodeId,
        writers: Writers,
        tail: Option<u32>,
        archive: Option<&internal::ArchiveQuery>,
    ) -> Source {
        let request = internal::RelayLogs {
            task_ids: writers.keys().map(ToString::to_string).collect(),
            follow: self.request.follow,
            tail,
            since_unix_ms: self.request.since_unix_ms,
            archive: archive.cloned(),
            requests: None,
        };
        let archive = archive.map(|query| LogsResponse {
            task: query.service.clone(),
            node: state.host(node),
            archived: true,
            ..LogsResponse::default()
        });
        Source {
            node_access: Arc::clone(&self.node_access),
            node,
            by: Arc::clone(&self.by),
            backlog_timeout: self.backlog_timeout,
            writers,
            archive,
            requests: None,
            stage: Stage::Request(request),
        }
    }
}

/// What to read from the nodes' archives, if anything.
fn archive_query(state: &State, request: &v1::LogsRequest) -> Option<internal::ArchiveQuery> {
    let name = if request.task_id.is_empty() { &request.service_id } else { &request.task_id };
    let (name, slot) = match name.rsplit_once('.') {
        Some((name, slot)) => (name, slot.parse().ok()?),
        None => (name.as_str(), 0),
    };

    let (id, name) = match lookup::service(state, name) {
        Ok(service) if request.archived => (service.id, service.spec.name.to_string()),
        Ok(_) => return None,
        // The archive is all that's left of it, so the caller needn't ask for that.
        Err(_) => (deleted_service(state, name)?, name.to_owned()),
    };
    Some(internal::ArchiveQuery {
        service_id: id.to_string(),
        service: name,
        slot,
        version: request.version,
    })
}

/// The last service that had this name, for as long as an event mentions it. A scoped token sees no
/// such events.
fn deleted_service(state: &State, wanted: &str) -> Option<ServiceId> {
    for event in state.events().rev() {
        if let EventKind::Service { id, name, .. } = &event.kind
            && name.as_str() == wanted
        {
            return Some(*id);
        }
    }
    None
}

/// Finds the tasks that a request names.
fn select_tasks(
    state: &State,
    request: &v1::LogsRequest,
) -> Result<(Subject, Vec<Arc<Task>>), ApiError> {
    let (subject, tasks) = match (request.service_id.as_str(), request.task_id.as_str()) {
        ("", "") => {
            return Err(ApiError::field("service_id", "is empty: write a service or a task"));
        }
        ("", task) => (Subject::Tasks, lookup::tasks(state, task)?.all()),
        (service, "") => {
            let service = lookup::service(state, service)?;
            (Subject::Service(service.id), public_tasks(state, service.id))
        }
        (_, _) => {
            let problem = "is set together with service_id: set only one of them";
            return Err(ApiError::field("task_id", problem));
        }
    };

    if let (Subject::Tasks, [task]) = (&subject, tasks.as_slice())
        && task.phase < TaskPhase::Running
    {
        let message = format!("{} has written nothing yet: it is {}", task.id, task.phase);
        return Err(ApiError::new(Code::FailedPrecondition, message));
    }
    Ok((subject, tasks))
}

/// Whether the task is somebody's `warren run`, whose output may be a database dump or a shell
/// session.
fn is_command(state: &State, task: &Task) -> bool {
    let run = state.service(task.service).and_then(|service| service.runs.of_task(task.id));
    run.is_some_and(|run| matches!(run.cause, Cause::Command(_)))
}

/// The tasks whose output is part of a service's logs.
fn public_tasks(state: &State, service: ServiceId) -> Vec<Arc<Task>> {
    state.all_tasks_of(service).filter(|task| !is_command(state, task)).cloned().collect()
}

/// The timeout for a node's next backlog line.
fn backlog_timeout(request: &v1::LogsRequest) -> Duration {
    match request.node_timeout_ms {
        0 => BACKLOG_TIMEOUT,
        ms => BACKLOG_TIMEOUT.min(Duration::from_millis(ms.into())),
    }
}

/// Merges the lines from several nodes.
#[derive(Default)]
struct Merge {
    /// The nodes that have not sent a line yet.
    new: Vec<Source>,
    /// The nodes that still have a backlog, each with its next line.
    backlogs: Vec<(LogsResponse, Source)>,
    live: SelectAll<BoxStream<'static, LogsResponse>>,
}

fn merged(sources: Vec<Source>) -> BoxStream<'static, LogsResponse> {
    let merge = Merge { new: sources, ..Merge::default() };
    let lines = stream::unfold(merge, |mut merge| async move {
        let line = merge.next().await?;
        Some((line, merge))
    });
    lines.boxed()
}

impl Merge {
    async fn next(&mut self) -> Option<LogsResponse> {
        let new = std::mem::take(&mut self.new).into_iter().map(Source::step);
        for (line, source) in join_all(new).await {
            self.put(line, source);
        }

        // A k-way merge of the backlogs by time. Live lines follow once all backlogs are exhausted.
        let times = self.backlogs.iter().map(|(line, _)| line.at_unix_ns).enumerate();
        let Some((first, _)) = times.min_by_key(|(_, at)| *at) else {
            return self.live.next().await;
        };
        let (line, source) = self.backlogs.swap_remove(first);
        let (next, source) = source.step().await;
        self.put(next, source);
        Some(line)
    }

    /// Puts a node back, with its next backlog line if it has one.
    fn put(&mut self, line: Option<LogsResponse>, source: Source) {
        match line {
            Some(line) => self.backlogs.push((line, source)),
            None => self.live.push(source.live()),
        }
    }
}

/// The output of tasks on one node.
struct Source {
    node_access: Arc<dyn NodeAccess>,
    node: NodeId,
    by: Arc<str>,
    /// Timeout for the node's next backlog line.
    backlog_timeout: Duration,
    writers: Writers,
    /// If the node's archive is read: a template response with the service's name and the node.
    archive: Option<LogsResponse>,
    /// The same if its logged requests are read, which come instead of any lines.
    requests: Option<LogsResponse>,
    stage: Stage,
}

enum Stage {
    Request(internal::RelayLogs),
    Read(Replies),
    /// The node's stream has ended. If it failed, this holds an error line for each of its tasks.
    End(VecDeque<LogsResponse>),
}

impl Source {
    /// The next backlog line, or `None` after the last. If the node hangs, this yields an error
    /// line for each task.
    async fn step(mut self) -> (Option<LogsResponse>, Self) {
        let line = match timeout(self.backlog_timeout, self.next()).await {
            Ok(line) => line,
            Err(_) => {
                let seconds = self.backlog_timeout.as_secs_f64();
                self.stage = self.failed(&format!("the node did not respond within {seconds}s"));
                self.next().await
            }
        };
        (line, self)
    }

    /// The lines that are written from now on.
    fn live(self) -> BoxStream<'static, LogsResponse> {
        let lines = stream::unfold(self, |mut source| async move {
            let line = source.next().await?;
            Some((line, source))
        });
        lines.boxed()
    }

    /// The next line. Returns `None` once at the end of the backlog, and again at the end of the
    /// stream.
    async fn next(&mut self) -> Option<LogsResponse> {
        loop {
            match &mut self.stage {
                Stage::Request(request) => {
                    self.stage =
                        match self.node_access.logs(self.node, request.clone(), &self.by).await {
                            Ok(replies) => Stage::Read(replies),
                            Err(error) => self.failed(&error.message),
                        };
                }
                Stage::Read(replies) => match replies.next().await {
                    Some(Ok(Reply::Log(line))) => match self.with_metadata(line) {
                        Some(line) => return Some(line),
                        None => self.stage = self.failed("the node responded for another task"),
                    },
                    Some(Ok(Reply::Live(_))) => return None,
                    Some(Ok(_)) => self.stage = self.failed("the node sent an unexpected response"),
                    Some(Err(error)) => self.stage = self.failed(&error.message),
                    None => self.stage = Stage::End(VecDeque::new()),
                },
                Stage::End(problems) => return problems.pop_front(),
            }
        }
    }

    /// Adds the task's metadata to a line. Returns `None` if the node wasn't asked for that task.
    fn with_metadata(&self, line: LogsResponse) -> Option<LogsResponse> {
        if let Some(template) = &self.requests {
            return requests::with_metadata(template, line);
        }

        let line = LogsResponse { request: None, ..line };
        if line.archived {
            // Nothing confirms that this node ever ran the task, so its name has to stay with the
            // line.
            let LogsResponse { task: service, node, .. } = self.archive.as_ref()?;
            let (name, slot) = line.task.split_once('.')?;
            let is_of_service = name == service && (slot == "run" || slot.parse::<u32>().is_ok());
            let is_task = line.task_id.parse::<TaskId>().is_ok();
            return (is_of_service && is_task).then(|| LogsResponse { node: node.clone(), ..line });
        }

        let writer = self.writers.get(&line.task_id.parse().ok()?)?;
        let task = writer.task.clone();
        let revision = writer.version;
        let node = writer.node.clone();
        Some(LogsResponse { task, version: revision, node, ..line })
    }

    fn failed(&self, problem: &str) -> Stage {
        let problem =
            |writer: &LogsResponse| LogsResponse { problem: problem.to_owned(), ..writer.clone() };
        Stage::End(
            self.writers.values().chain(&self.archive).chain(&self.requests).map(problem).collect(),
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::relay::Input;
    use async_trait::async_trait;
    use warren_core::analysis::checks::{Scrape, TaskMetrics};
    use warren_core::objects::volume_copy::EngineVolume;
    use warren_core::spec::{Image, PinnedImage, PullPolicy};

    /// The first node hangs. Each other one has written a line.
    struct Nodes;

    #[async_trait]
    impl NodeAccess for Nodes {
        async fn resolve(&self, _: &Image, _: PullPolicy) -> Result<PinnedImage, ApiError> {
            Err(ApiError::unavailable("not here"))
        }

        async fn find_rebuilt(
            &self,
            _: &Image,
            _: &PinnedImage,
            _: PullPolicy,
        ) -> Result<Option<PinnedImage>, ApiError> {
            Ok(None)
        }

        async fn remove_volume(&self, _: NodeId, _: &EngineVolume) -> Result<(), ApiError> {
            Err(ApiError::unavailable("not here"))
        }

        async fn read_metrics(
            &self,
            _: NodeId,
            _: TaskId,
            _: &[Scrape],
        ) -> Result<TaskMetrics, ApiError> {
            Err(ApiError::unavailable("not here"))
        }

        async fn logs(
            &self,
            node: NodeId,
            request: internal::RelayLogs,
            _: &str,
        ) -> Result<Replies, ApiError> {
            if node == NodeId(1) {
                return Ok(stream::pending().boxed());
            }
            let task_id = request.task_ids.concat();
            let line = LogsResponse { task_id, at_unix_ns: 1, ..LogsResponse::default() };
            Ok(stream::iter([Ok(Reply::Log(line))]).boxed())
        }

        async fn exec(&self, _: NodeId, _: v1::ExecStart, _: Input) -> Result<Replies, ApiError> {
            Err(ApiError::unavailable("not here"))
        }
    }

    #[tokio::test(start_paused = true)]
    async fn hung_node_does_not_block_other_nodes_lines() {
        let node_access: Arc<dyn NodeAccess> = Arc::new(Nodes);
        let source = |id: u64| {
            let task_id = TaskId(id).to_string();
            let writer = LogsResponse { task_id: task_id.clone(), ..LogsResponse::default() };
            let request =
                internal::RelayLogs { task_ids: vec![task_id], ..internal::RelayLogs::default() };
            Source {
                node_access: Arc::clone(&node_access),
                node: NodeId(id),
                by: "ann".into(),
                backlog_timeout: Duration::from_secs(2),
                writers: Writers::from([(TaskId(id), writer)]),
                archive: None,
                requests: None,
                stage: Stage::Request(request),
            }
        };
        let lines: Vec<LogsResponse> = merged(vec![source(1), source(2)]).collect().await;
        let told = lines.iter().map(|line| (line.task_id.as_str(), line.problem.as_str()));
        let hangs = "the node did not respond within 2s";
        assert_eq!(told.collect::<Vec<_>>(), [("t1", hangs), ("t2", "")]);
    }
}
