//! Moves stateless tasks off a machine that's shutting down, while it still serves (ADR-057).
//!
//! Nothing of this is stored. The node says so in every heartbeat, and no longer does once it's
//! back.

use crate::id::NodeId;
use crate::leader_view::LeaderView;
use crate::objects::service::Service;
use crate::objects::task::Task;
use crate::observed::Observed;
use crate::spec::Mode;
use crate::state::State;
use crate::time::ClusterTime;
use std::time::Duration;

/// How long the leader has to place a replacement. After that, there's probably no node for one.
const PLACEMENT_GRACE: Duration = Duration::from_secs(2);

/// Whether a task is replaced because its machine is shutting down. One with data waits for the
/// machine instead.
pub(crate) fn must_leave(observed: &Observed, service: &Service, task: &Task) -> bool {
    observed.shutdown_of(task.node).is_some()
        && matches!(service.spec.mode, Mode::Replicated { .. })
        && !service.spec.template.writes_data()
        && !service.spec.stops_first()
        && !service.spec.is_one_off()
}

/// Whether a machine that's shutting down has nothing left to wait for.
#[must_use]
pub fn is_done(state: &State, observed: &Observed, node: NodeId, now: ClusterTime) -> bool {
    let Some(since) = observed.shutdown_of(node) else { return false };
    let view = LeaderView { state, observed, now };
    let mut live = state.tasks_on(node).filter(|task| task.is_live() && !task.slot.is_run());
    !live.any(|task| is_leaving(view, task, since))
}

/// Whether a task is on its way to another node, or may be in a moment.
fn is_leaving(view: LeaderView<'_>, task: &Task, since: ClusterTime) -> bool {
    let Some(service) = view.state.service(task.service) else { return false };
    if !must_leave(view.observed, service, task) {
        return false;
    }

    // A service's tasks may move one after the other, so any replacement counts.
    let mut tasks = view.state.tasks_of(service.id);
    let is_moving = tasks.any(|other| other.is_wanted() && other.created >= since);
    let has_other_node = view.state.nodes().any(|node| node.is_open() && node.id != task.node);
    is_moving || (has_other_node && view.now.since(since) < PLACEMENT_GRACE)
}
