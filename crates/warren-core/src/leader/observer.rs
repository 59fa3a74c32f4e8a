//! Collects what the leader hears from agents. The dispatcher owns the only observer, as does each
//! manager in the simulator. The reconciler and the API get copies of [`Observed`].

use crate::analysis::checks::{MetricQuery, Sample, TaskMetrics};
use crate::analysis::judge::History;
use crate::analysis::request_counts::ServiceCounts;
use crate::autoscale::{Autoscalers, NO_ROLLOUT};
use crate::converge::TaskStatus;
use crate::id::{NodeId, RolloutId, ServiceId, TaskId};
use crate::incidents::Incidents;
use crate::leader::check_runner::Measurer;
use crate::leader::judge_runner::Judges;
use crate::leader::past_requests::PastRequests;
use crate::leader_view::LeaderView;
use crate::node_problem::NodeProblem;
use crate::objects::task::{Desired, Incident, Task, TaskPhase};
use crate::observed::{Observed, Occurrences, Run, TaskObserved, Usage};
use crate::paths::Paths;
use crate::spec::ServiceName;
use crate::state::State;
use crate::time::ClusterTime;
use imbl::OrdSet;
use std::collections::{BTreeMap, BTreeSet};

/// The maximum number of problems kept per node: as many as fit on a screen.
const PROBLEMS_MAX: usize = 16;
/// The maximum length of one problem: enough for two addresses and an error message.
const PROBLEM_BYTES_MAX: usize = 512;
/// The maximum number of drained tasks kept per node, as many as one message has. Further tasks
/// stop a little later, when caches have expired.
const DRAINED_KEPT: usize = 1_000;

/// Everything that the leader has heard in one term, and which parts are new.
#[derive(Clone, Debug)]
pub struct Observer {
    observed: Observed,
    /// Whether anything but heartbeat times has changed since [`Self::take_changed`].
    changed: bool,
    /// The services with endpoints whose readiness has changed since [`Self::take_touched`].
    touched: BTreeSet<ServiceId>,
    judges: Judges,
    measurer: Measurer,
    autoscalers: Autoscalers,
    incidents: Incidents,
    past_requests: PastRequests,
}

impl Observer {
    /// Starts listening at `since`. The leader will inform DNS servers by `publishes_from` at the
    /// latest.
    #[must_use]
    pub fn new(since: ClusterTime, publishes_from: ClusterTime) -> Self {
        let observed = Observed { since, publishes_from, ..Observed::default() };
        Self {
            observed,
            changed: false,
            touched: BTreeSet::new(),
            judges: Judges::default(),
            measurer: Measurer::default(),
            autoscalers: Autoscalers::default(),
            incidents: Incidents::default(),
            past_requests: PastRequests::default(),
        }
    }

    /// Records that the leader informs DNS servers about traffic from now on.
    pub fn published_traffic(&mut self, now: ClusterTime) {
        self.observed.publishes_from = now;
        self.changed = true;
    }

    /// Everything heard so far.
    #[must_use]
    pub fn observed(&self) -> &Observed {
        &self.observed
    }

    /// Whether anything but heartbeat times has changed since the last call.
    pub fn take_changed(&mut self) -> bool {
        std::mem::take(&mut self.changed)
    }

    /// The services with endpoints whose readiness has changed since the last call.
    pub fn take_touched(&mut self) -> BTreeSet<ServiceId> {
        std::mem::take(&mut self.touched)
    }

    /// Records a message from a node. Any message counts as a heartbeat.
    pub fn record_heartbeat(&mut self, id: NodeId, now: ClusterTime) {
        let node = self.observed.nodes.entry(id).or_default();
        node.heard = node.heard.max(now);
        self.changed |= self.observed.probes.remove(&id).is_some();
    }

    /// Records that the leader asked `peers` about a silent node.
    pub fn record_probe_request(&mut self, suspect: NodeId, peers: Vec<NodeId>, now: ClusterTime) {
        self.observed.probes.entry(suspect).or_default().ask(peers, now);
        self.changed = true;
    }

    /// Records whether a peer reaches a silent node, as the leader asked at `asked`. Returns
    /// whether the result counts.
    pub fn record_probe_result(
        &mut self,
        suspect: NodeId,
        (peer, asked): (NodeId, ClusterTime),
        reached: bool,
    ) -> bool {
        let Some(probes) = self.observed.probes.get_mut(&suspect) else { return false };
        let counts = probes.record(peer, asked, reached);
        self.changed |= counts;
        counts
    }

    /// Records whether the node has a session.
    pub fn set_connected(&mut self, node: NodeId, connected: bool) {
        let node = self.observed.nodes.entry(node).or_default();
        if node.connected != connected {
            node.connected = connected;
            // A node that was restarted may route clients to these tasks again, until it has the
            // newest traffic view.
            node.drained = OrdSet::new();
            node.certificates = Vec::new();
            if connected {
                node.shutdown_since = None;
            }
            self.changed = true;
        }
    }

    /// Records that the node's DNS server and its proxy use `epoch`.
    pub fn acked(&mut self, node: NodeId, epoch: u64, now: ClusterTime) {
        let acks = &mut self.observed.nodes.entry(node).or_default().acks;
        let before = acks.newest();
        acks.add(epoch, now);
        self.changed |= acks.newest() != before;
    }

    /// Records that no client of the node uses `tasks` any longer, although some may have until
    /// `epoch`. Tasks that were still in traffic then do not count.
    pub fn drained(&mut self, state: &State, node: NodeId, epoch: u64, tasks: &[TaskId]) {
        if tasks.is_empty() {
            return;
        }

        let drains = |task: &TaskId| {
            let task = state.task(*task).filter(|task| task.is_live());
            match task.map(|task| task.desired) {
                Some(Desired::Drain { epoch: since, .. }) => since <= epoch,
                Some(Desired::Run | Desired::Stop { .. }) | None => false,
            }
        };

        let known = &mut self.observed.nodes.entry(node).or_default().drained;
        let next = known.iter().chain(tasks).copied().filter(drains).take(DRAINED_KEPT);
        let next: OrdSet<TaskId> = next.collect();
        if *known != next {
            *known = next;
            self.changed = true;
        }
    }

    /// Records what the proxy of a node has counted since its last report. It only matters for
    /// autoscaling, and during a rollout whose requests are analysed.
    pub fn record_requests(
        &mut self,
        state: &State,
        node: NodeId,
        counts: ServiceCounts,
        now: ClusterTime,
    ) {
        self.judges.record_heartbeat(node, now);
        let view = LeaderView { state, observed: &self.observed, now };
        self.autoscalers.add_requests(view, node, &counts);

        let Some(service) = state.service_named(&counts.service) else { return };
        self.measurer.add_requests(view, service, &counts);
        if service.analysed_rollout().is_some()
            || service.judged_rollback().is_some()
            || service.baseline.is_some()
        {
            self.judges.add(node, counts);
        }
    }

    /// Records what a node has read from one of its tasks. It only matters for autoscaling and for
    /// rollouts.
    pub fn record_task_metrics(
        &mut self,
        state: &State,
        node: NodeId,
        read: TaskMetrics,
        now: ClusterTime,
    ) {
        let task = state.task(read.task).filter(|task| task.node == node);
        if let Some(service) = task.and_then(|task| state.service(task.service)) {
            let view = LeaderView { state, observed: &self.observed, now };
            self.autoscalers.add_task_metrics(view, service, &read);
            self.measurer.add_task_metrics(view, service, read);
        }
    }

    /// The queries to metrics servers that are due now, most urgent first. Send each once, and pass
    /// the responses to [`Observer::record_response`].
    #[must_use]
    pub fn due_queries(&self, state: &State, now: ClusterTime) -> Vec<MetricQuery> {
        let view = LeaderView { state, observed: &self.observed, now };
        self.measurer.queries(view).into_iter().chain(self.autoscalers.queries(view)).collect()
    }

    /// Records a metrics server's response, or its failure to respond.
    pub fn record_response(
        &mut self,
        state: &State,
        query: &MetricQuery,
        response: Sample,
        now: ClusterTime,
    ) {
        let view = LeaderView { state, observed: &self.observed, now };
        match query.rollout {
            NO_ROLLOUT => self.autoscalers.add_response(view, query, response),
            _ => self.measurer.add_response(view, query, response),
        }
    }

    /// Records a proxy's request history for a service. It only matters at the start of a rollout
    /// whose requests are analysed.
    pub fn record_history(
        &mut self,
        state: &State,
        node: NodeId,
        (service, history): (&ServiceName, &History),
        now: ClusterTime,
    ) {
        let Some(service) = state.service_named(service) else { return };
        let view = LeaderView { state, observed: &self.observed, now };
        self.past_requests.add(state, service, node, history);
        self.judges.add_history(view, service, node, history);

        if let Some(rollout) = service.analysed_rollout()
            && self.judges.is_quiet(view, rollout.id)
        {
            self.changed |= self.observed.quiet.insert(rollout.id).is_none();
        }
    }

    /// Judges new revisions by what proxies have counted, measures their metrics, and autoscales.
    /// Call this every [`CELL`](crate::analysis::judge::CELL), also without counts.
    pub fn judge(&mut self, state: &State, now: ClusterTime) {
        let nodes: Vec<_> = self.observed.nodes.keys().copied().collect();
        for node in nodes {
            self.note_network_fault(node);
        }

        self.observed.past_requests = self.past_requests.complete(state);
        self.changed |= !self.observed.past_requests.is_empty();

        let pages = self.judges.page_standings(LeaderView { state, observed: &self.observed, now });
        self.changed |= pages != self.observed.pages;
        self.observed.pages = pages;

        let standings = self.judges.standings(LeaderView { state, observed: &self.observed, now });
        self.changed |= standings != self.observed.standings;
        self.observed.standings = standings;

        let rollbacks =
            self.judges.rollback_responses(LeaderView { state, observed: &self.observed, now });
        self.changed |= rollbacks != self.observed.rollbacks;
        self.observed.rollbacks = rollbacks;

        let judgements = self.judges.end_cell(LeaderView { state, observed: &self.observed, now });
        // The evidence itself is stored on a timer, so a change in it doesn't count as news.
        self.changed |= judgements.iter().any(|(id, judgement)| {
            let before = self.observed.judgements.get(id);
            before.is_none_or(|before| {
                before.finding != judgement.finding
                    || before.objection != judgement.objection
                    || before.waivers != judgement.waivers
                    || before.evidence.pending != judgement.evidence.pending
                    || before.is_quiet != judgement.is_quiet
            })
        });
        self.observed.judgements = judgements;

        let view = LeaderView { state, observed: &self.observed, now };
        let analysed = state.services().filter_map(|service| Some(service.analysed_rollout()?.id));
        let quiet: OrdSet<RolloutId> =
            analysed.filter(|id| self.judges.is_quiet(view, *id)).collect();
        self.changed |= quiet != self.observed.quiet;
        self.observed.quiet = quiet;

        let view = LeaderView { state, observed: &self.observed, now };
        let measurements = self.measurer.measure(view);
        self.changed |= !measurements.is_empty();
        self.observed.measurements = measurements;

        let before: Vec<_> = self.observed.scaling().collect();
        self.observed.advice =
            self.autoscalers.advise(LeaderView { state, observed: &self.observed, now });
        self.changed |= !self.observed.scaling().eq(before);
    }

    /// Records since when a node has had a network fault, which also depends on the state of its
    /// peers.
    fn note_network_fault(&mut self, node: NodeId) {
        let has_fault = self.observed.has_network_fault(node);
        if has_fault == self.observed.network_faults.contains_key(&node) {
            return;
        }

        if has_fault && let Some(heard) = self.observed.nodes.get(&node) {
            self.observed.network_faults.insert(node, heard.heard);
        } else {
            self.observed.network_faults.remove(&node);
        }
        self.changed = true;
    }

    /// Records the results of a node's network probes.
    pub fn record_paths(&mut self, id: NodeId, paths: Option<Paths>) {
        let node = self.observed.nodes.entry(id).or_default();
        self.changed |= node.paths != paths;
        node.paths = paths;
        self.note_network_fault(id);
    }

    /// Records the problems that a node reports. Their texts are only for display, so long ones are
    /// truncated.
    pub fn record_problems(&mut self, id: NodeId, problems: Vec<NodeProblem>, runtime_down: bool) {
        let problems = problems.into_iter().take(PROBLEMS_MAX);
        let problems: Vec<NodeProblem> = problems.map(truncate).collect();
        let node = self.observed.nodes.entry(id).or_default();
        self.changed |= node.problems != problems || node.runtime_down != runtime_down;
        if node.runtime_down != runtime_down {
            node.runtime_since = node.heard;
        }
        node.problems = problems;
        node.runtime_down = runtime_down;
        self.note_network_fault(id);
    }

    /// Records that a node's machine is shutting down. That lasts until the node connects again.
    pub fn record_shutdown(&mut self, id: NodeId, now: ClusterTime) {
        let node = self.observed.nodes.entry(id).or_default();
        self.changed |= node.shutdown_since.is_none();
        node.shutdown_since.get_or_insert(now);
    }

    /// Records what a node and its tasks use. No decision depends on it, so it doesn't count as
    /// news.
    pub fn record_usage(&mut self, node: NodeId, usage: Usage, tasks: BTreeMap<TaskId, Usage>) {
        let node = self.observed.nodes.entry(node).or_default();
        node.usage = usage;
        node.task_usage = tasks.into();
    }

    /// Records which CA signed the node's certificate, by the identifier of the CA's key.
    pub fn record_signer(&mut self, node: NodeId, signer: Vec<u8>) {
        self.observed.nodes.entry(node).or_default().signer = signer;
    }

    /// Records whether a node is an entry point.
    pub fn set_ingress(&mut self, node: NodeId, ingress: bool) {
        self.observed.nodes.entry(node).or_default().ingress = ingress;
    }

    /// Records which certificates of routes a node serves, by their digest.
    pub fn record_certificates(&mut self, node: NodeId, digest: Vec<u8>) {
        let node = self.observed.nodes.entry(node).or_default();
        self.changed |= node.certificates != digest;
        node.certificates = digest;
    }

    /// Records the status of a task that a node reported at `now`. Returns whether the task belongs
    /// to that node.
    pub fn report(
        &mut self,
        state: &State,
        node: NodeId,
        (id, status): &(TaskId, TaskStatus),
        now: ClusterTime,
    ) -> bool {
        let Some(task) = state.task(*id).filter(|task| task.node == node) else {
            return false;
        };

        let old = self.observed.tasks.get(id);
        let old_ready_since = old.and_then(|old| old.ready_since);
        // Time during which the task's state was unknown does not count as unready.
        let old_unready_since = old.filter(|old| !old.unseen).and_then(|old| old.unready_since);
        let is_ready = status.ready && status.phase == TaskPhase::Running;
        let has_lapsed = old_ready_since.is_some() && !is_ready && !status.unseen;
        let last_uptime = match old_ready_since {
            Some(since) if has_lapsed => now.since(since),
            Some(_) | None => old.map(|old| old.last_uptime).unwrap_or_default(),
        };

        let mut lapses = old.map(|old| old.lapses.clone()).unwrap_or_default();
        lapses.add(has_lapsed.into(), now);
        let old_interrupted_at = old.and_then(|old| old.interrupted_at);
        let was_interrupted = match old {
            Some(old) => status.interruptions > old.interruptions,
            // It may have been minutes before this leader, and is no news if it has left no trace.
            None => status.interruptions > 0 && (!is_ready || status.restarts > 0),
        };

        let new = TaskObserved {
            last_uptime,
            lapses,
            exits: self.exits_after(task, status, now),
            interruptions: status.interruptions,
            interrupted_at: if was_interrupted { Some(now) } else { old_interrupted_at },
            phase: status.phase,
            ready_since: is_ready.then(|| old_ready_since.unwrap_or(now)),
            unready_since: (!is_ready).then(|| old_unready_since.unwrap_or(now)),
            is_suspect: status.is_suspect,
            oom_kills: status.oom_kills,
            healthy: status.healthy,
            was_unhealthy: status.was_unhealthy,
            smoke: status.smoke.clone(),
            smoke_since: old
                .filter(|old| old.smoke.is_equivalent(&status.smoke))
                .map_or(now, |old| old.smoke_since),
            is_exposed: status.is_exposed,
            has_changed_mounts: status.has_changed_mounts,
            prefetch: status.prefetch.clone(),
            restarts: status.restarts,
            crashes: status.crashes,
            last_exit: status.last_exit.clone(),
            is_waiting: status.waiting,
            unseen: status.unseen,
            detail: status.detail.clone(),
        };

        let has_restarted = old.is_some_and(|old| new.restarts > old.restarts || was_interrupted);
        if old != Some(&new) {
            if old.is_none_or(|old| !old.is_routed_like(&new)) {
                self.touched.insert(task.service);
            }
            if task.is_routable()
                && !status.phase.is_final()
                && let Some(old) = old
            {
                self.incidents.compare(*id, old, &new, now);
            }
            self.observed.tasks.insert(*id, new);
            self.changed = true;
        }

        self.note_run(*id, status.waiting, has_restarted, now);
        true
    }

    /// The exits of a task, including those that are new in `status`.
    fn exits_after(&self, task: &Task, status: &TaskStatus, now: ClusterTime) -> Occurrences {
        let Some(old) = self.observed.tasks.get(&task.id) else {
            let mut exits = Occurrences::default();
            exits.add(status.restarts, task.created);
            return exits;
        };

        // `restarts` stays the same if an older one leaves the window at that moment, but the task
        // starts to wait.
        let was_waiting = self.observed.runs.get(&task.id).is_some_and(|run| run.waiting);
        let starts_to_wait =
            status.waiting && !was_waiting && status.interruptions <= old.interruptions;
        let new_restarts = status.restarts.saturating_sub(old.restarts);
        let new_crashes = status.crashes.saturating_sub(old.crashes);

        let mut exits = old.exits.clone();
        exits.add(new_restarts.max(new_crashes).max(starts_to_wait.into()), now);
        exits
    }

    /// Records whether a task that exited in place is waiting or running, and since when.
    fn note_run(&mut self, task: TaskId, waiting: bool, has_restarted: bool, now: ClusterTime) {
        let was_waiting = self.observed.runs.get(&task).is_some_and(|run| run.waiting);
        if has_restarted || waiting != was_waiting {
            self.observed.runs.insert(task, Run { waiting, since: now });
            self.changed = true;
        }
    }

    /// Deletes everything heard about a task whose record is gone.
    pub fn forget(&mut self, task: TaskId) {
        self.changed |= self.observed.tasks.remove(&task).is_some();
        self.observed.runs.remove(&task);
        self.incidents.forget(task);
    }

    /// What should be recorded as events, since the last call.
    pub fn incidents(&mut self) -> Vec<(TaskId, Incident)> {
        self.incidents.take()
    }

    /// Whether every node that is up has reported on each of its running tasks.
    #[must_use]
    pub fn is_complete(&self, state: &State) -> bool {
        let up = state.nodes().filter(|node| node.up);
        let mut tasks = up.flat_map(|node| state.tasks_on(node.id));
        tasks.all(|task| !task.is_routable() || self.observed.tasks.contains_key(&task.id))
    }
}

fn truncate(mut problem: NodeProblem) -> NodeProblem {
    problem.text.truncate(problem.text.floor_char_boundary(PROBLEM_BYTES_MAX));
    problem
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::command::{Command, Placing};
    use crate::id::{Generation, RevisionNumber, Slot};
    use crate::node_problem::NodeProblemKind;
    use crate::objects::task::StopReason;
    use crate::state::tests::Feed;

    #[test]
    fn drained_tasks_are_reported_per_session() {
        let mut feed = Feed::cluster();
        let node = feed.node("a");
        let (service, expect) = (feed.create("web", 2), Generation(1));
        let place = |slot| Placing { slot: Slot(slot), revision: RevisionNumber(1), node };
        let placements = vec![place(1), place(2)];
        feed.apply(Command::PlaceTasks { service, expect, placements }).unwrap();
        let tasks: Vec<_> = feed.state.tasks().map(|task| task.id).collect();
        let before = feed.state.traffic_epoch();
        let (leaving, reason) = (vec![tasks[0]], StopReason::ScaledIn);
        feed.apply(Command::DrainTasks { service, expect, tasks: leaving, reason }).unwrap();

        let mut observer = Observer::new(ClusterTime::START, ClusterTime::START);
        observer.set_connected(node, true);
        assert!(observer.take_changed());
        observer.drained(&feed.state, node, before, &tasks);
        assert!(!observer.take_changed(), "it had traffic then");
        observer.drained(&feed.state, node, feed.state.traffic_epoch(), &tasks);
        assert!(observer.take_changed());
        let known = |observer: &Observer| observer.observed().nodes[&node].drained.clone();
        assert_eq!(known(&observer), OrdSet::unit(tasks[0]), "the other one runs on");
        observer.set_connected(node, false);
        assert!(known(&observer).is_empty());
    }

    #[test]
    fn restart_in_place_is_recorded_with_its_time() {
        let mut observer = Observer::new(ClusterTime::START, ClusterTime::START);
        let task = TaskId(1);
        let at = ClusterTime::from_ms;
        let run = |observer: &Observer| {
            observer.observed().runs.get(&task).map(|run| (run.waiting, run.since))
        };
        observer.note_run(task, false, false, at(1));
        assert_eq!(run(&observer), None, "it has never exited");
        observer.note_run(task, true, true, at(2));
        observer.note_run(task, true, false, at(3));
        assert_eq!(run(&observer), Some((true, at(2))));
        observer.note_run(task, false, false, at(4));
        observer.note_run(task, false, false, at(5));
        assert_eq!(run(&observer), Some((false, at(4))));
        // The restart is so quick that only the count shows it.
        observer.note_run(task, false, true, at(6));
        assert_eq!(run(&observer), Some((false, at(6))));
        observer.forget(task);
        assert_eq!(run(&observer), None);
    }

    #[test]
    fn every_exit_counts_once_and_an_interruption_never() {
        let mut feed = Feed::cluster();
        let node = feed.node("a");
        let service = feed.create("web", 1);
        let placements = vec![Placing { slot: Slot(1), revision: RevisionNumber(1), node }];
        feed.apply(Command::PlaceTasks { service, expect: Generation(1), placements }).unwrap();
        let task = feed.state.tasks().next().unwrap().id;

        let mut observer = Observer::new(ClusterTime::START, ClusterTime::START);
        let mut exits_after = |restarts, interruptions, waiting| {
            let status = TaskStatus { restarts, interruptions, waiting, ..TaskStatus::default() };
            observer.report(&feed.state, node, &(task, status), ClusterTime::START);
            observer.observed().tasks[&task].exits.total()
        };
        assert_eq!(exits_after(1, 0, false), 1, "it was before this leader");
        assert_eq!(exits_after(2, 0, true), 2);
        assert_eq!(exits_after(2, 0, false), 2);
        assert_eq!(exits_after(2, 0, true), 3, "an older restart has left the window");
        assert_eq!(exits_after(2, 0, false), 3);
        assert_eq!(exits_after(2, 1, true), 3);
    }

    #[test]
    fn node_problems_are_bounded_and_signalled_once() {
        let mut observer = Observer::new(ClusterTime::START, ClusterTime::START);
        let long = NodeProblem::new(NodeProblemKind::Other, "ü".repeat(PROBLEM_BYTES_MAX));
        let said = vec![long; PROBLEMS_MAX + 1];
        observer.record_problems(NodeId(1), said.clone(), false);
        assert!(observer.take_changed());
        let kept = &observer.observed().nodes[&NodeId(1)].problems;
        assert_eq!(kept.len(), PROBLEMS_MAX);
        assert!(kept.iter().all(|problem| problem.text.len() == PROBLEM_BYTES_MAX));
        observer.record_problems(NodeId(1), said, false);
        assert!(!observer.take_changed());
        observer.record_problems(NodeId(1), Vec::new(), false);
        assert!(
            observer.take_changed() && observer.observed().nodes[&NodeId(1)].problems.is_empty()
        );
    }
}
