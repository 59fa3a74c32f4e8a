//! Opens the ports of a node.

use crate::runtime::supervisor;
use std::io;
use std::net::SocketAddr;
use tokio::net::TcpListener;
use warren_drivers::runtime::process::kill_listeners;

/// Maximum attempts to bind a port. Each attempt kills the tasks that hold it.
const TRIES: u32 = 100;

/// Opens a port with `bind`. Tasks that run as processes share the ports of their node. If one took
/// this port while Warren was down, it is killed. `kind` returns the kind of an error.
pub(crate) fn reclaim<T, E>(
    port: u16,
    kind: impl Fn(&E) -> io::ErrorKind,
    mut bind: impl FnMut() -> Result<T, E>,
) -> Result<T, E> {
    for _ in 1..TRIES {
        match bind() {
            Err(error) if kind(&error) == io::ErrorKind::AddrInUse && kill_tasks_on(port) => {}
            done => return done,
        }
    }
    bind()
}

/// Kills the tasks that listen on `port`. Returns whether there were any.
fn kill_tasks_on(port: u16) -> bool {
    match kill_listeners(port, &supervisor()) {
        Ok(ended) => {
            if ended {
                tracing::warn!(port, "killed a task that used a port of this node");
            }
            ended
        }
        Err(error) => {
            tracing::warn!(port, %error, "cannot kill a task that uses a port of this node");
            false
        }
    }
}

/// Listens on a TCP port.
///
/// # Errors
/// The port can't be bound. The error is a human-readable reason.
pub(crate) fn tcp(address: SocketAddr) -> Result<TcpListener, String> {
    let bound = reclaim(address.port(), io::Error::kind, || {
        let listener = std::net::TcpListener::bind(address)?;
        listener.set_nonblocking(true)?;
        TcpListener::from_std(listener)
    });
    bound.map_err(|error| match error.kind() {
        io::ErrorKind::AddrInUse => "another process listens there".to_owned(),
        _ => error.to_string(),
    })
}
