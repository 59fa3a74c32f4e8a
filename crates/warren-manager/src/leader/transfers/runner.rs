//! Runs one transfer: instructs its nodes, relays the data between them, and records how far they
//! are.
//!
//! Each error is the reason for the transfer to fail, as the user reads it.

use crate::relay::{Relay, Replies};
use futures::StreamExt as _;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{mpsc, watch};
use tokio::time::timeout;
use warren_core::State;
use warren_core::id::{CopyId, NodeId};
use warren_core::leader::transfers::advance;
use warren_core::objects::backup::Repository;
use warren_core::objects::directory::Exchanged;
use warren_core::objects::restic::{ResticAction, ResticReport};
use warren_core::objects::transfer::{
    CopyReport, DataSource, LIVE_PASSES, Transfer, TransferKind, TransferPhase, TransferStep,
};
use warren_core::spec::VolumeName;
use warren_core::units::{Bytes, Span};
use warren_wire::internal::copy_reply::Reply;
use warren_wire::internal::{self, relay_reply};
use warren_wire::status::ApiError;
use warren_wire::v1;

/// How long the nodes may be silent, on top of the transfer's own limit. Syncing a disk can take
/// minutes.
const STALL_TIMEOUT: Duration = Duration::from_mins(10);
/// The timeout for pulling one image.
const PULL_TIMEOUT: Duration = Duration::from_mins(20);
/// The delay before a node is asked for an exchange again. Tasks are waiting for it.
const EXCHANGE_RETRY_DELAY: Duration = Duration::from_secs(1);
/// How many batches wait for the receiving node. Each is at most 1 MiB.
const BATCHES_QUEUED: usize = 4;

pub(super) struct Runner {
    pub(super) relay: Relay,
    /// The transfer as it was queued, or when its exchange was due.
    pub(super) transfer: Arc<Transfer>,
    /// Every reply of a node marks this as changed, and so does a slow pull.
    pub(super) copied_bytes: watch::Sender<u64>,
}

/// The open request to one node.
struct Side {
    input: mpsc::Sender<Vec<u8>>,
    replies: Replies,
}

impl Runner {
    /// Returns the transfer's ID once the nodes have no more to do.
    pub(super) async fn run(self) -> CopyId {
        let id = self.transfer.id;
        let result = tokio::select! {
            result = Box::pin(self.perform()) => result,
            // A user or the planner has ended it. Dropping the requests stops the nodes.
            () = self.wait_for(TransferPhase::Failed) => return id,
        };

        if let Err(why) = result
            && let Some(transfer) = self.state().transfer(id)
            && let Err(error) = self.advance(transfer.phase, TransferStep::Fail(why)).await
        {
            tracing::warn!(transfer = %id, error, "cannot record the failure of a transfer");
        }
        id
    }

    async fn perform(&self) -> Result<(), String> {
        if self.transfer.phase == TransferPhase::Exchanging {
            return self.exchange().await;
        }

        self.advance(TransferPhase::Queued, TransferStep::Begin).await?;
        self.check_exchange().await?;
        if self.transfer.kind == TransferKind::Backup {
            self.back_up().await
        } else if self.transfer.downloads() {
            self.download().await
        } else {
            self.copy().await
        }
    }

    /// Finds out before any data is copied, and any task is stopped.
    async fn check_exchange(&self) -> Result<(), String> {
        if !self.transfer.exchanges() {
            return Ok(());
        }

        let node = self.transfer.to;
        for exchange in self.state().exchange_order(&self.transfer).items {
            let checked = self.relay.check_exchange(node, exchange).await;
            checked.map_err(|error| self.blame(node, &error))?;
        }
        Ok(())
    }

    /// Asks until the node answers, because the exchange may be half done.
    async fn exchange(&self) -> Result<(), String> {
        let node = self.transfer.to;
        loop {
            let order = self.state().exchange_order(&self.transfer);
            match self.relay.exchange(node, order).await {
                Ok(mut exchanged) => {
                    if let Exchanged::Refused(why) = &mut exchanged {
                        *why = format!("on {}, {why}", self.state().host(node));
                    }
                    let step = TransferStep::Exchanged(exchanged);
                    return self.advance(TransferPhase::Exchanging, step).await;
                }
                Err(error) => {
                    tracing::warn!(transfer = %self.transfer.id, %error, "cannot finish an exchange");
                }
            }
            tokio::time::sleep(EXCHANGE_RETRY_DELAY).await;
        }
    }

    async fn back_up(&self) -> Result<(), String> {
        let Transfer { items, from: node, .. } = &*self.transfer;

        // Don't pause a database for a bucket that's unreachable.
        if let Some(first) = items.first().filter(|first| !first.is_live) {
            if let Err(why) = self.restic(&first.volume, ResticAction::Prepare).await {
                return self.advance(TransferPhase::Copying, TransferStep::Unreachable(why)).await;
            }
            self.copy().await?;
        } else {
            self.advance(TransferPhase::Copying, TransferStep::Copied(CopyReport::default()))
                .await?;
        }

        self.copied_bytes.send_replace(0);
        for item in items {
            let source = if item.is_live {
                item.source.clone()
            } else {
                DataSource::Volume(self.transfer.target(item))
            };
            let repository = Repository::Volume(item.volume.clone());
            let upload = self.relay.upload(*node, repository, source, &self.copied_bytes).await;

            let result = upload.map(Box::new).map_err(|error| self.blame(*node, &error));
            self.advance(TransferPhase::Uploading, TransferStep::Uploaded(result)).await?;
        }
        Ok(())
    }

    async fn download(&self) -> Result<(), String> {
        let mut report = CopyReport::default();
        for item in &self.transfer.items {
            let DataSource::Backup(volume, snapshot) = &item.source else {
                return Err(format!("{} isn't in the bucket", item.source));
            };
            let size = item.size.unwrap_or_default();

            // The size of a live backup includes the holes of sparse files. The node still watches
            // its disk.
            let is_live = self.state().volume_settings(volume).backup.live;
            let needed = if is_live { Bytes(0) } else { size };
            let target = DataSource::UnusedVolume(self.transfer.target(item));
            let action =
                ResticAction::Download { snapshot: Some(snapshot.clone()), target, size: needed };

            if let ResticReport::Damaged(why) = self.restic(volume, action).await? {
                return self
                    .advance(TransferPhase::Copying, TransferStep::Damaged(volume.clone(), why))
                    .await;
            }
            report.sizes.push(size);
        }
        self.advance(TransferPhase::Copying, TransferStep::Copied(report)).await
    }

    async fn restic(
        &self,
        volume: &VolumeName,
        action: ResticAction,
    ) -> Result<ResticReport, String> {
        let access =
            self.relay.secrets.bucket_access(&self.state()).map_err(|error| error.message)?;
        let order = access.order(Repository::Volume(volume.clone()), action);

        let node = self.transfer.to;
        self.relay
            .restic(node, &order, &self.copied_bytes)
            .await
            .map_err(|error| self.blame(node, &error))
    }

    async fn copy(&self) -> Result<(), String> {
        self.pull_images().await?;

        let report = tokio::select! {
            report = self.run_nodes() => report?,
            why = self.wait_for_stall() => return Err(why),
        };

        let sizes = report.size_bytes.into_iter().take(self.transfer.items.len());
        let report = CopyReport {
            sizes: sizes.map(Bytes).collect(),
            pause: report.pause_ms.map(|ms| Duration::from_millis(ms.into())),
        };
        let phase = if self.is_move() { TransferPhase::Finishing } else { TransferPhase::Copying };
        self.advance(phase, TransferStep::Copied(report)).await
    }

    /// Keeps pulls out of a move's downtime, and finds a missing image while the tasks still run.
    async fn pull_images(&self) -> Result<(), String> {
        if !self.is_move() {
            return Ok(());
        }

        let node = self.transfer.to;
        let services = self.state().services_needing_images(&self.transfer);
        for service in services {
            let template = &service.spec.template;
            if let Some(pinned) = &template.pinned {
                timeout(PULL_TIMEOUT, self.relay.pull_ahead(node, &template.image, pinned))
                    .await
                    .map_err(|_| {
                        format!("pulling {} took more than {}", template.image, Span(PULL_TIMEOUT))
                    })?
                    .map_err(|error| self.blame(node, &error))?;
            }
        }
        Ok(())
    }

    /// A pass can take hours, and no task keeps the node from cleaning up the images meanwhile.
    /// This costs little if they're still there.
    async fn pull_images_again(&self) -> Result<(), String> {
        // The nodes are silent while they wait, which is no stall. Each pull has its own timeout.
        let mut pulling = pin!(self.pull_images());
        loop {
            match timeout(STALL_TIMEOUT / 2, &mut pulling).await {
                Ok(result) => return result,
                Err(_) => self.copied_bytes.send_modify(|_| {}),
            }
        }
    }

    async fn run_nodes(&self) -> Result<internal::CopyReport, String> {
        let Transfer { from, to, .. } = *self.transfer;
        let sender = self.open(from).await?;
        if from == to {
            return self.follow(from, sender.replies, &sender.input).await;
        }

        let receiver = self.open(to).await?;
        let (report, _) = tokio::try_join!(
            self.follow(from, sender.replies, &receiver.input),
            self.follow(to, receiver.replies, &sender.input),
        )?;
        Ok(report)
    }

    async fn open(&self, node: NodeId) -> Result<Side, String> {
        let (input, mut queue) = mpsc::channel(BATCHES_QUEUED);
        let messages =
            futures::stream::poll_fn(move |context| queue.poll_recv(context)).map(|bytes| {
                Ok(v1::ExecRequest { message: Some(v1::exec_request::Message::Stdin(bytes)) })
            });

        let order = self.transfer.order_for(node);
        match self.relay.copy_volumes(node, &order, messages.boxed()).await {
            Ok(replies) => Ok(Side { input, replies }),
            Err(error) => Err(self.blame(node, &error)),
        }
    }

    /// Handles a node's replies until it's done. `peer` is the input of the other side, which may
    /// be the same node.
    async fn follow(
        &self,
        node: NodeId,
        mut replies: Replies,
        peer: &mpsc::Sender<Vec<u8>>,
    ) -> Result<internal::CopyReport, String> {
        let is_sender = node == self.transfer.from;
        let is_receiver = node == self.transfer.to;
        let mut pass_count = 0;
        let mut report = internal::CopyReport::default();

        while let Some(reply) = replies.next().await {
            let reply = match reply.map_err(|error| self.blame(node, &error))? {
                relay_reply::Reply::Copy(copy) => copy.reply,
                _ => None,
            };
            self.copied_bytes.send_modify(|_| {});

            // A send only fails if the peer has, and then its own replies say why.
            match reply {
                Some(Reply::Batch(batch)) if !is_receiver => drop(peer.send(batch).await),
                Some(Reply::ReadBytes(bytes)) if is_sender => {
                    // Later passes read less than the first.
                    self.copied_bytes.send_modify(|most| *most = bytes.max(*most));
                }
                Some(Reply::Report(sent)) if is_sender => report = sent,
                Some(Reply::PassReceived(_)) if is_receiver && pass_count < LIVE_PASSES => {
                    pass_count += 1;
                    self.pull_images_again().await?;

                    if self.is_move() && pass_count == LIVE_PASSES {
                        self.advance(TransferPhase::Copying, TransferStep::CaughtUp).await?;
                        self.wait_for(TransferPhase::Finishing).await;
                    }
                    drop(peer.send(Vec::new()).await);
                }
                Some(_) | None => {
                    return Err(format!("{} sent an unexpected reply", self.state().host(node)));
                }
            }
        }
        Ok(report)
    }

    async fn wait_for_stall(&self) -> String {
        let limit = STALL_TIMEOUT + self.transfer.limit;
        let mut activity = self.copied_bytes.subscribe();
        while timeout(limit, activity.changed()).await.is_ok() {}
        format!("the copy made no progress for {}", Span(limit))
    }

    /// Also returns if the transfer's record is gone, which means that it has ended.
    async fn wait_for(&self, phase: TransferPhase) {
        let mut states = self.relay.raft.state();
        let is_reached = |state: &Arc<State>| {
            state.transfer(self.transfer.id).is_none_or(|transfer| transfer.phase == phase)
        };
        drop(states.wait_for(is_reached).await);
    }

    async fn advance(&self, from: TransferPhase, step: TransferStep) -> Result<(), String> {
        match self.relay.raft.write(advance(self.transfer.id, from, step)).await {
            Ok(Ok(_)) => Ok(()),
            Ok(Err(rejection)) => Err(rejection.to_string()),
            Err(error) => Err(error.to_string()),
        }
    }

    fn is_move(&self) -> bool {
        self.transfer.kind == TransferKind::Move
    }

    fn blame(&self, node: NodeId, error: &ApiError) -> String {
        format!("on {}, {}", self.state().host(node), error.message)
    }

    fn state(&self) -> Arc<State> {
        Arc::clone(&self.relay.raft.state().borrow())
    }
}
