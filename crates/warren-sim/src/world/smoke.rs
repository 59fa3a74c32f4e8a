//! The smoke tests of simulated nodes. A container listens from when it's first ready. Its pages load unless its
//! environment sets `FRONT_PAGE_STATUS`: faults of requests stand for the pages that the smoke test doesn't see.

use super::World;
use warren_core::assignment::Assignment;
use warren_core::id::NodeId;
use warren_core::smoke::{Loaded, Outcome, PortRule, Report, Sockets};

impl World {
    /// Makes an attempt for each task of a node that needs one. Returns whether any of those listens.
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
                memory.smoke_tested(run, report(assignment));
                has_tested = true;
            }
        }
        has_tested
    }
}

fn report(assignment: &Assignment) -> Report {
    let test = &assignment.smoke;
    let open = match &test.ports {
        PortRule::None => [].into(),
        PortRule::Any => [80].into(),
        PortRule::OneOf(ports) | PortRule::All(ports) => ports.clone(),
    };

    let status =
        assignment.template.env.get("FRONT_PAGE_STATUS").and_then(|status| status.parse().ok());
    let outcome = match status {
        Some(status) => Outcome::Status(status),
        None => Outcome::Loaded(Loaded { status: 200, ..Loaded::default() }),
    };

    Report {
        rollout: test.rollout,
        sockets: Some(Sockets { open, ..Sockets::default() }),
        pages: test.pages.iter().map(|page| (page.id(), outcome.clone())).collect(),
    }
}
