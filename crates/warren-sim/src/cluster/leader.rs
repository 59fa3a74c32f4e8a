//! One term of a leader: the reports that it receives, its plans and its messages. It starts with
//! only the replicated state. As in a real manager, [`Observer`], [`reconcile::decide`] and
//! [`traffic::view`] make the decisions.

use super::entry::Origin;
use super::message::{ToAgent, ToLeader};
use super::status_batch::{BATCH_WINDOW, PendingAck, ProposedBatch, StatusBatch};
use super::{Cluster, ClusterEvent};
use crate::world::{Answers, TermStart};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use warren_core::State;
use warren_core::assignment::{Assignments, Want, assignments, want};
use warren_core::command::{Applied, Command, Rejection};
use warren_core::converge::stop_limit;
use warren_core::id::{LogIndex, NodeId};
use warren_core::leader::observer::Observer;
use warren_core::leader::reconcile::{self, Reconciliation};
use warren_core::lease::probe;
use warren_core::observed::Observed;
use warren_core::spec::{HealthCheck, Probe};
use warren_core::time::{ClusterTime, millis};
use warren_core::traffic;

/// How long a new leader collects reports before it sends traffic views. This is the default of
/// real managers.
const WARM_UP: Duration = Duration::from_secs(10);
/// The delay before retrying a failed write of task changes.
const RETRY_DELAY: Duration = Duration::from_millis(200);
/// The minimum time between two rounds of planning, in milliseconds.
const PLAN_GAP_MS: u64 = 10;
/// The initial and maximum backoff after a failed round of planning, in milliseconds.
const BACKOFF_MS_MIN: u64 = 100;
const BACKOFF_MS_MAX: u64 = 5_000;
/// How long a proposer waits for the result of its entry.
const PROPOSE_TIMEOUT: Duration = Duration::from_secs(10);
/// The time after which a node that has not acknowledged its assignments gets all of them again, in
/// milliseconds.
const RESYNC_AFTER_MS: u64 = 30_000;
/// How often the leader checks for silent nodes that other nodes should probe, in milliseconds.
const PROBE_EVERY_MS: u64 = 750;

/// How long a session stays open without messages. This is the keep-alive time of real connections.
const KEEP_ALIVE: Duration = Duration::from_secs(25);

/// The leader's side of an agent's session.
#[derive(Clone, Debug)]
pub(super) struct Session {
    pub(super) id: u64,
    /// The log index of the last sent assignments.
    sent_index: u64,
    assignments: Arc<Assignments>,
    sent_at: u64,
}

/// A leader's in-memory state during its term.
#[derive(Clone, Debug)]
pub(super) struct Leader {
    pub(super) since: TermStart,
    pub(super) observer: Observer,
    /// How often the reports have changed, apart from heartbeats.
    pub(super) changes: u64,
    /// Whether the leader has enough reports to send traffic views.
    pub(super) warm: bool,
    pub(super) sessions: BTreeMap<NodeId, Session>,
    /// The newest status report of each node. Duplicates of older reports are ignored.
    newest_status_seq: BTreeMap<NodeId, u64>,
    /// The log index of a plan that is not yet committed.
    pending_plan: Option<u64>,
    /// The number of plans in a row that achieved nothing.
    failed_plans: u32,
    not_before: u64,
    plan_at: Option<u64>,
    /// Since when a round of planning is due.
    due_since: Option<u64>,
    pub(super) pending_batch: StatusBatch,
    pub(super) writing: Option<ProposedBatch>,
    /// Whether the leader is calling hooks.
    is_calling_hooks: bool,
    /// When to check for silent nodes again.
    probes_at: u64,
    answers: Arc<Answers>,
    /// The commands of clients that are waiting for a response, by log index.
    pub(super) requests: BTreeMap<u64, ClientRequest>,
    last_round: Option<LastRound>,
}

/// Where the changes that a leader publishes come from.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum PublishCause {
    /// Newly applied entries.
    Log,
    /// The leader's in-memory state only.
    Observer,
}

/// A client's command, and its number of earlier attempts.
#[derive(Clone, Debug)]
pub(super) struct ClientRequest {
    pub(super) command: Command,
    pub(super) tries: u32,
}

/// The input and the result of the last round of planning.
#[derive(Clone, Debug)]
struct LastRound {
    applied: LogIndex,
    observed: Observed,
    round: Reconciliation,
}

impl Cluster {
    /// Starts the term of a manager. It has applied everything that was committed before.
    pub(super) fn take_over(&mut self, manager: usize) {
        let now = self.world.now;
        let member = &mut self.managers[manager];
        let since = member.state.time();
        let Some(lead) = member.lead.as_mut() else { return };
        let term = lead.term;

        let observer = Observer::new(since, since.after(WARM_UP));
        let answers = Arc::new(Answers::new(traffic::view(&member.state, observer.observed())));
        lead.leader = Some(Leader {
            since: TermStart { at: now, cluster_time: since },
            observer,
            changes: 0,
            warm: false,
            sessions: BTreeMap::new(),
            newest_status_seq: BTreeMap::new(),
            pending_plan: None,
            failed_plans: 0,
            not_before: 0,
            plan_at: None,
            due_since: None,
            pending_batch: StatusBatch::default(),
            writing: None,
            is_calling_hooks: false,
            probes_at: 0,
            answers,
            requests: BTreeMap::new(),
            last_round: None,
        });

        self.history_requested.clear();
        self.schedule(WARM_UP, ClusterEvent::Warm { manager, term });
        self.sync_assignments(manager);
    }

    /// Reacts to new reports or applied entries: sends new traffic views and schedules a round of
    /// planning.
    pub(super) fn publish_changes(&mut self, manager: usize, cause: PublishCause) {
        let time = self.time_of(manager);
        let now = self.world.now;
        let Some((state, leader)) = self.managers[manager].leading() else { return };

        let becomes_warm = !leader.warm
            && (leader.observer.is_complete(state) || now >= leader.since.at + millis(WARM_UP));
        if becomes_warm {
            leader.warm = true;
            leader.observer.published_traffic(time);
        }

        let has_touched = !leader.observer.take_touched().is_empty();
        let reports_changed = leader.observer.take_changed();
        leader.changes += u64::from(reports_changed);

        let mut should_send = becomes_warm;
        if has_touched || cause == PublishCause::Log {
            let view = traffic::view(state, leader.observer.observed());
            if leader.answers.view != view {
                leader.answers = Arc::new(Answers::new(view));
                should_send = true;
            }
        }
        if leader.warm && should_send {
            let answers = Arc::clone(&leader.answers);
            let nodes: Vec<_> = leader.sessions.keys().copied().collect();
            for node in nodes {
                self.send_to_agent(manager, node, ToAgent::View(Arc::clone(&answers)));
            }
        }

        if reports_changed {
            self.plan_soon(manager, 0);
        }
    }

    /// Sends agents their changed assignments after the manager has applied new entries.
    pub(super) fn sync_assignments(&mut self, manager: usize) {
        let now = self.world.now;
        let Some((state, leader)) = self.managers[manager].leading() else { return };

        let reported_tasks: Vec<_> = leader.observer.observed().tasks.keys().copied().collect();
        for task in reported_tasks {
            if state.task(task).is_none_or(|task| !task.is_live()) {
                leader.observer.forget(task);
            }
        }

        let starts_hooks = state.hook_calls().len() > 0 && !leader.is_calling_hooks;
        leader.is_calling_hooks |= starts_hooks;

        let mut changes = Vec::new();
        for (node, session) in &mut leader.sessions {
            if has_changed(state, *node, &session.assignments) {
                let from = session.sent_index;
                let to = state.applied().0;
                let assignments = assigned(state, *node);
                session.record_sent(to, &assignments, now);
                changes.push((*node, ToAgent::Assign { from, to, assignments }));
            }
        }
        for (node, change) in changes {
            self.send_to_agent(manager, node, change);
        }

        if starts_hooks {
            self.schedule(RETRY_DELAY, ClusterEvent::Hooks(manager));
        }
        self.publish_changes(manager, PublishCause::Log);
        self.plan_soon(manager, 0);
        self.count_soon();
    }

    /// Handles an agent's request for a session. Returns whether it gets one.
    pub(super) fn accept(
        &mut self,
        manager: usize,
        node: NodeId,
        id: u64,
        applied_index: u64,
        agent_assignments: &Arc<Assignments>,
    ) -> bool {
        let time = self.time_of(manager);
        let now = self.world.now;
        let Some((state, leader)) = self.managers[manager].leading() else { return false };

        let assignments = Arc::clone(agent_assignments);
        let session = Session { id, sent_index: applied_index, assignments, sent_at: now };
        leader.sessions.insert(node, session);
        leader.observer.set_connected(node, true);
        leader.observer.record_heartbeat(node, time);

        let answers = leader.warm.then(|| Arc::clone(&leader.answers));
        let was_down = state.node(node).is_some_and(|node| !node.up);
        let needs_resync = has_changed(state, node, agent_assignments);

        self.send_to_agent(manager, node, ToAgent::Welcome);
        if needs_resync {
            self.send_full_assignments(manager, node, was_down);
        }
        if let Some(answers) = answers {
            self.send_to_agent(manager, node, ToAgent::View(answers));
        }
        self.publish_changes(manager, PublishCause::Observer);
        true
    }

    fn send_full_assignments(&mut self, manager: usize, node: NodeId, was_down: bool) {
        let now = self.world.now;
        let member = &mut self.managers[manager];
        let at = member.state.applied().0;
        let assignments = assigned(&member.state, node);
        let Some(session) = member.leader_mut().and_then(|leader| leader.sessions.get_mut(&node))
        else {
            return;
        };
        session.record_sent(at, &assignments, now);

        let unwanted =
            assignments.values().filter(|assignment| assignment.want != Want::Run).count();
        let allowed = match (was_down, unwanted) {
            (true, _) => Some(u32::MAX),
            (false, 0) => None,
            (false, unwanted) => u32::try_from(unwanted + stop_limit(assignments.len())).ok(),
        };
        self.send_to_agent(manager, node, ToAgent::Full { at, assignments, allowed });
    }

    /// Handles a message from an agent.
    pub(super) fn handle_agent_message(
        &mut self,
        manager: usize,
        node: NodeId,
        id: u64,
        message: ToLeader,
    ) {
        let time = self.time_of(manager);
        let now = self.world.now;
        let Some((state, leader)) = self.managers[manager].leading() else { return };
        let Some(session) = leader.sessions.get(&node).filter(|session| session.id == id) else {
            return;
        };
        leader.observer.record_heartbeat(node, time);

        match message {
            ToLeader::Gone => leader.close(node),
            ToLeader::Epoch(epoch) => leader.observer.acked(node, epoch, time),
            ToLeader::Counts(counts) => leader.observer.record_requests(state, node, counts, time),
            ToLeader::Metrics(metrics) => {
                leader.observer.record_task_metrics(state, node, metrics, time)
            }
            ToLeader::History(service, history) => {
                leader.observer.record_history(state, node, (&service, &history), time);
            }
            ToLeader::Probed { suspect, requested_at, reached } => {
                leader.observer.record_probe_result(suspect, (node, requested_at), reached);
            }
            ToLeader::Heartbeat { at, assignments, epoch, sent, runtime_down } => {
                leader.observer.acked(node, epoch, time);
                // Problems aren't part of a simulated heartbeat, so keep those that a test has
                // reported.
                let problems = leader.observed().nodes[&node].problems.clone();
                leader.observer.record_problems(node, problems, runtime_down);

                // Different assignments are normal while an update is in flight, so resend them
                // only if the agent claims to be up to date, or the update is overdue.
                let is_overdue = now >= session.sent_at + RESYNC_AFTER_MS;
                let needs_resync =
                    session.assignments != assignments && (at == session.sent_index || is_overdue);
                let epoch = state.traffic_epoch();
                if needs_resync {
                    let was_down = false;
                    self.send_full_assignments(manager, node, was_down);
                }
                self.send_to_agent(manager, node, ToAgent::HeartbeatAck { sent, epoch });
            }
            ToLeader::Status { seq, tasks } => {
                let newest_seq = leader.newest_status_seq.entry(node).or_default();
                if seq > *newest_seq {
                    *newest_seq = seq;
                    for report in tasks {
                        if leader.observer.report(state, node, &report, time) {
                            leader.pending_batch.add(state, node, report);
                        }
                    }
                }
                leader.pending_batch.acks.push(PendingAck { node, session: id, seq });
                self.schedule(BATCH_WINDOW, ClusterEvent::Flush(manager));
            }
        }

        self.probe(manager);
        self.publish_changes(manager, PublishCause::Observer);
    }

    /// Judges the new versions of rollouts by what proxies have counted.
    pub(super) fn judge(&mut self, manager: usize) {
        let time = self.time_of(manager);
        if let Some((state, leader)) = self.managers[manager].leading() {
            leader.observer.judge(state, time);
            self.publish_changes(manager, PublishCause::Observer);
        }
    }

    /// Ends the sessions of a node whose connections are reset.
    pub(super) fn reset(&mut self, node: NodeId) {
        for manager in 0..self.managers.len() {
            if let Some(leader) = self.managers[manager].leader_mut() {
                leader.close(node);
                self.publish_changes(manager, PublishCause::Observer);
            }
        }
    }

    /// Asks other nodes to probe the silent ones.
    fn probe(&mut self, manager: usize) {
        let time = self.time_of(manager);
        let now = self.world.now;
        let leader_node = self.world.nodes.keys().nth(manager).copied().unwrap_or(NodeId(0));
        let Some((state, leader)) = self.managers[manager].leading() else { return };
        if now < leader.probes_at {
            return;
        }
        leader.probes_at = now + PROBE_EVERY_MS;
        leader.close_silent(time);

        let requests =
            probe::due(state, leader.observer.observed(), time, state.leases(), leader_node);
        for request in &requests {
            leader.observer.record_probe_request(request.suspect, request.peers.clone(), time);
        }
        for request in requests {
            for peer in request.peers {
                let message = ToAgent::Probe { suspect: request.suspect, requested_at: time };
                self.send_to_agent(manager, peer, message);
            }
        }
    }

    /// Starts the timeout of a proposer. Sometimes the proposer learns nothing although its entry
    /// was committed.
    pub(super) fn start_propose_timeout(&mut self, manager: usize, index: u64) {
        let Some(term) = self.managers[manager].lead.as_ref().map(|lead| lead.term) else { return };
        let lost = self.lost_answers > 0;
        self.lost_answers = self.lost_answers.saturating_sub(1);
        let wait = if lost { self.rng.span(5, 60) } else { PROPOSE_TIMEOUT };
        self.schedule(wait, ClusterEvent::Timeout { manager, term, index });
    }

    /// Handles the case that a proposer never learns whether its entry was committed.
    pub(super) fn handle_propose_timeout(&mut self, manager: usize, term: u64, index: u64) {
        let lead = self.managers[manager].lead.as_mut().filter(|lead| lead.term == term);
        let Some(leader) = lead.and_then(|lead| lead.leader.as_mut()) else { return };
        if leader.pending_plan == Some(index) {
            leader.pending_plan = None;
            leader.failed_plans += 1;
            let wait = leader.backoff();
            self.plan_soon(manager, wait);
        } else if let Some(ProposedBatch { mut batch, .. }) =
            leader.writing.take_if(|write| write.index == index)
        {
            batch.edges.append(&mut leader.pending_batch.edges);
            batch.acks.append(&mut leader.pending_batch.acks);
            leader.pending_batch = batch;
            self.schedule(RETRY_DELAY, ClusterEvent::Flush(manager));
        }
    }

    /// Informs the proposer that its entry was applied.
    pub(super) fn notify_proposer(
        &mut self,
        manager: usize,
        index: u64,
        answers: &[Result<Applied, Rejection>],
    ) {
        let Some(leader) = self.managers[manager].leader_mut() else { return };
        leader.requests.remove(&index);
        if let Some(ProposedBatch { batch, .. }) =
            leader.writing.take_if(|write| write.index == index)
        {
            self.acknowledge(manager, batch.acks);
            self.schedule(BATCH_WINDOW, ClusterEvent::Flush(manager));
        } else if leader.pending_plan == Some(index) {
            leader.pending_plan = None;
            let refused = !answers.is_empty() && answers.iter().all(Result::is_err);
            leader.failed_plans = if refused { leader.failed_plans + 1 } else { 0 };
            let wait = if refused { leader.backoff() } else { PLAN_GAP_MS };
            self.plan_soon(manager, wait);
        }
    }

    /// Schedules a round of planning, no earlier than `wait` milliseconds from now.
    fn plan_soon(&mut self, manager: usize, wait: u64) {
        let now = self.world.now;
        let Some(leader) = self.managers[manager].leader_mut() else { return };
        leader.not_before = leader.not_before.max(now + wait);
        leader.due_since.get_or_insert(now);
        let at = leader.not_before.max(now + 1);
        self.plan_at(manager, at);
    }

    fn plan_at(&mut self, manager: usize, at: u64) {
        let now = self.world.now;
        let Some(lead) = self.managers[manager].lead.as_mut() else { return };
        let term = lead.term;
        let Some(leader) = lead.leader.as_mut() else { return };

        let is_planned = leader.plan_at.is_some_and(|known| known <= at && known >= now);
        if leader.pending_plan.is_none() && !is_planned {
            leader.plan_at = Some(at);
            self.queue.add(at, ClusterEvent::Plan { manager, term, at });
        }
    }

    /// Runs one round of planning.
    pub(super) fn plan(&mut self, manager: usize, term: u64, at: u64) {
        let time = self.time_of(manager);
        let now = self.world.now;
        let member = &mut self.managers[manager];
        let state = member.state.clone();
        let lead = member.lead.as_mut().filter(|lead| lead.term == term);
        let leader = lead.and_then(|lead| lead.leader.as_mut());
        let Some(leader) = leader.filter(|leader| leader.plan_at == Some(at)) else { return };
        leader.plan_at = None;
        if leader.pending_plan.is_some() {
            return;
        }

        let due_since = leader.due_since.take().unwrap_or(now);
        let observed = leader.observer.observed().clone();
        let has_failed = leader.failed_plans > 0;
        let decide = || reconcile::decide(&state, &observed, time);
        let last = leader.last_round.take().filter(|last| last.applied == state.applied());
        let is_incremental = last.is_some();
        let round = match last {
            Some(last) => {
                reconcile::decide_again((&last.observed, &last.round), &state, &observed, time)
            }
            None => decide(),
        };

        // Planning is a large part of the work, so only a sample is checked.
        if is_incremental && self.rng.one_in(8) {
            let matches_full_plan = round == decide();
            self.expect(matches_full_plan, "a plan is reused only while it is valid", String::new);
        }
        self.check_plan(manager, &state, &round, now - due_since);

        let mut commands = round.commands(&state, has_failed);
        commands.extend(super::transfers::next_steps(&state));
        let wake_at = round.wake_at(&state);
        if let Some(leader) = self.managers[manager].leader_mut() {
            leader.last_round =
                Some(LastRound { applied: state.applied(), observed: observed.clone(), round });
        }
        if commands.is_empty() {
            if let Some(at) = wake_at {
                let at = (now + millis(at.since(time))).max(now + 1);
                self.plan_at(manager, at);
            }
            return;
        }

        let origin = Origin::Plan { base: state.applied().0, observed };
        let Some(index) = self.propose(manager, origin, commands) else { return };
        if let Some(leader) = self.managers[manager].leader_mut() {
            leader.pending_plan = Some(index);
        }
        self.start_propose_timeout(manager, index);
    }

    /// Calls the pending hooks, each at least once.
    pub(super) fn call_hooks(&mut self, manager: usize) {
        let results = self.world.hook_results(&self.managers[manager].state);
        let Some(leader) = self.managers[manager].leader_mut() else { return };
        leader.is_calling_hooks = !results.is_empty();
        if leader.is_calling_hooks {
            let command = Command::SettleHookCalls { results, said: BTreeMap::new() };
            let _at = self.propose(manager, Origin::Hooks, vec![command]);
            self.schedule(Duration::from_secs(1), ClusterEvent::Hooks(manager));
        }
    }
}

impl Session {
    fn record_sent(&mut self, index: u64, assignments: &Arc<Assignments>, now: u64) {
        self.sent_index = index;
        self.assignments = Arc::clone(assignments);
        self.sent_at = now;
    }
}

impl Leader {
    pub(super) fn observed(&self) -> &Observed {
        self.observer.observed()
    }

    /// Closes the sessions of nodes that have been silent for a while.
    fn close_silent(&mut self, now: ClusterTime) {
        let nodes = &self.observer.observed().nodes;
        let is_silent = |node: &&NodeId| {
            nodes.get(*node).is_none_or(|known| now.since(known.heard) >= KEEP_ALIVE)
        };
        let silent: Vec<_> = self.sessions.keys().filter(is_silent).copied().collect();
        for node in silent {
            self.close(node);
        }
    }

    fn close(&mut self, node: NodeId) {
        self.sessions.remove(&node);
        self.observer.set_connected(node, false);
    }

    pub(super) fn is_planning(&self, now: u64) -> bool {
        self.pending_plan.is_some() || self.plan_at.is_some_and(|at| at <= now + PLAN_GAP_MS)
    }

    fn backoff(&self) -> u64 {
        let factor = 1_u64 << self.failed_plans.saturating_sub(1).min(10);
        (BACKOFF_MS_MIN * factor).min(BACKOFF_MS_MAX)
    }
}

/// The assignments of a node. Each task gets a readiness probe, because its simulated behaviour
/// decides when it is ready.
fn assigned(state: &State, node: NodeId) -> Arc<Assignments> {
    let mut all = state.node(node).map(|node| assignments(state, node)).unwrap_or_default();
    for assignment in all.values_mut() {
        let probe = || HealthCheck::new(Probe::Tcp { port: 80 });
        assignment.template.readiness.get_or_insert_with(probe);
    }
    Arc::new(all)
}

/// Whether the assignments of a node differ from `known`. The rest of an assignment never changes.
fn has_changed(state: &State, node: NodeId, known: &Assignments) -> bool {
    for held in known.values().filter(|held| !held.slot.is_run()) {
        let Some(service) = state.service(held.service) else { return true };
        if service.smoke_test(held.revision, state.timings()) != held.smoke
            || service.needs_scans(held.revision) != held.watches_mounts
            || state.next_image(service, held.revision) != held.next_image
        {
            return true;
        }
    }

    // A run has no restart policy of its service.
    let current = state.tasks_on(node).map(|task| {
        let service = if task.slot.is_run() { None } else { state.service(task.service) };
        let restart = service.map(|service| &service.spec.restart);
        (task.id, want(task), restart, state.existing_volumes(task))
    });
    let sent = known.values().map(|held| {
        let restart = held.run.is_none().then_some(&held.restart);
        (held.task, held.want, restart, held.existing.clone())
    });
    !current.eq(sent)
}
