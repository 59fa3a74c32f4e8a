//! Finds what disturbs a release: the faults around it that could explain its own (ADR-053).

use crate::id::NodeId;
use crate::leader_view::LeaderView;
use crate::lease::{is_suspect, last_heard};
use crate::objects::app::Progress;
use crate::objects::service::Service;
use crate::objects::task::{Task, TaskPhase};
use crate::observed::NodeObserved;
use crate::rollout::{DisturbanceCause, Rollout};
use crate::smoke::Verdict;
use crate::spec::Mode;
use crate::time::ClusterTime;

/// What disturbs the rollout of `service` right now, if anything does. A fault from before the
/// attempt doesn't, because the update may be its fix, and because a cluster that lives with one
/// would never roll back.
pub(crate) fn find(
    view: LeaderView<'_>,
    service: &Service,
    rollout: &Rollout,
) -> Option<DisturbanceCause> {
    let search = Search { view, service, rollout };
    let app = view.state.app_services(service);

    let in_infrastructure = app.iter().find_map(|sibling| search.node_fault(sibling));
    in_infrastructure
        .or_else(|| search.entry_point_fault())
        .or_else(|| app.iter().find_map(|sibling| search.app_fault(sibling)))
        .or_else(|| search.starting_dependency())
}

/// Whether the app has another service that this one probably needs.
pub(crate) fn has_dependency(view: LeaderView<'_>, service: &Service) -> bool {
    let app = view.state.app_services(service);
    app.iter().any(|sibling| is_dependency(view, service, sibling))
}

struct Search<'a> {
    view: LeaderView<'a>,
    service: &'a Service,
    rollout: &'a Rollout,
}

impl Search<'_> {
    /// A fault of a node that `sibling` needs, which may be the service itself.
    fn node_fault(&self, sibling: &Service) -> Option<DisturbanceCause> {
        let Self { view, service, rollout } = *self;
        let is_own = sibling.id == service.id;
        let is_needed = is_dependency(view, service, sibling);

        // A probation judges the whole app. Until then, a fault elsewhere must not shield a bad
        // version.
        let is_accepted = rollout.phase.is_accepted();
        let matters =
            |task: &Task| is_accepted || is_needed || (is_own && task.revision == rollout.to);
        for task in view.state.tasks_of(sibling.id).filter(|task| task.is_live() && matters(task)) {
            let host = || view.state.host(task.node);
            // Before the acceptance, the judges just leave out the service's own ready tasks on a
            // silent node. One that's still starting there would miss its deadline, even if the
            // node fell silent before it got the task.
            let is_lost = if is_needed || is_accepted {
                self.has_fallen_silent(task.node)
            } else {
                !view.observed.is_ready(task.id) && is_suspect(view, task.node)
            };
            if is_lost {
                return Some(DisturbanceCause::NodeLost(host()));
            }
            if self.has_lost_runtime(task.node) {
                return Some(DisturbanceCause::RuntimeDown(host()));
            }
            if self.was_just_interrupted(task) {
                return Some(DisturbanceCause::Restart(host()));
            }
            if self.has_new_network_fault(task.node) {
                return Some(DisturbanceCause::NetworkFault(host()));
            }
        }

        let node = if is_needed || is_own { self.awaited_node(sibling) } else { None };
        node.map(|node| DisturbanceCause::NodeLost(view.state.host(node)))
    }

    /// The node that a service has gone down with, unless it has found another. One with a volume
    /// can't.
    fn awaited_node(&self, service: &Service) -> Option<NodeId> {
        let state = self.view.state;
        if state.tasks_of(service.id).any(|task| task.is_wanted()) {
            return None;
        }

        let is_lost = |task: &Task| {
            task.phase == TaskPhase::Lost
                && task.changed > self.rollout.attempt_at
                && state.node(task.node).is_some_and(|node| !node.up)
        };
        state.tasks_of(service.id).find(|task| is_lost(task)).map(|task| task.node)
    }

    fn has_fallen_silent(&self, node: NodeId) -> bool {
        is_suspect(self.view, node)
            && last_heard(self.view.observed, node) > self.rollout.attempt_at
    }

    fn has_lost_runtime(&self, node: NodeId) -> bool {
        let heard = self.view.observed.nodes.get(&node);
        heard.is_some_and(|heard| {
            heard.runtime_down && heard.runtime_since > self.rollout.attempt_at
        })
    }

    fn was_just_interrupted(&self, task: &Task) -> bool {
        let heard = self.view.observed.tasks.get(&task.id);
        let Some(at) = heard.and_then(|heard| heard.interrupted_at) else { return false };
        at > self.rollout.attempt_at
            && self.view.now.since(at) < self.view.state.timings().recovery()
    }

    fn has_new_network_fault(&self, node: NodeId) -> bool {
        let LeaderView { state, observed, now } = self.view;
        let Some(&since) = observed.network_faults.get(&node) else { return false };

        // After an election or a reboot, nodes take a moment to report an old fault again.
        let is_recorded = self.rollout.disturbance.as_ref().is_some_and(|disturbance| {
            disturbance.excuses(now)
                && matches!(disturbance.cause, DisturbanceCause::NetworkFault(_))
        });
        let may_be_old = since <= observed.since.after(state.timings().recovery()) && !is_recorded;
        since > self.rollout.attempt_at && !may_be_old
    }

    /// A network fault of an entry point, whose proxy counts the errors. Before the acceptance, the
    /// old version's requests show those too.
    fn entry_point_fault(&self) -> Option<DisturbanceCause> {
        if !self.rollout.phase.is_accepted() {
            return None;
        }

        let LeaderView { state, observed, .. } = self.view;
        let is_entry_point =
            |node: &NodeId| observed.nodes.get(node).is_some_and(|heard| heard.ingress);
        let mut entry_points = observed.network_faults.keys().copied().filter(is_entry_point);
        let node = entry_points.find(|node| self.has_new_network_fault(*node))?;
        Some(DisturbanceCause::NetworkFault(state.host(node)))
    }

    /// A service that starts with the same release, and may be what the new tasks fail for. Many
    /// apps exit until their new cache listens, and rely on being restarted.
    fn starting_dependency(&self) -> Option<DisturbanceCause> {
        let Self { view, service, rollout } = *self;
        let release = view.state.last_release_of(service)?;
        let (_, own) = release.step(&service.spec.name)?;
        let is_of_release = own.rollout == Some(rollout.id) && release.failure.is_none();
        if !is_of_release || rollout.from.is_none() || !rollout.is_undecided() {
            return None;
        }
        if !self.fails_to_start() {
            return None;
        }

        // Be patient while the old version serves, and quick while visitors wait.
        let timings = view.state.timings();
        let patience = if service.spec.stops_first() { timings.recovery() } else { timings.smoke };

        for step in &release.steps {
            let Some(sibling) = view.state.service_named(&step.member.spec.name) else { continue };
            let may_be_needed = has_other_image(service, sibling)
                && sibling.spec.mode != Mode::Job
                && !step.member.depends_on(&service.spec.name);
            if !may_be_needed {
                continue;
            }

            // Nothing waits for a new service to listen, whereas a changed one is only ready once
            // it does.
            let is_recent = view.now.since(step.since) < patience;
            let is_starting = if step.before.is_none() {
                step.progress == Progress::Updating
                    || (step.progress == Progress::Done && is_recent)
            } else {
                step.progress == Progress::Updating
                    && is_recent
                    && is_dependency(view, service, sibling)
                    && !view.state.tasks_of(sibling.id).any(|task| self.is_serving(task))
            };
            if is_starting {
                return Some(DisturbanceCause::DependencyStarting(sibling.spec.name.clone()));
            }
        }
        None
    }

    /// Whether a new task has exited or failed its smoke test, and none serves.
    fn fails_to_start(&self) -> bool {
        let Self { view, service, rollout } = *self;
        let new_tasks =
            || view.state.tasks_of(service.id).filter(|task| task.revision == rollout.to);
        let has_failed = |task: &Task| {
            let heard = view.observed.tasks.get(&task.id);
            task.phase == TaskPhase::Failed
                || heard.is_some_and(|heard| {
                    heard.restarts > 0 || heard.smoke.verdict == Verdict::Failed
                })
        };
        new_tasks().any(|task| has_failed(task)) && !new_tasks().any(|task| self.is_serving(task))
    }

    fn is_serving(&self, task: &Task) -> bool {
        task.is_routable() && self.view.observed.is_ready(task.id)
    }

    /// Trouble of `sibling` that the release may have caused itself.
    fn app_fault(&self, sibling: &Service) -> Option<DisturbanceCause> {
        let Self { view, service, rollout } = *self;
        let name = || sibling.spec.name.clone();

        // A version that has yet to prove itself has few excuses. With more, a broken database
        // would be excused by the crashes of its clients, or two broken services by each other.
        if !rollout.phase.is_accepted() {
            let start = rollout.attempt_at;
            let has_failed = is_declared_dependency(view, service, sibling)
                && has_lost_readiness(view, sibling, start);
            // After a reboot, a database may take minutes to recover, and no leader has seen it
            // ready.
            let prolongs_disturbance =
                rollout.excuses(view.now) && is_dependency(view, service, sibling);
            let is_excuse = (has_failed || prolongs_disturbance)
                && sibling.active_rollout().is_none()
                && has_gone_down(view, sibling, start);
            return is_excuse.then(|| DisturbanceCause::DependencyDown(name()));
        }

        // A full disk counts even if the release has filled it, because the old version couldn't
        // start there either.
        for task in view.state.tasks_of(sibling.id).filter(|task| task.is_live()) {
            if view.observed.nodes.get(&task.node).is_some_and(NodeObserved::has_full_disk) {
                return Some(DisturbanceCause::DiskFull(view.state.host(task.node)));
            }
        }

        if is_dependency(view, service, sibling) && has_gone_down(view, sibling, rollout.started) {
            return Some(DisturbanceCause::DependencyDown(name()));
        }
        view.state.may_be_migrating(sibling).then(|| DisturbanceCause::Migration(name()))
    }
}

/// Many compose files have no `depends_on`, so any service with data counts. A web server doesn't,
/// because it may be down as a result.
fn is_dependency(view: LeaderView<'_>, service: &Service, sibling: &Service) -> bool {
    let is_store = sibling.spec.template.writes_data() && sibling.baseline_pages().is_empty();
    (is_store && has_other_image(service, sibling))
        || is_declared_dependency(view, service, sibling)
}

fn is_declared_dependency(view: LeaderView<'_>, service: &Service, sibling: &Service) -> bool {
    let step =
        view.state.last_release_of(service).and_then(|release| release.step(&service.spec.name));
    step.is_some_and(|(_, step)| step.member.depends_on(&sibling.spec.name))
        && has_other_image(service, sibling)
}

/// A service with the same image has the same faults.
fn has_other_image(service: &Service, sibling: &Service) -> bool {
    !sibling.spec.template.has_image_of(&service.spec.template)
}

/// Whether this leader has seen a task of the service lose its readiness since `start`.
fn has_lost_readiness(view: LeaderView<'_>, service: &Service, start: ClusterTime) -> bool {
    let mut reports =
        view.state.tasks_of(service.id).filter_map(|task| view.observed.tasks.get(&task.id));
    reports.any(|report| report.lapses.times().any(|at| at > start))
}

/// Whether a service has lost its last ready task since `start`. One that was off or broken before
/// excuses nothing.
fn has_gone_down(view: LeaderView<'_>, service: &Service, start: ClusterTime) -> bool {
    if service.spec.mode == Mode::Job || service.spec.is_one_off() || service.stable.is_none() {
        return false;
    }
    if service.spec.mode.replicas() == Some(0) {
        return service.changed > start;
    }

    for task in view.state.tasks_of(service.id).filter(|task| task.revision == service.current) {
        let heard = view.observed.tasks.get(&task.id);
        let unready_since = heard.and_then(|heard| heard.unready_since);
        // A new leader has yet to hear of the task.
        let is_ready = task.is_routable() && heard.is_none_or(|heard| heard.ready_since.is_some());
        let was_unready = task.is_routable() && unready_since.is_some_and(|since| since < start);
        let was_crashing = task.phase == TaskPhase::Failed
            && task.changed < start
            && start.since(task.changed) < service.spec.restart.window;
        if is_ready || was_unready || was_crashing || task.phase == TaskPhase::Completed {
            return false;
        }
    }
    true
}
