//! The visitors of a service. They ask a node's real DNS index and routing table, as clients do.

use crate::world::World;
use crate::world::state::Node;
use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr};
use std::sync::Arc;
use warren_core::id::{NodeId, RevisionNumber, ServiceId};
use warren_core::objects::service::Service;
use warren_core::traffic::dns::{Answer, Data, QueryType, Question};
use warren_core::traffic::route::{Backend, Caller, Draw};
use warren_core::traffic::{TrafficView, forwarded};

impl World {
    /// The revisions with a ready task in the answers of a node, if possible of one that the leader
    /// keeps informed.
    pub(crate) fn serving_revisions(&self, service: ServiceId) -> BTreeSet<RevisionNumber> {
        let connected = self.connected_nodes().map(|(_, node)| node);
        let Some(node) = connected.chain(self.nodes.values().filter(|node| node.up)).next() else {
            return BTreeSet::new();
        };

        let is_answered = |task| {
            node.resolver.answers.tasks.contains_key(task)
                && self.containers.get(task).is_some_and(|container| container.ready)
        };
        let tasks = self.state.tasks_of(service).filter(|task| is_answered(&task.id));
        tasks.map(|task| task.revision).collect()
    }

    /// The nodes that are in contact with the leader.
    pub(super) fn connected_nodes(&self) -> impl Iterator<Item = (NodeId, &Node)> {
        let connected = self.nodes.iter().filter(|(_, node)| node.up && node.session.is_some());
        connected.map(|(id, node)| (*id, node))
    }

    /// Describes a DNS answer or a proxy route of the service that has no ready task, if there is
    /// one.
    pub(super) fn failed_visit(&self, service: &Service) -> Option<String> {
        // Most nodes share one `Arc` of answers, so visit each only once.
        let mut visited = Vec::new();
        for (id, node) in self.connected_nodes() {
            let answers = Arc::as_ptr(&node.resolver.answers);
            if visited.contains(&answers) {
                continue;
            }
            visited.push(answers);

            if !self.resolves(node, service) {
                return Some(format!("the DNS server of {} has no ready task", node.name));
            }

            let task = self.through_proxy(id, service, 0).map(|backend| backend.task);
            let container = task.and_then(|task| self.containers.get(&task));
            if !service.spec.publish.is_empty() && !container.is_some_and(|found| found.ready) {
                return Some(format!("the proxy of {} has no ready task", node.name));
            }
        }
        None
    }

    /// Whether the first address of the service's name is that of a ready task.
    fn resolves(&self, node: &Node, service: &Service) -> bool {
        let answers = &node.resolver.answers;
        let name = format!("{}.{}", service.spec.name, answers.view.zone);
        let answer = answers.index().answer(&Question::new(&name, QueryType::A), self.now);
        let Answer::Records { data, .. } = answer else { return false };
        let Some(&Data::A(resolved)) = data.first() else { return false };
        let Some(address) = translate(&answers.view, service, resolved) else { return false };

        let mut tasks = self.state.tasks_of(service.id);
        tasks.any(|task| {
            task.address == address
                && self.containers.get(&task.id).is_some_and(|container| container.ready)
        })
    }

    /// The task that a node's proxy chooses for a request from the user with this number.
    pub(super) fn through_proxy(
        &self,
        node: NodeId,
        service: &Service,
        user: u8,
    ) -> Option<Backend> {
        let routes = self.nodes.get(&node)?.resolver.answers.routes();
        let route = routes.iter().find(|route| route.service == service.spec.name)?;

        let turn = self.now + u64::from(user);
        let caller = Caller::at(IpAddr::from([192, 0, 2, user]));
        route.choose(Draw { turn, random: turn }, &caller, |_| true, |_| 0).copied()
    }
}

/// Where a connection to `address` ends up. With `address: virtual`, the node's kernel forwards it
/// to a task.
fn translate(view: &TrafficView, service: &Service, address: Ipv4Addr) -> Option<Ipv4Addr> {
    let traffic = view.services.get(&service.spec.name)?;
    if traffic.virtual_address != Some(address) {
        return Some(address);
    }

    let endpoints: Vec<_> = traffic.endpoints.iter().collect();
    let targets = forwarded(traffic, &endpoints, |endpoint| endpoint.ready);
    targets.first().map(|target| target.address)
}
