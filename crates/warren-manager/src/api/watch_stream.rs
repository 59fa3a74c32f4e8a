//! Streams a service, a rollout or a release after each change. Only the newest state matters: a
//! slow reader skips outdated ones, and nothing is queued for it.

use super::metrics::OpenStream;
use super::{Api, Snapshot, errors};
use crate::leader::term::Published;
use futures::StreamExt;
use futures::stream::{self, BoxStream};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::{Instant, sleep_until};
use tonic::Status;
use warren_core::State;
use warren_wire::render::Sources;
use warren_wire::status::ApiError;
use warren_wire::v1::{self, WatchReleaseResponse, WatchRolloutResponse, WatchServiceResponse};

/// Minimum interval between messages. It's faster than anyone reads, and caps a service with 50,000
/// tasks at a tenth of a core.
const INTERVAL_MIN: Duration = Duration::from_millis(100);

/// A message that is sent after each change.
pub(super) trait WatchMessage: Clone + Default + PartialEq + Send + 'static {
    /// The name of the call.
    const METHOD: &'static str;
    /// Returns the message without the fields that change with time alone.
    fn without_ages(&self) -> Self;
}

/// Renders the current message. `None` once its subject is gone.
type Render<P> = Box<dyn Fn(&Sources<'_>) -> Option<P> + Send + Sync>;

struct Watch<P> {
    api: Api,
    render: Render<P>,
    /// Whether the caller has permission to deploy.
    may_deploy: bool,
    states: watch::Receiver<Arc<State>>,
    published: watch::Receiver<Option<Arc<Published>>>,
    /// The last message, without the fields that change with time alone.
    last: Option<P>,
    next_at: Instant,
    ended: bool,
    _open: OpenStream,
}

impl Api {
    /// Sends the current message, and another one after each change until `render` returns `None`.
    /// The last message is then empty.
    ///
    /// `render` sees the whole state, so check first that the caller may see its subject.
    pub(super) fn stream_changes<P: WatchMessage>(
        &self,
        may_deploy: bool,
        render: impl Fn(&Sources<'_>) -> Option<P> + Send + Sync + 'static,
    ) -> BoxStream<'static, Result<P, Status>> {
        let watch = Watch {
            api: self.clone(),
            render: Box::new(render),
            may_deploy,
            states: self.manager.raft.state(),
            published: self.manager.published.clone(),
            last: None,
            next_at: Instant::now(),
            ended: false,
            _open: OpenStream::new(P::METHOD),
        };
        let messages = stream::try_unfold(watch, |mut watch| async move {
            Ok::<_, Status>(watch.next().await?.map(|message| (message, watch)))
        });
        messages.boxed()
    }
}

impl<P: WatchMessage> Watch<P> {
    /// The next message. `None` after the last one.
    async fn next(&mut self) -> Result<Option<P>, ApiError> {
        while !self.ended {
            let current = self.current();
            self.ended = current.is_none();
            let message = current.unwrap_or_default();

            let without_ages = message.without_ages();
            if self.ended || self.last.as_ref() != Some(&without_ages) {
                self.last = Some(without_ages);
                self.next_at = Instant::now() + INTERVAL_MIN;
                return Ok(Some(message));
            }
            self.wait_for_change().await?;
        }
        Ok(None)
    }

    /// Waits until something has changed and the next message is due.
    async fn wait_for_change(&mut self) -> Result<(), ApiError> {
        let shutdown = self.api.shutdown.clone();
        tokio::select! {
            () = shutdown.cancelled() => return Err(errors::stopping()),
            changed = self.states.changed() => changed.map_err(|_| errors::stopping())?,
            changed = self.published.changed() => changed.map_err(|_| errors::stopping())?,
        }
        tokio::select! {
            () = shutdown.cancelled() => return Err(errors::stopping()),
            () = sleep_until(self.next_at) => {}
        }
        if self.api.leads() { Ok(()) } else { Err(errors::leadership_lost()) }
    }

    fn current(&mut self) -> Option<P> {
        self.states.mark_unchanged();
        self.published.mark_unchanged();
        let snapshot = Snapshot { may_deploy: self.may_deploy, ..self.api.local_read() };
        (self.render)(&snapshot.sources())
    }
}

impl WatchMessage for WatchServiceResponse {
    const METHOD: &'static str = "WatchService";

    fn without_ages(&self) -> Self {
        let tasks = self.tasks.iter().map(|task| v1::Task { phase_age_ms: 0, ..task.clone() });
        let waits = self.waits.iter().map(wait_without_ages);
        let service = self.service.clone().map(|service| v1::Service {
            rollout: service.rollout.map(rollout_without_ages),
            ..service
        });
        Self { index: 0, service, tasks: tasks.collect(), waits: waits.collect() }
    }
}

impl WatchMessage for WatchRolloutResponse {
    const METHOD: &'static str = "WatchRollout";

    fn without_ages(&self) -> Self {
        Self { index: 0, rollout: self.rollout.clone().map(rollout_without_ages) }
    }
}

impl WatchMessage for WatchReleaseResponse {
    const METHOD: &'static str = "WatchRelease";

    fn without_ages(&self) -> Self {
        self.clone()
    }
}

fn rollout_without_ages(rollout: v1::Rollout) -> v1::Rollout {
    let waits = rollout.waits.iter().map(wait_without_ages).collect();
    v1::Rollout { phase_for_ms: 0, held_ms: 0, duration_ms: 0, waits, ..rollout }
}

fn wait_without_ages(wait: &v1::Wait) -> v1::Wait {
    let is_countdown = wait.kind() == v1::WaitKind::Hold;
    let reason = if is_countdown { String::new() } else { wait.reason.clone() };
    v1::Wait { waited_ms: 0, due_ms: None, reason, ..wait.clone() }
}
