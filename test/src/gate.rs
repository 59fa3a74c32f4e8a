//! A proxy for the Docker engine's socket that a test can close. A node uses it as if it were the
//! engine. Stopping the real engine would disturb all other tests.

use std::path::{Path, PathBuf};

use tokio::net::{UnixListener, UnixStream};
use tokio::sync::watch;
use tokio::task::{JoinHandle, JoinSet};

/// The default socket of a Docker engine.
const ENGINE: &str = "/var/run/docker.sock";

/// The proxy. It runs until the value is dropped.
pub struct Gate {
    path: PathBuf,
    open: watch::Sender<bool>,
    keeper: JoinHandle<()>,
}

impl Gate {
    /// Opens the proxy's socket at `path`.
    ///
    /// # Errors
    /// The path cannot be bound.
    pub fn open_at(path: &Path) -> anyhow::Result<Self> {
        let listener = UnixListener::bind(path)?;
        let (open, seen) = watch::channel(true);
        let keeper = tokio::spawn(keep(listener, seen));
        Ok(Self { path: path.to_owned(), open, keeper })
    }

    /// The path of the socket, for the node's settings.
    #[must_use]
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Closes every connection and refuses new ones, like an engine that restarts.
    pub fn shut(&self) {
        self.open.send_replace(false);
    }

    /// Accepts connections again.
    pub fn reopen(&self) {
        self.open.send_replace(true);
    }
}

impl Drop for Gate {
    fn drop(&mut self) {
        self.keeper.abort();
    }
}

async fn keep(listener: UnixListener, seen: watch::Receiver<bool>) {
    let mut connections = JoinSet::new();
    while let Ok((stream, _)) = listener.accept().await {
        while connections.try_join_next().is_some() {}
        if *seen.borrow() {
            connections.spawn(carry(stream, seen.clone()));
        }
    }
}

/// Copies bytes in both directions until either side or the proxy is closed.
async fn carry(mut client: UnixStream, mut seen: watch::Receiver<bool>) {
    let Ok(mut engine) = UnixStream::connect(ENGINE).await else { return };
    tokio::select! {
        // The client notices a broken connection itself.
        _ = tokio::io::copy_bidirectional(&mut client, &mut engine) => {}
        _ = seen.wait_for(|open| !open) => {}
    }
}
