//! Exec relay: a command's input, output and exit code.

use super::{Replies, TaskContainers, failed};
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
use warren_wire::convert::agent_report::PIECE_BYTES_MAX;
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
    mut containers: TaskContainers,
) -> Result<ExecSession, Status> {
    let task: TaskId =
        start.task_id.parse().map_err(|error| Status::invalid_argument(format!("{error}")))?;
    let tty = start.tty.then(|| start.size.as_ref().map_or(DEFAULT_SIZE, size));
    if start.attach {
        let attach = async {
            let created = containers.wait_for(|containers| containers.contains_key(&task)).await;
            let container = created.ok()?.get(&task)?.container.clone();
            Some(runtime.start_attached(&container, tty, start.interactive).await)
        };
        let session = timeout(ATTACH_TIMEOUT, attach).await.ok().flatten();
        let late =
            || Status::deadline_exceeded(format!("{task} didn't start within {ATTACH_TIMEOUT:?}"));
        return session.ok_or_else(late)?.map_err(failed);
    }
    if start.command.is_empty() {
        return Err(Status::invalid_argument("there is no command to run: name an executable"));
    }
    let placed = containers.borrow().get(&task).cloned();
    let placed = placed.filter(|placed| placed.run.is_some()).ok_or_else(|| {
        Status::failed_precondition(format!("{task} does not run on this node now"))
    })?;
    let spec = ExecSpec {
        command: start.command,
        env: start.env,
        user: Some(start.user).filter(|user| !user.is_empty()),
        tty,
        stdin: start.interactive,
    };
    let begun = timeout(BEGIN_TIMEOUT, runtime.exec(&placed.container, spec)).await;
    let begun = begun.map_err(|_| {
        let why = format!("the runtime did not start the command within {BEGIN_TIMEOUT:?}");
        Status::deadline_exceeded(why)
    })?;
    begun.map_err(failed)
}

/// Relays input and output with backpressure until the command exits.
pub(super) async fn run(
    session: ExecSession,
    input: internal::FetchInputRequest,
    leader: SessionsClient<Channel>,
    replies: &Replies,
) -> Result<(), Status> {
    // If the caller disconnects, the command is killed before it sees EOF, so that it can't mistake partial input for
    // the whole.
    let ExecSession { mut stdin, mut output, control } = session;
    let send = |message| replies.send(Reply::Exec(v1::ExecResponse { message: Some(message) }));
    let end = async {
        while let Some(chunk) = output.next().await {
            let chunk = chunk.map_err(failed)?;
            for piece in chunk.bytes.chunks(PIECE_BYTES_MAX) {
                send(match chunk.stream {
                    OutputStream::Stdout => exec_response::Message::Stdout(piece.to_vec()),
                    OutputStream::Stderr => exec_response::Message::Stderr(piece.to_vec()),
                })
                .await?;
            }
        }
        // A command may close its output long before it exits.
        control.wait().await.map_err(failed)
    };
    // Unread input must not block the output, and vice versa.
    let code = tokio::select! {
        code = end => code?,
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
        // If the caller disconnects, its input just stops. Only `StdinEnd` sends EOF to the command.
        while let Ok(Some(v1::ExecRequest { message: Some(message) })) = input.message().await {
            if !take(message, stdin, control).await {
                break;
            }
        }
    }
    std::future::pending().await
}

/// Handles one input message. Returns whether the command may want more.
async fn take(
    message: Message,
    stdin: &mut Option<Pin<Box<dyn AsyncWrite + Send>>>,
    control: &dyn ExecControl,
) -> bool {
    match message {
        Message::Stdin(bytes) => {
            let Some(open) = stdin else { return true };
            return open.write_all(&bytes).await.is_ok() && open.flush().await.is_ok();
        }
        Message::StdinEnd(_) => {
            if let Some(mut open) = stdin.take()
                && let Err(error) = open.shutdown().await
            {
                tracing::debug!(%error, "cannot close the input of a command");
            }
        }
        Message::Resize(wanted) => {
            if let Err(error) = control.resize(size(&wanted)).await {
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
