//! Builds the traffic view on the leader.

use super::expiry::TTL_LIVE;
use super::hold::is_held;
use super::host::Host;
use super::last_resort::keep_last_resort;
use super::ports::Ports;
use super::traffic_view::{Endpoint, Scope, ServiceTraffic, SplitRules, TrafficView};
use crate::id::RevisionNumber;
use crate::objects::service::Service;
use crate::observed::Observed;
use crate::rollout::{Kind, Phase, Rollout};
use crate::spec::{Sticky, UpdateSettings};
use crate::state::State;
use crate::units::Weight;
use std::sync::Arc;

/// Builds the traffic view from the state and from what the leader has heard.
#[must_use]
pub fn view(state: &State, observed: &Observed) -> TrafficView {
    let services = state.services().filter(|service| !service.deleting).map(|service| {
        let traffic = service_traffic(state, observed, service);
        (service.spec.name.clone(), Arc::new(traffic))
    });

    TrafficView {
        epoch: state.traffic_epoch(),
        proxies: Arc::clone(state.proxies()),
        pool: state.cluster().map(|cluster| cluster.pool),
        zone: state.cluster().map(|cluster| cluster.zone.clone()).unwrap_or_default(),
        services: services.collect(),
        hosts: state.nodes().map(|node| (node.facts.hostname.clone(), Host::of(node))).collect(),
    }
}

/// The revision from which a rollout started. `None` after its tasks have stopped permanently.
fn outgoing(live: &Rollout, endpoints: &[Endpoint]) -> Option<RevisionNumber> {
    let serves =
        |from: &RevisionNumber| endpoints.iter().any(|endpoint| endpoint.revision == *from);
    live.from.filter(|from| live.phase != Phase::Finalizing || serves(from))
}

/// Builds the traffic data of one service.
#[must_use]
pub fn service_traffic(state: &State, observed: &Observed, service: &Service) -> ServiceTraffic {
    let is_up = |node| state.node(node).is_some_and(|node| node.up);
    let mut has_leaving_task = false;
    let mut endpoints = Vec::new();
    for task in state.tasks_of(service.id) {
        if task.is_routable() && is_up(task.node) && !service.is_quarantined(task.revision) {
            endpoints.push(Endpoint {
                task: task.id,
                revision: task.revision,
                node: task.node,
                address: task.address,
                ready: observed.is_ready(task.id),
            });
        } else {
            has_leaving_task |= task.is_live() && !task.is_wanted();
        }
    }

    let active_rollout = service.active_rollout();
    // A first deployment replaces nothing, so it has no incoming revision.
    let incoming =
        active_rollout.filter(|rollout| rollout.from.is_some()).map(|rollout| rollout.to);
    let is_updating = service.stable.is_some() && active_rollout.is_some();

    let virtual_address = service.virtual_address;
    let ports = Ports::new(service, &endpoints);
    let named_ports = service.spec.template.ports.iter().filter(|port| port.name.is_some());
    let pool = state.cluster().map(|cluster| cluster.pool);

    let mut traffic = ServiceTraffic {
        split_epoch: service.split.epoch,
        weights: service.split.weights.clone(),
        stand_ins: service.stand_ins(),
        stable: service.stable,
        incoming,
        outgoing: active_rollout.and_then(|rollout| outgoing(rollout, &endpoints)),
        incoming_was_public: active_rollout.is_some_and(|rollout| rollout.has_shifted()),
        ttl: if is_updating || has_leaving_task { TTL_LIVE } else { state.timings().ttl },
        ports: named_ports.cloned().collect(),
        published: ports.published(virtual_address.zip(pool)),
        drain: service.spec.update.drain,
        routes: ports.routes(),
        virtual_address,
        address_mode: service.spec.address,
        split: split_rules(service).map(Arc::new),
        is_set_here: false,
        app: service.app.clone(),
        scope: Scope::of(state, service),
        is_held: false,
        peers: Vec::new(),
        endpoints,
    };
    keep_last_resort(&mut traffic, observed);

    if is_held(state, observed, service, &traffic) {
        traffic.is_held = true;
        traffic.peers = state.peers_of(service);
    }
    traffic
}

/// The rules of the current rollout. In a rollback, nobody is sent to the new revision on purpose
/// any more, but users stay sticky, so that each of them moves back once.
pub(crate) fn split_rules(service: &Service) -> Option<SplitRules> {
    let live = service.active_rollout().filter(|live| live.kind == Kind::Update)?;
    let UpdateSettings { match_rules, sticky, mirror, .. } = &service.spec.update;
    if live.phase.is_back() {
        let has_users =
            service.split.weight_of(live.to) > Some(Weight::ZERO) && *sticky != Sticky::Off;
        return has_users.then(|| SplitRules { sticky: sticky.clone(), ..SplitRules::default() });
    }

    let of_step = live.current_step().map(|step| &step.match_rules[..]).unwrap_or_default();
    let match_rules = [&match_rules[..], of_step].concat();
    let rules = SplitRules { match_rules, sticky: sticky.clone(), mirror: *mirror };

    let is_advancing = live.phase > Phase::Queued && !live.phase.is_accepted();
    (is_advancing && rules != SplitRules::default()).then_some(rules)
}

impl Scope {
    fn of(state: &State, service: &Service) -> Option<Arc<Self>> {
        if !service.spec.network.is_scoped() {
            return None;
        }

        let network = service.spec.network.clone();
        let tasks = state.all_tasks_of(service.id).filter(|task| task.is_live());
        let addresses = tasks.map(|task| task.address).collect();
        Some(Arc::new(Self { app: service.app.clone(), network, addresses }))
    }
}
