//! Judges a revision on probation by its crashes, and by the pages and requests of its app.
//!
//! No old task is left to compare with, so two rules keep other causes from being blamed on it. Nothing counts while a
//! node or a dependency is down. And since Warren doesn't see every dependency, trouble has to outlast a short outage.

mod crashes;
mod front;

use super::endpoints::Report;
use super::error_series::ErrorSeries;
use crate::id::ServiceId;
use crate::leader_view::LeaderView;
use crate::lease::is_suspect;
use crate::objects::service::Service;
use crate::objects::task::{Task, TaskPhase};
use crate::rollout::{Rollout, Standing};
use crate::spec::{Mode, ServiceName};
use crate::time::ClusterTime;
use crashes::Crashes;
use front::Front;
use std::collections::BTreeMap;

/// What this leader has seen of one revision on probation.
#[derive(Clone, Debug, Default)]
pub(super) struct Probation {
    /// When a node or a dependency was last down.
    disturbed_at: ClusterTime,
    crashes: Crashes,
    fronts: BTreeMap<ServiceId, Front>,
    /// The service's own requests before the acceptance, until its front takes them over.
    earlier: ErrorSeries,
}

impl Probation {
    pub(super) fn new(earlier: ErrorSeries) -> Self {
        Self { earlier, ..Self::default() }
    }

    /// Looks at the tasks, and adds what proxies have reported in a cell.
    pub(super) fn end_cell(
        &mut self,
        view: LeaderView<'_>,
        service: &Service,
        rollout: &Rollout,
        reports: &BTreeMap<ServiceName, Vec<Report>>,
    ) -> Standing {
        // Treat an election as a disturbance: it may follow a reboot, whose effects look like crashes.
        self.disturbed_at = self.disturbed_at.max(view.observed.since);
        let is_disturbed = is_disturbed(view, service, rollout);
        if is_disturbed {
            self.disturbed_at = view.now;
        }
        let recovery = view.state.timings().recovery();
        let counts_from = self.disturbed_at.after(recovery);

        let mut standing = self.crashes.judge(view, service, rollout, counts_from);
        let mut old_fronts = std::mem::take(&mut self.fronts);

        let ends_before_recovery =
            rollout.probation_until().is_some_and(|until| until <= view.now.after(recovery));
        if is_disturbed && ends_before_recovery {
            let why = "a node or a service that it needs is down".to_owned();
            return standing.max(Standing::Doubtful(why));
        }
        if view.now < counts_from {
            self.earlier = ErrorSeries::default();
            return standing;
        }

        for front in view.state.fronts_of(service) {
            let mut front_state = match old_fronts.remove(&front.id) {
                Some(front_state) => front_state,
                None if front.id == service.id => Front::after(std::mem::take(&mut self.earlier)),
                None => Front::default(),
            };
            front_state.count(reports.get(&front.spec.name).map_or(&[], Vec::as_slice));
            standing = standing
                .max(front_state.judge_pages(view, front, rollout))
                .max(front_state.judge_requests(view, front));
            self.fronts.insert(front.id, front_state);
        }
        standing
    }
}

/// Whether something that the service needs is down: a node of its app, or another service.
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

fn has_node_trouble(view: LeaderView<'_>, task: &Task) -> bool {
    let node = view.observed.nodes.get(&task.node);
    node.is_none_or(|node| !node.connected || node.runtime_down)
        || is_suspect(view, task.node)
        || view.observed.tasks.get(&task.id).is_some_and(|heard| heard.unseen)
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
