//! Keeps a dead node, a broken network, a full disk or a database that's down from being blamed on a recent release.

use crate::leader_view::LeaderView;
use crate::lease::is_suspect;
use crate::objects::service::Service;
use crate::objects::task::{Task, TaskPhase};
use crate::rollout::Rollout;
use crate::spec::Mode;
use crate::time::ClusterTime;

/// When a node or a dependency of one release was last down.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Disturbances {
    last: ClusterTime,
    /// Whether the network has been without a fault since the release. A fault that's older excuses nothing, or a
    /// cluster that lives with one would never roll back.
    has_network_worked: bool,
}

impl Disturbances {
    /// Notes whether something that the service needs is down now, and returns that.
    pub(super) fn observe(
        &mut self,
        view: LeaderView<'_>,
        service: &Service,
        rollout: &Rollout,
    ) -> bool {
        // Treat an election as a disturbance: it may follow a reboot, whose effects look like crashes.
        self.last = self.last.max(view.observed.since);

        let has_network_fault = has_network_fault(view, service);
        let has_network_broken = has_network_fault && self.has_network_worked;

        let is_disturbed = has_network_broken || is_disturbed(view, service, rollout);
        if is_disturbed {
            self.last = view.now;
        }

        // After an election or a reboot, nodes take a moment to report an old fault again.
        if !has_network_fault && view.now >= self.over_at(view) {
            self.has_network_worked = true;
        }
        is_disturbed
    }

    /// When the app has had time to recover, so that any further trouble is its own.
    pub(super) fn over_at(self, view: LeaderView<'_>) -> ClusterTime {
        self.last.after(view.state.timings().recovery())
    }
}

/// Whether something else could explain the service's failures: a node of its app is down or full, a dependency is
/// down, or one of the app's services may be migrating.
fn is_disturbed(view: LeaderView<'_>, service: &Service, rollout: &Rollout) -> bool {
    let step =
        view.state.last_release_of(service).and_then(|release| release.step(&service.spec.name));

    for sibling in view.state.app_services(service) {
        let mut tasks = view.state.tasks_of(sibling.id);
        if tasks.any(|task| task.is_live() && has_node_trouble(view, task)) {
            return true;
        }

        // Many compose files have no `depends_on`. A web server doesn't count, because it may be down as a result.
        let is_declared = step.is_some_and(|(_, step)| step.member.depends_on(&sibling.spec.name));
        let is_store =
            || sibling.spec.template.writes_data() && sibling.baseline_pages().is_empty();
        let is_other_image = !sibling.spec.template.has_image_of(&service.spec.template);
        let is_dependency = is_other_image && (is_declared || is_store());
        if (is_dependency && has_gone_down(view, sibling, rollout.started))
            || view.state.may_be_migrating(sibling)
        {
            return true;
        }
    }
    false
}

/// A full disk counts even if the release has filled it, because the old version couldn't start there either.
fn has_node_trouble(view: LeaderView<'_>, task: &Task) -> bool {
    let node = view.observed.nodes.get(&task.node);
    node.is_none_or(|node| !node.connected || node.runtime_down || node.has_full_disk())
        || is_suspect(view, task.node)
        || view.observed.tasks.get(&task.id).is_some_and(|heard| heard.unseen)
}

/// Whether the network is broken on a node of the service's app, or on an entry point, whose proxy counts the errors.
fn has_network_fault(view: LeaderView<'_>, service: &Service) -> bool {
    for sibling in view.state.app_services(service) {
        let mut tasks = view.state.tasks_of(sibling.id);
        if tasks.any(|task| task.is_live() && view.observed.has_network_fault(task.node)) {
            return true;
        }
    }

    let mut nodes = view.observed.nodes.iter();
    nodes.any(|(id, node)| node.ingress && view.observed.has_network_fault(*id))
}

/// Whether a service has lost its last ready task since `start`. One that was off or broken before excuses nothing.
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
        let is_ready = task.is_routable() && view.observed.is_ready(task.id);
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
