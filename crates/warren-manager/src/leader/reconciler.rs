//! The reconciler: gives core the committed state and the reports of agents, and proposes the
//! commands that core plans. It keeps no state that matters: a new reconciler makes the same plan.
//!
//! It wakes up when the state or a report changes, when the plan or a lease asked for it, and after
//! [`Options::slow`] at the latest. The reason does not matter. While a plan waits for a time, the
//! reconciler commits a checkpoint of cluster time every [`CHECKPOINT`](reconcile::CHECKPOINT), so
//! that a new leader continues from there. Otherwise it writes nothing.

use crate::leader::term::Published;
use crate::metrics;
use crate::options::Options;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::{Instant, sleep_until};
use tokio_util::sync::CancellationToken;
use warren_core::State;
use warren_core::command::Command;
use warren_core::leader::reconcile;
use warren_core::lease::LeaseChanges;
use warren_core::observed::Observed;
use warren_core::time::ClusterTime;
use warren_raft::{ProposeError, Raft};

/// Minimum gap between rounds, so that changes arriving together are planned together.
const GAP: Duration = Duration::from_millis(10);
/// Maximum pause after a long round. In the largest cluster, planning mustn't take a whole CPU away
/// from the loops that talk to nodes.
const REST_MAX: Duration = Duration::from_millis(500);
/// Initial and maximum backoff after a round whose commands were all rejected. The next round will
/// see why.
const BACK_OFF_MIN: Duration = Duration::from_millis(100);
const BACK_OFF_MAX: Duration = Duration::from_secs(5);
/// Maximum commands per proposal. A command holds up to 1,000 placements, and a log entry at most 1
/// MiB.
const COMMANDS_AT_ONCE: usize = 64;

/// See the module's documentation.
pub(crate) struct Reconciler {
    pub(crate) raft: Raft,
    pub(crate) options: Options,
    pub(crate) term: u64,
    pub(crate) states: watch::Receiver<Arc<State>>,
    pub(crate) observed: watch::Receiver<Observed>,
    pub(crate) published: watch::Sender<Option<Arc<Published>>>,
    /// When the current round started, for the watchdog. Absent between rounds.
    pub(crate) busy: watch::Sender<Option<Instant>>,
    pub(crate) schedule: Schedule,
    /// The input and the result of the last round.
    pub(crate) last: Option<Round>,
}

/// When the next round may start.
#[derive(Clone, Copy, Default)]
pub(crate) struct Schedule {
    /// The earliest time.
    not_before: Option<Instant>,
    /// The number of rounds in a row that achieved nothing.
    failed: u32,
}

/// The input and the result of one round.
pub(crate) struct Round {
    state: Arc<State>,
    observed: Observed,
    decision: reconcile::Reconciliation,
    /// How long planning took.
    took: Duration,
}

/// The results of the proposals of a round.
#[derive(Clone, Copy, Default)]
struct ProposalResults {
    applied: usize,
    rejected: usize,
    failed: bool,
}

impl Reconciler {
    /// Runs until `stop`.
    pub(crate) async fn run(mut self, stop: CancellationToken) {
        loop {
            self.busy.send_replace(Some(Instant::now()));
            let round = self.plan_round().await;
            if let Some(round) = round {
                self.publish(&round);
                let commands = commands(&round, self.schedule.failed);
                let outcome = self.propose_in_batches(commands).await;
                self.schedule = schedule(&round, outcome, self.schedule);
                self.last = Some(round);
            }
            self.busy.send_replace(None);
            if !self.next(&stop).await {
                break;
            }
        }
    }

    /// Waits for a reason to plan again. Returns `false` if there must be no further round.
    async fn next(&mut self, stop: &CancellationToken) -> bool {
        let deadline = self.deadline();
        let not_before = self.schedule.not_before.unwrap_or_else(Instant::now);
        tokio::select! {
            biased;
            () = stop.cancelled() => return false,
            () = sleep_until(not_before) => {}
        }
        tokio::select! {
            biased;
            () = stop.cancelled() => false,
            changed = self.states.changed() => changed.is_ok(),
            changed = self.observed.changed() => changed.is_ok(),
            () = sleep_until(deadline) => true,
        }
    }

    /// When to plan again if nothing happens.
    fn deadline(&self) -> Instant {
        let now = self.raft.now();
        let slow = self.options.slow;
        let last = self.last.as_ref();
        let wake_at = last.and_then(|last| last.decision.wake_at(&self.states.borrow()));
        Instant::now() + wake_at.map_or(slow, |at| at.since(now).min(slow))
    }

    /// Plans from the current state and reports, on a blocking thread because it's slow in a large
    /// cluster.
    async fn plan_round(&mut self) -> Option<Round> {
        let state = Arc::clone(&self.states.borrow_and_update());
        let observed = self.observed.borrow_and_update().clone();
        let now = self.raft.now();

        let begun = Instant::now();
        let last = self.last.take();
        let round =
            tokio::task::spawn_blocking(move || decide(last.as_ref(), state, observed, now)).await;
        metrics::warren_plan_seconds().record(begun.elapsed());

        match round {
            Ok(round) => Some(round),
            Err(error) => {
                tracing::error!(%error, "planning failed");
                self.schedule.failed += 1;
                self.schedule.not_before = Some(Instant::now() + back_off(self.schedule.failed));
                None
            }
        }
    }

    fn publish(&self, round: &Round) {
        let was_held = self.published.borrow().as_ref().is_some_and(|last| last.held.is_some());
        if let Some(held) = &round.decision.changes.held
            && !was_held
        {
            tracing::error!(%held, "rescheduling is held");
        }
        self.log_suspects(&round.decision.changes);

        self.published.send_replace(Some(Arc::new(Published {
            term: self.term,
            state: Arc::clone(&round.state),
            observed: round.observed.clone(),
            report: round.decision.plan.report.clone(),
            suspects: round.decision.changes.suspects.clone(),
            held: round.decision.changes.held.clone(),
            at: round.decision.now,
        })));
    }

    /// Logs when a node falls silent, and when other nodes reach it.
    fn log_suspects(&self, changes: &LeaseChanges) {
        let last = self.published.borrow().clone();
        for suspect in &changes.suspects {
            let before = last
                .as_ref()
                .and_then(|last| last.suspects.iter().find(|earlier| earlier.node == suspect.node));
            let node = suspect.node;
            if before.is_none() {
                tracing::warn!(%node, known = %suspect, "node is silent");
            } else if before.is_some_and(|before| before.reached.is_empty())
                && !suspect.reached.is_empty()
            {
                tracing::warn!(%node, known = %suspect, "silent node is reachable from other nodes");
            }
        }
    }

    async fn propose_in_batches(&self, commands: Vec<Command>) -> ProposalResults {
        let mut outcome = ProposalResults::default();
        // A stack of batches. When one is split, its tail is pushed first, so the commands stay in
        // order.
        let mut stack = vec![commands];
        while let Some(mut batch) = stack.pop() {
            if batch.is_empty() {
                continue;
            }
            if batch.len() > COMMANDS_AT_ONCE {
                stack.push(batch.split_off(COMMANDS_AT_ONCE));
            }

            match self.raft.propose(batch.clone()).await {
                Ok(results) => {
                    for rejection in results.iter().filter_map(|result| result.as_ref().err()) {
                        tracing::debug!(%rejection, "a planned command was refused");
                    }
                    let rejected = results.iter().filter(|result| result.is_err()).count();
                    outcome.rejected += rejected;
                    outcome.applied += results.len() - rejected;
                }
                Err(ProposeError::TooLarge { .. }) if batch.len() > 1 => {
                    stack.push(batch.split_off(batch.len() / 2));
                    stack.push(batch);
                }
                Err(error) => {
                    tracing::warn!(%error, "a plan could not be written");
                    outcome.failed = true;
                    break;
                }
            }
        }

        metrics::warren_reconcile_commands_total("applied").increment(outcome.applied as u64);
        metrics::warren_reconcile_commands_total("rejected").increment(outcome.rejected as u64);
        metrics::warren_reconcile_rounds_total(outcome.label()).increment(1);
        outcome
    }
}

impl ProposalResults {
    fn label(self) -> &'static str {
        match self {
            Self { failed: true, .. } => "failed",
            Self { applied: 0, rejected: 0, .. } => "idle",
            Self { applied: 0, .. } => "rejected",
            Self { .. } => "proposed",
        }
    }
}

fn decide(last: Option<&Round>, state: Arc<State>, observed: Observed, now: ClusterTime) -> Round {
    let begun = Instant::now();
    let decision = match last.filter(|last| Arc::ptr_eq(&last.state, &state)) {
        Some(last) => {
            let last = (&last.observed, &last.decision);
            reconcile::decide_again(last, &state, &observed, now)
        }
        None => reconcile::decide(&state, &observed, now),
    };
    Round { state, observed, decision, took: begun.elapsed() }
}

fn commands(round: &Round, failed: u32) -> Vec<Command> {
    let commands = round.decision.commands(&round.state, failed > 0);
    if commands == [Command::Checkpoint] {
        metrics::warren_reconcile_checkpoints_total().increment(1);
    }
    commands
}

fn schedule(round: &Round, outcome: ProposalResults, last: Schedule) -> Schedule {
    let made_no_progress = outcome.failed || (outcome.applied == 0 && outcome.rejected > 0);
    let failed = if made_no_progress { last.failed.saturating_add(1) } else { 0 };
    let wait = if made_no_progress { back_off(failed) } else { rest(round.took) };
    Schedule { not_before: Some(Instant::now() + wait), failed }
}

fn rest(took: Duration) -> Duration {
    took.clamp(GAP, REST_MAX)
}

fn back_off(failed: u32) -> Duration {
    let factor = 1_u32 << failed.saturating_sub(1).min(10);
    BACK_OFF_MIN.saturating_mul(factor).min(BACK_OFF_MAX)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::traffic::World;
    use warren_core::plan::Plan;

    fn round(wake_at: Option<u64>, now: u64) -> Round {
        let state = Arc::new(World::with_tasks(1, 1).state);
        let time = state.time().as_ms();
        let now = ClusterTime::from_ms(time + now);
        let wake_at = wake_at.map(|at| ClusterTime::from_ms(time + at));
        let plan = Plan { wake_at, ..Plan::default() };
        let decision = reconcile::Reconciliation { now, changes: LeaseChanges::default(), plan };
        Round { state, observed: Observed::default(), decision, took: Duration::ZERO }
    }

    #[test]
    fn checkpoint_is_written_only_when_idle_and_waiting_on_time() {
        assert_eq!(commands(&round(None, 60_000), 0), [], "nothing waits");
        assert_eq!(commands(&round(Some(90_000), 4_999), 0), [], "it was recorded just now");
        assert_eq!(commands(&round(Some(90_000), 5_000), 0), [Command::Checkpoint]);
        assert_eq!(commands(&round(Some(90_000), 5_000), 1), [], "the disk refuses writes");
        let mut busy = round(Some(90_000), 5_000);
        busy.decision.plan.commands = vec![Command::ForgetTasks { tasks: Vec::new() }];
        assert_eq!(commands(&busy, 0).len(), 1, "any entry records time");
    }

    #[tokio::test(start_paused = true)]
    async fn failed_rounds_back_off_exponentially_until_a_success() {
        let refused = ProposalResults { rejected: 1, ..ProposalResults::default() };
        let mut last = Schedule::default();
        let mut waits = Vec::new();
        for _ in 0..8 {
            let before = Instant::now();
            last = schedule(&round(None, 0), refused, last);
            waits.push((last.not_before.unwrap() - before).as_millis() / 100);
        }
        assert_eq!(waits, [1, 2, 4, 8, 16, 32, 50, 50]);
        let applied = ProposalResults { applied: 1, rejected: 3, failed: false };
        assert_eq!(schedule(&round(None, 0), applied, last).failed, 0);
    }

    #[test]
    fn pause_matches_the_round_duration_within_bounds() {
        assert_eq!(rest(Duration::ZERO), GAP);
        let took = Duration::from_millis(140);
        assert_eq!(rest(took), took);
        assert_eq!(rest(Duration::from_secs(9)), REST_MAX);
    }

    #[test]
    fn outcomes_have_metric_labels() {
        let outcome =
            |applied, rejected, failed| ProposalResults { applied, rejected, failed }.label();
        assert_eq!(outcome(0, 0, false), "idle");
        assert_eq!(outcome(1, 1, false), "proposed");
        assert_eq!(outcome(0, 1, false), "rejected");
        assert_eq!(outcome(1, 0, true), "failed");
    }
}
