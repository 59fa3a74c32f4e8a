//! Connects to a port of a task, for `warren forward`. The connection is relayed like a command's
//! input and output.

use super::Replies;
use async_trait::async_trait;
use futures::TryStreamExt as _;
use std::net::Ipv4Addr;
use std::time::Duration;
use tokio::net::TcpStream;
use tokio::time::timeout;
use tokio_util::io::ReaderStream;
use tonic::Status;
use warren_core::assignment::{Assignment, Assignments, Want};
use warren_core::id::TaskId;
use warren_core::spec::NetworkMode;
use warren_drivers::runtime::{
    ExecControl, ExecSession, OutputChunk, OutputStream, RuntimeError, TtySize,
};
use warren_wire::convert::agent_report::CHUNK_BYTES_MAX;
use warren_wire::internal::relay_reply::Reply;
use warren_wire::v1;

/// The task is on this machine, so only a full backlog or a paused container takes this long.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);

/// Opens the connection, and tells the caller that it has.
pub(super) async fn connect(
    start: &v1::ExecStart,
    assignments: &Assignments,
    replies: &Replies,
) -> Result<ExecSession, Status> {
    let task: TaskId =
        start.task_id.parse().map_err(|error| Status::invalid_argument(format!("{error}")))?;
    let port = u16::try_from(start.port).map_err(|_| Status::invalid_argument("that's no port"))?;

    // The address of a task that has exited may belong to another app's by now.
    let assignment = assignments.get(&task).filter(|assignment| assignment.want == Want::Run);
    let assignment = assignment.ok_or_else(|| {
        Status::failed_precondition(format!("{task} does not run on this node now"))
    })?;
    let address = address_of(assignment)?;

    let name = assignment.slot.task_name(&assignment.name);
    let stream = match timeout(CONNECT_TIMEOUT, TcpStream::connect((address, port))).await {
        Ok(Ok(stream)) => stream,
        Ok(Err(error)) => {
            let advice = match error.kind() {
                std::io::ErrorKind::ConnectionRefused => {
                    "It must listen there on 0.0.0.0, not only on localhost"
                }
                _ => "It may have exited",
            };
            let why =
                format!("cannot connect to port {port} of {name}: {}. {advice}", error.kind());
            return Err(Status::failed_precondition(why));
        }
        Err(_) => {
            let why = format!("port {port} of {name} did not respond within {CONNECT_TIMEOUT:?}");
            return Err(Status::failed_precondition(why));
        }
    };
    // Database protocols wait for each small message. If this fails, they're only slower.
    let _ = stream.set_nodelay(true);

    let accepted = Some(v1::exec_response::Message::Stdout(Vec::new()));
    replies.send(Reply::Exec(v1::ExecResponse { message: accepted })).await?;

    let (reader, writer) = stream.into_split();
    let output = ReaderStream::with_capacity(reader, CHUNK_BYTES_MAX)
        .map_ok(|bytes| OutputChunk { stream: OutputStream::Stdout, bytes })
        .map_err(move |error| RuntimeError::Refused { what: name.clone(), why: error.to_string() });
    Ok(ExecSession {
        stdin: Some(Box::pin(writer)),
        output: Box::pin(output),
        control: Box::new(Connection),
    })
}

fn address_of(assignment: &Assignment) -> Result<Ipv4Addr, Status> {
    let name = &assignment.name;
    match &assignment.template.container.network_mode {
        None => Ok(assignment.address),
        // The caller has the permission `host`, which such a task requires.
        Some(NetworkMode::Host) => Ok(Ipv4Addr::LOCALHOST),
        Some(NetworkMode::Service(owner)) => Err(Status::failed_precondition(format!(
            "{name} uses the network of {owner}: forward to that service instead"
        ))),
        Some(NetworkMode::None) => {
            Err(Status::failed_precondition(format!("{name} has no network")))
        }
    }
}

/// A connection has no terminal, and is over when its output ends.
struct Connection;

#[async_trait]
impl ExecControl for Connection {
    async fn resize(&self, _: TtySize) -> Result<(), RuntimeError> {
        Ok(())
    }

    async fn wait(&self) -> Result<i32, RuntimeError> {
        Ok(0)
    }
}
