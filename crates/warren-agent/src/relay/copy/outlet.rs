//! Where the copier's batches go. All of this runs on blocking threads.

use std::time::{Duration, Instant};
use tokio::runtime::Handle;
use tokio::sync::{OwnedSemaphorePermit, mpsc};
use tokio_util::sync::CancellationToken;
use warren_copier::{Error, Received, Receiver, Sink};
use warren_wire::internal::copy_reply::Reply;
use warren_wire::internal::{CopyReply, RelayEnd, RelayReply, relay_reply};

/// How often progress is reported.
const PROGRESS_INTERVAL: Duration = Duration::from_millis(250);

/// Passes batches to this node's receiver if it has one, and otherwise to the leader.
pub(super) struct Outlet {
    pub(super) receiver: Option<Receiver>,
    /// Whether the receiver has the whole copy on disk.
    pub(super) is_complete: bool,
    /// How much the current pass has read.
    pub(super) read_bytes: u64,
    reported_at: Instant,
    replies: mpsc::Sender<RelayReply>,
    cancel: CancellationToken,
    /// A thread that's stuck on a disk outlives its request, and still counts towards the limit.
    _permit: OwnedSemaphorePermit,
}

impl Outlet {
    pub(super) fn new(
        replies: mpsc::Sender<RelayReply>,
        cancel: CancellationToken,
        permit: OwnedSemaphorePermit,
    ) -> Self {
        Self {
            receiver: None,
            is_complete: false,
            read_bytes: 0,
            reported_at: Instant::now(),
            replies,
            cancel,
            _permit: permit,
        }
    }

    /// Sends a reply as soon as there is room for it.
    pub(super) fn reply(&self, reply: Reply) -> Result<(), Error> {
        let send = self.cancel.run_until_cancelled(self.replies.send(wrap(reply)));
        match Handle::current().block_on(send) {
            Some(Ok(())) => Ok(()),
            Some(Err(_)) | None => Err(Error::Interrupted),
        }
    }
}

impl Sink for Outlet {
    fn send(&mut self, batch: Vec<u8>) -> Result<(), Error> {
        let Some(receiver) = &mut self.receiver else { return self.reply(Reply::Batch(batch)) };
        match receiver.apply(&batch)? {
            Received::Part => {}
            Received::Pass => self.reply(Reply::PassReceived(RelayEnd {}))?,
            Received::Complete => self.is_complete = true,
        }
        Ok(())
    }

    fn progress(&mut self, bytes: u64) -> Result<(), Error> {
        if self.cancel.is_cancelled() {
            return Err(Error::Interrupted);
        }
        self.read_bytes += bytes;

        // This doesn't wait for room, so that a slow leader can't lengthen a pause.
        if self.reported_at.elapsed() >= PROGRESS_INTERVAL
            && self.replies.try_send(wrap(Reply::ReadBytes(self.read_bytes))).is_ok()
        {
            self.reported_at = Instant::now();
        }
        Ok(())
    }
}

const fn wrap(reply: Reply) -> RelayReply {
    RelayReply { reply: Some(relay_reply::Reply::Copy(CopyReply { reply: Some(reply) })) }
}
