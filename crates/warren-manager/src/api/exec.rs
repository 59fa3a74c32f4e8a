//! Runs commands in tasks, and forwards connections to their ports. The node reads the caller's
//! input only as fast as the command does, so backpressure keeps anything from piling up here.

use super::host::DEFAULT_USER;
use super::metrics::OpenStream;
use super::{Api, Snapshot, errors, lookup};
use crate::access::Principal;
use crate::relay::{Input, Replies};
use futures::future::{Fuse, FutureExt};
use futures::stream::{self, BoxStream, StreamExt};
use std::sync::Arc;
use tokio::sync::oneshot;
use tokio_util::sync::CancellationToken;
use tonic::{Status, Streaming};
use v1::exec_request::Message;
use warren_core::State;
use warren_core::command::Witnessed;
use warren_core::objects::task::Task;
use warren_core::spec::COMMAND_BYTES_MAX;
use warren_wire::internal::relay_reply::Reply;
use warren_wire::status::{ApiError, Code};
use warren_wire::v1::{self, ExecRequest, ExecResponse};

/// Maximum size of an input chunk, as the proto file promises the agent.
const STDIN_BYTES_MAX: usize = 64 * 1024;

/// A running command.
struct Running {
    output: Replies,
    /// Why the caller's input was refused.
    refused: Fuse<oneshot::Receiver<ApiError>>,
    shutdown: CancellationToken,
    _open: OpenStream,
}

impl Api {
    pub(super) async fn start_exec(
        &self,
        mut requests: Streaming<ExecRequest>,
        principal: Principal,
    ) -> Result<BoxStream<'static, Result<ExecResponse, Status>>, ApiError> {
        let first = requests.message().await?.and_then(|request| request.message);
        let Some(Message::Start(mut start)) = first else {
            return Err(ApiError::field("start", "must be in the first message"));
        };

        if start.port != 0 {
            // Drop everything else, so that what's authorized and audited is all that the node
            // sees.
            start =
                v1::ExecStart { task_id: start.task_id, port: start.port, ..Default::default() };
        }

        let snapshot = self.linearizable_read().await?;
        let task = if start.attach {
            let task = attached_task(&snapshot.state, &mut start, &principal)?;
            // Check the permissions as well as the caller's name, which isn't unique: a token may
            // be called `root`.
            self.may_enter(&principal, &snapshot.state, &task, DEFAULT_USER)?;
            task
        } else {
            self.authorize_exec(&snapshot, &start, &principal).await?
        };
        start.task_id = task.id.to_string();

        let (refuse, refused) = oneshot::channel();
        let input = validated_input(requests, refuse);
        let output = self.node_access.exec(task.node, start, input).await?;

        let running = Running {
            output,
            refused: refused.fuse(),
            shutdown: self.shutdown.clone(),
            _open: OpenStream::new("Exec"),
        };
        let responses = stream::try_unfold(running, |mut running| async move {
            Ok::<_, Status>(running.next().await?.map(|response| (response, running)))
        });
        Ok(responses.boxed())
    }

    /// Chooses the task for a command, checks that the caller may enter it, and audits that.
    async fn authorize_exec(
        &self,
        snapshot: &Snapshot,
        start: &v1::ExecStart,
        principal: &Principal,
    ) -> Result<Arc<Task>, ApiError> {
        check(start)?;
        let named = lookup::tasks(&snapshot.state, &start.task_id)?;
        let task = named.running(&start.task_id, &snapshot.state, snapshot.sources().observed)?;
        self.may_enter(principal, &snapshot.state, &task, &start.user)?;

        // Audit only the binary's name, because its arguments may contain secrets.
        let detail = match start.port {
            0 => start.command.first().cloned().unwrap_or_default(),
            port => format!("forward port={port}"),
        };
        let service = snapshot.state.service(task.service);
        let service = service.map(|service| service.spec.name.to_string()).unwrap_or_default();
        self.audit(principal.actor(), Witnessed::Exec, task.slot.task_name(service), detail)
            .await?;
        Ok(task)
    }
}

/// The task of the caller's own attached run, which was audited when it was created. Sets the
/// streams in `start` to those of the run.
fn attached_task(
    state: &State,
    start: &mut v1::ExecStart,
    principal: &Principal,
) -> Result<Arc<Task>, ApiError> {
    let task = start.task_id.parse().ok().and_then(|id| state.task(id));
    let run = task.and_then(|task| state.service(task.service)?.runs.of_task(task.id));
    let attach =
        run.filter(|run| run.is_attached_by(&principal.actor())).and_then(|run| run.attach);
    let (Some(task), Some(attach)) = (task, attach) else {
        return Err(ApiError::field(
            "start.task_id",
            "is not the task of a run that waits for you to attach",
        ));
    };

    let tty = attach.tty;
    let interactive = attach.stdin;
    let size = start.size;
    *start = v1::ExecStart { attach: true, tty, interactive, size, ..v1::ExecStart::default() };
    Ok(Arc::clone(task))
}

impl Running {
    async fn next(&mut self) -> Result<Option<ExecResponse>, ApiError> {
        tokio::select! {
            () = self.shutdown.cancelled() => Err(errors::stopping()),
            Ok(error) = &mut self.refused => Err(error),
            reply = self.output.next() => match reply.transpose()? {
                Some(Reply::Exec(output)) => Ok(Some(output)),
                Some(_) => Err(ApiError::new(Code::Internal, "the node sent an unexpected response")),
                None => Ok(None),
            },
        }
    }
}

fn check(start: &v1::ExecStart) -> Result<(), ApiError> {
    if start.port > u16::MAX.into() {
        return Err(ApiError::field("start.port", "write 1 to 65535"));
    }
    if start.port == 0 && start.command.first().is_none_or(String::is_empty) {
        return Err(ApiError::field(
            "start.command",
            "is empty: write an executable and its arguments",
        ));
    }

    let env = start.env.iter().map(|(name, value)| name.len() + value.len() + 2).sum::<usize>();
    let bytes = start.command.iter().map(|argument| argument.len() + 1).sum::<usize>() + env;
    if bytes > COMMAND_BYTES_MAX {
        let problem = format!("{bytes} bytes with the environment, {COMMAND_BYTES_MAX} at most");
        return Err(ApiError::field("start.command", problem));
    }
    Ok(())
}

/// The caller's validated input, for the node. An invalid message ends it with an error, so that
/// the command doesn't mistake truncated input for EOF.
fn validated_input(requests: Streaming<ExecRequest>, refuse: oneshot::Sender<ApiError>) -> Input {
    let mut refuse = Some(refuse);
    let input = requests.map(move |request| {
        let result = request.map_err(ApiError::from).and_then(check_input);
        result.map_err(|error| {
            if let Some(refuse) = refuse.take() {
                // The caller may be gone already.
                let _ = refuse.send(error.clone());
            }
            error.into()
        })
    });
    input.boxed()
}

fn check_input(request: ExecRequest) -> Result<ExecRequest, ApiError> {
    match &request.message {
        Some(Message::Stdin(piece)) if piece.len() > STDIN_BYTES_MAX => {
            let problem = format!("{} bytes, {STDIN_BYTES_MAX} at most", piece.len());
            Err(ApiError::field("stdin", problem))
        }
        Some(Message::Start(_)) => Err(ApiError::field("start", "was sent twice")),
        Some(Message::Stdin(_) | Message::StdinEnd(_) | Message::Resize(_)) => Ok(request),
        None => Err(ApiError::field("message", "is empty")),
    }
}
