//! The judges of all rollouts whose requests are analysed. They live in the leader's memory, and
//! get what the proxies of all nodes count.
//!
//! [`crate::analysis::judge`] is the statistical test. This module decides which requests it sees
//! (`endpoints`), when slowness counts (`warm_up`), what a late outage means (`outage`), when
//! failures are too many to count (`successes`), and when there's enough evidence to accept a
//! version (`rollout_analysis`). `probation` watches it afterwards, and `gradual_rollback` on its
//! way out. `broken_pages` decides quickly about pages that it has never served.

mod broken_pages;
mod context;
mod endpoints;
mod error_series;
mod gradual_rollback;
mod matched;
mod outage;
mod probation;
mod rate;
mod rollout_analysis;
mod shared_fault;
mod successes;
mod warm_up;

use crate::analysis::judge::{HISTORY_SPAN, HISTORY_TASKS, History, JudgedTask};
use crate::analysis::request_counts::ServiceCounts;
use crate::id::{NodeId, RolloutId, ServiceId, TaskId};
use crate::leader_view::LeaderView;
use crate::lease::is_suspect;
use crate::objects::service::Service;
use crate::objects::task::Task;
use crate::observed::{Judgement, PageStanding};
use crate::rollout::{RollbackResponses, Rollout, Standing};
use crate::spec::ServiceName;
use crate::time::ClusterTime;
use crate::units::Weight;
use broken_pages::{BrokenPages, Suspect};
use context::Context;
use endpoints::Report;
use gradual_rollback::GradualRollback;
use imbl::OrdMap;
use probation::Probation;
use rate::RequestRate;
use rollout_analysis::RolloutAnalysis;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

/// The maximum number of counts, of tasks and their endpoints, that wait for the end of a cell, for
/// all rollouts together. They usually take 200 bytes each. Beyond half of this, endpoints are
/// ignored, and beyond all of it, reports.
const COUNTS_MAX: usize = 200_000;
/// The maximum number of rollouts for which the leader collects history at the same time. Each one
/// takes up to 900 KB, until the new revision gets requests. Further rollouts are judged without
/// it.
const HISTORIES_MAX: usize = 100;
/// The maximum number of rollouts whose history is read at the end of one cell. Each one takes up
/// to 20 ms, and nodes wait for the leader in the meantime.
const HISTORIES_AT_ONCE: usize = 10;

/// A node reports every [`CELL`](crate::analysis::judge::CELL). After this long without a report,
/// its requests are unknown.
const REPORT_MISSED: Duration = Duration::from_secs(7);

/// The judges of all rollouts, and the reports that they have not read yet.
#[derive(Clone, Debug, Default)]
pub(crate) struct Judges {
    analyses: BTreeMap<RolloutId, RolloutAnalysis>,
    rates: BTreeMap<RolloutId, RequestRate>,
    probations: BTreeMap<RolloutId, Probation>,
    rollbacks: BTreeMap<RolloutId, GradualRollback>,
    pages: BTreeMap<PagesKey, BrokenPages>,
    /// The reports of proxies in the open cell.
    reports: BTreeMap<ServiceName, Vec<Report>>,
    /// The number of tasks and endpoints in these reports.
    counts: usize,
    /// The history of services whose new revision has not had requests yet.
    histories: BTreeMap<RolloutId, MergedHistory>,
    /// When each node last reported on any service.
    reported: BTreeMap<NodeId, ClusterTime>,
}

/// The merged history of a service from the proxies of these nodes.
#[derive(Clone, Debug, Default)]
struct MergedHistory {
    nodes: BTreeSet<NodeId>,
    history: History,
}

/// The service that serves some pages, and the attempt of a rollout that they count against.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
struct PagesKey {
    front: ServiceId,
    rollout: RolloutId,
    attempt: u32,
}

impl Judges {
    /// Whether a service has too few requests for its rollout to wait for them.
    pub(crate) fn is_quiet(&self, view: LeaderView<'_>, rollout: RolloutId) -> bool {
        self.rates.get(&rollout).is_some_and(|rate| rate.is_quiet(view.state))
    }

    /// Notes that a node's proxy has sent a report, which may be empty.
    pub(crate) fn record_heartbeat(&mut self, node: NodeId, now: ClusterTime) {
        self.reported.insert(node, now);
    }

    /// Adds what the proxy of a node has counted since its last report.
    pub(crate) fn add(&mut self, node: NodeId, mut counts: ServiceCounts) {
        for task in &mut counts.tasks {
            task.counts.subtract(&task.repeats);
        }

        if self.counts > COUNTS_MAX / 2 {
            for task in &mut counts.tasks {
                task.endpoints = Vec::new();
            }
        }

        let total =
            self.counts + counts.tasks.iter().map(|task| 1 + task.endpoints.len()).sum::<usize>();
        if total <= COUNTS_MAX {
            self.counts = total;
            self.reports.entry(counts.service.clone()).or_default().push((node, counts));
        }
    }

    /// Adds a proxy's history of a service. It only counts until the new revision gets requests. A
    /// node that reconnects sends its history again, and counts once.
    pub(crate) fn add_history(
        &mut self,
        view: LeaderView<'_>,
        service: &Service,
        node: NodeId,
        history: &History,
    ) {
        let Some(rollout) = service.analysed_rollout() else { return };
        let analysis = self.analyses.get(&rollout.id);
        let is_late =
            rollout.evidence.is_some() || analysis.is_some_and(RolloutAnalysis::has_begun);
        let is_known = self.histories.contains_key(&rollout.id);
        let tasks = stable_tasks(view, service, rollout);
        if is_late || tasks.is_empty() || (!is_known && self.histories.len() >= HISTORIES_MAX) {
            return;
        }

        self.rates.entry(rollout.id).or_default().add_history(node, history);
        let collected = self.histories.entry(rollout.id).or_default();
        if collected.nodes.insert(node) {
            collected.history.merge(history, &tasks);
        }
    }

    /// Returns how the revisions on probation are doing. Call this before each [`Self::end_cell`].
    pub(crate) fn standings(&mut self, view: LeaderView<'_>) -> OrdMap<RolloutId, Standing> {
        let mut previous = std::mem::take(&mut self.probations);
        let mut standings = OrdMap::new();
        for service in view.state.services() {
            let Some(rollout) = service.judged_after_acceptance() else { continue };
            let earlier = || {
                self.analyses
                    .get(&rollout.id)
                    .map(|analysis| analysis.errors.clone())
                    .unwrap_or_default()
            };
            let mut probation =
                previous.remove(&rollout.id).unwrap_or_else(|| Probation::new(earlier()));
            standings.insert(rollout.id, probation.end_cell(view, service, rollout, &self.reports));
            self.probations.insert(rollout.id, probation);
        }
        standings
    }

    /// Returns how the pages do that worked before each rollout. Call this before each
    /// [`Self::end_cell`].
    pub(crate) fn page_standings(
        &mut self,
        view: LeaderView<'_>,
    ) -> OrdMap<RolloutId, PageStanding> {
        let mut previous = std::mem::take(&mut self.pages);
        let mut standings = OrdMap::new();
        for front in view.state.services() {
            let Some(suspect) = Suspect::of(view, front) else { continue };
            let key = PagesKey {
                front: front.id,
                rollout: suspect.rollout.id,
                attempt: suspect.rollout.attempt,
            };
            let mut pages = previous.remove(&key).unwrap_or_default();
            let reports = self.reports.get(&front.spec.name).map_or(&[][..], Vec::as_slice);

            let standing = pages.end_cell(&suspect, reports);
            if standings.get(&suspect.rollout.id).is_none_or(|worst| *worst < standing) {
                standings.insert(suspect.rollout.id, standing);
            }
            self.pages.insert(key, pages);
        }
        standings
    }

    /// Returns how the versions in gradual rollbacks respond. Call this before each
    /// [`Self::end_cell`].
    pub(crate) fn rollback_responses(
        &mut self,
        view: LeaderView<'_>,
    ) -> OrdMap<RolloutId, RollbackResponses> {
        let mut previous = std::mem::take(&mut self.rollbacks);
        let mut responses = OrdMap::new();
        for service in view.state.services() {
            let Some(rollout) = service.judged_rollback() else { continue };
            let mut rollback = previous.remove(&rollout.id).unwrap_or_default();
            let reports = self.reports.get(&service.spec.name).map_or(&[][..], Vec::as_slice);
            responses.insert(rollout.id, rollback.end_cell(rollout, reports));
            self.rollbacks.insert(rollout.id, rollback);
        }
        responses
    }

    /// Ends a cell, and returns what is known about each new revision that gets requests.
    pub(crate) fn end_cell(&mut self, view: LeaderView<'_>) -> OrdMap<RolloutId, Judgement> {
        let mut reports = std::mem::take(&mut self.reports);
        self.counts = 0;

        // Only the rollouts that are still analysed get their entries back.
        let mut old_analyses = std::mem::take(&mut self.analyses);
        let mut old_histories = std::mem::take(&mut self.histories);
        let mut old_rates = std::mem::take(&mut self.rates);

        let silent = self.silent_node(view);
        let mut history_budget = HISTORIES_AT_ONCE;
        let mut judgements = OrdMap::new();
        for service in view.state.services() {
            let Some(rollout) = service.analysed_rollout() else { continue };
            if let Some(collected) = old_histories.remove(&rollout.id) {
                self.histories.insert(rollout.id, collected);
            }
            let tasks = tasks_in_traffic(view, service, rollout);
            let mut reports = reports.remove(&service.spec.name).unwrap_or_default();

            // The count is incomplete without a ready task, because requests are then rejected
            // rather than counted.
            let is_complete = silent.is_none() && !tasks.is_empty();
            let mut rate = old_rates.remove(&rollout.id).unwrap_or_default();
            rate.add(total_requests(&reports), is_complete);
            let is_quiet = rate.is_quiet(view.state);
            self.rates.insert(rollout.id, rate);

            let context = Context {
                service,
                rollout,
                tasks: &tasks,
                now: view.now,
                timings: view.state.timings(),
                silent: silent.as_deref(),
                is_quiet,
            };
            let mut analysis = match old_analyses.remove(&rollout.id) {
                Some(analysis) if analysis.attempt == rollout.attempt => analysis,
                _ if knows_readiness(view, service) => RolloutAnalysis::new(&context),
                // Wait until a new leader knows which tasks are ready, or it would seem that no
                // stable one is left.
                _ => continue,
            };

            if history_budget > 0
                && tasks.values().any(|judged| judged.is_new)
                && let Some(collected) = self.histories.remove(&rollout.id)
            {
                history_budget -= 1;
                analysis.add_history(&collected.history, is_history_warm(view, service, rollout));
            }

            if redirects_on_purpose(service, rollout) {
                accept_redirects(&mut reports);
            }
            if rollout.is_matched_only(&service.spec.update) {
                let is_new =
                    |id| view.state.task(id).is_some_and(|task| task.revision == rollout.to);
                matched::count(&mut analysis.matched, &reports, is_new);
            }
            analysis.end_cell(&context, &reports);
            if rollout.evidence.is_some() || analysis.has_begun() || analysis.matched.requests > 0 {
                judgements.insert(rollout.id, analysis.judgement(&context));
            }
            self.analyses.insert(rollout.id, analysis);
        }
        judgements
    }

    /// The name of a node that's up, but whose proxy hasn't reported lately.
    fn silent_node(&mut self, view: LeaderView<'_>) -> Option<String> {
        self.reported.retain(|_, at| at.after(REPORT_MISSED) > view.now);
        let silent =
            view.state.nodes().find(|node| node.up && !self.reported.contains_key(&node.id));
        silent.map(|node| view.state.host(node.id))
    }
}

fn total_requests(reports: &[Report]) -> u64 {
    let tasks = reports.iter().flat_map(|(_, report)| &report.tasks);
    tasks.map(|task| task.counts.total()).sum()
}

/// Whether the stable tasks are older than their history, so that it doesn't include their start.
fn is_history_warm(view: LeaderView<'_>, service: &Service, rollout: &Rollout) -> bool {
    stable_tasks(view, service, rollout)
        .into_iter()
        .filter_map(|id| view.state.task(id))
        .all(|task| task.created.after(HISTORY_SPAN) <= view.now)
}

/// The tasks of both revisions that get requests now. While a node is silent, the requests to its
/// tasks may fail, which says nothing about them.
fn tasks_in_traffic(
    view: LeaderView<'_>,
    service: &Service,
    rollout: &Rollout,
) -> BTreeMap<TaskId, JudgedTask> {
    let gets_requests = |task: &&Arc<Task>| {
        let is_compared = task.revision == rollout.to || Some(task.revision) == rollout.from;
        let has_share = service.split.weight_of(task.revision) != Some(Weight::ZERO);
        let is_up = view.state.node(task.node).is_some_and(|node| node.up);
        let is_reachable = is_up && !is_suspect(view, task.node);
        is_compared
            && has_share
            && is_reachable
            && task.is_routable()
            && view.observed.is_ready(task.id)
    };
    let judged =
        |task: &Arc<Task>| JudgedTask { node: task.node, is_new: task.revision == rollout.to };

    let tasks = view.state.tasks_of(service.id).filter(gets_requests);
    tasks.map(|task| (task.id, judged(task))).collect()
}

/// The tasks of the stable revision whose history is read: those that have run for as long as
/// proxies remember, or all of them if none has. If there are many, only the first ones.
fn stable_tasks(view: LeaderView<'_>, service: &Service, rollout: &Rollout) -> BTreeSet<TaskId> {
    let is_stable = |task: &&Arc<Task>| Some(task.revision) == rollout.from && task.is_routable();
    let tasks = view.state.tasks_of(service.id).filter(is_stable);
    let (old, young): (Vec<_>, Vec<_>) =
        tasks.partition(|task| task.created.after(HISTORY_SPAN) <= view.now);

    let sample = if old.is_empty() { young } else { old };
    let sorted: BTreeSet<TaskId> = sample.iter().map(|task| task.id).collect();
    sorted.into_iter().take(HISTORY_TASKS).collect()
}

/// Whether the leader knows which of a service's tasks are ready.
fn knows_readiness(view: LeaderView<'_>, service: &Service) -> bool {
    view.state.tasks_of(service.id).all(|task| {
        let is_up = view.state.node(task.node).is_some_and(|node| node.up);
        !task.is_routable() || !is_up || view.observed.tasks.contains_key(&task.id)
    })
}

/// Whether the smoke test has followed the new revision's redirects to a page, as from `/` to
/// `/en/`. Counts alone can't tell that from a redirect loop.
fn redirects_on_purpose(service: &Service, rollout: &Rollout) -> bool {
    let report = |number| service.revisions.get(&number)?.smoke.as_ref();
    let Some(new) = report(rollout.to) else { return false };
    rollout.from.and_then(report).is_some_and(|old| new.adds_redirects(old))
}

fn accept_redirects(reports: &mut [Report]) {
    for task in reports.iter_mut().flat_map(|(_, report)| &mut report.tasks) {
        task.counts.accept_redirects();
        for endpoint in &mut task.endpoints {
            endpoint.counts.accept_redirects();
        }
    }
}
