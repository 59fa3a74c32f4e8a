//! The outbox: delivers the pending webhook calls in the state, and writes their results back. It
//! lives for one leadership term. A new leader repeats any call without a committed result, so
//! delivery is at least once.
//!
//! A rollout's calls to one URL are made in order, one at a time. Each service has its own
//! concurrency limit, so a hung hook doesn't delay other services.

use crate::metrics;
use crate::options::Options;
use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;
use tokio::task::{AbortHandle, Id, JoinError, JoinSet};
use tokio::time::{Instant, sleep, sleep_until};
use tokio_util::sync::CancellationToken;
use warren_core::State;
use warren_core::command::Command;
use warren_core::id::{HookCallId, ServiceId};
use warren_core::objects::hook_call::HookCall;
use warren_core::spec::HookUrl;
use warren_outbound::hook::Hooks;
use warren_raft::{ProposeError, Raft};

/// Maximum concurrent calls per service: half the hooks it may have. No two go to the same URL.
const CALLS_PER_SERVICE: usize = 8;
/// Maximum concurrent calls overall. Each costs a socket and a few kilobytes, for at most ten
/// minutes.
const CALLS_MAX: usize = 512;
/// Maximum results per write. A reason is a quarter of a kilobyte, so they fit in one log entry.
const RESULTS_AT_ONCE: usize = 256;
/// The wait before results are written again after a failure.
const RETRY: Duration = Duration::from_millis(500);

/// A call's result. `None` means success.
type CallResult = Option<Failure>;

/// A call that failed.
#[derive(Clone)]
struct Failure {
    /// The reason, which anyone may read.
    why: String,
    /// The hook's response, which only callers with deploy permission may read.
    body: Option<String>,
}

/// The result of a child task.
enum Done {
    /// A hook responded, or the outbox gave up on it.
    Called(HookCallId, CallResult),
    /// Results were written, or writing them failed.
    Settled(Result<(), ProposeError>),
}

/// A child task that calls a hook.
struct OpenCall {
    id: HookCallId,
    task: AbortHandle,
}

/// See the module's documentation.
pub(crate) struct Outbox {
    raft: Raft,
    hooks: Arc<dyn Hooks>,
    options: Options,
    states: watch::Receiver<Arc<State>>,
    queue: CallQueue,
    work: JoinSet<Done>,
    /// The child tasks that call hooks.
    calls: HashMap<Id, OpenCall>,
    settling: bool,
    /// Results are not written before this moment.
    not_before: Instant,
}

impl Outbox {
    pub(crate) fn new(raft: Raft, hooks: Arc<dyn Hooks>, options: Options) -> Self {
        let states = raft.state();
        Self {
            raft,
            hooks,
            options,
            states,
            queue: CallQueue::default(),
            work: JoinSet::new(),
            calls: HashMap::new(),
            settling: false,
            not_before: Instant::now(),
        }
    }

    /// Runs until `stop`, which aborts the open calls. The next leader repeats them.
    pub(crate) async fn run(mut self, stop: CancellationToken) {
        loop {
            self.start_due_work();
            let retry = self.not_before;
            let waits = !self.settling && !self.queue.responses.is_empty();
            tokio::select! {
                biased;
                () = stop.cancelled() => return,
                Some(done) = self.work.join_next_with_id() => match done {
                    Ok((child, done)) => {
                        self.calls.remove(&child);
                        self.handle(done);
                    }
                    Err(error) if error.is_cancelled() => {}
                    Err(error) => self.handle_panic(&error),
                },
                changed = self.states.changed() => if changed.is_err() { return },
                () = sleep_until(retry), if waits => {}
            }
        }
    }

    fn handle(&mut self, done: Done) {
        match done {
            Done::Called(id, response) => self.queue.finish(id, response),
            Done::Settled(outcome) => {
                self.settling = false;
                if let Err(error) = outcome {
                    tracing::warn!(%error, "hook responses could not be written");
                    self.not_before = Instant::now() + RETRY;
                }
            }
        }
    }

    /// Handles a child task that has panicked. If it was a call, the call counts as failed.
    /// Otherwise it would be repeated and panic forever.
    fn handle_panic(&mut self, error: &JoinError) {
        tracing::error!(%error, "a hook call has crashed");
        match self.calls.remove(&error.id()) {
            Some(call) => {
                let why = "the call failed because of an internal error".to_owned();
                self.queue.finish(call.id, Some(Failure { why, body: None }));
            }
            None => self.settling = false,
        }
    }

    /// Aborts the calls that have left the outbox, such as those of a rollout that was superseded.
    fn abort_dropped_calls(&mut self, state: &State) {
        if self.calls.is_empty() {
            return;
        }

        let wanted: BTreeSet<HookCallId> = state.hook_calls().map(|call| call.id).collect();
        for (_, dropped) in self.calls.extract_if(|_, call| !wanted.contains(&call.id)) {
            dropped.task.abort();
            self.queue.in_progress.remove(&dropped.id);
        }
    }

    /// Starts the calls that are due, and writes the results that have arrived.
    fn start_due_work(&mut self) {
        let state = Arc::clone(&self.states.borrow_and_update());
        self.queue.forget_settled(&state);
        self.abort_dropped_calls(&state);
        for hook_call in self.queue.due(state.hook_calls()) {
            self.queue.begin(&hook_call);
            let id = hook_call.id;
            let call = deliver(Arc::clone(&self.hooks), hook_call, self.options.hook_back_off);
            let task = self.work.spawn(call);
            self.calls.insert(task.id(), OpenCall { id, task });
        }

        if self.settling || self.queue.responses.is_empty() || Instant::now() < self.not_before {
            return;
        }

        let batch = || self.queue.responses.iter().take(RESULTS_AT_ONCE);
        let reason = |result: &CallResult| result.as_ref().map(|failure| failure.why.clone());
        let body = |result: &CallResult| result.as_ref().and_then(|failure| failure.body.clone());
        let results = batch().map(|(id, result)| (*id, reason(result))).collect();
        let bodies = batch().filter_map(|(id, result)| Some((*id, body(result)?))).collect();

        let raft = self.raft.clone();
        self.settling = true;
        self.work.spawn(async move {
            let written =
                raft.propose(vec![Command::SettleHookCalls { results, said: bodies }]).await;
            Done::Settled(written.map(|_| ()))
        });
    }
}

/// Calls a hook, retrying transient failures after each delay in `back_off`.
async fn deliver(
    hooks: Arc<dyn Hooks>,
    hook_call: Arc<HookCall>,
    back_off: &'static [Duration],
) -> Done {
    let mut pauses = back_off.iter();
    let mut attempts = 1_u32;
    let failure = loop {
        let Err(error) = hooks.call(&hook_call).await else { break None };
        let pause = if error.is_transient() { pauses.next() } else { None };
        let hook = hook_call.id;
        let service = &hook_call.name;
        tracing::debug!(%hook, %service, %error, attempts, "a hook call was not successful");
        let Some(pause) = pause else { break Some(error) };
        sleep(*pause).await;
        attempts += 1;
    };

    let on = hook_call.hook.on;
    let outcome = if failure.is_none() { "delivered" } else { "failed" };
    metrics::warren_hooks_total(on.to_string(), outcome).increment(1);

    let Some(error) = failure else { return Done::Called(hook_call.id, None) };
    let why = match attempts {
        1 => error.to_string(),
        _ => format!("{error} ({attempts} attempts)"),
    };
    let service = &hook_call.name;
    let rollout = hook_call.rollout;
    tracing::warn!(%service, %rollout, point = %on, error = why, "a hook failed");
    Done::Called(hook_call.id, Some(Failure { why, body: error.response() }))
}

/// The open calls, and the results that are not written yet.
#[derive(Default)]
struct CallQueue {
    in_progress: BTreeMap<HookCallId, (ServiceId, HookUrl)>,
    responses: BTreeMap<HookCallId, CallResult>,
}

impl CallQueue {
    /// The calls to start now, oldest first.
    fn due<'a>(&self, hook_calls: impl Iterator<Item = &'a Arc<HookCall>>) -> Vec<Arc<HookCall>> {
        let mut busy_urls: BTreeSet<(ServiceId, &HookUrl)> =
            self.in_progress.values().map(|(service, url)| (*service, url)).collect();
        let mut calls_by_service: BTreeMap<ServiceId, usize> = BTreeMap::new();
        for (service, _) in self.in_progress.values() {
            *calls_by_service.entry(*service).or_default() += 1;
        }

        let mut due = Vec::new();
        for hook_call in hook_calls {
            if self.in_progress.len() + due.len() >= CALLS_MAX {
                break;
            }
            if self.in_progress.contains_key(&hook_call.id)
                || self.responses.contains_key(&hook_call.id)
            {
                continue;
            }
            let count = calls_by_service.entry(hook_call.service).or_default();
            // A service makes one call at a time to each URL, so that they arrive in order.
            if *count < CALLS_PER_SERVICE
                && busy_urls.insert((hook_call.service, &hook_call.hook.url))
            {
                *count += 1;
                due.push(Arc::clone(hook_call));
            }
        }
        due
    }

    fn begin(&mut self, hook_call: &HookCall) {
        self.in_progress.insert(hook_call.id, (hook_call.service, hook_call.hook.url.clone()));
    }

    fn finish(&mut self, id: HookCallId, response: CallResult) {
        self.in_progress.remove(&id);
        self.responses.insert(id, response);
    }

    /// Deletes the results that are written, and those that are not needed any more.
    fn forget_settled(&mut self, state: &State) {
        if !self.responses.is_empty() {
            let open: BTreeSet<HookCallId> =
                state.hook_calls().map(|hook_call| hook_call.id).collect();
            self.responses.retain(|id, _| open.contains(id));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use warren_core::id::{RevisionNumber, RolloutId};
    use warren_core::objects::service::Actor;
    use warren_core::rollout::{Phase, RolloutEvent, TimelineEntry};
    use warren_core::spec::{Hook, HookPoint, Image, ServiceName, Strategy};
    use warren_core::time::{ClusterTime, WallTime};
    use warren_core::units::Weight;

    fn hook_call(id: u64, service: u64, url: &str) -> Arc<HookCall> {
        let (at, wall) = (ClusterTime::START, WallTime(0));
        Arc::new(HookCall {
            id: HookCallId(id),
            hook: Hook::new(HookPoint::Event, HookUrl::parse(url).unwrap()),
            service: ServiceId(service),
            name: ServiceName::parse("web").unwrap(),
            rollout: RolloutId(1),
            attempt: 1,
            strategy: Strategy::Rolling,
            phase: Phase::Updating,
            step: 0,
            weight: Weight::ZERO,
            from: None,
            to: RevisionNumber(1),
            image: Image::parse("web:v1").unwrap(),
            pinned: None,
            moment: TimelineEntry { at, wall, by: Actor::warren(), what: RolloutEvent::Started },
        })
    }

    fn due(queue: &CallQueue, hook_calls: &[Arc<HookCall>]) -> Vec<u64> {
        queue.due(hook_calls.iter()).iter().map(|hook_call| hook_call.id.0).collect()
    }

    #[test]
    fn calls_are_serialized_per_service_and_url() {
        let mut queue = CallQueue::default();
        let all = [
            hook_call(1, 1, "http://a"),
            hook_call(2, 1, "http://a"),
            hook_call(3, 1, "http://b"),
            hook_call(4, 2, "http://a"),
        ];
        assert_eq!(due(&queue, &all), [1, 3, 4]);
        queue.begin(&all[0]);
        assert_eq!(due(&queue, &all), [3, 4]);
        queue.finish(HookCallId(1), None);
        assert_eq!(due(&queue, &all), [2, 3, 4], "a call with an unwritten result is not repeated");
    }

    #[test]
    fn hung_hooks_do_not_starve_other_services() {
        let mut all: Vec<_> =
            (0..20).map(|id| hook_call(id, 1, &format!("http://h{id}"))).collect();
        all.push(hook_call(99, 2, "http://h0"));
        let now = due(&CallQueue::default(), &all);
        assert_eq!(now.len(), CALLS_PER_SERVICE + 1);
        assert_eq!(now.last(), Some(&99));
    }
}
