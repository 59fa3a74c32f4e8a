//! Exec relay: a command's input, output and exit code.

use super::{Replies, TaskContainers, to_status};
use futures::StreamExt;
use std::convert::Infallible;
use std::pin::Pin;
use std::time::Duration;
use tokio::io::{AsyncWrite, AsyncWriteExt};
use tokio::time::timeout;
use tonic::Status;
use tonic::transport::Channel;
use warren_core::id::TaskId;
use warren_drivers::runtime::{
    ContainerRuntime, ExecControl, ExecSession, ExecSpec, OutputStream, TtySize,
};
use warren_wire::convert::agent_report::CHUNK_BYTES_MAX;
use warren_wire::internal;
use warren_wire::internal::relay_reply::Reply;
use warren_wire::internal::sessions_client::SessionsClient;
use warren_wire::v1;
use warren_wire::v1::exec_request::Message;
use warren_wire::v1::exec_response;

/// How long the runtime may take to start a command.
const BEGIN_TIMEOUT: Duration = Duration::from_secs(30);
/// How long the runtime may take to create and start the container of an attached run.
const ATTACH_TIMEOUT: Duration = Duration::from_secs(120);
/// The terminal size for a caller that didn't send one.
const DEFAULT_SIZE: TtySize = TtySize { rows: 24, columns: 80 };

/// Starts a command.
pub(super) async fn begin(
    start: v1::ExecStart,
    runtime: &dyn ContainerRuntime,
    containers: TaskContainers,
) -> Result<ExecSession, Status> {
    let task: TaskId =
        start.task_id.parse().map_err(|error| Status::invalid_argument(format!("{error}")))?;
    let tty = start.tty.then(|| start.size.as_ref().map_or(DEFAULT_SIZE, size));
    if start.attach {
        return attach(task, tty, start.interactive, runtime, containers).await;
    }

    if start.command.is_empty() {
        return Err(Status::invalid_argument("there is no command to run: name an executable"));
    }
    let current = containers.borrow().get(&task).cloned();
    let current = current.filter(|current| current.run.is_some()).ok_or_else(|| {
        Status::failed_precondition(format!("{task} does not run on this node now"))
    })?;

    let spec = ExecSpec {
        command: start.command,
        env: start.env,
        user: Some(start.user).filter(|user| !user.is_empty()),
        tty,
        stdin: start.interactive,
    };
    let started = timeout(BEGIN_TIMEOUT, runtime.exec(&current.container, spec)).await;
    let started = started.map_err(|_| {
        let why = format!("the runtime did not start the command within {BEGIN_TIMEOUT:?}");
        Status::deadline_exceeded(why)
    })?;
    started.map_err(to_status)
}

/// Waits until the container of a run has been created, then starts it with the caller attached.
async fn attach(
    task: TaskId,
    tty: Option<TtySize>,
    interactive: bool,
    runtime: &dyn ContainerRuntime,
    mut containers: TaskContainers,
) -> Result<ExecSession, Status> {
    let attach = async {
        let created = containers.wait_for(|containers| containers.contains_key(&task)).await;
        let container = created.ok()?.get(&task)?.container.clone();
        Some(runtime.start_attached(&container, tty, interactive).await)
    };

    let Ok(Some(session)) = timeout(ATTACH_TIMEOUT, attach).await else {
        let why = format!("{task} didn't start within {ATTACH_TIMEOUT:?}");
        return Err(Status::deadline_exceeded(why));
    };
    session.map_err(to_status)
}

/// Relays input and output with backpressure until the command exits.
pub(super) async fn run(
    session: ExecSession,
    input: internal::FetchInputRequest,
    leader: SessionsClient<Channel>,
    replies: &Replies,
) -> Result<(), Status> {
    // If the caller disconnects, the command is killed before it sees EOF, so that it can't mistake
    // partial input for the whole.
    let ExecSession { mut stdin, mut output, control } = session;
    let send = |message| replies.send(Reply::Exec(v1::ExecResponse { message: Some(message) }));

    let copy_output = async {
        while let Some(chunk) = output.next().await {
            let chunk = chunk.map_err(to_status)?;
            for piece in chunk.bytes.chunks(CHUNK_BYTES_MAX) {
                let message = match chunk.stream {
                    OutputStream::Stdout => exec_response::Message::Stdout(piece.to_vec()),
                    OutputStream::Stderr => exec_response::Message::Stderr(piece.to_vec()),
                };
                send(message).await?;
            }
        }
        // Wait for the exit as well, because a command may close its output long before that.
        control.wait().await.map_err(to_status)
    };

    // Unread input must not block the output, and vice versa.
    let code = tokio::select! {
        code = copy_output => code?,
        never = copy_input(input, leader, &mut stdin, &*control) => match never {},
    };
    send(exec_response::Message::ExitCode(code)).await
}

/// Relays input for as long as the command reads it.
async fn copy_input(
    input: internal::FetchInputRequest,
    mut leader: SessionsClient<Channel>,
    stdin: &mut Option<Pin<Box<dyn AsyncWrite + Send>>>,
    control: &dyn ExecControl,
) -> Infallible {
    if let Ok(input) = leader.fetch_input(input).await {
        let mut input = input.into_inner();
        // If the caller disconnects, its input just stops. Only `StdinEnd` sends EOF to the
        // command.
        while let Ok(Some(v1::ExecRequest { message: Some(message) })) = input.message().await {
            if !handle_input(message, stdin, control).await {
                break;
            }
        }
    }
    std::future::pending().await
}

/// Handles one input message. Returns whether the command may want more.
async fn handle_input(
    message: Message,
    stdin: &mut Option<Pin<Box<dyn AsyncWrite + Send>>>,
    control: &dyn ExecControl,
) -> bool {
    match message {
        Message::Stdin(bytes) => {
            let Some(pipe) = stdin else { return true };
            return pipe.write_all(&bytes).await.is_ok() && pipe.flush().await.is_ok();
        }
        Message::StdinEnd(_) => {
            if let Some(mut pipe) = stdin.take()
                && let Err(error) = pipe.shutdown().await
            {
                tracing::debug!(%error, "cannot close the input of a command");
            }
        }
        Message::Resize(new_size) => {
            if let Err(error) = control.resize(size(&new_size)).await {
                tracing::debug!(%error, "cannot resize a terminal");
            }
        }
        Message::Start(_) => {}
    }
    true
}

fn size(size: &v1::WindowSize) -> TtySize {
    let fit = |number: u32| u16::try_from(number).unwrap_or(u16::MAX);
    TtySize { rows: fit(size.rows), columns: fit(size.columns) }
}
