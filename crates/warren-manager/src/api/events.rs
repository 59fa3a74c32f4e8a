//! Streams stored events, then new ones. The replicated state is the only queue, and each watcher
//! has a cursor into it. A watcher that falls behind compaction gets an error.

use super::metrics::OpenStream;
use super::{Api, CALL_TIMEOUT, RpcResult, errors, lookup};
use crate::access::scope;
use futures::StreamExt;
use futures::stream::{self, BoxStream};
use std::collections::VecDeque;
use std::sync::Arc;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;
use tonic::{Request, Status};
use v1::events_server::Events;
use warren_core::State;
use warren_core::id::{LogIndex, ServiceId};
use warren_core::objects::credentials::TokenScope;
use warren_core::objects::event::Event;
use warren_raft::Leadership;
use warren_wire::status::{ApiError, Code};
use warren_wire::{render, v1};

impl Events for Api {
    type WatchEventsStream = BoxStream<'static, Result<v1::WatchEventsResponse, Status>>;

    async fn watch_events(
        &self,
        request: Request<v1::WatchEventsRequest>,
    ) -> RpcResult<Self::WatchEventsStream> {
        let request = request.into_inner();
        let work = Box::pin(async move {
            let state = self.linearizable_read().await?.state;
            let watch = self.open_event_watch(&state, &request)?;
            let messages = stream::try_unfold(watch, |mut watch| async move {
                Ok::<_, Status>(watch.next().await?.map(|message| (message, watch)))
            });
            Ok(messages.boxed())
        });
        self.call("WatchEvents", CALL_TIMEOUT, work).await
    }
}

struct Watch {
    states: watch::Receiver<Arc<State>>,
    leadership: watch::Receiver<Leadership>,
    shutdown: CancellationToken,
    only: Option<ServiceId>,
    scope: Option<Arc<TokenScope>>,
    follow: bool,
    /// The position up to which events were read from the state.
    cursor: LogIndex,
    /// Events read but not sent yet. These are pointers, bounded by the number of events that the
    /// state retains.
    pending: VecDeque<Arc<Event>>,
    _open: OpenStream,
}

impl Api {
    fn open_event_watch(
        &self,
        state: &State,
        request: &v1::WatchEventsRequest,
    ) -> Result<Watch, ApiError> {
        let only = if request.service_id.is_empty() {
            None
        } else {
            Some(lookup::service(state, &request.service_id)?.id)
        };

        let compacted = state.events_compacted();
        let cursor = request.after_index.map_or(compacted, LogIndex);
        if cursor < compacted {
            let message = format!(
                "events up to index {compacted} are no longer kept, and {cursor} was requested"
            );
            let error = ApiError::new(Code::OutOfRange, message);
            return Err(error.hint("list again, then watch without an index"));
        }

        // Accept Raft's index too, because the caller may have seen that of a log entry that didn't
        // change the state.
        let newest = state.applied().max(self.manager.raft.status().applied);
        if cursor > newest {
            let message = format!("index {cursor} does not exist yet: the newest is {newest}");
            let error = ApiError::new(Code::OutOfRange, message);
            return Err(
                error.hint("is it an index of another cluster? Omit it to see all stored events")
            );
        }

        Ok(Watch {
            states: self.manager.raft.state(),
            leadership: self.manager.raft.leadership(),
            shutdown: self.shutdown.clone(),
            only,
            scope: scope::current(),
            follow: request.follow,
            cursor,
            pending: VecDeque::new(),
            _open: OpenStream::new("WatchEvents"),
        })
    }
}

impl Watch {
    /// Returns all events of the next log entry. `None` after the last one.
    async fn next(&mut self) -> Result<Option<v1::WatchEventsResponse>, ApiError> {
        loop {
            if let Some(message) = self.message() {
                return Ok(Some(message));
            }
            if self.read_new_events()? {
                continue;
            }
            if !self.follow {
                return Ok(None);
            }
            self.wait_for_change().await?;
        }
    }

    fn message(&mut self) -> Option<v1::WatchEventsResponse> {
        let index = self.pending.front()?.index;
        let mut events = Vec::new();
        while let Some(event) = self.pending.pop_front_if(|event| event.index == index) {
            events.push(event);
        }
        let events: Vec<_> = events.iter().map(Arc::as_ref).collect();
        Some(render::events(&self.states.borrow(), index.0, &events))
    }

    /// Reads the events since the cursor. Returns whether there is something to send.
    fn read_new_events(&mut self) -> Result<bool, ApiError> {
        let state = Arc::clone(&self.states.borrow_and_update());
        let state = scope::restrict(self.scope.as_deref(), state);
        if self.cursor < state.events_compacted() {
            let message = format!(
                "lagged: some events were deleted before they were sent; watch again from index {}",
                self.cursor
            );
            return Err(ApiError::new(Code::Aborted, message));
        }

        for event in state.events().rev().take_while(|event| event.index > self.cursor) {
            if self.only.is_none() || event.kind.service() == self.only {
                self.pending.push_front(Arc::clone(event));
            }
        }
        self.cursor = self.cursor.max(state.applied());
        Ok(!self.pending.is_empty())
    }

    async fn wait_for_change(&mut self) -> Result<(), ApiError> {
        // A leader that's cut off hears of no more events.
        let is_deposed = |now: &Leadership| !matches!(now, Leadership::Leader { .. });
        let deposed = async { self.leadership.wait_for(is_deposed).await.map(drop) };
        tokio::select! {
            _ = deposed => Err(errors::leadership_lost()),
            () = self.shutdown.cancelled() => Err(errors::stopping()),
            changed = self.states.changed() => changed.map_err(|_| errors::stopping()),
        }
    }
}
