//! The tasks whose metrics a Prometheus server can scrape.

use crate::analysis::checks::Track;
use crate::id::{RevisionNumber, TaskId};
use crate::objects::task::TaskPhase;
use crate::spec::{HostName, ScrapeTarget, ServiceName};
use crate::state::State;
use std::net::SocketAddrV4;

/// A task that may serve metrics.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ServingTask {
    /// The address of its metrics port.
    pub address: SocketAddrV4,
    /// The task.
    pub task: TaskId,
    /// Its service.
    pub service: ServiceName,
    /// The revision that it runs.
    pub revision: RevisionNumber,
    /// `canary` if a rollout is introducing this revision, and otherwise `stable`.
    pub track: Track,
    /// Its node.
    pub node: HostName,
}

/// The running tasks that have a TCP port. The port with the name `metrics` serves the metrics, or
/// else the first one, or the first published one.
#[must_use]
pub fn serving_tasks(state: &State) -> Vec<ServingTask> {
    let mut serving = Vec::new();
    for service in state.services() {
        let rollout = service.active_rollout().filter(|rollout| rollout.from.is_some());
        let default_target = ScrapeTarget::default();
        let published_port = service.spec.scrape_target(&default_target).port;

        for task in state.tasks_of(service.id).filter(|task| task.phase == TaskPhase::Running) {
            let revision = service.revisions.get(&task.revision);
            let ports = revision.map(|revision| &revision.template.ports[..]);
            let port = ports.and_then(|ports| default_target.port_of(ports)).or(published_port);
            let Some(port) = port else { continue };
            let Some(node) = state.node(task.node) else { continue };

            let is_new = rollout.is_some_and(|rollout| rollout.to == task.revision);
            serving.push(ServingTask {
                address: SocketAddrV4::new(task.address, port),
                task: task.id,
                service: service.spec.name.clone(),
                revision: task.revision,
                track: if is_new { Track::Canary } else { Track::Stable },
                node: node.facts.hostname.clone(),
            });
        }
    }
    serving
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::command::{Command, Placing, TaskEdge};
    use crate::id::{Generation, Slot};
    use crate::objects::service::Actor;
    use crate::spec::tests::service;
    use crate::spec::{Port, Protocol};
    use crate::state::tests::Feed;

    #[test]
    fn prometheus_finds_the_running_tasks_that_have_a_port() {
        let mut feed = Feed::cluster();
        let node = feed.node("a");
        let port = Port { name: None, container: 9100, protocol: Protocol::Tcp, host: None };
        for (name, ports) in [("mute", vec![]), ("web", vec![port])] {
            let mut spec = Box::new(service(name, 2));
            spec.template.ports = ports;
            feed.apply(Command::CreateService { spec, by: Actor::named("test") }).unwrap();
            let service = feed.state.services().last().unwrap().id;
            let place = |slot| Placing { slot: Slot(slot), revision: RevisionNumber(1), node };
            let (expect, placements) = (Generation(1), vec![place(1), place(2)]);
            feed.apply(Command::PlaceTasks { service, expect, placements }).unwrap();
            let task = feed.state.tasks_of(service).next().unwrap().id;
            let edges = vec![TaskEdge { task, phase: TaskPhase::Running, end: None }];
            feed.apply(Command::ReportTasks { node, edges }).unwrap();
        }
        let found = serving_tasks(&feed.state);
        let found = found.iter().map(|found| {
            let ServingTask { service, revision, track, node, address, .. } = found;
            format!("{service} {revision} {track} {node} {address}")
        });
        assert_eq!(found.collect::<Vec<_>>(), ["web v1 stable a 10.210.0.4:9100"]);
    }
}
