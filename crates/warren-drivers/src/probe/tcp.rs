//! The probe that passes if a port accepts a connection.

use std::net::SocketAddr;
use tokio::net::TcpStream;

pub(super) async fn check(target: SocketAddr) -> Result<(), String> {
    connect(target).await.map(drop)
}

/// Connects to a port of a task.
pub(crate) async fn connect(target: SocketAddr) -> Result<TcpStream, String> {
    crate::probe_socket::connect(target).await.map_err(|error| match error.kind() {
        std::io::ErrorKind::ConnectionRefused => format!("nothing listens on {target}"),
        _ => format!("connecting to {target}: {error}"),
    })
}
