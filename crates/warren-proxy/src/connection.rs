//! The connection to the node process.

use crate::control::Channel;
use std::io;
use std::os::fd::{AsFd as _, OwnedFd};
use std::sync::Arc;
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use warren_wire::convert::request_counts::SERVICES_MAX;
use warren_wire::internal::from_data_plane::Message;
use warren_wire::internal::{FromDataPlane, ToDataPlane};

/// Capacity of the send queue: two reports per service, plus some headroom.
const QUEUED_MAX: usize = 2 * SERVICES_MAX + 100;

/// A message and its attached sockets.
struct Outgoing {
    message: Message,
    sockets: Vec<Arc<OwnedFd>>,
}

/// A connection to the node process. Sends happen in the background, because the two processes
/// would deadlock if each blocked waiting for the other to read.
pub(crate) struct Connection {
    channel: Arc<Channel>,
    outgoing: mpsc::Sender<Outgoing>,
    _sender: JoinSet<()>,
}

impl Connection {
    pub(crate) fn new(channel: Channel) -> Self {
        let (outgoing, queue) = mpsc::channel(QUEUED_MAX);
        let channel = Arc::new(channel);
        let mut sender = JoinSet::new();
        sender.spawn(deliver(channel.clone(), queue));
        Self { channel, outgoing, _sender: sender }
    }

    /// Queues a message. Returns false if the node process has stopped reading or is gone. The
    /// caller should then close the connection.
    #[must_use]
    pub(crate) fn send(&self, message: Message, sockets: Vec<Arc<OwnedFd>>) -> bool {
        self.outgoing.try_send(Outgoing { message, sockets }).is_ok()
    }

    /// Receives a message. Cancel safe.
    pub(crate) async fn receive(&self) -> io::Result<Option<(ToDataPlane, Vec<OwnedFd>)>> {
        self.channel.receive().await
    }
}

async fn deliver(channel: Arc<Channel>, mut queue: mpsc::Receiver<Outgoing>) {
    while let Some(Outgoing { message, sockets }) = queue.recv().await {
        let message = FromDataPlane { message: Some(message) };
        let sockets: Vec<_> = sockets.iter().map(|socket| socket.as_fd()).collect();
        if let Err(error) = channel.send(&message, &sockets).await {
            tracing::warn!(%error, "cannot send to the node process");
            return;
        }
    }
}
