//! The messages that an agent sends to a manager: in its session, after the Hello, and in its
//! responses to requests. A worker may be compromised, so every message is checked against limits
//! here before it is used.

use super::history::{SUBJECTS_MAX, sanitize_request};
use super::{
    at_most, each, node_problem, request_counts, sanitize, task, task_metrics, text, traffic,
};
use crate::internal;
use crate::internal::agent_message::Message;
use crate::internal::relay_reply::Reply;
use crate::v1;
use crate::v1::exec_response;
use std::collections::BTreeMap;
use warren_core::analysis::checks::TaskMetrics;
use warren_core::analysis::judge::History;
use warren_core::analysis::request_counts::ServiceCounts;
use warren_core::converge::TaskStatus;
use warren_core::id::{NodeId, TaskId};
use warren_core::node_problem::NodeProblem;
use warren_core::observed::Usage;
use warren_core::paths::Paths;
use warren_core::spec::{FieldError, PinnedImage, ServiceName};
use warren_core::time::ClusterTime;

/// The maximum number of task statuses in one message, enough for all tasks of a node with
/// containers. An agent with more tasks sends more messages.
pub const STATUSES_MAX: usize = 256;
/// The maximum number of drained tasks in one message: more than a usual update drains at once.
pub const DRAINED_MAX: usize = 1_000;
/// The maximum number of tasks whose usage a heartbeat reports. No node has addresses for more.
const USAGES_MAX: usize = 1_024;
/// The maximum size of a chunk of a task's output in one reply.
pub const CHUNK_BYTES_MAX: usize = 64 * 1024;

/// The length of a SHA-256 hash.
const DIGEST_BYTES: usize = 32;
/// The maximum number of problems that a node can report, which is enough to fill a screen.
pub const PROBLEMS_MAX: usize = 16;
/// The cost of a history, in task statuses. The leader needs about a millisecond for one.
const HISTORY_COST: u32 = 20;
/// The maximum length of a reason from a node.
const REASON_BYTES_MAX: usize = 512;
/// The maximum length of the error message for a request to a node. It may quote a registry's
/// response.
pub const ERROR_BYTES_MAX: usize = 4096;
/// The maximum length of a text reply.
const TEXT_BYTES_MAX: usize = 64 * 1024;

/// A valid message from an agent.
#[derive(Clone, PartialEq, Debug)]
pub enum AgentReport {
    /// Which assignments the agent has accepted.
    Applied {
        /// The revision of the assignments.
        revision: u64,
        /// The digest of the assignments.
        digest: Vec<u8>,
        /// Why the agent does not apply a new list. Empty if it does.
        held: String,
        /// Whether the agent rejected the last snapshot or delta.
        rejected: bool,
    },
    /// The status of tasks.
    Status {
        /// The sequence number of the message.
        seq: u64,
        /// The statuses, at most [`STATUSES_MAX`].
        tasks: Vec<(TaskId, TaskStatus)>,
    },
    /// A heartbeat.
    Heartbeat {
        /// The revision of the agent's assignments.
        revision: u64,
        /// The digest of the assignments.
        digest: Vec<u8>,
        /// The traffic epoch that the node's DNS server uses.
        traffic_epoch: u64,
        /// The problems of the node.
        problems: Vec<NodeProblem>,
        /// Whether the node can't use its container runtime.
        runtime_down: bool,
        /// Whether its machine is shutting down.
        is_shutting_down: bool,
        /// The results of its network probes.
        paths: Option<Paths>,
        /// The key identifier of the CA that signed the node's certificate.
        signer: Vec<u8>,
        /// What the machine uses.
        usage: Usage,
        /// What its tasks use, at most 1,024.
        task_usage: BTreeMap<TaskId, Usage>,
    },
    /// The traffic data that the node's DNS server and its proxy use.
    TrafficApplied {
        /// Its epoch.
        epoch: u64,
        /// Tasks that have left the traffic data and have no more clients on this node, at most
        /// [`DRAINED_MAX`].
        drained: Vec<TaskId>,
    },
    /// The requests of one service that the node's proxy has forwarded.
    Requests(ServiceCounts),
    /// The requests of one service in the last half hour.
    History {
        /// The service.
        service: ServiceName,
        /// The request history of the node's proxy.
        history: History,
    },
    /// The metrics of one task.
    Metrics(TaskMetrics),
    /// The certificates and challenges that the node's proxy serves, by their digest.
    CertificatesApplied(Vec<u8>),
    /// Whether the node can reach another node that is silent.
    Probed {
        /// The silent node.
        suspect: NodeId,
        /// When the leader asked.
        asked: ClusterTime,
        /// Whether the silent node responded.
        reached: bool,
    },
}

impl AgentReport {
    /// The cost of processing the message, in task statuses.
    #[must_use]
    pub fn cost(&self) -> u32 {
        match self {
            Self::Status { tasks, .. } => cost_of(tasks.len()),
            Self::TrafficApplied { drained, .. } => cost_of(drained.len()),
            Self::Requests(counts) => cost_of(counts.tasks.len()),
            Self::Metrics(metrics) => cost_of(metrics.values.len()),
            Self::History { .. } => HISTORY_COST,
            Self::Heartbeat { task_usage, .. } => cost_of(task_usage.len()),
            Self::Applied { .. } | Self::CertificatesApplied(_) | Self::Probed { .. } => 1,
        }
    }
}

fn cost_of(items: usize) -> u32 {
    u32::try_from(items.max(1)).unwrap_or(u32::MAX)
}

/// Parses and checks a message.
///
/// # Errors
/// A field breaks a rule. The error names it.
pub fn parse(message: Message) -> Result<AgentReport, FieldError> {
    Ok(match message {
        Message::Hello(_) => return Err(FieldError::new("hello", "it came a second time")),
        Message::Applied(assigned) => AgentReport::Applied {
            revision: assigned.revision,
            digest: validate_digest(assigned.digest)?,
            held: sanitize(&assigned.held, REASON_BYTES_MAX),
            rejected: assigned.rejected,
        },
        Message::Status(internal::Status { seq, tasks }) => {
            at_most("tasks", tasks.len(), "statuses in one message", STATUSES_MAX)?;
            let tasks = tasks.into_iter().map(task::parse).collect::<Result<_, _>>();
            AgentReport::Status { seq, tasks: tasks.map_err(|error| error.within("tasks"))? }
        }
        Message::Heartbeat(heartbeat) => parse_heartbeat(heartbeat)?,
        Message::TrafficApplied(internal::TrafficApplied { epoch, drained_steps }) => {
            let count = drained_steps.len();
            at_most("drained_steps", count, "tasks in one message", DRAINED_MAX)?;
            let drained = traffic::tasks("drained_steps", &drained_steps)?;
            AgentReport::TrafficApplied { epoch, drained }
        }
        Message::RequestCounts(counts) => match &counts.history {
            Some(history) => AgentReport::History {
                service: text("service", &counts.service)?,
                history: request_counts::parse_history(history).map_err(|e| e.within("history"))?,
            },
            None => AgentReport::Requests(request_counts::parse(counts)?),
        },
        Message::TaskMetrics(metrics) => AgentReport::Metrics(task_metrics::parse(metrics)?),
        Message::CertificatesApplied(internal::CertificatesApplied { digest }) => {
            AgentReport::CertificatesApplied(validate_digest(digest)?)
        }
        Message::Probed(internal::Probed { node_id, asked_ms, reached }) => AgentReport::Probed {
            suspect: text("node_id", &node_id)?,
            asked: ClusterTime::from_ms(asked_ms),
            reached,
        },
    })
}

fn parse_heartbeat(heartbeat: internal::Heartbeat) -> Result<AgentReport, FieldError> {
    let task_usage = heartbeat.task_usage.into_iter().take(USAGES_MAX);
    let problems = heartbeat.problems.iter().take(PROBLEMS_MAX);
    Ok(AgentReport::Heartbeat {
        revision: heartbeat.revision,
        digest: validate_digest(heartbeat.digest)?,
        traffic_epoch: heartbeat.traffic_epoch,
        problems: each("problems", problems, node_problem::parse)?,
        runtime_down: heartbeat.runtime_down,
        is_shutting_down: heartbeat.is_shutting_down,
        paths: heartbeat.paths.map(Paths::from),
        signer: validate_digest(heartbeat.signer)?,
        usage: heartbeat.usage.unwrap_or_default().into(),
        task_usage: task_usage.map(|(task, usage)| (TaskId(task), usage.into())).collect(),
    })
}

fn validate_digest(digest: Vec<u8>) -> Result<Vec<u8>, FieldError> {
    if digest.len() > DIGEST_BYTES {
        return Err(FieldError::new("digest", format!("{} bytes are no SHA-256", digest.len())));
    }
    Ok(digest)
}

/// The first [`PROBLEMS_MAX`] problems of a node, as far as a heartbeat has room for them.
#[must_use]
pub fn render_problems<'a>(
    problems: impl IntoIterator<Item = &'a NodeProblem>,
) -> Vec<v1::NodeProblem> {
    problems.into_iter().take(PROBLEMS_MAX).map(node_problem::render).collect()
}

impl From<&Paths> for internal::Paths {
    fn from(paths: &Paths) -> Self {
        let broken = paths.broken.iter().take(PROBLEMS_MAX);
        Self {
            local: paths.local.clone(),
            broken: broken.map(|(peer, why)| (peer.0, why.clone())).collect(),
            reaches_peers: paths.reaches_peers,
        }
    }
}

impl From<internal::Paths> for Paths {
    fn from(paths: internal::Paths) -> Self {
        let broken = paths.broken.iter().take(PROBLEMS_MAX);
        Self {
            local: paths.local.map(|why| sanitize(&why, REASON_BYTES_MAX)),
            broken: broken
                .map(|(peer, why)| (NodeId(*peer), sanitize(why, REASON_BYTES_MAX)))
                .collect(),
            reaches_peers: paths.reaches_peers,
        }
    }
}

/// Checks a reply to a request that was relayed to the node.
///
/// # Errors
/// A field breaks a rule. The error names it.
pub fn parse_reply(reply: Reply) -> Result<Reply, FieldError> {
    Ok(match reply {
        Reply::Log(line) => Reply::Log(v1::LogsResponse {
            task_id: sanitize(&line.task_id, REASON_BYTES_MAX),
            task: sanitize(&line.task, REASON_BYTES_MAX),
            line: validate_log_line(line.line)?,
            problem: sanitize(&line.problem, REASON_BYTES_MAX),
            request: line.request.as_deref().map(sanitize_request).map(Box::new),
            ..line
        }),
        Reply::Exec(v1::ExecResponse { message: Some(output) }) => {
            use exec_response::Message::{ExitCode, Stderr, Stdout};
            let output = match output {
                Stdout(bytes) => Stdout(validate_chunk(bytes)?),
                Stderr(bytes) => Stderr(validate_chunk(bytes)?),
                code @ ExitCode(_) => code,
            };
            Reply::Exec(v1::ExecResponse { message: Some(output) })
        }
        Reply::Error(internal::RelayError { code, message }) => {
            // An error with code 0 (OK) becomes `Unknown`.
            let code = if code == 0 { i32::from(tonic::Code::Unknown) } else { code };
            Reply::Error(internal::RelayError {
                code,
                message: sanitize(&message, ERROR_BYTES_MAX),
            })
        }
        Reply::Pinned(pinned) => {
            if PinnedImage::parse(&pinned).is_none() {
                return Err(FieldError::new("pinned", "is empty"));
            }
            Reply::Pinned(pinned)
        }
        // The caller parses them with `task_metrics::parse`.
        reply @ Reply::TaskMetrics(_) => reply,
        Reply::Text(text) => Reply::Text(sanitize(&text, TEXT_BYTES_MAX)),
        Reply::Usage(step) => {
            at_most("cells", step.cells.len(), "cells in one step", SUBJECTS_MAX)?;
            Reply::Usage(step)
        }
        reply @ (Reply::Id(_)
        | Reply::Live(_)
        | Reply::Exec(_)
        | Reply::VolumeSize(_)
        | Reply::AboutPaths(_)
        | Reply::Copy(_)
        | Reply::End(_)) => reply,
    })
}

/// Checks a log line. With a line break in it, a part could be mistaken for a line of another task.
fn validate_log_line(bytes: Vec<u8>) -> Result<Vec<u8>, FieldError> {
    if bytes.contains(&b'\n') {
        return Err(FieldError::new("line", "it has a line break"));
    }
    validate_chunk(bytes)
}

fn validate_chunk(bytes: Vec<u8>) -> Result<Vec<u8>, FieldError> {
    at_most("output", bytes.len(), "bytes of output at once", CHUNK_BYTES_MAX)?;
    Ok(bytes)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::channel::AGENT_BYTES_MAX;
    use prost::Message as _;
    use warren_core::objects::task::{TaskEnd, TaskPhase};

    fn refused(message: Message) -> String {
        parse(message).unwrap_err().to_string()
    }

    #[test]
    fn oversized_or_invalid_messages_are_rejected() {
        let status = internal::TaskStatus {
            task_id: "t1".to_owned(),
            phase: "running".to_owned(),
            ..Default::default()
        };
        let tasks = vec![status.clone(); STATUSES_MAX + 1];
        let told = refused(Message::Status(internal::Status { seq: 1, tasks }));
        assert!(told.contains("257 statuses in one message"), "{told}");
        let drained_steps = vec![1; DRAINED_MAX + 1];
        let told =
            refused(Message::TrafficApplied(internal::TrafficApplied { epoch: 1, drained_steps }));
        assert!(told.contains("1001 tasks in one message"), "{told}");
        let strange = internal::TaskStatus { phase: "exploded".to_owned(), ..status };
        let told = refused(Message::Status(internal::Status { seq: 1, tasks: vec![strange] }));
        assert!(told.contains("exploded"), "{told}");
        assert!(refused(Message::Hello(internal::Hello::default())).contains("second time"));
        let beat = internal::Heartbeat { digest: vec![0; 33], ..Default::default() };
        assert!(refused(Message::Heartbeat(beat)).contains("SHA-256"));
        let refused = |reply| parse_reply(reply).unwrap_err().to_string();
        let line = |line| Reply::Log(v1::LogsResponse { line, ..Default::default() });
        assert!(refused(line(vec![0; CHUNK_BYTES_MAX + 1])).contains("65537 bytes of output"));
        assert!(refused(line(b"mine\nweb.1 | forged".to_vec())).contains("line break"));
        for pinned in ["web\u{1b}[2J", "sha256:../../containers/x", "web:v1", ""] {
            assert!(refused(Reply::Pinned(pinned.to_owned())).contains("pinned"), "{pinned}");
        }
    }

    /// The messages with counts and metrics have their own tests.
    #[test]
    fn the_largest_messages_of_a_node_fit() {
        let text = "é".repeat(100_000);
        let status = TaskStatus {
            phase: TaskPhase::Failed,
            ready: false,
            healthy: Some(false),
            restarts: u32::MAX,
            waiting: true,
            unseen: true,
            detail: text.clone(),
            end: Some(TaskEnd { message: text.clone(), ..TaskEnd::default() }),
            ..TaskStatus::default()
        };
        let tasks = vec![task::render(TaskId(u64::MAX), &status); STATUSES_MAX];
        let problem = NodeProblem::new(warren_core::node_problem::NodeProblemKind::Other, text);
        let problems = render_problems(&vec![problem; PROBLEMS_MAX + 1]);
        let drained_steps = vec![u64::MAX; DRAINED_MAX];
        for message in [
            Message::Status(internal::Status { seq: u64::MAX, tasks }),
            Message::Heartbeat(internal::Heartbeat { problems, ..Default::default() }),
            Message::TrafficApplied(internal::TrafficApplied { epoch: u64::MAX, drained_steps }),
        ] {
            let bytes = internal::AgentMessage { message: Some(message) }.encoded_len();
            assert!(bytes < AGENT_BYTES_MAX / 2, "{bytes}");
        }
        let (line, problem) = (vec![0; CHUNK_BYTES_MAX], "x".repeat(ERROR_BYTES_MAX));
        let line = v1::LogsResponse { line, problem, ..Default::default() };
        assert!(line.encoded_len() < AGENT_BYTES_MAX / 2);
    }

    #[test]
    fn texts_are_truncated_and_sanitized() {
        let forged = format!("\u{1b}[2Jall is well\nFAKE {}", "é".repeat(REASON_BYTES_MAX));
        let problem = v1::NodeProblem::new(v1::NodeProblemKind::DiskLow, &forged);
        let beat =
            internal::Heartbeat { problems: vec![problem; PROBLEMS_MAX + 1], ..Default::default() };
        let Ok(AgentReport::Heartbeat { problems, .. }) = parse(Message::Heartbeat(beat)) else {
            panic!()
        };
        assert_eq!(problems.len(), PROBLEMS_MAX);
        assert!(problems[0].text.starts_with(" [2Jall is well FAKE é"), "{}", problems[0]);
        assert!(problems[0].text.len() <= REASON_BYTES_MAX);
        let error = |code, message: &str| {
            Reply::Error(internal::RelayError { code, message: message.to_owned() })
        };
        assert_eq!(parse_reply(error(0, "a\tb")), Ok(error(2, "a b")));
    }
}
