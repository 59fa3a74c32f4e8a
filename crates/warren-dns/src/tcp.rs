//! DNS over TCP: a stream of length-prefixed messages.
//!
//! This module has its own accept loop, because hickory's has no limit on connections.

use crate::dispatch;
use crate::shared::Shared;
use hickory_server::net::xfer::Protocol;
use std::collections::BTreeMap;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::{AbortHandle, JoinSet};
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;

/// Maximum connections per listener. TCP is only for the rare answers that don't fit in UDP, and
/// each connection uses a few KiB. At the limit, the client with the most connections loses its
/// oldest.
const CONNECTIONS_MAX: usize = 128;
/// Timeout for idle connections and unread answers. RFC 7766 recommends a few seconds.
const IDLE_TIMEOUT: Duration = Duration::from_secs(5);
/// Maximum query size over TCP. Warren's clients send no more than a question and a few options.
const QUERY_BYTES_MAX: u16 = 4096;
/// Maximum queries per connection, so that no client can hold one forever.
const QUERIES_MAX: usize = 1000;
/// Backoff after a failed accept, which means the process is out of file descriptors.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

/// Serves one listener until `shutdown`, then gives open connections a short grace period.
pub(crate) async fn run(shared: Arc<Shared>, listener: TcpListener, shutdown: CancellationToken) {
    let mut tasks = JoinSet::new();
    // Oldest first.
    let mut connections: Vec<Connection> = Vec::with_capacity(CONNECTIONS_MAX);

    loop {
        let accepted = tokio::select! {
            () = shutdown.cancelled() => break,
            Some(_) = tasks.join_next(), if !tasks.is_empty() => continue,
            accepted = listener.accept() => accepted,
        };
        let (stream, client) = match accepted {
            Ok(accepted) => accepted,
            Err(error) => {
                tracing::warn!(%error, "cannot accept a dns connection");
                tokio::time::sleep(ACCEPT_PAUSE).await;
                continue;
            }
        };

        connections.retain(|connection| !connection.task.is_finished());
        if connections.len() >= CONNECTIONS_MAX {
            let Connection { client, task } = connections.remove(oldest_of_busiest(&connections));
            task.abort();
            tracing::debug!(%client, "too many dns connections, closing the oldest of a client");
        }

        let shared = shared.clone();
        let task = tasks.spawn(async move {
            if let Err(error) = serve(&shared, stream, client).await {
                tracing::debug!(%error, %client, "dns connection ended");
            }
        });
        connections.push(Connection { client: client.ip(), task });
    }

    drop(listener);
    let drained = async { while tasks.join_next().await.is_some() {} };
    let _ = timeout(IDLE_TIMEOUT, drained).await;
}

struct Connection {
    client: IpAddr,
    task: AbortHandle,
}

/// Returns the position of the oldest connection of the client that has the most.
fn oldest_of_busiest(connections: &[Connection]) -> usize {
    let mut counts = BTreeMap::new();
    for connection in connections {
        *counts.entry(connection.client).or_insert(0_usize) += 1;
    }

    let busiest = counts.into_iter().max_by_key(|(_, count)| *count).map(|(client, _)| client);
    connections.iter().position(|connection| Some(connection.client) == busiest).unwrap_or(0)
}

async fn serve(shared: &Arc<Shared>, mut stream: TcpStream, client: SocketAddr) -> io::Result<()> {
    stream.set_nodelay(true)?;

    for _ in 0..QUERIES_MAX {
        let length = timeout(IDLE_TIMEOUT, stream.read_u16()).await??;
        if length > QUERY_BYTES_MAX {
            let message = format!("a query of {length} bytes is above {QUERY_BYTES_MAX}");
            return Err(io::Error::new(io::ErrorKind::InvalidData, message));
        }
        let mut query = vec![0; usize::from(length)];
        timeout(IDLE_TIMEOUT, stream.read_exact(&mut query)).await??;

        let permit = shared.in_flight.acquire().await;
        let answer = dispatch::respond(shared, query, client, Protocol::Tcp).await;
        drop(permit);

        // Close the connection after an invalid query, because the following bytes can't be parsed.
        let Some(answer) = answer else { return Ok(()) };
        let length = u16::try_from(answer.len()).map_err(io::Error::other)?;
        let framed = [length.to_be_bytes().as_slice(), &answer].concat();
        timeout(IDLE_TIMEOUT, stream.write_all(&framed)).await??;
    }
    Ok(())
}
