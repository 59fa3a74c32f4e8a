//! The smoke tests of simulated nodes. A container listens from when it's first ready. Its pages
//! load unless its environment sets `FRONT_PAGE_STATUS`: faults of requests stand for the pages
//! that the smoke test doesn't see. `BACKEND_STATUS` sets the status of all other services' pages,
//! as PHP-FPM does behind a web server. The status `slow` is a 200 that takes seconds.
//! `OLDER_STATUS` sets that of earlier revisions once it has run, as a migration does. With
//! `NEVER_RECONNECTS`, pages fail once another service has a younger task.

use super::World;
use std::sync::Arc;
use std::time::Duration;
use warren_core::State;
use warren_core::assignment::Assignment;
use warren_core::id::NodeId;
use warren_core::objects::service::Revision;
use warren_core::objects::task::Task;
use warren_core::smoke::{Loaded, Outcome, PortRule, Report, Sockets, Speed};

impl World {
    /// Makes an attempt for each task of a node that needs one. Returns whether any of those
    /// listens.
    pub(super) fn smoke_test(&mut self, id: NodeId) -> bool {
        let Some(node) = self.nodes.get_mut(&id) else { return false };
        let worker = &mut node.worker;

        let mut has_tested = false;
        for (task, assignment) in worker.assignments.iter() {
            let Some(memory) = worker.memories.get_mut(task) else { continue };
            if !memory.needs_smoke_test(assignment) {
                continue;
            }
            let container = self.containers.get(task).filter(|container| container.ready);
            if let Some(run) = container.and_then(|container| container.run()) {
                memory.record_smoke_test(run, report(&self.state, assignment));
                has_tested = true;
            }
        }
        has_tested
    }
}

fn report(state: &State, assignment: &Assignment) -> Report {
    let test = &assignment.smoke;
    let open = match &test.ports {
        PortRule::None => [].into(),
        PortRule::Any | PortRule::AnyWithin(_) => [80].into(),
        PortRule::OneOf(ports) | PortRule::All(ports) => ports.clone(),
    };

    let mut backends =
        state.tasks().filter(|task| task.is_routable() && task.service != assignment.service);
    let backend_status = backends.find_map(|task| {
        let revision = state.service(task.service)?.revisions.get(&task.revision)?;
        revision.template.env.get("BACKEND_STATUS")
    });
    let status = assignment.template.env.get("FRONT_PAGE_STATUS").or(backend_status);
    let status = status.map(String::as_str).or_else(|| status_of_database(state, assignment));
    let speed =
        if status.is_some_and(|status| status == "slow") { Speed::Slow } else { Speed::Fast };
    let outcome = match status.and_then(|status| status.parse().ok()) {
        Some(status) => Outcome::Status(status),
        None => Outcome::Loaded(Loaded { status: 200, speed, ..Loaded::default() }),
    };

    Report {
        rollout: test.rollout,
        asked_at: test.asked_at,
        sockets: Some(Sockets { open, ..Sockets::default() }),
        pages: test.pages.iter().map(|page| (page.id(), outcome.clone())).collect(),
    }
}

/// The status of a task's pages if it can no longer use its database.
fn status_of_database<'s>(state: &'s State, assignment: &Assignment) -> Option<&'s str> {
    let own = state.task(assignment.task)?;
    let is_younger = |task: &Arc<Task>| {
        task.service != own.service && task.created > own.created.after(Duration::from_secs(10))
    };
    if assignment.template.env.contains_key("NEVER_RECONNECTS") && state.tasks().any(is_younger) {
        return Some("500");
    }

    let service = state.service(own.service)?;
    let has_run = |revision: &&Arc<Revision>| {
        let mut rollouts = service.rollout.iter().chain(&service.past);
        revision.number > own.revision
            && rollouts.any(|rollout| rollout.to == revision.number && rollout.has_placed_task)
    };
    let mut newer = service.revisions.values().filter(has_run);
    newer.find_map(|revision| revision.template.env.get("OLDER_STATUS")).map(String::as_str)
}
