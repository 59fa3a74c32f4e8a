//! Holding: while Warren itself has stopped a service, its clients wait instead of failing
//! (ADR-057).
//!
//! The leader derives the hold from the state, and each node times it by its own clock. So it ends
//! even if no node ever hears from a leader again.

use super::traffic_view::{PublishedTraffic, ServiceTraffic, TrafficView};
use crate::objects::app::Progress;
use crate::objects::service::Service;
use crate::objects::task::{Desired, StopReason, Task};
use crate::observed::Observed;
use crate::rollout::Phase;
use crate::smoke::is_web_port;
use crate::spec::AppProtocol;
use crate::state::State;
use crate::units::span;
use std::collections::BTreeSet;
use std::net::Ipv4Addr;
use std::time::Duration;

/// How long a node holds a service's clients at most.
pub const HOLD_MAX: Duration = Duration::from_secs(60);
/// How long one request or connection waits during a hold. Most clients and load balancers give up
/// after 30s to 60s.
pub const HELD_WAIT_MAX: Duration = Duration::from_secs(30);

/// Whether Warren has stopped the last task of a service in order to start another, which hasn't
/// been ready yet.
pub(super) fn is_held(
    state: &State,
    observed: &Observed,
    service: &Service,
    traffic: &ServiceTraffic,
) -> bool {
    let may_serve =
        |revision| traffic.has_weight(revision) || traffic.stand_ins.contains(&revision);
    let is_serving =
        traffic.endpoints.iter().any(|endpoint| endpoint.ready && may_serve(endpoint.revision));
    if is_serving || service.stopped || service.stable.is_none() || service.spec.is_one_off() {
        return false;
    }

    // Nobody knows when a rollout that waits for a person will go on.
    let rollout = service.active_rollout().filter(|rollout| !rollout.phase.is_accepted());
    if rollout.is_some_and(|live| !live.pauses.is_empty() || live.phase == Phase::RollbackStalled) {
        return false;
    }

    let release = state.last_release_of(service).filter(|release| release.end.is_none());
    let step = release.and_then(|release| release.step(&service.spec.name)).map(|(_, step)| step);
    if service.spec.mode.replicas() == Some(0) {
        return step.is_some_and(|step| step.progress == Progress::Stopped);
    }

    // A task that has served and is down now has crashed, or its node has.
    let mut wanted = state.tasks_of(service.id).filter(|task| task.is_wanted());
    let has_lapsed =
        |task: &Task| observed.tasks.get(&task.id).is_some_and(|report| report.lapses.total() > 0);
    let is_rolled_back =
        |task: &Task| rollout.is_some_and(|live| live.phase.is_back() && live.to == task.revision);
    if wanted.any(|task| !state.is_up(task.node) || (has_lapsed(task) && !is_rolled_back(task))) {
        return false;
    }

    rollout.is_some()
        || step.is_some_and(|step| step.is_applied)
        || is_being_replaced(state, observed, service)
}

/// Whether the last task to leave was stopped for a restart, a restore or a move, and its successor
/// is on its way.
fn is_being_replaced(state: &State, observed: &Observed, service: &Service) -> bool {
    let tasks = || state.tasks_of(service.id);
    let left = tasks().filter(|task| !task.is_wanted());
    let Some(last) = left.max_by_key(|task| (task.is_live(), task.changed)) else { return false };

    let (Desired::Drain { reason, .. } | Desired::Stop { reason }) = last.desired else {
        return false;
    };
    if !matches!(reason, StopReason::Replaced | StopReason::Moved | StopReason::VolumeSwitch) {
        return false;
    }
    if last.is_live() {
        return true;
    }

    // A new leader doesn't know whether the successor has been ready, so it only trusts a recent
    // stop.
    let is_recent = last.changed.after(HOLD_MAX) > observed.since;
    let is_starting = |task: &Task| {
        let has_exited = observed.tasks.get(&task.id).is_some_and(|report| report.restarts > 0);
        task.created >= last.changed && !has_exited
    };
    is_recent && tasks().filter(|task| task.is_wanted()).all(|task| is_starting(task))
}

/// Tells users what it meant for clients that a service had no task for this long.
pub(crate) fn describe_gap(gap: Duration) -> String {
    let gap = Duration::from_secs(gap.as_secs() + 1);
    if gap <= HELD_WAIT_MAX {
        return format!("requests waited up to {}", span(gap));
    }
    format!("down for {}, and requests failed after waiting {}", span(gap), span(HELD_WAIT_MAX))
}

impl PublishedTraffic {
    /// Whether connections to this port of a virtual address go through the proxy during a hold,
    /// although they otherwise don't. A web server in front wouldn't wait for its kernel's retries:
    /// Caddy gives up after 3s.
    #[must_use]
    pub fn is_held_by_proxy(&self) -> bool {
        self.app == AppProtocol::Tcp && is_web_port(self.port.port)
    }
}

impl TrafficView {
    /// The tasks that still reach a held service at its virtual address: its own, and those of its
    /// peers. Members of a replicated store can't become ready without each other.
    #[must_use]
    pub fn exempt_from_hold(&self, service: &ServiceTraffic) -> BTreeSet<Ipv4Addr> {
        let peers = service.peers.iter().filter_map(|name| self.services.get(name));

        let mut addresses = BTreeSet::new();
        for member in peers.map(AsRef::as_ref).chain([service]) {
            addresses.extend(member.endpoints.iter().map(|endpoint| endpoint.address));
            addresses.extend(member.scope.iter().flat_map(|scope| &scope.addresses));
        }
        addresses
    }
}
