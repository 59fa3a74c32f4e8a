//! `warren forward`

use super::service::exec::{INPUT_BYTES_MAX, INPUT_QUEUE};
use crate::client::{Client, ClientArgs, service_error};
use crate::commands::Run;
use crate::error::{Error, Exit, Result, is_disconnect};
use crate::output;
use clap::Args;
use futures::StreamExt as _;
use std::net::Ipv4Addr;
use std::num::NonZeroU16;
use std::time::Duration;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::tcp::{ReadHalf, WriteHalf};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio_stream::wrappers::{ReceiverStream, TcpListenerStream};
use tonic::{Code, Status, Streaming};
use warren_wire::v1;
use warren_wire::v1::exec_request::Message as Sent;
use warren_wire::v1::exec_response::Message as Received;

/// How long the cluster may take to connect to the task.
const OPEN_TIMEOUT: Duration = Duration::from_secs(45);
const ACCEPT_RETRY: Duration = Duration::from_secs(1);
/// The maximum number of connections that are handled at once. The cluster allows each caller far
/// fewer.
const CONNECTIONS_MAX: usize = 128;

/// Reach a private port of a service from this machine
///
/// This listens on 127.0.0.1 until you press Ctrl-C. Each connection goes to a running task, so new
/// ones keep working after a deploy. It needs the same role as `warren service exec`, and each
/// connection is in the audit log. As with `ssh -L`, every user of this machine can connect.
#[derive(Args, Debug)]
#[command(after_help = examples!(
    "warren forward shop-db 15432:5432",
    "warren forward queue.2 5672 :15672"
))]
pub struct Forward {
    /// Service, or one task, as in db.2
    name: String,
    /// TCP port, as LOCAL:REMOTE, as REMOTE for the same port here, or as :REMOTE for any free one
    #[arg(required = true, value_name = "PORT", value_parser = mapping)]
    ports: Vec<Mapping>,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
struct Mapping {
    /// 0 for any free port.
    local: u16,
    remote: NonZeroU16,
}

fn mapping(text: &str) -> Result<Mapping, String> {
    let invalid = |_| format!("{text:?} is not a port: write it as in 5432 or 15432:5432");
    let (local, remote) = text.split_once(':').unwrap_or((text, text));
    let local = if local.is_empty() { 0 } else { local.parse().map_err(invalid)? };
    Ok(Mapping { local, remote: remote.parse().map_err(invalid)? })
}

impl Run for Forward {
    async fn run(self, client: &ClientArgs) -> Result {
        let client = client.connect().await?;

        let mut listeners = Vec::new();
        let mut lines = Vec::new();
        for Mapping { local, remote } in self.ports {
            let listener = listen(local, remote).await?;
            let target = Target { client: client.clone(), name: self.name.clone(), port: remote };
            // Try it now, so that a wrong name, port or role doesn't only show in another program.
            target.open().await?;

            lines.push(format!("{} -> {}:{remote}", listener.local_addr()?, self.name));
            listeners
                .push(TcpListenerStream::new(listener).map(move |peer| (peer, target.clone())));
        }

        output::line(lines.join("\n"))?;
        output::say("forwarding until you press Ctrl-C");

        let mut incoming = futures::stream::select_all(listeners);
        let mut connections = JoinSet::new();
        while let Some((accepted, target)) = incoming.next().await {
            match accepted {
                Ok(local) => drop(connections.spawn(target.serve(local))),
                Err(error) => {
                    // Giving up would cut the open connections. If descriptors have run out, some
                    // may be free soon.
                    output::say(format_args!("cannot accept a connection: {error}"));
                    tokio::time::sleep(ACCEPT_RETRY).await;
                }
            }

            while connections.try_join_next().is_some() {}
            if connections.len() >= CONNECTIONS_MAX {
                connections.join_next().await;
            }
        }
        Ok(())
    }
}

async fn listen(local: u16, remote: NonZeroU16) -> Result<TcpListener> {
    TcpListener::bind((Ipv4Addr::LOCALHOST, local)).await.map_err(|error| {
        Error::new(Exit::Failed, format!("cannot listen on 127.0.0.1:{local}: {error}"))
            .hint(format!("choose another local port, or write :{remote} for any free one"))
    })
}

/// A port of a service or a task.
#[derive(Clone)]
struct Target {
    client: Client,
    name: String,
    port: NonZeroU16,
}

/// A connection that a task has accepted.
struct Remote {
    requests: mpsc::Sender<v1::ExecRequest>,
    responses: Streaming<v1::ExecResponse>,
}

impl Target {
    async fn serve(self, mut local: TcpStream) {
        // Database protocols wait for each small message. If this fails, they're only slower.
        let _ = local.set_nodelay(true);

        if let Err(error) = self.relay(&mut local).await {
            output::say(format_args!(
                "a connection to {}:{} failed: {error}",
                self.name, self.port
            ));
            // Reset it, so that the program can't mistake a truncated response for the whole.
            let _ = local.set_zero_linger();
        }
    }

    async fn relay(&self, local: &mut TcpStream) -> Result {
        let Remote { requests, responses } = self.open().await?;
        let (reader, writer) = local.split();

        tokio::select! {
            downloaded = download(responses, writer) => downloaded,
            // After a half-close, the response may still be on its way. After a reset, nobody wants
            // it.
            Err(_) = upload(reader, &requests) => Ok(()),
        }
    }

    /// Connects to the task, through another manager if this one is gone.
    async fn open(&self) -> Result<Remote> {
        let attempts = async {
            match self.try_open().await {
                Err(status) if is_disconnect(&status) || status.code() == Code::Unavailable => {
                    self.client.fail_over().await;
                    self.try_open().await
                }
                result => result,
            }
        };

        let opened = tokio::time::timeout(OPEN_TIMEOUT, Box::pin(attempts)).await;
        let opened =
            opened.map_err(|_| Error::new(Exit::Unreachable, "the cluster did not respond"))?;
        opened.map_err(service_error)
    }

    async fn try_open(&self) -> Result<Remote, Status> {
        let task_id = self.name.clone();
        let start = v1::ExecStart { task_id, port: self.port.get().into(), ..Default::default() };
        let (requests, queue) = mpsc::channel(INPUT_QUEUE);
        send(&requests, Sent::Start(start)).await;

        let mut responses =
            self.client.tasks().exec(ReceiverStream::new(queue)).await?.into_inner();
        // The first response only says that the task has accepted the connection.
        match responses.message().await? {
            Some(_) => Ok(Remote { requests, responses }),
            None => Err(Status::unavailable("the node closed the connection")),
        }
    }
}

async fn upload(
    mut local: ReadHalf<'_>,
    requests: &mpsc::Sender<v1::ExecRequest>,
) -> std::io::Result<()> {
    let mut buffer = vec![0; INPUT_BYTES_MAX];
    loop {
        let count = local.read(&mut buffer).await?;
        if count == 0 {
            send(requests, Sent::StdinEnd(v1::ExecEnd {})).await;
            return Ok(());
        }
        send(requests, Sent::Stdin(buffer[..count].to_vec())).await;
    }
}

async fn download(mut responses: Streaming<v1::ExecResponse>, mut local: WriteHalf<'_>) -> Result {
    while let Some(response) = responses.message().await? {
        match response.message {
            Some(Received::Stdout(bytes)) => {
                if local.write_all(&bytes).await.is_err() {
                    // The program has gone away, which is up to it.
                    return Ok(());
                }
            }
            Some(Received::ExitCode(_)) => return Ok(()),
            Some(Received::Stderr(_)) | None => {}
        }
    }
    Err(Error::new(Exit::Failed, "the cluster closed it before the task did"))
}

async fn send(requests: &mpsc::Sender<v1::ExecRequest>, message: Sent) {
    // If the server no longer accepts input, its response says why.
    let _ = requests.send(v1::ExecRequest { message: Some(message) }).await;
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ports_are_written_as_for_kubectl() {
        let ports = |text| mapping(text).ok().map(|ports| (ports.local, ports.remote.get()));
        assert_eq!(ports("15432:5432"), Some((15432, 5432)));
        assert_eq!(ports("5432"), Some((5432, 5432)));
        assert_eq!(ports(":5432"), Some((0, 5432)));
        for wrong in ["", "0", "80:", "70000", "0.0.0.0:80:80", "53/udp"] {
            assert_eq!(ports(wrong), None, "{wrong}");
        }
    }
}
