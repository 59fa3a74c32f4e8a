//! Starts scheduled runs, and stops attached runs whose client is gone.

use crate::wall_clock::wall_now;
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use tokio::time::{Instant, sleep};
use warren_core::State;
use warren_core::command::Command;
use warren_core::id::ServiceId;
use warren_core::leader::schedules;
use warren_core::objects::run::RunChange;
use warren_core::objects::service::Actor;
use warren_raft::Raft;

/// How often the leader reads its clock. A job starts at most this late.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// How long an attached run survives its client.
const CLIENT_TIMEOUT: Duration = Duration::from_secs(30);

/// When the client of each attached run was last heard from, by service and run number.
#[derive(Clone, Default)]
pub(crate) struct Attached(Arc<Mutex<BTreeMap<(ServiceId, u32), Instant>>>);

impl Attached {
    pub(crate) fn keep_alive(&self, service: ServiceId, number: u32) {
        self.last_seen().insert((service, number), Instant::now());
    }

    fn last_seen(&self) -> MutexGuard<'_, BTreeMap<(ServiceId, u32), Instant>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The commands that stop the runs of silent clients. A run counts from the first call that
    /// sees it.
    fn abandoned(&self, state: &State, now: Instant) -> Vec<Command> {
        let mut last_seen = self.last_seen();
        let before = std::mem::take(&mut *last_seen);
        let mut commands = Vec::new();
        for service in state.services() {
            for run in service.runs.live().filter(|run| run.attach.is_some()) {
                let service = service.id;
                let number = run.number;
                let at = before.get(&(service, number)).copied().unwrap_or(now);
                if now.saturating_duration_since(at) < CLIENT_TIMEOUT {
                    last_seen.insert((service, number), at);
                } else {
                    let change = RunChange::Stop { number, by: Actor::warren() };
                    commands.push(Command::ChangeRuns { service, change });
                }
            }
        }
        commands
    }
}

/// Runs for one term of leadership. Each round starts from the state, so a failed proposal is
/// repeated.
pub(crate) async fn run(raft: Raft, attached: Attached) {
    attached.last_seen().clear();
    loop {
        let state = Arc::clone(&raft.state().borrow());
        let mut commands = schedules::due(&state, wall_now());
        commands.extend(attached.abandoned(&state, Instant::now()));
        drop(state);

        let written =
            futures::future::join_all(commands.into_iter().map(|command| raft.write(command)));
        for error in written.await.into_iter().filter_map(Result::err) {
            tracing::warn!(%error, "can't start or stop a run");
        }
        sleep(POLL_INTERVAL).await;
    }
}
